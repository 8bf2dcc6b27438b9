#!/bin/sh
# github.com/hanwen/go-fuse/v2 v2.12.1, a file system without any files behind a ProtocolServer.
#
# Expected: each request gets to the file system, which decides what names there are.
# Seen:     the library answers for one name of the root directory by itself. Its own mount
#           function uses that file once; a ProtocolServer mounts nothing, and has it all
#           the same. It always exists, and to remove it fails with ERANGE (34).
# Output:   notes: lookup 2, unlink 2, file system asked 2 times
#           .go-fuse-epoll-hack: lookup 0, unlink 34, file system asked 0 times
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
printf 'module finding\ngo 1.27\nrequire github.com/hanwen/go-fuse/v2 v2.12.1\n' >go.mod
cat >main.go <<'GO'
package main

import (
	"encoding/binary"
	"fmt"

	"github.com/hanwen/go-fuse/v2/fuse"
)

type empty struct {
	fuse.RawFileSystem
	asked int
}

func (e *empty) Lookup(<-chan struct{}, *fuse.InHeader, string, *fuse.EntryOut) fuse.Status {
	e.asked++
	return fuse.ENOENT
}

func (e *empty) Unlink(<-chan struct{}, *fuse.InHeader, string) fuse.Status {
	e.asked++
	return fuse.ENOENT
}

// errno sends a request for a name in the root directory, see fuse(4).
func errno(s *fuse.ProtocolServer, opcode uint32, name string) int32 {
	head := fuse.InHeader{Opcode: opcode, Unique: 2, NodeId: fuse.FUSE_ROOT_ID}
	head.Length = uint32(binary.Size(head) + len(name) + 1)
	request, err := binary.Append(nil, binary.NativeEndian, head)
	if err != nil {
		panic(err)
	}
	reply := make([]byte, 4096)
	if _, st := s.HandleRequest([][]byte{append(request, name+"\x00"...)}, [][]byte{reply}); !st.Ok() {
		panic(st)
	}
	return -int32(binary.NativeEndian.Uint32(reply[4:]))
}

func main() {
	for _, name := range []string{"notes", ".go-fuse-epoll-hack"} {
		fs := &empty{RawFileSystem: fuse.NewDefaultRawFileSystem()}
		s := fuse.NewProtocolServer(fs, &fuse.MountOptions{})
		lookup, unlink := errno(s, 1, name), errno(s, 10, name)
		fmt.Printf("%s: lookup %d, unlink %d, file system asked %d times\n", name, lookup, unlink, fs.asked)
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "notes: lookup 2, unlink 2, file system asked 2 times
.go-fuse-epoll-hack: lookup 0, unlink 34, file system asked 0 times" ] || { echo "this has changed" >&2; exit 1; }
