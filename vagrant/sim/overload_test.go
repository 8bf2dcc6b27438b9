package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/sleep"
)

// All machines are overloaded for minutes, without other faults. The masters must adapt their timeouts, keep one
// leader and accept writes. With fixed timeouts there were 15 leaders in five minutes with the shorter delays, and none
// with the longer.
func TestMastersThatRunLateKeepTheirLeader(t *testing.T) {
	needs.Time(t, "simulates a cluster")
	for _, o := range []overload{{time.Second, 0}, {300 * time.Millisecond, 0}, {time.Second, 4 * time.Second}} {
		t.Run(fmt.Sprint(o.delay, "/", o.rest), func(t *testing.T) {
			t.Parallel()
			withSettledCluster(t, 1, maxTime, func(ctx context.Context, c *cluster) { runOverloaded(ctx, t, c, o) })
		})
	}
}

// overload delays all machines, with a rest after each 8 s.
type overload struct{ delay, rest time.Duration }

func (o overload) run(ctx context.Context, c *cluster, lasts time.Duration) {
	phase := func(delay, lasts time.Duration) {
		for _, m := range c.machines {
			c.net.Overload(m.name, delay)
		}
		sleep.For(ctx, lasts)
	}
	if o.rest == 0 {
		phase(o.delay, lasts)
		return
	}
	for began := time.Now(); time.Since(began) < lasts && ctx.Err() == nil; {
		phase(0, o.rest)
		phase(o.delay, 8*time.Second)
	}
}

func runOverloaded(ctx context.Context, t *testing.T, c *cluster, o overload) {
	const (
		learn   = time.Minute // the first delays look like the failure of the leader
		changes = 2           // of the leader, at most, in that time
		keep    = 2 * time.Minute
	)
	begun := c.terms.Load()
	o.run(ctx, c, learn)
	leader, learned := c.leader(), c.terms.Load()
	o.run(ctx, c, keep)
	if n := learned - begun; n > changes {
		t.Errorf("%d changes of the leader in the first %v", n, learn)
	}
	if n := c.terms.Load() - learned; n > 0 || leader == nil || c.leader() != leader {
		t.Errorf("%d changes of the leader later%s", n, c.health())
		return
	}
	write, done := context.WithTimeout(ctx, 20*time.Second)
	defer done()
	if _, err := propose(write, leader.running().core, &command.PutEnvironment{Environment: model.Environment{Name: "late"}}); err != nil {
		t.Errorf("no write after %v of delays: %v", learn+keep, err)
	}
	c.heal()
}
