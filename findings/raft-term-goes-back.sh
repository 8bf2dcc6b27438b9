#!/bin/sh
# github.com/hashicorp/raft v1.8.0 with its TCP transport, a follower whose stable store is slow once.
#
# Expected: the term of a server only rises (Raft paper, figure 2).
# Seen:     a heartbeat stores its term beside the main loop. If that votes in a later term meanwhile, the server ends up in
#           the earlier one, and acknowledges entries of the leader that it has just voted out.
# Output:   vote in term 6: true; then the term is 5, and an entry of term 5 is acknowledged: true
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

type slow struct {
	*raft.InmemStore
	began chan bool
}

func (s slow) SetUint64(key []byte, n uint64) error {
	if n == 5 {
		s.began <- true
		time.Sleep(time.Second)
	}
	return s.InmemStore.SetUint64(key, n)
}

func main() {
	own, err := raft.NewTCPTransport("127.0.0.1:0", nil, 2, time.Minute, io.Discard)
	check(err)
	peer, err := raft.NewTCPTransport("127.0.0.1:0", nil, 2, time.Minute, io.Discard)
	check(err)
	conf := raft.DefaultConfig()
	conf.LocalID, conf.LogOutput, conf.HeartbeatTimeout, conf.ElectionTimeout = "f", io.Discard, time.Minute, time.Minute
	store := slow{raft.NewInmemStore(), make(chan bool)}
	r, err := raft.NewRaft(conf, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), own)
	check(err)
	from := func(name string) raft.RPCHeader {
		return raft.RPCHeader{ProtocolVersion: 3, ID: []byte(name), Addr: []byte(name)}
	}
	send := func(entries ...*raft.Log) bool {
		var resp raft.AppendEntriesResponse
		check(peer.AppendEntries("f", own.LocalAddr(), &raft.AppendEntriesRequest{RPCHeader: from("leader"), Term: 5, Entries: entries}, &resp))
		return resp.Success
	}
	heartbeat := make(chan bool)
	go func() { heartbeat <- send() }()
	<-store.began
	var vote raft.RequestVoteResponse
	check(peer.RequestVote("f", own.LocalAddr(), &raft.RequestVoteRequest{RPCHeader: from("candidate"), Term: 6}, &vote))
	<-heartbeat
	term := r.CurrentTerm()
	fmt.Printf("vote in term 6: %v; then the term is %d, and an entry of term 5 is acknowledged: %v\n", vote.Granted, term, send(&raft.Log{Index: 1, Term: 5, Type: raft.LogNoop}))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "vote in term 6: true; then the term is 5, and an entry of term 5 is acknowledged: true" ] || { echo "this has changed" >&2; exit 1; }
