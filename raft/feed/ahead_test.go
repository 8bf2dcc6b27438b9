package feed

import (
	"context"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"

	"appliance/raft"
	"appliance/raft/rafttest"
)

// unconfirmed is a master that takes itself for the leader, which the others do not confirm.
type unconfirmed struct {
	idleMaster
	asked *atomic.Bool // whether it leads, as it is when its follower is ahead
}

func (m unconfirmed) Established() bool             { m.asked.Store(true); return true }
func (unconfirmed) Linearize(context.Context) error { return raft.ErrNoLeader }

// put applies a line, with an envelope of version 1.
func put(r *raft.Replica, index, term uint64, line string) {
	env := append(make([]byte, 26), line...)
	env[0], env[2], env[3] = 1, byte(index), byte(term)
	r.Apply([]raft.Entry{{Index: index, Term: term, Data: env}})
}

// An agent comes to a master that lacks its last entry. That one may be of a deposed leader, or the agent's entry may be lost
// by a recovery: it shows when the master has an entry of that index.
func TestAgentThatIsAhead(t *testing.T) {
	for name, second := range map[string]struct {
		term uint64
		line string
	}{"the same history": {2, "known"}, "another history": {3, "other"}} {
		t.Run(name, func(t *testing.T) {
			sm := &rafttest.Journal{}
			first, next := raft.NewReplica(&rafttest.Journal{}), raft.NewReplica(sm)
			c, lost := rafttest.New(t, 2), make(chan struct{})
			var asked atomic.Bool
			c.OnStart = func(m *rafttest.Member, mux *http.ServeMux) {
				if m == c.Members[0] {
					NewServer(idleMaster{first}, rafttest.Logger(), lost).Mount(mux)
				} else {
					NewServer(unconfirmed{idleMaster{next}, &asked}, rafttest.Logger(), nil).Mount(mux)
				}
			}
			c.Up()
			put(first, 1, 2, "common")
			put(next, 1, 2, "common")
			put(first, 2, 2, "known")
			var master atomic.Int32
			a := follow(t, c, t.TempDir(), func() []string { return []string{c.Members[master.Load()].Addr} })
			a.reach(t, 2)
			master.Store(1)
			close(lost)
			for range 2 { // the second time it has decided
				asked.Store(false)
				rafttest.Eventually(t, "the next master", func() bool { return asked.Load() || a.replica.Applied() < 2 })
			}
			if at := a.replica.Applied(); at != 2 {
				t.Fatalf("it has gone back to entry %d", at)
			}
			put(next, 2, second.term, second.line)
			put(next, 3, 3, "next")
			if a.reach(t, 3); !slices.Equal(a.sm.Text(), sm.Text()) {
				t.Errorf("it has %q, the master %q", a.sm.Text(), sm.Text())
			}
		})
	}
}
