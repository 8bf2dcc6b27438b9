#!/bin/sh
# github.com/hashicorp/raft v1.8.0, with BatchApplyCh.
#
# Expected: a proposal to a node that has stopped fails (ErrRaftShutdown).
# Seen:     about half of them are put into a queue that nobody reads any more, and
#           their Error() never returns. The same happens to those that are in the
#           queue at the moment of the stop.
# Output:   some of 64 proposals are never answered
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
	github.com/hashicorp/raft v1.8.0
)
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

type nothing struct{}

func (nothing) Apply(*raft.Log) any                 { return nil }
func (nothing) Snapshot() (raft.FSMSnapshot, error) { return nil, io.EOF }
func (nothing) Restore(io.ReadCloser) error         { return nil }

func main() {
	_, transport := raft.NewInmemTransport("n")
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger, conf.BatchApplyCh = "n", hclog.NewNullLogger(), true
	store := raft.NewInmemStore()
	node, err := raft.NewRaft(conf, nothing{}, store, store, raft.NewInmemSnapshotStore(), transport)
	if err != nil {
		panic(err)
	}
	if err := node.Shutdown().Error(); err != nil {
		panic(err)
	}
	var answered atomic.Int64
	for range 64 {
		future := node.Apply(nil, time.Second)
		go func() {
			_ = future.Error()
			answered.Add(1)
		}()
	}
	time.Sleep(2 * time.Second)
	if answered.Load() < 64 {
		fmt.Println("some of 64 proposals are never answered")
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "some of 64 proposals are never answered" ] || { echo "this has changed" >&2; exit 1; }
