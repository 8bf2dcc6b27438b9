#!/bin/sh
# github.com/hashicorp/raft v1.8.0, a leader whose log store refuses one write.
#
# Expected: a server uses the latest configuration in its log (Raft paper, section 6).
# Seen:     it also uses one whose entry it could not store. Other entries take that index, and it keeps the configuration
#           until it starts again.
# Output:   AddNonvoter: no space left; after a later entry is committed: 2 servers, and after a restart: 1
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

func (s full) StoreLogs(logs []*raft.Log) error {
	if logs[0].Type == raft.LogConfiguration {
		return errors.New("no space left")
	}
	return s.InmemStore.StoreLogs(logs)
}

func main() {
	conf := raft.DefaultConfig()
	conf.LocalID, conf.LogOutput = "a", io.Discard
	store, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	_, own := raft.NewInmemTransport("a")
	check(raft.BootstrapCluster(conf, store, store, snaps, own, raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}))
	start := func() *raft.Raft {
		r, err := raft.NewRaft(conf, &raft.MockFSM{}, full{store}, store, snaps, own)
		check(err)
		return r
	}
	commit := func(r *raft.Raft) (servers int) {
		for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(50 * time.Millisecond) {
			if r.Apply(nil, time.Second).Error() == nil {
				return len(r.GetConfiguration().Configuration().Servers)
			}
		}
		return 0
	}
	r := start()
	commit(r)
	err := r.AddNonvoter("b", "b", 0, time.Second).Error()
	kept := commit(r)
	check(r.Shutdown().Error())
	fmt.Printf("AddNonvoter: %v; after a later entry is committed: %d servers, and after a restart: %d\n", err, kept, commit(start()))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "AddNonvoter: no space left; after a later entry is committed: 2 servers, and after a restart: 1" ] || { echo "this has changed" >&2; exit 1; }
