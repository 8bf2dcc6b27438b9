package client

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// awaitRecovery returns the result of recover. That goes on if the caller is killed, because all others need it, too.
func (c *Client) awaitRecovery(by Caller, gen uint64) error {
	if c.ctx.Err() != nil {
		return ErrClosed
	}
	done := make(chan error, 1)
	c.wg.Go(func() { done <- c.recover(gen) })
	err, interrupted := receive(by, done, nil)
	return cmp.Or(interrupted, err)
}

// recover creates a new session, unless there is a newer one than gen, and reclaims all state if
// the server does not know the client any more.
func (c *Client) recover(gen uint64) error {
	c.gate.lock()
	defer c.gate.unlock()
	if c.gen != gen {
		return nil
	}
	for {
		err := c.establish()
		if err != nil {
			c.session = proto.SessionID{} // no request may use it before the state is reclaimed
		}
		if _, ok := errors.AsType[proto.Status](err); !ok {
			return err
		}
		if err := c.sleep(Caller{}, delayMin); err != nil { // the server restarted again, or is busy
			return err
		}
	}
}

// sendPlain sends a request without SEQUENCE. Called with the gate held for writing.
func (c *Client) sendPlain(build func(*ops), parse func(*results) error) error {
	o := c.newOps(nil, build)
	rep, err := c.exchange(Caller{}, o)
	if err != nil {
		return err
	}
	return o.finish(rep, parse)
}

// sendRecovery sends a request in the new session. Called with the gate held for writing.
func (c *Client) sendRecovery(build func(*ops), parse func(*results) error) error {
	for wait := delayMin; ; wait = min(2*wait, delayMax) {
		s := <-c.free
		o := c.newOps(s, build)
		s.seq++
		err := c.execute(Caller{}, o, parse)
		c.free <- s
		if err != proto.ErrDelay {
			return err
		}
		if err := c.sleep(Caller{}, wait); err != nil {
			return err
		}
	}
}

func (c *Client) establish() error {
	id, seq, err := c.exchangeID()
	if err != nil {
		return err
	}
	known := c.gen > 0 && id == c.clientID
	if err := c.createSession(id, seq); err != nil {
		return err
	}
	if err := c.sendRecovery(func(o *ops) {
		o.putfh(nil)
		o.getattr(proto.Bits(proto.AttrLease))
	}, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		a, err := r.attr()
		if a.Lease > 0 {
			c.lease = time.Duration(a.Lease) * time.Second
		}
		return err
	}); err != nil {
		return err
	}
	if !known {
		if err := c.reclaim(id); err != nil {
			return err
		}
	}
	if c.gen > 0 {
		c.cfg.Log.Info("volume session renewed", "reclaimed", !known)
	} else {
		signal(c.begun)
	}
	c.gen++
	c.clientID = id // known only now, so that an interrupted recovery begins again
	return nil
}

func (c *Client) exchangeID() (id uint64, seq uint32, err error) {
	err = c.sendPlain(func(o *ops) {
		o.op(proto.OpExchangeID)
		o.e.Fixed(c.cfg.Verifier[:])
		o.e.String(c.cfg.Owner)
		o.e.U32(proto.ExchgNonPNFS)
		o.e.U32(0)
		o.e.U32(0)
	}, func(r *results) error {
		if err := r.next(proto.OpExchangeID); err != nil {
			return err
		}
		id, seq = r.d.U64(), r.d.U32()
		return nil
	})
	return id, seq, err
}

func (c *Client) createSession(id uint64, seq uint32) error {
	ch := proto.Channel{MaxRequest: proto.MaxIO + 8<<10, MaxResponse: proto.MaxIO + 8<<10, MaxCached: 8 << 10, MaxOps: proto.MaxOps, MaxSlots: slots}
	return c.sendPlain(func(o *ops) {
		o.op(proto.OpCreateSession)
		o.e.U64(id)
		o.e.U32(seq)
		o.e.U32(0)
		ch.Encode(&o.e)
		ch.Encode(&o.e)
		o.e.U32(0)
		o.e.U32(1)
		o.e.U32(0)
	}, func(r *results) error {
		if err := r.next(proto.OpCreateSession); err != nil {
			return err
		}
		c.session = proto.DecodeSessionID(r.d)
		r.d.U32()
		r.d.U32()
		got := proto.DecodeChannel(r.d)
		if r.d.Err() != nil {
			return r.d.Err()
		}
		c.nslots = int(min(slots, max(1, got.MaxSlots)))
		c.free = make(chan *slot, slots)
		for n := range c.nslots {
			c.free <- &slot{no: uint32(n)}
		}
		return nil
	})
}

// reclaim reclaims the client's state, after a restart of the server or after the server has
// expired the client. Locks that it does not get back are lost: another client may have held them
// meanwhile.
func (c *Client) reclaim(id uint64) error {
	if d := c.own.Load(); d != nil {
		if err := d.resume(id); err != nil {
			return err
		}
	}
	c.smu.Lock()
	var opens []*openState
	for o := range c.opens {
		opens = append(opens, o)
	}
	var files []*File
	for _, f := range c.files {
		files = append(files, f)
	}
	c.smu.Unlock()
	for _, o := range opens {
		if err := c.reclaimOpen(o); err != nil {
			return err
		}
	}
	for _, f := range files {
		if err := c.reclaimFile(f); err != nil {
			return err
		}
	}
	err := c.sendRecovery(func(o *ops) {
		o.op(proto.OpReclaimComplete)
		o.e.Bool(false)
	}, nil)
	if err == proto.ErrCompleteAlrdy {
		return nil
	}
	return err
}

// serverRestarted reports whether err means that the server has restarted again, so that recovery
// must start again.
func serverRestarted(err error) bool {
	var st proto.Status
	if !errors.As(err, &st) {
		return err != nil
	}
	switch st {
	case proto.ErrBadSession, proto.ErrDeadSession, proto.ErrStaleClientid, proto.ErrSeqMisordered, proto.ErrBadSlot, proto.ErrStaleStateid:
		return true
	}
	return false
}

func (c *Client) reclaimOpen(s *openState) error {
	err := c.sendRecovery(func(o *ops) { s.encode(o, c.clientID, proto.ClaimPrevious) }, s.note)
	if err == proto.ErrNoGrace || err == proto.ErrReclaimBad {
		for err = proto.ErrGrace; err == proto.ErrGrace; {
			err = c.sendRecovery(func(o *ops) { s.encode(o, c.clientID, proto.ClaimFH) }, s.note)
			if err == proto.ErrGrace {
				if err := c.sleep(Caller{}, delayMax); err != nil {
					return err
				}
			}
		}
		s.late = true
	}
	if serverRestarted(err) {
		return err
	}
	if err != nil {
		s.lost.Store(true)
		if !s.closing.Load() {
			c.cfg.Log.Error("open file lost in a restart of the server", "err", err)
		}
	}
	return nil
}

func (c *Client) reclaimFile(f *File) error {
	f.mu.Lock()
	s, pending := f.open, slices.Clone(f.pending)
	locks := maps.Clone(f.locks)
	f.mu.Unlock()
	if s == nil || s.closing.Load() {
		return nil
	}
	for owner, l := range locks {
		if err := c.reclaimLocks(f, s, owner, l); err != nil {
			return err
		}
	}
	if s.late && !s.lost.Load() && len(pending) > 0 { // the server has the data unless it has restarted
		r := f.commitOf(s, pending)
		if err := c.sendRecovery(r.build, r.parse); serverRestarted(err) {
			return err
		}
	}
	if s.late || s.lost.Load() { // nothing is sent again: others may have written since
		s.late = false
		f.discard(pending...)
		return nil
	}
	c.dropSurvivors(f, pending)
	for _, w := range pending {
		r, needed := f.rewrite(s, w)
		if !needed {
			continue
		}
		err := c.sendRecovery(r.build, r.parse)
		if serverRestarted(err) {
			return err
		}
		if err != nil {
			c.cfg.Log.Error("written data lost in a restart of the server", "err", err)
			f.discard(w)
		}
	}
	return nil
}

// dropSurvivors drops the first writes that the log of a restarted server has: another host may have overwritten them.
// Those after a lost one count as lost, also after the next restart, since it will overwrite them.
func (c *Client) dropSurvivors(f *File, writes []*pendingWrite) {
	n := 0
	for n < len(writes) && c.survived(writes[n].origin) {
		n++
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dropPending(writes[:n]...)
	for _, w := range writes[n:] {
		w.origin = store.Origin{}
	}
}

// survived reports whether the server has found a request in its log when it started.
func (c *Client) survived(origin store.Origin) bool {
	return c.sendPlain(func(o *ops) { o.sequence(origin, origin.Slot) }, func(r *results) error {
		err := r.next(proto.OpSequence)
		if err == nil && r.d.Len() > sequenceResult { // the cached reply of a session that still exists
			return proto.ErrSeqFalseRetry
		}
		return err
	}) == nil
}

func (c *Client) reclaimLocks(f *File, s *openState, owner string, l *heldLocks) error {
	f.mu.Lock()
	if l.unlocked != nil && !l.lost { // an owner that has lost its locks keeps them until it unlocks
		l.set.Unlock(*l.unlocked)
	}
	ranges, known := l.set.Ranges(), l.lost
	f.mu.Unlock()
	lost, got := s.late || s.lost.Load(), false
	if known || len(ranges) == 0 {
		return nil
	}
	for _, r := range ranges {
		if lost {
			break
		}
		err := c.sendRecovery(func(o *ops) { s.encodeLock(o, c.clientID, owner, r, true) }, f.noteLock(owner, r))
		if serverRestarted(err) {
			return err
		}
		lost, got = err != nil, got || err == nil
	}
	if !lost {
		return nil
	}
	c.cfg.Log.Error("file lock lost: its owner gets EIO until it unlocks or closes the file", "owner", owner)
	f.markLost(owner, l)
	if !got {
		return nil
	}
	err := c.sendRecovery(func(o *ops) { f.encodeUnlock(o, s, l, lockrange.Range{End: ^uint64(0)}) }, nil) // release the locks that were reclaimed
	if serverRestarted(err) {
		return err
	}
	return nil
}

// destroy ends session and client id on the server, if possible.
func (c *Client) destroy() {
	c.gate.lock()
	defer c.gate.unlock()
	if c.gen == 0 {
		return
	}
	c.gen = 0
	// A server that has restarted would wait for this client until the end of its grace period.
	for id := c.clientID; c.destroyID(id) == proto.ErrStaleClientid; {
		next, seq, err := c.exchangeID()
		if err != nil {
			return
		}
		_ = c.createSession(next, seq) // fails after another restart; then the id is stale again
		id = next
	}
}

func (c *Client) destroyID(id uint64) error {
	c.sendPlain(func(o *ops) {
		o.op(proto.OpDestroySession)
		o.e.Fixed(c.session[:])
	}, nil)
	return c.sendPlain(func(o *ops) {
		o.op(proto.OpDestroyClientid)
		o.e.U64(id)
	}, func(r *results) error { return r.next(proto.OpDestroyClientid) })
}
