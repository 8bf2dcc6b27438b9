package server

import (
	"slices"
	"time"

	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// Limits of one client's state, which limit the server's memory.
const (
	maxSessions   = 16
	maxSlots      = 64
	maxOpens      = 1 << 18 // above proto.MaxDelegatedFiles: a host must be able to return a volume
	maxLockOwners = 1 << 16
	maxCachedRep  = 8 << 10 // bytes of a cached reply; only READ and READDIR are larger
	minMessage    = 128     // bytes of a request or reply that has nothing but SEQUENCE
)

// client is one incarnation of a client owner. Guarded by export.mu, like all state below.
type client struct {
	id        uint64
	owner     string // co_ownerid
	verf      [8]byte
	peer      string
	uid       uint32 // that sent EXCHANGE_ID: its principal
	confirmed bool
	csSeq     uint32 // of the last CREATE_SESSION
	csReply   []byte
	sessions  map[proto.SessionID]*session
	opens     map[uint64]*openState
	locks     map[uint64]*lockState
	began     time.Time
	seen      time.Time
	waiting   int    // its requests without a reply
	excused   period // the last silence of the server in which it has become overdue
	down      bool   // its lease has ended early, see EndLeases
	reclaimed bool   // sent RECLAIM_COMPLETE
	late      bool   // could not reclaim a file

	dataVersion proto.DataVersion // it gets a new number for one that is 0
}

type session struct {
	id     proto.SessionID
	c      *client
	slots  []slot
	limits proto.Channel
}

// slot provides exactly-once execution for one request at a time.
type slot struct {
	seq   uint32
	busy  bool
	reply []byte // of the request with number seq; nil if it was too large to cache
}

type openState struct {
	id           uint64
	seq          uint32
	c            *client
	owner        string
	ino          store.Ino
	access, deny uint32
}

type lockState struct {
	id    uint64
	seq   uint32
	c     *client
	owner string
	ino   store.Ino
	open  *openState
	set   lockrange.Set
}

// fileState contains the opens and locks of one inode.
type fileState struct {
	opens []*openState
	locks []*lockState
	queue lockQueue
}

func (x *export) file(ino store.Ino) *fileState {
	f := x.files[ino]
	if f == nil {
		f = &fileState{}
		x.files[ino] = f
	}
	return f
}

func remove[T comparable](s []T, v T) []T {
	for i := range s {
		if s[i] == v {
			return append(s[:i:i], s[i+1:]...)
		}
	}
	return s
}

func (x *export) stateid(id uint64, seq uint32) proto.Stateid {
	s := proto.Stateid{Seq: seq}
	putU32(s.Other[0:], x.bootTag)
	putU32(s.Other[4:], uint32(id>>32))
	putU32(s.Other[8:], uint32(id))
	return s
}

func putU32(b []byte, v uint32) {
	b[0], b[1], b[2], b[3] = byte(v>>24), byte(v>>16), byte(v>>8), byte(v)
}

func getU32(b []byte) uint32 {
	return uint32(b[0])<<24 | uint32(b[1])<<16 | uint32(b[2])<<8 | uint32(b[3])
}

// find returns the open or lock state to which a stateid of client c refers.
func (x *export) find(c *client, s proto.Stateid) (o *openState, l *lockState, st proto.Status) {
	if getU32(s.Other[:]) != x.bootTag {
		if s.Other == proto.Anonymous.Other || s.Other == proto.Bypass.Other {
			return nil, nil, proto.ErrBadStateid
		}
		return nil, nil, proto.ErrStaleStateid
	}
	id := uint64(getU32(s.Other[4:]))<<32 | uint64(getU32(s.Other[8:]))
	var seq uint32
	if o = c.opens[id]; o != nil {
		seq = o.seq
	} else if l = c.locks[id]; l != nil {
		o, seq = l.open, l.seq
	} else {
		return nil, nil, proto.ErrBadStateid
	}
	switch {
	case s.Seq == 0 || s.Seq == seq:
		return o, l, proto.OK
	case int32(s.Seq-seq) < 0: // the numbers wrap
		return nil, nil, proto.ErrOldStateid
	}
	return nil, nil, proto.ErrBadStateid
}

// nextSeq returns the sequence number of a stateid after a change. It skips 0, which stands for the current one
// (RFC 8881 section 8.2.2).
func nextSeq(seq uint32) uint32 { return max(seq+1, 1) }

// find returns the state to which a stateid of the request refers. Called with export.mu held.
func (c *compound) find(s proto.Stateid) (*openState, *lockState, proto.Status) {
	if s == proto.Current {
		s = c.sid
	}
	return c.x.find(c.client, s)
}

// dropLock removes a lock owner's state on a file.
func (x *export) dropLock(l *lockState) {
	delete(l.c.locks, l.id)
	f := x.file(l.ino)
	f.locks = remove(f.locks, l)
}

// dropOpen removes an open and the locks created through it. The caller unpins the inode.
func (x *export) dropOpen(o *openState) {
	delete(o.c.opens, o.id)
	f := x.file(o.ino)
	for _, l := range append([]*lockState(nil), f.locks...) {
		if l.open == o {
			x.dropLock(l)
		}
	}
	if f.opens = remove(f.opens, o); len(f.opens) == 0 && len(f.locks) == 0 {
		delete(x.files, o.ino)
	}
}

// busy reports whether a client has state: it may not disappear.
func (c *client) busy() bool { return len(c.sessions) > 0 || len(c.opens) > 0 }

// draining reports whether a request of a dropped client still runs. It may write under a lock that is free now, so nobody
// gets one meanwhile. Called with mu held.
func (x *export) draining() bool {
	x.dropped = slices.DeleteFunc(x.dropped, func(s *session) bool {
		return !slices.ContainsFunc(s.slots, func(sl slot) bool { return sl.busy })
	})
	return len(x.dropped) > 0
}

// dropClient removes a client with all its state, in memory. Called with mu held.
func (x *export) dropClient(c *client) {
	if d := x.delegation.Load(); d != nil && d.c == c {
		x.endDelegation(d, true)
	}
	for _, o := range c.opens {
		x.dropOpen(o)
		x.vol.Unpin(o.ino)
	}
	for id, s := range c.sessions {
		delete(x.sessions, id)
		if len(x.oldSess) < maxOldSessions {
			x.oldSess[id] = x.o.Now() // a host that was cut off repeats the requests whose replies it lacks
		} else {
			x.vol.Forget(id)
		}
		x.dropped = append(x.dropped, s)
	}
	x.draining() // forgets those that are idle
	delete(x.clients, c.id)
	if x.owners[c.owner] == c {
		delete(x.owners, c.owner)
	}
}
