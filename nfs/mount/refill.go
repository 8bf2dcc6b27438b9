package mount

import (
	"math"
	"os"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// A page that is dropped while a write to it is on its way can be read again with the data from before that write. Here
// such pages are noted, and dropped once more.

const (
	repairTime = 2 * time.Second       // for a drop before the reply to a write
	lockedTime = 50 * time.Millisecond // the same, if that write may have locked a page
	maxFills   = 256                   // ranges of a file that are kept apart
)

// refill is what may have happened to the pages of a write that is on its way, see repair.
type refill struct {
	dropped bool     // pages were dropped since the last write
	fills   []filled // include all that were read since then, and are still cached
}

// filled is a range of pages that was read when cachedData.drops had that value.
type filled struct {
	from, to, drops uint64
	thread          uint32 // that has read them; 0: unknown
}

// noWrite is called at a moment when no write is on its way.
func (d *cachedData) noWrite() { d.refill = refill{dropped: d.dropping > 0 || d.due > 0} }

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
			left = append(left, filled{f.from, min(f.to, off), f.drops, f.thread})
		}
		if f.to > end {
			left = append(left, filled{max(f.from, end), f.to, f.drops, f.thread})
		}
	}
	d.fills = left
}

// filling is called before data is read for the page cache. The kernel also drops pages by itself: when a file gets a direct
// handle, or that is mapped.
func (fs *fileSystem) filling(thread uint32, h *handle, off uint64, n int) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	node := fs.nodes[h.ino]
	if node == nil {
		return
	}
	d := &node.data
	d.read = true
	if h.flags&fuse.FOPEN_DIRECT_IO != 0 && !d.direct.exist {
		d.direct = directPages{true, fs.c.Exclusive()}
	}
	if d.opens > 0 && (d.dropped || d.version.Open == 0 || node.opens > d.opens) {
		if d.fills = append(d.fills, filled{off, off + uint64(n), d.drops, thread}); len(d.fills) > maxFills {
			d.fills = []filled{{0, math.MaxInt64, d.drops, 0}}
		}
	}
}

// repair is called before the reply to a write(2) through the page cache, of which a file has one at a time. The kernel has
// changed its pages before the request. If they were dropped and read again meanwhile, they have the old data. After a
// refused write they have data that the volume lacks.
//
// If the write ends in a page that was not cached, that is locked until the reply. It is not known whether it was, so the
// wait is short.
func (fs *fileSystem) repair(thread uint32, ino, off, end uint64, refused bool) {
	page, limit := uint64(os.Getpagesize()), repairTime
	fs.mu.Lock()
	d := fs.cached[ino]
	unlocked := end
	if end%page != 0 || end-off < page { // the last page is written in part
		unlocked = (end - 1) &^ (page - 1)
	}
	from, to := end, off
	if refused {
		from, to = off, end
	}
	for _, f := range d.fills {
		if f.thread == thread && thread != 0 { // it has read before it changed the last page
			f.to = min(f.to, unlocked)
		}
		if max(f.from, off) < min(f.to, end) {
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
