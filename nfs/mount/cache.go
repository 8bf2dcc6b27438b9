package mount

import (
	"context"
	"math"
	"time"

	"appliance/nfs/client"
	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"
)

// While this host has the volume for itself, the kernel keeps names and attributes for a moment. When another client
// wants to use the volume, this one waits until they have expired.
//
// The kernel keeps data while no other host writes, until its proto.DataVersion changes. Files that are open when such a
// host comes are the only ones with cached data afterwards, since the kernel can change that only when a file is
// opened. They are treated like files of a kernel's NFS client: the cached data is dropped whenever a lock is acquired,
// and shortly after each use.

const (
	dropAfter = time.Millisecond // long enough for a reply to arrive, so that its data can be dropped
	askTime   = 5 * time.Second  // for a data version; less than the lease, after which others may get this host's locks
	maxDrops  = 32               // files at a time; each needs a thread, and may wait for a server that is away
)

// cachedData describes what the kernel has of a file. Guarded by fileSystem.mu.
type cachedData struct {
	used     bool              // it may have data
	read     bool              // it may have pages that it has read
	opens    int               // whose data it caches
	version  proto.DataVersion // of the data; zero: it is dropped after each use
	dropping int               // calls of drop that run or wait: there may still be data of an earlier version
	due      int               // ranges that forget or announce have yet to drop
	drops    uint64            // calls of dropRange until now
	outdated bool              // see outdate
	direct   directPages
	refill
}

// directPages are those that direct handles have filled since the last drop at a lock, for maps or for sendfile(2).
type directPages struct {
	exist  bool
	period uint64 // client.Exclusive when the first one was filled
}

// stale reports whether another host may have changed their data, given the present client.Exclusive.
func (p directPages) stale(period uint64) bool { return p.exist && (period == 0 || period != p.period) }

// current reports whether the data of an open file needs no drop.
func (d *cachedData) current(now proto.DataVersion) bool {
	return d.version.Open == now.Open && d.dropping == 0 && (now.Open != 0 || d.due == 0)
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
	var now proto.DataVersion
	if !h.app {
		now = fs.c.DataVersion(by)
	}
	fh = fs.add(h)
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[h.ino]
	h.flags = fuse.FOPEN_DIRECT_IO
	if n == nil {
		return fh, h.flags
	}
	d := &n.data
	// A file that was closed may have changed with the same version.Open.
	stale := d.used && (d.outdated || !d.current(now) || d.opens == 0 && d.version != now)
	d.used = true
	if now.Open == 0 {
		return fh, h.flags
	}
	h.flags = fuse.FOPEN_KEEP_CACHE // the kernel would drop data only after the reply, when others may use it already
	d.opens++
	d.version, d.outdated, fs.cached[h.ino] = now, false, d
	if stale {
		d.dropping++
		fs.drop(h.ino, d)
	}
	if d.opens == 1 {
		d.noWrite()
	}
	if fs.c.Exclusive() == 0 {
		fs.watch()
	}
	return fh, h.flags
}

// drop drops all data of a file, after the caller has counted that in dropping. Called with mu held, which it releases meanwhile.
func (fs *fileSystem) drop(ino uint64, d *cachedData) {
	fs.dropRange(ino, d, 0, math.MaxInt64)
	d.dropping--
}

// refresh drops the data of all open files that is not current. It reports whether any open file is cached.
func (fs *fileSystem) refresh(by client.Caller) bool {
	fs.mu.Lock()
	none := len(fs.cached) == 0
	fs.mu.Unlock()
	if none {
		return false
	}
	var all errgroup.Group
	all.SetLimit(maxDrops)
	for ino, d := range fs.replaceVersion(fs.c.DataVersion(by)) {
		all.Go(func() error {
			fs.mu.Lock()
			defer fs.mu.Unlock()
			fs.drop(ino, d)
			return nil
		})
	}
	_ = all.Wait() // there are no errors
	return true
}

// replaceVersion returns the open files that were not current. The caller must drop them.
func (fs *fileSystem) replaceVersion(now proto.DataVersion) map[uint64]*cachedData {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	stale := map[uint64]*cachedData{}
	for ino, d := range fs.cached {
		if !d.current(now) {
			d.version, stale[ino] = now, d
			d.dropping++
		}
	}
	return stale
}

// poll is refresh, which drops all data if the server does not answer.
func (fs *fileSystem) poll() bool {
	ctx, cancel := context.WithTimeout(context.Background(), askTime)
	defer cancel()
	return fs.refresh(client.Caller{C: ctx.Done()})
}

// shared is called before another client uses the volume.
func (fs *fileSystem) shared() {
	fs.poll()
	fs.watch()
}

// watch wakes followVersions.
func (fs *fileSystem) watch() {
	select {
	case fs.wake <- struct{}{}:
	default:
	}
}

// followVersions drops the data of open files when its version has ended, until the file system is unmounted. It sleeps during a
// delegation, and while no such file is open.
func (fs *fileSystem) followVersions() {
	for {
		select {
		case <-fs.wake:
		case <-fs.kernel.ended:
			return
		}
		fs.following.Store(true)
		// Exclusive comes first, so that the last poll has the version of the delegation.
		for alone := fs.c.Exclusive() != 0; fs.poll() && !alone; alone = fs.c.Exclusive() != 0 {
			time.Sleep(proto.DataVersionPoll)
		}
		fs.following.Store(false)
	}
}

// forget drops the data of a request that is being answered, if the kernel must not keep it. paged says that the request
// is for its page cache, as with mmap(2), also if the handle is direct: then it has locked these pages until the reply.
func (fs *fileSystem) forget(h *handle, off uint64, n int, paged bool) {
	direct := h.flags&fuse.FOPEN_DIRECT_IO != 0
	fs.mu.Lock()
	d := fs.cached[h.ino]
	if n == 0 || d == nil || !direct && d.version.Open != 0 {
		fs.mu.Unlock()
		return
	}
	d.due++
	if direct && !paged {
		fs.dropRange(h.ino, d, off, off+uint64(n))
	}
	fs.mu.Unlock()
	fs.dropSoon(h.ino, d, off, off+uint64(n))
}

// dropSoon drops a range after the reply to the present request. The caller has counted it in due.
func (fs *fileSystem) dropSoon(ino uint64, d *cachedData, off, end uint64) {
	time.AfterFunc(dropAfter, func() {
		fs.mu.Lock()
		defer fs.mu.Unlock()
		fs.dropRange(ino, d, off, end)
		d.due--
	})
}

// outdate is called before the reply to a direct write, and has the next open drop the cached data of the file. Before Linux 6.6
// such a write does not change the cache, and later kernels may drop its pages only before it, when a map can read them again.
// So those of direct handles are dropped now, unless that must not wait. Files with other handles are left to forget.
func (fs *fileSystem) outdate(ino, off, end uint64, mayWait bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[ino]
	if n == nil {
		return
	}
	d := &n.data
	if d.outdated = true; mayWait && d.opens == 0 && d.direct.exist && off < end {
		d.due++
		fs.dropRange(ino, d, off, end)
		d.due--
	}
}

// locked is called when a lock was acquired: what other clients wrote before must be visible now, in any file.
func (fs *fileSystem) locked(by client.Caller, h *handle) {
	shared := fs.c.Exclusive() == 0 || fs.following.Load()
	if shared {
		fs.refresh(by)
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[h.ino]
	if n == nil {
		return
	}
	// A cached file may also have pages without a request, as after a truncation.
	if d := &n.data; shared && d.opens > 0 && d.version.Open == 0 || d.opens == 0 && (d.direct.stale(fs.c.Exclusive()) || d.dropping > 0) {
		d.direct = directPages{}
		d.dropping++
		fs.drop(h.ino, d)
	}
}
