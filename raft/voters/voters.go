// Package voters makes the changes of the log's members that autopilot.Plan returns.
package voters

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"appliance/raft"
	"appliance/raft/autopilot"
	"appliance/raft/model"
	"appliance/raft/state"
)

// changeTimeout bounds one change. It is longer than an election.
const changeTimeout = 10 * time.Second

// Log is the part of raft.Node that changes its members.
type Log interface {
	Members(ctx context.Context) ([]raft.Member, error)
	AddStandby(ctx context.Context, id, addr string) error
	Promote(ctx context.Context, id, addr string) error
	Demote(ctx context.Context, id string) error
	RemoveServer(ctx context.Context, id string) error
	TransferLeadership(ctx context.Context, id, addr string) error
}

// Reconciler reconciles the members of the log with the masters of the cluster. Each leader needs a new one, since it
// remembers since when masters are alive or dead. Not safe for concurrent use.
type Reconciler struct {
	Members Log
	Self    string                   // node id
	Alive   func() []string          // ids of the nodes that answer in gossip
	Addr    func(*model.Node) string // host:port of a master for the log
	Log     *slog.Logger

	seen map[string]liveness
}

// liveness says since when a master is alive or dead.
type liveness struct {
	alive bool
	since time.Time
}

// Reconcile makes the changes that are due and returns them. It stops at the first one that fails, which the next call
// tries again.
func (r *Reconciler) Reconcile(ctx context.Context, snap *state.Snapshot, s autopilot.Settings) (made []autopilot.Change) {
	members, err := r.Members.Members(ctx)
	if err != nil {
		return nil
	}
	now := time.Now()
	var list []autopilot.Member
	for _, m := range members {
		list = append(list, autopilot.Member{ID: m.ID, Addr: m.Addr, Voter: m.Voter, Runs: m.Answers})
	}
	for _, c := range autopilot.Plan(list, r.masters(snap, members, now), r.Self, s, now) {
		log := r.Log.With("change", c.Op, "master", name(snap, c.ID), "id", c.ID)
		if err := r.change(ctx, c); err != nil {
			if ctx.Err() == nil {
				log.Warn("change of the masters failed, trying again", "err", err)
			}
			return made
		}
		log.Info("change of the masters", "because", c.Why)
		made = append(made, c)
	}
	return made
}

func (r *Reconciler) change(ctx context.Context, c autopilot.Change) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	switch c.Op {
	case autopilot.Add, autopilot.Readdr:
		return r.Members.AddStandby(ctx, c.ID, c.Addr)
	case autopilot.Promote:
		return r.Members.Promote(ctx, c.ID, c.Addr)
	case autopilot.Demote:
		return r.Members.Demote(ctx, c.ID)
	case autopilot.Remove:
		return r.Members.RemoveServer(ctx, c.ID)
	case autopilot.Transfer:
		return r.Members.TransferLeadership(ctx, c.ID, c.Addr)
	}
	return fmt.Errorf("change %q is not known", c.Op)
}

// masters combines the masters in the state with their health from gossip and from the log's members.
func (r *Reconciler) masters(snap *state.Snapshot, members []raft.Member, now time.Time) (out []autopilot.Master) {
	health := map[string]raft.Member{}
	for _, m := range members {
		health[m.ID] = m
	}
	for _, id := range append(r.Alive(), r.Self) {
		h := health[id]
		h.Answers = true
		health[id] = h
	}
	for n := range state.Masters(snap) {
		h := health[n.ID]
		out = append(out, autopilot.Master{ID: n.ID, Addr: r.Addr(n), Alive: h.Answers, Since: r.since(n.ID, h.Answers, now),
			CaughtUp: h.CaughtUp, Unfit: len(h.Unfit) > 0})
	}
	return out
}

func (r *Reconciler) since(id string, alive bool, now time.Time) time.Time {
	if old, ok := r.seen[id]; !ok || old.alive != alive {
		if r.seen == nil {
			r.seen = map[string]liveness{}
		}
		r.seen[id] = liveness{alive, now}
	}
	return r.seen[id].since
}

func name(snap *state.Snapshot, id string) string {
	if n := state.Nodes.Get(snap, id); n != nil {
		return n.Name
	}
	return id
}
