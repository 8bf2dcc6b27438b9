package client

import (
	"cmp"
	"slices"

	"appliance/nfs/buffer"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// read fills buf from off and returns the number of bytes.
func (f *File) read(by Caller, off uint64, buf []byte) (int, error) {
	s, err := f.state(by)
	if err != nil {
		return 0, err
	}
	n := 0
	for n < len(buf) {
		got, eof, err := f.readOnce(by, s, off+uint64(n), buf[n:])
		if err != nil {
			return 0, err
		}
		n += got
		if eof || got == 0 {
			break
		}
	}
	return n, nil
}

func (f *File) readOnce(by Caller, s *openState, off uint64, buf []byte) (int, bool, error) {
	// buf belongs to the caller, which may have returned when the reply to an interrupted request
	// arrives.
	var data []byte
	var eof bool
	var sent *ops
	err := f.c.doOpen(by, f, s, request{func(o *ops) {
		sent = o
		o.putfh(s.fh)
		o.op(proto.OpRead)
		s.sid.Encode(&o.e)
		o.e.U64(off)
		o.e.U32(uint32(min(len(buf), proto.MaxIO)))
	}, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		if err := r.next(proto.OpRead); err != nil {
			return err
		}
		eof = r.d.Bool()
		data = r.d.Opaque(proto.MaxIO)
		return r.d.Err()
	}})
	if err != nil {
		return 0, false, err
	}
	defer buffer.Free(sent.reply)
	return copy(buf, data), eof, nil
}

// encodeWrite returns the position of the data in the encoder.
func encodeWrite(o *ops, s *openState, off uint64, data []byte, stable uint32) (at int) {
	o.putfh(s.fh)
	o.op(proto.OpWrite)
	s.sid.Encode(&o.e)
	o.e.U64(off)
	o.e.U32(stable)
	at = o.e.Len() + 4
	o.e.Opaque(data)
	return at
}

func parseWrite(r *results, verf *[8]byte) (n int, err error) {
	if err := r.putfh(); err != nil {
		return 0, err
	}
	if err := r.next(proto.OpWrite); err != nil {
		return 0, err
	}
	n = int(r.d.U32())
	r.d.U32()
	copy(verf[:], r.d.Fixed(8))
	return n, r.d.Err()
}

// write writes data at off without waiting for the disk; see Commit. The client keeps a copy until
// the server has stored it durably.
func (f *File) write(by Caller, off uint64, data []byte) error {
	for len(data) > 0 {
		n := min(len(data), proto.MaxIO)
		if err := f.writeOnce(by, off, data[:n]); err != nil {
			return err
		}
		off, data = off+uint64(n), data[n:]
	}
	return nil
}

func (f *File) writeOnce(by Caller, off uint64, data []byte) error {
	s, err := f.state(by)
	if err != nil {
		return err
	}
	var kept []byte
	var origin store.Origin
	n := len(data)
	err = f.c.doOpen(by, f, s, request{func(o *ops) {
		at := encodeWrite(o, s, off, data, proto.Unstable)
		kept, origin = o.e.B[at:at+n], o.origin
	}, func(r *results) error {
		w := &pendingWrite{off: off, data: kept, origin: origin, owners: by.Owners}
		if _, err := parseWrite(r, &w.verf); err != nil {
			return err
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.open != nil { // else the caller was killed, and has closed the file
			w.no = f.c.written.Add(1)
			f.pending = append(f.pending, w)
			f.c.pending.Add(int64(n))
			f.c.commitSoon()
		}
		return nil
	}})
	if err == nil && f.c.pending.Load() > maxPending {
		err = f.c.commitAll(by)
	}
	return err
}

// commitSoon has all files committed after syncEvery. Data that stayed uncommitted would be sent again after the next
// restart of the server, over all that other hosts have written since.
func (c *Client) commitSoon() {
	if !c.commitDue.CompareAndSwap(false, true) {
		return
	}
	c.wg.Go(func() {
		if c.sleep(Caller{}, syncEvery) == nil {
			c.commitDue.Store(false)
			// After an error the data stays, and its fsync tries again.
			_ = do0(c, Caller{}, func(*delegation) error { return nil }, func() error { return c.commitAll(Caller{}) })
		}
	})
}

// commitAll commits all files.
func (c *Client) commitAll(by Caller) error { return c.commitIf(by, func(*File) bool { return true }) }

// commitEarlier is Save without a delegation.
func (c *Client) commitEarlier(by Caller, id uint64) error {
	c.smu.Lock()
	last := c.saving.upTo(id, c.written.Load())
	c.smu.Unlock()
	return c.commitIf(by, func(f *File) bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.pending) > 0 && f.pending[0].no <= last
	})
}

// commitIf commits the files for which wanted returns true.
func (c *Client) commitIf(by Caller, wanted func(*File) bool) error {
	c.smu.Lock()
	var fs []*File
	for _, f := range c.files {
		f.users++
		fs = append(fs, f)
	}
	c.smu.Unlock()
	var first error
	for _, f := range fs {
		if wanted(f) {
			first = cmp.Or(first, f.commit(Caller{C: by.C, Fatal: by.Fatal}))
		}
		c.drop(f)
	}
	return first
}

// commitFile commits a file if this host has it open, or is still closing it: close(2) does not wait for that.
func (c *Client) commitFile(by Caller, fh []byte) error {
	c.smu.Lock()
	f := c.files[uint64(inode(fh))]
	c.smu.Unlock()
	if f == nil {
		return nil
	}
	return f.commit(by)
}

// append appends data to the file, atomically with respect to all hosts, and durably.
func (f *File) append(by Caller, data []byte) error {
	s, err := f.state(by)
	if err != nil {
		return err
	}
	if err := f.commit(by); err != nil {
		return err
	}
	for len(data) > 0 {
		n := min(len(data), proto.MaxIO)
		var verf [8]byte
		err := f.c.doOpen(by, f, s, request{func(o *ops) { encodeWrite(o, s, proto.AppendOffset, data[:n], proto.FileSync) }, func(r *results) error {
			_, err := parseWrite(r, &verf)
			return err
		}})
		if err != nil {
			return err
		}
		data = data[n:]
	}
	return nil
}

// fsync returns when all previous writes are durable, or returns an error, once, if data of the
// caller is lost.
func (f *File) fsync(by Caller) error {
	if err := f.commit(by); err != nil {
		return err
	}
	return f.failure(by, true)
}

func (f *File) commit(by Caller) error {
	if err := f.c.acquire(by, f.committing); err != nil {
		return err
	}
	defer func() { <-f.committing }()
	for {
		f.mu.Lock()
		writes, s := slices.Clone(f.pending), f.open
		f.mu.Unlock()
		if len(writes) == 0 || s == nil {
			return nil
		}
		if err := f.c.doOpen(by, f, s, f.commitOf(s, writes)); err != nil {
			return err
		}
		if resent, err := f.resend(by, s, writes); err != nil || !resent {
			return err
		}
	}
}

// commitOf returns the request that commits pending writes, and drops them unless a restart of the server may have lost some. If
// the caller is killed, the reply may come after that to a later COMMIT.
func (f *File) commitOf(s *openState, writes []*pendingWrite) request {
	var servers map[[8]byte]bool // verifiers of the writes before the COMMIT
	return request{func(o *ops) {
		servers = map[[8]byte]bool{}
		f.mu.Lock()
		for _, w := range writes {
			if w.data != nil {
				servers[w.verf] = true
			}
		}
		f.mu.Unlock()
		o.putfh(s.fh)
		o.op(proto.OpCommit)
		o.e.U64(0)
		o.e.U32(0)
	}, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		if err := r.next(proto.OpCommit); err != nil {
			return err
		}
		var verf [8]byte
		if copy(verf[:], r.d.Fixed(8)); r.d.Err() != nil {
			return r.d.Err()
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		if len(servers) == 1 && servers[verf] {
			f.dropPending(writes...)
		}
		for _, w := range writes {
			if w.loss != nil && w.verf == verf {
				w.loss.settled = true
			}
		}
		return nil
	}}
}

// resend sends those writes again that are still pending, and reports whether there were any.
func (f *File) resend(by Caller, s *openState, writes []*pendingWrite) (resent bool, err error) {
	for _, w := range writes {
		if r, pending := f.rewrite(s, w); pending {
			if err := f.c.doOpen(by, f, s, r); err != nil {
				return false, err
			}
			resent = true
		}
	}
	return resent, nil
}

// rewrite returns the request that sends a write again, if that is still pending.
func (f *File) rewrite(s *openState, w *pendingWrite) (r request, pending bool) {
	f.mu.Lock()
	data := w.data
	f.mu.Unlock()
	var origin store.Origin
	return request{func(o *ops) {
		encodeWrite(o, s, w.off, data, proto.Unstable)
		origin = o.origin
	}, func(r *results) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		_, err := parseWrite(r, &w.verf)
		if err == nil {
			w.origin = origin
		}
		return err
	}}, data != nil
}
