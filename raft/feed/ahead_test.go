package feed

import (
	"context"
	"encoding/binary"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/rafttest"
	"appliance/raft/state"
	"appliance/raft/storage"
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

// The same for an agent that holds a part: no later change would remove the row that only the other history has.
func TestPartThatIsAhead(t *testing.T) {
	l := &large{Cluster: rafttest.New(t, 2), t: t}
	stores, lost := []*state.Store{state.New(), state.New()}, make(chan struct{})
	first, next := raft.NewReplica(command.NewMachine(stores[0])), raft.NewReplica(command.NewMachine(stores[1]))
	var asked atomic.Bool
	l.OnStart = func(m *rafttest.Member, mux *http.ServeMux) {
		s, store := NewServer(idleMaster{first}, rafttest.Logger(), lost), stores[0]
		if m != l.Members[0] {
			s, store = NewServer(unconfirmed{idleMaster{next}, &asked}, rafttest.Logger(), nil), stores[1]
		}
		serveParts(t, s, store, mux)
	}
	l.Up()
	environment := func(r *raft.Replica, index, term uint64, name string) {
		raw, err := command.Encode(&command.PutEnvironment{Environment: model.Environment{Name: name}})
		if err != nil {
			t.Fatal(err)
		}
		put(r, index, term, string(raw))
	}
	environment(first, 1, 2, "common")
	environment(next, 1, 2, "common")
	environment(first, 2, 2, "lost")
	var master atomic.Int32
	l.masters = func() []string { return []string{l.Members[master.Load()].Addr} }
	h := l.agent("a1", t.TempDir(), 0, false)
	has := func(name string) bool { return state.Environments.Get(h.store.Snapshot(), name) != nil }
	rafttest.Eventually(t, "the part", func() bool { return h.part.Load() && has("lost") })
	master.Store(1)
	close(lost)
	rafttest.Eventually(t, "the next master", asked.Load)
	environment(next, 2, 3, "other")
	rafttest.Eventually(t, "the other history", func() bool { return has("other") })
	if has("lost") {
		t.Error("it has kept a row of the lost history")
	}
}

// committer is a state machine whose entries change only the index of a store.
type committer struct {
	raft.StateMachine
	store *state.Store
}

func (c committer) Apply(index, _ uint64, _ []byte) any {
	c.store.Begin().Commit(index)
	return nil
}

// An agent tells its next master only the index. That one does not know of a later row, which may be gone again.
func TestPartsHaveNoRowsAfterTheirIndex(t *testing.T) {
	store := state.New()
	replica := raft.NewReplica(committer{store: store})
	p := NewServer(idleMaster{replica}, rafttest.Logger(), nil).Parts(store)
	const last = 100_000
	var applying sync.WaitGroup
	defer applying.Wait()
	applying.Go(func() {
		for index := uint64(1); index <= last; index++ {
			env := make([]byte, 26)
			env[0] = 1
			binary.BigEndian.PutUint64(env[2:], index)
			replica.Apply([]raft.Entry{{Index: index, Term: 1, Data: env}})
		}
	})
	for p.at.index < last {
		if p.look(); p.at.view.Index() != p.at.index {
			t.Fatalf("the rows of entry %d are sent as those of %d", p.at.view.Index(), p.at.index)
		}
	}
}

// The lost masters had elected a leader without the survivor. Its own entries must not have that term.
func TestAgentLosesTheEntriesThatARecoveryHasLost(t *testing.T) {
	t.Parallel()
	c, dir := masters(t, 3, ringEntries), t.TempDir()
	survivor := c.Leader()
	rafttest.Put(t, survivor.Node, "common")
	survivor.Stop(false)
	a := follow(t, c, dir, all(c))
	a.reach(t, rafttest.Put(t, c.Leader().Node, "lost"))
	a.stop()
	for _, m := range c.Members {
		if m.Running() {
			m.Stop(false)
		}
	}
	files := storage.Files{Dir: survivor.Dir}
	if _, err := raft.Recover(raft.Config{ID: survivor.ID, Addr: survivor.Addr, Files: files, Replica: raft.NewReplica(&rafttest.Journal{}), Log: rafttest.Logger()}); err != nil {
		t.Fatal(err)
	}
	survivor.Start()
	var last uint64
	for last <= a.replica.Applied() {
		last = rafttest.Put(t, survivor.Node, "new")
	}
	a = follow(t, c, dir, all(c))
	if a.reach(t, last); !slices.Equal(a.sm.Text(), survivor.SM.Text()) {
		t.Errorf("it has %q, the master %q", a.sm.Text(), survivor.SM.Text())
	}
}

// An agent that changes between the whole state and a part needs all anew. A master that has started without a majority has
// only its last snapshot.
func TestAgentTakesNoOlderStateInPlaceOfItsOwn(t *testing.T) {
	for name, partsFrom := range map[string][2]int{"whole to part": {100, 4}, "part to whole": {0, 100}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, dir := newLarge(t, 3), t.TempDir()
			l.deploy("/test/a", "a1")
			h := l.agent("a1", dir, partsFrom[0], false)
			l.check(h, "a1", false, nil)
			h.stop()
			before, part := h.conf.Replica.Applied(), h.part.Load()
			for _, m := range l.Members {
				m.Stop(false)
			}
			l.Members[0].Start()
			h = l.agent("a1", dir, partsFrom[1], false)
			time.Sleep(1500 * time.Millisecond) // on a slow machine it may not have asked yet, which fails nothing
			if at := h.conf.Replica.Applied(); at < before {
				t.Errorf("it has gone back from entry %d to %d", before, at)
			}
			l.Members[1].Start()
			rafttest.Eventually(t, "the other kind of state", func() bool { return h.part.Load() != part && h.conf.Replica.Applied() >= before })
		})
	}
}
