package chaos

import (
	"context"
	"sync"
	"time"

	"appliance/raft/sleep"
)

const (
	throttleEvery = time.Second
	// The pause grows below minIdle and shrinks above enoughIdle, both shares of the host's processor time.
	minIdle, enoughIdle = 0.2, 0.35
	throttleStep        = 20 * time.Millisecond
	maxThrottle         = 5 * throttleStep
)

// throttle adds a pause between the requests of clients while the host has hardly any processor time left. The nodes have
// a higher priority than all else: on a slow host the full load leaves so little to apps and to the lab that notes are not
// written, and faults begin and end seconds late. The zero value adds none; safe for concurrent use.
type throttle struct {
	mu        sync.Mutex
	added     time.Duration
	suspended bool
	sum       time.Duration // of added, after each sample
	samples   int
}

// run follows the host's processor time until ctx ends. times is pressure.ProcessorTime.
func (t *throttle) run(ctx context.Context, times func() (busy, idle time.Duration)) {
	for busy, idle := times(); sleep.For(ctx, throttleEvery) == nil; {
		newBusy, newIdle := times()
		if all := newBusy - busy + newIdle - idle; all > 0 {
			t.adjust(float64(newIdle-idle) / float64(all))
		}
		busy, idle = newBusy, newIdle
	}
}

func (t *throttle) adjust(idle float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.suspended:
		return
	case idle < minIdle:
		t.added = min(t.added+throttleStep, maxThrottle)
	case idle > enoughIdle:
		t.added = max(t.added-throttleStep, 0)
	}
	t.sum += t.added
	t.samples++
}

// suspend gives the clients their full rate until resume is called, for scenarios that test the cluster under a high load.
func (t *throttle) suspend() (resume func()) {
	set := func(suspended bool) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.suspended, t.added = suspended, 0
	}
	set(true)
	return func() { set(false) }
}

// pause returns what is added now.
func (t *throttle) pause() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.added
}

// mean returns what was added on average.
func (t *throttle) mean() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sum / time.Duration(max(t.samples, 1))
}
