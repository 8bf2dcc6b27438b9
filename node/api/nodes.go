package api

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// DrainedNode is the answer to a DrainRequest.
type DrainedNode struct {
	*model.Node
	// Bound are the apps with an instance that cannot move, because of a local volume. It stops until the drain ends.
	Bound []string `json:"bound,omitempty"`
}

func (s *Server) drain(ctx context.Context, req *DrainRequest) (any, error) {
	n, err := s.nodeByName(req.Node)
	if err != nil {
		return nil, err
	}
	if n.Status == model.NodeLeft && !req.Drain {
		return nil, model.Errorf(model.CodeConflict, "%s cannot run instances again", n.Name).Because("it has left the cluster").
			Try("on that machine: appliance leave --accept-risk=%s, then appliance join", RiskLoseLocalData)
	}
	_, err = command.Do(ctx, s.Proposer, &command.SetNodeDrain{Node: n.ID, Drain: req.Drain, At: time.Now().UTC()})
	out, snap := DrainedNode{Node: n}, s.Store.Snapshot()
	local := func(c model.Claim) bool { return state.IsLocal(snap, c.Volume) }
	for t := range state.Tasks.By(snap, "node", n.ID) {
		if req.Drain && t.Live() && slices.ContainsFunc(command.Claims(snap, t), local) {
			out.Bound = append(out.Bound, t.App)
		}
	}
	slices.Sort(out.Bound)
	out.Bound = slices.Compact(out.Bound)
	return out, err
}

func (s *Server) setNode(ctx context.Context, req *NodeRequest) (any, error) {
	n, err := s.nodeByName(req.Node)
	if err != nil {
		return nil, err
	}
	if _, unnamed := req.Attributes[""]; unnamed || len(req.Attributes) == 0 && req.Ingress == nil {
		return nil, model.Errorf(model.CodeInvalid, "there is nothing to set on %s", n.Name).Try("name an attribute, or whether it serves visitors: --attribute env=test, --ingress=false")
	}
	if _, err := command.Do(ctx, s.Proposer, &command.SetNode{Node: n.ID, Attributes: req.Attributes, Ingress: req.Ingress, At: time.Now().UTC()}); err != nil {
		return nil, err
	}
	if err := s.Cluster.Sync(ctx); err != nil {
		return nil, err
	}
	return s.nodeByName(n.ID)
}

func (s *Server) nodeByName(name string) (*model.Node, error) {
	snap := s.Store.Snapshot()
	var known []string
	for n := range state.Nodes.All(snap) {
		if n.Name == name || n.ID == name {
			return n, nil
		}
		known = append(known, n.Name)
	}
	slices.Sort(known)
	return nil, model.Errorf(model.CodeNotFound, "there is no node %s", name).Because("known nodes: %s", strings.Join(known, " "))
}

func (s *Server) putEnvironment(ctx context.Context, req *model.Environment) (any, error) {
	if !model.ValidDNSLabel(req.Name) {
		return nil, model.Errorf(model.CodeInvalid, "%q cannot be the name of an environment", req.Name).
			Because("it becomes a part of host names").Try("use small letters, digits and dashes")
	}
	if req.Selector == nil {
		req.Selector = map[string]string{"env": req.Name}
	}
	_, err := command.Do(ctx, s.Proposer, &command.PutEnvironment{Environment: *req})
	return req, err
}

// RemovedEnvironment says what was removed.
type RemovedEnvironment struct {
	Removed string   `json:"removed"`
	Secrets []string `json:"secrets,omitempty"` // names of those that only its apps could use
}

func (s *Server) removeEnvironment(w http.ResponseWriter, r *http.Request) error {
	name, snap := r.PathValue("name"), s.Store.Snapshot()
	if state.Environments.Get(snap, name) == nil {
		return model.Errorf(model.CodeNotFound, "there is no environment %q", name).Try("list them with: appliance env list")
	}
	for c := range state.Clusters.All(snap) {
		if c.DefaultEnv == name {
			return model.Errorf(model.CodeConflict, "environment %s cannot be removed", name).Because("it is that of deployments without --env")
		}
	}
	del, out := &command.DeleteEnvironment{Name: name}, RemovedEnvironment{Removed: name}
	for secret := range state.Secrets.All(snap) {
		del.Secrets = del.Secrets || secret.Env == name
	}
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	res, err := command.Do(ctx, s.Proposer, del)
	if err == nil && del.Secrets {
		err = res.Decode(&out.Secrets)
	}
	if err != nil {
		return err
	}
	return answer(w, http.StatusOK, out)
}

func (s *Server) removeNode(w http.ResponseWriter, r *http.Request) error {
	n, err := s.nodeByName(r.PathValue("name"))
	if err != nil {
		return err
	}
	if err := s.mayRemove(r.Context(), n, r.URL.Query().Get("accept-risk")); err != nil {
		return err
	}
	return s.done(w, r, &command.RemoveNode{Node: n.ID, At: time.Now().UTC()})
}

func (s *Server) done(w http.ResponseWriter, r *http.Request, c command.Command) error {
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	if _, err := command.Do(ctx, s.Proposer, c); err != nil {
		return err
	}
	return answer(w, http.StatusOK, struct{}{})
}

// leave records that this node leaves: its instances are replaced at once, and
// a master is removed from the voters.
func (s *Server) leave(ctx context.Context, req *LeaveRequest) (_ any, err error) {
	self := state.Nodes.Get(s.Store.Snapshot(), s.Cluster.Self())
	left := self != nil && self.Status == model.NodeLeft // the command is repeated, and the state ends there
	c := &command.SetNodeStatus{Node: s.Cluster.Self(), Status: model.NodeLeft, Why: "it left"}
	if !req.LoseVolumes && !left {
		checked, err := s.mayLeave(ctx)
		if err != nil {
			return nil, err
		}
		c.RequireSpare(checked)
	}
	switch {
	case req.Drain && left:
		return self, nil
	case req.Drain:
		return s.drain(ctx, &DrainRequest{Node: s.Cluster.Self(), Drain: true})
	case !left:
		c.At = time.Now().UTC()
		_, err = command.Do(ctx, s.Proposer, c)
	}
	if model.CodeOf(err) == model.CodeDenied {
		return nil, err
	}
	if needed := s.awaitVoteEnded(ctx); needed != nil && !req.LoseVolumes { // also after another error, which stops no caller
		return nil, needed
	}
	return struct{}{}, err
}
