#!/bin/sh
# github.com/hashicorp/raft v1.8.0, a follower with a monotonic log store, such as
# github.com/hashicorp/raft-wal.
#
# Expected: after a snapshot up to entry 5 the follower accepts entry 6.
# Seen:     it refuses every append, until it is restarted. Its log had 10 entries
#           of a deposed leader. The snapshot empties the log, but the follower
#           still takes 10 for the index of its last entry.
# Output:   snapshot installed: true, next entry accepted: false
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
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

type monotonic struct{ *raft.InmemStore }

func (monotonic) IsMonotonic() bool { return true }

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
	leader, out := raft.NewInmemTransport("l")
	out.Connect(follower, in)
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = "f", hclog.NewNullLogger()
	conf.HeartbeatTimeout, conf.ElectionTimeout = time.Minute, time.Minute
	store := raft.NewInmemStore()
	_, err := raft.NewRaft(conf, nothing{}, monotonic{store}, store, raft.NewInmemSnapshotStore(), in)
	must(err)
	header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("l"), Addr: []byte(leader)}
	send := func(term, before, termBefore uint64, logs ...*raft.Log) bool {
		var resp raft.AppendEntriesResponse
		must(out.AppendEntries("f", follower, &raft.AppendEntriesRequest{RPCHeader: header, Term: term, PrevLogEntry: before, PrevLogTerm: termBefore, Entries: logs}, &resp))
		return resp.Success
	}
	var logs []*raft.Log
	for i := range uint64(10) {
		logs = append(logs, &raft.Log{Index: i + 1, Term: 1})
	}
	send(1, 0, 0, logs...) // by the leader that is deposed then
	members := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "f", Address: follower}, {ID: "l", Address: leader}}})
	var installed raft.InstallSnapshotResponse
	must(out.InstallSnapshot("f", follower, &raft.InstallSnapshotRequest{RPCHeader: header, SnapshotVersion: 1, Term: 2, LastLogIndex: 5, LastLogTerm: 2,
		Configuration: members, ConfigurationIndex: 1, Size: 1}, &installed, strings.NewReader("s")))
	fmt.Printf("snapshot installed: %v, next entry accepted: %v\n", installed.Success, send(2, 5, 2, &raft.Log{Index: 6, Term: 2}))
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "snapshot installed: true, next entry accepted: false" ] || { echo "this has changed" >&2; exit 1; }
