package api

import (
	"net/http"
	"net/url"
	"slices"

	"appliance/raft/model"
	"appliance/raft/state"
)

// TaskView is a task with the name of its node.
type TaskView struct {
	*model.Task
	NodeName string `json:"nodeName,omitempty"`
	Ready    bool   `json:"ready"`
	// Completed says that the instance has ended and is not replaced: its app runs once.
	Completed bool `json:"completed,omitempty"`
}

func taskView(snap *state.Snapshot, t *model.Task) TaskView {
	checks, completed := false, false
	if rel := state.Releases.Get(snap, model.ReleaseKey(t.App, t.Release)); rel != nil {
		a := state.Apps.Get(snap, t.App)
		checks, completed = len(rel.Spec.Checks) > 0, rel.Spec.Once && t.Completed() && a != nil && a.Release == t.Release
	}
	if f := t.Foreign; f != nil { // the rest is visible to the framework only, since it may contain passwords
		shown := *t
		shown.Foreign = &model.ForeignTask{TaskID: f.TaskID, Name: f.Name, Image: f.Image, Network: f.Network, Ports: f.Ports}
		t = &shown
	}
	if t.Unreachable() {
		t = withoutAnswer(t)
	}
	return TaskView{Task: t, NodeName: state.NodeName(snap, t.Node), Ready: t.Ready(checks), Completed: completed}
}

// withoutAnswer returns a copy of a task that says that its node does not answer.
func withoutAnswer(t *model.Task) *model.Task {
	shown := *t
	shown.Status.Message = "its node does not answer; it may still run there"
	return &shown
}

// onSilentNode reports whether gossip does not hear the node of a task, although the log has not given that up. If the node
// hangs, that lasts for minutes.
func (s *Server) onSilentNode(t *model.Task) bool {
	return t.Node != "" && t.Live() && !t.Unreachable() && !s.Cluster.Alive(t.Node)
}

func (s *Server) tasks(r *http.Request, snap *state.Snapshot) (any, error) {
	q := r.URL.Query()
	out := []TaskView{}
	for t := range state.Tasks.All(snap) {
		v := taskView(snap, t)
		if app := q.Get("app"); app != "" && !model.Within(t.App, app) {
			continue
		}
		if env := q.Get("env"); env != "" && t.Env != env {
			continue
		}
		if node := q.Get("node"); node != "" && v.NodeName != node {
			continue
		}
		if !q.Has("all") && !t.Live() && !v.Completed {
			continue
		}
		if s.onSilentNode(t) {
			v.Task = withoutAnswer(v.Task)
		}
		out = append(out, v)
	}
	slices.SortFunc(out, func(x, y TaskView) int { return x.CreatedAt.Compare(y.CreatedAt) })
	if len(out) == 0 {
		return out, s.unknownFilter(snap, q)
	}
	return out, nil
}

// unknownFilter returns an error if a request for tasks names something that does not exist: an empty list would look
// as if nothing ran there.
func (s *Server) unknownFilter(snap *state.Snapshot, q url.Values) error {
	if env := q.Get("env"); env != "" && state.Environments.Get(snap, env) == nil {
		return model.Errorf(model.CodeNotFound, "there is no environment %q", env).Try("list them with: appliance env list")
	}
	if node := q.Get("node"); node != "" {
		if _, err := s.nodeByName(node); err != nil {
			return err
		}
	}
	return nil
}
