package raft_test

import (
	"errors"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"appliance/raft"
	"appliance/raft/rafttest"
	"appliance/raft/storage"
)

// unrecorded is a store that stores entries but cannot write the record of them.
type unrecorded struct {
	*storage.Store
	refuse *atomic.Bool
}

func (s unrecorded) StoreLogs(logs []*hraft.Log) error {
	if err := s.Store.StoreLogs(logs); err != nil || !s.refuse.Load() {
		return err
	}
	return os.ErrClosed
}

func (s unrecorded) DeleteRange(low, high uint64) error {
	if s.refuse.Load() {
		return os.ErrClosed
	}
	return s.Store.DeleteRange(low, high)
}

func (s unrecorded) Recordable() bool { return !s.refuse.Load() && s.Store.Recordable() }

// The log stores an entry, but writing the record of it fails, while all other files of the master work. Raft assumes
// that the entry is not stored, and everything that it appends from then on is refused. Only a restart repairs that, and
// until one is possible the master must report that it is unfit.
func TestFailedRecordOfTheLogIsFoundAndRepaired(t *testing.T) {
	for _, who := range []string{"leader", "follower"} {
		t.Run(who, func(t *testing.T) {
			t.Parallel()
			c := rafttest.New(t, 3)
			refuse := map[*rafttest.Member]*atomic.Bool{}
			for _, x := range c.Members {
				refuse[x] = &atomic.Bool{}
				x.Storage = func() (raft.Storage, error) {
					s, err := storage.Open(storage.Files{Dir: x.Dir}, hclog.NewNullLogger())
					return unrecorded{s, refuse[x]}, err
				}
			}
			c.Up()
			before := rafttest.Put(t, c.Leader().Node, "before")
			for _, x := range c.Members { // one that has nothing yet is behind for another reason
				if err := x.Node.WaitApplied(t.Context(), before); err != nil {
					t.Fatal(err)
				}
			}
			m := c.Leader()
			if who == "follower" {
				m = c.Follower()
			}
			refuse[m].Store(true)
			rafttest.Put(t, c.Members[0].Node, "during")
			other := anotherLeads(t, c, m)
			rafttest.Eventually(t, "report of the failure", m.Node.Behind)
			for end := time.Now().Add(3 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
				if st := m.Node.Stats(); !m.Node.Behind() || st.DiskError == "" || len(st.Unfit) == 0 || st.State == "Shutdown" {
					t.Fatalf("it seems healthy or has stopped, although it could not start again: %+v", st)
				}
			}
			refuse[m].Store(false)
			ended := make(chan error, 1)
			go func() { ended <- m.Wait() }()
			select {
			case err := <-ended:
				if !errors.Is(err, raft.ErrDisk) {
					t.Errorf("ended with %v", err)
				}
			case <-time.After(10 * time.Second):
				t.Fatalf("goes on as %+v", m.Node.Stats())
			}
			m.Stop(false)
			m.Start()
			last := rafttest.Put(t, m.Node, "after")
			for _, x := range c.Members {
				if err := x.Node.WaitApplied(t.Context(), last); err != nil {
					t.Fatal(err)
				}
			}
			if got := m.SM.Text(); !slices.Equal(got, []string{"before", "during", "after"}) || !slices.Equal(got, other.SM.Text()) {
				t.Errorf("it has %q, the leader %q", got, other.SM.Text())
			}
			rafttest.Eventually(t, "healthy master", func() bool { return len(m.Node.Stats().Unfit) == 0 && !m.Node.Behind() })
		})
	}
}

// noMembers is a store that refuses one change of the members.
type noMembers struct {
	*storage.Store
	refuse *atomic.Bool
}

func (s noMembers) StoreLogs(logs []*hraft.Log) error {
	if logs[0].Type == hraft.LogConfiguration && s.refuse.Swap(false) {
		return syscall.ENOSPC
	}
	return s.Store.StoreLogs(logs)
}

// hashicorp/raft takes the members of an entry that it could not store, and keeps them. As a leader, that master would
// count another majority than the others.
func TestMembersThatWereNotStoredAreForgotten(t *testing.T) {
	t.Parallel()
	c := rafttest.New(t, 3)
	var refuse atomic.Bool
	for _, x := range c.Members {
		x.Storage = func() (raft.Storage, error) {
			s, err := storage.Open(storage.Files{Dir: x.Dir}, hclog.NewNullLogger())
			return noMembers{s, &refuse}, err
		}
	}
	c.Up()
	rafttest.Put(t, c.Leader().Node, "before")
	m, other := c.Leader(), c.Follower()
	ended := make(chan error, 1)
	go func() { ended <- m.Wait() }()
	refuse.Store(true)
	if err := m.Node.RemoveServer(t.Context(), other.ID); err == nil || refuse.Load() {
		t.Fatalf("the change was not refused by the disk: %v", err)
	}
	last := rafttest.Put(t, other.Node, "after")
	select {
	case err := <-ended:
		if !errors.Is(err, raft.ErrDisk) {
			t.Errorf("ended with %v", err)
		}
		if at := m.Node.Replica().Applied(); at >= last {
			t.Errorf("it has applied entry %d, and so takes its members for committed", at)
		}
		m.Stop(false)
		m.Start()
	case <-time.After(10 * time.Second):
	}
	if err := m.Node.WaitApplied(t.Context(), last); err != nil {
		t.Fatal(err)
	}
	if servers, err := m.Node.Servers(); err != nil || len(servers) != 3 {
		t.Errorf("its members are %v, those of the log are three: %v", servers, err)
	}
}
