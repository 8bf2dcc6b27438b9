package client

import (
	"syscall"
	"time"

	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// Every operation here is executed by the server, or, while this client has the volume for itself, by its
// delegation.

// do1 runs one of two functions. It repeats that if the client loses the volume meanwhile.
func do1[T any](c *Client, by Caller, own func(*delegation) (T, error), shared func() (T, error)) (T, error) {
	for {
		if err := c.mode.enter(by); err != nil {
			var none T
			return none, err
		}
		d := c.own.Load()
		if d == nil {
			defer c.mode.leave()
			return shared()
		}
		var out T
		err := d.confirm(by)
		if err == nil {
			out, err = own(d)
		}
		c.mode.leave()
		if err != errLost {
			return out, err
		}
		if err := c.awaitShared(by, d); err != nil {
			return out, err
		}
		if c.own.Load() == d { // see closeDelegation
			return out, ErrClosed
		}
	}
}

func do0(c *Client, by Caller, own func(*delegation) error, shared func() error) error {
	_, err := do1(c, by, func(d *delegation) (struct{}, error) { return struct{}{}, own(d) },
		func() (struct{}, error) { return struct{}{}, shared() })
	return err
}

// Getattr returns a file's attributes; a nil handle is the root.
func (c *Client) Getattr(by Caller, fh []byte) (proto.Attr, error) {
	return do1(c, by, func(d *delegation) (proto.Attr, error) { return d.getattr(by, fh) },
		func() (proto.Attr, error) { return c.getattr(by, fh) })
}

// Setattr changes attributes. f is the open file if there is one.
func (c *Client) Setattr(by Caller, fh []byte, f *File, set proto.SetAttr) (proto.Attr, error) {
	return do1(c, by, func(d *delegation) (proto.Attr, error) { return d.setattr(by, fh, set) },
		func() (proto.Attr, error) { return c.setattr(by, fh, f, set) })
}

// Lookup returns the attributes of dir/name.
func (c *Client) Lookup(by Caller, dir []byte, name string) (proto.Attr, error) {
	return do1(c, by, func(d *delegation) (proto.Attr, error) { return d.lookup(by, dir, name) },
		func() (proto.Attr, error) { return c.lookup(by, dir, name) })
}

// Make creates a file of another kind than a regular one.
func (c *Client) Make(by Caller, dir []byte, name string, n Node, set proto.SetAttr) (proto.Attr, error) {
	return do1(c, by, func(d *delegation) (proto.Attr, error) { return d.makeNode(by, dir, name, n, set) },
		func() (proto.Attr, error) { return c.makeNode(by, dir, name, n, set) })
}

// Remove removes a file or an empty directory.
func (c *Client) Remove(by Caller, dir []byte, name string) error {
	return do0(c, by, func(d *delegation) error { return d.remove(by, dir, name) },
		func() error { return c.remove(by, dir, name) })
}

// Rename renames a file and replaces an existing one.
func (c *Client) Rename(by Caller, dir []byte, name string, dir2 []byte, name2 string) error {
	return do0(c, by, func(d *delegation) error { return d.rename(by, dir, name, dir2, name2) },
		func() error { return c.rename(by, dir, name, dir2, name2) })
}

// Link adds a name for a file and returns its attributes.
func (c *Client) Link(by Caller, fh, dir []byte, name string) (proto.Attr, error) {
	return do1(c, by, func(d *delegation) (proto.Attr, error) { return d.link(by, fh, dir, name) },
		func() (proto.Attr, error) { return c.link(by, fh, dir, name) })
}

// Readlink reads a symbolic link.
func (c *Client) Readlink(by Caller, fh []byte) (string, error) {
	return do1(c, by, func(d *delegation) (string, error) { return d.tree.Readlink(inode(fh)) },
		func() (string, error) { return c.readlink(by, fh) })
}

// Readdir returns entries after cookie (0: from the start); end means that there are no more.
func (c *Client) Readdir(by Caller, dir []byte, cookie uint64) (entries []Entry, end bool, err error) {
	entries, err = do1(c, by, func(d *delegation) (out []Entry, err error) {
		out, end, err = d.readdir(dir, cookie)
		return out, err
	}, func() (out []Entry, err error) {
		out, end, err = c.readdir(by, dir, cookie)
		return out, err
	})
	return entries, end, err
}

// Open opens a file by handle. Every Open needs one Close.
func (c *Client) Open(by Caller, fh []byte, fileid uint64) (*File, error) {
	return do1(c, by, func(d *delegation) (*File, error) { return d.open(fh, fileid) },
		func() (*File, error) { return c.open(by, fh, fileid) })
}

// Create opens dir/name and creates it if it does not exist. With excl it must not exist; verf,
// different for every call, ensures that also for retries. A size of zero in set truncates an
// existing file.
func (c *Client) Create(by Caller, dir []byte, name string, set proto.SetAttr, excl bool, verf [8]byte) (f *File, a proto.Attr, err error) {
	f, err = do1(c, by, func(d *delegation) (f *File, err error) {
		f, a, err = d.create(by, dir, name, set, excl)
		return f, err
	}, func() (f *File, err error) {
		f, a, err = c.create(by, dir, name, set, excl, verf)
		return f, err
	})
	return f, a, err
}

// Close reverts one Open or Create; the last one commits and closes.
func (f *File) Close(by Caller) error {
	return do0(f.c, by, func(d *delegation) error { return d.close(f) }, func() error { return f.close(by) })
}

// Read fills buf from off and returns the number of bytes.
func (f *File) Read(by Caller, off uint64, buf []byte) (int, error) {
	return do1(f.c, by, func(d *delegation) (int, error) { return d.read(by, f, off, buf) },
		func() (int, error) { return f.read(by, off, buf) })
}

// Write writes data at off without waiting for the disk; see Commit. The client keeps a copy until
// the server has stored it durably.
func (f *File) Write(by Caller, off uint64, data []byte) error {
	return do0(f.c, by, func(d *delegation) error { return d.write(by, f, off, data) },
		func() error { return f.write(by, off, data) })
}

// Append appends data to the file, atomically with respect to all hosts. If other hosts may use the volume
// the data is durable.
func (f *File) Append(by Caller, data []byte) error {
	return do0(f.c, by, func(d *delegation) error { return d.write(by, f, proto.AppendOffset, data) },
		func() error { return f.append(by, data) })
}

// Allocate makes the file at least off+n bytes long, which counts for the volume's limit. It never makes it shorter,
// whatever other hosts do. The caller must not write to the file or truncate it meanwhile.
func (f *File) Allocate(by Caller, off, n uint64) error {
	return do0(f.c, by, func(d *delegation) error { return d.allocate(by, f, off, n) },
		func() error { return f.changeRange(by, proto.OpAllocate, off, n) })
}

// Deallocate makes n bytes at off a hole, which reads as zeros. The size stays. After an error, a part may be done. The caller
// must not write to the file or truncate it meanwhile.
func (f *File) Deallocate(by Caller, off, n uint64) (err error) {
	for end := off + n; off < end && err == nil; { // in pieces: a recall, a fence or SIGKILL cannot interrupt one
		off, err = do1(f.c, by, func(d *delegation) (uint64, error) { return d.deallocate(by, f, off, end) },
			func() (uint64, error) { return f.deallocate(by, off, end) })
	}
	return err
}

// Find returns the first position from off on that is in a hole, or is data, as lseek(2) does: the end of the file is a
// hole, and without such a position the error is ENXIO or proto.ErrNxio. It is proto.ErrNotSupp if the holes of the file
// are not known.
func (f *File) Find(by Caller, off uint64, hole bool) (uint64, error) {
	return do1(f.c, by, func(d *delegation) (uint64, error) { return d.seek(by, f, off, hole) },
		func() (uint64, error) { return f.seek(by, off, hole) })
}

// Commit returns when all previous writes are durable, or returns an error, once, if data of the
// caller is lost.
func (f *File) Commit(by Caller) error {
	f.c.synced.add(store.Ino(f.fileid))
	return do0(f.c, by, func(d *delegation) error { return d.fsync(by, f) }, func() error { return f.fsync(by) })
}

// Deliver returns when the server has executed or refused all previous writes.
func (f *File) Deliver(by Caller) error {
	return do0(f.c, by, func(d *delegation) error { return d.deliver(by, f) }, func() error { return nil })
}

// Sync returns when all names and attributes are durable, or returns an error, once, if changes in the directory are
// lost.
func (c *Client) Sync(by Caller, dir []byte) error {
	err := do0(c, by, func(d *delegation) error { return d.flush(by) }, func() error { return nil })
	if err == nil && c.unsaved.remove(inode(dir)) {
		err = syscall.EIO
	}
	return err
}

// Save returns when all changes are durable, also the writes to files that are still being closed. If there are none, it needs no
// server. A call that repeats an earlier one, with the same id other than 0, does not wait for changes that were made in
// between: beside a program that keeps writing, short attempts would never succeed.
func (c *Client) Save(by Caller, id uint64) error {
	if err := c.mode.enter(by); err != nil {
		return err
	}
	defer c.mode.leave()
	if d := c.own.Load(); d != nil {
		return d.save(by, id)
	}
	return c.commitEarlier(by, id)
}

// maxSaves limits the calls of Save that are remembered.
const maxSaves = 1024

// saving remembers calls of Save by their ids, with the number of the last change for which each waits. Its owner's lock guards it.
type saving[N uint32 | uint64] map[uint64]N

// upTo returns that number for a call. newest is that of the last change until now.
func (s *saving[N]) upTo(id uint64, newest N) N {
	if last, known := (*s)[id]; known && id != 0 {
		return last
	}
	if *s == nil || len(*s) >= maxSaves { // one that is forgotten only waits for more
		*s = saving[N]{}
	}
	(*s)[id] = newest
	return newest
}

// Lock acquires a byte-range lock, or returns EAGAIN if there is a conflicting one. An owner that
// has lost a lock must release it first. Like Unlock it returns ENOLCK if the owner would have more than lockrange.Max ranges.
// After a conflict it waits for running calls of Leave, and tries once more: their files have been closed already.
func (f *File) Lock(by Caller, owner string, r lockrange.Range) error {
	if err := f.awaitRelease(by, owner); err != nil {
		return err
	}
	try := func() error {
		return do0(f.c, by, func(*delegation) error { return f.lockHere(owner, r) },
			f.inTurn(by, owner, func() error { return f.lock(by, owner, r) }))
	}
	left := f.left.Load() // one may end while the denial is on its way
	if err := try(); err != syscall.EAGAIN {
		return err
	}
	running := f.leaves()
	if len(running) == 0 && f.left.Load() == left {
		return syscall.EAGAIN
	}
	for done := range running {
		if _, err := receive(by, done, nil); err != nil {
			return err
		}
	}
	return try()
}

// LockWait acquires a lock and waits until it is free. Any signal interrupts the wait.
func (f *File) LockWait(by Caller, owner string, r lockrange.Range) error {
	w := f.waiters.add(r)
	defer f.waiters.remove(w)
	for wait := lockPollMin; ; wait = min(2*wait, lockPollMax) {
		err := f.Lock(by, owner, r)
		if err != syscall.EAGAIN {
			return err
		}
		poll := time.AfterFunc(wait, w.wake)
		_, err = receive(Caller{C: by.C}, w.again, f.c.ctx.Done())
		if poll.Stop(); err != nil {
			return err
		}
	}
}

// Unlock releases a range. Data is committed first, because the next holder must see it even if the
// server restarts meanwhile.
func (f *File) Unlock(by Caller, owner string, r lockrange.Range) error {
	defer f.waiters.wake(r)
	return do0(f.c, by, func(*delegation) error { return f.unlockHere(owner, r) },
		f.inTurn(by, owner, func() error { return f.unlockRange(by, owner, r) }))
}

// Release releases all locks of an owner and its state on the server, and returns an error
// if data of the caller is lost. The server has all data then, so that the loss of one machine, this host or the
// server, does not lose any. If the caller is killed, or was during an earlier request, that goes on in the
// background. Lost data is EIO, an interruption EINTR.
func (f *File) Release(by Caller, owner string) error {
	f.mu.Lock()
	_, killed := f.killed[owner]
	f.mu.Unlock()
	if killed {
		f.releaseLater(owner)
		return f.failure(by, false)
	}
	err := f.releaseNow(by, owner)
	if err == syscall.EINTR {
		f.releaseLater(owner)
	}
	return err
}

// Leave is Release for the locks of an open file after its last close(2), when nobody gets the result any more. If it has lost
// data without hearing of that, the next fsync of the file does. It returns at once, with a channel that is closed at its end.
// Until then a Lock with the same owner waits.
func (f *File) Leave(owner string) <-chan struct{} {
	done := make(chan struct{})
	f.mu.Lock()
	defer f.mu.Unlock()
	f.leaving[done] = owner
	f.c.wg.Go(func() {
		defer close(done)
		_ = f.Release(Caller{Opener: Bystander}, owner) // else the locks end with the last Close
		f.mu.Lock()
		defer f.mu.Unlock()
		f.passOn(owner)
		f.left.Add(1)
		delete(f.leaving, done)
	})
	return done
}

func (f *File) releaseNow(by Caller, owner string) error {
	defer f.waiters.wake(lockrange.Range{End: ^uint64(0)})
	return do0(f.c, by, func(d *delegation) error {
		_ = f.unlockHere(owner, lockrange.Range{End: ^uint64(0)}) // splits nothing
		if by.Opener == Bystander {                               // it has no data, and a Lock that waits for it must not need the server
			return nil
		}
		if err := d.deliver(by, f); err != nil {
			return err
		}
		return f.failure(by, false)
	}, f.inTurn(by, owner, func() error { return f.release(by, owner) }))
}

// TestLock returns a lock of another owner that conflicts with r.
func (f *File) TestLock(by Caller, owner string, r lockrange.Range) (held lockrange.Range, conflict bool, err error) {
	err = do0(f.c, by, func(*delegation) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		held, conflict = f.conflict(owner, r)
		return nil
	}, func() (err error) {
		held, conflict, err = f.testLock(by, owner, r)
		return err
	})
	return held, conflict, err
}

// conflict returns a lock of another owner on this host. Called with mu held.
func (f *File) conflict(owner string, r lockrange.Range) (lockrange.Range, bool) {
	for other, l := range f.locks {
		if other == owner || l.lost {
			continue
		}
		if h, ok := l.set.Conflict(r); ok {
			return h, true
		}
	}
	return lockrange.Range{}, false
}

func (f *File) lockHere(owner string, r lockrange.Range) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.conflict(owner, r); ok {
		return syscall.EAGAIN
	}
	l := f.locks[owner]
	switch {
	case l == nil:
		l = &heldLocks{}
		f.locks[owner] = l
	case l.lost:
		return syscall.EIO
	case !l.set.Fits((*lockrange.Set).Lock, r):
		return syscall.ENOLCK
	}
	l.add(r)
	return nil
}

func (f *File) unlockHere(owner string, r lockrange.Range) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if l := f.locks[owner]; l != nil {
		if !l.set.Fits((*lockrange.Set).Unlock, r) {
			return syscall.ENOLCK
		}
		if l.set.Unlock(r); l.set.Empty() {
			delete(f.locks, owner)
		}
	}
	return nil
}
