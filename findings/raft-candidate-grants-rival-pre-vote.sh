#!/bin/sh
# github.com/hashicorp/raft v1.8.0, a candidate.
#
# Expected: a pre-vote tells whether the vote would be granted (Ongaro's thesis, section 9.6). A candidate has
#           given its vote to itself, so it refuses both for its own term.
# Seen:     it grants the pre-vote and refuses the vote. With the third of three voters lost, the other one has a
#           majority of pre-votes, stands in the same term, and neither wins.
# Output:   candidate in term 2; for that term a rival gets the pre-vote: true, the vote: false
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/hashicorp/raft v1.8.0
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"
	"io"
	"log"
	"time"

	"github.com/hashicorp/raft"
)

func main() {
	_, own := raft.NewInmemTransport("candidate")
	_, rival := raft.NewInmemTransport("rival")
	rival.Connect("candidate", own)
	own.Connect("rival", rival)
	conf := raft.DefaultConfig()
	conf.LocalID, conf.LogOutput, conf.HeartbeatTimeout, conf.ElectionTimeout = "candidate", io.Discard, time.Minute, time.Minute
	var voters raft.Configuration
	for _, name := range []string{"candidate", "rival", "lost"} {
		voters.Servers = append(voters.Servers, raft.Server{ID: raft.ServerID(name), Address: raft.ServerAddress(name)})
	}
	store, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	check(raft.BootstrapCluster(conf, store, store, snaps, own, voters))
	_, err := raft.NewRaft(conf, &raft.MockFSM{}, store, store, snaps, own)
	check(err)

	from := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("rival"), Addr: []byte("rival")}
	check(rival.TimeoutNow("candidate", "candidate", &raft.TimeoutNowRequest{RPCHeader: from}, &raft.TimeoutNowResponse{}))
	term := (<-rival.Consumer()).Command.(*raft.RequestVoteRequest).Term // still on its way
	var pre raft.RequestPreVoteResponse
	check(rival.RequestPreVote("candidate", "candidate", &raft.RequestPreVoteRequest{RPCHeader: from, Term: term, LastLogIndex: 1, LastLogTerm: 1}, &pre))
	var vote raft.RequestVoteResponse
	check(rival.RequestVote("candidate", "candidate", &raft.RequestVoteRequest{RPCHeader: from, Term: term, LastLogIndex: 1, LastLogTerm: 1}, &vote))
	fmt.Printf("candidate in term %d; for that term a rival gets the pre-vote: %v, the vote: %v\n", term, pre.Granted, vote.Granted)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "candidate in term 2; for that term a rival gets the pre-vote: true, the vote: false" ] || { echo "this has changed" >&2; exit 1; }
