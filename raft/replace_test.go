package raft_test

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft"
	"appliance/raft/rafttest"
)

// uneven is a cluster of three whose leader can be cut off from each of the others.
type uneven struct {
	*rafttest.Cluster
	old, ahead, behind *rafttest.Member
	disks              map[*rafttest.Member]*rafttest.Disk
	cutBehind, cutAll  atomic.Bool
}

// newUneven returns a cluster in which the follower with the lower id lacks an entry.
func newUneven(t *testing.T) *uneven {
	u := &uneven{Cluster: rafttest.New(t, 3), disks: map[*rafttest.Member]*rafttest.Disk{}}
	for i, m := range u.Members {
		u.disks[m] = rafttest.NewDisk(uint64(i))
		m.Storage = u.disks[m].Open
	}
	u.OnDial = func(from *rafttest.Member, to string, conn net.Conn) net.Conn {
		return cutConn{conn, func() bool {
			if !u.cutBehind.Load() {
				return false
			}
			between := func(m *rafttest.Member) bool { return from == u.old && to == m.Addr || from == m && to == u.old.Addr }
			return between(u.behind) || u.cutAll.Load() && between(u.ahead)
		}}
	}
	u.Up()
	for _, m := range u.Members {
		rafttest.Put(t, m.Node, "from "+m.ID) // so that all know the configuration
	}
	u.old = u.Leader()
	for _, m := range u.Members {
		if m != u.old {
			u.behind, u.ahead = u.ahead, m
		}
	}
	raft.Strain(u.old.Node, time.Minute) // it keeps its lease on a busy machine, too
	u.cutBehind.Store(true)
	rafttest.Put(t, u.old.Node, "not on all")
	return u
}

// After a time with slow disks the timeouts are long, and not the same on all masters. None of them is waited for when
// the leader has ended, and the follower that cannot win spoils no election, whichever is fit to lead.
func TestAnEndedLeaderIsReplacedInOneElection(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*testing.T, *uneven){
		"its process is gone": func(_ *testing.T, u *uneven) { u.old.Stop(false) },
		"it cannot write its log": func(t *testing.T, u *uneven) {
			u.disks[u.old].Fill(rafttest.NoSpace)
			rafttest.Eventually(t, "failed write", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()
				_, _, _ = u.old.Node.Propose(ctx, []byte("refused")) // the outcome is unknown
				return !u.old.Node.IsLeader()
			})
		},
	} {
		for _, unfit := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, unfit %v", name, unfit), func(t *testing.T) {
				t.Parallel()
				u := newUneven(t)
				raft.Strain(u.ahead.Node, time.Minute)
				raft.Strain(u.behind.Node, 2*time.Second)
				u.ahead.Node.Unfit("its disk was slow", unfit)
				rafttest.Eventually(t, "known fitness", func() bool { return raft.Defers(u.ahead.Node) == unfit })
				term := raft.Term(u.old.Node)
				end(t, u)
				rafttest.Eventually(t, "next term", func() bool { return raft.Term(u.ahead.Node) > term })
				if silence := u.ahead.Node.Stats().LastContact; silence > 5*time.Second {
					t.Errorf("the election began after %v: its timeout of 10 s was waited for", silence)
				}
				rafttest.Eventually(t, "leader", func() bool { return u.ahead.Node.IsLeader() || u.behind.Node.IsLeader() })
				if got := raft.Term(u.ahead.Node); got != term+1 && !unfit { // an unfit one hands over at once
					t.Errorf("%d elections", got-term)
				}
			})
		}
	}
}

// A follower whose timeout has passed long ago does not stand at the moment when that of a better candidate passes.
func TestASilentLeaderIsReplacedInOneElection(t *testing.T) {
	t.Parallel()
	u := newUneven(t)
	raft.Strain(u.ahead.Node, 600*time.Millisecond)
	term := raft.Term(u.old.Node)
	u.cutAll.Store(true)
	next := anotherLeads(t, u.Cluster, u.old)
	if got := raft.Term(next.Node); got != term+1 {
		t.Errorf("%d elections", got-term)
	}
}

// The only follower that can win asks for pre-votes long before the other one gives up on the leader.
func TestAnEarlyCandidateReplacesASilentLeader(t *testing.T) {
	t.Parallel()
	u := newUneven(t)
	raft.Strain(u.behind.Node, 800*time.Millisecond)
	u.cutAll.Store(true)
	rafttest.Put(t, anotherLeads(t, u.Cluster, u.old).Node, "again")
}
