package server

import (
	"cmp"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// A client without a delegation may still cache the data of files while no other host writes (see DESIGN.md, Data versions).

// noticeTime is how long a client needs to notice that its data version has ended.
const noticeTime = proto.DataVersionPoll + 100*time.Millisecond

// dataVersions has what a volume needs to give them. Guarded by export.mu.
type dataVersions struct {
	given   time.Time       // the last one
	writers map[string]bool // results of Options.Writes, by node
	since   time.Time       // of the oldest of these
}

// dataVersion returns proto.AttrDataVersion. cl is nil for a request from before a restart.
func (x *export) dataVersion(cl *client) proto.DataVersion {
	x.mu.Lock()
	defer x.mu.Unlock()
	if cl == nil || x.owners[cl.owner] != cl || x.awaited.Load() {
		return proto.DataVersion{}
	}
	for _, owner := range x.vol.Clients() { // also those that have not returned after a restart
		if owner != cl.owner && x.writes(ownerNode(owner)) {
			return proto.DataVersion{}
		}
	}
	x.nextID++
	cl.dataVersion = proto.DataVersion{All: cmp.Or(cl.dataVersion.All, x.nextID), Open: cmp.Or(cl.dataVersion.Open, x.nextID)}
	x.versions.given = time.Now()
	return cl.dataVersion
}

// writes reports whether programs on a node may write. Called with mu held.
func (x *export) writes(node string) bool {
	if node == inside || x.o.Writes == nil {
		return node != inside
	}
	vs := &x.versions
	if time.Since(vs.since) > proto.DataVersionPoll {
		vs.writers, vs.since = map[string]bool{}, time.Now()
	}
	if _, known := vs.writers[node]; !known {
		vs.writers[node] = x.o.Writes(x.name, node)
	}
	return vs.writers[node]
}

// changedData ends the data versions of other clients. It is called after the change, and before its reply.
func (c *compound) changedData(ino store.Ino) {
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	for _, other := range c.x.owners {
		if other != c.client {
			other.dataVersion.All = 0
		}
	}
	if f := c.x.files[ino]; f != nil {
		for _, o := range f.opens {
			if o.c != c.client {
				o.c.dataVersion.Open = 0
			}
		}
	}
}

// awaitNotice delays a new client that may write until others have stopped caching.
func (x *export) awaitNotice(cl *client) {
	x.mu.Lock()
	clear(x.versions.writers)
	wait := time.Until(x.versions.given.Add(noticeTime))
	if wait > 0 && (len(x.owners) == 1 || !x.writes(ownerNode(cl.owner))) {
		wait = 0
	}
	x.mu.Unlock()
	time.Sleep(wait)
}
