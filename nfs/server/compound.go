package server

import (
	"errors"
	"syscall"

	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

// compound is the execution of one COMPOUND.
type compound struct {
	x    *export
	conn *conn
	cred rpc.Cred
	d    *xdr.Decoder
	e    *xdr.Encoder
	base int // where the COMPOUND's result starts in e

	size                int // of the request, in bytes
	maxReply, maxCached int // bytes, by the session
	ops, index          int
	cur, saved          store.Ino // 0: no current or saved file handle
	sid, ssid           proto.Stateid
	client              *client
	sess                *session
	slot                *slot
	lease               leaseHold
	origin              store.Origin
	replayed            bool // the reply is the cached one of the slot
	oldSession          bool // a retry of a request from before a restart, or of a client that has expired
	cache               bool
	solo                bool   // the request has only one operation
	wait                uint64 // LSN that must be durable before the reply
	fatal               error  // closes the connection
}

type handler func(*compound) proto.Status

var handlers map[uint32]handler

func init() {
	handlers = map[uint32]handler{
		proto.OpAccess: opAccess, proto.OpClose: opClose, proto.OpCommit: opCommit, proto.OpCreate: opCreate,
		proto.OpGetattr: opGetattr, proto.OpGetfh: opGetfh, proto.OpLink: opLink, proto.OpLock: opLock,
		proto.OpLockt: opLockt, proto.OpLocku: opLocku, proto.OpLookup: opLookup, proto.OpLookupp: opLookupp,
		proto.OpNverify: opNverify, proto.OpOpen: opOpen, proto.OpOpenDowngrade: opOpenDowngrade,
		proto.OpPutfh: opPutfh, proto.OpPutpubfh: opPutrootfh, proto.OpPutrootfh: opPutrootfh,
		proto.OpRead: opRead, proto.OpReaddir: opReaddir, proto.OpReadlink: opReadlink, proto.OpRemove: opRemove,
		proto.OpRename: opRename, proto.OpRestorefh: opRestorefh, proto.OpSavefh: opSavefh,
		proto.OpSecinfo: opSecinfo, proto.OpSetattr: opSetattr, proto.OpVerify: opVerify, proto.OpWrite: opWrite,
		proto.OpBackchannelCtl: opBackchannelCtl, proto.OpBindConnToSession: opBindConn,
		proto.OpExchangeID: opExchangeID, proto.OpCreateSession: opCreateSession,
		proto.OpDestroySession: opDestroySession, proto.OpFreeStateid: opFreeStateid,
		proto.OpSecinfoNoName: opSecinfoNoName, proto.OpSequence: opSequence, proto.OpTestStateid: opTestStateid,
		proto.OpDestroyClientid: opDestroyClientid, proto.OpReclaimComplete: opReclaimComplete,
		proto.OpGetxattr: opGetxattr, proto.OpSetxattr: opSetxattr, proto.OpListxattrs: opListxattrs,
		proto.OpRemovexattr: opRemovexattr, proto.OpSeek: opSeek, proto.OpAllocate: opAllocate, proto.OpDeallocate: opDeallocate,
	}
}

// sessionless operations are allowed without SEQUENCE (RFC 8881 section 2.10.6.1).
var sessionless = map[uint32]bool{proto.OpExchangeID: true, proto.OpCreateSession: true, proto.OpDestroySession: true,
	proto.OpBindConnToSession: true, proto.OpDestroyClientid: true}

// inOldSession operations may run in a retry whose session has ended: they either change
// nothing or were recorded with the request.
var inOldSession = map[uint32]bool{proto.OpPutfh: true, proto.OpPutrootfh: true, proto.OpSavefh: true,
	proto.OpRestorefh: true, proto.OpLookup: true, proto.OpGetfh: true, proto.OpGetattr: true, proto.OpAccess: true,
	proto.OpCreate: true, proto.OpOpen: true, proto.OpRemove: true, proto.OpRename: true, proto.OpLink: true, proto.OpSetattr: true,
	proto.OpWrite: true, proto.OpSetxattr: true, proto.OpRemovexattr: true, proto.OpAllocate: true, proto.OpDeallocate: true}

// changing operations are not executed if their result might not fit into the reply.
var changing = map[uint32]bool{proto.OpClose: true, proto.OpCreate: true, proto.OpLink: true, proto.OpLock: true,
	proto.OpLocku: true, proto.OpOpen: true, proto.OpOpenDowngrade: true, proto.OpRemove: true, proto.OpRename: true,
	proto.OpSetattr: true, proto.OpWrite: true, proto.OpSetxattr: true, proto.OpRemovexattr: true,
	proto.OpAllocate: true, proto.OpDeallocate: true}

// changeResult is the maximum size of the result of a changing operation.
const changeResult = 80

// compound decodes, executes and encodes one COMPOUND of a request with size bytes. The caller releases the lease.
func (cn *conn) compound(call rpc.Call, size int, d *xdr.Decoder, e *xdr.Encoder) (leaseHold, error) {
	c := &compound{x: cn.x, conn: cn, cred: call.Cred, d: d, e: e, base: e.Len(), size: size,
		maxReply: rpc.MaxRecord, maxCached: rpc.MaxRecord}
	if cn.x.vo.AllSquash {
		c.cred = rpc.Cred{UID: cn.x.vo.UID, GID: cn.x.vo.GID}
	}
	tag := d.Opaque(proto.MaxTag)
	minor := d.U32()
	c.ops = d.Count(1<<16, 4)
	if d.Err() != nil {
		return leaseHold{}, d.Err()
	}
	e.U32(0)
	e.Opaque(tag)
	count := e.Len()
	e.U32(0)
	c.solo = c.ops == 1
	st := proto.OK
	switch {
	case minor != proto.MinorVersion1 && minor != proto.MinorVersion2:
		st = proto.ErrMinorVers
	default:
		st = c.run(count)
	}
	if c.replayed {
		return c.lease, nil
	}
	e.PutU32(c.base, uint32(st))
	return c.lease, c.finish()
}

func (c *compound) run(count int) (st proto.Status) {
	for c.index = 0; c.index < c.ops && st == proto.OK && c.fatal == nil; c.index++ {
		op := c.d.U32()
		if c.d.Err() != nil {
			op = proto.OpIllegal
		}
		st = c.one(op)
		if c.replayed {
			return st
		}
		c.e.PutU32(count, uint32(c.index+1))
	}
	return st
}

// one executes an operation and encodes its result.
func (c *compound) one(op uint32) proto.Status {
	h, st := c.check(op)
	if h == nil && st == proto.ErrOpIllegal {
		op = proto.OpIllegal
	}
	c.e.U32(op)
	at := c.e.Len()
	c.e.U32(0)
	if st == proto.OK {
		st = h(c)
		if c.replayed {
			return st
		}
		if c.d.Err() != nil && st == proto.OK {
			st = proto.ErrBadXDR
		}
	}
	if st == proto.OK && c.room() < 0 {
		st = proto.ErrRepTooBig
	}
	if st != proto.OK && op != proto.OpSetattr && st != proto.ErrDenied {
		c.e.B = c.e.B[:at+4] // only the status, no body
	}
	if st != proto.OK && op == proto.OpSetattr {
		c.e.B = c.e.B[:at+4]
		c.e.U32(0) // attrsset is present even after an error
	}
	c.e.PutU32(at, uint32(st))
	return st
}

// check returns the handler of an operation, or the status if it is not allowed here.
func (c *compound) check(op uint32) (handler, proto.Status) {
	h := handlers[op]
	switch {
	case h == nil && op > 2 && op <= proto.OpLast42:
		return nil, proto.ErrNotSupp
	case h == nil:
		return nil, proto.ErrOpIllegal
	case op == proto.OpSequence && c.index > 0:
		return nil, proto.ErrSequencePos
	case c.index == 0 && op != proto.OpSequence && !sessionless[op]:
		return nil, proto.ErrOpNotInSession
	case c.index == 0 && op != proto.OpSequence && !c.solo:
		return nil, proto.ErrNotOnlyOp
	case c.index >= proto.MaxOps:
		return nil, proto.ErrTooManyOps
	case c.oldSession && c.index > 0 && !c.repeatable(op):
		return nil, proto.ErrDelay
	case c.index > 0 && (c.early(op) || !c.admitted()):
		return nil, proto.ErrDelay
	case changing[op]:
		return h, c.fits(changeResult)
	}
	return h, proto.OK
}

// repeatable reports whether an operation may run in an old session. A change that was not made needs a new one.
func (c *compound) repeatable(op uint32) bool {
	_, done := c.x.vol.Done(c.currentOrigin())
	return inOldSession[op] && (done || !changing[op])
}

// room is how many bytes the reply may still grow.
func (c *compound) room() int { return c.maxReply - (c.e.Len() - rpc.MarkLen) }

// fits returns an error if the reply would be too long with n more bytes. The limit for replies that
// the client wants to be cached does not apply to reads: our client asks that for all its requests,
// and may repeat a read.
func (c *compound) fits(n int) proto.Status {
	switch room := c.room() - n; {
	case room < 0:
		return proto.ErrRepTooBig
	case c.cache && room < c.maxReply-c.maxCached:
		return proto.ErrRepTooBigCache
	}
	return proto.OK
}

// finish waits for durability, then caches the reply for retries.
func (c *compound) finish() error {
	err := c.fatal
	if err == nil {
		err = c.x.vol.Wait(c.wait)
	}
	if err == nil {
		err = c.x.vol.FlushLarge()
	}
	if c.slot == nil {
		return err
	}
	c.x.mu.Lock()
	defer c.x.mu.Unlock()
	c.slot.busy = false
	if rep := c.e.B[c.base:]; err == nil && len(rep) <= maxCachedRep {
		c.slot.reply = append([]byte(nil), rep...)
	}
	return err
}

// waitFor makes the reply wait for an LSN.
func (c *compound) waitFor(lsn uint64) { c.wait = max(c.wait, lsn) }

// fail converts a store error to a status. If the volume has stopped it closes the connection, so
// that a hard mount waits instead of returning errors to applications.
func (c *compound) fail(err error) proto.Status {
	st, fatal := statusOf(err)
	if fatal != nil {
		c.fatal = fatal
	}
	return st
}

// statusOf converts a store error. It returns an error that is fatal for the connection unchanged.
func statusOf(err error) (st proto.Status, fatal error) {
	var errno syscall.Errno
	switch {
	case err == nil:
		return proto.OK, nil
	case errors.As(err, &errno) && !errors.Is(err, store.ErrFailed):
		return proto.FromErrno(errno), nil
	}
	return proto.ErrServerFault, err
}

// currentOrigin identifies the current operation, to recognize retries after a restart.
func (c *compound) currentOrigin() store.Origin {
	o := c.origin
	o.Index = uint32(c.index)
	return o
}

// attr returns the current file's attributes.
func (c *compound) attr() (store.Attr, proto.Status) {
	if c.cur == 0 {
		return store.Attr{}, proto.ErrNoFileHandle
	}
	a, err := c.x.vol.Attr(c.cur)
	c.waitFor(a.Settled)
	return a, c.fail(err)
}

// dirAttr is attr for operations that need a directory.
func (c *compound) dirAttr() (store.Attr, proto.Status) {
	a, st := c.attr()
	switch {
	case st != proto.OK:
		return a, st
	case a.Kind == proto.Lnk:
		return a, proto.ErrSymlink
	case a.Kind != proto.Dir:
		return a, proto.ErrNotDir
	}
	return a, proto.OK
}
