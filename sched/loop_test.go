package sched_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched"
	"appliance/sched/deploy"
	"appliance/sched/schedtest"

	"go.uber.org/goleak"
)

// liveness is a Liveness that tests control.
type liveness struct {
	mu      sync.Mutex
	dead    map[string]time.Time
	changed chan struct{}
}

func (l *liveness) Alive(node string) (bool, time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	since, dead := l.dead[node]
	if !dead {
		return true, time.Now().Add(-time.Minute)
	}
	return false, since
}

func (l *liveness) Changed() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changed
}

func (l *liveness) kill(nodes ...string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range nodes {
		l.dead[n] = time.Now()
	}
	close(l.changed)
	l.changed = make(chan struct{})
}

func (l *liveness) revive(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.dead, node)
	close(l.changed)
	l.changed = make(chan struct{})
}

func start(t *testing.T, c *schedtest.Cluster, change func(*sched.Loop)) {
	l := &sched.Loop{Store: c.Store, Proposer: c, NewID: c.NewID, Self: "self", Log: slog.New(slog.NewTextHandler(io.Discard, nil))}
	if change != nil {
		change(l)
	}
	schedtest.Start(t, func(ctx context.Context) {
		if err := l.Run(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("loop ended with %v", err)
		}
	})
	schedtest.Start(t, c.Agents)
}

func fourAgents(t *testing.T) *schedtest.Cluster {
	c := schedtest.New(t)
	for name, env := range map[string]string{"ms1": "test", "ms2": "test", "ms3": "production", "ms4": "production"} {
		c.AddAgent(t, name, env)
	}
	return c
}

type receipts struct {
	mu    sync.Mutex
	calls []string
}

func (r *receipts) Begin(d *model.Deployment) { r.note("begin " + d.ID) }
func (r *receipts) Traffic(context.Context, *model.Deployment, uint64) deploy.Traffic {
	return deploy.Traffic{}
}
func (r *receipts) Finish(d *model.Deployment) *model.Receipt {
	r.note("finish " + d.ID)
	return &model.Receipt{Requests: 7}
}

func (r *receipts) note(s string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls = append(r.calls, s)
}

func TestOutdatedNodeGetsTasksOnlyWhenItIsBack(t *testing.T) {
	c := fourAgents(t)
	var back atomic.Bool
	start(t, c, func(l *sched.Loop) {
		l.Outdated = func(node string) string {
			if node == "ms2" && back.Load() {
				return ""
			}
			return "cut off"
		}
	})
	const app = "/test/notejam"
	c.Deploy(t, model.AppSpec{ID: app, Instances: 2})
	c.Eventually(t, "the reason is known", func(s *state.Snapshot) bool {
		return strings.Contains(fmt.Sprint(state.Waiting.Get(s, app)), "the node is cut off")
	})
	back.Store(true)
	c.Eventually(t, "both run there", func(s *state.Snapshot) bool { return schedtest.Ready(s, app)["ms2"] == 2 })
}

func TestLoopDeploysScalesAndDeletes(t *testing.T) {
	c, r := fourAgents(t), &receipts{}
	start(t, c, func(l *sched.Loop) { l.Receipts = r })
	const app = "/test/notejam"
	id := c.Deploy(t, model.AppSpec{ID: app, Instances: 3, Ports: []model.Port{{ContainerPort: 80}}})
	c.Eventually(t, "the deployment succeeds", func(s *state.Snapshot) bool { return schedtest.Ended(s, id, model.DeploymentSucceeded) })
	snap := c.Store.Snapshot()
	if got := schedtest.Ready(snap, app); got["ms1"]+got["ms2"] != 3 || got["ms1"] == 0 || got["ms2"] == 0 {
		t.Errorf("tasks by node: %v", got)
	}
	if rc := state.Deployments.Get(snap, id).Receipt; rc == nil || rc.Requests != 7 || !rc.Passed || rc.FirstHealthy <= 0 || rc.Took < rc.FirstHealthy {
		t.Errorf("receipt %+v", rc)
	}
	r.mu.Lock()
	if got := strings.Join(r.calls, ","); got != "begin "+id+",finish "+id {
		t.Errorf("calls %s", got)
	}
	r.mu.Unlock()
	for _, n := range []int{6, 2} {
		c.Must(t, &command.ScaleApp{App: app, Instances: n, Deployment: model.Deployment{ID: c.NewID(), Kind: "scale", StartedAt: time.Now()}})
		c.Eventually(t, "scaled", func(s *state.Snapshot) bool {
			return schedtest.Sum(schedtest.Ready(s, app)) == n && state.Apps.Get(s, app).Deployment == ""
		})
	}
	c.Must(t, &command.DeleteApp{App: app, At: time.Now()})
	c.Eventually(t, "nothing is left", func(s *state.Snapshot) bool {
		return state.Tasks.Count(s) == 0 && state.Releases.Count(s) == 0
	})
}

func TestLoopReplacesTasksOfDeadAgent(t *testing.T) {
	c, o := fourAgents(t), &liveness{dead: map[string]time.Time{}, changed: make(chan struct{})}
	start(t, c, func(l *sched.Loop) { l.Liveness, l.DeadAfter = o, 100*time.Millisecond })
	const app = "/test/a"
	id := c.Deploy(t, model.AppSpec{ID: app, Instances: 4})
	c.Eventually(t, "running", func(s *state.Snapshot) bool { return schedtest.Ended(s, id, model.DeploymentSucceeded) })
	o.kill("ms1")
	c.Eventually(t, "all on ms2", func(s *state.Snapshot) bool { return schedtest.Ready(s, app)["ms2"] == 4 })
	if n := state.Nodes.Get(c.Store.Snapshot(), "ms1"); n.Status != model.NodeDown || n.StatusWhy == "" {
		t.Errorf("node %+v", n)
	}
	o.revive("ms1")
	c.Eventually(t, "ready again", func(s *state.Snapshot) bool { return state.Nodes.Get(s, "ms1").Status == model.NodeReady })
}

func TestLoopKeepsNodesWhenMostAreSilent(t *testing.T) {
	c, o := fourAgents(t), &liveness{dead: map[string]time.Time{}, changed: make(chan struct{})}
	start(t, c, func(l *sched.Loop) { l.Liveness, l.DeadAfter = o, time.Millisecond })
	o.kill("ms1", "ms2", "ms3")
	id := c.Deploy(t, model.AppSpec{ID: "/test/a", Instances: 1})
	c.Eventually(t, "apps are still deployed", func(s *state.Snapshot) bool { return schedtest.Ended(s, id, model.DeploymentSucceeded) })
	time.Sleep(50 * time.Millisecond)
	for n := range state.Nodes.All(c.Store.Snapshot()) {
		if n.Status != model.NodeReady {
			t.Errorf("%s is %s", n.ID, n.Status)
		}
	}
}

func TestLoopExplainsWaitingTasks(t *testing.T) {
	c := fourAgents(t)
	start(t, c, nil)
	const app = "/test/a"
	c.Deploy(t, model.AppSpec{ID: app, Instances: 3, Resources: model.Resources{CPUs: 3}})
	c.Eventually(t, "one waits", func(s *state.Snapshot) bool {
		w := state.Waiting.Get(s, app)
		return w != nil && w.Tasks == 1 && len(w.Refusals) == 4
	})
	if e := sched.ExplainApp(c.Store.Snapshot(), app, time.Now()); e == nil || !strings.Contains(e.Cause, "lack cpus") {
		t.Errorf("%+v", e)
	}
	c.AddAgent(t, "ms5", "test")
	c.Eventually(t, "none waits", func(s *state.Snapshot) bool { return state.Waiting.Get(s, app) == nil })
	if e := sched.ExplainApp(c.Store.Snapshot(), app, time.Now()); e != nil {
		t.Errorf("%+v", e)
	}
}

func TestLoopSurvivesLostProposals(t *testing.T) {
	c := fourAgents(t)
	n := 0
	c.Fail = func(cmd command.Command) error {
		if _, ours := cmd.(*command.Batch); ours {
			if n++; n <= 2 {
				return errors.New("no leader")
			}
		}
		return nil
	}
	start(t, c, nil)
	id := c.Deploy(t, model.AppSpec{ID: "/test/a", Instances: 2})
	c.Eventually(t, "it succeeds in the end", func(s *state.Snapshot) bool { return schedtest.Ended(s, id, model.DeploymentSucceeded) })
}

func TestLoopCreatesVolumesFirst(t *testing.T) {
	c := fourAgents(t)
	tries := 0
	start(t, c, func(l *sched.Loop) {
		l.EnsureVolume = func(ctx context.Context, name, env string) error {
			if tries++; tries == 1 {
				return errors.New("no server yet")
			}
			_, err := command.Do(ctx, c, &command.PutVolume{Volume: model.Volume{Name: name, Env: env, Primary: "ms1"}})
			return err
		}
	})
	id := c.Deploy(t, model.AppSpec{ID: "/test/a", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
	c.Eventually(t, "it waits for the volume", func(s *state.Snapshot) bool {
		w := state.Waiting.Get(s, "/test/a")
		return w != nil && w.Refusals[0].Code == model.RefusedEnvironment || w != nil && w.Refusals[0].Code == model.RefusedVolume
	})
	c.Eventually(t, "it succeeds", func(s *state.Snapshot) bool { return schedtest.Ended(s, id, model.DeploymentSucceeded) })
	if v := state.Volumes.Get(c.Store.Snapshot(), "data"); v == nil || v.Env != "test" {
		t.Errorf("volume %+v", v)
	}
}

func TestLoopDeletesEndedTasks(t *testing.T) {
	c := fourAgents(t)
	start(t, c, nil)
	const app = "/test/a"
	for range 8 {
		id := c.Deploy(t, model.AppSpec{ID: app, Instances: 2})
		c.Eventually(t, "rolled", func(s *state.Snapshot) bool { return schedtest.Ended(s, id, model.DeploymentSucceeded) })
	}
	c.Eventually(t, "ten ended ones are left", func(s *state.Snapshot) bool {
		ended := 0
		for task := range state.Tasks.By(s, "app", app) {
			if !task.Live() {
				ended++
			}
		}
		return ended == 10
	})
}

// The ended tasks of an app that runs once say that it has run.
func TestLoopKeepsCompletedTasks(t *testing.T) {
	c := fourAgents(t)
	c.Behave = func(_ *model.Task, st *model.TaskStatus) {
		if st.State == model.TaskRunning {
			st.State, st.ExitCode = model.TaskFinished, new(int)
		} else {
			schedtest.Run(st)
		}
	}
	start(t, c, nil)
	const app, instances = "/test/a", 20
	id := c.Deploy(t, model.AppSpec{ID: app, Instances: instances, Once: true})
	c.Eventually(t, "all have run", func(s *state.Snapshot) bool { return schedtest.Ended(s, id, model.DeploymentSucceeded) })
	time.Sleep(50 * time.Millisecond)
	if n := state.Tasks.Count(c.Store.Snapshot()); n != instances {
		t.Errorf("%d tasks, want %d", n, instances)
	}
	id = c.Deploy(t, model.AppSpec{ID: app, Instances: 1, Once: true})
	c.Eventually(t, "those of the previous release go", func(s *state.Snapshot) bool {
		return schedtest.Ended(s, id, model.DeploymentSucceeded) && state.Tasks.Count(s) == 10
	})
}

// The process of appliance run may be killed before it removes its app.
func TestLoopRemovesWhatRunHasLeft(t *testing.T) {
	c := fourAgents(t)
	var ended atomic.Bool
	var ahead atomic.Int64
	c.Behave = func(_ *model.Task, st *model.TaskStatus) {
		if st.State != model.TaskRunning {
			schedtest.Run(st)
		} else if ended.Load() {
			st.State, st.ExitCode = model.TaskFinished, new(int)
		}
	}
	start(t, c, func(l *sched.Loop) { l.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) } })
	const app = "/test/a-run-1"
	run := &command.CreateRelease{Release: model.Release{App: app, Spec: model.AppSpec{ID: app, Image: "image", Once: true}}, Instances: 1,
		Deployment: model.Deployment{ID: "run", Kind: "run", StartedAt: time.Now()}}
	c.Must(t, run)
	c.Eventually(t, "the deployment is done when the container waits for the command", func(s *state.Snapshot) bool {
		return schedtest.Ended(s, "run", model.DeploymentSucceeded)
	})
	ahead.Store(int64(time.Hour))
	c.Deploy(t, model.AppSpec{ID: "/test/b", Instances: 1})
	c.Eventually(t, "a round", func(s *state.Snapshot) bool { return schedtest.Sum(schedtest.Ready(s, "/test/b")) == 1 })
	if s := c.Store.Snapshot(); state.Apps.Get(s, app) == nil || schedtest.Sum(schedtest.Ready(s, app)) != 1 {
		t.Fatal("it was removed while its command may run")
	}
	ended.Store(true)
	c.Deploy(t, model.AppSpec{ID: "/test/b"}) // wakes the agents
	c.Eventually(t, "the app is removed", func(s *state.Snapshot) bool { return state.Apps.Get(s, app) == nil })
}

// A loop that has nothing to do must not write: every entry costs an fsync on each master.
func TestLoopComesToRest(t *testing.T) {
	c := fourAgents(t)
	start(t, c, nil)
	id := c.Deploy(t, model.AppSpec{ID: "/test/a", Instances: 2})
	c.Deploy(t, model.AppSpec{ID: "/test/b", Instances: 1, Resources: model.Resources{CPUs: 99}})
	c.Eventually(t, "done", func(s *state.Snapshot) bool {
		return schedtest.Ended(s, id, model.DeploymentSucceeded) && state.Waiting.Get(s, "/test/b") != nil
	})
	time.Sleep(20 * time.Millisecond)
	before := c.Store.Index()
	time.Sleep(100 * time.Millisecond)
	if after := c.Store.Index(); after != before {
		t.Errorf("%d entries were written at rest", after-before)
	}
}

// A new leader continues where the last one stopped, at any point.
func TestNewLeaderContinues(t *testing.T) {
	c := fourAgents(t)
	schedtest.Start(t, c.Agents)
	const app = "/test/a"
	id := c.Deploy(t, model.AppSpec{ID: app, Instances: 6})
	for i := 0; !schedtest.Ended(c.Store.Snapshot(), id, model.DeploymentSucceeded); i++ {
		if i == 1000 {
			t.Fatal("not done after a thousand leaders")
		}
		l := &sched.Loop{Store: c.Store, Proposer: c, NewID: c.NewID, Log: slog.New(slog.NewTextHandler(io.Discard, nil))}
		ctx, cancel := context.WithTimeout(context.Background(), time.Duration(1+i%7)*time.Millisecond)
		_ = l.Run(ctx)
		cancel()
	}
	if got := schedtest.Sum(schedtest.Ready(c.Store.Snapshot(), app)); got != 6 {
		t.Errorf("%d tasks run", got)
	}
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
