package store

import (
	"errors"
	"os"
	"slices"
	"syscall"

	"appliance/nfs/proto"

	"golang.org/x/sys/unix"
)

// MinSparse is the size from which on Used looks at the data file. Listing a directory must not read
// the disk for each small file.
const MinSparse = 1 << 20

// Used returns the disk space of an inode's data, without holes.
func (v *Volume) Used(a Attr) uint64 {
	whole := (a.Size + sumBlock - 1) / sumBlock * sumBlock
	if a.Kind != proto.Reg || a.Size < MinSparse {
		return whole
	}
	var st syscall.Stat_t
	err := syscall.Stat(v.files.path(a.Ino), &st) // without a file there is no data yet
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return whole
	}
	used := uint64(st.Blocks) * 512
	if used == 0 && v.files.hasSums(a.Ino) {
		return sumBlock // the disk may have lost the data, and tar --sparse does not read a file without blocks
	}
	return min(whole, used)
}

// hasSums reports whether any block of a file may have a checksum.
func (fs *files) hasSums(ino Ino) bool {
	fs.mu.Lock()
	recent := fs.byNo[ino] != nil && len(fs.byNo[ino].recent) > 0
	fs.mu.Unlock()
	var st syscall.Stat_t
	if syscall.Stat(fs.sumPath(ino), &st) != nil {
		return recent || fs.inventory.has(ino)
	}
	return recent || st.Size > 0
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
		if n.Kind == proto.Reg && n.Size >= MinSparse {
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
// the end of the file. See Extent.
func (v *Volume) Seek(ino Ino, off uint64, hole bool) (at uint64, a Attr, err error) {
	if !hole {
		at, _, a, err = v.Extent(ino, off, MaxFileSize)
		return at, a, err
	}
	from, to, a, err := v.Extent(ino, off, off+1)
	if from > off {
		to = off
	}
	return to, a, err
}

// Extent returns the first position from off to end that is data, and that of the next hole. Without data both are end, or
// the file's size if that is less. The error is ENXIO if off is not in the file. Blocks that the disk has lost are data: a read
// repairs them, or fails.
func (v *Volume) Extent(ino Ino, off, end uint64) (from, to uint64, a Attr, err error) {
	f := v.files.acquire(ino)
	defer v.files.release(f)
	unlock, err := v.files.lockToRead(ino, f)
	defer unlock()
	if err != nil {
		return 0, 0, a, v.stopAfter(err)
	}
	a, err = v.Attr(ino)
	switch {
	case err != nil:
		return 0, 0, a, err
	case a.Kind != proto.Reg:
		return 0, 0, a, syscall.EINVAL
	case off >= a.Size:
		return 0, 0, a, syscall.ENXIO
	}
	from, to, err = v.files.extent(ino, f, a.Size, off, min(end, a.Size))
	return from, to, a, v.stopAfter(err)
}

// runUnit is the size in bytes of the pieces of a file that backups and scrubs leave out if all of one is a hole.
const runUnit = 1 << 20

// nextRun returns the first units between off and end that have data, though more may follow; without any both results are end.
// The first may begin before off. What the file does not have any more is a hole.
func (v *Volume) nextRun(ino Ino, off, end uint64) (from, to uint64, err error) {
	const atOnce = 4 << 30 // bytes; writers wait while the checksums of a hole are read, if it has any
	for ; off < end; off += atOnce {
		limit := min(end, off+atOnce)
		from, to, _, err := v.Extent(ino, off, limit)
		switch {
		case errors.Is(err, syscall.ENXIO), errors.Is(err, syscall.ESTALE) && !errors.Is(err, ErrFailed):
			return end, end, nil
		case err != nil:
			return 0, 0, err
		case from < to && from < limit:
			return from / runUnit * runUnit, min(limit, (to+runUnit-1)/runUnit*runUnit), nil
		}
	}
	return end, end, nil
}

// runEnd returns where the first unit after that at off begins which is a hole, and where the next with data does; end for none.
func (v *Volume) runEnd(ino Ino, off, end uint64) (hole, next uint64, err error) {
	for hole = min(end, off+runUnit); hole < end; {
		from, to, err := v.nextRun(ino, hole, end)
		if err != nil || from > hole {
			return hole, from, err
		}
		hole = to
	}
	return end, end, nil
}

// extent is Extent. Called with the file's mu held, and without postponed data.
func (fs *files) extent(ino Ino, f *file, size, off, end uint64) (from, to uint64, err error) {
	h, err := fs.handle(ino, f, size, false)
	if err != nil && !isUnreadable(err) {
		return 0, 0, err
	}
	if err == nil {
		from, err = seek(h, off, unix.SEEK_DATA, end)
	}
	if err != nil { // the disk cannot tell, so all is data: a read decides whether that stops the volume
		return off, size, nil
	}
	if from = fs.nextLost(ino, f, off, min(from, end)); from == end {
		return end, end, nil
	}
	to, err = seek(h, from, unix.SEEK_HOLE, from)
	to = (to + sumBlock - 1) / sumBlock * sumBlock // the data file may end within a block
	if err != nil || to == from || to > size || fs.nextLost(ino, f, to, to+1) == to {
		to = size // holes after lost data are not looked for
	}
	return from, to, nil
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

var sumOfZeros = sumOf(zeroBlock[:])

// nextLost returns the first position in a hole of the data file whose checksum is not that of zeros, or cannot be
// read; end if there is none.
func (fs *files) nextLost(ino Ino, f *file, off, end uint64) uint64 {
	const atOnce = 1024 // blocks
	for end = fs.nextRecent(f, off, end); off < end; {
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

// nextRecent is nextLost for checksums that are not stored yet.
func (fs *files) nextRecent(f *file, off, end uint64) uint64 {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	note := func(block uint64, sum uint32) {
		if sum != 0 && sum != sumOfZeros && block >= off/sumBlock {
			end = min(end, max(off, block*sumBlock))
		}
	}
	if end > off+uint64(len(f.recent))*sumBlock { // whichever takes fewer steps
		for block, sum := range f.recent {
			note(block, sum)
		}
		return end
	}
	for block := off / sumBlock; block*sumBlock < end; block++ {
		note(block, f.recent[block])
	}
	return end
}
