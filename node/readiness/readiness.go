// Package readiness decides whether a node can answer requests from its state. A
// process that has just started has an empty or a stale one, and an empty answer is
// worse than none: clients would write configurations without servers. So whatever
// answers from the state, the catalog or the routes waits for the Gate, and refuses
// the request if that takes too long.
package readiness

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"appliance/node/core"
	"appliance/node/membership"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

const (
	// readyWait is how long a request waits. A node that restarts while the masters
	// are alive is ready within a second.
	readyWait = 5 * time.Second
	// If no leader answers for that long, a node uses the state that it had stored. An
	// agent's is only seconds old, and DNS and ingress must work without masters; a
	// master's may be old, and other masters may have a newer one. If a master accepts
	// connections, an agent waits as long as a master: there may be a leader soon.
	loneAgent  = 3 * time.Second
	loneMaster = 30 * time.Second

	part = "the API of this node" // as the doctor names it
)

// Config is what a Gate needs.
type Config struct {
	Core    core.Core
	Store   *state.Store
	Members *membership.Members
	Master  bool
	Led     time.Time                   // when an earlier process of this node last had a leader, zero if unknown
	Report  func(part, why, fix string) // reports a broken part to the doctor, or with an empty why that it works
	Log     *slog.Logger
}

// Gate is closed until the node can answer requests from its state. It also knows the
// leader, if the node is in contact with a majority of the masters.
type Gate struct {
	Config
	started time.Time
	ready   chan struct{}
	led     atomic.Pointer[time.Time] // when there was last a leader
	behind  atomic.Bool               // the last read has not got the state that a leader had named
}

// New returns a closed gate.
func New(c Config) *Gate {
	g := &Gate{Config: c, started: time.Now(), ready: make(chan struct{})}
	g.led.Store(&c.Led)
	return g
}

// Open lets requests pass. It must be called once.
func (g *Gate) Open() { close(g.ready) }

// Ready returns a channel that is closed when the gate opens.
func (g *Gate) Ready() <-chan struct{} { return g.ready }

func (g *Gate) isOpen() bool {
	select {
	case <-g.ready:
		return true
	default:
		return false
	}
}

// Await returns when the gate is open or ctx ends.
func (g *Gate) Await(ctx context.Context) {
	select {
	case <-g.ready:
	case <-ctx.Done():
	}
}

// Pass waits a few seconds for the gate to open, and returns an error for the user if
// it does not.
func (g *Gate) Pass(ctx context.Context) error {
	if g.isOpen() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, readyWait)
	defer cancel()
	if g.Await(ctx); g.isOpen() {
		return nil
	}
	return model.Errorf(model.CodeUnavailable, "this node does not know the state of the cluster yet").Because("%s", g.cause()).
		Try("try again in a few seconds, or on another node; to find the cause: appliance doctor")
}

// cause explains why the gate is closed.
func (g *Gate) cause() string {
	if g.Leader() == "" {
		return "it has just started, and the masters have no leader that it can reach"
	}
	return "it has just started and is still loading the state"
}

// InContact reports whether this node is in contact with the masters: one of them
// answers, and a majority is alive. The feed alone does not show that: a master without
// a majority goes on serving its last state.
func (g *Gate) InContact() bool { return g.Core.Fresh() && g.Members.HasMajority() }

// Leader returns the node id of the leader, "" if it is not known.
func (g *Gate) Leader() string {
	if !g.Master && !g.InContact() {
		return ""
	}
	return g.Core.LeaderID()
}

// LastContact returns for how long this node has been without a leader, and false if it
// has one.
func (g *Gate) LastContact() (since time.Duration, without bool) {
	if g.Leader() != "" {
		return 0, false
	}
	since = time.Since(g.started)
	switch c := g.Core.(type) {
	case *core.Voter:
		since = c.Stats().LastContact
	case *core.Follower:
		if heard := c.Heard(); !heard.IsZero() {
			since = time.Since(heard)
		}
	}
	return max(since, 0), true
}

// CatchUp returns when this node has everything that was committed before it started,
// or, if no leader answers, when it may use the state that it had stored. masterAccepts
// reports whether a master accepts connections.
func (g *Gate) CatchUp(ctx context.Context, masterAccepts func(context.Context) bool) error {
	asking, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	current := make(chan struct{})
	wg.Go(func() {
		for asking.Err() == nil {
			if g.Core.Linearize(asking) == nil && g.hasState() {
				close(current)
				return
			}
			sleep.For(asking, 10*time.Millisecond)
		}
	})
	look := time.NewTicker(100 * time.Millisecond)
	defer look.Stop()
	late := time.AfterFunc(readyWait, func() {
		g.Report(part, "it does not know the state of the cluster yet: "+g.cause(),
			"use another node meanwhile; a majority of the masters must run and reach this node")
	})
	defer g.Report(part, "", "")
	defer late.Stop()
	for led := time.Now(); !g.alone(ctx, time.Since(led), masterAccepts); {
		select {
		case <-current:
			return nil
		case <-look.C:
			if g.Leader() != "" {
				led = time.Now()
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	g.Log.Warn("no leader answers: this node uses the state that it had stored", "index", g.Store.Index())
	return nil
}

// hasState reports whether the state has the first entry of the cluster's log.
func (g *Gate) hasState() bool { return g.Members.Cluster().ID != "" }

// alone reports whether a node that has been without a leader for that long may use
// the state that it had stored, if there is one.
func (g *Gate) alone(ctx context.Context, leaderless time.Duration, masterAccepts func(context.Context) bool) bool {
	if leaderless < loneAgent || !g.hasState() {
		return false
	}
	return leaderless >= loneMaster || !g.Master && !masterAccepts(ctx)
}
