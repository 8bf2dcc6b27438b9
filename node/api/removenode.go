package api

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// RiskLoseLocalData accepts the loss of data that only one node has.
const RiskLoseLocalData = "lose-local-data"

// RiskLoseVolumes is RiskLoseLocalData for a node that leaves with the only complete copy of a volume or an image.
const RiskLoseVolumes = command.RiskLoseVolumes

// agentSyncTime limits the wait of an agent that leaves for the newest state.
const agentSyncTime = 5 * time.Second

// mayLeave refuses if the cluster would lose its majority, or continue without the data of an image or a volume. It
// returns the state by which it has decided. A refusal names all that is at stake, since one word overrules all of it.
func (s *Server) mayLeave(ctx context.Context) (*state.Snapshot, error) {
	self := s.Cluster.Self()
	master := s.Pass == nil
	if !master { // it may leave without masters, by the state that it has
		wait, cancel := context.WithTimeout(ctx, agentSyncTime)
		_ = s.Cluster.Sync(wait)
		cancel()
	}
	outdated := sync.OnceValue(func() error { return s.Cluster.Sync(ctx) })
	if master && outdated() != nil && !slices.Equal(s.Cluster.Votes(), []string{self}) { // after a start, the state is empty until then
		why := outdated().Error()
		if e, ok := errors.AsType[*model.Error](outdated()); ok {
			why = e.Why // its advice is for other commands
		}
		return nil, model.Errorf(model.CodeDenied, "it is not known whether other masters have the data of this one").Because("%s", why).
			Try("see what is wrong: appliance doctor; or give the data up: appliance leave --accept-risk=%s", RiskLoseVolumes)
	}
	snap := s.Store.Snapshot()
	if !state.HasOtherMaster(snap, self) {
		return snap, nil // it ends with its last master
	}
	var refusals []*model.Error
	answers := s.askMasters(ctx, false)
	switch there, rest, ok := s.majorityWithout(self, answers); {
	case ok:
	case rest == 0:
		refusals = append(refusals, voteNeeded(model.CodeDenied).
			Because("no other master votes: a new one does after some seconds, unless only one may (appliance autopilot set --max-voters 3)"))
	default:
		refusals = append(refusals, voteNeeded(model.CodeDenied).Because("%d other masters vote, and %d of them work, which is no majority", rest, there))
	}
	if err := command.CheckSpare(snap, self, func(id string) bool { return answers(id) && outdated() == nil }); err != nil {
		refusals = append(refusals, err)
	}
	if s.Blobs != nil {
		if err := s.Blobs.CheckSpare(ctx); err != nil {
			refusals = append(refusals, model.Errorf(model.CodeDenied, "only this machine has some images").Because("the other masters are away or still copying them: %v", err).
				Try("try again in a moment, and see: appliance doctor; or give them up: appliance leave --accept-risk=%s", RiskLoseVolumes))
		}
	}
	if len(refusals) == 0 {
		return snap, nil
	}
	for _, other := range refusals[1:] {
		refusals[0].What += ", and " + other.What
	}
	return nil, refusals[0]
}

func voteNeeded(code model.Code) *model.Error {
	return model.Errorf(code, "the cluster would stop without this master").
		Try("let it run, and repeat this command when the others work and vote, or lost ones are removed: appliance doctor, appliance nodes rm NAME; "+
			"to leave anyway: appliance leave --accept-risk=%s", RiskLoseVolumes)
}

// askMasters asks all other masters at the same time, and returns who has answered. Those that have left are asked only
// with left: they may still vote, but can stop at any moment.
func (s *Server) askMasters(ctx context.Context, left bool) (answers func(node string) bool) {
	if s.Answers == nil {
		return s.Cluster.Alive
	}
	var asking sync.WaitGroup
	var answered sync.Map
	for n := range state.Nodes.All(s.Store.Snapshot()) {
		if n.Role == model.RoleMaster && (left || n.Status != model.NodeLeft) {
			asking.Go(func() { answered.Store(n.ID, n.ID == s.Cluster.Self() || s.Answers(ctx, n.ID)) })
		}
	}
	asking.Wait()
	return func(node string) bool { yes, _ := answered.Load(node); return yes == true }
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
	if there, rest, ok := s.majorityWithout(n.ID, s.askMasters(ctx, true)); !ok {
		return model.Errorf(model.CodeConflict, "master %s cannot be removed now", n.Name).
			Because("only %d of the %d remaining masters answer, which is no majority", there, rest).
			Try("start the others first; if they are lost for ever, continue with one that is left: appliance recover --plan")
	}
	if risk == RiskLoseLocalData {
		return nil
	}
	if only := s.OnlyOn(ctx, n.ID); len(only) > 0 {
		return model.Errorf(model.CodeDenied, "only node %s has the latest data of volume %s", n.Name, strings.Join(only, ", ")).
			Because("a removed node cannot come back with its data").
			Try("start it again; or, if it is lost for ever: appliance nodes rm %s --accept-risk=%s", n.Name, RiskLoseLocalData)
	}
	if n.Role != model.RoleMaster || s.Blobs == nil {
		return nil
	}
	if err := s.Blobs.CheckAvailable(ctx); err != nil {
		return model.Errorf(model.CodeDenied, "node %s may have the only copy of some images", n.Name).Because("%v", err).
			Try("start it again; or, if it is lost for ever, push them again later: appliance nodes rm %s --accept-risk=%s", n.Name, RiskLoseLocalData)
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

// majorityWithout counts the other voters and those of them that answer. ok is false if the node votes, and they
// would have no majority.
func (s *Server) majorityWithout(node string, answers func(node string) bool) (there, rest int, ok bool) {
	votes := s.Cluster.Votes()
	for _, id := range votes {
		if id == node {
			continue
		}
		if rest++; answers(id) {
			there++
		}
	}
	return there, rest, rest == len(votes) || there > rest/2
}

// voteTime limits the wait of a master that has left for the end of its vote.
const voteTime = 10 * time.Second

// awaitVoteEnded waits until this node, which has left, may be stopped. It returns an error if that still votes, and the
// others cannot remove it alone, as one of two.
func (s *Server) awaitVoteEnded(ctx context.Context) error {
	wait, cancel := context.WithTimeout(ctx, voteTime)
	defer cancel()
	self := s.Cluster.Self()
	for state.HasOtherMaster(s.Store.Snapshot(), self) && slices.Contains(s.Cluster.Votes(), self) {
		if sleep.For(wait, askEvery) == nil {
			continue
		}
		answers := s.askMasters(context.WithoutCancel(ctx), false) // the waits may have used up ctx
		if there, rest, _ := s.majorityWithout(self, answers); there <= (rest+1)/2 {
			return voteNeeded(model.CodeConflict).Because("it may have left, but still votes: no other master has been able to take over")
		}
		break
	}
	return nil
}
