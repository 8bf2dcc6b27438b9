package server

import (
	"slices"

	"appliance/nfs/proto"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

// ioState checks a stateid for READ, WRITE or a change of size of the current file.
func (c *compound) ioState(s proto.Stateid, access uint32) proto.Status {
	x := c.x
	x.mu.Lock()
	defer x.mu.Unlock()
	st := c.checkStateid(s, access)
	if st == proto.OK && access == proto.AccessWrite && (c.client == nil || c.client.reclaimed) {
		x.take(c.cur)
	}
	return st
}

// checkStateid is ioState with export.mu held.
func (c *compound) checkStateid(s proto.Stateid, access uint32) proto.Status {
	x := c.x
	if s == proto.Current {
		s = c.sid
	}
	if s == proto.Anonymous || s == proto.Bypass {
		if x.strictGrace() {
			return proto.ErrGrace
		}
		for _, o := range x.files[c.cur].openList() {
			if o.deny&access != 0 && !x.leaseExpired(o.c, c.client) {
				return proto.ErrLocked
			}
		}
		return proto.OK
	}
	if c.client == nil {
		return proto.ErrBadStateid
	}
	o, _, st := x.find(c.client, s)
	switch {
	case st != proto.OK:
		return st
	case o.ino != c.cur:
		return proto.ErrBadStateid
	case o.access&access == 0:
		return proto.ErrOpenMode
	case access == proto.AccessWrite && !c.client.reclaimed && !x.maySendAgain(c.client, c.cur):
		return proto.ErrNoGrace
	}
	return proto.OK
}

func (f *fileState) openList() []*openState {
	if f == nil {
		return nil
	}
	return f.opens
}

func (c *compound) mayRead(a store.Attr, sid proto.Stateid) proto.Status {
	if st := c.ioState(sid, proto.AccessRead); st != proto.OK && st != proto.ErrOpenMode {
		return st // a write-only open may read: page caches do (RFC 8881 section 18.22.3)
	}
	if (sid == proto.Anonymous || sid == proto.Bypass) && !c.may(a, 4) && !c.may(a, 1) {
		return proto.ErrAccess
	}
	return proto.OK
}

// beginWrite checks that the request may change the data of the current file, and prepares that.
func (c *compound) beginWrite(a store.Attr, sid proto.Stateid) proto.Status {
	if st := c.ioState(sid, proto.AccessWrite); st != proto.OK {
		return st
	}
	if (sid == proto.Anonymous || sid == proto.Bypass) && !c.may(a, 2) {
		return proto.ErrAccess
	}
	return c.clearSetuid(a)
}

func opRead(c *compound) proto.Status {
	sid := proto.DecodeStateid(c.d)
	off, count := c.d.U64(), c.d.U32()
	a, st := c.attr()
	if st != proto.OK {
		return st
	}
	if st := c.mayRead(a, sid); st != proto.OK {
		return st
	}
	n := int(min(count, proto.MaxIO))
	n = max(0, min(n, c.room()-12)) // two words before the data, and its padding
	at := c.e.Len()
	c.e.U32(0)
	eof, settled, err := c.x.read(c.e, c.cur, off, n)
	c.waitFor(settled)
	if err != nil {
		return c.fail(err)
	}
	if eof {
		c.e.PutU32(at, 1)
	}
	return proto.OK
}

// read appends at most n bytes of a file as an opaque.
func (x *export) read(e *xdr.Encoder, ino store.Ino, off uint64, n int) (eof bool, settled uint64, err error) {
	at := e.Len()
	e.U32(0)
	data := e.Len()
	e.B = slices.Grow(e.B, n+4)[:data+n]
	got, eof, settled, err := x.vol.Read(ino, off, e.B[data:])
	for x.vol.Mend(err) {
		got, eof, settled, err = x.vol.Read(ino, off, e.B[data:])
	}
	e.B = e.B[:data+got]
	for e.Len()%4 != data%4 {
		e.B = append(e.B, 0)
	}
	e.PutU32(at, uint32(got))
	return eof, settled, err
}

// opSeek finds data and holes (RFC 7862 section 15.11).
func opSeek(c *compound) proto.Status {
	sid := proto.DecodeStateid(c.d)
	off, what := c.d.U64(), c.d.U32()
	switch {
	case c.d.Err() != nil:
		return proto.ErrBadXDR
	case what > 1:
		return proto.ErrInval
	}
	a, st := c.attr()
	if st != proto.OK {
		return st
	}
	if st := c.mayRead(a, sid); st != proto.OK {
		return st
	}
	at, a, err := c.x.vol.Seek(c.cur, off, what == 1)
	c.waitFor(a.Settled)
	if err != nil {
		return c.fail(err)
	}
	c.e.Bool(at == a.Size)
	c.e.U64(at)
	return proto.OK
}

// opAllocate reserves disk space (RFC 7862 section 15.1).
func opAllocate(c *compound) proto.Status { return c.changeRange(c.x.vol.Allocate) }

// opDeallocate makes a hole (RFC 7862 section 15.4).
func opDeallocate(c *compound) proto.Status { return c.changeRange(c.x.vol.Deallocate) }

func (c *compound) changeRange(change func(ino store.Ino, off, n uint64) (lsn uint64, err error)) proto.Status {
	sid := proto.DecodeStateid(c.d)
	off, n := c.d.U64(), c.d.U64()
	if c.d.Err() != nil {
		return proto.ErrBadXDR
	}
	a, st := c.attr()
	if _, done := c.x.vol.Done(c.currentOrigin()); done || st != proto.OK {
		return st
	}
	if st := c.beginWrite(a, sid); st != proto.OK {
		return st
	}
	defer c.changedData(c.cur)
	lsn, err := change(c.cur, off, n)
	for c.x.vol.Mend(err) {
		lsn, err = change(c.cur, off, n)
	}
	if err == nil && lsn != a.Change { // a last record names the request, for a retry after a restart
		lsn, err = c.x.vol.SetAttr(c.cur, proto.SetAttr{}, c.currentOrigin())
	}
	if err != nil {
		return c.fail(err)
	}
	c.waitFor(lsn)
	return proto.OK
}

func opWrite(c *compound) proto.Status {
	sid := proto.DecodeStateid(c.d)
	off, stable := c.d.U64(), c.d.U32()
	data := c.d.Opaque(proto.MaxIO)
	if c.d.Err() != nil {
		return proto.ErrBadXDR
	}
	if stable > proto.FileSync {
		return proto.ErrInval
	}
	a, st := c.attr()
	if st != proto.OK {
		return st
	}
	o := c.currentOrigin()
	_, done := c.x.vol.Done(o)
	if !done {
		if st := c.beginWrite(a, sid); st != proto.OK {
			return st
		}
		if off == proto.AppendOffset {
			stable = proto.FileSync
		}
		defer c.changedData(c.cur)
		lsn, err := c.x.vol.Write(c.cur, off, data, stable != proto.Unstable, o)
		for c.x.vol.Mend(err) {
			lsn, err = c.x.vol.Write(c.cur, off, data, stable != proto.Unstable, o)
		}
		if err != nil {
			return c.fail(err)
		}
		if stable != proto.Unstable {
			c.waitFor(lsn)
			stable = proto.FileSync
		}
	}
	c.e.U32(uint32(len(data)))
	c.e.U32(stable)
	c.e.Fixed(c.x.verf[:])
	return proto.OK
}

func opCommit(c *compound) proto.Status {
	c.d.U64()
	c.d.U32()
	if _, st := c.attr(); st != proto.OK {
		return st
	}
	lsn, err := c.x.vol.Commit(c.cur)
	if err != nil {
		return c.fail(err)
	}
	c.waitFor(lsn)
	c.e.Fixed(c.x.verf[:])
	return proto.OK
}
