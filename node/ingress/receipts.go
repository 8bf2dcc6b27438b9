package ingress

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"

	"appliance/lb"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/sched/deploy"
)

// PathCounts is where every node returns its proxy's counters to the leader.
const PathCounts = "/rpc/ingress/counts"

const (
	// countsTimeout limits the call to one node: a deployment does not wait for
	// a dead one.
	countsTimeout = 500 * time.Millisecond
	maxCounts     = 8 << 20
)

// ServeCounts returns the counters of this node's proxy.
func ServeCounts(p *lb.Proxy) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_ = json.NewEncoder(w).Encode(countsOf(p.Counts(), r.URL.Query().Get("app"))) // the leader retries
	}
}

// countsOf removes the services of other apps; app "" means all are kept.
func countsOf(c lb.Counts, app string) lb.Counts {
	maps.DeleteFunc(c.Services, func(service string, _ lb.ServiceCounts) bool { return app != "" && lb.AppOf(service) != app })
	return c
}

// Receipts measures deployments as the difference between the counters of all
// proxies at their begin and end.
type Receipts struct {
	Store  *state.Store
	Client *http.Client
	Self   string
	Local  *lb.Proxy
	Alive  func(node string) bool
	Log    *slog.Logger

	mu    sync.Mutex
	begun map[string]lb.Counts
}

// Begin implements sched.Receipts. Only the first call for a deployment counts;
// the scheduler may call again if the leader did not accept its result.
func (r *Receipts) Begin(d *model.Deployment) {
	r.mu.Lock()
	_, again := r.begun[d.ID]
	r.mu.Unlock()
	if again {
		return
	}
	counts := r.collect(context.Background(), d.App)
	snap := r.Store.Snapshot()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.begun == nil {
		r.begun = map[string]lb.Counts{}
	}
	for id := range r.begun {
		if old := state.Deployments.Get(snap, id); old == nil || old.State != model.DeploymentRunning {
			delete(r.begun, id)
		}
	}
	r.begun[d.ID] = counts
}

// Finish implements sched.Receipts. Requests before an app's first release is
// ready are refused; they are not failures of its deployment.
func (r *Receipts) Finish(d *model.Deployment) *model.Receipt {
	now := r.collect(context.Background(), d.App)
	r.mu.Lock()
	before := r.begun[d.ID]
	r.mu.Unlock()
	var total lb.Count
	var first time.Time
	for name, s := range now.Services {
		for release, c := range s.Releases {
			if release == "" && d.From == 0 {
				continue
			}
			prior := before.Services[name].Releases[release]
			if c.First.After(d.StartedAt) {
				prior = lb.Count{} // all of it is newer, also if this leader began later
			}
			during := since(c, prior)
			if release == strconv.FormatUint(d.To, 10) {
				during.Failed = max(during.Failed, during.Errors) // including the release's own 5xx
			}
			total.Merge(during)
			if release == strconv.FormatUint(d.To, 10) && !c.First.IsZero() && c.First.After(d.StartedAt) && (first.IsZero() || c.First.Before(first)) {
				first = c.First
			}
		}
	}
	out := &model.Receipt{Requests: total.Requests, Failed: total.Failed,
		P50: model.Duration(total.Latency.Quantile(0.5)), P99: model.Duration(total.Latency.Quantile(0.99))}
	if !first.IsZero() {
		out.FirstTraffic = model.Duration(first.Sub(d.StartedAt))
	}
	return out
}

// Traffic implements sched.Receipts.
func (r *Receipts) Traffic(ctx context.Context, d *model.Deployment, stable uint64) deploy.Traffic {
	now := r.collect(ctx, d.App)
	r.mu.Lock()
	before := r.begun[d.ID]
	r.mu.Unlock()
	var fresh, old, earlier lb.Count
	for name, s := range now.Services {
		prior := before.Services[name].Releases
		to, from := strconv.FormatUint(d.To, 10), strconv.FormatUint(stable, 10)
		fresh.Merge(since(s.Releases[to], prior[to]))
		old.Merge(since(s.Releases[from], prior[from]))
		earlier.Merge(prior[from])
	}
	return deploy.Traffic{New: served(fresh), Old: served(old), Before: served(earlier)}
}

func served(c lb.Count) deploy.Served {
	return deploy.Served{Requests: c.Requests - min(c.Requests, c.Canceled), Failed: max(c.Failed, c.Errors), Median: c.Latency.Quantile(0.5)}
}

// since returns what was counted after before. The counters of a proxy that has
// restarted begin at zero; if the sum is smaller, it is returned as it is.
func since(c, before lb.Count) lb.Count {
	if c.Requests < before.Requests {
		return c
	}
	c.Requests -= before.Requests
	c.Failed -= min(c.Failed, before.Failed)
	c.Errors -= min(c.Errors, before.Errors)
	c.Canceled -= min(c.Canceled, before.Canceled)
	buckets := map[int]uint64{}
	for i, n := range c.Latency.Buckets {
		buckets[i] = n - min(n, before.Latency.Buckets[i])
	}
	c.Latency = lb.Histogram{Buckets: buckets}
	return c
}

// collect adds up an app's counters of all nodes that answer in time.
func (r *Receipts) collect(ctx context.Context, app string) lb.Counts {
	var total lb.Counts
	total.Merge(countsOf(r.Local.Counts(), app))
	var mu sync.Mutex
	var wg sync.WaitGroup
	for n := range state.Nodes.All(r.Store.Snapshot()) {
		if n.ID == r.Self || !n.Ingress || n.Status != model.NodeReady || !r.Alive(n.ID) {
			continue
		}
		wg.Go(func() {
			c, err := r.ask(ctx, n, app)
			if err != nil {
				r.Log.Debug("a proxy's counters are missing in a receipt", "node", n.Name, "err", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			total.Merge(countsOf(c, app)) // older versions send those of all apps
		})
	}
	wg.Wait()
	return total
}

func (r *Receipts) ask(ctx context.Context, n *model.Node, app string) (lb.Counts, error) {
	var c lb.Counts
	ctx, cancel := context.WithTimeout(ctx, countsTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+wire.WithPort(n.Addr)+PathCounts+"?app="+url.QueryEscape(app), nil)
	if err != nil {
		return c, err
	}
	resp, err := r.Client.Do(req)
	if err != nil {
		return c, err
	}
	defer resp.Body.Close()
	return c, json.NewDecoder(io.LimitReader(resp.Body, maxCounts)).Decode(&c)
}
