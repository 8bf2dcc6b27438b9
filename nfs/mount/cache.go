package mount

import (
	"time"

	"appliance/nfs/client"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// While this host has the volume for itself, the kernel keeps names and attributes for a moment, and data for as
// long as it likes. When another host wants to use the volume, the client waits until names and attributes have
// expired. Files that are open at that time are the only ones with cached data afterwards, since the kernel can
// change that only when a file is opened. They are treated like files of a kernel's NFS client: the cached data
// is dropped whenever a lock is acquired, and shortly after each use.

// dropAfter is long enough for a reply to arrive, so that its data can be dropped.
const dropAfter = time.Millisecond

// valid is how long the kernel may keep a name or attributes.
func (fs *fileSystem) valid() time.Duration {
	if fs.c.Exclusive() == 0 {
		return 0
	}
	return client.CacheTime
}

// opened returns a new FUSE file handle, and what the reply to open tells the kernel about its data. Appending is never
// cached: the kernel would divide long lines, and those of another host could come between the parts.
func (fs *fileSystem) opened(h *handle) (fh uint64, flags uint32) {
	fs.mu.Lock()
	period := fs.c.Exclusive()
	if n := fs.nodes[h.ino]; period == 0 || n == nil || h.app {
		h.flags = fuse.FOPEN_DIRECT_IO
	} else if n.period == period {
		h.flags = fuse.FOPEN_KEEP_CACHE
	} else {
		n.period = period // without flags the kernel drops what it has
	}
	fs.mu.Unlock()
	return fs.add(h), h.flags
}

// cachedNodes returns the inodes of open files whose data the kernel caches.
func (fs *fileSystem) cachedNodes() (out []uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for ino, n := range fs.nodes {
		if n.cached > 0 {
			out = append(out, ino)
		}
	}
	return out
}

// shared drops all cached data, before another host uses the volume.
func (fs *fileSystem) shared() {
	for _, ino := range fs.cachedNodes() {
		fs.kernel.drop(ino, 0, 0)
	}
}

// forget drops the data of a request that is being answered, if the kernel must not keep it. paged says that the request
// is for its page cache, as with mmap(2), also if the handle is direct: then it has locked these pages until the reply.
func (fs *fileSystem) forget(h *handle, off uint64, n int, paged bool) {
	direct := h.flags&fuse.FOPEN_DIRECT_IO != 0
	if !direct && fs.c.Exclusive() != 0 || n == 0 {
		return
	}
	if !direct || fs.hasCached(h.ino) {
		if direct && !paged {
			fs.kernel.drop(h.ino, int64(off), int64(n))
		}
		time.AfterFunc(dropAfter, func() { fs.kernel.drop(h.ino, int64(off), int64(n)) })
	}
}

// outdate has the next open drop the cached data of a file. Before Linux 6.6 a direct write does not change it.
func (fs *fileSystem) outdate(ino uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[ino]; n != nil {
		n.period = 0
	}
}

func (fs *fileSystem) hasCached(ino uint64) bool {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[ino]
	return n != nil && n.cached > 0
}

// locked is called when a lock was acquired: what other hosts wrote before must be visible now.
func (fs *fileSystem) locked(h *handle) {
	if fs.c.Exclusive() == 0 && fs.hasCached(h.ino) {
		fs.kernel.drop(h.ino, 0, 0)
	}
}
