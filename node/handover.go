package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"appliance/lb/vip"
	"appliance/node/api"
	"appliance/node/handover"
	"appliance/node/ingress"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/trim"
)

const (
	// lingerTime is how long connections may continue after a successor has taken over.
	lingerTime = 5 * time.Minute
	// stopTime is how long they may if the node is stopped meanwhile, as if it had not
	// been replaced.
	stopTime = 15 * time.Second
	// holdTime is how long the previous process also holds the VIP at most.
	holdTime = 5 * time.Second
)

// errReplaced is returned by Run when a successor has taken over, and all is done here.
var errReplaced = errors.New("another process continues")

// replacement is the request to continue with another binary.
type replacement struct {
	next   *handover.Successor
	binary installed
	caller net.Conn // gets the result
}

// serveInstall handles POST /upgrade/install: a process of another binary takes over. If it
// cannot, nothing changes. The response outlives the API of this process.
func (n *Node) serveInstall(w http.ResponseWriter, r *http.Request) {
	var req api.InstallRequest
	if err := json.NewDecoder(io.LimitReader(r.Body, 64<<10)).Decode(&req); err != nil {
		api.Refuse(w, model.Errorf(model.CodeInvalid, "the request is not valid").Because("%v", err))
		return
	}
	if !n.replaceable.CompareAndSwap(true, false) {
		api.Refuse(w, model.Errorf(model.CodeConflict, "this node is just being replaced").Try("try again in a few seconds"))
		return
	}
	job, err := prepare(w, req.Binary)
	if err != nil {
		n.replaceable.Store(true)
		api.Refuse(w, err)
		return
	}
	n.log.Info("another process takes over", "version", job.next.Version)
	n.replacement.Store(job)
	n.goodbye() // in case that it fails
	n.end()
}

func prepare(w http.ResponseWriter, binary string) (*replacement, error) {
	file, err := install(binary)
	if err != nil {
		return nil, err
	}
	if err := durable.SyncFile(file.path); err != nil { // also if somebody else has put it there
		return nil, errors.Join(fmt.Errorf("install the new binary: %w", err), file.undo())
	}
	next, err := handover.Start(file.path)
	if err != nil {
		return nil, errors.Join(err, file.undo())
	}
	conn, _, err := http.NewResponseController(w).Hijack()
	if err == nil {
		_, err = io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n")
	}
	if err != nil {
		next.End()
		return nil, errors.Join(err, file.undo())
	}
	return &replacement{next, file, conn}, nil
}

// answer tells the caller the result.
func (r *replacement) answer(err error) {
	defer r.caller.Close()
	out := api.Installed{Version: r.next.Version}
	if err != nil && !errors.As(err, &out.Error) {
		out.Error = model.Errorf(model.CodeInternal, "the new binary has failed").Because("%v", err)
	}
	_ = json.NewEncoder(r.caller).Encode(out) // it may have gone
}

// installed is a binary that was put in the place of the running one.
type installed struct {
	path, previous string // previous is "" if nothing was changed
}

// install replaces the file of this process' binary. The running process keeps its own.
func install(from string) (installed, error) {
	to, err := os.Executable()
	if err != nil {
		return installed{}, err
	}
	a, err := os.Stat(from)
	if err != nil {
		return installed{}, model.Errorf(model.CodeInvalid, "cannot read the new binary").Because("%v", err)
	}
	if b, err := os.Stat(to); err == nil && os.SameFile(a, b) {
		return installed{path: to}, nil
	}
	out := installed{path: to, previous: to + ".previous"}
	if err := os.Remove(out.previous); err != nil && !os.IsNotExist(err) {
		return out, err
	}
	if err := os.Link(to, out.previous); err != nil {
		return out, fmt.Errorf("keep the present binary: %w", err)
	}
	if err := copyProgram(from, to); err != nil {
		return out, errors.Join(fmt.Errorf("install the new binary: %w", err), os.Remove(out.previous))
	}
	return out, nil
}

func copyProgram(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	if err = errors.Join(err, out.Chmod(0o755), out.Sync(), out.Close()); err != nil {
		return errors.Join(err, os.Remove(to+".new"))
	}
	return os.Rename(to+".new", to)
}

// undo puts the previous binary back.
func (i installed) undo() error {
	if i.previous == "" {
		return nil
	}
	return errors.Join(os.Rename(i.previous, i.path), durable.SyncFile(i.path))
}

func (i installed) keep() {
	if i.previous != "" {
		_ = os.Remove(i.previous) // the next installation does it otherwise
	}
}

// visitors are served by a frontend, which continues after the other parts have ended if a
// successor is to take over.
type visitors struct {
	front *ingress.Frontend // nil: nobody is served
	end   context.CancelCauseFunc
	ended chan error
}

func (n *Node) serveVisitors(ctx context.Context, front *ingress.Frontend) error {
	own, end := context.WithCancelCause(context.WithoutCancel(ctx))
	ended := make(chan error, 1)
	go func() { ended <- front.Run(own) }()
	select {
	case err := <-ended:
		end(nil)
		return err
	case <-ctx.Done():
	}
	if n.replacement.Load() != nil {
		n.visitors = visitors{front, end, ended}
		return nil
	}
	end(nil)
	return <-ended
}

// stop ends gracefully what has continued.
func (v visitors) stop() {
	if v.front != nil {
		v.end(nil)
		<-v.ended
	}
}

// inherit takes over from the process that has started this one. Until then it serves the
// visitors.
func (n *Node) inherit(ctx context.Context) error {
	known := make(chan struct{})
	go func() {
		defer close(known)
		n.knowsRoutes(ctx)
	}()
	estate, err := n.before.TakeOver(ctx, known)
	if err != nil {
		return err
	}
	n.sockets.Adopt(estate.Sockets)
	n.vip.Continue(estate.VIP)
	n.log.Info("this process has taken over", "ports", len(estate.Sockets), "vip", estate.VIP)
	close(n.inherited)
	holding, cancel := context.WithTimeout(ctx, holdTime)
	defer cancel()
	for estate.VIP != "" && n.vip.Held() != estate.VIP && holding.Err() == nil {
		sleep.For(holding, 10*time.Millisecond)
	}
	n.before.Release()
	n.replaceable.Store(true)
	if n.ready.Await(ctx); ctx.Err() == nil { // before that its table is empty
		n.drains.Earlier.Follow(ctx, n.drains.Routes)
	}
	return nil
}

// handOver has the successor open the node, whose parts have ended here except for the
// frontend. Then it waits until the connections of visitors have ended. It returns
// errReplaced, or another error if the service manager must start the node again.
func (n *Node) handOver(ctx context.Context, job *replacement) error {
	limit, shorten := context.WithCancel(context.Background())
	hurry := func() { time.AfterFunc(stopTime, shorten) }
	defer context.AfterFunc(ctx, hurry)()
	var asked sync.WaitGroup
	defer asked.Wait()
	defer shorten()
	ln, unserved := n.drains.Earlier.Listen() // before the successor starts
	asked.Go(func() {
		if unserved == nil {
			unserved = n.drains.Earlier.Serve(limit, ln, n.proxy, hurry)
		}
		if unserved != nil {
			n.log.Warn("instances that stop do not wait for the connections of this process", "err", unserved)
		}
	})
	next, err := n.start(ctx, job)
	if next == nil {
		job.answer(err)
		n.visitors.stop()
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	var sockets map[string]*os.File
	if n.visitors.front != nil {
		sockets = n.visitors.front.Release(lingerTime)
	}
	if yerr := next.Yield(sockets, n.vip.Held()); yerr != nil {
		job.answer(yerr)
		return yerr
	}
	job.answer(err)
	n.linger(limit)
	return errReplaced
}

// start returns the process that can serve visitors now: the successor, or with an error
// another one of the present binary. It returns nil if there is none.
func (n *Node) start(ctx context.Context, job *replacement) (*handover.Successor, error) {
	err := job.next.Begin(ctx)
	if err == nil {
		job.binary.keep()
		return job.next, nil
	}
	job.next.End()
	if ctx.Err() != nil {
		return nil, model.Errorf(model.CodeConflict, "the node was stopped while another process took over").Try("start it: systemctl start appliance")
	}
	n.log.Error("the new binary has failed, starting the previous one again", "err", err)
	err = errors.Join(err, job.binary.undo())
	again, aerr := handover.Start("/proc/self/exe") // also if its file is gone
	if aerr == nil {
		if aerr = again.Begin(ctx); aerr == nil {
			return again, err
		}
		again.End()
	}
	return nil, errors.Join(err, fmt.Errorf("the previous one fails, too: %w", aerr))
}

// linger returns when the connections of visitors have ended, or with limit.
func (n *Node) linger(limit context.Context) {
	if n.visitors.front == nil {
		return
	}
	if err := trim.Now(); err != nil {
		n.log.Debug("memory cannot be returned", "err", err)
	}
	limit, cancel := context.WithTimeout(limit, lingerTime)
	defer cancel()
	n.visitors.end(vip.ErrLeave)
	select {
	case <-n.visitors.ended:
	case <-limit.Done():
	}
	n.log.Info("this process ends: another one has taken over", "cut", n.proxy.Visitors())
}

// earlierDir is in the run directory, see ingress.Earlier.
func earlierDir(run string) string { return filepath.Join(run, "earlier") }
