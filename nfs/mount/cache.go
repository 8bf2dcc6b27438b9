package mount

import (
	"time"

	"appliance/nfs/client"
	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// While this host has the volume for itself, the kernel keeps names and attributes for a moment. When another client
// wants to use the volume, this one waits until they have expired.
//
// The kernel keeps data while no other host writes, until client.DataPeriod changes. Files that are open when such a
// host comes are the only ones with cached data afterwards, since the kernel can change that only when a file is
// opened. They are treated like files of a kernel's NFS client: the cached data is dropped whenever a lock is acquired,
// and shortly after each use.

// dropAfter is long enough for a reply to arrive, so that its data can be dropped.
const dropAfter = time.Millisecond

// cachedData describes what the kernel has of a file. Guarded by fileSystem.mu.
type cachedData struct {
	opens    int    // whose data it caches
	period   uint64 // in which the data is valid; 0: it is dropped after each use
	dropping int    // calls of refresh that run: there may still be data of an earlier period
	outdated bool   // see outdate
}

// valid is how long the kernel may keep a name or attributes.
func (fs *fileSystem) valid() time.Duration {
	if fs.c.Exclusive() == 0 {
		return 0
	}
	return client.CacheTime
}

// opened returns a new FUSE file handle, and what the reply to open tells the kernel about its data. Appending is never
// cached: the kernel would divide long lines, and those of another host could come between the parts.
func (fs *fileSystem) opened(by client.Caller, h *handle) (fh uint64, flags uint32) {
	var period uint64
	if !h.app {
		period = fs.c.DataPeriod(by)
	}
	if period != 0 {
		fs.refresh(h.ino, period) // for those who have it open already
	}
	fs.mu.Lock()
	if n := fs.nodes[h.ino]; period == 0 || n == nil {
		h.flags = fuse.FOPEN_DIRECT_IO
	} else if n.data.period == period && n.data.dropping == 0 && !n.data.outdated {
		h.flags = fuse.FOPEN_KEEP_CACHE
	} else {
		n.data.period, n.data.outdated = period, false // without flags the kernel drops what it has
	}
	fs.mu.Unlock()
	if fh = fs.add(h); period != 0 && fs.c.Exclusive() != period {
		fs.watch()
	}
	return fh, h.flags
}

// refresh drops the cached data of an open file, unless it is valid in a period.
func (fs *fileSystem) refresh(ino, period uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[ino]
	if n == nil || n.data.opens == 0 || period != 0 && n.data.period == period && n.data.dropping == 0 {
		return
	}
	n.data.period = period
	n.data.dropping++
	fs.mu.Unlock()
	fs.kernel.drop(ino, 0, 0)
	fs.mu.Lock()
	n.data.dropping--
}

// cachedFiles returns the periods of open files whose data the kernel caches, by inode.
func (fs *fileSystem) cachedFiles() map[uint64]uint64 {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	periods := map[uint64]uint64{}
	for _, h := range fs.open {
		if n := fs.nodes[h.ino]; n != nil && n.data.opens > 0 {
			periods[h.ino] = n.data.period
		}
	}
	return periods
}

// shared drops all cached data, before another client uses the volume.
func (fs *fileSystem) shared() {
	for ino := range fs.cachedFiles() {
		fs.refresh(ino, 0)
	}
	fs.watch()
}

// watch wakes followPeriods.
func (fs *fileSystem) watch() {
	select {
	case fs.wake <- struct{}{}:
	default:
	}
}

// followPeriods drops the data of open files when its period is over, until the file system is unmounted. It sleeps during a
// delegation, and while no such file is open.
func (fs *fileSystem) followPeriods() {
	for {
		select {
		case <-fs.wake:
		case <-fs.kernel.ended:
			return
		}
		if len(fs.cachedFiles()) == 0 {
			continue
		}
		now := fs.c.DataPeriod(client.Caller{C: fs.kernel.ended})
		for ino, period := range fs.cachedFiles() {
			if period != now {
				fs.refresh(ino, now)
			}
		}
		if now == 0 || now != fs.c.Exclusive() {
			time.Sleep(proto.DataVersionPoll)
			fs.watch()
		}
	}
}

// forget drops the data of a request that is being answered, if the kernel must not keep it. paged says that the request
// is for its page cache, as with mmap(2), also if the handle is direct: then it has locked these pages until the reply.
func (fs *fileSystem) forget(h *handle, off uint64, n int, paged bool) {
	direct, data := h.flags&fuse.FOPEN_DIRECT_IO != 0, fs.cached(h.ino)
	if n == 0 || data.opens == 0 || !direct && data.period != 0 {
		return
	}
	if direct && !paged {
		fs.kernel.drop(h.ino, int64(off), int64(n))
	}
	time.AfterFunc(dropAfter, func() { fs.kernel.drop(h.ino, int64(off), int64(n)) })
}

// outdate has the next open drop the cached data of a file. Before Linux 6.6 a direct write does not change it.
func (fs *fileSystem) outdate(ino uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[ino]; n != nil {
		n.data.outdated = true
	}
}

func (fs *fileSystem) cached(ino uint64) cachedData {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[ino]; n != nil {
		return n.data
	}
	return cachedData{}
}

// locked is called when a lock was acquired: what other clients wrote before must be visible now.
func (fs *fileSystem) locked(by client.Caller, h *handle) {
	if fs.cached(h.ino).opens > 0 {
		fs.refresh(h.ino, fs.c.DataPeriod(by))
	}
}
