package sim

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/sleep"
)

// A leader that becomes unreachable is replaced within one election: the others do not split the vote, and the first
// candidate has all log entries.
func TestSilentLeaderIsReplacedInTurn(t *testing.T) {
	needs.Time(t, "simulates a cluster")
	for seed := range uint64(12) {
		for _, behind := range []int{-1, 0, 1} { // the follower without the last entry; -1: none
			t.Run(fmt.Sprintf("%d/%d", seed, behind), func(t *testing.T) {
				t.Parallel()
				withSettledCluster(t, seed+1, 30*time.Second, func(ctx context.Context, c *cluster) { isolateLeader(ctx, t, c, behind) })
			})
		}
	}
}

// A master that was cut off gets late answers to all that it has sent meanwhile. That is no sign of overload.
func TestPartitionDoesNotDelayTheNextElection(t *testing.T) {
	needs.Time(t, "simulates a cluster")
	for who, choose := range map[string]func(*cluster) []*machine{
		"leader":   func(c *cluster) []*machine { return []*machine{c.leader()} },
		"follower": func(c *cluster) []*machine { return c.otherMasters(c.leader())[:1] },
		"all":      (*cluster).masters,
	} {
		for lasts := 2 * time.Second; lasts < 5*time.Second; lasts += 700 * time.Millisecond {
			t.Run(fmt.Sprintf("%s/%v", who, lasts), func(t *testing.T) {
				t.Parallel()
				withSettledCluster(t, 1, 30*time.Second, func(ctx context.Context, c *cluster) {
					cutOff(ctx, c, choose(c), lasts)
					isolateLeader(ctx, t, c, -1)
				})
			})
		}
	}
}

// cutOff isolates masters for a while. A leader reaches them last, as when TCP waits to retransmit.
func cutOff(ctx context.Context, c *cluster, away []*machine, lasts time.Duration) {
	for _, m := range away {
		c.isolate(m, true, true, true)
	}
	sleep.For(ctx, lasts)
	for _, m := range c.otherMasters(c.leader()) {
		c.net.Cut(away[0].name, m.name, false)
		c.net.Cut(m.name, away[0].name, false)
	}
	sleep.For(ctx, 100*time.Millisecond)
	for _, m := range away {
		c.isolate(m, true, true, false)
	}
	sleep.For(ctx, 4*time.Second)
}

// withSettledCluster simulates a cluster that has had a leader for a while. ctx ends so long after its start.
func withSettledCluster(t *testing.T, seed uint64, lasts time.Duration, use func(ctx context.Context, c *cluster)) {
	dir := scratch(t)
	if leak := bubble(t, func() {
		c := newCluster(seed, dir, slog.New(slog.DiscardHandler), func(string) {}, t.Errorf)
		defer c.stop()
		ctx, cancel := context.WithTimeout(context.Background(), lasts)
		defer cancel()
		err := c.up()
		if err == nil {
			err = setUp(ctx, c)
		}
		if err != nil {
			t.Error(err)
			return
		}
		sleep.For(ctx, 3*time.Second)
		use(ctx, c)
	}); leak != nil {
		t.Error(leak)
	}
}

// otherMasters returns the masters except one.
func (c *cluster) otherMasters(one *machine) []*machine {
	return slices.DeleteFunc(slices.Clone(c.masters()), func(m *machine) bool { return m == one })
}

func isolateLeader(ctx context.Context, t *testing.T, c *cluster, behind int) {
	const limit = 900 * time.Millisecond
	old := c.leader()
	others := c.otherMasters(old)
	if behind >= 0 {
		c.net.Cut(old.name, others[behind].name, true)
		if _, err := propose(ctx, old.running().core, &command.PutEnvironment{Environment: model.Environment{Name: "last"}}); err != nil {
			t.Error(err)
		}
	}
	c.isolate(old, true, true, true)
	began := time.Now()
	for led := false; !led; sleep.For(ctx, 5*time.Millisecond) {
		for _, m := range others {
			led = led || m.running().node.IsLeader()
		}
		if ctx.Err() != nil {
			t.Error("no other master became leader")
			return
		}
	}
	if took := time.Since(began); took > limit {
		t.Errorf("%v of simulated time without a leader", took)
	}
}
