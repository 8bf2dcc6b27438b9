package store

import (
	"errors"
	"os"
	"slices"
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
	used := uint64(st.Blocks) * 512
	if used == 0 && syscall.Stat(v.files.sumPath(a.Ino), &st) == nil && st.Size > 0 {
		return sumBlock // the disk may have lost the data, and tar --sparse does not read a file without blocks
	}
	return min(whole, used)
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
// the end of the file. Blocks that the disk has lost are data: a read repairs them, or fails.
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
	if hole {
		at, err = v.files.nextHole(ino, f, a.Size, off)
	} else {
		at, err = v.files.nextData(ino, f, a.Size, off, a.Size)
	}
	return at, a, v.stopAfter(err)
}

// seek is lseek(2), and returns none if there is no such position, or no file.
func seek(h *os.File, off uint64, whence int, none uint64) (uint64, error) {
	if h == nil {
		return none, nil
	}
	at, err := h.Seek(int64(off), whence)
	if errors.Is(err, syscall.ENXIO) {
		return none, nil
	}
	return uint64(at), err
}

// nextHole is Seek for a hole. If the first one is a lost block, it finds none. Called like nextData.
func (fs *files) nextHole(ino Ino, f *file, size, off uint64) (uint64, error) {
	h, err := fs.handle(ino, f, size, false)
	if err != nil {
		return 0, err
	}
	at, err := seek(h, off, unix.SEEK_HOLE, off)
	if end := uint64(wholeBlocks(int(at))); at > off && end > at { // the data file ends within a block, which has a checksum
		at = end
	}
	if err != nil || at >= size || fs.nextLost(ino, f, at, at+1) == at {
		return size, err
	}
	return at, nil
}

// nextData returns the first position from off on that is in no hole, or end. Called with the file's mu held, and without
// postponed data.
func (fs *files) nextData(ino Ino, f *file, size, off, end uint64) (uint64, error) {
	h, err := fs.handle(ino, f, size, false)
	if err != nil {
		return 0, err
	}
	at, err := seek(h, off, unix.SEEK_DATA, end)
	return fs.nextLost(ino, f, off, min(at, end)), err
}

var sumOfZeros = sumOf(zeroBlock[:])

// nextLost returns the first position in a hole of the data file whose stored checksum is not that of zeros, or cannot be
// read; end if there is none.
func (fs *files) nextLost(ino Ino, f *file, off, end uint64) uint64 {
	const atOnce = 1024 // blocks
	for off < end {
		from, to := span(off, end-off)
		s, err := fs.sumFile(ino, f)
		stored, failed := seek(s, from*sumLen, unix.SEEK_DATA, to*sumLen)
		if err != nil || failed != nil {
			return off
		}
		from = min(stored/sumLen, to)
		to = min(to, from+atOnce)
		sums, err := fs.sumsOf(ino, f, from, to)
		if err != nil {
			return off
		}
		if i := slices.IndexFunc(sums, func(sum uint32) bool { return sum != 0 && sum != sumOfZeros }); i >= 0 {
			return max(off, (from+uint64(i))*sumBlock)
		}
		off = to * sumBlock
	}
	return end
}
