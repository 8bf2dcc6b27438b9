package readiness

import (
	"context"
	"time"
)

const (
	// ReadWait is how long a read waits for a leader before it is answered from the
	// local state: an election takes less. It counts from when there was last a leader.
	ReadWait = 2 * time.Second
	// leastReadWait is how long a read waits in any case: there may be a leader that this
	// node does not know of yet. A confirmation takes milliseconds.
	leastReadWait = 200 * time.Millisecond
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
	within, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if g.Core.Linearize(within) == nil {
		return time.Time{}, true
	}
	return *g.led.Load(), false
}

// NoteLeader records the time if there is a leader. It must be called about once a
// second.
func (g *Gate) NoteLeader(now time.Time) {
	if g.Leader() != "" {
		g.led.Store(&now)
	}
}
