package mount

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"appliance/nfs/client"
	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// fileSystem translates the kernel's FUSE requests to the NFSv4.1 client. While other hosts may write to the
// volume, the kernel caches nothing (timeouts of zero, direct I/O), so that hosts see each other's changes, such
// as a new journal file, at once. See cache.go for the time when none does.
type fileSystem struct {
	c      *client.Client
	kernel *device       // for messages to it
	wake   chan struct{} // for followVersions

	changes   atomic.Uint64 // counts the requests that may have changed a size, see size.go
	following atomic.Bool   // followVersions is awake: open files may have data from before a delegation

	mu     sync.Mutex
	root   proto.Attr // last attributes of the root from the server
	nodes  map[uint64]*node
	open   map[uint64]*handle     // by FUSE file handle
	cached map[uint64]*cachedData // of the nodes that have opens in it
	nextFH uint64

	retries map[uint32]*retry // by thread, see retry.go
}

// node is an inode that the kernel references. Its id is the server's fileid, which is never
// reused.
type node struct {
	fh       []byte
	lookups  uint64
	file     *client.File // while it is open; guarded by fileSystem.mu
	opens    int
	mappable int // of these, see handle
	size     knownSize
	data     cachedData
	maps     mapWrites
	setuid   bool       // its last known mode has setuid bits
	last     *fuse.Attr // of what can be open without keeping its inode: a directory, pipe or socket

	locks map[string]locker // by owner
}

// handle is one open(2) of a file or directory.
type handle struct {
	ino      uint64
	f        *client.File
	opener   *client.Opener
	reads    bool   // O_RDONLY
	mappable bool   // O_RDWR, as a shared map needs that can be changed
	app      bool   // O_APPEND
	sync     bool   // O_SYNC or O_DSYNC
	flags    uint32 // of the reply to open, see cache.go

	mu    sync.Mutex // guards the rest
	users []string   // lock owners of the processes that used the file last
	flock string     // lock owner of the open file after flock(2)
	ahead []client.Entry
	end   bool
	pos   uint64
	given listed
}

func newFileSystem(c *client.Client, root proto.Attr) *fileSystem {
	return &fileSystem{c: c, root: root, wake: make(chan struct{}, 1), cached: map[uint64]*cachedData{},
		nodes: map[uint64]*node{fuse.FUSE_ROOT_ID: {lookups: 1}}, open: map[uint64]*handle{}, retries: map[uint32]*retry{}}
}

// status converts a client error to the status for the application.
func status(err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return fuse.Status(errno)
	}
	if st, ok := errors.AsType[proto.Status](err); ok {
		return fuse.Status(st.Errno())
	}
	return fuse.EIO
}

// statusIn is status for a name in a directory. One that was removed has no names, as on a local disk.
func statusIn(dir uint64, err error) fuse.Status {
	st := status(err)
	if st == fuse.Status(syscall.ESTALE) && dir != fuse.FUSE_ROOT_ID {
		return fuse.ENOENT
	}
	return st
}

func (fs *fileSystem) fh(ino uint64) ([]byte, bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[ino]
	if n == nil {
		return nil, false
	}
	return n.fh, true
}

// enter counts one more reference of the kernel to a node.
func (fs *fileSystem) enter(a *proto.Attr, out *fuse.EntryOut) {
	fs.fill(a, &out.Attr)
	fs.mu.Lock()
	n := fs.nodes[a.Fileid]
	if n == nil {
		n = &node{fh: a.FH, size: knownSize{bytes: a.Size}}
		fs.nodes[a.Fileid] = n
	}
	n.setuid = proto.SetuidBits(a.Mode) != 0
	if n.lookups++; a.Type != proto.Reg && a.Type != proto.Lnk {
		n.last = new(out.Attr)
	}
	fs.mu.Unlock()
	out.NodeId, out.Generation = a.Fileid, 1
	out.SetEntryTimeout(fs.valid())
	out.SetAttrTimeout(fs.validFor(&out.Attr))
}

var kinds = map[uint32]uint32{proto.Reg: syscall.S_IFREG, proto.Dir: syscall.S_IFDIR, proto.Lnk: syscall.S_IFLNK,
	proto.Blk: syscall.S_IFBLK, proto.Chr: syscall.S_IFCHR, proto.Sock: syscall.S_IFSOCK, proto.Fifo: syscall.S_IFIFO}

func (fs *fileSystem) fill(a *proto.Attr, out *fuse.Attr) {
	out.Ino, out.Size, out.Blocks = a.Fileid, a.Size, a.Used/512
	if a.Used == 0 && a.Size > 0 && fs.mayFillHoles(a.Fileid) {
		out.Blocks = 1 // tar --sparse does not read a file without blocks
	}
	out.Mode, out.Nlink = kinds[a.Type]|a.Mode, a.Nlink
	out.Uid, out.Gid = a.UID, a.GID
	out.Rdev = a.Major<<8 | a.Minor&0xff | a.Minor&^0xff<<12
	out.Blksize = 1 << 17
	out.Atime, out.Atimensec = split(a.Atime)
	out.Mtime, out.Mtimensec = split(a.Mtime)
	out.Ctime, out.Ctimensec = split(a.Ctime)
}

// split converts nanoseconds since 1970, which may be negative, to a time of FUSE.
func split(ns int64) (uint64, uint32) {
	t := time.Unix(0, ns)
	return uint64(t.Unix()), uint32(t.Nanosecond())
}

func (fs *fileSystem) Forget(ino, n uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	nd := fs.nodes[ino]
	if nd == nil || ino == fuse.FUSE_ROOT_ID {
		return
	}
	if nd.lookups -= min(n, nd.lookups); nd.lookups == 0 && nd.opens == 0 {
		delete(fs.nodes, ino)
	}
}

func (fs *fileSystem) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	dir, ok := fs.fh(h.NodeId)
	if !ok {
		return fuse.Status(syscall.ESTALE)
	}
	asked := fs.changes.Load()
	a, err := fs.lookup(wait(cancel, h), h.Pid, dir, name)
	if st := statusIn(h.NodeId, err); st == fuse.ENOENT && fs.valid() > 0 {
		out.SetEntryTimeout(fs.valid()) // the kernel keeps that there is none
		return fuse.OK
	} else if err != nil {
		return st
	}
	fs.announce(&a, asked)
	fs.enter(&a, out)
	return fuse.OK
}

func (fs *fileSystem) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	fh, ok := fs.fh(in.NodeId)
	if !ok {
		return fuse.Status(syscall.ESTALE)
	}
	var a proto.Attr
	var err error
	asked := fs.changes.Load()
	if in.NodeId == fuse.FUSE_ROOT_ID {
		a, err = fs.rootAttr()
	} else {
		a, err = fs.c.Getattr(wait(cancel, &in.InHeader), fh)
	}
	if st := fs.statusOfNode(&in.InHeader, err); st == fuse.Status(syscall.ESTALE) {
		return fs.removedAttr(in.NodeId, &out.Attr)
	} else if err != nil {
		return st
	}
	fs.announce(&a, asked)
	fs.noteMode(&a)
	fs.fill(&a, &out.Attr)
	out.SetTimeout(fs.validFor(&out.Attr))
	return fuse.OK
}

// removedAttr returns the attributes of a node that the volume does not have any more.
func (fs *fileSystem) removedAttr(ino uint64, out *fuse.Attr) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[ino]
	if n == nil || n.last == nil {
		return fuse.Status(syscall.ESTALE) // the kernel looks the name up again
	}
	*out = *n.last
	out.Nlink = 0
	return fuse.OK
}

// rootTimeout is how long stat of the mount point waits for the server.
const rootTimeout = time.Second

// rootAttr returns the attributes of the mount point, the last known ones if the server does not
// respond: container runtimes read them to bind the mount into a container, and an app must be able
// to start while the volume's server is down. Access to files waits.
func (fs *fileSystem) rootAttr() (proto.Attr, error) {
	ctx, cancel := context.WithTimeout(context.Background(), rootTimeout)
	defer cancel()
	a, err := fs.c.Getattr(client.Caller{C: ctx.Done()}, nil)
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if err != nil && ctx.Err() != nil {
		return fs.root, nil
	}
	if err == nil {
		fs.root = a
	}
	return a, err
}

func (fs *fileSystem) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) (st fuse.Status) {
	fs.mu.Lock()
	n := fs.nodes[in.NodeId]
	var fh []byte
	var f *client.File
	if n != nil {
		fh, f = n.fh, n.file
	}
	fs.mu.Unlock()
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	by := wait(cancel, &in.InHeader)
	if in.Valid&fuse.FATTR_LOCKOWNER != 0 {
		by.Owners = []string{recordOwner(in.LockOwner)}
		if h := fs.get(in.Fh); in.Valid&fuse.FATTR_FH != 0 && h != nil { // ftruncate(2)
			by = fs.through(h, by, in.LockOwner)
		}
	}
	set := setAttr(in)
	if in.Valid&fuse.FATTR_KILL_SUIDGID != 0 {
		if err := fs.withoutSetuid(by, in.NodeId, &set); err != nil {
			return fs.setRemoved(in, fs.statusOfNode(&in.InHeader, err), &out.Attr)
		}
	}
	if in.Valid&fuse.FATTR_SIZE != 0 {
		defer fs.resized(fs.resizing(in.NodeId, in.Size, true), &st)
	}
	a, err := fs.c.Setattr(by, fh, f, set)
	if err != nil {
		return fs.setRemoved(in, fs.statusOfNode(&in.InHeader, err), &out.Attr)
	}
	fs.noteMode(&a)
	fs.fill(&a, &out.Attr)
	out.SetTimeout(fs.validFor(&out.Attr))
	fs.keepAttr(in.NodeId, out.Attr)
	return fuse.OK
}

// keepAttr stores attributes for removedAttr.
func (fs *fileSystem) keepAttr(ino uint64, a fuse.Attr) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[ino]; n != nil && n.last != nil {
		*n.last = a
	}
}

// setRemoved is called when the server has refused a change with st. It makes that in removedAttr, if the node has those.
func (fs *fileSystem) setRemoved(in *fuse.SetAttrIn, st fuse.Status, a *fuse.Attr) fuse.Status {
	if st != fuse.Status(syscall.ESTALE) || fs.removedAttr(in.NodeId, a) != fuse.OK {
		return st
	}
	if mode, ok := in.GetMode(); ok {
		a.Mode = a.Mode&syscall.S_IFMT | mode
	}
	if uid, ok := in.GetUID(); ok {
		a.Uid = uid
	}
	if gid, ok := in.GetGID(); ok {
		a.Gid = gid
	}
	if t, ok := in.GetATime(); ok {
		a.SetTimes(&t, nil, nil)
	}
	if t, ok := in.GetMTime(); ok {
		a.SetTimes(nil, &t, nil)
	}
	fs.keepAttr(in.NodeId, *a)
	return fuse.OK
}

func setAttr(in *fuse.SetAttrIn) (s proto.SetAttr) {
	set := func(bit uint32, attr int, f func()) {
		if in.Valid&bit != 0 {
			s.Mask.Set(attr)
			f()
		}
	}
	set(fuse.FATTR_SIZE, proto.AttrSize, func() { s.Size = in.Size })
	set(fuse.FATTR_MODE, proto.AttrMode, func() { s.Mode = in.Mode & 0o7777 })
	set(fuse.FATTR_UID, proto.AttrOwner, func() { s.UID = in.Uid })
	set(fuse.FATTR_GID, proto.AttrGroup, func() { s.GID = in.Gid })
	set(fuse.FATTR_ATIME, proto.AttrAtimeSet, func() {
		s.Atime, s.AtimeNow = proto.Nanoseconds(int64(in.Atime), in.Atimensec), in.Valid&fuse.FATTR_ATIME_NOW != 0
	})
	set(fuse.FATTR_MTIME, proto.AttrMtimeSet, func() {
		s.Mtime, s.MtimeNow = proto.Nanoseconds(int64(in.Mtime), in.Mtimensec), in.Valid&fuse.FATTR_MTIME_NOW != 0
	})
	return s
}

func owned(mode uint32, o fuse.Owner) proto.SetAttr {
	return proto.SetAttr{Mask: proto.Bits(proto.AttrMode, proto.AttrOwner, proto.AttrGroup), Mode: mode & 0o7777, UID: o.Uid, GID: o.Gid}
}

func (fs *fileSystem) make(cancel <-chan struct{}, h *fuse.InHeader, name string, n client.Node, mode uint32, out *fuse.EntryOut) fuse.Status {
	dir, ok := fs.fh(h.NodeId)
	if !ok {
		return fuse.Status(syscall.ESTALE)
	}
	a, err := fs.c.Make(wait(cancel, h), dir, name, n, owned(mode, h.Owner))
	if err != nil {
		return status(err)
	}
	fs.enter(&a, out)
	return fuse.OK
}

func (fs *fileSystem) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	return fs.make(cancel, &in.InHeader, name, client.Node{Kind: proto.Dir}, in.Mode, out)
}

func (fs *fileSystem) Symlink(cancel <-chan struct{}, h *fuse.InHeader, name, target string, out *fuse.EntryOut) fuse.Status {
	return fs.make(cancel, h, name, client.Node{Kind: proto.Lnk, Target: target}, 0o777, out)
}

func (fs *fileSystem) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	n := client.Node{Major: in.Rdev >> 8 & 0xfff, Minor: in.Rdev&0xff | in.Rdev>>12&^0xff}
	for k, m := range kinds {
		if in.Mode&syscall.S_IFMT == m {
			n.Kind = k
		}
	}
	if n.Kind != proto.Reg {
		return fs.make(cancel, &in.InHeader, name, n, in.Mode, out)
	}
	f, a, st := fs.create(cancel, &in.InHeader, name, in.Mode, syscall.O_EXCL)
	if st != fuse.OK {
		return st
	}
	fs.enter(&a, out)
	return status(f.Close(wait(cancel, &in.InHeader)))
}

// Remove leaves the type check to the kernel, which has just looked up the name.
func (fs *fileSystem) Remove(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	dir, ok := fs.fh(h.NodeId)
	if !ok {
		return fuse.Status(syscall.ESTALE)
	}
	return statusIn(h.NodeId, fs.c.Remove(wait(cancel, h), dir, name))
}

func (fs *fileSystem) Rename(cancel <-chan struct{}, in *renameIn, oldName, newName string) fuse.Status {
	from, ok := fs.fh(in.NodeId)
	to, ok2 := fs.fh(in.Newdir)
	if !ok || !ok2 {
		return fuse.Status(syscall.ESTALE)
	}
	st := status(fs.c.Rename(wait(cancel, &in.InHeader), from, oldName, to, newName))
	if st == fuse.Status(syscall.EEXIST) { // that of older servers for "not empty" and "other type"
		st = fuse.Status(syscall.ENOTEMPTY)
	}
	return st
}

func (fs *fileSystem) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	dir, ok := fs.fh(in.NodeId)
	fh, ok2 := fs.fh(in.Oldnodeid)
	if !ok || !ok2 {
		return fuse.Status(syscall.ESTALE)
	}
	a, err := fs.c.Link(wait(cancel, &in.InHeader), fh, dir, name)
	if err != nil {
		return fs.statusOfNode(&in.InHeader, err)
	}
	fs.enter(&a, out)
	return fuse.OK
}

func (fs *fileSystem) Readlink(cancel <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	fh, ok := fs.fh(h.NodeId)
	if !ok {
		return nil, fuse.Status(syscall.ESTALE)
	}
	s, err := fs.c.Readlink(wait(cancel, h), fh)
	return []byte(s), status(err)
}

func (fs *fileSystem) StatFs(cancel <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	a, err := fs.c.Statfs(wait(cancel, h))
	if err != nil {
		return status(err)
	}
	const block = 4096
	out.Bsize, out.Frsize, out.NameLen = block, block, proto.MaxName
	out.Blocks, out.Bfree, out.Bavail = a.SpaceTotal/block, a.SpaceFree/block, a.SpaceAvail/block
	out.Files, out.Ffree = a.FilesTotal, a.FilesFree
	return fuse.OK
}

func (fs *fileSystem) create(cancel <-chan struct{}, h *fuse.InHeader, name string, mode, flags uint32) (*client.File, proto.Attr, fuse.Status) {
	dir, ok := fs.fh(h.NodeId)
	if !ok {
		return nil, proto.Attr{}, fuse.Status(syscall.ESTALE)
	}
	set := owned(mode, h.Owner)
	if flags&syscall.O_TRUNC != 0 && flags&syscall.O_EXCL == 0 {
		set.Mask.Set(proto.AttrSize)
	}
	var verf [8]byte
	rand.Read(verf[:])
	f, a, err := fs.c.Create(wait(cancel, h), dir, name, set, flags&syscall.O_EXCL != 0, verf)
	return f, a, status(err)
}
