package api

import (
	"context"
	"slices"
	"strings"
	"sync"

	"appliance/raft/model"
	"appliance/raft/state"
)

// RiskLoseLocalData accepts the loss of data that only one node has.
const RiskLoseLocalData = "lose-local-data"

// RiskLoseVolumes is RiskLoseLocalData for a node that leaves with the only complete copy of a volume.
const RiskLoseVolumes = "lose-volumes"

// mayLeave refuses if the cluster would continue without the data of a volume.
func (s *Server) mayLeave(ctx context.Context) error {
	snap, self := s.Store.Snapshot(), s.Cluster.Self()
	if !slices.ContainsFunc(slices.Collect(state.Masters(snap)), func(n *model.Node) bool { return n.ID != self }) {
		return nil // it ends with its last master
	}
	current := sync.OnceValue(func() bool { return s.Cluster.Sync(ctx) == nil }) // after a start, nodes count as alive until they are met
	only := state.OnlyCopies(snap, self, func(id string) bool { return s.Cluster.Alive(id) && current() })
	if len(only) == 0 {
		return nil
	}
	return model.Errorf(model.CodeDenied, "only this machine has the latest data of volume %s", strings.Join(only, ", ")).
		Because("it is local, or the other masters are away or still copying it").
		Try("wait until another master has a complete copy: appliance volumes; or give the data up: appliance leave --accept-risk=%s", RiskLoseVolumes)
}

// mayRemove refuses to remove a node that is alive or that the cluster needs.
func (s *Server) mayRemove(ctx context.Context, n *model.Node, risk string) error {
	switch {
	case n.Status == model.NodeLeft:
		return nil
	case n.ID == s.Cluster.Self(), n.Status == model.NodeReady && s.Cluster.Alive(n.ID):
		return model.Errorf(model.CodeConflict, "node %s is alive", n.Name).Because("only nodes that are down can be removed from another machine").
			Try("on %s: appliance leave --accept-risk=%s; to move only its instances: appliance drain %s", n.Name, RiskLoseLocalData, n.Name)
	case n.Status == model.NodeReady:
		return model.Errorf(model.CodeConflict, "node %s is not down yet", n.Name).Because("it does not answer, but may come back").
			Try("try again when its status is down, 5 minutes after its service was stopped: appliance nodes")
	}
	if err := s.majorityWithout(n); err != nil {
		return err
	}
	if risk == RiskLoseLocalData {
		return nil
	}
	if only := s.OnlyOn(ctx, n.ID); len(only) > 0 {
		return model.Errorf(model.CodeDenied, "only node %s has the latest data of volume %s", n.Name, strings.Join(only, ", ")).
			Because("a removed node cannot come back with its data").
			Try("start it again; or, if it is lost for ever: appliance nodes rm %s --accept-risk=%s", n.Name, RiskLoseLocalData)
	}
	return nil
}

// OnlyOn returns the volumes whose latest data only a node that is down has. If it is still the primary, or that
// does not say that it serves the volume, the other masters are asked: nobody has recorded it if they have lost their copies since.
func (s *Server) OnlyOn(ctx context.Context, node string) []string {
	snap := s.Store.Snapshot()
	only := state.OnlyCopies(snap, node, func(string) bool { return true })
	status := sync.OnceValue(func() map[string]model.VolumeStatus { return s.Volumes.Status(ctx) })
	served := func(v *model.Volume) bool { got, ok := status()[v.Identity()]; return ok && got.Failed == "" }
	for v := range state.Volumes.All(snap) {
		unserved := v.Primary == node || slices.Contains(v.InSync, node) && !served(v)
		has := func(id string) bool { return id != node && s.Cluster.Alive(id) && s.Volumes.HasCopy(ctx, v, id) == nil }
		if unserved && !slices.Contains(only, v.Name) && !slices.ContainsFunc(v.InSync, has) {
			only = append(only, v.Name)
		}
	}
	return only
}

// majorityWithout refuses to remove a voter if the others would have no
// majority.
func (s *Server) majorityWithout(n *model.Node) error {
	votes := s.Cluster.Votes()
	if !slices.Contains(votes, n.ID) {
		return nil
	}
	rest, there := 0, 0
	for _, id := range votes {
		if id == n.ID {
			continue
		}
		if rest++; s.Cluster.Alive(id) {
			there++
		}
	}
	if there > rest/2 {
		return nil
	}
	return model.Errorf(model.CodeConflict, "master %s cannot be removed now", n.Name).
		Because("only %d of the %d remaining masters answer, which is no majority", there, rest).
		Try("start the others first; if they are lost for ever, continue with one that is left: appliance recover --plan")
}
