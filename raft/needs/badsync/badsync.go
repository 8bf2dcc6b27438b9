// Package badsync gives tests a file system on which fsync(2) fails.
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
	needs.Root(t)
	needs.Device(t, "/dev/fuse")
	root, err := fs.NewLoopbackRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	dir = t.TempDir()
	server, err := fuse.NewServer(syncs{fs.NewNodeFS(root, &fs.Options{}), files, dirs}, dir, &fuse.MountOptions{DirectMountStrict: true})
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

type syncs struct {
	fuse.RawFileSystem
	files, dirs syscall.Errno
}

func (s syncs) Fsync(<-chan struct{}, *fuse.FsyncIn) fuse.Status    { return fuse.Status(s.files) }
func (s syncs) FsyncDir(<-chan struct{}, *fuse.FsyncIn) fuse.Status { return fuse.Status(s.dirs) }
