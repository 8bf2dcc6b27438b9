package store

import (
	"errors"
	"os"
	"syscall"

	"appliance/nfs/proto"

	"golang.org/x/sys/unix"
)

// maybeSparse is the size from which on Used looks at the data file. Listing a directory must not read
// the disk for each small file.
const maybeSparse = 1 << 20

// Used returns the disk space of an inode's data, without holes.
func (v *Volume) Used(a Attr) uint64 {
	whole := (a.Size + sumBlock - 1) / sumBlock * sumBlock
	if a.Kind != proto.Reg || a.Size < maybeSparse {
		return whole
	}
	var st syscall.Stat_t
	err := syscall.Stat(v.files.path(a.Ino), &st) // without a file there is no data yet
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return whole
	}
	return min(whole, uint64(st.Blocks)*512)
}

// Hole is a file that uses less disk space than its size.
type Hole struct {
	Ino  Ino
	Used uint64
}

// Sparse returns at most max files with holes.
func (v *Volume) Sparse(max int) (out []Hole) {
	v.mu.RLock()
	var large []Attr
	for _, n := range v.t.inodes {
		if n.Kind == proto.Reg && n.Size >= maybeSparse {
			large = append(large, n.Attr)
		}
	}
	v.mu.RUnlock()
	for _, a := range large {
		if used := v.Used(a); used < a.Size && len(out) < max {
			out = append(out, Hole{a.Ino, used})
		}
	}
	return out
}

// Seek returns the first position from off on that is in a hole, or is data. Without such a position it is
// the end of the file.
func (v *Volume) Seek(ino Ino, off uint64, hole bool) (at uint64, a Attr, err error) {
	f := v.files.acquire(ino)
	defer v.files.release(f)
	unlock, err := v.files.lockToRead(ino, f)
	defer unlock()
	if err != nil {
		return 0, a, v.stopAfter(err)
	}
	a, err = v.Attr(ino)
	switch {
	case err != nil:
		return 0, a, err
	case a.Kind != proto.Reg:
		return 0, a, syscall.EINVAL
	case off >= a.Size:
		return 0, a, syscall.ENXIO
	}
	whence, none := unix.SEEK_DATA, a.Size
	if hole {
		whence, none = unix.SEEK_HOLE, off
	}
	h, err := v.files.handle(ino, f, a.Size, false)
	if err != nil {
		return 0, a, v.stopAfter(err)
	}
	if h == nil {
		return none, a, nil
	}
	pos, err := h.Seek(int64(off), whence)
	if errors.Is(err, syscall.ENXIO) { // the data file ends before off
		return none, a, nil
	}
	return min(uint64(pos), a.Size), a, err
}
