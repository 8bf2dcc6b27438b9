package store

import (
	"bytes"
	"os"
	"sync"
	"syscall"

	"appliance/nfs/buffer"
	"appliance/nfs/proto"

	"golang.org/x/sys/unix"
)

// MaxFileSize is the largest size of a file in bytes, which is below the limit of ext4 with 4 KiB blocks.
const MaxFileSize = 1 << 42

// The log has what programs can read afterwards: a size, or zeros. So all releases understand it. Disk space is reserved on
// this node only. It is freed on all, by a record that follows the zeros (a trim), and changes no content.

// allocating is held from the check of the free space until it is taken, by one volume at a time: they share the disk. It
// is locked after a file's mu, and before a volume's.
var allocating sync.Mutex

// Allocate reserves disk space for n bytes at off, and makes the file that long at least. The errors are those of
// fallocate(2). After ENOSPC the file may be longer.
func (v *Volume) Allocate(ino Ino, off, n uint64) (lsn uint64, err error) {
	err = v.withRange(ino, off, n, func(f *file, size uint64) error {
		if off+n > MaxFileSize {
			return syscall.EFBIG
		}
		grows, has := max(size, off+n)-size, min(size, v.Used(Attr{Ino: ino, Kind: proto.Reg, Size: size}))
		lacks := min(n, size+grows-has) // at most
		err := v.mayAllocate(grows, lacks)
		if err == nil && grows > 0 {
			size = off + n
			_, err = v.resize(&Record{Op: OpSetAttr, Ino: ino, Set: proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: size}}, f)
		}
		if err != nil {
			return err
		}
		h, err := v.files.handle(ino, f, size, true)
		if err != nil {
			return v.fail(err)
		}
		v.files.markDirty(f)
		allocating.Lock() // only now: resize may wait for the copies of this volume
		defer allocating.Unlock()
		if err := v.mayAllocate(0, lacks); err != nil {
			return err
		}
		if err = fallocate(h, 0, off, n); err == unix.ENOSPC {
			return err
		}
		return v.stopAfter(err)
	})
	if err != nil {
		return 0, err
	}
	return v.Commit(ino)
}

// mayAllocate returns ENOSPC unless the disk has n bytes for a file that grows by some.
func (v *Volume) mayAllocate(grows, n uint64) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.space.refresh(v.space.now())                             // another volume may have taken any amount since the last check
	return v.require(v.space.reserve+v.marginWith(grows), n/2) // it counts twice, but the log needs none
}

// Deallocate makes n bytes at off a hole, which reads as zeros. The size stays. That takes as long as to write the data that
// was there, and others may use the file meanwhile. The errors are those of Write; after one, a part may be done.
func (v *Volume) Deallocate(ino Ino, off, n uint64) (lsn uint64, err error) {
	for end, more := off+n, true; more; more = off < end {
		err = v.withRange(ino, off, end-off, func(f *file, size uint64) (err error) {
			if end = min(end, size); off < end {
				off, err = v.punch(ino, f, size, off, end)
			}
			return err
		})
		if err == nil {
			err = v.FlushLarge()
		}
		if err != nil {
			return 0, err
		}
	}
	return v.Commit(ino)
}

const (
	maxTrim = 1 << 20  // bytes of a trim, and of the record of zeros before it
	minTrim = 64 << 10 // to write fewer zeros over small holes saves no time
)

var zeros [maxTrim]byte

// TrimEnd returns where the first trim of an extent ends. No block is divided between two.
func TrimEnd(from, to uint64) uint64 {
	return min((to+minTrim-1)/minTrim*minTrim, (from/maxTrim+1)*maxTrim)
}

// punch frees a range from off on, with at most one record of zeros, and returns how far it has got. Called by withRange.
func (v *Volume) punch(ino Ino, f *file, size, off, end uint64) (next uint64, err error) {
	from, to, err := v.files.extent(ino, f, size, off, end)
	if err == nil && from > off { // it may be reserved
		err = v.files.punch(ino, f, size, off, from-off)
	}
	if err != nil || from == end {
		return end, v.stopAfter(err)
	}
	end = min(end, TrimEnd(from, to))
	if _, err = v.guard(ino, f, from, end-from); err == nil {
		const wait = true // else a crash may leave a hole without a record, and the repeated call logs nothing for copies
		_, _, err = v.writeGuarded([]*Record{{Op: OpWrite, Ino: ino, Off: from, Data: zeros[:end-from]}}, f, true, wait)
	}
	if err == nil {
		_, err = v.trim(newTrim(ino, from, end-from), f, size)
	}
	return end, err
}

// newTrim returns the record of a trim. Older releases take it for a change of no attribute.
func newTrim(ino Ino, off, n uint64) *Record {
	return &Record{Op: OpSetAttr, Ino: ino, Off: off, Set: proto.SetAttr{Mask: proto.Bits(proto.AttrSpaceUsed), Size: n}}
}

func (r *Record) isTrim() bool {
	return r.Op == OpSetAttr && r.Set.Mask == proto.Bits(proto.AttrSpaceUsed)
}

// Trim frees the disk space of n bytes at off if they are all zeros, n > 0. See TrimEnd.
func (v *Replica) Trim(ino Ino, off, n uint64) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	_, err := v.change(newTrim(ino, off, n))
	return err
}

// trim logs and applies a trim. Called by withRange.
func (v *Volume) trim(r *Record, f *file, size uint64) (lsn uint64, err error) {
	v.mu.Lock()
	lsn, err = v.change(r)
	v.mu.Unlock()
	if err != nil {
		return 0, err
	}
	return lsn, v.stopAfter(v.files.trim(f, r, size))
}

// trim reads the range first: the write of its zeros may have been refused, or overwritten. Called with the file's mu held.
func (fs *files) trim(f *file, r *Record, size uint64) error {
	if err := fs.settle(r.Ino, f, true); err != nil || r.Off >= size {
		return err
	}
	data := buffer.Get(int(min(r.Set.Size, maxTrim)))
	defer buffer.Free(data)
	if fs.fill(r.Ino, f, size, r.Off, data) != nil || !bytes.Equal(data, zeros[:len(data)]) {
		return nil // a block that cannot be read is left to the scrub
	}
	return fs.punch(r.Ino, f, size, r.Off, uint64(len(data)))
}

// punch frees the disk space of zeros, unless that needs more than there is.
func (fs *files) punch(ino Ino, f *file, size, off, n uint64) error {
	h, err := fs.handle(ino, f, size, false)
	if h == nil {
		return err
	}
	if err = fallocate(h, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n); err == unix.ENOSPC {
		return nil
	}
	return err
}

// withRange checks a range of a file, and calls do while nobody else uses that, and the data file has all its data.
func (v *Volume) withRange(ino Ino, off, n uint64, do func(f *file, size uint64) error) error {
	f := v.files.acquire(ino)
	defer v.files.release(f)
	f.mu.Lock()
	defer f.mu.Unlock()
	a, err := v.Attr(ino)
	switch {
	case err != nil:
		return err
	case a.Kind == proto.Dir:
		return syscall.EISDIR
	case a.Kind != proto.Reg || n == 0 || off+n < off:
		return syscall.EINVAL
	}
	if err := v.stopAfter(v.files.settle(ino, f, true)); err != nil {
		return err
	}
	return do(f, a.Size)
}

// fallocate changes no content, so it does no harm if the file system cannot do it.
func fallocate(h *os.File, mode uint32, off, n uint64) error {
	for {
		switch err := unix.Fallocate(int(h.Fd()), mode, int64(off), int64(n)); err {
		case unix.EINTR:
		case unix.EOPNOTSUPP:
			return nil
		default:
			return err
		}
	}
}
