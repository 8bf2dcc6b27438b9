package readiness

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/config"
	"appliance/node/core"
	"appliance/node/membership"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/sleep"
)

// stray is a log that nobody leads, or somebody, and that confirms reads after
// a while or never.
type stray struct {
	core.Core
	led      string
	confirms <-chan struct{}
}

func (s stray) LeaderID() string { return s.led }
func (s stray) Fresh() bool      { return s.led != "" }

func (s stray) Linearize(ctx context.Context) error {
	select {
	case <-s.confirms:
		return nil
	case <-ctx.Done():
		return raft.ErrNoLeader
	}
}

func TestWhenANodeIsReady(t *testing.T) {
	const never = time.Hour
	for _, tc := range []struct {
		name     string
		agent    bool
		led      string
		known    bool // it had stored a state
		accepts  bool // a master's process runs
		confirms time.Duration
		after    time.Duration
	}{
		{name: "a master among others", led: "m2", known: true, confirms: 300 * time.Millisecond, after: 300 * time.Millisecond},
		{name: "a master whose cluster has no beginning yet", led: "m1", after: never},
		{name: "a master that others lead and that cannot ask", led: "m2", known: true, confirms: never, after: never},
		{name: "a master alone, without a state", confirms: never, after: never},
		{name: "a master alone, with its last snapshot", known: true, confirms: never, after: loneMaster},
		{name: "a master whose majority comes late", known: true, confirms: 20 * time.Second, after: 20 * time.Second},
		{name: "an agent among masters", agent: true, led: "m1", known: true, confirms: 100 * time.Millisecond, after: 100 * time.Millisecond},
		{name: "an agent alone, whose state is kept", agent: true, known: true, confirms: never, after: loneAgent},
		{name: "an agent whose masters are busy", agent: true, known: true, accepts: true, confirms: 20 * time.Second, after: 20 * time.Second},
		{name: "an agent whose masters have no majority", agent: true, known: true, accepts: true, confirms: never, after: loneMaster},
		{name: "an agent that never followed", agent: true, confirms: never, after: never},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				confirms := make(chan struct{})
				time.AfterFunc(tc.confirms, func() { close(confirms) })
				c := commandtest.New()
				if tc.known {
					c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1", Name: "house", Leader: tc.led}})
				}
				log := slog.New(slog.DiscardHandler)
				g := New(Config{Core: stray{led: tc.led, confirms: confirms}, Store: c.Store, Members: membership.New(config.Config{}, c.Store, log), Master: !tc.agent,
					Report: func(string, string, string) {}, Log: log})
				ctx, cancel := context.WithTimeout(t.Context(), never-time.Second)
				defer cancel()
				began := time.Now()
				err := g.CatchUp(ctx, func(context.Context) bool { return tc.accepts })
				if took := time.Since(began); (err == nil) != (tc.after < never) || err == nil && (took < tc.after || took > tc.after+200*time.Millisecond) {
					t.Errorf("%v after %v, want %v", err, took, tc.after)
				}
			})
		})
	}
}

// A read that nobody confirms is as of when a leader was last known.
func TestLastLeaderIsRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := commandtest.New(), slog.New(slog.DiscardHandler)
		led := time.Now().Add(-time.Hour)
		g := New(Config{Core: stray{led: "m1"}, Store: c.Store, Members: membership.New(config.Config{}, c.Store, log), Master: true, Led: led, Log: log})
		if at, confirmed := g.Confirm(t.Context()); confirmed || !at.Equal(led) {
			t.Errorf("from an earlier process: %v as of %s", confirmed, at)
		}
		now := time.Now()
		g.NoteLeader(now)
		if at, confirmed := g.Confirm(t.Context()); confirmed || !at.Equal(now) {
			t.Errorf("%v as of %s, want %s", confirmed, at, now)
		}
		g.Core = stray{}
		g.NoteLeader(now.Add(time.Minute))
		if at, _ := g.Confirm(t.Context()); !at.Equal(now) {
			t.Errorf("without a leader as of %s, want %s", at, now)
		}
	})
}

// lagging is a log with a leader, whose entries this node applies late.
type lagging struct {
	stray
	by time.Duration
}

func (l *lagging) Linearize(ctx context.Context) error {
	if sleep.For(ctx, l.by) != nil {
		return raft.ErrBehind
	}
	return nil
}

// A pull would get the previous image of a tag that was just pushed.
func TestReadsWaitForANodeThatHasJustFallenBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := commandtest.New(), &lagging{led: "m2"}
		g := New(Config{Core: log, Store: c.Store, Master: true})
		for i, read := range []struct {
			lag, took time.Duration
			confirmed bool
		}{
			{4 * time.Second, ReadWait + 4*time.Second, true},
			{time.Hour, ReadWait + behindWait, false},
			{time.Hour, ReadWait, false},
			{time.Second, time.Second, true},
			{4 * time.Second, ReadWait + 4*time.Second, true},
		} {
			log.by = read.lag
			began := time.Now()
			if _, confirmed := g.Confirm(t.Context()); confirmed != read.confirmed || time.Since(began) != read.took {
				t.Errorf("read %d: confirmed %v after %s", i, confirmed, time.Since(began))
			}
		}
	})
}
