package volumes

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"appliance/nfs/rpc"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// Access to a volume follows only from where the scheduler has placed tasks:
// there are no leases or records that could be left behind. When a node has no
// task of the volume any more, the volume's server fences it before the next
// node gets access, whether the old one can be reached or not.

// users returns whether a node has a live task that mounts the volume. The
// state from before this node's start may lack tasks; it fences nobody.
func (v *Service) users(identity string) func(node string) bool {
	current, snap := v.current.Load(), v.Store.Snapshot()
	return func(node string) bool {
		if !current {
			return true
		}
		uses, _ := claimed(snap, identity, node)
		return uses
	}
}

// writes reports whether a live task on the node may write to the volume.
func (v *Service) writes(identity, node string) bool {
	return !v.current.Load() || slices.ContainsFunc(claims(v.Store.Snapshot(), identity, node), func(c model.Claim) bool { return !c.ReadOnly })
}

// claimed reports whether a live task on the node mounts the volume, and
// whether as its only writer.
func claimed(snap *state.Snapshot, identity, node string) (uses, onlyWriter bool) {
	all := claims(snap, identity, node)
	return len(all) > 0, slices.ContainsFunc(all, func(c model.Claim) bool { return c.OneWriter })
}

// goesOn reports whether a node has a task that mounts the volume, and has not been told to stop or been replaced.
func goesOn(snap *state.Snapshot, identity, node string) bool {
	return slices.ContainsFunc(claims(snap, identity, node), func(c model.Claim) bool { return !state.Tasks.Get(snap, c.Task).Stop })
}

// claims returns those of the node's live tasks on the volume. A removed volume has none.
func claims(snap *state.Snapshot, identity, node string) (out []model.Claim) {
	vol := identified(snap, identity)
	if vol == nil {
		return nil
	}
	for t := range state.Tasks.By(snap, "node", node) {
		if !t.Live() {
			continue
		}
		for _, claim := range command.Claims(snap, t) {
			if claim.Volume == vol.Name {
				out = append(out, claim)
			}
		}
	}
	return out
}

// needsSync reports whether a node is admitted only with the newest state, because the volume's next writer may just have
// been placed there.
func (v *Service) needsSync(peer, identity string) bool {
	writer := false
	for _, c := range claims(v.Store.Snapshot(), identity, peer) {
		if c.OneWriter {
			return !v.current.Load()
		}
		writer = writer || !c.ReadOnly && !c.Job
	}
	return !writer
}

// authorize admits a node to a volume that is served here if the node belongs to the volume's environment and has a task
// that mounts the volume. A task of that environment shows that it did so at the placement: it stays when attributes change.
func (v *Service) authorize(peer, identity string) error {
	if v.needsSync(peer, identity) && !v.sync(context.Background()) {
		return errors.New("this master cannot get the newest state to check access to the volume: try again in a moment")
	}
	snap := v.Store.Snapshot()
	vol, n := identified(snap, identity), state.Nodes.Get(snap, peer)
	if vol == nil || n == nil {
		return fmt.Errorf("%w: volume %s or node %s does not exist any more", rpc.ErrFenced, identity, peer)
	}
	held := claims(snap, identity, peer)
	if len(held) == 0 {
		return fmt.Errorf("%w: no task on node %s mounts the volume", rpc.ErrFenced, n.Name)
	}
	placed := slices.ContainsFunc(held, func(c model.Claim) bool { return state.Tasks.Get(snap, c.Task).Env == vol.Env })
	if env := state.Environments.Get(snap, vol.Env); env != nil && !env.Selects(n) && !placed {
		return fmt.Errorf("node %s is not in environment %s", n.Name, vol.Env)
	}
	return nil
}

// reconnectForWriter closes the connection of this node's mount once for each task that is the volume's only writer. The
// server fences the previous writer when it admits the next connection.
func (v *Service) reconnectForWriter(snap *state.Snapshot, identity string) {
	for _, c := range claims(snap, identity, v.Node.ID) {
		if !c.OneWriter {
			continue
		}
		if last, _ := v.writers.Swap(identity, c.Task); last != c.Task {
			v.tunnel.Disconnect(identity)
		}
	}
}

// watchWriters has previous writers fenced when the next one is placed on a node that is connected already, until ctx
// ends. Nodes of older releases do not connect again for it, and one with a writer of another app may be admitted with an
// old state. That is done once for each task, because a fence also ends mounts that are only between two tasks.
func (w *worker) watchWriters(ctx context.Context) {
	var known []string // task ids
	for ctx.Err() == nil {
		snap := w.v.Store.Snapshot()
		var writers []string
		err := w.v.server.Readmit(w.identity, func(node string) (isNew bool) {
			for _, c := range claims(snap, w.identity, node) {
				if c.OneWriter {
					writers, isNew = append(writers, c.Task), isNew || !slices.Contains(known, c.Task)
				}
			}
			return isNew
		})
		if err == nil {
			known = writers
		} else if len(writers) > 0 { // else the volume is not served here
			w.v.Log.Warn("cannot fence the previous writer of a volume yet", "volume", w.identity, "err", err)
		}
		wait, cancel := context.WithTimeout(ctx, retryEvery)
		_ = snap.Wait(wait, state.Tasks.Name)
		cancel()
	}
}

// absence is what a worker has last told the server about a node that is not ready.
type absence struct {
	since int64 // its StatusSince, in nanoseconds
	uses  bool  // it had tasks that mount the volume, and may go on with them
}

// fence frees the locks of nodes that were declared down, so that tasks on other nodes that share the volume do not wait
// for leases to expire. A node keeps those that nobody wants until its tasks are replaced. The only writer of a volume
// keeps all until the next writer comes.
func (w *worker) fence() {
	before := w.fenced
	w.fenced = map[string]absence{}
	if !w.v.server.Serves(w.identity) {
		return
	}
	snap := w.v.Store.Snapshot() // not from before the volume was opened: that may be as old as this master's last snapshot
	for n := range state.Nodes.All(snap) {
		if n.Status == model.NodeReady || n.StartedAt.IsZero() {
			continue
		}
		if _, onlyWriter := claimed(snap, w.identity, n.ID); onlyWriter {
			continue
		}
		uses := goesOn(snap, w.identity, n.ID)
		if w.fenced[n.ID] = (absence{n.StatusSince.UnixNano(), uses}); before[n.ID] == w.fenced[n.ID] {
			continue
		}
		free := w.v.server.Fence
		if uses {
			free = w.v.server.EndLeases
		}
		if err := free(w.identity, n.ID); err != nil {
			w.v.Log.Warn("cannot revoke the locks of a node that is down; they expire later", "volume", w.identity, "node", n.Name, "err", err)
		}
	}
}
