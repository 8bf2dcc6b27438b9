package store

import (
	"errors"
	"os"
	"syscall"

	"appliance/nfs/proto"

	"golang.org/x/sys/unix"
)

// The log has only what programs can read afterwards: a size, or zeros. So all releases understand it, but disk space is
// reserved or freed on this node only, not on those with copies.

// Allocate reserves disk space for n bytes at off, and makes the file that long at least. The errors are those of
// fallocate(2). After ENOSPC the file may be longer.
func (v *Volume) Allocate(ino Ino, off, n uint64) (lsn uint64, err error) {
	err = v.withRange(ino, off, n, func(f *file, size uint64) error {
		if off+n > maxFileSize {
			return syscall.EFBIG
		}
		v.mu.Lock()
		err := v.require(v.floor(), n/2) // it counts twice, but the log needs none
		v.mu.Unlock()
		if err == nil && off+n > size {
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
		return v.fallocate(h, 0, off, n)
	})
	if err != nil {
		return 0, err
	}
	return v.Commit(ino)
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

// maxZeros limits the bytes of a record of punch.
const maxZeros = 1 << 20

var zeros [maxZeros]byte

// punch frees a range from off on, with at most one record of zeros, and returns how far it has got. Called by withRange.
func (v *Volume) punch(ino Ino, f *file, size, off, end uint64) (next uint64, err error) {
	h, err := v.files.handle(ino, f, size, false)
	if err != nil || h == nil {
		return end, v.stopAfter(err)
	}
	data, err := h.Seek(int64(off), unix.SEEK_DATA)
	if err != nil && !errors.Is(err, syscall.ENXIO) {
		return 0, v.fail(err)
	}
	if from := uint64(data); err == nil && from < end {
		end = min(end, (from/maxZeros+1)*maxZeros) // so no block is divided between two calls
		wait, err := v.guard(ino, f, from, end-from)
		if err == nil {
			_, _, err = v.writeGuarded([]*Record{{Op: OpWrite, Ino: ino, Off: from, Data: zeros[:end-from]}}, f, true, wait)
		}
		if err == nil {
			err = v.stopAfter(v.files.settle(ino, f, true))
		}
		if err != nil {
			return 0, err
		}
	}
	return end, v.fallocate(h, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, end-off)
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
func (v *Volume) fallocate(h *os.File, mode uint32, off, n uint64) error {
	for {
		switch err := unix.Fallocate(int(h.Fd()), mode, int64(off), int64(n)); err {
		case unix.EINTR:
		case unix.EOPNOTSUPP:
			return nil
		case unix.ENOSPC:
			return err
		default:
			return v.stopAfter(err)
		}
	}
}
