package mount

import (
	"bytes"
	"os"
	"unsafe"

	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// Here the messages of FUSE are decoded and encoded, in place. See fuse(4) and linux/fuse.h; go-fuse has their structures.

const (
	opLookup      = 1
	opForget      = 2
	opGetattr     = 3
	opSetattr     = 4
	opReadlink    = 5
	opSymlink     = 6
	opMknod       = 8
	opMkdir       = 9
	opUnlink      = 10
	opRmdir       = 11
	opRename      = 12
	opLink        = 13
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opStatfs      = 17
	opRelease     = 18
	opFsync       = 20
	opSetxattr    = 21
	opGetxattr    = 22
	opListxattr   = 23
	opRemovexattr = 24
	opFlush       = 25
	opInit        = 26
	opOpendir     = 27
	opReaddir     = 28
	opReleasedir  = 29
	opFsyncdir    = 30
	opGetlk       = 31
	opSetlk       = 32
	opSetlkw      = 33
	opCreate      = 35
	opInterrupt   = 36
	opIoctl       = 39
	opBatchForget = 42
	opFallocate   = 43
	opLseek       = 46
)

// request is a message of the kernel, and the reply to it.
type request struct {
	*fuse.InHeader
	cancel chan struct{} // closed when the caller gets a signal
	in     []byte        // what has not been decoded
	out    []byte        // what has been encoded; its capacity is enough for the reply
}

// args decodes the next structure. The first one begins with the header.
func (r *request) args[T any]() *T {
	var size T
	b := r.in[:unsafe.Sizeof(size)]
	r.in = r.in[len(b):]
	return (*T)(unsafe.Pointer(&b[0]))
}

// name decodes the next string.
func (r *request) name() string {
	name, rest, _ := bytes.Cut(r.in, []byte{0})
	r.in = rest
	return string(name)
}

// result adds a structure of zeros to the reply.
func (r *request) result[T any]() *T {
	var size T
	b := r.room(int(unsafe.Sizeof(size)))
	clear(b)
	r.filled(len(b))
	return (*T)(unsafe.Pointer(&b[0]))
}

// room returns the next n bytes of the reply, with any content. filled says how many of them belong to it.
func (r *request) room(n int) []byte { return r.out[len(r.out):][:n] }
func (r *request) filled(n int)      { r.out = r.out[:len(r.out)+n] }

type (
	// renameIn is fuse.RenameIn without flags, which NFS does not have.
	renameIn struct {
		fuse.InHeader
		Newdir uint64
	}
	batchForgetIn struct {
		fuse.InHeader
		Count, _ uint32
	}
	forgetOne struct{ NodeID, Lookups uint64 }
)

// execute executes a request. After ENOSYS the kernel does not send its kind again, and uses another way if there is one.
func (fs *fileSystem) execute(r *request) (st fuse.Status) {
	switch r.Opcode {
	case opInit:
		initialize(r)
	case opForget:
		fs.Forget(r.NodeId, r.args[fuse.ForgetIn]().Nlookup)
	case opBatchForget:
		for range r.args[batchForgetIn]().Count {
			one := r.args[forgetOne]()
			fs.Forget(one.NodeID, one.Lookups)
		}
	case opGetattr:
		st = fs.GetAttr(r.cancel, r.args[fuse.GetAttrIn](), r.result[fuse.AttrOut]())
	case opSetattr:
		st = fs.SetAttr(r.cancel, r.args[fuse.SetAttrIn](), r.result[fuse.AttrOut]())
	case opStatfs:
		st = fs.StatFs(r.cancel, r.InHeader, r.result[fuse.StatfsOut]())
	case opReadlink:
		var target []byte
		target, st = fs.Readlink(r.cancel, r.InHeader)
		r.filled(copy(r.room(len(target)), target))
	case opSetxattr, opGetxattr, opListxattr, opRemovexattr:
		st = fs.executeOnXattr(r)
	default:
		st = fs.executeOnName(r)
	}
	return st
}

func (fs *fileSystem) executeOnXattr(r *request) (st fuse.Status) {
	if r.Opcode == opRemovexattr {
		return fs.RemoveXattr(r.cancel, r.args[fuse.InHeader](), r.name())
	}
	in, reply := r.args[xattrIn](), ""
	switch name := r.name(); r.Opcode {
	case opSetxattr:
		return fs.SetXattr(r.cancel, in, name, string(r.in))
	case opGetxattr:
		reply, st = fs.GetXattr(r.cancel, r.InHeader, name)
	case opListxattr:
		reply, st = fs.ListXattr(r.cancel, r.InHeader)
	}
	switch {
	case in.Size == 0: // the caller asks how much room it needs
		r.result[fuse.GetXAttrOut]().Size = uint32(len(reply))
	case len(reply) > int(in.Size):
		return fuse.ERANGE
	default:
		r.filled(copy(r.room(len(reply)), reply))
	}
	return st
}

func (fs *fileSystem) executeOnName(r *request) fuse.Status {
	switch r.Opcode {
	case opLookup:
		return fs.Lookup(r.cancel, r.args[fuse.InHeader](), r.name(), r.result[fuse.EntryOut]())
	case opCreate:
		return fs.Create(r.cancel, r.args[fuse.CreateIn](), r.name(), r.result[fuse.CreateOut]())
	case opMknod:
		return fs.Mknod(r.cancel, r.args[fuse.MknodIn](), r.name(), r.result[fuse.EntryOut]())
	case opMkdir:
		return fs.Mkdir(r.cancel, r.args[fuse.MkdirIn](), r.name(), r.result[fuse.EntryOut]())
	case opSymlink:
		return fs.Symlink(r.cancel, r.args[fuse.InHeader](), r.name(), r.name(), r.result[fuse.EntryOut]())
	case opLink:
		return fs.Link(r.cancel, r.args[fuse.LinkIn](), r.name(), r.result[fuse.EntryOut]())
	case opRename:
		return fs.Rename(r.cancel, r.args[renameIn](), r.name(), r.name())
	case opUnlink, opRmdir:
		return fs.Remove(r.cancel, r.args[fuse.InHeader](), r.name())
	}
	return fs.executeOnHandle(r)
}

func (fs *fileSystem) executeOnHandle(r *request) (st fuse.Status) {
	switch r.Opcode {
	case opOpen:
		st = fs.Open(r.cancel, r.args[fuse.OpenIn](), r.result[fuse.OpenOut]())
	case opRead:
		in, n := r.args[fuse.ReadIn](), 0
		n, st = fs.Read(r.cancel, in, r.room(int(in.Size)))
		r.filled(n)
	case opWrite:
		in, out := r.args[fuse.WriteIn](), r.result[fuse.WriteOut]()
		out.Size, st = fs.Write(r.cancel, in, r.in)
	case opFallocate:
		st = fs.Fallocate(r.cancel, r.args[fuse.FallocateIn]())
	case opLseek:
		st = fs.Lseek(r.cancel, r.args[fuse.LseekIn](), r.result[fuse.LseekOut]())
	case opFsync:
		st = fs.Fsync(r.cancel, r.args[fuse.FsyncIn]())
	case opGetlk:
		st = fs.GetLk(r.cancel, r.args[fuse.LkIn](), r.result[fuse.LkOut]())
	case opSetlk:
		st = fs.SetLk(r.cancel, r.args[fuse.LkIn]())
	case opSetlkw:
		st = fs.SetLkw(r.cancel, r.args[fuse.LkIn]())
	case opFlush:
		st = fs.Flush(r.cancel, r.args[fuse.FlushIn]())
	case opRelease, opReleasedir:
		fs.Release(r.args[fuse.ReleaseIn]())
	case opOpendir:
		st = fs.OpenDir(r.args[fuse.OpenIn](), r.result[fuse.OpenOut]())
	case opReaddir:
		in := r.args[fuse.ReadIn]()
		list := fuse.NewDirEntryList(r.room(int(in.Size)), in.Offset)
		st = fs.ReadDir(r.cancel, in, list)
		r.filled(len(list.Bytes()))
	case opFsyncdir:
		st = fs.FsyncDir(r.cancel, r.args[fuse.FsyncIn]())
	case opIoctl:
		st = fs.Ioctl(r.args[fuse.IoctlIn](), r.result[fuse.IoctlOut]())
	default:
		st = fuse.ENOSYS
	}
	return st
}

const (
	minorVersion  = 28 // of the protocol, that of Linux 4.20
	maxBackground = 32 // requests for which no program waits, such as reads ahead

	// wanted are the features that are used if the kernel has them. For the explicit invalidation see cache.go, for
	// KILLPRIV setuid.go.
	wanted = fuse.CAP_ASYNC_READ | fuse.CAP_BIG_WRITES | fuse.CAP_MAX_PAGES | fuse.CAP_PARALLEL_DIROPS | fuse.CAP_POSIX_LOCKS |
		fuse.CAP_FLOCK_LOCKS | fuse.CAP_EXPLICIT_INVAL_DATA | fuse.CAP_INIT_EXT | fuse.CAP_DIRECT_IO_ALLOW_MMAP |
		fuse.CAP_HANDLE_KILLPRIV_V2
)

// initialize answers the first request.
func initialize(r *request) {
	var in fuse.InitIn // is shorter before Linux 5.17
	copy(unsafe.Slice((*byte)(unsafe.Pointer(&in)), unsafe.Sizeof(in)), r.in)
	features := in.Flags64() & wanted
	*r.result[fuse.InitOut]() = fuse.InitOut{Major: 7, Minor: min(in.Minor, minorVersion), Flags: uint32(features), Flags2: uint32(features >> 32),
		MaxReadAhead: in.MaxReadAhead, MaxWrite: proto.MaxIO, MaxPages: uint16(proto.MaxIO / os.Getpagesize()),
		MaxBackground: maxBackground, CongestionThreshold: maxBackground * 3 / 4}
}
