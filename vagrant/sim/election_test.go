package sim

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/sleep"
)

// oneElection is how long it takes to replace a silent leader, at most.
const oneElection = 900 * time.Millisecond

// A leader that becomes unreachable is replaced within one election: the others do not split the vote, and the first
// candidate has all log entries.
func TestSilentLeaderIsReplacedInTurn(t *testing.T) {
	needs.Time(t, "simulates a cluster")
	for seed := range uint64(12) {
		for _, behind := range []int{-1, 0, 1} { // the follower without the last entry; -1: none
			t.Run(fmt.Sprintf("%d/%d", seed, behind), func(t *testing.T) {
				t.Parallel()
				withSettledCluster(t, seed+1, 30*time.Second, func(ctx context.Context, c *cluster) { isolateLeader(ctx, t, c, behind, oneElection) })
			})
		}
	}
}

// An election takes 18 writes in a row, a change one. Disks that are fast enough for the latter must elect a leader, too.
func TestSlowDisksElectALeader(t *testing.T) {
	needs.Time(t, "simulates a cluster")
	const ms = time.Millisecond
	for _, write := range []time.Duration{50 * ms, 150 * ms, 400 * ms, 1000 * ms} {
		for _, slow := range [][]int{{0, 1}, {0}, {1}} { // of the followers
			for _, since := range []time.Duration{0, 10 * time.Second} {
				t.Run(fmt.Sprintf("%v/%v/%v", write, slow, since), func(t *testing.T) {
					t.Parallel()
					withSettledCluster(t, 1, 300*time.Second, func(ctx context.Context, c *cluster) {
						for _, i := range slow {
							c.otherMasters(c.leader())[i].disk.SetWrite(write)
						}
						sleep.For(ctx, since)
						limit := oneElection + 36*write // writes vary by half, and the first candidate may let its turn pass
						if since == 0 {                 // until the masters know of it, a vote may be split
							limit *= 6
						}
						isolateLeader(ctx, t, c, -1, limit)
					})
				})
			}
		}
	}
}

// A master that has just started never stands in turn. The slow one, which would leave the election to it, must not wait long.
// Nor may the other one stand in the same term; raft's random timeouts give it that chance in one run of nine.
func TestSlowDiskBesideAMasterThatHasJustStarted(t *testing.T) {
	needs.Time(t, "simulates a cluster")
	const write = 500 * time.Millisecond
	for run := range 40 {
		fast := min(run%8, 1) // with 1 the slow master stores its own vote before it asks for the other
		t.Run(fmt.Sprintf("%d/%d", fast, run), func(t *testing.T) {
			t.Parallel()
			withSettledCluster(t, 1, 200*time.Second, func(ctx context.Context, c *cluster) {
				leader := c.leader()
				others := c.otherMasters(leader)
				others[1-fast].disk.SetWrite(write)
				sleep.For(ctx, 10*time.Second)
				c.crash(others[fast], others[fast].running(), true)
				c.net.Cut(leader.name, others[fast].name, true)
				c.restart(others[fast])
				isolateLeader(ctx, t, c, -1, 5*time.Second+36*write)
			})
		})
	}
}

// A disk that hangs during an election seems very slow. When it works again, the long timeouts must not be waited for.
func TestHungDiskDoesNotDelayTheElectionAfterIt(t *testing.T) {
	needs.Time(t, "simulates a cluster")
	for follower := range 2 {
		for hangs := time.Second; hangs < 12*time.Second; hangs += 1700 * time.Millisecond {
			t.Run(fmt.Sprintf("%d/%v", follower, hangs), func(t *testing.T) {
				t.Parallel()
				withSettledCluster(t, 1, 90*time.Second, func(ctx context.Context, c *cluster) {
					disk := c.otherMasters(c.leader())[follower].disk
					disk.Hang(true)
					time.AfterFunc(hangs, func() { disk.Hang(false) })
					isolateLeader(ctx, t, c, -1, hangs+5*time.Second)
				})
			})
		}
	}
}

// Masters often share their storage. The leader must not hand over to one that has not yet noticed that it is as slow.
func TestDisksThatAreAllSlowKeepTheirLeader(t *testing.T) {
	needs.Time(t, "simulates a cluster")
	for seed := range uint64(12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			withSettledCluster(t, seed+1, 60*time.Second, func(ctx context.Context, c *cluster) {
				sleep.For(ctx, time.Duration(seed)*170*time.Millisecond) // probes come each second
				leader := c.leader().running().node
				term := leader.Stats().Term
				for _, m := range slices.Insert(c.otherMasters(c.leader()), 0, c.leader()) {
					m.disk.SetWrite(500 * time.Millisecond)
					sleep.For(ctx, 400*time.Millisecond)
				}
				sleep.For(ctx, 30*time.Second)
				if now := leader.Stats().Term; now != term {
					t.Errorf("%d elections", now-term)
				}
			})
		})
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
					isolateLeader(ctx, t, c, -1, oneElection)
				})
			})
		}
	}
}

// Masters are paused or cut off for seconds, one after the other, and work in between. Each outage is a gap to some of
// them, but adds only so much to their timeout: after four, the next leader is still replaced in less than 10 s.
func TestOutagesAreNoOverload(t *testing.T) {
	needs.Time(t, "simulates a cluster")
	for seed := range uint64(16) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			withSettledCluster(t, seed+1, 90*time.Second, func(ctx context.Context, c *cluster) {
				r := rand.New(rand.NewPCG(seed, 0))
				limit := 2 * oneElection // the second candidate may win
				for n := range 2 + seed%3 {
					limit += time.Duration(min(n, 1)) * 2500 * time.Millisecond
					outage(ctx, c, r)
					sleep.For(ctx, between(r, 2*time.Second, 4*time.Second))
				}
				isolateLeader(ctx, t, c, -1, limit)
			})
		})
	}
}

// outage pauses a master or cuts it off. Its links work again one by one, as when TCP waits to retransmit.
func outage(ctx context.Context, c *cluster, r *rand.Rand) {
	m, lasts := c.masters()[r.IntN(masters)], between(r, 2*time.Second, 5*time.Second)
	if r.IntN(3) == 0 {
		c.pause(m, true)
		sleep.For(ctx, lasts)
		c.pause(m, false)
		return
	}
	c.isolate(m, true, true, true)
	sleep.For(ctx, lasts)
	for _, other := range c.otherMasters(m) {
		c.net.Cut(m.name, other.name, false)
		c.net.Cut(other.name, m.name, false)
		sleep.For(ctx, between(r, 0, 600*time.Millisecond))
	}
	c.isolate(m, true, true, false)
}

func between(r *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(r.Int64N(int64(most-least)))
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

func isolateLeader(ctx context.Context, t *testing.T, c *cluster, behind int, limit time.Duration) {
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
