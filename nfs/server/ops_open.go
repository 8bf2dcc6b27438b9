package server

import (
	"errors"
	"syscall"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// openArgs are the arguments of OPEN (RFC 8881 section 18.16).
type openArgs struct {
	access, deny uint32
	want         uint32 // which delegation
	owner        string
	create       bool
	how          uint32
	verf         [8]byte
	set          proto.SetAttr
	claim        uint32
	name         string
}

func (c *compound) decodeOpen() (a openArgs, st proto.Status) {
	d := c.d
	d.U32()
	access := d.U32()
	a.access, a.want, a.deny = access&proto.AccessMask, access&proto.WantMask, d.U32()
	d.U64()
	a.owner = d.String(proto.MaxOwner)
	switch d.U32() {
	case 0:
	case 1:
		a.create = true
		a.how = d.U32()
		if a.how == proto.Exclusive || a.how == proto.Exclusive1 {
			copy(a.verf[:], d.Fixed(8))
		}
		if a.how != proto.Exclusive {
			a.set, st = proto.DecodeSetAttr(d)
		}
	default:
		d.Fail(proto.ErrBadXDR)
	}
	a.claim = d.U32()
	switch a.claim {
	case proto.ClaimNull:
		var st2 proto.Status
		a.name, st2 = c.name()
		st = max(st, st2)
	case proto.ClaimPrevious:
		d.U32()
	case proto.ClaimFH:
	default:
		return a, proto.ErrNotSupp // there are no delegations
	}
	switch {
	case d.Err() != nil:
		return a, proto.ErrBadXDR
	case a.access == 0 || a.deny > 3 || a.how > proto.Exclusive1:
		return a, proto.ErrInval
	}
	return a, st
}

func opOpen(c *compound) proto.Status {
	a, st := c.decodeOpen()
	if st != proto.OK {
		return st
	}
	if c.oldSession {
		return c.openAgain(a)
	}
	if st := c.mayClaim(a); st != proto.OK {
		return st
	}
	before := uint64(0)
	file, created := store.Attr{}, false
	if a.claim == proto.ClaimNull {
		d, st := c.dirAttr()
		if st != proto.OK {
			return st
		}
		before = d.Change
		if file, created, st = c.openName(d, a); st != proto.OK {
			return st
		}
	} else if file, st = c.attr(); st != proto.OK {
		return st
	}
	switch {
	case file.Kind == proto.Dir:
		return proto.ErrIsDir
	case file.Kind == proto.Lnk:
		return proto.ErrSymlink
	case file.Kind != proto.Reg:
		// Linux takes the ErrWrongType of RFC 8881 for EIO (findings/nfs-pipe-open-fails.sh), and with O_NOFOLLOW the
		// ErrSymlink of RFC 7530 for ELOOP. After this one it opens a pipe by itself.
		return proto.ErrNotDir
	}
	allowed := (a.claim == proto.ClaimPrevious || c.mayOpen(file, a.access)) && (!a.truncates() || c.mayOpen(file, proto.AccessWrite))
	if !allowed && !created && !c.mayHaveCreated(file, a) {
		return proto.ErrAccess
	}
	sid, st := c.x.open(c.client, file.Ino, a)
	if st != proto.OK {
		return st
	}
	if st := c.truncateOnOpen(file, a, created); st != proto.OK {
		return st
	}
	after := before
	if created || a.truncates() { // Linux takes a change for a creation, and then does not check permissions or truncate
		after = max(before, c.wait)
	}
	return c.opened(a, file.Ino, sid, before, after)
}

// openAgain answers the retry of an OPEN that has created or truncated a file in a session that has ended. The stateid is as
// invalid as that of the lost reply, and the client reclaims the open like all its others. If the file is gone, the client
// asks again in a new session: it could only get errors otherwise.
func (c *compound) openAgain(a openArgs) proto.Status {
	ino, _ := c.x.vol.Done(c.currentOrigin())
	file, err := c.x.vol.Attr(ino)
	if errors.Is(err, syscall.ESTALE) {
		return proto.ErrDelay
	}
	if c.waitFor(file.Settled); err != nil {
		return c.fail(err)
	}
	return c.opened(a, ino, c.x.stateid(0, 1), 0, file.Change) // if the directory seems unchanged, Linux truncates the file itself
}

// opened encodes the result of an OPEN, and makes its file the current one. before and after are the directory's change attribute.
func (c *compound) opened(a openArgs, ino store.Ino, sid proto.Stateid, before, after uint64) proto.Status {
	sid.Encode(c.e)
	c.changeInfo(before, after)
	c.e.U32(proto.ResultLocktypePosix | proto.ResultPreserveUnlink)
	if a.how >= proto.Exclusive {
		a.set.Mask.Set(proto.AttrAtime) // see repeats
	}
	a.set.Mask.Encode(c.e)
	c.noDelegation(a.want)
	c.cur, c.sid = ino, sid
	return proto.OK
}

// noDelegation encodes that there is none, and why, if the client has said whether it wants one.
func (c *compound) noDelegation(want uint32) {
	switch want {
	case 0:
		c.e.U32(0) // OPEN_DELEGATE_NONE
	case proto.WantNone:
		c.e.U32(3) // OPEN_DELEGATE_NONE_EXT
		c.e.U32(0) // WND4_NOT_WANTED
	default:
		c.e.U32(3)
		c.e.U32(2) // WND4_RESOURCE
		c.e.Bool(false)
	}
}

// mayClaim allows reclaims only during the grace period, and other opens only after it is over or relaxed, and after the
// client's RECLAIM_COMPLETE. Our FUSE client opens the files that it could not reclaim before that.
func (c *compound) mayClaim(a openArgs) proto.Status {
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	if a.claim == proto.ClaimPrevious {
		return c.x.mayReclaim(c.client, c.cur)
	}
	if c.x.strictGrace() || !c.client.reclaimed && !c.client.late {
		return proto.ErrGrace
	}
	return proto.OK
}

func (c *compound) mayOpen(f store.Attr, access uint32) bool {
	var want uint32
	if access&proto.AccessWrite != 0 {
		want |= 2
	}
	if access&proto.AccessRead != 0 {
		want |= 4
	}
	return c.may(f, want) || want == 4 && c.may(f, 1) // reading is necessary to execute
}

// mayHaveCreated reports whether a file looks as if the same OPEN had created it, and a restart of the server had lost the reply.
// Its creator may write to it whatever its mode is. That is for retries in a new session, which openAgain does not get.
func (c *compound) mayHaveCreated(f store.Attr, a openArgs) bool {
	return a.create && c.cred.UID == f.UID && f.Size == 0 && a.set.Mask.Has(proto.AttrMode) && a.set.Mode == f.Mode
}

// openName looks the name up, or creates the file.
func (c *compound) openName(d store.Attr, a openArgs) (f store.Attr, created bool, st proto.Status) {
	if !c.may(d, 1) {
		return f, false, proto.ErrAccess
	}
	if !a.create {
		f, settled, err := c.x.vol.Lookup(d.Ino, a.name)
		c.waitFor(max(settled, f.Settled))
		return f, false, c.fail(err)
	}
	r := store.Record{Kind: proto.Reg, Set: c.ownerOf(a.set), Verf: a.verf, Origin: c.currentOrigin()}
	if !r.Set.Mask.Has(proto.AttrMode) {
		r.Set.Mode = 0o600 // EXCLUSIVE4: until the client's SETATTR
	}
	f, settled, err := c.x.vol.Lookup(d.Ino, a.name)
	if errors.Is(err, syscall.ENOENT) {
		if !c.may(d, 3) {
			return f, false, proto.ErrAccess
		}
		defer c.awaitLeases(changeOf{in: d})()
		f, settled, err = c.x.vol.Create(d.Ino, a.name, r)
		if err == nil {
			c.waitFor(settled)
			return f, true, proto.OK
		}
		if errors.Is(err, syscall.EEXIST) { // created by another request meanwhile
			f, settled, err = c.x.vol.Lookup(d.Ino, a.name)
		}
	}
	c.waitFor(max(settled, f.Settled))
	switch {
	case err != nil:
		return f, false, c.fail(err)
	case a.how == proto.Guarded:
		return f, false, proto.ErrExist
	case a.how >= proto.Exclusive && !a.repeats(f):
		return f, false, proto.ErrExist
	}
	return f, a.how >= proto.Exclusive, proto.OK // a repeated exclusive create
}

// repeats reports whether an exclusive create is the one that has made the file. Linux has one verifier for all that a thread
// creates in a tick of its clock. So the reply says that the access time holds the verifier: the client then sets that
// time before open(2) returns (RFC 8881 section 18.16.3), and the verifier counts no more.
func (a openArgs) repeats(f store.Attr) bool {
	return f.Kind == proto.Reg && f.Verf == a.verf && (f.Atime == f.Btime || a.set.Mask.Has(proto.AttrAtimeSet))
}

// truncates reports whether the request sets the size of an existing file to zero (UNCHECKED4, RFC
// 8881 section 18.16.3).
func (a openArgs) truncates() bool {
	return a.create && a.how == proto.Unchecked && a.set.Mask.Has(proto.AttrSize) && a.set.Size == 0
}

// truncateOnOpen truncates an existing file if the request says so.
func (c *compound) truncateOnOpen(f store.Attr, a openArgs, created bool) proto.Status {
	if created || !a.truncates() {
		return proto.OK
	}
	defer c.changedData(f.Ino)
	lsn, err := c.x.vol.SetAttr(f.Ino, c.withoutSetuid(f, proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}), c.currentOrigin())
	c.waitFor(lsn)
	return c.fail(err)
}

// open records the open, or adds its access to that which the owner has already.
func (x *export) open(cl *client, ino store.Ino, a openArgs) (sid proto.Stateid, st proto.Status) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.clients[cl.id] != cl {
		return sid, proto.ErrExpired
	}
	var mine *openState
	for _, o := range x.files[ino].openList() {
		if o.c == cl && o.owner == a.owner {
			mine = o
			continue
		}
		if o.access&a.deny != 0 || o.deny&a.access != 0 {
			if !x.leaseExpired(o.c, cl) {
				return sid, proto.ErrShareDenied
			}
			x.expire(o.c)
		}
	}
	if mine == nil {
		if len(cl.opens) >= maxOpens {
			return sid, proto.ErrDelay
		}
		if err := x.vol.Pin(ino); err != nil {
			return sid, proto.ErrStale
		}
		x.nextID++
		mine = &openState{id: x.nextID, c: cl, owner: a.owner, ino: ino}
		cl.opens[mine.id] = mine
		f := x.file(ino)
		f.opens = append(f.opens, mine)
	}
	if a.truncates() {
		x.take(ino)
	}
	mine.access |= a.access
	mine.deny |= a.deny
	mine.seq = nextSeq(mine.seq)
	return x.stateid(mine.id, mine.seq), proto.OK
}

// openOf returns the open of the current file to which a stateid refers. Called with mu held.
func (c *compound) openOf(s proto.Stateid) (*openState, proto.Status) {
	o, l, st := c.find(s)
	switch {
	case st != proto.OK:
		return nil, st
	case l != nil || o.ino != c.cur:
		return nil, proto.ErrBadStateid
	}
	return o, proto.OK
}

func opClose(c *compound) proto.Status {
	c.d.U32()
	s := proto.DecodeStateid(c.d)
	if c.cur == 0 {
		return proto.ErrNoFileHandle
	}
	c.x.mu.Lock()
	o, st := c.openOf(s)
	if st == proto.OK {
		c.x.dropOpen(o)
	}
	c.x.mu.Unlock()
	if st != proto.OK {
		return st
	}
	if err := c.x.vol.Unpin(o.ino); err != nil {
		return c.fail(err)
	}
	proto.Stateid{Seq: ^uint32(0)}.Encode(c.e)
	return proto.OK
}

func opOpenDowngrade(c *compound) proto.Status {
	s := proto.DecodeStateid(c.d)
	c.d.U32()
	access, deny := c.d.U32()&proto.AccessMask, c.d.U32()
	if c.cur == 0 {
		return proto.ErrNoFileHandle
	}
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	o, st := c.openOf(s)
	switch {
	case st != proto.OK:
		return st
	case access == 0 || access&^o.access != 0 || deny&^o.deny != 0:
		return proto.ErrInval
	}
	o.access, o.deny = access, deny
	o.seq = nextSeq(o.seq)
	c.sid = c.x.stateid(o.id, o.seq)
	c.sid.Encode(c.e)
	return proto.OK
}
