package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"appliance/discovery"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

func (s *Server) status(_ *http.Request, snap *state.Snapshot) (any, error) {
	return s.statusOf(snap), nil
}

func (s *Server) statusOf(snap *state.Snapshot) Status {
	st := Status{Fresh: s.Cluster.Fresh(), Index: snap.Index(), Now: time.Now().UTC(), Version: s.Version,
		Leader: state.NodeName(snap, s.Cluster.Leader()), Node: state.NodeName(snap, s.Cluster.Self()),
		VIPNode: state.NodeName(snap, s.Cluster.VIPHolder()), Warnings: s.Cluster.Warnings(), Level: command.ClusterLevel(snap),
		Nodes: s.nodeViews(snap), Apps: s.appViews(snap, false), Volumes: s.volumeViews(snap)}
	if c, ok := s.Cluster.(Checkups); ok {
		st.Findings = c.Findings()
	}
	for c := range state.Clusters.All(snap) {
		st.Cluster, st.ID, st.VIP, st.DefaultEnv = c.Name, c.ID, c.VIP, c.DefaultEnv
	}
	return st
}

func (s *Server) nodes(_ *http.Request, snap *state.Snapshot) (any, error) {
	return s.nodeViews(snap), nil
}

func (s *Server) nodeViews(snap *state.Snapshot) []NodeView {
	out := []NodeView{}
	votes := s.Cluster.Votes()
	for n := range state.Nodes.All(snap) {
		v := NodeView{Node: n, Alive: s.Cluster.Alive(n.ID), Leader: n.ID == s.Cluster.Leader(), VIP: n.ID == s.Cluster.VIPHolder(), Vote: vote(n, votes)}
		for t := range state.Tasks.By(snap, "node", n.ID) {
			if t.Live() {
				v.Tasks++
				v.Used = v.Used.Add(t.Resources)
			}
		}
		out = append(out, v)
	}
	sort.Slice(out, func(i, j int) bool { return out[i].Name < out[j].Name })
	return out
}

// State returns a node's status as one word. It adds what the log does not
// have: "silent", if gossip does not hear the node, and "joining", if it never
// started.
func (v NodeView) State() string {
	switch {
	case v.Status == model.NodeDown && v.StartedAt.IsZero():
		return "joining"
	case v.Status == model.NodeReady && !v.Alive:
		return "silent"
	}
	return string(v.Status)
}

func (s *Server) apps(_ *http.Request, snap *state.Snapshot) (any, error) {
	return s.appViews(snap, false), nil
}

func (s *Server) app(r *http.Request, snap *state.Snapshot) (any, error) {
	id := "/" + strings.Trim(r.PathValue("id"), "/")
	a := state.Apps.Get(snap, id)
	if a == nil {
		return nil, unknownApp(snap, id)
	}
	return s.appView(snap, a, true), nil
}

func unknownApp(snap *state.Snapshot, id string) *model.Error {
	var known []string
	for a := range state.Apps.All(snap) {
		known = append(known, a.ID)
	}
	e := model.Errorf(model.CodeNotFound, "there is no app %s", id)
	if len(known) == 0 {
		return e.Try("deploy one with: appliance deploy NAME --env ENV")
	}
	return e.Because("known apps: %s", strings.Join(known, " "))
}

func (s *Server) appViews(snap *state.Snapshot, tasks bool) []AppView {
	out := []AppView{}
	for a := range state.Apps.All(snap) {
		out = append(out, s.appView(snap, a, tasks))
	}
	return out
}

func (s *Server) appView(snap *state.Snapshot, a *model.App, withTasks bool) AppView {
	_, name := model.SplitAppID(a.ID)
	v := AppView{App: a, Name: name, Waiting: named(snap, state.Waiting.Get(snap, a.ID)), Deploying: state.Deployments.Get(snap, a.Deployment)}
	if rel := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release)); rel != nil {
		v.Image, v.Digest, v.Once, v.RolloutAt = rel.Spec.Image, rel.Digest, rel.Spec.Once, rel.Rollout()
		v.Hosts = hosts(rel)
	}
	var lastFailure *model.Task
	for t := range state.Tasks.By(snap, "app", a.ID) {
		tv := taskView(snap, t)
		if t.Status.State == model.TaskRunning {
			v.Running++
		}
		if tv.Ready {
			v.Ready++
		}
		if tv.Completed && t.Status.State == model.TaskFinished {
			v.Completed++
		}
		if withTasks {
			v.Tasks = append(v.Tasks, tv)
		}
		if failed(snap, t) && (lastFailure == nil || t.Status.At.After(lastFailure.Status.At)) {
			lastFailure = t
		}
	}
	if lastFailure != nil && v.Ready+v.Completed < a.Instances {
		v.LastReason = lastFailure.Status.Message
	}
	slices.SortFunc(v.Tasks, func(x, y TaskView) int { return x.CreatedAt.Compare(y.CreatedAt) })
	return v
}

// hosts returns where clients reach a release: host names, and public ports as
// *:PORT.
func hosts(rel *model.Release) []string {
	var out []string
	for _, r := range rel.Spec.Published() {
		out = append(out, r.Host)
	}
	for _, p := range rel.Spec.Ports {
		if p.Public != 0 {
			out = append(out, publicHost(p))
		}
	}
	return out
}

func publicHost(p model.Port) string {
	out := "*:" + strconv.Itoa(p.Public)
	if p.Protocol == "udp" {
		out += "/udp"
	}
	return out
}

func (s *Server) deployments(r *http.Request, snap *state.Snapshot) (any, error) {
	list := s.deploymentList(snap, r.URL.Query().Get("app"))
	for i := range list {
		list[i] = s.quoted(r, list[i])
	}
	return list, nil
}

// quoted returns a deployment as the sender of r may see it: without the app's
// output unless the sender may read logs.
func (s *Server) quoted(r *http.Request, d *model.Deployment) *model.Deployment {
	if d == nil || d.Output == "" || s.Authorize(r, readApps(envOf(d.App, ""))) == nil {
		return d
	}
	out := *d
	out.Output = ""
	return &out
}

// deploymentList returns the deployments of an app, or of all, newest first.
func (s *Server) deploymentList(snap *state.Snapshot, app string) []*model.Deployment {
	out := []*model.Deployment{}
	for d := range state.Deployments.All(snap) {
		if app == "" || d.App == app {
			out = append(out, d)
		}
	}
	slices.SortFunc(out, func(x, y *model.Deployment) int { return y.StartedAt.Compare(x.StartedAt) })
	return out
}

func (s *Server) deployment(r *http.Request, snap *state.Snapshot) (any, error) {
	d := state.Deployments.Get(snap, r.PathValue("id"))
	if d == nil {
		return nil, model.Errorf(model.CodeNotFound, "there is no deployment %s", r.PathValue("id"))
	}
	return s.quoted(r, d), nil
}

func (s *Server) releases(r *http.Request, snap *state.Snapshot) (any, error) {
	out, app := []*model.Release{}, r.URL.Query().Get("app")
	if err := s.Authorize(r, readApps(envOf(app, ""))); err != nil {
		return nil, err
	}
	for rel := range state.Releases.By(snap, "app", app) {
		out = append(out, rel)
	}
	return out, nil
}

func (s *Server) services(r *http.Request, _ *state.Snapshot) (any, error) {
	out := []*discovery.Endpoint{}
	table, err := s.Cluster.Catalog(r.Context())
	if err != nil && !r.URL.Query().Has("stale") {
		return nil, model.Errorf(model.CodeUnavailable, "this node's list of services is older than its state").Because("%v", err).
			Try("try again, or another node, or accept an old list: ?stale")
	}
	for _, name := range table.Names() {
		out = append(out, table.Service(name).Endpoints...)
	}
	return out, nil
}

func (s *Server) routes(_ *http.Request, snap *state.Snapshot) (any, error) {
	out := []RouteView{}
	for a := range state.Apps.All(snap) {
		rel := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release))
		if rel == nil {
			continue
		}
		for _, r := range rel.Spec.Published() {
			out = append(out, RouteView{Host: r.Host, Path: cmp.Or(r.Path, "/"), Exact: r.ExactPath, App: a.ID, Backends: backends(snap, a.ID, r.Port), Pause: active(a.Pause)})
		}
		for i, p := range rel.Spec.Ports {
			if p.Public != 0 {
				out = append(out, RouteView{Host: publicHost(p), App: a.ID, Backends: backends(snap, a.ID, i)})
			}
		}
	}
	return out, nil
}

// active returns a pause, nil if it has ended.
func active(p *model.Pause) *model.Pause {
	if p.Active(time.Now()) {
		return p
	}
	return nil
}

// backends returns the addresses of one port of an app's ready instances.
func backends(snap *state.Snapshot, app string, port int) []string {
	out := []string{}
	for t := range state.Tasks.By(snap, "app", app) {
		if tv := taskView(snap, t); tv.Ready && port < len(t.Ports) {
			if n := state.Nodes.Get(snap, t.Node); n != nil {
				out = append(out, n.Addr+":"+strconv.Itoa(t.Ports[port]))
			}
		}
	}
	return out
}

func (s *Server) images(_ *http.Request, snap *state.Snapshot) (any, error) {
	return s.imageViews(snap), nil
}

func (s *Server) imageViews(snap *state.Snapshot) []ImageView {
	runs := map[string][]string{}
	for a := range state.Apps.All(snap) {
		if rel := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release)); rel != nil && rel.Digest != "" {
			runs[rel.Digest] = append(runs[rel.Digest], a.ID)
		}
	}
	out := []ImageView{}
	for t := range state.Tags.All(snap) {
		out = append(out, ImageView{Repo: t.Repo, Tag: t.Name, Digest: t.Digest, PushedAt: t.PushedAt, Apps: runs[t.Digest]})
	}
	return out
}

func (s *Server) volumes(r *http.Request, snap *state.Snapshot) (any, error) {
	return s.withStatus(r.Context(), s.volumeViews(snap)), nil
}

// withStatus asks the primaries of volumes, and adds what they report to views.
func (s *Server) withStatus(ctx context.Context, views []VolumeView) []VolumeView {
	if s.Volumes != nil {
		status := s.Volumes.Status(ctx)
		for i, v := range views {
			views[i].VolumeStatus = status[v.Identity()]
		}
	}
	return views
}

func (s *Server) volumeViews(snap *state.Snapshot) []VolumeView {
	out := []VolumeView{}
	alive := func(id string) bool {
		n := state.Nodes.Get(snap, id)
		return n != nil && n.Status != model.NodeLeft && n.Status != model.NodeDown && s.Cluster.Alive(id)
	}
	for v := range state.Volumes.All(snap) {
		view, n := VolumeView{Volume: v, PrimaryName: state.NodeName(snap, v.Primary)}, state.Nodes.Get(snap, v.Primary)
		view.Alive, view.Removed = alive(v.Primary), n == nil || n.Status == model.NodeLeft
		for _, id := range v.InSync {
			view.InSyncNames = append(view.InSyncNames, state.NodeName(snap, id))
			if !alive(id) { // it leaves the set only at the next write
				view.Away = append(view.Away, state.NodeName(snap, id))
			}
		}
		out = append(out, view)
	}
	return out
}

// maxEvents limits the answer to GET /events.
const maxEvents = 1000

func (s *Server) events(r *http.Request, snap *state.Snapshot) (any, error) {
	limit, err := strconv.Atoi(r.URL.Query().Get("limit"))
	if err != nil || limit < 0 {
		limit = 100
	}
	return lastEvents(snap, min(limit, maxEvents)), nil
}

func lastEvents(snap *state.Snapshot, limit int) []*model.Event {
	out := []*model.Event{}
	for e := range state.Events.All(snap) {
		out = append(out, e)
	}
	return out[max(0, len(out)-limit):]
}

func (s *Server) environments(_ *http.Request, snap *state.Snapshot) (any, error) {
	return slices.Collect(state.Environments.All(snap)), nil
}

// named replaces node ids by names for display.
func named(snap *state.Snapshot, w *model.Waiting) *model.Waiting {
	if w == nil {
		return nil
	}
	out := *w
	out.Refusals = slices.Clone(w.Refusals)
	for i := range out.Refusals {
		out.Refusals[i].Node = state.NodeName(snap, out.Refusals[i].Node)
	}
	slices.SortFunc(out.Refusals, func(x, y model.Refusal) int { return strings.Compare(x.Node, y.Node) })
	return &out
}
