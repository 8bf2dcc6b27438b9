package ingress

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"sync"
	"time"

	"appliance/lb"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// PathDrain is where every node says when its proxy has finished with a task.
const PathDrain = "/rpc/ingress/drain"

const (
	// withdrawTimeout is how long a node may take until its proxy sends a stopping task no
	// new requests. One that has just started, or has no contact with the masters, is not
	// waited for longer.
	withdrawTimeout = 2 * time.Second
	// answerTimeout is how long a node may take to say so.
	answerTimeout = withdrawTimeout + 500*time.Millisecond
	// retryEvery is the pause after a node could not be reached.
	retryEvery = 100 * time.Millisecond
)

// Drains knows when the proxies have finished with a task that is to stop.
type Drains struct {
	Store   *state.Store
	Routes  *Routes
	Proxy   *lb.Proxy // of this process
	Earlier Earlier
	Client  *http.Client
	Self    string
	Alive   func(node string) bool
	Log     *slog.Logger
}

// Wait returns when no proxy of the cluster has a request or a connection in progress
// on a stopping task, or when ctx ends.
func (d *Drains) Wait(ctx context.Context, task string) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		if d.withdrawn(ctx, task) == nil {
			drained := d.Earlier.withdraw(ctx, task)
			_ = d.Proxy.Drained(ctx, task)
			drained()
		}
	})
	for n := range state.Nodes.All(d.Store.Snapshot()) {
		if n.ID == d.Self || !d.serves(n) {
			continue
		}
		wg.Go(func() {
			if err := d.ask(ctx, n, task); err != nil && ctx.Err() == nil {
				d.Log.Info("a task stops without the answer of a proxy, which may have requests in progress on it", "task", task, "node", n.Name, "err", err)
			}
		})
	}
}

// serves reports whether visitors may reach a node's proxy.
func (d *Drains) serves(n *model.Node) bool {
	return n.Ingress && n.Status == model.NodeReady && d.Alive(n.ID)
}

// ask waits for one node. The head of its response says that its proxy sends no new
// requests, the end of the body that none is in progress.
func (d *Drains) ask(ctx context.Context, n *model.Node, task string) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(answerTimeout, func() { cancel(fmt.Errorf("no answer within %s", answerTimeout)) })
	defer late.Stop()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+wire.WithPort(n.Addr)+PathDrain+"?task="+url.QueryEscape(task), nil)
	if err != nil {
		return err
	}
	resp, err := d.Client.Do(req)
	for err != nil && ctx.Err() == nil { // its process may just be replaced, see Earlier
		sleep.For(ctx, retryEvery)
		resp, err = d.Client.Do(req)
	}
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	defer resp.Body.Close()
	late.Stop()
	if resp.StatusCode != http.StatusOK {
		return nil // an older version; the least time that the agent waits is enough for short requests
	}
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}

// ServeHTTP answers ask.
func (d *Drains) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	task := r.URL.Query().Get("task")
	err := d.withdrawn(r.Context(), task)
	drained := d.Earlier.withdraw(r.Context(), task)
	if err == nil {
		w.WriteHeader(http.StatusOK)
		err = http.NewResponseController(w).Flush()
	}
	if err == nil {
		err = d.Proxy.Drained(r.Context(), task)
	}
	if drained(); err != nil || r.Context().Err() != nil {
		panic(http.ErrAbortHandler) // a complete response would say that nothing is in progress
	}
}

// withdrawn returns when this node's proxy sends a stopping task no new requests.
func (d *Drains) withdrawn(ctx context.Context, task string) error {
	ctx, cancel := context.WithTimeout(ctx, withdrawTimeout)
	defer cancel()
	for {
		snap := d.Store.Snapshot()
		if t := state.Tasks.Get(snap, task); t == nil || t.Stop || !t.Live() {
			return d.Routes.Fresh(ctx)
		}
		if err := snap.Wait(ctx, state.Tasks.Name); err != nil {
			return err
		}
	}
}
