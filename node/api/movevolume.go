package api

import (
	"cmp"
	"context"
	"slices"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// MoveVolume is the body of POST /volumes/move.
type MoveVolume struct {
	Name string `json:"name"`
	To   string `json:"to,omitempty"` // name of a master; "": one with a complete copy
	// Risk is RiskLoseWrites if To shall serve the volume although its copy is not complete.
	Risk string `json:"acceptRisk,omitempty"`
}

// RiskLoseWrites accepts the loss of what a copy lacks.
const RiskLoseWrites = "lose-writes"

// VolumeMoved is the answer.
type VolumeMoved struct {
	Volume string `json:"volume"`
	Node   string `json:"node"` // name of the master that serves it now
}

const (
	moveTime        = 15 * time.Second       // limits the wait until a volume has moved, or is opened
	askEvery        = 100 * time.Millisecond // whether it is
	firstCopiesTime = 5 * time.Second        // within which a new volume that is empty gets its copies
)

// awaitFirstCopies returns the state when a volume that was just created has its copies, or should have them.
func (s *Server) awaitFirstCopies(ctx context.Context, name string) *state.Snapshot {
	ctx, cancel := context.WithTimeout(ctx, firstCopiesTime)
	defer cancel()
	for {
		snap := s.Store.Snapshot()
		v, masters := state.Volumes.Get(snap, name), slices.Collect(state.Masters(snap))
		if v == nil || v.Local || time.Since(v.CreatedAt) > firstCopiesTime || len(v.InSync) >= max(len(v.Members), min(2, len(masters))) ||
			snap.Wait(ctx, state.Volumes.Name) != nil {
			return snap
		}
	}
}

// moveVolume answers when another master serves the volume.
func (s *Server) moveVolume(ctx context.Context, in *MoveVolume) (any, error) {
	name, snap := in.Name, s.awaitFirstCopies(ctx, in.Name)
	v := state.Volumes.Get(snap, name)
	if v == nil {
		return nil, model.UnknownVolume(name)
	}
	if v.Local {
		return nil, model.Errorf(model.CodeConflict, "volume %s cannot move", name).Because("it is local: only the disk of %s has it", state.NodeName(snap, v.Primary)).
			Try("copy its files with appliance volumes cp")
	}
	if in.Risk != "" && in.Risk != RiskLoseWrites {
		return nil, model.Errorf(model.CodeInvalid, "unknown risk %q", in.Risk).Try("--accept-risk=%s", RiskLoseWrites)
	}
	ctx, cancel := context.WithTimeout(ctx, moveTime)
	defer cancel()
	for n := range state.Masters(snap) { // also one that had a copy earlier, or under another id
		if in.Risk != "" && n.Name == in.To && !slices.Contains(v.InSync, n.ID) && n.ID != v.Primary {
			if err := s.forceMove(ctx, v, n.ID, in.To); err != nil {
				return nil, err
			}
			return s.awaitServed(ctx, name, n.ID)
		}
	}
	to, err := s.requestMove(ctx, snap, v, in.To)
	if err != nil {
		return nil, err
	}
	for from, identity := v.Primary, v.Identity(); ; {
		snap = s.Store.Snapshot()
		v = state.Volumes.Get(snap, name)
		switch {
		case v == nil || v.Identity() != identity:
			return nil, model.Errorf(model.CodeConflict, "volume %s did not move", name).Because("another command has deleted or restored it meanwhile").Try("list the volumes: appliance volumes")
		case v.Primary == to, v.Primary != from && in.To == "":
			return s.awaitServed(ctx, name, v.Primary)
		case v.Primary != from:
			return nil, model.Errorf(model.CodeConflict, "volume %s has moved to %s instead", name, state.NodeName(snap, v.Primary)).Because("another move was faster, or its master has failed").Try("see why: appliance events")
		case v.Next != to:
			return nil, model.Errorf(model.CodeConflict, "volume %s did not move", name).Because("%s does not answer, its disk fails, or its copy is not complete any more", state.NodeName(snap, to)).Try("see which: appliance doctor")
		}
		if snap.Wait(ctx, state.Volumes.Name) != nil {
			return nil, model.Errorf(model.CodeUnavailable, "volume %s has not moved yet", name).Because("%s, which serves it, has not done so in %s", state.NodeName(snap, v.Primary), moveTime).
				Try("see where it is: appliance volumes")
		}
	}
}

// moveAttempts limits requestMove.
const moveAttempts = 3

// requestMove asks the primary of a volume to hand it to the master of that name, or to any, whose id it returns. A sick disk
// changes the volume's row meanwhile, too: then it asks again, unless the volume has left.
func (s *Server) requestMove(ctx context.Context, snap *state.Snapshot, v *model.Volume, name string) (to string, err error) {
	for range moveAttempts {
		if to, err = s.moveTarget(ctx, snap, v, name); err != nil {
			return "", err
		}
		c := command.NewMoveVolume(snap, v)
		c.Next = to
		var res command.Result
		if res, err = command.Do(ctx, s.Proposer, c); err == nil {
			_ = s.Store.WaitIndex(ctx, res.Index) // if this times out, so does the caller's next wait
			return to, nil
		}
		if model.CodeOf(err) != model.CodeConflict || s.Cluster.Sync(ctx) != nil {
			break
		}
		snap = s.Store.Snapshot()
		now := state.Volumes.Get(snap, v.Name)
		if now == nil || now.Identity() != v.Identity() || now.Primary != v.Primary {
			return to, nil // the caller says what has happened
		}
		v = now
	}
	return "", err
}

// awaitServed returns when the master that has got a volume has opened it.
func (s *Server) awaitServed(ctx context.Context, name, to string) (VolumeMoved, error) {
	moved, why := VolumeMoved{Volume: name, Node: state.NodeName(s.Store.Snapshot(), to)}, "it has not reported that in "+moveTime.String()
	for ctx.Err() == nil {
		all := s.Volumes.Status(ctx)
		v := state.Volumes.Get(s.Store.Snapshot(), name)
		if v == nil || v.Primary != to {
			why = "the volume has moved again, or was removed"
			break
		}
		status, known := all[v.Identity()]
		if known && status.Failed == "" {
			return moved, nil
		}
		why = cmp.Or(status.Failed, why)
		_ = sleep.For(ctx, askEvery)
	}
	return moved, model.Errorf(model.CodeUnavailable, "%s has got volume %s, but does not serve it", moved.Node, name).Because("%s", why).
		Try("see where it is and why: appliance volumes, appliance doctor")
}

// forceMove has a master serve a volume with a copy that is not complete. The other copies are replaced by it.
func (s *Server) forceMove(ctx context.Context, v *model.Volume, to, name string) error {
	n := state.Nodes.Get(s.Store.Snapshot(), v.Primary) // after a restart, one that was never heard of counts as alive
	if n != nil && n.Status == model.NodeReady && s.Cluster.Alive(n.ID) && s.Volumes.Status(ctx)[v.Identity()].Failed == "" {
		return model.Errorf(model.CodeConflict, "volume %s cannot move to %s", v.Name, name).Because("its copy there is not complete, and the master that serves the volume reports no fault").
			Try("wait until the copy is complete: appliance volumes")
	}
	if err := s.Volumes.HasCopy(ctx, v, to); err != nil {
		return model.Errorf(model.CodeConflict, "volume %s cannot move to %s", v.Name, name).Because("no copy of it can be used there: %v", err).Try("name another master")
	}
	admit := command.NewMoveVolume(s.Store.Snapshot(), v)
	admit.InSync, admit.Next = []string{v.Primary, to}, ""
	move := *admit
	move.Epoch++
	move.Primary, move.InSync, move.Members = to, []string{to}, slices.Compact(slices.Sorted(slices.Values(append([]string{to}, v.Members...))))
	move.Why, move.At = "the loss of writes was accepted", time.Now().UTC()
	batch, err := command.NewBatch(admit, &move)
	if err != nil {
		return err
	}
	res, err := command.Do(ctx, s.Proposer, batch)
	if err != nil {
		return err
	}
	_ = s.Store.WaitIndex(ctx, res.Index) // if this times out, so does the next wait
	return res.Refusal()
}

// moveTarget returns the id of the node that shall serve the volume.
func (s *Server) moveTarget(ctx context.Context, snap *state.Snapshot, v *model.Volume, name string) (string, error) {
	for n := range state.Masters(snap) {
		if n.Name == name && n.ID != v.Primary && slices.Contains(v.Members, n.ID) && !s.Cluster.Alive(n.ID) {
			return "", model.Errorf(model.CodeUnavailable, "volume %s cannot move to %s", v.Name, name).Because("%s does not answer", name).Try("start it, or name another master: appliance status")
		}
	}
	var fit []string
	for _, id := range v.InSync {
		if id != v.Primary && (name == "" && s.Cluster.Alive(id) || name != "" && state.NodeName(snap, id) == name) {
			fit = append(fit, id)
		}
	}
	reached := slices.DeleteFunc(slices.Clone(fit), func(id string) bool { return !s.Volumes.ReachedByUsers(id, v) })
	switch {
	case len(reached) > 0:
		return s.Volumes.FirstWithSpace(ctx, reached), nil
	case len(fit) > 0 && !s.Volumes.ReachedByUsers(v.Primary, v): // it is no worse there
		return s.Volumes.FirstWithSpace(ctx, fit), nil
	case len(fit) > 0: // it would come back at once
		return "", model.Errorf(model.CodeConflict, "volume %s cannot move to %s", v.Name, state.NodeName(snap, fit[0])).Because("a node that uses the volume cannot reach that master").
			Try("repair the link first; see which: appliance net")
	case name == "":
		return "", model.Errorf(model.CodeConflict, "volume %s cannot move", v.Name).Because("no other master that answers has a complete copy").Try("see where copies are: appliance volumes")
	case state.NodeName(snap, v.Primary) == name:
		return "", model.Errorf(model.CodeConflict, "%s serves volume %s already", name, v.Name).Try("name another master with a copy; see which: appliance volumes")
	case !slices.ContainsFunc(slices.Collect(state.Nodes.All(snap)), func(n *model.Node) bool { return n.Name == name && n.Role == model.RoleMaster }):
		return "", model.Errorf(model.CodeNotFound, "no master is called %s", name).Try("list the nodes with: appliance status")
	case !slices.ContainsFunc(v.Members, func(id string) bool { return state.NodeName(snap, id) == name }):
		return "", model.Errorf(model.CodeConflict, "volume %s cannot move to %s", v.Name, name).Because("that master is not one of those that have its copies").
			Try("choose one of them: appliance volumes")
	}
	return "", model.Errorf(model.CodeConflict, "volume %s cannot move to %s", v.Name, name).Because("its copy there is not complete").Try("see where complete copies are: appliance volumes")
}
