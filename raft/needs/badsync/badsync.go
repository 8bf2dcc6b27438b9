// Package badsync gives tests a file system on which fsync(2) or rename(2) fails.
package badsync

import (
	"syscall"
	"testing"

	"appliance/raft/needs"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// Mount returns an empty file system on which fsync(2) of files and of directories has these errors; 0 is none.
// It needs root, and is removed with the test.
func Mount(t testing.TB, files, dirs syscall.Errno) (dir string) {
	t.Helper()
	return MountFunc(t, func(call string) syscall.Errno {
		return map[string]syscall.Errno{"fsync": files, "fsyncdir": dirs}[call]
	})
}

// MountFunc is Mount with a function that gives the error of each call: "fsync", "fsyncdir", or "rename " and the old name.
// It must be safe for concurrent use.
func MountFunc(t testing.TB, fail func(call string) syscall.Errno) (dir string) {
	t.Helper()
	needs.Root(t)
	needs.Device(t, "/dev/fuse")
	root, err := fs.NewLoopbackRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	dir = t.TempDir()
	server, err := fuse.NewServer(faults{fs.NewNodeFS(root, &fs.Options{}), fail}, dir, &fuse.MountOptions{DirectMountStrict: true})
	if err != nil {
		t.Fatal("mount by FUSE:", err)
	}
	go server.Serve()
	t.Cleanup(func() {
		if err := server.Unmount(); err != nil {
			t.Error(err)
		}
	})
	if err := server.WaitMount(); err != nil {
		t.Fatal(err)
	}
	return dir
}

type faults struct {
	fuse.RawFileSystem
	fail func(call string) syscall.Errno
}

func (f faults) Fsync(<-chan struct{}, *fuse.FsyncIn) fuse.Status {
	return fuse.Status(f.fail("fsync"))
}

func (f faults) FsyncDir(<-chan struct{}, *fuse.FsyncIn) fuse.Status {
	return fuse.Status(f.fail("fsyncdir"))
}

func (f faults) Rename(cancel <-chan struct{}, in *fuse.RenameIn, from, to string) fuse.Status {
	if errno := f.fail("rename " + from); errno != 0 {
		return fuse.Status(errno)
	}
	return f.RawFileSystem.Rename(cancel, in, from, to)
}
