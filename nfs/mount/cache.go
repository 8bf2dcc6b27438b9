package mount

import (
	"context"
	"math"
	"os"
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
	dropAfter  = time.Millisecond      // long enough for a reply to arrive, so that its data can be dropped
	askTime    = 5 * time.Second       // for a data version; less than the lease, after which others may get this host's locks
	repairTime = 2 * time.Second       // for a drop before the reply to a write
	lockedTime = 50 * time.Millisecond // the same, if that write may have locked a page
	maxFills   = 256                   // ranges of a file that are kept apart
	maxDrops   = 32                    // files at a time; each needs a thread, and may wait for a server that is away
)

// cachedData describes what the kernel has of a file. Guarded by fileSystem.mu.
type cachedData struct {
	used     bool              // it may have data
	opens    int               // whose data it caches
	version  proto.DataVersion // of the data; zero: it is dropped after each use
	dropping int               // calls of drop that run: there may still be data of an earlier version
	due      int               // ranges that forget has yet to drop
	drops    uint64            // calls of dropRange until now
	outdated bool              // see outdate
	refill
}

// refill is what may have happened to the pages of a write that is on its way, see repair.
type refill struct {
	dropped bool     // some were
	fills   []filled // include all that were read since then, and are still cached
}

// filled is a range of pages that was read when cachedData.drops had that value.
type filled struct{ from, to, drops uint64 }

// noWrite is called at a moment when no write is on its way.
func (d *cachedData) noWrite() { d.refill = refill{dropped: d.dropping > 0 || d.due > 0} }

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
	if h.flags = fuse.FOPEN_DIRECT_IO; n == nil {
		return fh, h.flags
	}
	d := &n.data
	old := d.used && (d.outdated || !d.current(now) || d.opens == 0 && d.version != now)
	if d.used = true; now.Open == 0 {
		return fh, h.flags
	}
	h.flags = fuse.FOPEN_KEEP_CACHE // the kernel would drop data only after the reply, when others may use it already
	d.opens++
	d.version, d.outdated, fs.cached[h.ino] = now, false, d
	if old {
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

// dropRange is drop for the pages of a range. The caller counts it in dropping or due.
func (fs *fileSystem) dropRange(ino uint64, d *cachedData, off, end uint64) {
	d.drops++
	d.dropped = true
	page, begun := uint64(os.Getpagesize()), d.drops
	fs.mu.Unlock()
	fs.kernel.drop(ino, int64(off), int64(end-off))
	fs.mu.Lock()
	off, end = off&^(page-1), (end+page-1)&^(page-1)
	var left []filled
	for _, f := range d.fills {
		if f.drops >= begun {
			left = append(left, f)
			continue
		}
		if f.from < off {
			left = append(left, filled{f.from, min(f.to, off), f.drops})
		}
		if f.to > end {
			left = append(left, filled{max(f.from, end), f.to, f.drops})
		}
	}
	d.fills = left
}

// refresh drops the data of all open files that is not current. It reports whether any is cached.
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
	old := map[uint64]*cachedData{}
	for ino, d := range fs.cached {
		if !d.current(now) {
			d.version, old[ino] = now, d
			d.dropping++
		}
	}
	return old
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
	time.AfterFunc(dropAfter, func() {
		fs.mu.Lock()
		defer fs.mu.Unlock()
		fs.dropRange(h.ino, d, off, off+uint64(n))
		d.due--
	})
}

// filling is called before data is read for the page cache.
func (fs *fileSystem) filling(ino, off uint64, n int) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if d := fs.cached[ino]; d != nil && (d.dropped || d.version.Open == 0) {
		if d.fills = append(d.fills, filled{off, off + uint64(n), d.drops}); len(d.fills) > maxFills {
			d.fills = []filled{{0, math.MaxInt64, d.drops}}
		}
	}
}

// repair is called before the reply to a write(2) through the page cache, of which a file has one at a time. The kernel has
// changed its pages before the request. If they were dropped and read again meanwhile, they have the old data.
//
// If the write ends in a page that was not cached, that is locked until the reply. It is not known whether it was, so the
// wait is short. Without a version that is the usual case, and this page is left to forget.
func (fs *fileSystem) repair(ino, off, end uint64) {
	page, limit := uint64(os.Getpagesize()), repairTime
	fs.mu.Lock()
	d := fs.cached[ino]
	unlocked := end
	if end%page != 0 || end-off < page { // the last page is written in part
		unlocked = (end - 1) &^ (page - 1)
	}
	if d.version.Open == 0 {
		end = unlocked
	}
	from, to := end, off
	for _, f := range d.fills {
		if f.from < end && f.to > off {
			from, to = min(from, f.from), max(to, f.to)
		}
	}
	off, end = max(off, from), min(end, to)
	d.noWrite()
	fs.mu.Unlock()
	if off >= end {
		return
	}
	if end > unlocked {
		limit = lockedTime
	}
	done := make(chan struct{})
	go func() { // ends after the reply at the latest
		fs.kernel.drop(ino, int64(off), int64(end-off))
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(limit):
		fs.mu.Lock()
		d.dropped = true // it may hit the next write
		fs.mu.Unlock()
	}
}

// outdate has the next open drop the cached data of a file. Before Linux 6.6 a direct write does not change it.
func (fs *fileSystem) outdate(ino uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[ino]; n != nil {
		n.data.outdated = true
	}
}

// locked is called when a lock was acquired: what other clients wrote before must be visible now, in any file.
func (fs *fileSystem) locked(by client.Caller, h *handle) {
	if fs.c.Exclusive() != 0 && !fs.following.Load() || !fs.refresh(by) {
		return
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if d := fs.cached[h.ino]; d != nil && d.version.Open == 0 {
		d.dropping++
		fs.drop(h.ino, d) // also pages that it has without a request, as after a truncation
	}
}
