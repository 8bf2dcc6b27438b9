#!/bin/sh
# github.com/hashicorp/raft v1.8.0, a follower.
#
# Expected: a snapshot up to entry 5 that arrives when the follower has applied
#           10 entries changes nothing: it brings nothing new.
# Seen:     the follower restores it, and its state goes back to entry 5. Only
#           the term of the request is compared. A leader sends such a snapshot
#           when an earlier one took too long and the follower caught up
#           meanwhile; until it is sent the entries again, the follower has
#           forgotten what it has acknowledged.
# Output:   applied 10, after the snapshot 5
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
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// counter counts what was applied; a snapshot of it is as many bytes.
type counter struct{ atomic.Int64 }

func (c *counter) Apply(*raft.Log) any                 { return c.Add(1) }
func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return nil, io.EOF }
func (c *counter) Restore(r io.ReadCloser) error {
	b, err := io.ReadAll(r)
	c.Store(int64(len(b)))
	return err
}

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
	c, store := &counter{}, raft.NewInmemStore()
	_, err := raft.NewRaft(conf, c, store, store, raft.NewInmemSnapshotStore(), in)
	must(err)
	header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("l"), Addr: []byte(leader)}
	var logs []*raft.Log
	for i := range uint64(10) {
		logs = append(logs, &raft.Log{Index: i + 1, Term: 1})
	}
	must(out.AppendEntries("f", follower, &raft.AppendEntriesRequest{RPCHeader: header, Term: 1, Entries: logs, LeaderCommitIndex: 10}, &raft.AppendEntriesResponse{}))
	for end := time.Now().Add(10 * time.Second); c.Load() < 10 && time.Now().Before(end); time.Sleep(time.Millisecond) {
	}
	fmt.Printf("applied %d, ", c.Load())
	members := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "f", Address: follower}, {ID: "l", Address: leader}}})
	must(out.InstallSnapshot("f", follower, &raft.InstallSnapshotRequest{RPCHeader: header, SnapshotVersion: 1, Term: 1, LastLogIndex: 5, LastLogTerm: 1,
		Configuration: members, ConfigurationIndex: 1, Size: 5}, &raft.InstallSnapshotResponse{}, strings.NewReader("12345")))
	fmt.Printf("after the snapshot %d\n", c.Load())
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "applied 10, after the snapshot 5" ] || { echo "this has changed" >&2; exit 1; }
