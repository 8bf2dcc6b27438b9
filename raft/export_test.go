package raft

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"
)

// stalls maps directories to functions that run before each write below them. The hook is set before any node opens,
// so that tests with stalls may run in parallel.
var stalls sync.Map

func init() {
	beforeWrite = func(dir string) {
		stalls.Range(func(below, fn any) bool {
			if strings.HasPrefix(dir, below.(string)) {
				fn.(func())()
			}
			return true
		})
	}
}

// Stall makes every write below dir call fn first; nil ends that.
func Stall(dir string, fn func()) {
	if fn == nil {
		stalls.Delete(dir)
		return
	}
	stalls.Store(dir, fn)
}

// Campaign makes a node a candidate now, whoever leads.
func Campaign(n *Node) error {
	return n.trans.campaign(hraft.ServerID(n.conf.ID), hraft.ServerAddress(n.conf.Addr))
}

// ReadFor gets a read index on a leader for a follower that is in the given term.
func ReadFor(ctx context.Context, leader *Node, id string, term uint64) (uint64, error) {
	return leader.readHere(ctx, asker{id, term})
}

// Term returns a node's term.
func Term(n *Node) uint64 { return n.raft.CurrentTerm() }

// Strain gives a node the contact timeout that follows from messages that were so late, for gapMemory.
func Strain(n *Node, late time.Duration) {
	n.contact.mu.Lock()
	defer n.contact.mu.Unlock()
	g := gap{duration{time.Now(), late}, true}
	n.contact.gaps = slices.Repeat([]gap{g}, gapsKept)
}

// Defers reports whether a node lets others stand for election first.
func Defers(n *Node) bool { return n.trans.deferElection.Load() }

// Watch wraps a log store as a node does.
func Watch(store hraft.LogStore) hraft.LogStore { return &diskLog{LogStore: store} }
