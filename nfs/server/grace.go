package server

import (
	"maps"
	"slices"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// After a start, clients get their opens and locks back before others can have them (RFC 8881 section 8.4.2; DESIGN.md, The
// grace period). The methods are called with export.mu held, except inGrace and inStrictGrace.

// strictTime is how long all wait for clients on nodes that do not answer. For a primary that had to be replaced they
// have waited already.
const strictTime = 3 * time.Second

// grace reports whether clients may still reclaim.
func (x *export) grace() bool { return x.reclaim != nil }

// strictGrace reports whether other opens, locks and changes of names must wait.
func (x *export) strictGrace() bool { return x.grace() && x.taken == nil }

// inGrace is grace with the lock.
func (x *export) inGrace() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.grace()
}

// inStrictGrace is strictGrace with the lock.
func (x *export) inStrictGrace() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.strictGrace()
}

// mayReclaim returns whether a client gets back what it had of a file; if not, that is late from now on. A taken file is
// NFS4ERR_RECLAIM_BAD: after NFS4ERR_NO_GRACE, Linux reclaims no other.
func (x *export) mayReclaim(c *client, ino store.Ino) proto.Status {
	switch {
	case c.reclaimed || !x.reclaim[c.owner]:
		c.late = true
		return proto.ErrNoGrace
	case x.taken[ino]:
		c.late = true
		return proto.ErrReclaimBad
	}
	return proto.OK
}

// maySendAgain reports whether a client that is reclaiming may repeat the writes to a file that a restart has lost. Others
// must not have taken this file, nor any other of the client's, whose lock may guard this one.
func (x *export) maySendAgain(c *client, ino store.Ino) bool {
	return x.strictGrace() || x.grace() && !x.taken[ino] && !c.late
}

// take notes that a file is written or locked other than by a reclaim, or is found to have no lock.
func (x *export) take(ino store.Ino) {
	if x.taken != nil && ino < x.firstNew {
		x.taken[ino] = true
	}
}

// relaxGrace lets the clients that have reclaimed, or may not, go on, if all others are on nodes that do not answer. Those can
// still reclaim the files that nobody has taken. That is known only in memory, so they cannot after the next restart.
func (x *export) relaxGrace() {
	delegated := x.awaited.Load() || x.delegation.Load() != nil // that client may have changes to any file
	if !x.strictGrace() || delegated || x.o.Alive == nil {
		return
	}
	early := x.o.Now().Sub(x.started) < strictTime
	for owner := range x.reclaim {
		if node := ownerNode(owner); early && node != x.replaced || x.o.Alive(node) {
			return
		}
	}
	anyWaits := slices.ContainsFunc(slices.Collect(maps.Values(x.owners)), func(c *client) bool { return c.reclaimed || c.late })
	if !anyWaits || x.unlistAbsent() != nil {
		return
	}
	x.log.Warn("volume serves without clients whose nodes do not answer: they lose their locks on files that others lock or write",
		"clients", len(x.reclaim), "after", x.o.Now().Sub(x.started))
	x.taken = map[store.Ino]bool{}
}

// unlistAbsent makes durable that the clients which have not reclaimed yet cannot after the next restart.
func (x *export) unlistAbsent() error {
	var last uint64
	for owner := range x.reclaim {
		lsn, err := x.vol.RemoveClient(owner)
		if err != nil {
			return err
		}
		last = max(last, lsn)
	}
	return x.vol.Wait(last)
}

// maybeEndGrace ends the grace period when all clients have reclaimed or it has expired. It does not if the volume has stopped.
func (x *export) maybeEndGrace() {
	if !x.grace() || len(x.reclaim) > 0 && !x.graceExpired() || x.unlistAbsent() != nil {
		return
	}
	for owner := range x.reclaim {
		x.log.Warn("client did not reclaim its locks in the grace period: they are released", "client", owner)
	}
	if x.awaited.Load() {
		for _, id := range x.vol.Delegations() {
			if x.vol.Abandon(id) != nil || x.vol.Sync() != nil { // before others get locks
				return
			}
		}
	}
	if x.vol.FreeOrphans() != nil {
		return
	}
	x.awaited.Store(false)
	x.reclaim, x.taken = nil, nil
	x.log.Info("volume serves", "after", x.o.Now().Sub(x.started))
}

// graceExpired reports whether the grace period ends although clients have not reclaimed. They must have had a lease in which
// the server answered others. After originMemory it could not tell them which of their writes it has.
func (x *export) graceExpired() bool {
	now := x.o.Now()
	reachable := now.Sub(x.answering.to) <= x.o.Lease && x.answering.to.Sub(x.answering.from) >= x.o.Lease
	return now.Sub(x.started) > x.o.Grace && reachable || now.Sub(x.started) > originMemory
}
