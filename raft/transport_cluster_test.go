package raft_test

import (
	"errors"
	"testing"
	"time"

	"appliance/raft/rafttest"
)

// hashicorp/raft would pause from 10 s to 20 s after the first append that fails.
func TestFollowerGetsEntriesSoonAfterALongFault(t *testing.T) {
	t.Parallel()
	for fault, set := range map[string]func(m *rafttest.Member, log *refusingLog, on bool){
		"full disk": func(_ *rafttest.Member, log *refusingLog, on bool) { log.refuse.Store(on) },
		"stopped": func(m *rafttest.Member, _ *refusingLog, on bool) {
			if on {
				_ = m.Stop(false)
			} else {
				m.Start()
			}
		},
		"in a later term": func(m *rafttest.Member, _ *refusingLog, on bool) {
			if !on {
				m.Start()
				return
			}
			term := m.Node.Stats().Term
			_ = m.Stop(false)
			s, err := m.Storage()
			if err == nil {
				err = errors.Join(s.SetUint64([]byte("CurrentTerm"), term+1), s.Close())
			}
			if err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			c, logs := refusingCluster(t)
			lead, other := c.Leader(), c.Follower()
			set(other, logs[other], true)
			var index uint64
			for end := time.Now().Add(12 * time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
				index = rafttest.Put(t, lead.Node, "during")
			}
			if !other.Running() {
				for range 2 {
					if err := lead.Node.TransferLeadership(t.Context(), other.ID, other.Addr); err == nil {
						t.Error("a stopped master has become the leader")
					}
				}
				index = rafttest.Put(t, lead.Node, "after transfers")
			}
			set(other, logs[other], false)
			back := time.Now()
			rafttest.Eventually(t, "entry on the follower", func() bool { return other.Node.Replica().Applied() >= index })
			if took := time.Since(back); took > 7*time.Second { // the pause would end after 8 s
				t.Errorf("it gets entries after %s", took)
			}
		})
	}
}
