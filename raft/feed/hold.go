package feed

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"appliance/raft"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// PartConfig says when and what an agent holds.
type PartConfig struct {
	Store *state.Store // of the replica
	Node  string       // id of this node
	From  int          // nodes of a cluster from which its agents hold a part; with less than half as many they hold all again
	// Patient is the client for streams with a slower Heartbeat: wire.Dialer.BulkClient. The usual one would send pings in
	// between, and give up as early as with quick heartbeats. nil: the usual one.
	Patient  *http.Client
	Visitors func() bool // whether this node serves visitors
	// Named returns the apps whose names or addresses this node's containers use. It is called when the node still holds the
	// whole state. nil: none.
	Named func() []string
}

// partState is what a follower that holds a part has to remember.
type partState struct {
	refused time.Time // when a master did not know parts, because it has an earlier version
	more    []byte    // rows of a change that is being received
	apps    []string  // whose names the containers have asked for; protected by Follower.mu
}

const (
	reviewEvery  = 10 * time.Second // how often a follower looks whether the cluster has become large or small
	refusedPause = time.Minute
	maxPart      = 1 << 30 // bytes of one change
)

var errPartly = errors.New("the size of the cluster has changed what this node needs")

// Partly reports whether this node holds only a part of the state.
func (f *Follower) Partly() bool { return f.part.Load() }

// plan is what a follower asks a master for.
type plan struct {
	part  bool
	every time.Duration // of the heartbeats of a part
}

// plan returns what suits the size of the cluster. A new node asks a master for that.
func (f *Follower) plan(ctx context.Context, addr string) plan {
	c := f.conf.Part
	if c == nil || time.Since(f.parts.refused) < refusedPause {
		return plan{}
	}
	nodes := state.Nodes.Count(c.Store.Snapshot())
	if f.conf.Replica.Applied() == 0 {
		size := clusterSize{}
		ctx, cancel := context.WithTimeout(ctx, frameTimeout)
		defer cancel()
		if err := wire.Get(ctx, f.conf.Client, "https://"+addr+PathPart, 1<<10, &size); err != nil {
			return plan{} // the master has an earlier version, or the stream will fail, too
		}
		nodes = size.Nodes
	}
	if nodes >= c.From || f.part.Load() && 2*nodes >= c.From {
		return plan{true, Heartbeat(nodes)}
	}
	return plan{}
}

// hasMore reports whether a saved part has rows that belong to no part: it was saved while it replaced the whole. Nobody
// would tell this node when they change.
func hasMore(view *state.Snapshot) bool {
	for table, rows := range view.Counts() {
		if rows > 0 && !isShared(table) && !slices.Contains(partTables, table) {
			return true
		}
	}
	return false
}

// keepNamed goes on holding the apps whose names were asked for before this process started.
func (f *Follower) keepNamed() {
	if !f.part.Load() || f.conf.Part == nil {
		return
	}
	view := f.conf.Part.Store.Snapshot()
	if f.reset = hasMore(view); f.reset {
		return
	}
	own := map[string]bool{}
	for t := range state.Tasks.By(view, "node", f.conf.Part.Node) {
		own[t.App] = true
	}
	for a := range state.Apps.All(view) {
		if !own[a.ID] && !visited(view, a.ID) && len(f.parts.apps) < maxNames {
			f.parts.apps = append(f.parts.apps, a.ID)
		}
	}
}

// open begins a stream. It changes the plan if the master does not know parts.
func (f *Follower) open(ctx context.Context, addr string, p *plan) (io.ReadCloser, error) {
	if p.part {
		body, err := f.requestPart(ctx, addr, p.every)
		if body != nil || err != nil {
			return body, err
		}
		f.parts.refused, *p = time.Now(), plan{}
	}
	extra := ""
	if f.reset || f.part.Load() {
		extra = "&snapshot=1"
	}
	return f.request(ctx, addr, extra)
}

// held returns the apps of which a view has rows: some are left of a deleted one.
func held(view *state.Snapshot) []string {
	apps := map[string]bool{}
	for _, table := range partTables {
		for _, row := range view.Rows(table) {
			apps[appOf(view.Row(row))] = true
		}
	}
	delete(apps, "")
	return slices.Collect(maps.Keys(apps))
}

// requestPart returns nil if the master does not know parts.
func (f *Follower) requestPart(ctx context.Context, addr string, every time.Duration) (io.ReadCloser, error) {
	f.parts.more = nil
	if !f.part.Load() && f.conf.Part.Named != nil {
		f.mu.Lock()
		f.parts.apps = f.conf.Part.Named()
		f.parts.apps = f.parts.apps[:min(len(f.parts.apps), maxNames)]
		f.mu.Unlock()
	}
	req := partRequest{Visitors: f.conf.Part.Visitors(), Heartbeat: every}
	f.mu.Lock()
	req.Apps = append(req.Apps, f.parts.apps...)
	f.mu.Unlock()
	if f.part.Load() && !f.reset {
		req.Index, req.Term = f.conf.Replica.Position()
		req.Has = held(f.conf.Part.Store.Snapshot())
	} else {
		req.After = f.conf.Replica.Applied()
	}
	raw, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+addr+PathPart, bytes.NewReader(raw))
	if err != nil {
		return nil, err
	}
	client := f.conf.Client
	if every > heartbeat && f.conf.Part.Patient != nil {
		client = f.conf.Part.Patient
	}
	resp, err := client.Do(r)
	if err != nil {
		return nil, err
	}
	switch resp.StatusCode {
	case http.StatusOK:
		return resp.Body, nil
	case http.StatusNotFound, http.StatusMethodNotAllowed:
		return nil, resp.Body.Close()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 512))
	return nil, fmt.Errorf("master at %s refuses the feed: %s: %s", addr, resp.Status, text)
}

// receiveRows applies changed rows when all of the change have arrived.
func (f *Follower) receiveRows(fr frame, watchdog *time.Timer) error {
	if len(f.parts.more)+len(fr.data) > maxPart {
		return fmt.Errorf("%w: a change of more than %d bytes", errFrame, maxPart)
	}
	rows := append(f.parts.more, fr.data...)
	if f.parts.more = rows; fr.kind == kindMore {
		return nil
	}
	f.parts.more = nil
	whole := fr.nums[0] == 0
	if whole {
		f.part.Store(true) // before: see Save
		watchdog.Stop()
		defer watchdog.Reset(f.Status().timeout())
	}
	err := f.conf.Replica.Patch(fr.nums[0], fr.nums[1], fr.nums[2], bytes.NewReader(rows))
	if err != nil {
		f.reset = f.reset || whole || errors.Is(err, raft.ErrGap)
		return fmt.Errorf("load rows at index %d: %w", fr.nums[1], err)
	}
	if whole {
		f.reset = false
		f.conf.Log.Info("state replaced by a part of the cluster's", "index", fr.nums[1], "bytes", len(rows))
	}
	return nil
}

// reachEarly has the master tell its position as soon as it reaches an entry for which somebody here waits: entries that
// do not concern this node would otherwise be known from the next heartbeat. The caller must call stop.
func (f *Follower) reachEarly(ctx context.Context, addr string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	want := make(chan uint64, 1)
	f.conf.Replica.OnWait(func(index uint64) {
		select {
		case want <- index:
		default: // who waits asks again after the next change
		}
	})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case index := <-want:
				_ = f.ask(ctx, addr, holdRequest{Index: index}) // the next heartbeat tells it, too
			case <-ctx.Done():
				return
			}
		}
	})
	return func() {
		f.conf.Replica.OnWait(nil)
		cancel()
		wg.Wait()
	}
}

func (f *Follower) ask(ctx context.Context, addr string, req holdRequest) error {
	ctx, cancel := context.WithTimeout(ctx, frameTimeout)
	defer cancel()
	return wire.Post(ctx, f.conf.Client, "https://"+addr+PathHold, req, &struct{}{})
}

// Hold returns when this node has the rows of existing apps. It keeps them from then on, also without masters.
func (f *Follower) Hold(ctx context.Context, apps []string) error {
	if !f.part.Load() {
		return nil
	}
	view := f.conf.Part.Store.Snapshot()
	var missing []string
	for _, app := range apps {
		if state.Apps.Get(view, app) == nil {
			missing = append(missing, app)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	f.mu.Lock()
	addr := f.status.Master
	if len(f.parts.apps)+len(missing) > maxNames {
		f.parts.apps = slices.DeleteFunc(f.parts.apps, func(app string) bool { return state.Apps.Get(view, app) == nil })
	}
	if len(f.parts.apps)+len(missing) <= maxNames {
		for _, app := range missing {
			if !slices.Contains(f.parts.apps, app) {
				f.parts.apps = append(f.parts.apps, app)
			}
		}
	}
	f.mu.Unlock()
	if addr == "" {
		return errors.New("no master answers")
	}
	if err := f.ask(ctx, addr, holdRequest{Apps: missing}); err != nil {
		return err
	}
	for _, app := range missing {
		for state.Apps.Get(view, app) == nil {
			if err := view.Wait(ctx, state.Apps.Name); err != nil {
				return err
			}
			view = f.conf.Part.Store.Snapshot()
		}
	}
	return nil
}
