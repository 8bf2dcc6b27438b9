package api

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
)

// SpecLabel is the image label in which `appliance build` stores the app spec,
// so that an image can be deployed by name alone.
const SpecLabel = "io.appliance.app"

// envOf returns the environment of a request, from its env field or the app's
// path.
func envOf(app, env string) string {
	if env == "" && strings.HasPrefix(app, "/") {
		env, _ = model.SplitAppID(app)
	}
	return env
}

// appID joins name and environment; a full path stays as it is.
func appID(app, env string) (string, error) {
	if strings.HasPrefix(app, "/") {
		if e, _ := model.SplitAppID(app); env != "" && e != env {
			return "", model.Errorf(model.CodeInvalid, "app %s is not in environment %s", app, env)
		}
		return app, nil
	}
	if app == "" || env == "" {
		return "", model.Errorf(model.CodeInvalid, "an app needs a name and an environment").Try("name both, for example: notejam --env test")
	}
	return model.AppID(env, app), nil
}

func (s *Server) deploy(ctx context.Context, req *DeployRequest) (any, error) {
	id, err := appID(req.App, req.Env)
	if err != nil {
		return nil, err
	}
	if err := s.Cluster.Sync(ctx); err != nil {
		return nil, err
	}
	snap := s.Store.Snapshot()
	env, name := model.SplitAppID(id)
	template, err := s.template(ctx, snap, id, name, req)
	if err != nil {
		return nil, err
	}
	if req.Image != "" {
		template.Image = req.Image
	}
	if template.Image == "" {
		template.Image = name
	}
	instances := template.Instances
	if old := state.Apps.Get(snap, id); old != nil && !namesInstances(req.Spec) {
		instances = old.Instances
	}
	if req.Instances != nil {
		instances = *req.Instances
	}
	if req.Plan {
		return s.plan(ctx, newRelease(id, env, template, instances, "deploy", model.Release{Digest: req.Digest}))
	}
	return s.release(ctx, id, env, template, instances, "deploy", model.Release{RolloutAt: req.RolloutAt})
}

// namesInstances reports whether a spec sets the number of instances.
func namesInstances(spec json.RawMessage) bool {
	var given struct {
		Instances *int `json:"instances"`
	}
	return json.Unmarshal(spec, &given) == nil && given.Instances != nil
}

// template returns the spec to deploy: from the request, the image's label, or
// the app's present release.
func (s *Server) template(ctx context.Context, snap *state.Snapshot, id, name string, req *DeployRequest) (model.AppSpec, error) {
	if req.Spec != nil {
		spec, err := model.ParseSpec(req.Spec, model.DecodeStrict)
		if err != nil {
			return spec, model.Errorf(model.CodeInvalid, "the spec of %s is not valid", id).Because("%v", err).Try("check the spelling of its fields")
		}
		return spec, nil
	}
	image := req.Image
	if image == "" {
		image = name
	}
	present := state.PresentRelease(snap, id)
	if found, ok := resolve(snap, image); ok {
		config, err := s.Proposer.Images.Config(ctx, found.Repository, string(found.Digest))
		if err != nil {
			return model.AppSpec{}, err
		}
		if raw := config.Labels[SpecLabel]; raw != "" {
			spec, err := model.ParseSpec([]byte(raw), json.Unmarshal) // fields of a newer builder are ignored
			if err != nil {
				return spec, model.Errorf(model.CodeInvalid, "image %s has an app spec that is not valid", image).Because("%v", err)
			}
			if raw == "{}" && present != nil { // built from a file without an app
				spec = templateOf(present)
			}
			spec.Image = image
			return spec, nil
		}
	}
	if present != nil {
		return templateOf(present), nil
	}
	if req.Image != "" {
		spec := model.DefaultSpec()
		spec.Image = req.Image
		return spec, nil
	}
	return model.AppSpec{}, model.Errorf(model.CodeNotFound, "there is no image %q in the registry", name).
		Because("no spec was given, and %s has no release to take it from", id).
		Try("build and push it with: appliance build, or give a spec with -f FILE or an image with --image REF")
}

func templateOf(rel *model.Release) model.AppSpec {
	template := *cmp.Or(rel.Template, &rel.Spec)
	template.Image = rel.Spec.Image // without the address of a node, which may be gone; see LocalName
	return template
}

func (s *Server) release(ctx context.Context, id, env string, template model.AppSpec, instances int, kind string, base model.Release) (any, error) {
	res, err := command.Do(ctx, s.Proposer, newRelease(id, env, template, instances, kind, base))
	if err != nil {
		return nil, err
	}
	return s.accepted(res)
}

func newRelease(id, env string, template model.AppSpec, instances int, kind string, base model.Release) *command.CreateRelease {
	now := time.Now().UTC()
	template.ID = ""
	template.Instances = instances
	spec := template.InEnv(env)
	spec.ID = id
	rel := base
	rel.App, rel.Spec, rel.Template, rel.CreatedAt = id, spec, &template, now
	if rel.RolloutAt.IsZero() {
		rel.RolloutAt = now
	}
	return &command.CreateRelease{Release: rel, Instances: instances, Deployment: newDeployment(kind, now, &spec)}
}

func newDeployment(kind string, now time.Time, spec *model.AppSpec) model.Deployment {
	return model.Deployment{ID: pki.ShortID(), Kind: kind, StartedAt: now, Deadline: now.Add(spec.Settled().Upgrade.Deadline.D())}
}

func (s *Server) accepted(res command.Result) (any, error) {
	var r command.Released
	if err := res.Decode(&r); err != nil {
		return nil, err
	}
	out := Accepted{App: r.App, Release: r.Version, Deployment: r.Deployment}
	if rel := state.Releases.Get(s.Store.Snapshot(), model.ReleaseKey(r.App, r.Version)); rel != nil {
		out.Digest = rel.Digest
	}
	return out, nil
}

func (s *Server) promote(ctx context.Context, req *PromoteRequest) (any, error) {
	name := req.App
	if strings.HasPrefix(name, "/") {
		_, name = model.SplitAppID(name)
	}
	if req.From == "" || req.To == "" || req.From == req.To {
		return nil, model.Errorf(model.CodeInvalid, "a promotion needs two different environments").
			Try("for example: appliance promote notejam --from test --to production")
	}
	if err := s.Cluster.Sync(ctx); err != nil {
		return nil, err
	}
	snap := s.Store.Snapshot()
	from := model.AppID(req.From, name)
	a := state.Apps.Get(snap, from)
	if a == nil {
		return nil, unknownApp(snap, from)
	}
	if a.Stable == 0 {
		return nil, model.Errorf(model.CodeConflict, "%s has no successful release to promote", from).
			Because("none of its deployments has succeeded with an instance yet").Try("wait for the deployment, or scale the app up; see: appliance status")
	}
	rel := state.Releases.Get(snap, model.ReleaseKey(from, a.Stable))
	if rel == nil {
		return nil, model.Errorf(model.CodeInternal, "release %d of %s is missing", a.Stable, from)
	}
	if err := receiptFor(snap, req.To, from, a.Stable); err != nil {
		return nil, err
	}
	to := model.AppID(req.To, name)
	template, err := promotedTemplate(snap, rel, to)
	if err != nil {
		return nil, err
	}
	instances := a.Instances
	if old := state.Apps.Get(snap, to); old != nil {
		instances = old.Instances
	}
	if req.Instances != nil {
		instances = *req.Instances
	}
	return s.release(ctx, to, req.To, template, instances, "promote",
		model.Release{Digest: rel.Digest, From: model.ReleaseKey(from, rel.Version), RolloutAt: req.RolloutAt})
}

// receiptFor enforces RequireReceipt of the target environment: the release
// must have a passing receipt.
func receiptFor(snap *state.Snapshot, env, app string, version uint64) error {
	e := state.Environments.Get(snap, env)
	if e == nil || !e.RequireReceipt {
		return nil
	}
	for d := range state.Deployments.By(snap, "app", app) {
		if d.To == version && d.Receipt != nil && d.Receipt.Passed {
			return nil
		}
	}
	return model.Errorf(model.CodeDenied, "environment %s accepts only releases with a passing receipt", env).
		Because("release %d of %s has none", version, app).Try("deploy it again while it has traffic")
}

func (s *Server) scale(ctx context.Context, req *ScaleRequest) (any, error) {
	id, err := appID(req.App, req.Env)
	if err != nil {
		return nil, err
	}
	return s.move(ctx, id, "scale", func(*state.Snapshot, *model.App) (int, uint64, error) { return req.Instances, 0, nil })
}

const (
	maxPause     = 10 * time.Minute // clients wait no longer
	maxPauseText = 4096
)

// pause stops the requests of an app's visitors, or lets them go on, and returns the pause. The app's instances stay as they are.
func (s *Server) pause(ctx context.Context, req *PauseRequest) (any, error) {
	id, err := appID(req.App, req.Env)
	if err != nil {
		return nil, err
	}
	now, p := time.Now().UTC(), &model.Pause{Page: req.Page}
	if req.Resume {
		return p, s.setPause(ctx, id, nil, now)
	}
	wait := req.For.D()
	if req.Page == "" {
		wait = cmp.Or(wait, DefaultPause)
	}
	switch {
	case wait < 0 || req.Page == "" && wait > maxPause:
		return nil, model.Errorf(model.CodeInvalid, "requests cannot wait for %s", wait).Because("visitors give up before").Try("use up to %s, or show them a page", maxPause)
	case len(req.Page) > maxPauseText:
		return nil, model.Errorf(model.CodeInvalid, "the page is too long").Because("it has %d bytes", len(req.Page)).Try("use at most %d", maxPauseText)
	case wait > 0:
		p.Until = now.Add(wait)
	}
	if err := s.setPause(ctx, id, p, now); err != nil {
		return nil, err
	}
	out := &PauseResponse{Pause: *p}
	if s.Paused != nil { // half of the time is left for what the pause is for
		out.InProgress, out.Unconfirmed = s.Paused(ctx, id, cmp.Or(wait, maxPause)/2)
	}
	return out, nil
}

// setPause sets the pause of an app, or of all apps of a project.
func (s *Server) setPause(ctx context.Context, id string, p *model.Pause, now time.Time) error {
	_, err := command.Do(ctx, s.Proposer, &command.PauseRoutes{App: id, Pause: p, At: now})
	if model.CodeOf(err) == model.CodeNotFound {
		return unknownApp(s.Store.Snapshot(), id)
	}
	return err
}

func (s *Server) rollback(ctx context.Context, req *RollbackRequest) (any, error) {
	id, err := appID(req.App, req.Env)
	if err != nil {
		return nil, err
	}
	return s.move(ctx, id, "rollback", func(snap *state.Snapshot, a *model.App) (int, uint64, error) {
		if req.Instances != nil && req.Release != 0 {
			return *req.Instances, req.Release, nil
		}
		if req.Release != 0 {
			return a.Instances, req.Release, nil
		}
		good := lastGood(snap, a)
		if good == 0 {
			return 0, 0, model.Errorf(model.CodeConflict, "there is nothing to roll %s back to", id).
				Because("no other release of it has succeeded before")
		}
		return a.Instances, good, nil
	})
}

// lastGood returns the release that ran before the present one: that of the last
// successful deployment before the present release was deployed for the first time. 0:
// there is none. The releases of restarts count as those that they repeat.
func lastGood(snap *state.Snapshot, a *model.App) (good uint64) {
	release := func(version uint64) *model.Release { return state.Releases.Get(snap, model.ReleaseKey(a.ID, version)) }
	first := a.Release
	for sameRelease(release(first-1), release(a.Release)) {
		first--
	}
	history := slices.SortedFunc(state.Deployments.By(snap, "app", a.ID), func(x, y *model.Deployment) int { return cmp.Compare(x.CreateIndex, y.CreateIndex) })
	for _, d := range history {
		if d.To >= first && d.To <= a.Release {
			break
		}
		if d.State == model.DeploymentSucceeded && release(d.To) != nil {
			good = d.To
		}
	}
	return good
}

// sameRelease reports whether two releases of an app run the same, whatever their number of instances.
func sameRelease(x, y *model.Release) bool {
	if x == nil || y == nil {
		return false
	}
	a, b := *x, *y
	a.Spec.Instances, b.Spec.Instances = 0, 0
	diff, err := changes(&a, &b)
	return err == nil && len(diff) == 0
}

// restart creates a release with the present spec, which replaces every task.
func (s *Server) restart(ctx context.Context, req *RollbackRequest) (any, error) {
	a, rel, err := s.running(ctx, req.App, req.Env)
	if err != nil {
		return nil, err
	}
	return s.release(ctx, a.ID, a.Env, templateOf(rel), a.Instances, "restart", model.Release{Digest: rel.Digest, From: rel.From, RolloutAt: rel.Rollout()})
}

// running returns an app and its present release, from a state with all acknowledged changes.
func (s *Server) running(ctx context.Context, app, env string) (*model.App, *model.Release, error) {
	id, err := appID(app, env)
	if err != nil {
		return nil, nil, err
	}
	if err := s.Cluster.Sync(ctx); err != nil {
		return nil, nil, err
	}
	snap := s.Store.Snapshot()
	a := state.Apps.Get(snap, id)
	if a == nil {
		return nil, nil, unknownApp(snap, id)
	}
	rel := state.Releases.Get(snap, model.ReleaseKey(id, a.Release))
	if rel == nil {
		return nil, nil, model.Errorf(model.CodeInternal, "release %d of %s is missing", a.Release, id)
	}
	return a, rel, nil
}

func (s *Server) move(ctx context.Context, id, kind string, to func(*state.Snapshot, *model.App) (int, uint64, error)) (any, error) {
	if err := s.Cluster.Sync(ctx); err != nil {
		return nil, err
	}
	snap := s.Store.Snapshot()
	a := state.Apps.Get(snap, id)
	if a == nil {
		return nil, unknownApp(snap, id)
	}
	instances, release, err := to(snap, a)
	if err != nil {
		return nil, err
	}
	rel := state.Releases.Get(snap, model.ReleaseKey(id, cmp.Or(release, a.Release)))
	if rel == nil {
		return nil, model.Errorf(model.CodeNotFound, "app %s has no release %d", id, cmp.Or(release, a.Release)).Try("list them with: appliance apps %s", id)
	}
	dep := newDeployment(kind, time.Now().UTC(), &rel.Spec)
	res, err := command.Do(ctx, s.Proposer, &command.ScaleApp{App: id, Instances: instances, Release: release, Deployment: dep})
	if err != nil {
		return nil, err
	}
	return s.accepted(res)
}

func (s *Server) stop(ctx context.Context, req *StopRequest) (any, error) {
	id, err := appID(req.App, req.Env)
	if err != nil {
		return nil, err
	}
	if err := s.Cluster.Sync(ctx); err != nil {
		return nil, err
	}
	snap := s.Store.Snapshot()
	if _, name := model.SplitAppID(id); name == "" {
		return nil, model.Errorf(model.CodeInvalid, "%s is a whole environment, not an app or a project", id).Try("name one of its apps: appliance apps")
	}
	apps := inProject(snap, id)
	if len(apps) == 0 {
		return nil, unknownApp(snap, id)
	}
	for _, a := range apps {
		if _, err = command.Do(ctx, s.Proposer, &command.DeleteApp{App: a.ID, At: time.Now().UTC()}); err != nil && model.CodeOf(err) != model.CodeNotFound {
			return nil, err
		}
	}
	return Accepted{App: id}, nil
}

// inProject returns the app with the id, or if there is none all apps of the project with it: the
// newest first, since those need the others.
func inProject(snap *state.Snapshot, id string) []*model.App {
	if a := state.Apps.Get(snap, id); a != nil {
		return []*model.App{a}
	}
	var out []*model.App
	for a := range state.Apps.All(snap) {
		if model.Within(a.ID, id) {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, func(a, b *model.App) int { return cmp.Compare(b.CreateIndex, a.CreateIndex) })
	return out
}

// positive refuses a token that would expire before it is created; 0 is
// allowed.
func positive(ttl model.Duration) error {
	if ttl < 0 {
		return model.Errorf(model.CodeInvalid, "a token cannot be valid for %s", ttl).Try("give a time such as 1h")
	}
	return nil
}
