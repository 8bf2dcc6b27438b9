#!/bin/sh
# github.com/restic/chunker v0.6.0, a source that reports that it was cut short.
#
# Expected: Next returns the error of its reader, as its documentation says.
# Seen:     it does so for every error but io.ErrUnexpectedEOF, which archive/tar, gzip
#           and net/http use for truncated input. That one is dropped, and the part
#           that did arrive looks like a complete stream.
# Output:   connection reset: 0 bytes, connection reset
#           unexpected EOF: 1000 bytes, EOF
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
printf 'module finding\ngo 1.27\nrequire github.com/restic/chunker v0.6.0\n' >go.mod
cat >main.go <<'GO'
package main

import (
	"errors"
	"fmt"
	"io"

	"github.com/restic/chunker"
)

// cut has 1000 bytes, reports its error, and ends.
type cut struct{ err error }

func (c *cut) Read([]byte) (n int, err error) {
	if err, c.err = c.err, io.EOF; err != io.EOF {
		n = 1000
	}
	return n, err
}

func main() {
	for _, why := range []error{errors.New("connection reset"), io.ErrUnexpectedEOF} {
		chunks, size := chunker.New(&cut{why}, 0x3DA3358B4DC173), uint(0)
		c, err := chunks.Next(nil)
		for ; err == nil; c, err = chunks.Next(nil) {
			size += c.Length
		}
		fmt.Printf("%v: %d bytes, %v\n", why, size, err)
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "connection reset: 0 bytes, connection reset
unexpected EOF: 1000 bytes, EOF" ] || { echo "this has changed" >&2; exit 1; }
