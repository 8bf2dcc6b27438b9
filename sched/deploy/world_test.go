package deploy

import (
	"fmt"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

const app = "/test/web"

type fataler interface {
	Fatalf(string, ...any)
	Helper()
}

// world has a real state, and simulates the clock, placement and agents.
type world struct {
	t     fataler
	store *state.Store
	now   time.Time
	since time.Time // when the leader was elected
	ids   int
	nodes []string
	next  time.Time

	settleTime time.Duration
	watch      *Watch
	places     int // how many tasks fit into the cluster, 0: no limit
	refusals   []model.Refusal
	busy       bool    // other apps are deploying
	project    bool    // other apps of the project start
	overloaded bool    // every node
	silent     string  // node that does not answer
	requests   bool    // stopping tasks have requests in progress, and do not end
	traffic    Traffic // of every release but the first
}

func newWorld(t fataler, nodes int) *world {
	w := &world{t: t, store: state.New(), now: time.Unix(1000000, 0)}
	w.apply(&command.InitCluster{Cluster: model.Cluster{Name: "world", Level: command.Speaks}})
	w.apply(&command.PutEnvironment{Environment: model.Environment{Name: "test"}})
	for i := range nodes {
		id := fmt.Sprintf("n%d", i)
		w.nodes = append(w.nodes, id)
		w.apply(&command.RegisterNode{Node: model.Node{ID: id, Name: id, Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks, Capacity: model.Resources{CPUs: 1000, Memory: 1e6}}})
	}
	return w
}

func (w *world) apply(c command.Command) {
	w.t.Helper()
	tx := w.store.Begin()
	index := tx.Index() + 1
	res, err := command.ApplyCommand(tx, index, c)
	tx.Commit(index)
	if err != nil || res.Err != nil {
		w.t.Fatalf("%T is refused: %v %v", c, err, res.Err)
	}
}

func (w *world) id() string { w.ids++; return fmt.Sprintf("id%04d", w.ids) }

func (w *world) deploy(spec model.AppSpec, n int) string {
	spec.ID, spec.Image = app, "image"
	id := w.id()
	w.apply(&command.CreateRelease{Release: model.Release{App: app, Spec: spec, CreatedAt: w.now}, Instances: n,
		Deployment: model.Deployment{ID: id, Kind: "deploy", StartedAt: w.now}})
	return id
}

func (w *world) scale(n int) string {
	id := w.id()
	w.apply(&command.ScaleApp{App: app, Instances: n, Deployment: model.Deployment{ID: id, Kind: "scale", StartedAt: w.now}})
	return id
}

// step calls Step once and commits its commands, verifying the invariants.
func (w *world) step() int {
	w.t.Helper()
	in := w.input()
	plan := Step(in)
	w.next = plan.Next
	seen := w.count()
	for _, c := range plan.Commands {
		before := w.count()
		w.apply(c)
		w.verify(c, before, seen)
		w.oneWriter(c)
	}
	return len(plan.Commands)
}

func (w *world) input() Input {
	s := w.store.Snapshot()
	a := state.Apps.Get(s, app)
	in := Input{
		App: a, Since: w.since, Now: w.now, NewID: w.id, Numbered: true, Deployment: state.Deployments.Get(s, a.Deployment),
		Release: func(v uint64) *model.Release { return state.Releases.Get(s, model.ReleaseKey(app, v)) },
		Ran:     func(release uint64) int { return command.Ran(s, app, release) },
		Node:    func(id string) *model.Node { return state.Nodes.Get(s, id) },
	}
	in.Settle, in.Watch = w.settleTime, w.watch
	for t := range state.Tasks.By(s, "waiting", "yes") {
		in.Waiting = &model.Waiting{App: t.App, Refusals: w.refusals}
	}
	in.Local = func(volume string) bool { return volume == "local" }
	in.Silent = func(node string) bool { return node == w.silent }
	in.Busy = func() bool { return w.busy }
	in.Project = func() bool { return w.project }
	in.Overloaded = func(string) bool { return w.overloaded }
	in.Explain = func() string { return "no cpus; buy some" }
	if a.Release > 1 {
		in.Traffic = w.traffic
	}
	for t := range state.Tasks.By(s, "app", app) {
		in.Tasks = append(in.Tasks, t)
	}
	return in
}

func (w *world) count() *survey {
	in := w.input()
	return classify(in, &in.Release(in.App.Release).Spec)
}

// verify checks the invariants for one command of a plan that was made for the
// state in seen.
func (w *world) verify(c command.Command, before, seen *survey) {
	w.t.Helper()
	after := w.count()
	minHealthy, maxLive := after.bounds()
	switch c.(type) {
	case *command.StopTasks:
		if seen.mustFreeVolume(seen.missingNumbers(seen.App.Instances - len(seen.target))) {
			minHealthy = min(minHealthy, seen.serving-1) // one stops for its volume
		}
		for _, t := range seen.outdated {
			if seen.sharesDrainedVolume(t) {
				minHealthy-- // it stops with its node
			}
		}
		if after.serving < before.serving && after.serving < minHealthy {
			w.t.Fatalf("stopped healthy tasks: %d were left of %d that must stay", after.serving, minHealthy)
		}
	case *command.CreateTasks:
		if after.live > maxLive {
			w.t.Fatalf("%d tasks live, at most %d may", after.live, maxLive)
		}
	}
}

// settle calls Step until it returns no commands, and places tasks in between.
func (w *world) settle() {
	w.t.Helper()
	for range 50 {
		if w.step() == 0 {
			return
		}
		w.place()
	}
	w.t.Fatalf("Step does not come to rest")
}

// oneWriter checks that a volume of one writer never has two live tasks with a node
// that write to it, and that no task is created while the writer is live and
// reachable. (An unreachable one may come back before its replacement is placed.)
func (w *world) oneWriter(c command.Command) {
	w.t.Helper()
	created := map[string]bool{}
	if c, ok := c.(*command.CreateTasks); ok {
		for _, t := range c.Tasks {
			created[t.ID] = true
		}
	}
	s, held := w.store.Snapshot(), map[string][]model.Claim{}
	for t := range state.Tasks.All(s) {
		if !t.Live() || t.Node == "" && !created[t.ID] || t.Unreachable() && len(created) > 0 {
			continue
		}
		claims := command.Claims(s, t)
		if h := command.Holder(held, claims); h != nil {
			w.t.Fatalf("%s and %s both write to volume %s", t.ID, h.Task, h.Volume)
		}
		for _, c := range claims {
			held[c.Volume] = append(held[c.Volume], c)
		}
	}
}

// place puts every waiting task on the emptiest node, unless in backoff.
func (w *world) place() {
	s := w.store.Snapshot()
	if a := state.Apps.Get(s, app); a.RetryAt.After(w.now) {
		return
	}
	placed := 0
	for t := range state.Tasks.By(s, "app", app) {
		if t.Node != "" && t.Live() {
			placed++
		}
	}
	for t := range state.Tasks.By(s, "waiting", "yes") {
		if placed++; w.places > 0 && placed > w.places {
			return
		}
		best, fewest := "", 1<<30
		for n := range state.Nodes.All(s) {
			live := 0
			for o := range state.Tasks.By(w.store.Snapshot(), "node", n.ID) {
				if o.Live() {
					live++
				}
			}
			if n.Runs() && live < fewest {
				best, fewest = n.ID, live
			}
		}
		if best != "" {
			w.apply(&command.Place{Placements: []model.Placement{{Task: t.ID, Node: best, At: w.now}}})
		}
	}
}

// observe applies an agent's report on one task.
func (w *world) observe(t *model.Task, change func(*model.TaskStatus)) {
	st := t.Status
	st.Task, st.Seq, st.At = t.ID, st.Seq+1, w.now
	change(&st)
	w.apply(&command.Observe{Node: t.Node, Statuses: []model.TaskStatus{st}})
}

func running(w *world) func(*model.TaskStatus) {
	return func(st *model.TaskStatus) {
		yes := true
		st.State, st.StartedAt, st.ReadyAt, st.Healthy = model.TaskRunning, w.now, w.now, &yes
	}
}

func failed(st *model.TaskStatus) { st.State, st.Message = model.TaskFailed, "exit code 1" }

// agents reports on every placed task: stopped ones have ended, good ones run, others
// have failed.
func (w *world) agents(good func(*model.Task) bool) {
	for _, t := range w.input().Tasks {
		switch {
		case !t.Live() || t.Node == "" || t.Node == w.silent:
		case t.Stop && w.requests:
		case t.Stop:
			w.observe(t, func(st *model.TaskStatus) { st.State = model.TaskKilled })
		case t.Status.State == model.TaskRunning:
		case good(t):
			w.observe(t, running(w))
		default:
			w.observe(t, failed)
		}
	}
}

// converge simulates until the deployment has ended and all instances are ready.
func (w *world) converge(good func(*model.Task) bool) {
	w.t.Helper()
	for range 500 {
		w.settle()
		w.place()
		w.agents(good)
		w.settle()
		in := w.input()
		if in.App.Deployment == "" && w.count().ready == in.App.Instances {
			return
		}
		w.now = w.now.Add(time.Second)
	}
	w.t.Fatalf("not in the desired state: %+v", w.input().App)
}

func (w *world) deployment(id string) *model.Deployment {
	return state.Deployments.Get(w.store.Snapshot(), id)
}

func all(*model.Task) bool { return true }

func onlyRelease(v uint64) func(*model.Task) bool {
	return func(t *model.Task) bool { return t.Release == v }
}
