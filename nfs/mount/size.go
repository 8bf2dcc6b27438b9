package mount

import (
	"math"

	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// If another host makes a cached file longer, the kernel still has zeros after the old end. And it misses the new size if
// data is dropped while it asks, see notify: a program would append in the middle of the file, even under a lock.

// knownSize is the size that a file has for the kernel. Guarded by fileSystem.mu.
type knownSize struct {
	bytes    uint64
	changing int    // requests of this host that may change it
	changed  uint64 // fileSystem.changes after the last one
}

// sizeChange is a request that may change the size of a file, see resizing.
type sizeChange struct {
	of  *node
	end uint64
	cut bool
}

// resizing is called before a request that may make a file end at end, or later unless cut. resized must follow.
func (fs *fileSystem) resizing(ino, end uint64, cut bool) sizeChange {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[ino]
	if n == nil {
		return sizeChange{of: new(node)}
	}
	if n.size.changing++; cut {
		n.data.noWrite()
	}
	return sizeChange{n, end, cut}
}

// resized is called before the reply. After an error, as on a full volume, the kernel keeps its size.
func (fs *fileSystem) resized(c sizeChange, reply *fuse.Status) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if *reply == fuse.OK && c.cut {
		c.of.maps.cut(c.end)
	}
	s := &c.of.size
	if *reply == fuse.OK && (c.cut || c.end > s.bytes) {
		s.bytes = c.end
	}
	s.changing--
	s.changed = fs.changes.Add(1)
}

// current reports whether a size that was requested when fileSystem.changes was asked includes all changes of this host.
func (s *knownSize) current(asked uint64) bool { return s.changing == 0 && s.changed <= asked }

// endsAt is called before the reply to a read for the page cache that ends early. The kernel takes that for the file's size.
func (fs *fileSystem) endsAt(ino, end, asked uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[ino]; n != nil && n.size.current(asked) {
		n.size.bytes = min(n.size.bytes, end)
	}
}

// announce is called before a reply with attributes, which were requested when fileSystem.changes was asked. It never acts
// on changes of this host: its programs may use the new bytes already.
func (fs *fileSystem) announce(a *proto.Attr, asked uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[a.Fileid]
	current := func() bool { return n != nil && n.size.current(asked) }
	if current() && n.data.opens > 0 && a.Size > n.size.bytes && fs.c.Exclusive() == 0 {
		old := n.size.bytes
		n.data.due++
		fs.dropRange(a.Fileid, &n.data, old, math.MaxInt64)
		if current() && a.Size > n.size.bytes {
			fs.mu.Unlock()
			fs.kernel.extend(a.Fileid, a.Size)
			fs.mu.Lock()
			fs.dropRange(a.Fileid, &n.data, old, math.MaxInt64) // what was read with the old size
		}
		n.data.due--
	}
	if current() {
		n.size.bytes = a.Size
	}
}
