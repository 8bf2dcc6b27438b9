package node

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"appliance/discovery/consul"
	"appliance/node/api"
	"appliance/node/core"
	"appliance/node/membership"
	"appliance/node/pressure"
	"appliance/node/probe"
	"appliance/node/trust"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/sched"
	"appliance/sched/deploy"
)

// openLeader registers the duties of a leader.
func (n *Node) openLeader(context.Context) error {
	if n.voter == nil {
		return nil
	}
	if n.founding() && !n.voter.HasState() {
		if err := n.voter.Bootstrap([]raft.Server{{ID: n.cfg.ID, Addr: n.cfg.Addr(), Voter: true}}); err != nil {
			return err
		}
	}
	n.voter.OnLeadership(n.foundCluster)
	n.voter.OnLeadership(n.recordLeader)
	n.voter.OnLeadership(n.keepVoters)
	// All end with ctx only.
	n.voter.OnLeadership(func(ctx context.Context) {
		p := n.prober()
		var wg sync.WaitGroup
		wg.Go(func() { p.Run(ctx) })
		_ = n.scheduler(p).Run(ctx)
		wg.Wait()
	})
	reaper := &consul.Reaper{Store: n.store, Catalog: n.catalog, Proposer: n.proposer, Log: n.log}
	n.voter.OnLeadership(func(ctx context.Context) { _ = reaper.Run(ctx) })
	return nil
}

// founding reports whether this node has founded a cluster whose log has no entry yet.
func (n *Node) founding() bool {
	path, second, _ := n.cfg.Twice(trust.FirstEntryFile)
	_, err := os.Stat(path)
	_, copyErr := os.Stat(second)
	return err == nil || copyErr == nil
}

// foundCluster writes the first entries of a new cluster's log, once.
func (n *Node) foundCluster(ctx context.Context) {
	for ctx.Err() == nil {
		err := n.writeFirstEntries(ctx)
		if err == nil {
			return
		}
		n.log.Error("the first entry of the cluster's log cannot be written, trying again", "err", err)
		sleep.For(ctx, time.Second)
	}
}

func (n *Node) writeFirstEntries(ctx context.Context) error {
	first, err := trust.ReadFirstEntry(n.cfg)
	if first == nil || err != nil {
		return err
	}
	now := time.Now().UTC()
	var known *model.Error
	if _, err := command.Do(ctx, n.proposer, first); err != nil && !(errors.As(err, &known) && known.Code == model.CodeConflict) {
		return err
	}
	self := n.self(ctx)
	self.JoinedAt, self.Status, self.StatusSince = now, model.NodeReady, now
	if _, err := command.Do(ctx, n.proposer, &command.RegisterNode{Node: self, At: now}); err != nil {
		return err
	}
	path, second, _ := n.cfg.Twice(trust.FirstEntryFile)
	return durable.RemoveTwice(path, second)
}

// recordLeader writes to the state that this node leads, and again if the state names
// another: the entry of a previous leader may be forwarded to its successor and come late.
func (n *Node) recordLeader(ctx context.Context) {
	for ctx.Err() == nil {
		snap := n.store.Snapshot()
		if core.RecordedLeader(snap) == n.cfg.ID {
			_ = snap.Wait(ctx, state.Clusters.Name)
		} else if !n.founding() {
			if _, err := command.Do(ctx, n.proposer, &command.SetLeader{Node: n.cfg.ID, At: time.Now().UTC()}); err != nil {
				n.log.Debug("the leader cannot be recorded yet", "err", err)
			}
		}
		sleep.For(ctx, recordPause) // two masters may act as leader for a short time
	}
}

const recordPause = 100 * time.Millisecond

// prober returns a Prober for the nodes that gossip does not hear.
func (n *Node) prober() *probe.Prober {
	return &probe.Prober{
		Gossip: n.gossip,
		Nodes: func() map[string]string {
			out := map[string]string{}
			for m := range state.Nodes.All(n.store.Snapshot()) {
				if m.ID != n.cfg.ID && m.Status == model.NodeReady {
					out[m.ID] = m.Addr
				}
			}
			return out
		},
		Connect: membership.Probe,
		Strain:  n.strain,
	}
}

// strain returns how much longer than usual a node may take to answer.
func (n *Node) strain(node string) time.Duration {
	own, _ := pressure.Read() // zero if the kernel has no PSI
	return probe.Strain(n.lag.Worst(), own, n.checkup.Overloaded(node))
}

func (n *Node) scheduler(l sched.Liveness) *sched.Loop {
	return &sched.Loop{Store: n.store, Proposer: n.proposer, Self: n.cfg.ID, NewID: pki.ShortID, Log: n.log,
		Liveness: l, Receipts: n.receipts, EnsureVolume: n.volumes.Ensure, Settle: deploy.DefaultSettle,
		Outdated:   n.checkup.Outdated,
		Overloaded: func(node string) bool { return n.strain(node) >= time.Second },
		Output:     func(ctx context.Context, t *model.Task) string { return api.LogEnd(ctx, n.logs, t) }}
}
