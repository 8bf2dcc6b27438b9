package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"appliance/cmd/compose"
	"appliance/node/api"
	"appliance/raft/model"

	"golang.org/x/sync/errgroup"
)

// Show displays the progress of a service, nil if it does not change. Several goroutines call it.
type Show func(s *compose.Service, p *api.Progress)

// Prepare does what has to be done before Deploy: it checks all services, creates the directories
// that they mount and stores their secrets. Whatever is impossible fails before anything changes.
func (p *Project) Prepare(ctx context.Context) error {
	if err := p.Plan(ctx, nil); err != nil {
		return err
	}
	for _, s := range p.Services {
		if err := s.MakeDirectories(p.Env); err != nil {
			return err
		}
	}
	changed, err := p.storeSecrets(ctx) // last, since it cannot be undone
	if err == nil && changed {
		err = p.Plan(ctx, nil)
	}
	return err
}

// storeSecrets stores the values of the project's secrets and reports whether one is new.
func (p *Project) storeSecrets(ctx context.Context) (changed bool, err error) {
	for _, s := range p.Secrets {
		var out api.SecretView
		if err := p.API.Post(ctx, "/secrets", &api.SecretRequest{Name: s.Name, Env: p.Env, Value: s.Value}, &out); err != nil {
			return changed, err
		}
		if out.Version != p.Versions[s.Name] {
			if p.Versions[s.Name] != 0 {
				p.Replaced = append(p.Replaced, s.Name)
			}
			p.setVersion(s.Name, out.Version)
			changed = true
		}
	}
	return changed, nil
}

// Failure is the error for a service whose deployment has not succeeded.
type Failure struct {
	Service    string
	Deployment *model.Deployment
	Why        *api.Why // nil if the cluster has not explained it
}

func (e *Failure) Error() string { return fmt.Sprintf("%s: %s", e.Service, e.Deployment.Why) }

// Deploy deploys the services that change, each as soon as those that it needs are in the condition
// that it names. If one fails, the others stop where they are: the caller decides about Undo.
//
// The order is kept by this process. If it ends in the middle, every service is whole, with its new
// release or its previous one; the next Deploy continues, since unchanged services are left alone.
func (p *Project) Deploy(ctx context.Context, show Show) ([]*model.Deployment, error) {
	d := &deployment{Project: p, show: show, stages: map[string]*stages{}}
	for _, s := range p.Services {
		d.stages[s.Name] = newStages()
	}
	group, ctx := errgroup.WithContext(ctx)
	for i := range p.Services {
		s := &p.Services[i]
		group.Go(func() error {
			for _, need := range s.Needs {
				if err := d.stages[need.Service].wait(ctx, need.Condition); err != nil {
					return err
				}
			}
			return d.deploy(ctx, s)
		})
	}
	err := group.Wait()
	return d.results, err
}

// deployment is one call of Deploy.
type deployment struct {
	*Project
	show   Show
	stages map[string]*stages // by service

	mu      sync.Mutex // for results, and Project.Changed
	results []*model.Deployment
}

// deploy deploys one service, unless that would change nothing.
func (d *deployment) deploy(ctx context.Context, s *compose.Service) error {
	plan, asked := d.Plans[s.Name], d.stages[s.Name].ask
	if plan.Release != 0 && len(plan.Changes) == 0 && (plan.Stable || plan.Deployment != "") {
		asked()
		if plan.Deployment != "" {
			return d.watch(ctx, s, plan.Deployment) // started by a command that was interrupted
		}
		d.show(s, nil)
		d.stages[s.Name].reach(compose.Completed)
		return nil
	}
	var acc api.Accepted
	var err error
	if len(plan.Changes) == 1 && plan.Changes[0].Field == "instances" {
		err = d.API.Post(ctx, "/scale", &api.ScaleRequest{App: s.App, Env: d.Env, Instances: s.Spec.Instances}, &acc)
	} else {
		var req *api.DeployRequest
		if req, err = d.request(s); err == nil {
			err = d.API.Post(ctx, "/deploy", req, &acc)
		}
		if asked(); model.CodeOf(err) == model.CodeConflict && d.awaitWriters(ctx, s) {
			err = d.API.Post(ctx, "/deploy", req, &acc)
		}
	}
	if asked(); err != nil {
		return about(s, err)
	}
	d.mu.Lock()
	d.Changed = append(d.Changed, s.Name)
	d.mu.Unlock()
	return d.watch(ctx, s, acc.Deployment)
}

// writersTime limits awaitWriters: the others may need a service that waits there, too.
const writersTime = 2 * time.Minute

// awaitWriters waits until the cluster was asked to deploy the other services that write to a volume of s, and reports
// whether there are any. Their present releases may be its only writers. Those that need s are not waited for.
func (d *deployment) awaitWriters(ctx context.Context, s *compose.Service) (waited bool) {
	ctx, cancel := context.WithTimeout(ctx, writersTime)
	defer cancel()
	for i := range d.Services {
		other := &d.Services[i]
		if other.Name == s.Name || !writeTogether(s, other) || d.needs(other, s.Name) {
			continue
		}
		select {
		case <-d.stages[other.Name].asked:
			waited = true
		case <-ctx.Done():
			return false
		}
	}
	return waited
}

func writeTogether(a, b *compose.Service) bool {
	return slices.ContainsFunc(a.Spec.Volumes, func(m model.VolumeMount) bool {
		return m.Name != "" && !m.ReadOnly && slices.ContainsFunc(b.Spec.Volumes, func(o model.VolumeMount) bool { return o.Name == m.Name && !o.ReadOnly })
	})
}

// needs reports whether a service waits for another one, also by way of others.
func (p *Project) needs(s *compose.Service, other string) bool {
	return slices.ContainsFunc(s.Needs, func(n compose.Need) bool { return n.Service == other || p.needs(p.service(n.Service), other) })
}

func (p *Project) service(name string) *compose.Service {
	return &p.Services[slices.IndexFunc(p.Services, func(s compose.Service) bool { return s.Name == name })]
}

// watch shows a deployment until it ends, and notes what the service has reached.
func (d *deployment) watch(ctx context.Context, s *compose.Service, id string) error {
	var why *api.Why
	result, err := d.API.Progress(ctx, id, func(p api.Progress) {
		why = p.Why
		d.show(s, &p)
		for _, t := range p.Tasks {
			if p.Deployment == nil || t.Release != p.Deployment.To || t.Status.State != model.TaskRunning {
				continue
			}
			d.stages[s.Name].reach(compose.Started)
			if t.Ready {
				d.stages[s.Name].reach(compose.Healthy)
			}
		}
	})
	if err != nil {
		return err
	}
	d.mu.Lock()
	d.results = append(d.results, result)
	d.mu.Unlock()
	if result.State != model.DeploymentSucceeded {
		return &Failure{s.Name, result, why}
	}
	d.stages[s.Name].reach(compose.Completed)
	return nil
}

// conditions are those of depends_on, in the order in which a service reaches them.
var conditions = []string{compose.Started, compose.Healthy, compose.Completed}

// stages has a channel for each condition, which is closed when the service has reached it.
type stages struct {
	channels []chan struct{}
	reached  int // how many are closed

	asked chan struct{} // closed when the cluster has got the service's release, or refused it
	ask   func()        // closes it, once
}

func newStages() *stages {
	s := &stages{asked: make(chan struct{})}
	s.ask = sync.OnceFunc(func() { close(s.asked) })
	for range conditions {
		s.channels = append(s.channels, make(chan struct{}))
	}
	return s
}

// reach notes a condition, and all before it. Only the goroutine of the service calls it.
func (s *stages) reach(condition string) {
	for ; s.reached <= slices.Index(conditions, condition); s.reached++ {
		close(s.channels[s.reached])
	}
}

// wait returns when the service has reached a condition.
func (s *stages) wait(ctx context.Context, condition string) error {
	select {
	case <-s.channels[max(0, slices.Index(conditions, condition))]:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// undoTime limits how long Undo waits for the cluster.
const undoTime = 5 * time.Minute

// Undo returns all changed services to what ran before. A service that has completed, such as a
// migration, is left as it is. restored reports whether a previous release runs again.
func (p *Project) Undo(ctx context.Context, show Show) (restored bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, undoTime)
	defer cancel()
	var problems []error
	for _, name := range slices.Backward(p.Changed) {
		back, err := p.restore(ctx, p.service(name), show)
		restored = restored || back
		problems = append(problems, err)
	}
	return restored, errors.Join(problems...)
}

// restore returns one service to what ran before. back is false if there was nothing.
func (p *Project) restore(ctx context.Context, s *compose.Service, show Show) (back bool, err error) {
	plan := p.Plans[s.Name]
	if plan.Release == 0 {
		return false, p.API.Post(ctx, "/stop", &api.StopRequest{App: s.App, Env: p.Env}, &api.Accepted{})
	}
	if s.Spec.Once {
		return false, nil
	}
	var now api.AppView
	if err := p.API.Get(ctx, "/apps"+p.AppID(s), &now); err != nil {
		return true, err
	}
	id := now.Deployment
	if now.Release != plan.Release || now.Instances != plan.Instances { // the cluster has not done it yet
		var acc api.Accepted
		if err := p.API.Post(ctx, "/rollback", &api.RollbackRequest{App: s.App, Env: p.Env, Release: plan.Release, Instances: &plan.Instances}, &acc); err != nil {
			return true, err
		}
		id = acc.Deployment
	}
	if id == "" {
		return true, nil
	}
	d, err := p.API.Progress(ctx, id, func(progress api.Progress) { show(s, &progress) })
	if err == nil && d.State != model.DeploymentSucceeded {
		err = fmt.Errorf("%s: its previous release is %s: %s", s.Name, d.State, d.Why)
	}
	return true, err
}
