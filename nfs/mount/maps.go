package mount

import (
	"math"
	"os"
	"syscall"

	"appliance/nfs/client"
	"appliance/nfs/lockrange"
)

// If a page of a shared map cannot be written, as on a full disk, the kernel takes it for clean. When it is dropped later, the
// program would find older data in its memory, without any error: SQLite then forgets the last transactions in its WAL. So
// such a page cannot be read again while the file is open, and the program gets SIGBUS, as it may from a full local disk.

// mapWrites has the pages that maps of an open file have written. Guarded by fileSystem.mu.
type mapWrites struct {
	lost     lockrange.Set
	from, to uint64 // include all that were written while client.File.Losses had the value losses
	losses   uint64
}

// update takes all pages for lost that may be so: during a delegation, the server refuses writes after their replies.
func (m *mapWrites) update(f *client.File) {
	if now := f.Losses(); now != m.losses {
		m.lose(m.from, m.to)
		m.from, m.to, m.losses = 0, 0, now
	}
}

func (m *mapWrites) lose(from, to uint64) {
	if m.lost.Len() >= lockrange.Max {
		from, to = 0, math.MaxInt64
	}
	if from < to {
		m.lost.Lock(span(from, to))
	}
}

func span(from, to uint64) lockrange.Range {
	return lockrange.Range{Start: from, End: to - 1, Write: true}
}

// cut forgets what a truncation has removed.
func (m *mapWrites) cut(size uint64) {
	if size < uint64(os.Getpagesize()) { // the file begins anew; SQLite leaves three bytes
		size = 0
	}
	m.lost.Unlock(span(size, math.MaxUint64))
	m.from, m.to = min(m.from, size), min(m.to, size)
}

// hasLost reports whether a part of a range cannot be read until it is written again.
func (fs *fileSystem) hasLost(h *handle, off, end uint64) bool {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	m := &fs.nodes[h.ino].maps
	m.update(h.f)
	_, lost := m.lost.Conflict(span(off, end))
	return lost && off < end
}

// writeMapped writes pages of a map, or data that replaces lost ones.
func (fs *fileSystem) writeMapped(by client.Caller, h *handle, off uint64, data []byte) error {
	end := off + uint64(len(data))
	fs.mu.Lock()
	m := &fs.nodes[h.ino].maps
	if m.update(h.f); m.from == m.to {
		m.from, m.to = off, end
	}
	m.from, m.to = min(m.from, off), max(m.to, end)
	m.lost.Unlock(span(off, end))
	fs.mu.Unlock()
	err := h.f.Write(by, off, data)
	if err != nil {
		fs.mu.Lock()
		m.lose(off, end)
		fs.mu.Unlock()
	}
	return err
}

// checkMapped is called after data was read for the page cache. It returns EIO if a map had newer data there.
func (fs *fileSystem) checkMapped(by client.Caller, h *handle, off, end uint64) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	m := &fs.nodes[h.ino].maps
	if off < m.to && m.from < end {
		fs.mu.Unlock()
		err := h.f.Deliver(by)
		if fs.mu.Lock(); err != nil {
			return err
		}
		m.update(h.f)
	}
	if _, lost := m.lost.Conflict(span(off, end)); lost {
		return syscall.EIO
	}
	return nil
}
