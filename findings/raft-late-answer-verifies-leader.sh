#!/bin/sh
# github.com/hashicorp/raft v1.8.0, VerifyLeader.
#
# Expected: VerifyLeader returns nil if a majority accepts the leader after the
#           call. Reads that rely on it are then linearizable.
# Seen:     it also counts an answer to a request that was sent before the call.
#           While that answer was on its way, the others may have elected another
#           leader, which has acknowledged writes that the read does not have.
# Output:   verified by the answer to an earlier request: true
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

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func accept(rpc raft.RPC) {
	req := rpc.Command.(*raft.AppendEntriesRequest)
	rpc.Respond(&raft.AppendEntriesResponse{Term: req.Term, Success: true, LastLog: req.PrevLogEntry + uint64(len(req.Entries))}, nil)
}

func main() {
	leader, out := raft.NewInmemTransportWithTimeout("l", 10*time.Second)
	follower, in := raft.NewInmemTransport("f")
	out.Connect(follower, in)
	var hold atomic.Bool
	held := make(chan raft.RPC, 1000)
	go func() { // the follower
		for rpc := range in.Consumer() {
			switch req := rpc.Command.(type) {
			case *raft.RequestPreVoteRequest:
				rpc.Respond(&raft.RequestPreVoteResponse{Term: req.Term, Granted: true}, nil)
			case *raft.RequestVoteRequest:
				rpc.Respond(&raft.RequestVoteResponse{Term: req.Term, Granted: true}, nil)
			case *raft.AppendEntriesRequest:
				if hold.Load() {
					held <- rpc
				} else {
					accept(rpc)
				}
			}
		}
	}()
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = "l", hclog.NewNullLogger()
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 2*time.Second, 2*time.Second, 2*time.Second
	store, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	must(raft.BootstrapCluster(conf, store, store, snaps, out, raft.Configuration{Servers: []raft.Server{{ID: "l", Address: leader}, {ID: "f", Address: follower}}}))
	node, err := raft.NewRaft(conf, nothing{}, store, store, snaps, out)
	must(err)
	<-node.LeaderCh()
	must(node.Barrier(0).Error())
	hold.Store(true)
	before := <-held
	verified := node.VerifyLeader()
	time.Sleep(200 * time.Millisecond) // later requests are held and never answered
	accept(before)
	fmt.Printf("verified by the answer to an earlier request: %v\n", verified.Error() == nil)
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "verified by the answer to an earlier request: true" ] || { echo "this has changed" >&2; exit 1; }
