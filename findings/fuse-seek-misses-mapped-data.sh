#!/bin/sh
# FUSE of Linux 7.3, with the loopback file system of github.com/hanwen/go-fuse/v2 v2.12.1. Needs root.
#
# Expected: SEEK_DATA finds a byte that was stored through a shared map, as on ext4: read(2) returns it.
# Seen:     the kernel asks the FUSE server without writing changed pages first, so the byte lies in a hole until
#           msync(2). Programs that skip holes, such as cp(1), leave it out without an error.
# Output:   read 1, data: no such device or address, after msync at 4194304
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
printf 'module finding\ngo 1.27\nrequire github.com/hanwen/go-fuse/v2 v2.12.1\n' >go.mod
cat >main.go <<'GO'
package main

import (
	"fmt"
	"os"
	"os/exec"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func main() {
	if len(os.Args) == 1 {
		server := must(fs.Mount("mount", must(fs.NewLoopbackRoot("disk")),
			&fs.Options{MountOptions: fuse.MountOptions{DirectMountStrict: true, DisabledCapabilities: fuse.CAP_PASSTHROUGH}}))
		defer server.Unmount()
		os.Stdout.Write(must(exec.Command(os.Args[0], "mount/f").Output()))
		return
	}
	const at = 4 << 20
	fd := must(unix.Open(os.Args[1], unix.O_RDWR, 0))
	pages := must(unix.Mmap(fd, 0, 2*at, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED))
	pages[at] = 1
	read := []byte{0}
	must(unix.Pread(fd, read, at))
	_, err := unix.Seek(fd, 0, unix.SEEK_DATA)
	must(0, unix.Msync(pages, unix.MS_SYNC))
	fmt.Printf("read %d, data: %v, after msync at %d\n", read[0], err, must(unix.Seek(fd, 0, unix.SEEK_DATA)))
}
GO
mkdir mount disk
truncate -s 8M disk/f
go build -o finding . 2>log || { cat log >&2; exit 1; }
got=$(unshare --mount ./finding)
echo "Linux $(uname -r): $got"
[ "$got" = 'read 1, data: no such device or address, after msync at 4194304' ] || { echo "this has changed" >&2; exit 1; }
