package rollout

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/cmd/compose"
	"appliance/node/api"
	"appliance/raft/model"
)

// cluster is an API that accepts everything. Every service is new and becomes healthy, except fails.
type cluster struct {
	mu       sync.Mutex
	requests []string        // "plan db", "deploy db", "stop db"
	secrets  uint64          // version of all secrets
	releases []model.Release // of every app
	fails    string
	alone    string // its present release is the only writer of the volumes
	// started is called when the instance of a service runs, and is not healthy yet.
	started func(service string)
}

func (c *cluster) note(request, service string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests = append(c.requests, request+" "+service)
}

func (c *cluster) count(request string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(c.requests), func(r string) bool { return r != request }))
}

func (c *cluster) Get(_ context.Context, _ string, out any) error {
	switch out := out.(type) {
	case *[]model.Release:
		*out = slices.Clone(c.releases)
	case *[]api.TaskView:
		*out = []api.TaskView{{NodeName: "srv2"}, {NodeName: "srv1"}, {}}
	}
	return nil
}

func (c *cluster) Post(_ context.Context, _ string, in, out any) error {
	switch in := in.(type) {
	case *api.DeployRequest:
		_, name, _ := strings.Cut(in.App, "/")
		if in.Plan {
			c.note("plan", name)
			return nil
		}
		if name == c.alone {
			time.Sleep(time.Second)
		} else if c.alone != "" && c.count("deploy "+c.alone) == 0 {
			return model.Errorf(model.CodeConflict, "another app writes to the volume")
		}
		c.note("deploy", name)
		out.(*api.Accepted).Deployment = name
	case *api.StopRequest:
		_, name, _ := strings.Cut(in.App, "/")
		c.note("stop", name)
	case *api.SecretRequest:
		out.(*api.SecretView).Version = c.secrets
	}
	return nil
}

func (c *cluster) Progress(_ context.Context, id string, fn func(api.Progress)) (*model.Deployment, error) {
	d := &model.Deployment{ID: id, To: 1, State: model.DeploymentSucceeded}
	task := api.TaskView{Task: &model.Task{Release: 1, Status: model.TaskStatus{State: model.TaskRunning}}}
	fn(api.Progress{Deployment: d, Tasks: []api.TaskView{task}})
	if c.started != nil {
		c.started(id)
	}
	if id == c.fails {
		d.State = model.DeploymentFailed
		return d, nil
	}
	task.Ready = true
	fn(api.Progress{Deployment: d, Tasks: []api.TaskView{task}})
	return d, nil
}

// shop has a database, and a web server that needs it in a condition.
func shop(t *testing.T, c *cluster, condition string) *Project {
	t.Helper()
	web := compose.Service{Name: "web", App: "shop/web", Needs: []compose.Need{{Service: "db", Condition: condition}}}
	web.Spec.Secrets = map[string]string{"PASSWORD": "shop-password"}
	p := &Project{Project: &compose.Project{Name: "shop", Services: []compose.Service{{Name: "db", App: "shop/db"}, web},
		Secrets: []compose.Secret{{Name: "shop-password", Value: []byte("hunter2")}}},
		API: c, Env: "test", Versions: map[string]uint64{}, Plans: map[string]*api.Planned{}}
	p.setVersion("shop-password", 1)
	if err := p.Prepare(t.Context()); err != nil {
		t.Fatal(err)
	}
	return p
}

func ignore(*compose.Service, *api.Progress) {}

func TestServicesWaitForConditions(t *testing.T) {
	for condition, early := range map[string]int{compose.Started: 1, compose.Healthy: 0, compose.Completed: 0} {
		t.Run(condition, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &cluster{secrets: 1}
				c.started = func(service string) {
					if service != "db" {
						return
					}
					synctest.Wait()
					if got := c.count("deploy web"); got != early {
						t.Errorf("while db runs and is not healthy, web was deployed %d times, want %d", got, early)
					}
				}
				p := shop(t, c, condition)
				if results, err := p.Deploy(t.Context(), ignore); err != nil || len(results) != 2 || c.count("deploy web") != 1 {
					t.Errorf("%d results, %v, %q", len(results), err, c.requests)
				}
			})
		})
	}
}

// A failure undoes what has changed, and nothing else.
func TestUndo(t *testing.T) {
	c := &cluster{secrets: 1, fails: "db"}
	p := shop(t, c, compose.Healthy)
	if _, err := p.Deploy(t.Context(), ignore); err == nil {
		t.Fatal("no error")
	}
	if restored, err := p.Undo(t.Context(), ignore); restored || err != nil {
		t.Errorf("restored %v, %v", restored, err)
	}
	if c.count("deploy web") != 0 || c.count("stop db") != 1 || c.count("stop web") != 0 {
		t.Errorf("%q", c.requests)
	}
}

// A plan may ask another registry for each image. Only a new secret makes it outdated.
func TestServicesArePlannedAgainOnlyForNewSecrets(t *testing.T) {
	for version, plans := range map[uint64]int{1: 1, 2: 2} {
		c := &cluster{secrets: version}
		p := shop(t, c, compose.Started)
		if got := c.count("plan web"); got != plans {
			t.Errorf("secrets of version %d after 1: %d plans, want %d", version, got, plans)
		}
		if len(p.Replaced) != plans-1 {
			t.Errorf("secrets of version %d after 1: replaced %q", version, p.Replaced)
		}
		if got := p.Services[1].Spec.Labels["secret/shop-password"]; got != map[uint64]string{1: "1", 2: "2"}[version] {
			t.Errorf("the label names version %q", got)
		}
	}
}

// A volume gets a second writer. The first one must agree before, which it cannot if it waits for the second.
func TestSecondWriterWaitsForTheFirst(t *testing.T) {
	for _, needed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := &cluster{secrets: 1, alone: "web"}
			p := shop(t, c, compose.Started)
			for i := range p.Services {
				p.Services[i].Spec.Volumes = []model.VolumeMount{{Name: "data", Path: "/data", Shared: true}}
				if !needed {
					p.Services[i].Needs = nil
				}
			}
			if _, err := p.Deploy(t.Context(), ignore); (err != nil) != needed {
				t.Errorf("needed %v: %v, %q", needed, err, c.requests)
			}
		})
	}
}

func TestServiceStaysWithItsDirectory(t *testing.T) {
	on := func(node string, m model.VolumeMount) model.AppSpec {
		return model.AppSpec{Constraints: []model.Constraint{model.Pin(node)}, Volumes: []model.VolumeMount{m}}
	}
	data, pages := model.VolumeMount{HostPath: "/srv/data"}, model.VolumeMount{HostPath: "/srv/pages", ReadOnly: true}
	for name, tt := range map[string]struct {
		from, to model.AppSpec
		refused  bool
	}{
		"another machine":     {on("srv1", data), on("srv2", data), true},
		"it was not pinned":   {model.AppSpec{Volumes: []model.VolumeMount{data}}, on("srv2", data), true},
		"its machine is gone": {on("old", data), on("srv2", data), false},
		"the same":            {on("srv1", data), on("srv1", data), false},
		"it has only read":    {on("srv1", pages), on("srv2", data), false},
		"it gives that up":    {on("srv1", data), on("srv2", model.VolumeMount{Name: "data"}), false},
	} {
		p := &Project{Project: &compose.Project{Name: "shop", Services: []compose.Service{{Name: "db", App: "shop/db", Spec: tt.to}}},
			API: &cluster{releases: []model.Release{{Version: 1, Spec: tt.from}}}, Env: "test", Note: func(string) {},
			apps: map[string]api.AppView{"/test/shop/db": {App: &model.App{ID: "/test/shop/db", Release: 1}}}}
		if err := p.checkMachine(t.Context(), []api.NodeView{{Node: &model.Node{Name: "srv1"}}}); (err != nil) != tt.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}
