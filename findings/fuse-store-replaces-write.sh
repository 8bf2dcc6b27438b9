#!/bin/sh
# FUSE of Linux 7.3 without the writeback cache, with github.com/hanwen/go-fuse/v2 v2.12.1. Needs root.
#
# Expected: the request for a write(2) has the program's data, whatever happens to the cache meanwhile.
# Seen:     the request refers to the cached page, which is not locked. If the file system stores data in
#           the cache (FUSE_NOTIFY_STORE) before it has read the request, it gets its own data back as
#           that of the program, whose write(2) succeeds.
# Output:   the program writes "nnnnnn", and the request has "oldnnn"
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
printf 'module finding\ngo 1.27\nrequire github.com/hanwen/go-fuse/v2 v2.12.1\n' >go.mod
cat >main.go <<'GO'
package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func main() {
	dev := must(syscall.Open("/dev/fuse", syscall.O_RDWR, 0))
	must(0, os.WriteFile("file", nil, 0o600))
	must(0, syscall.Mount("finding", "file", "fuse", 0, fmt.Sprintf("fd=%d,rootmode=100000,user_id=0,group_id=0", dev)))
	send := func(unique uint64, status int32, parts ...any) {
		var body []byte
		for _, part := range parts {
			body = must(binary.Append(body, binary.NativeEndian, part))
		}
		head := fuse.OutHeader{Length: uint32(16 + len(body)), Status: status, Unique: unique}
		must(syscall.Write(dev, append(must(binary.Append(nil, binary.NativeEndian, head)), body...)))
	}
	page := bytes.Repeat([]byte("n"), os.Getpagesize())
	go func() {
		fd := must(syscall.Open("file", syscall.O_WRONLY, 0))
		must(syscall.Pwrite(fd, page, 0))
		must(syscall.Pwrite(fd, page, 0))
		must(0, syscall.Close(fd))
		os.Exit(0)
	}()
	const open, write, initialize = 14, 16, 26
	for b, writes := make([]byte, 1<<20), 0; ; {
		n, in := must(syscall.Read(dev, b)), fuse.InHeader{}
		switch must(binary.Decode(b, binary.NativeEndian, &in)); in.Opcode {
		case initialize:
			send(in.Unique, 0, fuse.InitOut{Major: 7, Minor: 28, MaxWrite: uint32(len(page))})
		case open:
			send(in.Unique, 0, fuse.OpenOut{})
		case write:
			send(in.Unique, 0, fuse.WriteOut{Size: uint32(len(page))})
			if writes++; writes == 1 {
				time.Sleep(time.Second) // the second request is waiting by then
				send(0, -fuse.NOTIFY_STORE_CACHE, fuse.NotifyStoreOut{Nodeid: fuse.FUSE_ROOT_ID, Size: 3}, []byte("old"))
			} else {
				fmt.Printf("the program writes %q, and the request has %q\n", page[:6], b[n-len(page):][:6])
			}
		default:
			send(in.Unique, -int32(fuse.ENOSYS))
		}
	}
}
GO
go build -o finding . 2>log || { cat log >&2; exit 1; }
got=$(GODEBUG=asyncpreemptoff=1 unshare --mount ./finding)
echo "Linux $(uname -r): $got"
[ "$got" = 'the program writes "nnnnnn", and the request has "oldnnn"' ] || { echo "this has changed" >&2; exit 1; }
