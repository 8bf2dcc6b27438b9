#!/bin/sh
# github.com/hashicorp/raft v1.8.0, a voter whose stable store refuses one write (also reported as its issue 661).
#
# Expected: a vote that could not be stored is no vote, and none goes to a candidate that lacks entries (Raft paper, 5.4.1).
# Seen:     term and candidate of a vote are two writes. After only the first, the candidate of the previous vote counts as
#           having this one, and is granted it without a look at its log.
# Output:   a candidate with 1 of 2 entries gets the vote: false; after a vote for another one was stored in part: true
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
	"errors"
	"fmt"
	"io"
	"log"
	"time"

	"github.com/hashicorp/raft"
)

type full struct{ *raft.InmemStore }

func (s full) Set(key, value []byte) error {
	if string(value) == "new" {
		return errors.New("no space left")
	}
	return s.InmemStore.Set(key, value)
}

func main() {
	_, own := raft.NewInmemTransport("voter")
	_, peer := raft.NewInmemTransport("peer")
	peer.Connect("voter", own)
	conf := raft.DefaultConfig()
	conf.LocalID, conf.LogOutput, conf.HeartbeatTimeout, conf.ElectionTimeout = "voter", io.Discard, time.Minute, time.Minute
	store := raft.NewInmemStore()
	_, err := raft.NewRaft(conf, &raft.MockFSM{}, store, full{store}, raft.NewInmemSnapshotStore(), own)
	check(err)
	from := func(name string) raft.RPCHeader {
		return raft.RPCHeader{ProtocolVersion: 3, ID: []byte(name), Addr: []byte(name)}
	}
	vote := func(name string, term, last uint64) bool {
		var resp raft.RequestVoteResponse
		check(peer.RequestVote("voter", "voter", &raft.RequestVoteRequest{RPCHeader: from(name), Term: term, LastLogIndex: last, LastLogTerm: last, LeadershipTransfer: true}, &resp))
		return resp.Granted
	}
	vote("old", 1, 0)
	entries := []*raft.Log{{Index: 1, Term: 1, Type: raft.LogNoop}, {Index: 2, Term: 2, Type: raft.LogNoop}}
	check(peer.AppendEntries("voter", "voter", &raft.AppendEntriesRequest{RPCHeader: from("new"), Term: 2, Entries: entries}, &raft.AppendEntriesResponse{}))
	before := vote("old", 3, 1)
	vote("new", 4, 2)
	fmt.Printf("a candidate with 1 of 2 entries gets the vote: %v; after a vote for another one was stored in part: %v\n", before, vote("old", 4, 1))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "a candidate with 1 of 2 entries gets the vote: false; after a vote for another one was stored in part: true" ] || { echo "this has changed" >&2; exit 1; }
