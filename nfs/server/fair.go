package server

import (
	"slices"
	"time"

	"appliance/nfs/lockrange"
)

// Clients that wait for a lock poll, so they rarely find it free if another one takes it again at once. A client that has
// polled for a while therefore gets a turn: the others must repeat their requests (NFS4ERR_DELAY) until it has had
// the lock. They are not denied, since F_SETLK must not fail for a lock that is free (see DESIGN.md, Waiting for locks).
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
	*waiter
	served bool // it has got what it wanted
	end    time.Time
}

// gets reports whether a client's lock is what the waiter wants.
func (w *waiter) gets(c *client, r lockrange.Range) bool {
	return w.c == c && r.Overlaps(w.wants) && (r.Write || !w.wants.Write)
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
	q.waiters = slices.DeleteFunc(q.waiters, func(w *waiter) bool { return w.gets(c, r) })
	if q.turn != nil && q.turn.gets(c, r) {
		q.turn.served = true
	}
}

func (q *lockQueue) forget(now time.Time) {
	q.waiters = slices.DeleteFunc(q.waiters, func(w *waiter) bool { return now.Sub(w.last) > waiterTime })
}

// yields reports whether it is the turn of another client than c. It gives one to the oldest waiter whose range is free.
func (q *lockQueue) yields(c *client, now time.Time, free func(lockrange.Range) bool) bool {
	if q.turn == nil || now.Sub(q.turn.end) >= patience {
		q.forget(now)
		if i := slices.IndexFunc(q.waiters, func(w *waiter) bool { return w.last.Sub(w.first) >= patience && free(w.wants) }); i >= 0 {
			q.turn = &turn{waiter: q.waiters[i], end: now.Add(turnTime)}
			q.waiters = slices.Delete(q.waiters, i, i+1)
		}
	}
	return q.turn != nil && q.turn.c != c && now.Before(q.turn.end)
}

// finished ends the turn of a client that has released its last lock, unless that was only another process of its host.
func (q *lockQueue) finished(c *client, now time.Time) {
	if t := q.turn; t != nil && t.c == c && t.served && now.Before(t.end) {
		t.end = now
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

// delays reports whether an owner has to wait for the turn of another client. One that has locks does not, since the other
// client may need them.
func (f *fileState) delays(c *client, owner string, now time.Time) bool {
	return !f.holds(func(l *lockState) bool { return l.c == c && l.owner == owner }) && f.queue.yields(c, now, f.free)
}
