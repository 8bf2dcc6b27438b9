package client

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// openState is one open on the server. Each has a separate owner, so that a late CLOSE never
// affects a newer open of the same file.
type openState struct {
	owner string
	fh    []byte
	sid   proto.Stateid // written with the gate held
	late  bool          // reopened after the grace period: locks cannot be reclaimed
	lost  atomic.Bool   // the file does not exist on the server any more

	closing atomic.Bool // CLOSE was sent: another client may have its locks before the reply is here
}

// File is an open file, shared by all openers on this host. Safe for concurrent use.
type File struct {
	c      *Client
	fileid uint64
	fh     []byte

	committing chan struct{} // has an element during a COMMIT
	waiters    lockWaiters

	life  chan struct{} // has an element during OPEN and CLOSE
	users int           // references to the struct; guarded by Client.smu
	refs  int           // openers; guarded by life

	mu      sync.Mutex // guards the fields below; after Client.smu; never held during a request
	open    *openState
	locks   map[string]*heldLocks // by owner
	pending []*pendingWrite
	failed  map[string]*loss         // owners to whom lost data has not been reported yet
	killed  map[string]chan struct{} // owners whose locks are uncertain, see Release; closed when they are released
	leaving map[chan struct{}]string // running calls of Leave, with their owners
	left    atomic.Uint64            // how many have ended; it may be read without mu
	turns   map[string]*turn         // owners that change their locks on the server now
	spoiled bool                     // data of anybody is lost, and that has not been reported yet
	losses  uint64                   // how often that has happened
	cause   syscall.Errno            // of the last one

	// Guarded by the mu of the delegation.
	written bool   // the server may not have executed the last write
	last    uint32 // its number
	habit   habit
	name    string // with which it was created; may be empty
}

type heldLocks struct {
	sid  proto.Stateid
	set  lockrange.Set
	lost bool // released by the server: the owner gets EIO until it has unlocked all
	// unlocked is the range of a LOCKU that was sent after the last lock; nil: there is none. Another client may have
	// that range before the reply is here, so it is not reclaimed.
	unlocked *lockrange.Range
}

func (l *heldLocks) add(r lockrange.Range) {
	l.unlocked = nil
	l.set.Lock(r)
}

// pendingWrite is uncommitted data, which a restart of the server may lose. Guarded by File.mu.
type pendingWrite struct {
	no     uint64 // see Client.written
	off    uint64
	data   []byte // nil when it is not pending any more
	verf   [8]byte
	origin store.Origin // of the request that has sent it last; none while it has to be sent again
	owners []string     // of the locks under which it was written
	loss   *loss        // if it was dropped with one of them
}

func (c *Client) newOwner() string {
	c.smu.Lock()
	defer c.smu.Unlock()
	c.nextOwn++
	return fmt.Sprintf("open-%d", c.nextOwn)
}

func (c *Client) file(fileid uint64, fh []byte) *File {
	c.smu.Lock()
	defer c.smu.Unlock()
	f := c.files[fileid]
	if f == nil {
		f = &File{c: c, fileid: fileid, fh: fh, locks: map[string]*heldLocks{}, failed: map[string]*loss{}, killed: map[string]chan struct{}{},
			leaving: map[chan struct{}]string{}, turns: map[string]*turn{}, committing: make(chan struct{}, 1), life: make(chan struct{}, 1)}
		c.files[fileid] = f
		if c.unsaved.remove(store.Ino(fileid)) {
			f.spoil(syscall.EIO)
		}
	}
	f.users++
	return f
}

// lockedFile is file with life held. It has the errors of acquire.
func (c *Client) lockedFile(by Caller, fileid uint64, fh []byte) (*File, error) {
	f := c.file(fileid, fh)
	if err := c.acquire(by, f.life); err != nil {
		c.drop(f)
		return nil, err
	}
	return f, nil
}

func (c *Client) drop(f *File) {
	c.smu.Lock()
	defer c.smu.Unlock()
	if f.users--; f.users > 0 {
		return
	}
	delete(c.files, f.fileid)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.spoiled {
		c.unsaved.add(store.Ino(f.fileid))
	}
}

// encode appends an OPEN by file handle, for reading and writing.
func (s *openState) encode(o *ops, clientID uint64, claim uint32) {
	o.putfh(s.fh)
	o.op(proto.OpOpen)
	s.encodeHead(o, clientID)
	o.e.U32(0)
	o.e.U32(claim)
	if claim == proto.ClaimPrevious {
		o.e.U32(0)
	}
}

func (s *openState) encodeHead(o *ops, clientID uint64) {
	o.e.U32(0)
	o.e.U32(proto.AccessBoth)
	o.e.U32(0)
	o.e.U64(clientID)
	o.e.String(s.owner)
}

// note decodes the results of PUTFH and OPEN and records the stateid.
func (s *openState) note(r *results) error {
	if err := r.putfh(); err != nil {
		return err
	}
	if err := r.next(proto.OpOpen); err != nil {
		return err
	}
	sid := proto.DecodeStateid(r.d)
	r.changeInfo()
	r.d.U32()
	proto.DecodeBitmap(r.d)
	if d := r.d.U32(); d != 0 {
		return proto.ErrServerFault
	}
	if r.d.Err() == nil {
		sid.Seq = 0 // 0 means the newest: requests of several openers may arrive in any order
		s.sid = sid
	}
	return r.d.Err()
}

func (c *Client) remember(s *openState) {
	c.smu.Lock()
	c.opens[s] = true
	c.smu.Unlock()
}

func (c *Client) forget(s *openState) {
	c.smu.Lock()
	delete(c.opens, s)
	c.smu.Unlock()
}

// open opens a file by handle. Every Open needs one Close.
func (c *Client) open(by Caller, fh []byte, fileid uint64) (*File, error) {
	f, err := c.lockedFile(by, fileid, fh)
	if err != nil {
		return nil, err
	}
	defer func() { <-f.life }()
	if f.refs == 0 || f.open.lost.Load() {
		s := &openState{owner: c.newOwner(), fh: fh}
		if err := c.openState(by, s); err != nil {
			c.drop(f)
			return nil, c.abandon(s, err)
		}
		f.setOpen(s)
	}
	f.refs++
	return f, nil
}

// openState sends OPEN by file handle.
func (c *Client) openState(by Caller, s *openState) error {
	return c.do(by, request{func(o *ops) { s.encode(o, c.clientID, proto.ClaimFH) }, func(r *results) error {
		err := s.note(r)
		if err == nil {
			c.remember(s)
		}
		return err
	}})
}

// setOpen is called with life held.
func (f *File) setOpen(s *openState) {
	f.mu.Lock()
	old := f.open
	f.open = s
	f.mu.Unlock()
	if old != nil {
		f.c.forget(old)
	}
}

// create opens dir/name and creates it if it does not exist. With excl it must not exist; verf,
// different for every call, ensures that also for retries. A size of zero in set truncates an
// existing file.
func (c *Client) create(by Caller, dir []byte, name string, set proto.SetAttr, excl bool, verf [8]byte) (*File, proto.Attr, error) {
	s := &openState{owner: c.newOwner()}
	var a proto.Attr
	err := c.do(by, request{func(o *ops) {
		o.putfh(dir)
		o.op(proto.OpOpen)
		o.changes = true
		s.encodeHead(o, c.clientID)
		o.e.U32(1)
		if excl {
			o.e.U32(proto.Exclusive1)
			o.e.Fixed(verf[:])
		} else {
			o.e.U32(proto.Unchecked)
		}
		set.Encode(&o.e)
		o.e.U32(proto.ClaimNull)
		o.e.String(name)
		o.getattr(proto.FileAttrs)
	}, func(r *results) (err error) {
		if err = s.note(r); err != nil {
			return err
		}
		if a, err = r.attr(); err == nil {
			s.fh = a.FH
			c.remember(s)
		}
		return err
	}})
	if err != nil {
		return nil, proto.Attr{}, c.abandon(s, err)
	}
	f, err := c.lockedFile(by, a.Fileid, a.FH)
	if err != nil {
		return nil, proto.Attr{}, c.abandon(s, err)
	}
	defer func() { <-f.life }()
	if f.refs == 0 || f.open.lost.Load() {
		f.setOpen(s)
	} else {
		c.closeState(by, s)
	}
	f.refs++
	return f, a, nil
}

// closeState sends CLOSE. The state is removed even after an error, in the background if the caller is killed.
func (c *Client) closeState(by Caller, s *openState) error {
	err := c.do(by, request{func(o *ops) {
		s.closing.Store(true)
		o.putfh(s.fh)
		o.op(proto.OpClose)
		o.e.U32(0)
		s.sid.Encode(&o.e)
	}, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		err := r.next(proto.OpClose)
		if err == nil {
			c.forget(s)
		}
		return err
	}})
	if err != syscall.EINTR {
		c.forget(s)
	}
	if err == proto.ErrStale { // an earlier try has freed the removed file, and its reply was lost in a restart
		return nil
	}
	return c.abandon(s, err)
}

// abandon returns err. If that says that the caller was killed, it closes an open that the server may have, or still
// grant. Otherwise the file would keep its space after a removal, for as long as the volume is mounted.
func (c *Client) abandon(s *openState, err error) error {
	if err != syscall.EINTR {
		return err
	}
	c.wg.Go(func() {
		c.awaitRunning()
		c.smu.Lock()
		open := c.opens[s]
		c.smu.Unlock()
		if open {
			_ = c.closeState(Caller{}, s) // fails if the server does not have it, or the client was closed
		}
	})
	return err
}

// close reverts one Open or Create; the last one commits and closes.
func (f *File) close(by Caller) error {
	f.life <- struct{}{}
	defer func() { <-f.life }()
	defer f.c.drop(f)
	if f.refs--; f.refs > 0 {
		return nil
	}
	err := f.fsync(by)
	cerr := f.c.closeState(by, f.open)
	f.mu.Lock()
	f.open = nil
	f.forgetOwners()
	f.dropPending(f.pending...)
	f.mu.Unlock()
	if err == nil {
		err = cerr
	}
	return err
}

// state returns the current open, or EIO if the caller must not use it any more.
func (f *File) state(by Caller) (*openState, error) {
	f.mu.Lock()
	s := f.open
	f.mu.Unlock()
	switch {
	case s == nil:
		return nil, syscall.EBADF
	case s.lost.Load() || f.lost(by):
		return nil, syscall.EIO
	}
	return s, nil
}

// lost reports whether the caller has lost a lock that it has not released yet. Data that it read
// under the lock may have changed, and its writes could overwrite those of the next holder.
func (f *File) lost(by Caller) bool {
	if by.Holds != nil && slices.ContainsFunc(f.lostOwners(), by.Holds) {
		return true
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(by.Owners, func(owner string) bool { return f.locks[owner] != nil && f.locks[owner].lost })
}

// lostOwners returns those who have lost a lock that they have not released yet.
func (f *File) lostOwners() (owners []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for owner, l := range f.locks {
		if l.lost {
			owners = append(owners, owner)
		}
	}
	return owners
}

// markLost records that the server has released an owner's locks. The owner's uncommitted data is
// not sent again, because another client may have written there meanwhile.
func (f *File) markLost(owner string, l *heldLocks) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l.lost = true
	data := &loss{}
	for _, w := range slices.Clone(f.pending) {
		if slices.Contains(w.owners, owner) {
			f.dropPending(w)
			w.loss = data
			for _, o := range w.owners {
				f.failed[o] = data
			}
		}
	}
}

// loss is that of the data which was written under one lock. Guarded by File.mu.
type loss struct{ settled bool } // one of the owners of its writes has heard of it, or the server has them after all

// passOn is called when an owner cannot hear of its lost data any more. Unless that is settled, it counts as data of anybody.
// Called with mu held.
func (f *File) passOn(owner string) {
	if data := f.failed[owner]; data != nil && !data.settled {
		data.settled = true
		f.spoil(syscall.EIO)
	}
	delete(f.failed, owner)
}

// forgetOwners is called at the last close, with mu held.
func (f *File) forgetOwners() {
	for owner := range f.failed {
		f.passOn(owner)
	}
	f.locks = map[string]*heldLocks{}
}

// dropPending forgets writes, if that has not happened yet. Called with mu held.
func (f *File) dropPending(writes ...*pendingWrite) {
	for _, w := range writes {
		f.c.pending.Add(-int64(len(w.data)))
		w.data = nil
	}
	f.pending = slices.DeleteFunc(f.pending, func(w *pendingWrite) bool { return w.data == nil })
}

// discard drops writes that are lost, unless they have been committed.
func (f *File) discard(writes ...*pendingWrite) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if slices.ContainsFunc(writes, func(w *pendingWrite) bool { return w.data != nil }) {
		f.dropPending(writes...)
		f.spoil(syscall.EIO)
	}
}

// An Opener is one open(2) of a File. As with a local disk, each one hears by its next fsync that data of the file was lost,
// whoever has heard of it before.
type Opener struct{ heard, opened uint64 } // File.losses at its last fsync, and when it was opened; guarded by File.mu

// Bystander never hears of lost data, and leaves that to others. It is for the close of a file that was only read.
var Bystander = new(Opener)

// Opener returns a new one. It hears of earlier losses only by an fsync, and only if nobody has yet.
func (f *File) Opener() *Opener {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.spoiled {
		return &Opener{opened: f.losses}
	}
	return &Opener{heard: f.losses, opened: f.losses}
}

// spoil records that data of anybody is lost, and the error for that. Called with mu held.
func (f *File) spoil(cause syscall.Errno) {
	f.spoiled, f.cause = true, cause
	f.losses++
}

// Losses returns how often data was lost whose write had succeeded.
func (f *File) Losses() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.losses
}

// hears reports whether an opener has to hear of that. Only an fsync settles it: a close may be that of a child process,
// which has inherited the file and ignores the result. Called with mu held.
func (f *File) hears(o *Opener, syncs bool) (news bool) {
	if o == nil {
		news, f.spoiled = f.spoiled, false
		return news
	}
	if !syncs {
		return max(o.heard, o.opened) != f.losses
	}
	news, o.heard, f.spoiled = o.heard != f.losses, f.losses, false
	return news
}

// failure returns an error if data of the caller is lost, for an fsync or a close.
func (f *File) failure(by Caller, syncs bool) (err error) {
	if by.Opener == Bystander {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hears(by.Opener, syncs) {
		err = f.cause
	}
	for _, owner := range by.Owners {
		if data := f.failed[owner]; data != nil {
			delete(f.failed, owner)
			data.settled, err = true, syscall.EIO
		}
	}
	return err
}
