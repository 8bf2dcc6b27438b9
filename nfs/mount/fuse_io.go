package mount

import (
	"slices"
	"strconv"
	"syscall"

	"appliance/nfs/client"
	"appliance/nfs/lockrange"
	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// add returns a new FUSE file handle.
func (fs *fileSystem) add(h *handle) uint64 {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.nextFH++
	fs.open[fs.nextFH] = h
	if n := fs.nodes[h.ino]; n != nil && h.f != nil {
		n.file = h.f
		n.opens++
		if h.mappable {
			n.mappable++
		}
	}
	return fs.nextFH
}

func (fs *fileSystem) get(fh uint64) *handle {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.open[fh]
}

func (fs *fileSystem) take(fh uint64) *handle {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	h := fs.open[fh]
	delete(fs.open, fh)
	if h == nil || h.f == nil {
		return h
	}
	if n := fs.nodes[h.ino]; n != nil {
		if h.flags&fuse.FOPEN_DIRECT_IO != 0 {
			n.data.dropped = true // see filling
		} else if n.data.opens--; n.data.opens == 0 {
			delete(fs.cached, h.ino)
		}
		if h.mappable {
			n.mappable--
		}
		if n.opens--; n.opens == 0 {
			n.data.outdated = n.data.outdated || h.f.Losses() > 0 || !n.maps.lost.Empty() // the volume lacks cached data
			n.file, n.maps = nil, mapWrites{}
			if n.lookups == 0 {
				delete(fs.nodes, h.ino)
			}
		}
	}
	return h
}

func newHandle(ino uint64, f *client.File, flags uint32) *handle {
	return &handle{ino: ino, f: f, opener: f.Opener(), reads: flags&syscall.O_ACCMODE == syscall.O_RDONLY,
		mappable: flags&syscall.O_ACCMODE == syscall.O_RDWR, app: flags&syscall.O_APPEND != 0, sync: flags&(syscall.O_SYNC|syscall.O_DSYNC) != 0}
}

// maxUsers limits the number of remembered processes of a file that is inherited repeatedly.
const maxUsers = 16

// as sets the lock owners of the caller: those of its process and of the open file.
func (h *handle) as(by client.Caller, process uint64) client.Caller {
	owner := recordOwner(process)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.use(owner)
	by.Owners, by.Opener = []string{owner}, h.opener
	if h.flock != "" {
		by.Owners = append(by.Owners, h.flock)
	}
	return by
}

// through is handle.as for a request about data. It adds the owners of the locks that were set through the open file:
// the kernel names only the process, also if the lock belongs to the open file itself (F_OFD_SETLK).
func (fs *fileSystem) through(h *handle, by client.Caller, process uint64) client.Caller {
	by = h.as(by, process)
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for owner, l := range fs.nodes[h.ino].locks {
		if l.file == h && !slices.Contains(by.Owners, owner) {
			by.Owners = append(by.Owners, owner)
		}
	}
	return by
}

// use remembers a process. Called with mu held.
func (h *handle) use(owner string) {
	if !slices.Contains(h.users, owner) {
		h.users = append(h.users[max(0, len(h.users)+1-maxUsers):], owner)
	}
}

// asAny is as for requests without the process's lock owner, such as those of the page cache.
func (h *handle) asAny(by client.Caller) client.Caller {
	h.mu.Lock()
	defer h.mu.Unlock()
	by.Owners, by.Opener = slices.Clone(h.users), h.opener
	if h.flock != "" {
		by.Owners = append(by.Owners, h.flock)
	}
	return by
}

func (fs *fileSystem) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	f, a, st := fs.create(cancel, &in.InHeader, name, in.Mode, in.Flags)
	if st != fuse.OK {
		return st
	}
	fs.enter(&a, &out.EntryOut)
	out.Fh, out.OpenFlags = fs.opened(wait(cancel, &in.InHeader), newHandle(a.Fileid, f, in.Flags))
	return fuse.OK
}

func (fs *fileSystem) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	fh, ok := fs.fh(in.NodeId)
	if !ok {
		return fuse.Status(syscall.ESTALE)
	}
	f, err := fs.c.Open(wait(cancel, &in.InHeader), fh, in.NodeId)
	if err != nil {
		return fs.statusOfNode(&in.InHeader, err)
	}
	out.Fh, out.OpenFlags = fs.opened(wait(cancel, &in.InHeader), newHandle(in.NodeId, f, in.Flags))
	return fuse.OK
}

func (fs *fileSystem) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (int, fuse.Status) {
	h := fs.get(in.Fh)
	if h == nil || h.f == nil {
		return 0, fuse.Status(syscall.EBADF)
	}
	by := wait(cancel, &in.InHeader)
	if in.ReadFlags&fuse.READ_LOCKOWNER != 0 {
		n, err := h.f.Read(fs.through(h, by, in.LockOwner), in.Offset, buf)
		fs.forget(h, in.Offset, n, false)
		return n, status(err)
	}
	asked := fs.changes.Load()
	fs.filling(in.Pid, h, in.Offset, len(buf))
	n, err := h.f.Read(h.asAny(by), in.Offset, buf)
	if err == nil {
		err = fs.checkMapped(by, h, in.Offset, in.Offset+uint64(len(buf)))
	}
	if err != nil {
		return 0, status(err)
	}
	if n < len(buf) {
		fs.endsAt(h.ino, in.Offset+uint64(n), asked)
	}
	fs.forget(h, in.Offset, len(buf), true) // the kernel fills the rest with zeros
	return n, fuse.OK
}

func (fs *fileSystem) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (n uint32, st fuse.Status) {
	h := fs.get(in.Fh)
	if h == nil || h.f == nil {
		return 0, fuse.Status(syscall.EBADF)
	}
	w := wait(cancel, &in.InHeader)
	if in.WriteFlags&fuse.WRITE_LOCKOWNER != 0 {
		w = fs.through(h, w, in.LockOwner)
	} else {
		w = h.asAny(w)
		w.Holds = fs.heldBy(h, in.Pid)
	}
	if in.WriteFlags&fuse.WRITE_KILL_SUIDGID != 0 {
		if err := fs.clearSetuid(w, h); err != nil {
			return 0, status(err)
		}
	}
	defer fs.resized(fs.resizing(h.ino, in.Offset+uint64(len(data)), false), &st)
	var err error
	paged := in.WriteFlags&fuse.WRITE_CACHE != 0
	switch {
	case !paged && in.Flags&syscall.O_APPEND != 0:
		err = h.f.Append(w, data)
	case paged || fs.hasLost(h, in.Offset, in.Offset+uint64(len(data))):
		err = fs.writeMapped(w, h, in.Offset, data)
	default:
		err = h.f.Write(w, in.Offset, data)
	}
	if err == nil && (h.sync || in.Flags&(syscall.O_SYNC|syscall.O_DSYNC) != 0) {
		err = h.f.Commit(w)
	}
	if h.flags&fuse.FOPEN_DIRECT_IO != 0 {
		fs.outdate(h.ino, in.Offset, in.Offset+uint64(len(data)), !paged && err == nil)
	} else if !paged {
		fs.repair(in.Pid, h.ino, in.Offset, in.Offset+uint64(len(data)), err != nil)
	}
	fs.forget(h, in.Offset, len(data), paged || err != nil) // a killed writer must not wait for pages that wait for the server
	if err != nil {
		return 0, status(err)
	}
	return uint32(len(data)), fuse.OK
}

func (fs *fileSystem) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	h := fs.get(in.Fh)
	if h == nil || h.f == nil {
		return fuse.Status(syscall.EBADF)
	}
	return status(h.f.Commit(h.asAny(wait(cancel, &in.InHeader))))
}

// FsyncDir returns when all names are durable.
func (fs *fileSystem) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	dir, ok := fs.fh(in.NodeId)
	if !ok {
		return fuse.Status(syscall.ESTALE)
	}
	return status(fs.c.Sync(wait(cancel, &in.InHeader), dir))
}

// Flush handles close(2): it releases the process's record locks on the file, as POSIX requires.
func (fs *fileSystem) Flush(cancel <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	h := fs.get(in.Fh)
	if h == nil || h.f == nil {
		return fuse.OK
	}
	fs.noteLock(h, recordOwner(in.LockOwner), locker{})
	by := h.as(waitInClose(cancel, &in.InHeader), in.LockOwner)
	if h.reads {
		by.Opener = client.Bystander
	}
	return status(h.f.Release(by, recordOwner(in.LockOwner)))
}

// locker is who has set the last lock of an owner.
type locker struct {
	file    *handle
	process uint32 // 0 for flock(2)
}

// noteLock remembers who sets the locks of an owner; the zero value: it has none any more.
func (fs *fileSystem) noteLock(h *handle, owner string, by locker) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[h.ino]
	switch {
	case n == nil:
	case by.file == nil:
		delete(n.locks, owner)
	case n.locks == nil:
		n.locks = map[string]locker{owner: by}
	default:
		n.locks[owner] = by
	}
}

// heldBy returns a client.Caller.Holds for the locks of a file that were set by the process of a thread. A write through the
// page cache names no owner, and its open file may be another one than that of the lock.
func (fs *fileSystem) heldBy(h *handle, thread uint32) func(owner string) bool {
	return func(owner string) bool {
		fs.mu.Lock()
		process := fs.nodes[h.ino].locks[owner].process
		fs.mu.Unlock()
		return isThreadOf(process, thread)
	}
}

// noteFlock is noteLock for flock(2). The kernel derives the owner from the address of the open file. So another file with the
// same owner has been closed, although its Release may come much later.
func (fs *fileSystem) noteFlock(h *handle, owner string) {
	fs.leave(h, func(o string, file *handle) bool { return o == owner && file != h })
	fs.noteLock(h, owner, locker{file: h})
}

// leave begins to release the locks of some owners of a file, and returns the channels of client.File.Leave. That is called under
// mu, so that it comes before the next lock of such an owner.
func (fs *fileSystem) leave(h *handle, ends func(owner string, file *handle) bool) (done []<-chan struct{}) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[h.ino]; n != nil {
		for owner, by := range n.locks {
			if ends(owner, by.file) {
				done = append(done, h.f.Leave(owner))
				delete(n.locks, owner)
			}
		}
	}
	return done
}

// Release ends the handle of a file or directory. Flush has ended the locks of processes, so what is left are those of the open
// file itself (flock(2), F_OFD_SETLK). The owner in the request is of no use: it may be that of a new file by now.
func (fs *fileSystem) Release(in *fuse.ReleaseIn) {
	h := fs.get(in.Fh)
	if h == nil {
		return
	}
	left := fs.leave(h, func(_ string, file *handle) bool { return file == h })
	if fs.take(in.Fh); h.f == nil {
		return
	}
	for _, done := range left {
		<-done
	}
	h.f.Close(client.Caller{Opener: client.Bystander}) // it must not be interrupted, and nobody gets its result
}

func recordOwner(o uint64) string { return "fcntl-" + strconv.FormatUint(o, 16) }
func flockOwner(o uint64) string  { return "flock-" + strconv.FormatUint(o, 16) }

// lockArgs converts a lock request. flock(2) locks one byte that fcntl(2) locks cannot reach, so
// that both kinds are independent, as on a local file system. A kernel NFS client, which implements
// flock(2) as a lock of the whole file, still conflicts with it.
func lockArgs(in *fuse.LkIn) (owner string, r lockrange.Range) {
	write := in.Lk.Typ == syscall.F_WRLCK
	if in.LkFlags&fuse.LK_FLOCK != 0 {
		return flockOwner(in.Owner), lockrange.Range{Start: proto.FlockOffset, End: proto.FlockOffset, Write: write}
	}
	return recordOwner(in.Owner), lockrange.Range{Start: in.Lk.Start, End: in.Lk.End, Write: write}
}

func (fs *fileSystem) GetLk(cancel <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	h := fs.get(in.Fh)
	if h == nil || h.f == nil {
		return fuse.Status(syscall.EBADF)
	}
	owner, r := lockArgs(in)
	held, conflict, err := h.f.TestLock(wait(cancel, &in.InHeader), owner, r)
	if err != nil {
		return status(err)
	}
	out.Lk.Typ = syscall.F_UNLCK
	if conflict {
		out.Lk = fuse.FileLock{Start: held.Start, End: min(held.End, proto.FlockOffset-1), Typ: syscall.F_RDLCK}
		if held.Write {
			out.Lk.Typ = syscall.F_WRLCK
		}
	}
	return fuse.OK
}

func (fs *fileSystem) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return fs.setLock(cancel, in, (*client.File).Lock)
}

func (fs *fileSystem) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	if in.LkFlags&fuse.LK_FLOCK != 0 {
		return fs.setLock(cancel, in, flockWait)
	}
	return fs.setLock(cancel, in, (*client.File).LockWait)
}

// flockWait gives up a shared lock before it waits for the exclusive one, as flock(2) says. Otherwise two that do so would
// wait for each other.
func flockWait(f *client.File, by client.Caller, owner string, r lockrange.Range) error {
	err := f.Lock(by, owner, r)
	if err != syscall.EAGAIN {
		return err
	}
	if err := f.Unlock(by, owner, r); err != nil {
		return err
	}
	return f.LockWait(by, owner, r)
}

func (fs *fileSystem) setLock(cancel <-chan struct{}, in *fuse.LkIn, lock func(*client.File, client.Caller, string, lockrange.Range) error) fuse.Status {
	h := fs.get(in.Fh)
	if h == nil || h.f == nil {
		return fuse.Status(syscall.EBADF)
	}
	owner, r := lockArgs(in)
	w := wait(cancel, &in.InHeader)
	h.mu.Lock()
	if in.LkFlags&fuse.LK_FLOCK != 0 {
		h.flock = owner
	} else {
		h.use(owner)
	}
	h.mu.Unlock()
	if in.Lk.Typ == syscall.F_UNLCK {
		return status(h.f.Unlock(w, owner, r))
	}
	if in.LkFlags&fuse.LK_FLOCK == 0 {
		fs.noteLock(h, owner, locker{h, in.Lk.Pid})
	} else {
		fs.noteFlock(h, owner)
	}
	err := lock(h.f, w, owner, r)
	if err == nil {
		fs.locked(w, h)
	}
	return status(err)
}

func (fs *fileSystem) OpenDir(in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if _, ok := fs.fh(in.NodeId); !ok {
		return fuse.Status(syscall.ESTALE)
	}
	out.Fh = fs.add(&handle{ino: in.NodeId})
	return fuse.OK
}

// maxListed limits the names that an open directory remembers.
const maxListed = 1 << 20

// listed has the names that a program got from an open directory. A file that is replaced has a new entry at the end,
// which must be left out: else a program that replaces each file that it gets would never finish.
type listed struct {
	names map[string]bool
	order []listedName // by cookie
}

type listedName struct {
	name   string
	cookie uint64
}

func (l *listed) add(name string, cookie uint64) {
	if l.names == nil {
		l.names = map[string]bool{}
	}
	if len(l.order) < maxListed {
		l.names[name], l.order = true, append(l.order, listedName{name, cookie})
	}
}

// rewind forgets those after an offset: the program has gone back, or had no room for them.
func (l *listed) rewind(off uint64) {
	for last := len(l.order) - 1; last >= 0 && l.order[last].cookie > off; last-- {
		delete(l.names, l.order[last].name)
		l.order = l.order[:last]
	}
}

// ReadDir continues at an offset, which is the server's cookie of the previous entry; offsets 0 and
// 1 are "." and "..".
func (fs *fileSystem) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	h := fs.get(in.Fh)
	fh, ok := fs.fh(in.NodeId)
	if h == nil || !ok {
		return fuse.Status(syscall.EBADF)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	off := in.Offset
	for ; off < 2; off++ {
		if !out.AddDirEntry(fuse.DirEntry{Name: "."[:1] + "."[:off], Ino: in.NodeId, Mode: syscall.S_IFDIR, Off: off + 1}) {
			return fuse.OK
		}
	}
	if off != h.pos || off == 2 {
		h.ahead, h.end, h.pos = nil, false, off
		h.given.rewind(off)
	}
	for {
		for len(h.ahead) > 0 {
			e := h.ahead[0]
			if !h.given.names[e.Name] {
				if !out.AddDirEntry(fuse.DirEntry{Name: e.Name, Ino: e.Attr.Fileid, Mode: kinds[e.Attr.Type], Off: e.Cookie}) {
					return fuse.OK
				}
				h.given.add(e.Name, e.Cookie)
			}
			h.ahead, h.pos = h.ahead[1:], e.Cookie
		}
		if h.end {
			return fuse.OK
		}
		cookie := h.pos
		if cookie == 2 {
			cookie = 0
		}
		var err error
		h.ahead, h.end, err = fs.c.Readdir(wait(cancel, &in.InHeader), fh, cookie)
		if err != nil {
			return statusIn(in.NodeId, err)
		}
	}
}
