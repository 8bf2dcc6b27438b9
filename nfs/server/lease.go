package server

import "time"

// A client's lease runs while it could reach the server and does not (see DESIGN.md, Leases). All is guarded by export.mu.

// courtesy is how many lease periods an inactive client keeps locks that no other client wants.
const courtesy = 30

// overdue is the silence after which any client would have renewed its lease: Linux does after two thirds, ours after one third.
func (x *export) overdue() time.Duration { return x.o.Lease * 3 / 4 }

// renew notes that a request of a client has arrived.
func (x *export) renew(c *client) {
	now := x.o.Now()
	if now.Sub(x.heard) > x.o.Lease/20 {
		x.excuse(now)
	}
	x.heard, c.seen, c.down = now, now, false
}

type period struct{ from, to time.Time }

// excuse ends a silence, in which the server may have been paused or cut off. Clients that have become overdue in it get the
// rest of their lease from now on.
func (x *export) excuse(now time.Time) {
	for _, c := range x.clients {
		if x.heard.Sub(c.seen) < x.overdue() && now.Sub(c.seen) > x.overdue() {
			c.excused = period{x.heard, now}
			x.recallAgain(c, now)
		}
	}
}

// leaseHold keeps a lease from expiring until a request has its reply (RFC 8881 section 8.3). The zero value holds none.
type leaseHold struct {
	c     *client
	since time.Time
}

// hold is renew for a request that may have to wait for the disk or for copies.
func (x *export) hold(c *client) leaseHold {
	x.renew(c)
	c.waiting++
	return leaseHold{c, c.seen}
}

// release renews the lease again. It locks mu.
func (x *export) release(h leaseHold) {
	if h.c == nil {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	now := x.o.Now()
	h.c.waiting--
	h.c.seen = now
	if now.Sub(h.since) > x.overdue() {
		x.recallAgain(h.c, now)
	}
	if now.Sub(x.answering.to) > x.o.Lease { // Linux retries an open up to every 15 s, and may send nothing else
		x.answering.from = now
	}
	x.answering.to = now
}

// recallAgain gives a client that the server has kept waiting the whole time to return the volume.
func (x *export) recallAgain(c *client, now time.Time) {
	if d := x.delegation.Load(); d != nil && d.c == c && !d.since.IsZero() {
		d.since = now
	}
}

// leaseExpired reports whether c loses its locks if asking, which may be nil, wants them. An excuse does not count against a
// client that has come after the silence began: c may be dead, and that one its replacement.
func (x *export) leaseExpired(c, asking *client) bool {
	now := x.o.Now()
	excused := now.Sub(c.excused.to) < x.o.Lease-x.overdue() && (asking == nil || !asking.began.After(c.excused.from))
	return c.waiting == 0 && (c.down || now.Sub(c.seen) > x.o.Lease && !excused)
}

// abandoned reports whether a client's state is removed although nobody wants its locks.
func (x *export) abandoned(c *client) bool {
	return x.leaseExpired(c, nil) && (len(c.sessions) == 0 || x.heard.Sub(c.seen) > courtesy*x.o.Lease)
}
