package mount

import (
	"syscall"
	"time"

	"appliance/nfs/client"
	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const punchHole = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE

// Fallocate makes holes, and does what posix_fallocate(3) needs. With musl, as in Alpine, that fails otherwise. The kernel has
// locked the inode.
func (fs *fileSystem) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) (st fuse.Status) {
	h := fs.get(in.Fh)
	switch {
	case h == nil || h.f == nil:
		return fuse.Status(syscall.EBADF)
	case in.Mode != 0 && in.Mode != punchHole:
		return fuse.Status(syscall.EOPNOTSUPP)
	}
	by := h.asAny(wait(cancel, &in.InHeader))
	by.Holds = fs.heldBy(h, in.Pid)
	if !keepsSetuid(&in.InHeader) { // this request has no flag for it
		if err := fs.clearSetuid(by, h); err != nil {
			return status(err)
		}
	}
	if in.Mode == punchHole {
		return status(fs.punch(by, h, in.Offset, in.Length))
	}
	defer fs.resized(fs.resizing(h.ino, in.Offset+in.Length, false), &st)
	return status(h.f.Allocate(by, in.Offset, in.Length))
}

func (fs *fileSystem) punch(by client.Caller, h *handle, off, n uint64) error {
	err := h.f.Deallocate(by, off, n)
	if err == nil && h.sync {
		err = h.f.Commit(by)
	}
	if err != nil { // a part may be done, and the kernel drops its pages only after a success
		fs.mu.Lock()
		d := &fs.nodes[h.ino].data
		d.due++
		fs.mu.Unlock()
		fs.dropSoon(h.ino, d, off, off+n)
	}
	return err
}

// Lseek finds data and holes. Where it cannot be sure the file has none, which lseek(2) allows.
func (fs *fileSystem) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	h := fs.get(in.Fh)
	fh, ok := fs.fh(in.NodeId)
	if h == nil || h.f == nil || !ok {
		return fuse.Status(syscall.EBADF)
	}
	by, hole := h.asAny(wait(cancel, &in.InHeader)), in.Whence == unix.SEEK_HOLE
	if !fs.mayFillHoles(h.ino) {
		var err error
		if out.Offset, err = h.f.Find(by, in.Offset, hole); err != proto.ErrNotSupp {
			return status(err)
		}
	}
	a, err := fs.c.Getattr(by, fh)
	if err == nil && in.Offset >= a.Size {
		err = syscall.ENXIO
	}
	if out.Offset = in.Offset; hole {
		out.Offset = a.Size
	}
	return status(err)
}

// validFor is valid for attributes. The kernel must not keep that a file is one hole: a map ends that without any request.
func (fs *fileSystem) validFor(a *fuse.Attr) time.Duration {
	if a.Blocks == 0 && a.Size > 0 {
		return 0
	}
	return fs.valid()
}

// mayFillHoles reports whether a map may have data where the server has a hole. The kernel does not write that before it asks
// for holes, so cp(1) would leave it out: see findings/fuse-seek-misses-mapped-data.sh.
func (fs *fileSystem) mayFillHoles(ino uint64) bool {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.nodes[ino]
	return n != nil && n.mappable > 0 && n.data.read
}
