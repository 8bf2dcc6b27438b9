package node

import (
	"context"
	"slices"
	"time"

	"appliance/raft"
	"appliance/raft/autopilot"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/voters"
	"appliance/raft/wire"
)

// votersEvery is how often the leader checks who votes. Changes of the node table
// wake it earlier.
const votersEvery = time.Second

// keepVoters has the autopilot choose who votes while this node leads.
func (n *Node) keepVoters(ctx context.Context) {
	reconciler := &voters.Reconciler{Members: n.voter, Self: n.cfg.ID, Alive: n.gossip.AliveIDs, Log: n.log,
		Addr: func(m *model.Node) string { return wire.WithPort(m.Addr) }}
	for ctx.Err() == nil {
		snap := n.store.Snapshot()
		if !n.founding() {
			cluster := n.members.Cluster()
			set := cluster.Membership()
			reconciler.Reconcile(ctx, snap, autopilot.Settings{MaxVoters: set.MaxVoters, DeadAfter: time.Duration(set.DeadAfter)})
			n.recordVoters(ctx)
			n.separateFromVIP(ctx)
		}
		wait, cancel := context.WithTimeout(ctx, sleep.Next(votersEvery))
		_ = snap.Wait(wait, state.Nodes.Name)
		cancel()
	}
}

// recordVoters writes the voters to the state, where every node can read them.
func (n *Node) recordVoters(ctx context.Context) {
	servers, err := n.voter.Servers()
	if err != nil {
		return
	}
	voters := voterIDs(servers)
	known := slices.Equal(voters, n.members.Cluster().Voters)
	if known || command.ClusterLevel(n.store.Snapshot()) < command.Level(&command.SetAutopilot{}) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if _, err := command.Do(ctx, n.proposer, &command.SetAutopilot{Voters: voters, At: time.Now().UTC()}); err != nil {
		n.log.Debug("the voters cannot be recorded yet", "err", err)
	}
}

func voterIDs(servers []raft.Server) []string {
	out := []string{}
	for _, s := range servers {
		if s.Voter {
			out = append(out, s.ID)
		}
	}
	slices.Sort(out)
	return out
}

// voters returns the ids of the masters that vote: on a master from the log, elsewhere
// from the state, and if that has none, those of all masters.
func (n *Node) voters() []string {
	if n.voter != nil {
		if servers, err := n.voter.Servers(); err == nil && len(servers) > 0 {
			return voterIDs(servers)
		}
	}
	if recorded := n.members.Cluster().Voters; recorded != nil {
		return recorded
	}
	var out []string
	for node := range state.Masters(n.store.Snapshot()) {
		out = append(out, node.ID)
	}
	return out
}

// separateAfter is how long a leader must have held the VIP before it transfers the
// leadership, and how long its successor must have been alive: right after a failure
// both may still change.
const separateAfter = 5 * time.Second

// separateFromVIP transfers the leadership if this leader holds the VIP, so that the loss
// of one machine interrupts either connections through the VIP or changes, not both.
func (n *Node) separateFromVIP(ctx context.Context) {
	// Under load the VIP moves often, and an election takes longer. With a rival, the next leader may hold it, too.
	// After a broken link, the next leader may be at one of its ends.
	if !n.vip.Holds(separateAfter) || n.voter.Strained() || n.vip.Rivaled() || n.checkup.Cuts.Recent() {
		return
	}
	to, err := n.voter.Successor(ctx)
	if err != nil {
		return
	}
	if alive, since := n.gossip.Alive(to.ID); !alive || time.Since(since) < separateAfter {
		return
	}
	try, cancel := context.WithTimeout(ctx, separateAfter)
	defer cancel()
	err = n.voter.TransferLeadership(try, to.ID, to.Addr)
	if err != nil && ctx.Err() == nil { // if ctx has ended, so has this leader's term
		n.log.Warn("the leadership cannot be transferred away from the holder of the VIP, trying again", "err", err)
		return
	}
	n.log.Info("the leadership was transferred away from the holder of the VIP")
}
