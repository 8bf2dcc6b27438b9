package readiness

import (
	"context"
	"errors"
	"time"

	"appliance/raft"
)

const (
	// ReadWait is how long a read waits for a leader before it is answered from the
	// local state: an election takes less. It counts from when there was last a leader.
	ReadWait = 2 * time.Second
	// leastReadWait is how long a read waits in any case: there may be a leader that this
	// node does not know of yet. A confirmation takes milliseconds.
	leastReadWait = 200 * time.Millisecond
	// behindWait is how much longer a read waits if there is a leader, but this node lacks
	// its last entries. An agent needs about 5 s to leave a master that has stalled.
	behindWait = 5 * time.Second
	// changeWait is how long a change waits for the state that it is based on.
	changeWait = 10 * time.Second
)

// Confirm waits until a read of the local state is linearizable. If no leader confirms
// that in time, it returns when there was last one, zero if unknown.
func (g *Gate) Confirm(ctx context.Context) (led time.Time, confirmed bool) {
	wait := ReadWait
	if g.Leader() == "" {
		wait = max(leastReadWait, ReadWait-time.Since(*g.led.Load()))
	}
	err := g.linearize(ctx, wait)
	if errors.Is(err, raft.ErrBehind) && !g.behind.Load() { // one that stays behind must not delay every read
		err = g.linearize(ctx, behindWait)
	}
	if ctx.Err() == nil {
		g.behind.Store(errors.Is(err, raft.ErrBehind))
	}
	if err == nil {
		return time.Time{}, true
	}
	return *g.led.Load(), false
}

func (g *Gate) linearize(ctx context.Context, wait time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	return g.Core.Linearize(ctx)
}

// NoteLeader records the time if there is a leader. It must be called about once a
// second.
func (g *Gate) NoteLeader(now time.Time) {
	if g.Leader() != "" {
		g.led.Store(&now)
	}
}
