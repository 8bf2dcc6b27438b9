package raft_test

import (
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"appliance/raft"
	"appliance/raft/rafttest"
)

// The followers have an entry on their disks while the leader still writes it.
func TestFollowersAppendWhileTheLeaderWrites(t *testing.T) {
	t.Parallel()
	c := rafttest.New(t, 3).Up()
	lead, other := c.Leader(), c.Follower()
	rafttest.Put(t, lead.Node, "before")
	t.Cleanup(func() { raft.Stall(lead.Dir, nil) })
	rafttest.Eventually(t, "entry that a follower has before its leader", func() bool { // not while something else is sent
		hang, done := make(chan struct{}), make(chan struct{})
		raft.Stall(lead.Dir, func() { <-hang })
		go func() {
			rafttest.Put(t, lead.Node, "during")
			close(done)
		}()
		seen := false
		for end := time.Now().Add(300 * time.Millisecond); !seen && time.Now().Before(end); time.Sleep(time.Millisecond) {
			seen = other.Node.Stats().Last > lead.Node.Stats().Last
		}
		raft.Stall(lead.Dir, nil)
		close(hang)
		<-done
		return seen
	})
}

// The leader cannot write an entry that its followers have already. They keep it, it is applied once, and its index and
// term never get another entry.
func TestEntryThatOnlyTheLeaderCannotWrite(t *testing.T) {
	t.Parallel()
	c, logs := refusingCluster(t)
	for i := range 2 {
		lead, other := c.Leader(), c.Follower()
		rafttest.Put(t, other.Node, "before")
		logs[lead].refuse.Store(true)
		index := rafttest.Put(t, other.Node, "during")
		logs[lead].refuse.Store(false)
		for _, m := range c.Members {
			rafttest.Eventually(t, "entry on all masters", func() bool { return m.Node.Replica().Applied() >= index })
			if got := m.SM.Text(); len(got) != 2*i+2 || got[2*i+1] != "during" {
				t.Fatalf("round %d: %s has %q", i, m.ID, got)
			}
		}
	}
}

// refusingCluster starts three masters with a refusingLog each.
func refusingCluster(t *testing.T) (*rafttest.Cluster, map[*rafttest.Member]*refusingLog) {
	c := rafttest.New(t, 3)
	logs := map[*rafttest.Member]*refusingLog{}
	for i, m := range c.Members {
		disk := rafttest.NewDisk(uint64(i))
		m.Storage = func() (raft.Storage, error) {
			s, err := disk.Open()
			logs[m] = &refusingLog{Storage: s}
			return logs[m], err
		}
	}
	return c.Up(), logs
}

// refusingLog is a storage that fails all writes of the log while refuse is set.
type refusingLog struct {
	raft.Storage
	refuse atomic.Bool
}

func (l *refusingLog) StoreLogs(logs []*hraft.Log) error {
	if l.refuse.Load() {
		return syscall.EIO
	}
	return l.Storage.StoreLogs(logs)
}
