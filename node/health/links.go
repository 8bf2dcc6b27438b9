package health

import (
	"context"
	"crypto/tls"
	"errors"
	"sync"
	"syscall"
	"time"

	"appliance/discovery/gossip"
	"appliance/raft/sleep"
	"appliance/raft/wire"
)

// probeTimeout is less than the pause between probes, so that they do not pile
// up.
const probeTimeout = 900 * time.Millisecond

// Pong is the answer to a probe.
type Pong struct {
	ID  string    `json:"id"`
	Now time.Time `json:"now"`
}

// Target is a node to probe.
type Target struct{ ID, Addr string }

// Links measures this node's links to others and publishes the result by
// gossip. It is for the doctor and for placement: whether a node is alive is
// decided by gossip's own probes and the log.
type Links struct {
	Targets func() []Target // the important ones first
	Ping    func(ctx context.Context, t Target) (Pong, error)
	Beat    func(ids []string) // sends a heartbeat datagram to each
	Publish func([]gossip.Link)
	Every   func() time.Duration
	Sparing int // a working link is probed in one of so many rounds; 0: in each

	rounds int
	mu     sync.Mutex
	tracks map[string]*gossip.Track
	row    []gossip.Link // as last published
}

// Run probes until ctx ends.
func (l *Links) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		begin, every := time.Now(), l.Every()
		l.round(ctx)
		pause := every
		if every <= time.Second { // a small cluster: the probes of all nodes arrive together, and wake each node once
			pause = sleep.NextAfter(begin, every)
		}
		sleep.For(ctx, max(0, pause-time.Since(begin)))
	}
	return nil
}

// round probes the targets whose turn it is, all at once, and publishes the row.
func (l *Links) round(ctx context.Context) {
	targets := l.Targets()
	ids := make([]string, len(targets))
	probes := make([]gossip.Probe, len(targets))
	for i, t := range targets {
		ids[i] = t.ID
	}
	l.Beat(ids)
	l.rounds++
	var wg sync.WaitGroup
	for i, t := range targets {
		if l.due(i, t.ID) {
			wg.Go(func() { probes[i] = l.probe(ctx, t) })
		}
	}
	wg.Wait()
	if ctx.Err() != nil {
		return
	}
	l.Publish(l.note(ids, probes, time.Now()))
}

// due reports whether target number i is probed in this round.
func (l *Links) due(i int, id string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.tracks[id]
	return t == nil || !t.Steady() || l.Sparing == 0 || (l.rounds+i)%l.Sparing == 0
}

func (l *Links) probe(ctx context.Context, t Target) gossip.Probe {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	p := gossip.Probe{Sent: time.Now()}
	ans, err := l.Ping(ctx, t)
	rtt := time.Since(p.Sent)
	switch {
	case err != nil:
		p.State = linkState(err)
	case ans.ID != t.ID:
		p.State = gossip.LinkDenied
	default:
		p.State, p.RTT, p.Peer = gossip.LinkOK, rtt, ans.Now
	}
	return p
}

// note adds a round's probes to the tracks, and drops tracks of nodes that are
// no target any more.
func (l *Links) note(ids []string, probes []gossip.Probe, now time.Time) []gossip.Link {
	l.mu.Lock()
	defer l.mu.Unlock()
	tracks, row := map[string]*gossip.Track{}, make([]gossip.Link, 0, len(ids))
	for i, id := range ids {
		t := l.tracks[id]
		if t == nil {
			t = gossip.NewTrack(id, now)
		}
		if !probes[i].Sent.IsZero() {
			t.Note(probes[i], now)
		}
		tracks[id] = t
		row = append(row, t.Link())
	}
	l.tracks, l.row = tracks, row
	return row
}

// Current returns the row as last published.
func (l *Links) Current() []gossip.Link {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.row
}

// linkState tells why a call failed.
func linkState(err error) gossip.LinkState {
	var alert tls.AlertError
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return gossip.LinkRefused
	case errors.Is(err, wire.ErrRefused), errors.As(err, &alert):
		return gossip.LinkDenied
	}
	return gossip.LinkSilent
}
