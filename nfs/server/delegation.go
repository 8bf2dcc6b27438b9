package server

import (
	"errors"
	"sync"
	"syscall"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

const (
	recallWait = time.Second            // for which a request waits until the volume is returned
	returnTime = 60 * time.Second       // after which a client loses a volume that it does not return
	recallPoll = 10 * time.Second       // for which a client waits for a recall with one request
	orderWait  = 100 * time.Millisecond // for changes that come before those of a request
	maxFailed  = 1 << 15                // more than the changes that a client keeps
)

// delegation is the exclusive use of a volume by one client (see DESIGN.md, Delegations).
type delegation struct {
	id     proto.SessionID
	c      *client
	table  []byte        // for the client's replica, until it has been read
	recall chan struct{} // closed when another client wants to use the volume
	since  time.Time     // of the recall; guarded by export.mu
	ended  chan struct{}
	// resized has a value when the quota has changed. The client checks that, and asks nothing while it refuses writes.
	resized chan struct{}

	mu    sync.Mutex    // held while changes are executed; after export.mu
	next  uint32        // number of the next change
	moved chan struct{} // closed when next has changed
	lsn   uint64        // of the last change
	over  bool

	failed []failure // the last ones

	held heldRecords
}

// failure is a change that could not be made, because a block that it keeps in part is damaged, or the disk is full.
type failure struct {
	no  uint32
	ino store.Ino
}

// free reports whether a client may use the volume. If another one has it for itself, it waits a moment for
// its return.
func (x *export) free(cl *client, cn *conn) bool {
	d := x.delegation.Load()
	if d == nil || d.c == cl {
		return true
	}
	x.mu.Lock()
	if d.since.IsZero() {
		d.since = x.o.Now()
		close(d.recall)
	}
	if x.delegation.Load() == d && (x.leaseExpired(d.c, cl) || d.c.waiting == 0 && x.o.Now().Sub(d.since) > returnTime) {
		x.expire(d.c)
	}
	x.mu.Unlock()
	select {
	case <-d.ended:
		return true
	case <-cn.gone:
	case <-time.After(recallWait):
	}
	return false
}

// Delegates returns the nodes that may have a volume for themselves, and changes that they have not sent. It is empty if
// the volume is not served here.
func (s *Server) Delegates(volume string) (nodes []string) {
	x, err := s.export(volume)
	if err != nil {
		return nil
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if d := x.delegation.Load(); d != nil {
		return []string{ownerNode(d.c.owner)}
	}
	if x.awaited.Load() { // the log does not say which one
		for owner := range x.reclaim {
			nodes = append(nodes, ownerNode(owner))
		}
	}
	return nodes
}

// admitted reports whether no other client has the volume for itself. A retry in an old session waits for that as long as its
// connection lasts: after NFS4ERR_DELAY the client would send a new request, which would be executed once more.
func (c *compound) admitted() bool {
	for !c.x.free(c.client, c.conn) {
		select {
		case <-c.conn.gone:
			return false
		default:
		}
		if !c.oldSession {
			return false
		}
	}
	return true
}

// early reports whether an operation has to wait for the client that had the volume for itself before a restart:
// changes that others may rely on are still there only. Hosts can mount the volume meanwhile.
func (c *compound) early(op uint32) bool {
	if !c.x.awaited.Load() || c.client == nil || op == proto.OpPutrootfh || op == proto.OpReclaimComplete ||
		op == proto.OpGetattr && c.cur == store.Root {
		return false
	}
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	return c.x.awaited.Load() && c.client.reclaimed // that client resumes its delegation before it has reclaimed everything
}

// endDelegation is called with mu held. lost means that the client may have made changes that it has not sent.
func (x *export) endDelegation(d *delegation, lost bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.over {
		return
	}
	d.over = true
	d.table = nil
	forget := x.vol.Forget
	if lost {
		forget, d.c.dataVersion = x.vol.Abandon, proto.DataVersion{}
	}
	if err := errors.Join(x.vol.Undelegate(), forget(d.id), x.vol.Sync()); err != nil {
		return // the volume has stopped
	}
	x.delegation.Store(nil)
	close(d.ended)
}

// delegationCall executes a call of rpc.DelegationProgram. It may free rec, which contains the arguments.
// An error closes the connection. The caller releases the lease.
func (c *conn) delegationCall(proc uint32, args *xdr.Decoder, e *xdr.Encoder, rec []byte) (lease leaseHold, err error) {
	var id proto.SessionID
	copy(id[:], args.Fixed(len(id)))
	at := e.Len()
	e.U32(0)
	if proc == proto.ProcDelegate {
		st, err := c.delegate(id, args, e)
		e.PutU32(at, uint32(st))
		return lease, errors.Join(err, args.Err())
	}
	x := c.x
	d := x.delegation.Load()
	if d == nil || d.id != id {
		e.PutU32(at, uint32(proto.ErrBadStateid))
		return lease, args.Err()
	}
	x.mu.Lock()
	if proc == proto.ProcRecalled { // it waits also for a client that is gone
		x.renew(d.c)
	} else {
		lease = x.hold(d.c)
	}
	x.mu.Unlock()
	var st proto.Status
	switch proc {
	case proto.ProcTable:
		d.readTable(args.U64(), e)
	case proto.ProcChange:
		st, err = c.change(d, args, e, rec)
	case proto.ProcRead:
		st, err = c.readDelegated(d, args, e)
	case proto.ProcExtent:
		st, err = c.extent(d, args, e)
	case proto.ProcRecalled:
		d.held.release(x.vol.Written) // there may be no more changes
		c.awaitRecall(d, e)
	case proto.ProcReturn:
		lost := args.Len() > 0 && args.Bool()
		x.mu.Lock()
		x.endDelegation(d, lost)
		x.mu.Unlock()
	default:
		st = proto.ErrOpIllegal
	}
	if st != proto.OK {
		e.B = e.B[:at+4]
	}
	e.PutU32(at, uint32(st))
	return lease, errors.Join(err, args.Err())
}

// delegate gives the volume to a client if nobody else uses it.
func (c *conn) delegate(id proto.SessionID, args *xdr.Decoder, e *xdr.Encoder) (proto.Status, error) {
	x := c.x
	client, how := args.U64(), args.U32()
	x.mu.Lock()
	defer x.mu.Unlock()
	cl := x.clients[client]
	if cl == nil || !cl.confirmed || args.Err() != nil {
		return proto.ErrStaleClientid, nil
	}
	d := x.delegation.Load()
	last, known := x.vol.LastOf(id)
	switch {
	case how == proto.DelegateResume && d != nil && d.id == id && d.c == cl:
		d.mu.Lock()
		last = d.next - 1
		d.mu.Unlock()
		if err := x.vol.Sync(); err != nil {
			return proto.ErrServerFault, err
		}
	case how == proto.DelegateResume && (d != nil || !known || !x.grace() || !x.reclaim[cl.owner]):
		return proto.ErrNoGrace, nil
	case how != proto.DelegateResume && !x.mayDelegate(cl):
		return proto.ErrDelay, nil
	case how == proto.DelegateProbe:
		return proto.OK, nil
	default:
		table, lsn, err := x.vol.Delegate(id, last)
		if err == nil {
			err = errors.Join(x.awaitOnly(cl), x.vol.Wait(lsn))
		}
		if err != nil {
			return proto.ErrServerFault, err
		}
		if how == proto.DelegateResume {
			table = nil
			delete(x.oldSess, id)
		}
		d = &delegation{id: id, c: cl, table: table, next: last + 1, lsn: lsn,
			recall: make(chan struct{}), ended: make(chan struct{}), moved: make(chan struct{}), resized: make(chan struct{}, 1)}
		x.delegation.Store(d)
		x.awaited.Store(false)
	}
	e.U32(last)
	e.Fixed(x.id[:])
	e.U64(x.vol.MaxBytes())
	e.U64(uint64(len(d.table)))
	holes := x.vol.Sparse(proto.MaxSparse)
	e.U32(uint32(len(holes)))
	for _, h := range holes {
		e.U64(uint64(h.Ino))
		e.U64(h.Used)
	}
	if no, ok := x.vol.LastRefused(id); ok {
		e.U32(no)
	}
	return proto.OK, nil
}

// awaitOnly keeps the grace period from waiting for others than the client that has the volume for itself. They have nothing
// to reclaim, and could not say so before its return, which needs the end of the grace period. Called with mu held.
func (x *export) awaitOnly(cl *client) error {
	for owner := range x.reclaim {
		if owner == cl.owner {
			continue
		}
		if _, err := x.vol.RemoveClient(owner); err != nil {
			return err
		}
		delete(x.reclaim, owner)
	}
	return nil
}

// mayDelegate is called with mu held.
func (x *export) mayDelegate(cl *client) bool {
	if x.grace() || x.draining() || x.delegation.Load() != nil || len(x.owners) != 1 || x.owners[cl.owner] != cl || x.vo.AllSquash {
		return false
	}
	if x.o.Delegate != nil && !x.o.Delegate() {
		return false
	}
	free := x.vol.Usage().FreeFiles // clients of older releases do not know the limit for files
	return x.vol.Files() <= proto.MaxDelegatedFiles && free > 0 && x.vol.DiskFree() >= proto.MinDelegatedSpace
}

func (d *delegation) readTable(off uint64, e *xdr.Encoder) {
	d.mu.Lock()
	defer d.mu.Unlock()
	rest := d.table[min(off, uint64(len(d.table))):]
	e.Opaque(rest[:min(len(rest), proto.MaxTablePart)])
	if len(rest) <= proto.MaxTablePart {
		d.table = nil // it may be large
	}
}

// after locks d when all changes before the given one have been executed. They may never come: after a restart
// the client begins with earlier ones again.
func (c *conn) after(d *delegation, no uint32) proto.Status {
	var limit <-chan time.Time
	for {
		d.mu.Lock()
		if d.over {
			d.mu.Unlock()
			return proto.ErrBadStateid
		}
		if int32(no-d.next) <= 0 {
			return proto.OK
		}
		moved := d.moved
		d.mu.Unlock()
		if limit == nil {
			limit = time.After(orderWait)
		}
		select {
		case <-moved:
		case <-d.ended:
		case <-c.gone:
			return proto.ErrDelay
		case <-limit:
			return proto.ErrDelay
		}
	}
}

// failures returns the files of those of n changes that have failed, also when their request is repeated. It forgets
// old failures, before their numbers are used again. Called with mu held.
func (d *delegation) failures(first uint32, n int) (files []store.Ino) {
	for len(d.failed) > 0 && d.next-d.failed[0].no > 1<<30 {
		d.failed = d.failed[1:]
	}
	for _, f := range d.failed {
		if f.no-first < uint32(n) {
			files = append(files, f.ino)
		}
	}
	return files
}

func (c *conn) change(d *delegation, args *xdr.Decoder, e *xdr.Encoder, rec []byte) (proto.Status, error) {
	first, sync := args.U32(), args.Bool()
	rs, err := decodeChanges(args) // before its turn: beside earlier ones, and while the processor has the data in its cache
	if st := c.after(d, first); st != proto.OK {
		return st, nil
	}
	if err == nil {
		err = c.execute(d, first, rs)
	}
	lsn, end := d.lsn, c.x.vol.Position().LSN
	failed := d.failures(first, len(rs))
	d.mu.Unlock()
	switch {
	case err != nil && !errors.Is(err, store.ErrFailed):
		c.x.log.Error("a client's changes cannot be repeated: it loses the volume", "client", d.c.owner, "err", err)
		c.x.mu.Lock()
		c.x.endDelegation(d, true)
		c.x.mu.Unlock()
		return proto.ErrBadStateid, nil
	case err != nil:
	case sync:
		err = c.x.vol.Wait(lsn)
	default:
		err = c.x.vol.FlushLarge()
	}
	if err != nil {
		return proto.ErrServerFault, err
	}
	e.U64(c.x.vol.DiskFree())
	e.U64(c.x.vol.MaxBytes())
	e.U32(uint32(len(failed)))
	for _, ino := range failed {
		e.U64(uint64(ino))
	}
	d.held.release(c.x.vol.Written, heldRecord{end, rec})
	return proto.OK, nil
}

func decodeChanges(args *xdr.Decoder) (rs []*store.Record, err error) {
	for range args.Count(proto.MaxChanges, 4) {
		r, err := store.DecodeRecord(args)
		if err != nil {
			return nil, err
		}
		rs = append(rs, r)
	}
	return rs, nil
}

// execute executes those changes that are new. Called with d.mu held.
func (c *conn) execute(d *delegation, first uint32, changes []*store.Record) error {
	var rs []*store.Record
	for i, r := range changes {
		if no := first + uint32(i); int32(no-d.next) >= 0 { // else it is repeated after a broken connection
			r.Origin = store.Origin{Session: d.id, Seq: no}
			rs = append(rs, r)
		}
	}
	for len(rs) > 0 {
		done, lsn, err := c.x.vol.Execute(rs)
		d.lsn = max(d.lsn, lsn)
		d.next += uint32(done)
		rs = rs[done:]
		switch {
		case err == nil:
		case errors.Is(err, store.ErrFailed) || !errors.Is(err, syscall.EIO) && !errors.Is(err, syscall.ENOSPC):
			return err
		case !c.x.vol.Mend(err):
			if lsn, err = c.x.vol.Refuse(rs[0].Origin); err != nil {
				return err
			}
			d.lsn = lsn
			d.failed = append(d.failed[max(0, len(d.failed)+1-maxFailed):], failure{d.next, rs[0].Ino})
			d.next++
			rs = rs[1:]
		}
	}
	close(d.moved)
	d.moved = make(chan struct{})
	return nil
}

func (c *conn) readDelegated(d *delegation, args *xdr.Decoder, e *xdr.Encoder) (proto.Status, error) {
	ino, off, n, last := store.Ino(args.U64()), args.U64(), int(args.U32()), args.U32()
	if args.Err() != nil || n > proto.MaxIO {
		return proto.ErrBadXDR, nil
	}
	if st := c.after(d, last+1); st != proto.OK {
		return st, nil
	}
	d.mu.Unlock()
	_, _, err := c.x.read(e, ino, off, n)
	return statusOf(err)
}

func (c *conn) extent(d *delegation, args *xdr.Decoder, e *xdr.Encoder) (proto.Status, error) {
	ino, off, end, last := store.Ino(args.U64()), args.U64(), args.U64(), args.U32()
	if args.Err() != nil {
		return proto.ErrBadXDR, nil
	}
	if st := c.after(d, last+1); st != proto.OK {
		return st, nil
	}
	d.mu.Unlock()
	from, to, a, err := c.x.vol.Extent(ino, off, end)
	e.U64(from)
	e.U64(to)
	e.U64(c.x.vol.Used(a))
	return statusOf(err)
}

func (c *conn) awaitRecall(d *delegation, e *xdr.Encoder) {
	t := time.NewTimer(recallPoll)
	defer t.Stop()
	recalled := false
	select {
	case <-d.recall:
		recalled = true
	case <-d.resized:
	case <-d.ended:
	case <-c.gone:
	case <-t.C:
	}
	e.Bool(recalled)
	e.U64(c.x.vol.MaxBytes())
}

// resize changes the quota.
func (x *export) resize(maxBytes uint64) {
	if x.vol.MaxBytes() == maxBytes {
		return
	}
	x.vol.SetMaxBytes(maxBytes)
	if d := x.delegation.Load(); d != nil {
		select {
		case d.resized <- struct{}{}:
		default:
		}
	}
}
