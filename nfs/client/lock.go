package client

import (
	"errors"
	"maps"
	"syscall"
	"time"

	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
)

const (
	lockPollMin = 2 * time.Millisecond
	lockPollMax = 100 * time.Millisecond
)

func lockKind(r lockrange.Range) uint32 {
	if r.Write {
		return proto.WriteLock
	}
	return proto.ReadLock
}

// encodeLock always contains the owner: the server knows whether it has a lock state already.
func (s *openState) encodeLock(o *ops, clientID uint64, owner string, r lockrange.Range, reclaim bool) {
	o.putfh(s.fh)
	o.op(proto.OpLock)
	o.e.U32(lockKind(r))
	o.e.Bool(reclaim)
	o.e.U64(r.Start)
	o.e.U64(r.Length())
	o.e.Bool(true)
	o.e.U32(0)
	s.sid.Encode(&o.e)
	o.e.U32(0)
	o.e.U64(clientID)
	o.e.String(owner)
}

// noteLock records a granted lock while the gate is held, so that recovery never misses it.
func (f *File) noteLock(owner string, rng lockrange.Range) func(*results) error {
	return func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		if err := r.next(proto.OpLock); err != nil {
			return err
		}
		sid := proto.DecodeStateid(r.d)
		sid.Seq = 0
		if r.d.Err() != nil {
			return r.d.Err()
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		l := f.locks[owner]
		if l == nil {
			l = &heldLocks{}
			f.locks[owner] = l
		}
		l.sid = sid
		l.add(rng)
		return nil
	}
}

// turn orders the threads of one lock owner.
type turn struct {
	taken   chan struct{} // has an element while one of them changes locks
	threads int           // guarded by File.mu
}

// inTurn returns a function that calls change when no other thread of the owner changes its locks. Replies to concurrent
// requests could be recorded in another order than the server's, and a lock would stay there that this host does not know.
func (f *File) inTurn(by Caller, owner string, change func() error) func() error {
	return func() error {
		f.mu.Lock()
		t := f.turns[owner]
		if t == nil {
			t = &turn{taken: make(chan struct{}, 1)}
			f.turns[owner] = t
		}
		t.threads++
		f.mu.Unlock()
		defer func() {
			f.mu.Lock()
			defer f.mu.Unlock()
			if t.threads--; t.threads == 0 {
				delete(f.turns, owner)
			}
		}()
		if err := f.c.acquire(by, t.taken); err != nil {
			return err
		}
		defer func() { <-t.taken }()
		return change()
	}
}

// lock acquires a byte-range lock, or returns EAGAIN if there is a conflicting one. An owner that
// has lost a lock must release it first.
func (f *File) lock(by Caller, owner string, r lockrange.Range) error {
	by.Owners = []string{owner}
	s, err := f.state(by)
	if err != nil {
		return err
	}
	if !f.fits(owner, (*lockrange.Set).Lock, r) {
		return syscall.ENOLCK
	}
	if f.downgrades(owner, r) { // the next reader must see the data even if the server restarts
		if err := f.commit(by); err != nil {
			return err
		}
	}
	err = f.c.doOpen(by, f, s, request{func(o *ops) {
		f.noteDowngrade(owner, r)
		s.encodeLock(o, f.c.clientID, owner, r, false)
	}, f.noteLock(owner, r)})
	if errors.Is(err, proto.ErrDenied) {
		return syscall.EAGAIN
	}
	if err == syscall.EINTR { // the lock may still be granted
		f.mu.Lock()
		f.noteKilled(owner)
		f.mu.Unlock()
	}
	return err
}

// fits is lockrange.Set.Fits for an owner. The server's refusal would come too late for what is recorded before it is sent.
func (f *File) fits(owner string, change func(*lockrange.Set, lockrange.Range), r lockrange.Range) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.locks[owner]
	return l == nil || l.set.Fits(change, r)
}

// downgrades reports whether a lock would let others read what its owner has locked for writing.
func (f *File) downgrades(owner string, r lockrange.Range) (yes bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if l := f.locks[owner]; l != nil && !r.Write {
		_, yes = l.set.Conflict(r)
	}
	return yes
}

// noteDowngrade records a read lock before it is sent, if its owner has the whole range, so that it cannot be denied. Others
// may have one, too, before the reply is here, so the write lock must not be reclaimed.
func (f *File) noteDowngrade(owner string, r lockrange.Range) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if l := f.locks[owner]; l != nil && !r.Write && l.set.Covers(r) {
		l.set.Lock(r)
	}
}

// noteKilled makes the next Release of an owner wait for all running requests. Called with mu held.
func (f *File) noteKilled(owner string) {
	if _, known := f.killed[owner]; !known {
		f.killed[owner] = nil
	}
}

// releaseLater releases the locks of a process that was killed during a request, when that has its reply.
func (f *File) releaseLater(owner string) {
	done := make(chan struct{})
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.killed[owner] != nil {
		return
	}
	f.killed[owner] = done
	f.c.wg.Go(func() {
		defer close(done)
		f.c.awaitRunning()
		_ = f.releaseNow(Caller{Opener: Bystander}, owner) // fails if the file or the client was closed
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.killed, owner)
	})
}

// leaves returns the running calls of Leave, with their owners.
func (f *File) leaves() map[chan struct{}]string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.leaving) == 0 {
		return nil
	}
	return maps.Clone(f.leaving)
}

// awaitRelease returns when Leave and releaseLater have ended: the kernel gives a new open file or process the owner of an old one.
func (f *File) awaitRelease(by Caller, owner string) error {
	for done, leaver := range f.leaves() {
		if leaver != owner {
			continue
		}
		if _, err := receive(by, done, nil); err != nil {
			return err
		}
	}
	f.mu.Lock()
	done := f.killed[owner]
	f.mu.Unlock()
	for done != nil && !closed(done) {
		if err := f.c.sleep(by, lockPollMin); err != nil {
			return err
		}
	}
	return nil
}

// unlockRange releases a range. Data is committed first, because the next holder must see it even if the
// server restarts meanwhile.
func (f *File) unlockRange(by Caller, owner string, rng lockrange.Range) error {
	if !f.fits(owner, (*lockrange.Set).Unlock, rng) {
		return syscall.ENOLCK
	}
	by.Owners = []string{owner}
	err := f.unlock(by, owner, rng)
	f.mu.Lock()
	defer f.mu.Unlock()
	if l := f.locks[owner]; l != nil && l.lost { // also if that was detected just now
		if l.set.Unlock(rng); l.set.Empty() {
			delete(f.locks, owner)
		}
		return nil
	}
	return err
}

func (f *File) unlock(by Caller, owner string, rng lockrange.Range) error {
	f.mu.Lock()
	l, s := f.locks[owner], f.open
	held := l != nil && !l.set.Empty() && !l.lost
	f.mu.Unlock()
	if !held || s == nil {
		return nil
	}
	if err := f.commit(by); err != nil {
		return err
	}
	err := f.c.doOpen(by, f, s, request{func(o *ops) { f.encodeUnlock(o, s, l, rng) }, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		if err := r.next(proto.OpLocku); err != nil {
			return err
		}
		f.mu.Lock()
		l.set.Unlock(rng)
		f.mu.Unlock()
		return nil
	}})
	f.mu.Lock()
	defer f.mu.Unlock()
	if l.set.Empty() { // also if nothing was left to reclaim, so that the server does not know the stateid
		return nil
	}
	return err
}

func (f *File) encodeUnlock(o *ops, s *openState, l *heldLocks, rng lockrange.Range) {
	f.mu.Lock()
	sid := l.sid
	l.unlocked = &rng
	f.mu.Unlock()
	o.putfh(s.fh)
	o.op(proto.OpLocku)
	o.e.U32(proto.WriteLock)
	o.e.U32(0)
	sid.Encode(&o.e)
	o.e.U64(rng.Start)
	o.e.U64(rng.Length())
}

// release releases all locks of an owner and its state on the server, and returns an error
// if data of the caller is lost.
func (f *File) release(by Caller, owner string) error {
	err := f.unlockRange(by, owner, lockrange.Range{End: ^uint64(0)})
	f.mu.Lock()
	l := f.locks[owner]
	f.mu.Unlock()
	if l != nil {
		f.c.do(by, request{func(o *ops) {
			o.op(proto.OpFreeStateid)
			f.mu.Lock()
			sid := l.sid
			f.mu.Unlock()
			sid.Encode(&o.e)
		}, nil})
		f.mu.Lock()
		if f.locks[owner] == l && l.set.Empty() {
			delete(f.locks, owner)
		}
		f.mu.Unlock()
	}
	if err != nil {
		return err
	}
	return f.failure(by, false)
}

// testLock returns a lock of another owner that conflicts with r.
func (f *File) testLock(by Caller, owner string, rng lockrange.Range) (lockrange.Range, bool, error) {
	s, err := f.state(by)
	if err != nil {
		return lockrange.Range{}, false, err
	}
	var held lockrange.Range
	var conflict bool
	err = f.c.doOpen(by, f, s, request{func(o *ops) {
		o.putfh(s.fh)
		o.op(proto.OpLockt)
		o.e.U32(lockKind(rng))
		o.e.U64(rng.Start)
		o.e.U64(rng.Length())
		o.e.U64(f.c.clientID)
		o.e.String(owner)
	}, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		err := r.next(proto.OpLockt)
		if err == proto.ErrDenied {
			off, length, kind := r.d.U64(), r.d.U64(), r.d.U32()
			held, _ = lockrange.Of(off, length, kind == proto.WriteLock)
			conflict = true
			return r.d.Err()
		}
		return err
	}})
	if err != nil {
		return lockrange.Range{}, false, err
	}
	return held, conflict, nil
}
