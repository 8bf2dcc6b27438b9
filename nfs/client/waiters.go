package client

import (
	"slices"
	"sync"

	"appliance/nfs/lockrange"
)

// lockWaiters are the threads of this host that wait for locks of one file, the oldest first. They poll, but one is woken
// at once when this host releases a lock. The zero value is empty. Safe for concurrent use.
type lockWaiters struct {
	mu   sync.Mutex
	list []*lockWaiter
}

type lockWaiter struct {
	wants lockrange.Range
	again chan struct{} // has an element when it should try again
}

func (l *lockWaiters) add(r lockrange.Range) *lockWaiter {
	w := &lockWaiter{r, make(chan struct{}, 1)}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = append(l.list, w)
	return w
}

// remove ends a wait. The next one may get its lock as well, or instead.
func (l *lockWaiters) remove(w *lockWaiter) {
	l.mu.Lock()
	l.list = slices.DeleteFunc(l.list, func(other *lockWaiter) bool { return other == w })
	l.mu.Unlock()
	l.wake(w.wants)
}

// wake wakes the oldest waiter for a part of a range. To wake all would cost a request each.
func (l *lockWaiters) wake(r lockrange.Range) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.IndexFunc(l.list, func(w *lockWaiter) bool { return w.wants.Overlaps(r) }); i >= 0 {
		l.list[i].wake()
	}
}

func (w *lockWaiter) wake() {
	select {
	case w.again <- struct{}{}:
	default:
	}
}
