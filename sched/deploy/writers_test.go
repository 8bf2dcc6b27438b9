package deploy

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
)

func database(volume string) model.AppSpec {
	return model.AppSpec{Explicit: true, Upgrade: model.UpgradePolicy{MinHealth: 1, MaxOver: 1},
		Volumes: []model.VolumeMount{{Name: volume, Path: "/data"}}}
}

// The old task is stopped at once, and has ended before a new one is created.
func TestOneWriterIsReplacedInPlace(t *testing.T) {
	for name, change := range map[string]func(*world){
		"deploy": func(w *world) { w.deploy(database("data"), 1) },
		"drain":  func(w *world) { w.apply(&command.SetNodeDrain{Node: w.count().target[0].Node, Drain: true, At: w.now}) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 2)
			w.deploy(database("data"), 1)
			w.converge(all)
			old := w.count().target[0].ID
			change(w)
			w.settle()
			if s := w.count(); s.live != 1 || s.stopping != 1 {
				t.Fatalf("%d live, %d of them stopping", s.live, s.stopping)
			}
			w.converge(all)
			if s := w.count(); s.ready != 1 || s.live != 1 || s.target[0].ID == old {
				t.Errorf("%d ready, %d live", s.ready, s.live)
			}
		})
	}
}

func TestOneWriterIsRolledBack(t *testing.T) {
	w := newWorld(t, 2)
	w.deploy(database("data"), 1)
	w.converge(all)
	id := w.deploy(database("data"), 1)
	w.converge(onlyRelease(1))
	if d := w.deployment(id); d.State != model.DeploymentReverted {
		t.Errorf("deployment is %s: %s", d.State, d.Why)
	}
	if s := w.count(); s.ready != 1 || s.target[0].Release != 1 {
		t.Errorf("%d ready", s.ready)
	}
}

func TestInstancesKeepTheirNumbers(t *testing.T) {
	w := newWorld(t, 3)
	w.deploy(database("data-{instance}"), 3)
	w.converge(all)
	numbers := func() (out []int) {
		for _, task := range w.count().target {
			out = append(out, task.Instance)
		}
		slices.Sort(out)
		return out
	}
	want := func(what string, n ...int) {
		t.Helper()
		if got := numbers(); !slices.Equal(got, n) {
			t.Errorf("after %s: numbers %v, want %v", what, got, n)
		}
	}
	want("the first deployment", 0, 1, 2)
	for _, task := range w.count().target {
		if task.Instance == 1 {
			w.observe(task, failed)
		}
	}
	w.converge(all)
	want("a failure", 0, 1, 2)

	w.deploy(database("data-{instance}"), 3)
	for range 100 { // one by one: two are always ready
		w.settle()
		if s := w.count(); s.serving < 2 {
			t.Fatalf("%d are ready", s.serving)
		}
		w.place()
		w.agents(all)
	}
	want("a deployment", 0, 1, 2)

	w.scale(1)
	w.converge(all)
	want("scaling down", 0)
	w.scale(3)
	w.converge(all)
	want("scaling up", 0, 1, 2)

	for _, task := range w.count().target {
		if task.Instance == 0 {
			w.observe(task, failed)
		}
	}
	w.scale(1)
	w.converge(all)
	want("scaling down while the first is missing", 0)
	for steps := range 8 {
		w.scale(3)
		w.converge(all)
		w.deploy(database("data-{instance}"), 3)
		for range steps {
			w.settle()
			w.place()
			w.agents(all)
		}
		w.scale(1)
		w.converge(all)
		want("scaling down during a deployment", 0)
	}
}

// The instances may be a database that needs a majority of them.
func TestReadyInstancesWaitForOneThatIsNot(t *testing.T) {
	for name, fault := range map[string]func(*world, *model.Task){
		"unhealthy": func(w *world, t *model.Task) { w.observe(t, unhealthy) },
		"failed":    func(w *world, t *model.Task) { w.observe(t, failed) },
		"restarting": func(w *world, t *model.Task) {
			w.observe(t, failed)
			w.now = w.now.Add(time.Minute)
			w.settle()
		},
		"unreachable": func(w *world, t *model.Task) {
			w.silent = t.Node
			w.apply(&command.SetNodeStatus{Node: t.Node, Status: model.NodeDown, At: w.now})
			w.step() // its replacement has no node yet
		},
	} {
		for number := range 3 {
			t.Run(fmt.Sprint(name, number), func(t *testing.T) {
				w, spec := newWorld(t, 3), checked(database("data-{instance}"))
				w.deploy(spec, 3)
				w.converge(all)
				fault(w, highestFirst(w.count().target)[number])
				id := w.deploy(spec, 3)
				for range 100 {
					w.settle()
					if s := w.count(); s.serving < 2 {
						t.Fatalf("%d are ready", s.serving)
					}
					w.place()
					w.agents(all)
					w.now = w.now.Add(time.Second)
				}
				if d := w.deployment(id); d.State != model.DeploymentSucceeded {
					t.Errorf("%s: %s", d.State, d.Why)
				}
			})
		}
	}
}

// The instance stops as soon as its node answers again.
func TestReadyInstancesWaitForAStopOnASilentNode(t *testing.T) {
	w := newWorld(t, 3)
	w.deploy(database("data-{instance}"), 3)
	w.converge(all)
	w.deploy(database("data-{instance}"), 3)
	w.step()
	tasks := w.input().Tasks
	w.silent = tasks[slices.IndexFunc(tasks, func(t *model.Task) bool { return t.Stop })].Node
	if w.settle(); w.count().serving != 2 {
		t.Errorf("%d were not told to stop", w.count().serving)
	}
	w.silent = ""
	w.converge(all)
}

func checked(spec model.AppSpec) model.AppSpec {
	spec.Checks = []model.Check{{}}
	return spec
}

func unhealthy(st *model.TaskStatus) { st.Healthy = new(false) }

// A release that shares a volume replaces one that was its only writer, and the other way round.
func TestVolumeBecomesShared(t *testing.T) {
	w := newWorld(t, 2)
	w.deploy(database("data"), 1)
	w.converge(all)
	spec := database("data")
	spec.Volumes[0].Shared = true
	w.deploy(spec, 3)
	w.converge(all)
	w.deploy(database("data"), 1)
	w.converge(all)
	if s := w.count(); s.live != 1 {
		t.Errorf("%d live", s.live)
	}
}

func TestZerosReplaceAllAtOnce(t *testing.T) {
	w := newWorld(t, 2)
	w.deploy(model.AppSpec{Explicit: true}, 3)
	w.converge(all)
	w.deploy(model.AppSpec{Explicit: true}, 3)
	w.settle()
	if s := w.count(); s.stopping != 3 || s.live != 3 {
		t.Errorf("%d live, %d of them stopping", s.live, s.stopping)
	}
	w.converge(all)
}

// The new task was created while the old one was unreachable. The old one is back,
// and must stop to free the volume.
func TestWriterThatComesBackIsReplaced(t *testing.T) {
	for _, healthy := range []bool{true, false} {
		w, spec := newWorld(t, 1), checked(database("data"))
		w.deploy(spec, 1)
		w.converge(all)
		w.apply(&command.SetNodeStatus{Node: "n0", Status: model.NodeDown, At: w.now})
		id := w.deploy(spec, 1)
		w.settle()
		if n := len(w.count().target); n != 1 {
			t.Fatalf("%d of the new release", n)
		}
		w.apply(&command.SetNodeStatus{Node: "n0", Status: model.NodeReady, At: w.now})
		w.recover()
		if !healthy {
			w.observe(w.count().outdated[0], unhealthy)
		}
		w.converge(all)
		if d := w.deployment(id); d.State != model.DeploymentSucceeded {
			t.Errorf("healthy %v: %s: %s", healthy, d.State, d.Why)
		}
	}
}

// The replacement waits for the volume of the instance that is back. It must not count
// as an instance.
func TestInstanceThatComesBackNeedsNoReplacement(t *testing.T) {
	w := newWorld(t, 2)
	w.deploy(database("data-{instance}"), 2)
	w.converge(all)
	w.apply(&command.SetNodeStatus{Node: "n0", Status: model.NodeDown, At: w.now})
	w.now = w.now.Add(time.Minute)
	for range 3 {
		w.step() // nothing is placed
	}
	w.apply(&command.SetNodeStatus{Node: "n0", Status: model.NodeReady, At: w.now})
	w.scale(3)
	w.recover()
	w.converge(all)
	for i, task := range highestFirst(w.count().target) {
		if task.Instance != 2-i {
			t.Errorf("%s has number %d", task.ID, task.Instance)
		}
	}
}

// The instance with the highest number stays, since another is missing. It must not count for one that fails later.
func TestFailedScalingKeepsTheLowestNumbers(t *testing.T) {
	w := newWorld(t, 3)
	w.deploy(database("data-{instance}"), 3)
	w.converge(all)
	tasks := highestFirst(w.count().target)
	w.observe(tasks[2], failed)
	w.places = 2
	w.scale(2)
	run := func() {
		for range 100 {
			w.settle()
			w.place()
			w.agents(all)
			w.now = w.now.Add(10 * time.Second)
		}
	}
	if run(); w.count().running() {
		t.Fatal("the deployment has not ended")
	}
	w.observe(tasks[1], failed)
	w.places = 0
	run()
	if got := highestFirst(w.count().target); len(got) != 2 || got[0].Instance != 1 || got[1].Instance != 0 {
		t.Errorf("%d instances, the highest has number %d", len(got), got[0].Instance)
	}
}

func TestDrainStopsAllWhoUseALocalVolume(t *testing.T) {
	for name, tt := range map[string]struct {
		mount model.VolumeMount
		stops int
	}{
		"a writer":                   {model.VolumeMount{Name: "local", Shared: true}, 1},
		"a reader":                   {model.VolumeMount{Name: "local", ReadOnly: true}, 1},
		"a writer of another volume": {model.VolumeMount{Name: "other", Shared: true}, 0},
	} {
		w, spec := newWorld(t, 1), database("")
		tt.mount.Path = "/data"
		spec.Volumes[0] = tt.mount
		w.deploy(spec, 1)
		w.converge(all)
		w.apply(&command.SetNodeDrain{Node: "n0", Drain: true, At: w.now})
		if w.settle(); w.count().stopping != tt.stops {
			t.Errorf("%s: %d are stopping", name, w.count().stopping)
		}
	}
}
