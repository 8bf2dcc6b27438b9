#!/bin/sh
# github.com/hashicorp/memberlist v0.7.0, TransmitLimitedQueue.
#
# Expected: news of three subjects is queued, so three messages are sent.
# Seen:     two. When the only message in the queue is replaced by a newer one
#           about the same subject, the queue starts to number from 1 again; a
#           later message of equal length gets the number of the waiting one and
#           takes its place. The subject's news is never sent.
# Output:   sent: c1 b1
# Upstream: pull requests 263 and 322 of the project, open when this was written.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/hashicorp/memberlist v0.7.0
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"

	"github.com/hashicorp/memberlist"
)

type news struct{ subject, text string }

func (n news) Name() string                            { return n.subject }
func (n news) Message() []byte                         { return []byte(n.text) }
func (n news) Invalidates(_ memberlist.Broadcast) bool { return false } // by name
func (n news) Finished()                               {}

func main() {
	q := memberlist.TransmitLimitedQueue{NumNodes: func() int { return 3 }, RetransmitMult: 1}
	for _, n := range []news{{"a", "a1"}, {"a", "a2"}, {"b", "b1"}, {"c", "c1"}} {
		q.QueueBroadcast(n)
	}
	fmt.Print("sent:")
	for _, m := range q.GetBroadcasts(0, 1000) {
		fmt.Printf(" %s", m)
	}
	fmt.Println()
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
[ "$got" = "sent: c1 b1" ] || { echo "this has changed" >&2; exit 1; }
