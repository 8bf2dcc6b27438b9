package client

import (
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// Here a delegation counts the disk space of files that may have holes (st_blocks). Only the server knows whether a write
// fills a hole, so that is asked when a program wants attributes, and the count is too vague.

const (
	block     = 4096 // the unit of disk space
	tolerance = 32   // a count may be too high by 1/tolerance of a file's data or of its holes, whichever is less
)

// blocks rounds bytes up to whole blocks.
func blocks(n uint64) uint64 { return (n + block - 1) &^ (block - 1) }

// space bounds the disk space of a file, in bytes. Guarded by delegation.mu. Writes raise the bounds in place. Everything
// else replaces the whole, so that an answer of the server that is on its way is not used.
type space struct{ least, most uint64 }

// vague reports whether the server should be asked about a file of this size.
func (s *space) vague(size uint64) bool {
	return size >= store.MinSparse && s.least < blocks(size) && s.most-s.least > min(s.least, blocks(size)-s.least)/tolerance
}

// resized counts the disk space of a file whose size was old, and that has got n bytes at off, or with none the size off.
func (d *delegation) resized(ino store.Ino, old, off, n uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.used[ino]
	if s == nil && off > blocks(old) {
		s = &space{blocks(old), blocks(old)}
		d.used[ino] = s
	}
	switch from, to := off&^(block-1), blocks(off+n); {
	case s == nil:
	case n > 0:
		s.most += to - from
		s.least += to - min(to, max(from, blocks(old)))
	case off == 0:
		delete(d.used, ino)
	case off < old:
		d.used[ino] = &space{most: min(s.most, to)}
	}
}

// punched notes that a file of this size has got a hole.
func (d *delegation) punched(ino store.Ino, size uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.used[ino] = &space{most: blocks(size)}
}

// usedBy returns the disk space that a file has at most.
func (d *delegation) usedBy(ino store.Ino, size uint64) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s := d.used[ino]; s != nil {
		return min(s.most, blocks(size))
	}
	return blocks(size)
}

// recount asks the server about a file whose count is vague. After an error the count stays too high, which loses no data.
func (d *delegation) recount(by Caller, ino store.Ino, size uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.used[ino]
	if s == nil || !s.vague(size) {
		return
	}
	before := s.most
	d.mu.Unlock()
	_, _, used, err := d.extent(by, ino, 0, 0)
	d.mu.Lock()
	if err == proto.ErrNotSupp { // an older server
		used, err = before, nil
	}
	if err == nil && d.used[ino] == s {
		d.used[ino] = &space{used, used + s.most - before}
	}
}
