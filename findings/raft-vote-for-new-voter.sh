#!/bin/sh
# github.com/hashicorp/raft v1.8.0, a follower.
#
# Expected: a candidate with the longer log gets the vote, whatever members the
#           follower knows (Raft paper, section 6): the follower may have missed
#           the entry that made the candidate a voter.
# Seen:     the follower refuses. If the leader is lost for ever before it has
#           sent that entry, the two that are left are a majority and never elect
#           a leader.
# Output:   vote for the new voter: false, for one that the follower knows: true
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

func main() {
	follower, in := raft.NewInmemTransport("f")
	_, out := raft.NewInmemTransport("o")
	out.Connect(follower, in)
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = "f", hclog.NewNullLogger()
	conf.HeartbeatTimeout, conf.ElectionTimeout = time.Minute, time.Minute
	store, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	must(raft.BootstrapCluster(conf, store, store, snaps, in, raft.Configuration{Servers: []raft.Server{
		{ID: "f", Address: follower}, {ID: "old", Address: "old"}, {ID: "new", Address: "new", Suffrage: raft.Nonvoter}}}))
	_, err := raft.NewRaft(conf, nothing{}, store, store, snaps, in)
	must(err)
	vote := func(candidate string) bool {
		var resp raft.RequestVoteResponse
		must(out.RequestVote("f", follower, &raft.RequestVoteRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(candidate), Addr: []byte(candidate)},
			Term: 2, LastLogIndex: 9, LastLogTerm: 1}, &resp))
		return resp.Granted
	}
	fmt.Printf("vote for the new voter: %v, for one that the follower knows: %v\n", vote("new"), vote("old"))
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "vote for the new voter: false, for one that the follower knows: true" ] || { echo "this has changed" >&2; exit 1; }
