#!/bin/sh
# github.com/hashicorp/raft v1.8.0, a follower.
#
# Expected: an append commits no more than it covers (Raft paper, figure 2:
#           "the index of last new entry").
# Seen:     the follower takes the end of its own log for that. Entries 6 to 8,
#           which a deposed leader has left there and nobody has committed, are
#           applied as soon as the new leader sends entries 1 to 5 and says that
#           it has committed 8. A leader sends only a part (MaxAppendEntries) to
#           a follower whose position it does not know.
# Output:   applied 1 2 3 4 5 old6 old7 old8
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

type printer struct{}

func (printer) Apply(l *raft.Log) any               { fmt.Printf(" %s", l.Data); return nil }
func (printer) Snapshot() (raft.FSMSnapshot, error) { return nil, io.EOF }
func (printer) Restore(io.ReadCloser) error         { return io.EOF }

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
	_, err := raft.NewRaft(conf, printer{}, store, store, raft.NewInmemSnapshotStore(), in)
	must(err)
	fmt.Print("applied")
	var logs []*raft.Log
	for i := range uint64(8) {
		l := &raft.Log{Index: i + 1, Term: 1, Data: []byte(fmt.Sprint(i + 1))}
		if i >= 5 {
			l.Term, l.Data = 2, append([]byte("old"), l.Data...)
		}
		logs = append(logs, l)
	}
	send := func(term, commit uint64, logs []*raft.Log) {
		header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("l"), Addr: []byte(leader)}
		must(out.AppendEntries("f", follower, &raft.AppendEntriesRequest{RPCHeader: header, Term: term, Entries: logs, LeaderCommitIndex: commit}, &raft.AppendEntriesResponse{}))
	}
	send(2, 0, logs)     // by the leader that is deposed then
	send(3, 8, logs[:5]) // by its successor, which has committed other entries 6 to 8
	time.Sleep(time.Second)
	fmt.Println()
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "applied 1 2 3 4 5 old6 old7 old8" ] || { echo "this has changed" >&2; exit 1; }
