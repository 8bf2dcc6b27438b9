package lyingfs

import (
	"context"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// node is a file or directory. Operations without a method here go directly to the
// underlying directory.
type node struct {
	fs.LoopbackNode
	disk *disk
}

func (n *node) Statfs(ctx context.Context, out *fuse.StatfsOut) syscall.Errno {
	errno := n.LoopbackNode.Statfs(ctx, out)
	if n.disk.now().Full {
		out.Bfree, out.Bavail = 0, 0
	}
	return errno
}

// cached returns the flags of open(2) for an underlying file. Its page cache stands for the cache of a real disk, in which
// direct writes wait for a sync, too.
func cached(flags uint32) uint32 { return flags &^ syscall.O_DIRECT }

func (n *node) Open(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	if flags&syscall.O_TRUNC != 0 {
		n.disk.change()
	}
	fh, out, errno := n.LoopbackNode.Open(ctx, cached(flags))
	return n.file(fh), out | fuse.FOPEN_KEEP_CACHE, errno // the cache stays valid: only this file system changes the directory
}

func (n *node) Create(ctx context.Context, name string, flags, mode uint32, out *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	if errno := n.disk.write(); errno != 0 {
		return nil, nil, 0, errno
	}
	inode, fh, fuseFlags, errno := n.LoopbackNode.Create(ctx, name, cached(flags), mode, out)
	return inode, n.file(fh), fuseFlags, errno
}

func (n *node) Mkdir(ctx context.Context, name string, mode uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	if errno := n.disk.write(); errno != 0 {
		return nil, errno
	}
	return n.LoopbackNode.Mkdir(ctx, name, mode, out)
}

func (n *node) Mknod(ctx context.Context, name string, mode, dev uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	if errno := n.disk.write(); errno != 0 {
		return nil, errno
	}
	return n.LoopbackNode.Mknod(ctx, name, mode, dev, out)
}

func (n *node) Symlink(ctx context.Context, target, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	if errno := n.disk.write(); errno != 0 {
		return nil, errno
	}
	return n.LoopbackNode.Symlink(ctx, target, name, out)
}

func (n *node) Tmpfile(ctx context.Context, flags, mode uint32, out *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	if errno := n.disk.write(); errno != 0 {
		return nil, nil, 0, errno
	}
	inode, fh, fuseFlags, errno := n.LoopbackNode.Tmpfile(ctx, cached(flags), mode, out)
	return inode, n.file(fh), fuseFlags, errno
}

func (n *node) Link(ctx context.Context, target fs.InodeEmbedder, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	n.disk.change()
	return n.LoopbackNode.Link(ctx, target, name, out)
}

func (n *node) Setattr(ctx context.Context, fh fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	n.disk.change()
	return n.LoopbackNode.Setattr(ctx, fh, in, out)
}

func (n *node) Rmdir(ctx context.Context, name string) syscall.Errno {
	n.disk.change()
	return n.LoopbackNode.Rmdir(ctx, name)
}

func (n *node) Rename(ctx context.Context, name string, to fs.InodeEmbedder, newName string, flags uint32) syscall.Errno {
	n.disk.change()
	return n.LoopbackNode.Rename(ctx, name, to, newName, flags)
}

func (n *node) Unlink(ctx context.Context, name string) syscall.Errno {
	n.disk.change()
	return n.LoopbackNode.Unlink(ctx, name)
}

// CopyFileRange is not supported, so that the kernel copies by reads and writes, which
// the faults affect.
func (n *node) CopyFileRange(context.Context, fs.FileHandle, uint64, *fs.Inode, fs.FileHandle, uint64, uint64, uint64) (uint32, syscall.Errno) {
	return 0, syscall.ENOTSUP
}

func (n *node) OpendirHandle(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	fh, out, errno := n.LoopbackNode.OpendirHandle(ctx, flags)
	if d, ok := fh.(directory); ok && errno == 0 {
		fh = &dir{d, n.disk}
	}
	return fh, out, errno
}

// directory has the methods of go-fuse's handle of an open directory.
type directory interface {
	fs.FileReaddirenter
	fs.FileFsyncdirer
	fs.FileSeekdirer
	fs.FileReleasedirer
}

type dir struct {
	directory
	disk *disk
}

func (d *dir) Fsyncdir(ctx context.Context, flags uint32) syscall.Errno {
	if errno := d.disk.sync(); errno != 0 {
		return errno
	}
	return d.directory.Fsyncdir(ctx, flags)
}

// file is an open file with the methods of go-fuse's own handle, except the passthrough
// of the kernel, which would bypass the faults.
type file struct {
	fileHandle
	disk *disk
}

type fileHandle interface {
	fs.FileReleaser
	fs.FileGetattrer
	fs.FileReader
	fs.FileWriter
	fs.FileGetlker
	fs.FileSetlker
	fs.FileSetlkwer
	fs.FileLseeker
	fs.FileFlusher
	fs.FileFsyncer
	fs.FileSetattrer
	fs.FileAllocater
}

func (n *node) file(fh fs.FileHandle) fs.FileHandle {
	if p, ok := fh.(fileHandle); ok {
		return &file{p, n.disk}
	}
	return fh
}

// Read is called only for data that is not in the page cache.
func (f *file) Read(ctx context.Context, dest []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	if errno := f.disk.read(); errno != 0 {
		return nil, errno
	}
	return f.fileHandle.Read(ctx, dest, off)
}

func (f *file) Write(ctx context.Context, data []byte, off int64) (uint32, syscall.Errno) {
	if errno := f.disk.write(); errno != 0 {
		return 0, errno
	}
	return f.fileHandle.Write(ctx, data, off)
}

func (f *file) Allocate(ctx context.Context, off, size uint64, mode uint32) syscall.Errno {
	if errno := f.disk.write(); errno != 0 {
		return errno
	}
	return f.fileHandle.Allocate(ctx, off, size, mode)
}

func (f *file) Fsync(ctx context.Context, flags uint32) syscall.Errno {
	if errno := f.disk.sync(); errno != 0 {
		return errno
	}
	return f.fileHandle.Fsync(ctx, flags)
}
