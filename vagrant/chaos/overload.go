package chaos

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"appliance/node/api"
	"appliance/raft/sleep"
)

const overloadRule = "overloaded machines keep their tasks and their leader, and apps answer"

const (
	// maxOutage limits the time without a successful page request, and maxLeaderChanges the changes of the leader: one is
	// accepted, because the first delays look like a failure.
	maxOutage        = 2 * time.Second
	maxLeaderChanges = 1
	// overloadPoll is the pause between two observations.
	overloadPoll = 100 * time.Millisecond
)

// overload is what was observed while machines were overloaded.
type overload struct {
	before, after []string      // ids of the running tasks
	outage        time.Duration // the longest time without a successful page request
	leaders       []string      // in their order
}

func (c *overload) verify(results *results) {
	results.check(overloadRule, 1)
	if len(c.before) == 0 || !slices.Equal(c.before, c.after) {
		results.violate(overloadRule, "tasks were replaced: before %v, after %v", c.before, c.after)
	}
	if c.outage > maxOutage {
		results.violate(overloadRule, "no page request succeeded for %s", c.outage.Round(time.Millisecond))
	}
	if len(c.leaders) == 0 || len(c.leaders) > 1+maxLeaderChanges {
		results.violate(overloadRule, "the leaders were, one after the other, %q", c.leaders)
	}
}

// watchOverload observes overloaded machines until stop is called. The app's number of instances is constant meanwhile,
// so that a task that ends was replaced.
//
// The machines of a lab share the host's processors: 50 busy processes for each of two processors are about 15 on each
// of seven machines. They run with normal priority in the machine's root control group, like processes that an operator
// starts. The service has a higher priority, as on every node; all containers together have the weight of one busy
// process. Each machine gets an equal share of the host.
func (r *run) watchOverload(ctx context.Context) (stop func()) {
	r.load.steady.Store(true)
	if err := r.load.resetScale(ctx); err != nil {
		r.results.violate(targetRule, "%v", err)
	}
	r.awaitRecovery(ctx)
	c := overload{before: r.tasks(ctx)}
	observeCtx, cancel := context.WithCancel(ctx)
	var group sync.WaitGroup
	group.Go(func() {
		for began := time.Now(); observeCtx.Err() == nil; sleep.For(observeCtx, overloadPoll) {
			c.outage = max(c.outage, min(r.load.stats.since("page"), time.Since(began)))
		}
	})
	group.Go(func() {
		for ; observeCtx.Err() == nil; sleep.For(observeCtx, overloadPoll) {
			if l := r.currentLeader(observeCtx); l != "" && (len(c.leaders) == 0 || c.leaders[len(c.leaders)-1] != l) {
				c.leaders = append(c.leaders, l)
			}
		}
	})
	return func() {
		cancel()
		group.Wait()
		r.load.steady.Store(false)
		if ctx.Err() != nil {
			return // an interrupted run has no result
		}
		c.after = r.tasks(ctx)
		r.logf("   leaders: %s; the longest time without a successful page request was %.1f s", strings.Join(c.leaders, ", "), c.outage.Seconds())
		c.verify(r.results)
	}
}

// tasks returns the live tasks, as MACHINE/ID.
func (r *run) tasks(ctx context.Context) (ids []string) {
	_ = retry(ctx, settleTime, func(ctx context.Context) error {
		list, err := r.load.randomNode().get[[]api.TaskView](ctx, api.Prefix+"/tasks")
		live := map[string]bool{}
		for _, t := range list {
			if t.Live() {
				live[t.NodeName+"/"+t.ID] = true
			}
		}
		ids = slices.Sorted(maps.Keys(live))
		return err
	})
	return ids
}

// currentLeader returns the master that reports itself as the leader, or "".
func (r *run) currentLeader(ctx context.Context) string {
	for _, m := range r.cluster.Masters() {
		for _, n := range r.load.nodes {
			if n.name != m.Name {
				continue
			}
			try, cancel := context.WithTimeout(ctx, probeTime)
			st, err := n.status(try)
			cancel()
			if err == nil && st.Leader == n.name {
				return n.name
			}
		}
	}
	return ""
}
