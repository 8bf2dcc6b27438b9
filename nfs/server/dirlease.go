package server

import (
	"sync"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// A client with a directory lease may keep its attributes and names, since changes of other clients wait until the lease has
// expired (see DESIGN.md, Directory leases). Leases are too short to be recalled.

const (
	dirLeaseTime = 20 * time.Millisecond
	// dirQuiet is how long a directory must not have changed to be leased. So changes wait for a hundredth of the time at most.
	dirQuiet     = 100 * dirLeaseTime
	maxDirLeases = 1 << 16
)

// dirLeases are those of a volume. Their times are from the monotonic clock. Safe for concurrent use.
type dirLeases struct {
	inherited time.Time // until when leases of the previous server may be valid

	mu       sync.Mutex // locked before the volume
	dirs     map[store.Ino]dirLease
	changing map[store.Ino]int // changes that wait or are being made; these directories and those in them get no lease
}

type dirLease struct {
	holder        *client   // the last one
	until, others time.Time // when its lease expires, and those of the holders before
	barred        time.Time // there is no new lease until then, since a change has waited; it may have failed and come again
}

func newDirLeases() *dirLeases {
	return &dirLeases{inherited: time.Now().Add(dirLeaseTime), dirs: map[store.Ino]dirLease{}, changing: map[store.Ino]int{}}
}

// leaseDir gives the client a lease on a directory, if that still has these attributes and is not about to change.
func (c *compound) leaseDir(a store.Attr) bool {
	x, ls := c.x, c.x.leases
	if a.Kind != proto.Dir || x.o.Now().Sub(time.Unix(0, a.Ctime)) < dirQuiet {
		return false
	}
	if c.client == nil || x.awaited.Load() || x.delegation.Load() != nil { // a request from before a restart, or changes that a host has not sent
		return false
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if now, err := x.vol.Attr(a.Ino); err != nil || now.Change != a.Change {
		return false
	}
	l := ls.dirs[a.Ino]
	if ls.changing[a.Ino] > 0 || ls.changing[a.Parent] > 0 || time.Now().Before(l.barred) || len(ls.dirs) >= maxDirLeases {
		return false
	}
	if l.holder != c.client {
		l.holder, l.others = c.client, l.until
	}
	l.until = time.Now().Add(dirLeaseTime)
	ls.dirs[a.Ino] = l
	return true
}

// changeOf is what an operation changes: an inode, and what has a name in it, unless that is empty.
type changeOf struct {
	in   store.Attr
	name string
}

// awaitLeases returns when no other client has a lease on the directories among these. None gets one until done is called.
func (c *compound) awaitLeases(changes ...changeOf) (done func()) {
	ls := c.x.leases
	var wait time.Duration
	await := func(dir store.Ino) {
		l := ls.dirs[dir]
		end := l.until
		if l.holder == c.client {
			end = l.others // a client does not use its own while it changes anything
		}
		if time.Until(end) > 0 {
			l.barred = end.Add(dirQuiet)
			ls.dirs[dir] = l
		}
		wait = max(wait, time.Until(end), time.Until(ls.inherited))
	}
	ls.mu.Lock()
	for _, ch := range changes {
		ls.changing[ch.in.Ino]++
		if ch.in.Kind == proto.Dir {
			await(ch.in.Ino)
		}
		if a, _, err := c.x.vol.Lookup(ch.in.Ino, ch.name); err == nil {
			await(a.Ino)
		}
	}
	ls.mu.Unlock()
	time.Sleep(wait)
	return func() {
		ls.mu.Lock()
		defer ls.mu.Unlock()
		for _, ch := range changes {
			ls.changing[ch.in.Ino]--
			if ls.changing[ch.in.Ino] == 0 {
				delete(ls.changing, ch.in.Ino)
			}
		}
	}
}

// sweep forgets leases that have expired.
func (ls *dirLeases) sweep() {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	now := time.Now()
	for ino, l := range ls.dirs {
		if now.After(l.until) && now.After(l.barred) {
			delete(ls.dirs, ino)
		}
	}
}
