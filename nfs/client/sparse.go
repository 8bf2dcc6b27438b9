package client

import (
	"math"
	"syscall"

	"appliance/nfs/buffer"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// Here are the operations on holes and disk space (RFC 7862 sections 15.1, 15.4 and 15.11), which our server takes in any
// minor version.

// changeRange sends ALLOCATE or DEALLOCATE.
func (f *File) changeRange(by Caller, op uint32, off, n uint64) error {
	return f.atOffset(by, op, off, func(o *ops) { o.e.U64(n) }, func(*results) {})
}

// atOffset sends an operation whose arguments begin with a stateid and an offset.
func (f *File) atOffset(by Caller, op uint32, off uint64, rest func(*ops), result func(*results)) error {
	s, err := f.state(by)
	if err != nil {
		return err
	}
	return f.c.doOpen(by, f, s, request{func(o *ops) {
		o.putfh(s.fh)
		o.op(op)
		s.sid.Encode(&o.e)
		o.e.U64(off)
		rest(o)
	}, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		if err := r.optional(op); err != nil {
			return err
		}
		result(r)
		return r.d.Err()
	}})
}

// deallocate frees a range up to the end of its first piece of data, and returns how far it has got.
func (f *File) deallocate(by Caller, off, end uint64) (next uint64, err error) {
	if err := f.commit(by); err != nil { // else earlier writes would fill the hole after a restart of the server
		return 0, err
	}
	switch from, err := f.seek(by, off, false); err {
	case nil:
		end = min(end, store.TrimEnd(from, end))
	case syscall.ENXIO, proto.ErrNxio: // there may be reserved space
	default:
		return 0, err
	}
	return end, f.changeRange(by, proto.OpDeallocate, off, end-off)
}

func (f *File) seek(by Caller, off uint64, hole bool) (uint64, error) {
	var at uint64
	var eof bool
	err := f.atOffset(by, proto.OpSeek, off, func(o *ops) { o.e.Bool(hole) }, func(r *results) { eof, at = r.d.Bool(), r.d.U64() })
	switch {
	case err != nil:
		return 0, err
	case eof && !hole:
		return 0, syscall.ENXIO
	}
	return at, nil
}

// largeAllocation is the size from which on an allocation may not fit, although the volume is delegated.
const largeAllocation = 16 << 20

// allocate reserves no disk space: a volume is delegated only while there is plenty. It refuses what cannot fit.
func (d *delegation) allocate(by Caller, f *File, off, n uint64) error {
	a, err := d.tree.Attr(store.Ino(f.fileid))
	if err != nil || a.Size >= off+n {
		return err
	}
	if more := min(n, off+n-a.Size); more >= largeAllocation && off+n <= store.MaxFileSize {
		if err := d.fits(by, more); err != nil {
			return err
		}
	}
	_, err = d.setattr(by, f.fh, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: off + n})
	return err
}

// fits returns ENOSPC if the server has less free space than so many bytes.
func (d *delegation) fits(by Caller, bytes uint64) error {
	fs, err := d.c.Statfs(by)
	if err == nil && fs.SpaceAvail < bytes {
		if err = d.flush(by); err == nil { // it may not know of removals yet
			fs, err = d.c.Statfs(by)
		}
	}
	if err == nil && fs.SpaceAvail < bytes {
		return syscall.ENOSPC
	}
	return err
}

// deallocate is File.deallocate. It writes zeros and trims them, so it is ordered and repeated like all other changes.
func (d *delegation) deallocate(by Caller, f *File, off, end uint64) (next uint64, err error) {
	ino := store.Ino(f.fileid)
	a, err := d.tree.Attr(ino)
	if err != nil || off >= a.Size {
		return end, err
	}
	end = min(end, a.Size)
	from, to, _, err := d.extent(by, ino, off, end)
	if err != nil || from >= end {
		return end, err
	}
	end = min(end, store.TrimEnd(from, to))
	zeros := buffer.Get(int(end - from))
	defer buffer.Free(zeros)
	clear(zeros)
	if err := d.write(by, f, from, zeros); err != nil {
		return 0, err
	}
	if err := d.tree.Trim(ino, from, end-from); err != nil {
		return 0, err
	}
	d.punched(ino, a.Size)
	return end, nil
}

// seek asks the server only about files that may have holes: grep(1) looks for one in each large file.
func (d *delegation) seek(by Caller, f *File, off uint64, hole bool) (uint64, error) {
	ino := store.Ino(f.fileid)
	d.mu.Lock()
	_, sparse := d.used[ino]
	d.mu.Unlock()
	if !sparse {
		return 0, proto.ErrNotSupp
	}
	if hole {
		from, to, _, err := d.extent(by, ino, off, off+1)
		if from > off {
			to = off
		}
		return to, err
	}
	from, to, _, err := d.extent(by, ino, off, math.MaxInt64)
	if err == nil && from == to {
		err = syscall.ENXIO
	}
	return from, err
}

// extent returns the results of store.Volume.Extent and Used after all changes until now.
func (d *delegation) extent(by Caller, ino store.Ino, off, end uint64) (from, to, used uint64, err error) {
	last := d.sendAll()
	r, err := d.request(by, proto.ProcExtent, func(o *ops) {
		o.e.U64(uint64(ino))
		o.e.U64(off)
		o.e.U64(end)
		o.e.U32(last)
	})
	if err == proto.ErrOpIllegal {
		err = proto.ErrNotSupp
	}
	if err != nil {
		return 0, 0, 0, err
	}
	return r.U64(), r.U64(), r.U64(), r.Err()
}
