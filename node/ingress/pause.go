package ingress

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"appliance/lb"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// PathPaused is where every node says when its proxy passes no requests to a paused app any more.
const PathPaused = "/rpc/ingress/paused"

const (
	// MaxPauseWait limits how long Paused waits.
	MaxPauseWait = 10 * time.Second
	pausePoll    = 5 * time.Millisecond
)

type (
	pausedRequest struct {
		App  string        `json:"app"` // or a project
		Wait time.Duration `json:"wait"`
	}
	pausedReply struct {
		Paused   bool  `json:"paused"`
		Requests int64 `json:"requests"`
	}
)

// Paused waits until the pause of an app, or of a project, is in force at all proxies, and their requests
// to it have ended. If that takes too long it returns how many are in progress, and the names of the nodes that have not
// confirmed the pause. Nodes that are down do not count.
func (d *Drains) Paused(ctx context.Context, app string, wait time.Duration) (requests int64, unconfirmed []string) {
	req := pausedRequest{app, min(wait, MaxPauseWait)}
	ctx, cancel := context.WithTimeout(ctx, req.Wait+answerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	for n := range state.Nodes.All(d.Store.Snapshot()) {
		if n.ID != d.Self && !d.serves(n) {
			continue
		}
		wg.Go(func() {
			var reply pausedReply
			if n.ID == d.Self {
				reply = d.paused(ctx, req)
			} else if err := wire.Post(ctx, d.Client, "https://"+wire.WithPort(n.Addr)+PathPaused, req, &reply); err != nil {
				d.Log.Info("a proxy has not confirmed a pause", "app", app, "node", n.Name, "err", err)
			}
			mu.Lock()
			defer mu.Unlock()
			if requests += reply.Requests; !reply.Paused {
				unconfirmed = append(unconfirmed, n.Name)
			}
		})
	}
	wg.Wait()
	slices.Sort(unconfirmed)
	return requests, unconfirmed
}

// PausedHandler answers Paused at PathPaused.
func (d *Drains) PausedHandler() http.Handler {
	return wire.Answer(func(ctx context.Context, req pausedRequest) (pausedReply, error) { return d.paused(ctx, req), nil })
}

func (d *Drains) paused(ctx context.Context, req pausedRequest) (r pausedReply) {
	ctx, cancel := context.WithTimeout(ctx, min(req.Wait, MaxPauseWait))
	defer cancel()
	for {
		r.Paused, r.Requests = d.Proxy.Paused(servicesOf(req.App))
		r.Requests += d.Earlier.requests(req.App)
		if r.Paused && r.Requests == 0 || sleep.For(ctx, pausePoll) != nil {
			return r
		}
	}
}

// servicesOf chooses the services of an app, or of a project.
func servicesOf(id string) func(service string) bool {
	return func(service string) bool { return model.Within(lb.AppOf(service), id) }
}
