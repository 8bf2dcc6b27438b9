#!/bin/sh
# github.com/hashicorp/raft v1.8.0, replication to a follower that was unreachable.
#
# Expected: a follower that answers heartbeats again gets the entries that it lacks.
# Seen:     heartbeats and appends back off separately. The first resume within half a
#           heartbeat timeout, but that does not end the pause of the second, which grows
#           to 10.24 s. So after 12 s away, a follower knows its leader, and the leader
#           counts it as in contact, but it gets no entry for about 8 s.
# Output:   heartbeats within 2 s: true, entries within 5 s: false, within 15 s: true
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
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	_, out := raft.NewInmemTransport("l")
	_, in := raft.NewInmemTransport("f")
	start := func(t *raft.InmemTransport) *raft.Raft {
		conf := raft.DefaultConfig()
		conf.LocalID, conf.Logger = raft.ServerID(t.LocalAddr()), hclog.NewNullLogger()
		store := raft.NewInmemStore()
		node, err := raft.NewRaft(conf, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), t)
		must(err)
		return node
	}
	leader, follower := start(out), start(in)
	must(leader.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: "l", Address: "l"}}}).Error())
	<-leader.LeaderCh()
	must(leader.AddNonvoter("f", "f", 0, 0).Error())
	time.Sleep(12 * time.Second)
	out.Connect("f", in)
	back := time.Now()
	within := func(limit time.Duration, ok func() bool) bool {
		for !ok() && time.Since(back) < limit {
			time.Sleep(10 * time.Millisecond)
		}
		return ok()
	}
	heard := func() bool { return !follower.LastContact().IsZero() }
	has := func() bool { return follower.LastIndex() > 0 }
	fmt.Printf("heartbeats within 2 s: %v, entries within 5 s: %v, within 15 s: %v\n",
		within(2*time.Second, heard), within(5*time.Second, has), within(15*time.Second, has))
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "heartbeats within 2 s: true, entries within 5 s: false, within 15 s: true" ] || { echo "this has changed" >&2; exit 1; }
