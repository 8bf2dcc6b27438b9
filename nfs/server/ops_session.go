package server

import (
	"crypto/rand"
	"slices"

	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

// opExchangeID implements the cases of RFC 8881 section 18.35.5.
func opExchangeID(c *compound) proto.Status {
	var verf [8]byte
	copy(verf[:], c.d.Fixed(8))
	owner := c.d.String(proto.MaxOwner)
	flags := c.d.U32()
	protect := c.d.U32()
	if c.d.Err() != nil {
		return proto.ErrBadXDR
	}
	if protect != 0 {
		return proto.ErrNotSupp // only SP4_NONE: peers are authenticated by the connection
	}
	for n := c.d.Count(1, 4); n > 0; n-- {
		c.d.String(proto.MaxOwner)
		c.d.String(proto.MaxOwner)
		c.d.I64()
		c.d.U32()
	}
	const known = 0x1 | 0x2 | 0x100 | proto.ExchgUsePNFSMask | proto.ExchgUpdConfirmed
	switch {
	case c.d.Err() != nil:
		return proto.ErrBadXDR
	case flags&^known != 0:
		return proto.ErrInval
	}
	x := c.x
	x.mu.Lock()
	defer x.mu.Unlock()
	cl, st := c.exchange(owner, verf, flags&proto.ExchgUpdConfirmed != 0)
	if st != proto.OK {
		return st
	}
	c.e.U64(cl.id)
	c.e.U32(cl.csSeq + 1)
	rflags := uint32(proto.ExchgNonPNFS)
	if cl.confirmed {
		rflags |= proto.ExchgConfirmed
	}
	c.e.U32(rflags)
	c.e.U32(0)
	c.e.U64(0) // server_owner minor id
	c.e.Opaque(x.id[:])
	c.e.Opaque(x.id[:]) // scope: each volume is a separate server, so that it can move independently
	c.e.U32(0)
	return proto.OK
}

// exchange returns the client with a name, or a new one, which replaces that with its first session.
// Called with mu held.
func (c *compound) exchange(owner string, verf [8]byte, update bool) (*client, proto.Status) {
	x, old, uid := c.x, c.x.owners[owner], c.cred.UID
	switch {
	case update && old == nil:
		return nil, proto.ErrNoEnt
	case update && old.verf != verf:
		return nil, proto.ErrNotSame
	case update && old.uid != uid:
		return nil, proto.ErrPerm
	case old != nil && old.uid != uid:
		if old.busy() && !x.leaseExpired(old, &client{began: x.o.Now()}) {
			return nil, proto.ErrClidInUse
		}
		x.expire(old)
		delete(x.reclaim, owner)
	case old != nil && old.verf == verf:
		return old, proto.OK
	case old != nil && old.peer != c.conn.peer:
		x.log.Warn("two hosts use one NFS client identifier: give each its own, or they take each other's locks",
			"client", owner, "was", old.peer, "now", c.conn.peer)
	}
	for _, cl := range x.clients {
		if !cl.confirmed && cl.owner == owner {
			x.dropClient(cl)
		}
	}
	x.nextID++
	cl := &client{id: x.nextID, owner: owner, verf: verf, peer: c.conn.peer, uid: uid, began: x.o.Now(), seen: x.o.Now(),
		sessions: map[proto.SessionID]*session{}, opens: map[uint64]*openState{}, locks: map[uint64]*lockState{}}
	x.clients[cl.id] = cl
	return cl, proto.OK
}

func opCreateSession(c *compound) proto.Status {
	id, seq, flags := c.d.U64(), c.d.U32(), c.d.U32()
	fore, back := proto.DecodeChannel(c.d), proto.DecodeChannel(c.d)
	c.d.U32()
	decodeSecParms(c.d)
	const known = 0x1 | 0x2 | 0x4 // persistence, back channel, RDMA: none is offered
	switch {
	case c.d.Err() != nil:
		return proto.ErrBadXDR
	case flags&^known != 0:
		return proto.ErrInval
	}
	x := c.x
	x.mu.Lock()
	defer x.mu.Unlock()
	cl := x.clients[id]
	switch {
	case cl == nil:
		return proto.ErrStaleClientid
	case !cl.confirmed && cl.uid != c.cred.UID:
		return proto.ErrClidInUse
	case seq == cl.csSeq && cl.csReply != nil:
		c.e.B = append(c.e.B, cl.csReply...)
		return proto.OK
	case seq != cl.csSeq+1:
		return proto.ErrSeqMisordered
	case tooSmall(fore) || tooSmall(back):
		return proto.ErrTooSmall
	case len(cl.sessions) >= maxSessions:
		return proto.ErrDelay
	}
	x.confirm(cl)
	s := newSession(cl, &fore)
	x.sessions[s.id], cl.sessions[s.id] = s, s
	cl.csSeq, cl.seen = seq, x.o.Now()
	at := c.e.Len()
	c.e.Fixed(s.id[:])
	c.e.U32(seq)
	c.e.U32(0)
	fore.Encode(c.e)
	back.Encode(c.e)
	cl.csReply = append([]byte(nil), c.e.B[at:]...)
	return proto.OK
}

// tooSmall reports whether a channel cannot transport anything.
func tooSmall(c proto.Channel) bool {
	return c.MaxRequest < minMessage || c.MaxResponse < minMessage || c.MaxOps == 0 || c.MaxSlots == 0
}

func newSession(cl *client, fore *proto.Channel) *session {
	fore.HeaderPad = 0
	fore.MaxRequest = min(fore.MaxRequest, proto.MaxIO+8<<10)
	fore.MaxResponse = min(fore.MaxResponse, proto.MaxIO+8<<10)
	fore.MaxCached = min(fore.MaxCached, maxCachedRep)
	fore.MaxOps = min(fore.MaxOps, proto.MaxOps)
	fore.MaxSlots = min(fore.MaxSlots, maxSlots)
	s := &session{c: cl, slots: make([]slot, fore.MaxSlots), limits: *fore}
	rand.Read(s.id[:])
	return s
}

// decodeSecParms skips the callback credentials: there is no back channel.
func decodeSecParms(d *xdr.Decoder) {
	for n := d.Count(8, 4); n > 0; n-- {
		switch d.U32() {
		case rpc.AuthNone:
		case rpc.AuthSys:
			d.U32()
			d.String(255)
			d.U32()
			d.U32()
			for k := d.Count(16, 4); k > 0; k-- {
				d.U32()
			}
		case rpc.AuthGSS:
			d.U32()
			d.Opaque(proto.MaxOwner)
			d.Opaque(proto.MaxOwner)
		default:
			d.Fail(proto.ErrBadXDR)
		}
	}
}

// confirm confirms the client with its first session: a previous incarnation loses its state. Called with mu held.
func (x *export) confirm(cl *client) {
	if old := x.owners[cl.owner]; old != nil && old != cl {
		x.dropClient(old) // the client has restarted: its owner stays recorded
	}
	cl.confirmed = true
	x.owners[cl.owner] = cl
}

func opDestroySession(c *compound) proto.Status {
	id := proto.DecodeSessionID(c.d)
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	s := c.x.sessions[id]
	if s == nil {
		return proto.ErrBadSession
	}
	delete(c.x.sessions, id)
	delete(s.c.sessions, id)
	return c.fail(c.x.vol.Forget(id))
}

func opDestroyClientid(c *compound) proto.Status {
	id := c.d.U64()
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	cl := c.x.clients[id]
	switch {
	case cl == nil:
		return proto.ErrStaleClientid
	case cl.busy():
		return proto.ErrClientidBusy
	}
	if cl.confirmed {
		lsn, err := c.x.vol.RemoveClient(cl.owner)
		if err != nil {
			return c.fail(err)
		}
		c.waitFor(lsn)
		delete(c.x.reclaim, cl.owner)
	}
	c.x.dropClient(cl)
	c.x.maybeEndGrace()
	return proto.OK
}

func opBindConn(c *compound) proto.Status {
	id := proto.DecodeSessionID(c.d)
	c.d.U32()
	c.d.Bool()
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	if c.x.sessions[id] == nil {
		return proto.ErrBadSession
	}
	c.e.Fixed(id[:])
	c.e.U32(1) // fore channel only
	c.e.Bool(false)
	return proto.OK
}

func opBackchannelCtl(c *compound) proto.Status {
	c.d.U32()
	decodeSecParms(c.d)
	return proto.OK
}

func opSequence(c *compound) proto.Status {
	id := proto.DecodeSessionID(c.d)
	seq, slotNo, highest := c.d.U32(), c.d.U32(), c.d.U32()
	c.cache = c.d.Bool()
	if c.d.Err() != nil {
		return proto.ErrBadXDR
	}
	c.origin = store.Origin{Session: id, Slot: slotNo, Seq: seq}
	x := c.x
	x.mu.Lock()
	defer x.mu.Unlock()
	s := x.sessions[id]
	if s == nil {
		if x.draining() && slices.ContainsFunc(x.dropped, func(s *session) bool { return s.id == id }) {
			return proto.ErrDelay // the request may yet be executed, or is not durable yet
		}
		if !x.vol.Seen(c.origin, c.solo) { // by SEQUENCE alone a client asks whether a write has survived
			return proto.ErrBadSession
		}
		c.oldSession = true
		encodeSequence(c.e, id, seq, slotNo, slotNo)
		return proto.OK
	}
	c.lease = x.hold(s.c)
	x.relaxGrace()
	switch {
	case slotNo >= uint32(len(s.slots)):
		return proto.ErrBadSlot
	case highest < slotNo:
		return proto.ErrBadHighSlot
	case c.ops > int(s.limits.MaxOps):
		return proto.ErrTooManyOps
	case c.size > int(s.limits.MaxRequest):
		return proto.ErrReqTooBig
	}
	c.maxReply, c.maxCached = int(s.limits.MaxResponse), int(s.limits.MaxCached)
	if st := c.fits(sequenceResult); st != proto.OK {
		return st
	}
	sl := &s.slots[slotNo]
	switch {
	case seq == sl.seq && sl.busy:
		return proto.ErrDelay
	case seq == sl.seq && sl.reply != nil:
		c.e.B = append(c.e.B[:c.base], sl.reply...)
		c.replayed = true
		return proto.OK
	case seq == sl.seq && seq != 0:
		return proto.ErrUncachedRep
	case seq != sl.seq+1:
		return proto.ErrSeqMisordered
	case sl.busy:
		return proto.ErrDelay
	}
	sl.seq, sl.busy, sl.reply = seq, true, nil
	c.client, c.sess, c.slot = s.c, s, sl
	encodeSequence(c.e, id, seq, slotNo, uint32(len(s.slots)-1))
	return proto.OK
}

// sequenceResult is the length of what encodeSequence appends.
const sequenceResult = 36

func encodeSequence(e *xdr.Encoder, id proto.SessionID, seq, slot, highest uint32) {
	e.Fixed(id[:])
	e.U32(seq)
	e.U32(slot)
	e.U32(highest)
	e.U32(highest)
	e.U32(0)
}

func opReclaimComplete(c *compound) proto.Status {
	oneFS := c.d.Bool()
	if c.d.Err() != nil {
		return proto.ErrBadXDR
	}
	if oneFS {
		return proto.OK
	}
	if st := c.recordClient(); st != proto.OK {
		return st
	}
	c.x.awaitNotice(c.client)
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	if c.client.reclaimed {
		return proto.ErrCompleteAlrdy
	}
	c.client.reclaimed = true
	c.x.maybeEndGrace()
	return proto.OK
}

// recordClient allows the client to reclaim after the next restart. Before its RECLAIM_COMPLETE it may still believe in
// locks that it has lost (RFC 8881 section 8.4.3).
func (c *compound) recordClient() proto.Status {
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	if c.x.owners[c.client.owner] != c.client { // it was fenced meanwhile
		return proto.ErrDeadSession
	}
	lsn, err := c.x.vol.AddClient(c.client.owner)
	c.waitFor(lsn)
	delete(c.x.reclaim, c.client.owner) // at once: those in it may be taken off the list
	return c.fail(err)
}

func opSecinfo(c *compound) proto.Status {
	name, st := c.name()
	if st != proto.OK {
		return st
	}
	if _, st = c.dirAttr(); st != proto.OK {
		return st
	}
	if _, _, err := c.x.vol.Lookup(c.cur, name); err != nil {
		return c.fail(err)
	}
	return c.secinfo()
}

func opSecinfoNoName(c *compound) proto.Status {
	if parent := c.d.U32() == 1; parent {
		if st := opLookupp(c); st != proto.OK {
			return st
		}
	}
	if c.cur == 0 {
		return proto.ErrNoFileHandle
	}
	return c.secinfo()
}

// secinfo lists AUTH_SYS and consumes the file handle (RFC 8881 section 18.29.3).
func (c *compound) secinfo() proto.Status {
	c.e.U32(1)
	c.e.U32(1)
	c.cur = 0
	return proto.OK
}
