#!/bin/sh
# github.com/hashicorp/raft-wal v0.4.2.
#
# Expected: when the disk was full at the moment at which the log needed its next
#           file, it goes on once there is space again.
# Seen:     it tries to make the file once. From then on it refuses every append,
#           with an error that does not mention the disk, until it is opened again.
# Output:   space again: 5 of 5 appends fail with "segment is sealed"
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require (
	github.com/hashicorp/go-hclog v1.6.3
	github.com/hashicorp/raft v1.7.3
	github.com/hashicorp/raft-wal v0.4.2
)
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// disk is the real one, but for new files while it is full.
type disk struct {
	types.VFS
	full atomic.Bool
}

func (d *disk) Create(dir, name string, size uint64) (types.WritableFile, error) {
	if d.full.Load() {
		return nil, syscall.ENOSPC
	}
	return d.VFS.Create(dir, name, size)
}

func main() {
	dir, err := os.MkdirTemp(".", "log")
	if err != nil {
		panic(err)
	}
	d := &disk{VFS: fs.New()}
	log, err := wal.Open(dir, wal.WithLogger(hclog.NewNullLogger()), wal.WithSegmentSize(4096), wal.WithSegmentFiler(segment.NewFiler(dir, d)))
	if err != nil {
		panic(err)
	}
	index := uint64(1)
	add := func() error {
		err := log.StoreLog(&raft.Log{Index: index, Term: 1, Data: make([]byte, 1000)})
		if err == nil {
			index++
		}
		return err
	}
	d.full.Store(true)
	for add() == nil { // until the first file is full
	}
	d.full.Store(false)
	time.Sleep(time.Second)
	failed := 0
	for range 5 {
		if err = add(); err != nil {
			failed++
		}
	}
	fmt.Printf("space again: %d of 5 appends fail with %q\n", failed, err)
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = 'space again: 5 of 5 appends fail with "segment is sealed"' ] || { echo "this has changed" >&2; exit 1; }
