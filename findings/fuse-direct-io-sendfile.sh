#!/bin/sh
# FUSE of Linux 7.3, with github.com/hanwen/go-fuse/v2 v2.12.1. Needs root.
#
# Expected: a file that is opened with FOPEN_DIRECT_IO bypasses the page cache, so every read has the present data.
# Seen:     read(2) does, but sendfile(2) fills the page cache and uses it from then on. So one descriptor gives
#           new data to the first and old data to the second, also after the first has read the new data.
# Output:   read: 1 3 4, sendfile: 2 2 2
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
printf 'module finding\ngo 1.27\nrequire github.com/hanwen/go-fuse/v2 v2.12.1\n' >go.mod
cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// counter is a file of one byte: the number of the request that reads it.
type counter struct {
	fs.Inode
	reads atomic.Int32
}

func (*counter) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Size = 1
	return 0
}

func (*counter) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, 0
}

func (c *counter) Read(context.Context, fs.FileHandle, []byte, int64) (fuse.ReadResult, syscall.Errno) {
	return fuse.ReadResultData([]byte{byte(c.reads.Add(1))}), 0
}

func main() {
	root := new(fs.Inode)
	must(0, os.Mkdir("mount", 0o700))
	server := must(fs.Mount("mount", root, &fs.Options{MountOptions: fuse.MountOptions{DirectMountStrict: true, ExplicitDataCacheControl: true},
		OnAdd: func(ctx context.Context) { root.AddChild("f", root.NewPersistentInode(ctx, new(counter), fs.StableAttr{}), false) }}))
	defer server.Unmount()
	fd, out := must(syscall.Open("mount/f", syscall.O_RDONLY, 0)), must(os.Create("out"))
	defer syscall.Close(fd)
	read := make([]byte, 3)
	for i := range read {
		must(syscall.Pread(fd, read[i:i+1], 0))
		must(syscall.Sendfile(int(out.Fd()), fd, new(int64), 1))
	}
	sent := must(os.ReadFile("out"))
	fmt.Println("read:", read[0], read[1], fmt.Sprint(read[2], ","), "sendfile:", sent[0], sent[1], sent[2])
}
GO
go build -o finding . 2>log || { cat log >&2; exit 1; }
got=$(unshare --mount ./finding)
echo "Linux $(uname -r): $got"
[ "$got" = 'read: 1 3 4, sendfile: 2 2 2' ] || { echo "this has changed" >&2; exit 1; }
