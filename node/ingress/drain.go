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
	"sync/atomic"
	"time"

	"appliance/discovery"
	"appliance/lb"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// PathDrain is where every node says when its proxy has finished with a task.
const PathDrain = "/rpc/ingress/drain"

const (
	// withdrawTimeout is how long a node may take until it sends a stopping task no new
	// requests. It needs about 5 s to leave a master that has stalled.
	withdrawTimeout = 10 * time.Second
	// lateTimeout replaces withdrawTimeout for lateFor after a node was waited for in vain:
	// it may have no contact with the masters for hours.
	lateTimeout = 2 * time.Second
	lateFor     = time.Minute
	// answerTimeout is how long a node may take to begin its answer.
	answerTimeout = 2500 * time.Millisecond
	// askAllBelow is the number of nodes from which only those with ingress are asked: each
	// stop calls them all, and few of a large cluster use the app.
	askAllBelow = 64
	// retryEvery is the pause after a node could not be reached.
	retryEvery = 100 * time.Millisecond
)

// Drains knows when the nodes have finished with a task that is to stop.
type Drains struct {
	Store   *state.Store
	Routes  *Routes
	Proxy   *lb.Proxy // of this process
	Earlier Earlier
	Client  *http.Client
	Self    string
	Alive   func(node string) bool
	Log     *slog.Logger
	// Rules waits until the kernel's rules for cluster IPs are those of a table; nil: this node has none.
	Rules func(context.Context, *discovery.Table) error

	late atomic.Pointer[time.Time] // when this node was last waited for in vain
}

// Wait returns when no node leads new connections to a stopping task, and no proxy has a
// request or a connection in progress on it, or when ctx ends.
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
	snap := d.Store.Snapshot()
	small := state.Nodes.Count(snap) < askAllBelow
	for n := range state.Nodes.All(snap) {
		if asked := n.Ingress || small && n.RunsApps(); !asked || n.ID == d.Self || !d.up(n) {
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
func (d *Drains) serves(n *model.Node) bool { return n.Ingress && d.up(n) }

func (d *Drains) up(n *model.Node) bool { return n.Status == model.NodeReady && d.Alive(n.ID) }

// ask waits for one node. The head of its response says that it runs, the end of the
// body that it sends no new requests and has none in progress.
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
	_ = http.NewResponseController(w).Flush() // if nobody waits for it, the context ends
	err := d.withdrawn(r.Context(), task)
	drained := d.Earlier.withdraw(r.Context(), task)
	if err == nil {
		err = d.Proxy.Drained(r.Context(), task)
	}
	if drained(); err != nil || r.Context().Err() != nil {
		panic(http.ErrAbortHandler) // a complete response would say that nothing is in progress
	}
}

// withdrawn returns when neither this node's proxy nor its kernel sends a stopping task new requests.
func (d *Drains) withdrawn(ctx context.Context, task string) error {
	began, limit := time.Now(), withdrawTimeout
	if at := d.late.Load(); at != nil && began.Sub(*at) < lateFor {
		limit = lateTimeout
	}
	within, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := d.stopping(within, task)
	if err == nil {
		err = d.Routes.Fresh(within)
	}
	late := err != nil
	if err == nil && d.Rules != nil { // the proxy is waited for also if the kernel refuses rules
		late = d.Rules(within, d.Routes.Catalog.Current()) != nil
	}
	if now := time.Now(); late && now.Sub(began) >= lateTimeout { // also if the app's limit has ended the wait
		d.late.Store(&now)
	}
	return err
}

// stopping returns when the state of this node says that a task is to stop.
func (d *Drains) stopping(ctx context.Context, task string) error {
	for {
		snap := d.Store.Snapshot()
		if t := state.Tasks.Get(snap, task); t == nil || t.Stop || !t.Live() {
			return nil
		}
		if err := snap.Wait(ctx, state.Tasks.Name); err != nil {
			return err
		}
	}
}
