package server

import (
	"slices"
	"time"

	"appliance/nfs/lockrange"
)

// Clients that wait for a lock poll, so they rarely find it free if another one takes it again at once. A client that has
// polled for a while therefore gets a turn: requests of the others wait until it has had the lock. They are answered
// late, never wrongly, since F_SETLK must not fail for a lock that is free (see DESIGN.md, Waiting for locks).
const (
	patience   = 250 * time.Millisecond // for which a client polls before it gets a turn, and the least time between two turns
	turnTime   = 500 * time.Millisecond // the longest turn: several polls of SQLite or of our client
	waiterTime = time.Second            // after which a client that has not polled again does not wait any more
)

// lockQueue has the clients that wait for locks of one file. The zero value is empty. Guarded by export.mu.
type lockQueue struct {
	waiters []*waiter // one for each client at most, the oldest first
	turn    *turn     // the present or the last one; nil: there was none
}

// waiter is a client whose lock was denied. It is no lock owner: the kernel's client may use a new one for each attempt.
type waiter struct {
	c           *client
	wants       lockrange.Range
	first, last time.Time // denial
}

// turn is a time in which only one client may begin to lock the file.
type turn struct {
	c    *client
	end  time.Time
	over chan struct{} // closed if it ends before its time
}

// denied records that a client did not get a lock.
func (q *lockQueue) denied(c *client, r lockrange.Range, now time.Time) {
	q.forget(now)
	i := slices.IndexFunc(q.waiters, func(w *waiter) bool { return w.c == c })
	if i < 0 {
		i, q.waiters = len(q.waiters), append(q.waiters, &waiter{c: c, first: now})
	}
	w := q.waiters[i]
	if w.last = now; r.Write || !w.wants.Write { // SQLite takes read locks on its way to the write lock
		w.wants = r
	}
}

// granted records that a client has got a lock.
func (q *lockQueue) granted(c *client, r lockrange.Range) {
	q.waiters = slices.DeleteFunc(q.waiters, func(w *waiter) bool {
		return w.c == c && r.Overlaps(w.wants) && (r.Write || !w.wants.Write)
	})
}

func (q *lockQueue) forget(now time.Time) {
	q.waiters = slices.DeleteFunc(q.waiters, func(w *waiter) bool { return now.Sub(w.last) > waiterTime })
}

// before returns the turn for which a client has to wait before it begins to lock, or nil. It gives one to the oldest
// waiter whose range is free.
func (q *lockQueue) before(c *client, now time.Time, free func(lockrange.Range) bool) *turn {
	if q.turn == nil || now.Sub(q.turn.end) >= patience {
		q.forget(now)
		if i := slices.IndexFunc(q.waiters, func(w *waiter) bool { return w.last.Sub(w.first) >= patience && free(w.wants) }); i >= 0 {
			q.turn = &turn{c: q.waiters[i].c, end: now.Add(turnTime), over: make(chan struct{})}
			q.waiters = slices.Delete(q.waiters, i, i+1)
		}
	}
	if t := q.turn; t != nil && t.c != c && now.Before(t.end) {
		return t
	}
	return nil
}

// finished ends the turn of a client that has released its last lock.
func (q *lockQueue) finished(c *client, now time.Time) {
	if t := q.turn; t != nil && t.c == c && now.Before(t.end) {
		t.end = now
		close(t.over)
	}
}

// holds reports whether a lock state that matches has a lock.
func (f *fileState) holds(match func(*lockState) bool) bool {
	return slices.ContainsFunc(f.locks, func(l *lockState) bool { return !l.set.Empty() && match(l) })
}

// free reports whether nobody has a lock that conflicts with r.
func (f *fileState) free(r lockrange.Range) bool {
	return !f.holds(func(l *lockState) bool { _, conflict := l.set.Conflict(r); return conflict })
}

// awaitTurn delays a lock that would be granted during the turn of another client. An owner that has locks does not wait,
// since the other client may need them. Called with export.mu held, which it releases meanwhile.
func (c *compound) awaitTurn(owner string, r lockrange.Range) {
	f := c.x.files[c.cur]
	if f == nil || f.holds(func(l *lockState) bool { return l.c == c.client && l.owner == owner }) || !f.free(r) {
		return
	}
	now := c.x.o.Now()
	t := f.queue.before(c.client, now, f.free)
	if t == nil {
		return
	}
	end := time.NewTimer(t.end.Sub(now))
	defer end.Stop()
	c.x.mu.Unlock()
	defer c.x.mu.Lock()
	select {
	case <-t.over:
	case <-end.C:
	case <-c.conn.gone:
	}
}
