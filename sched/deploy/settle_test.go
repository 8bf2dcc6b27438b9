package deploy

import (
	"strings"
	"testing"
	"time"

	"appliance/raft/model"
)

// second simulates one second: tasks are placed and report.
func (w *world) second(good func(*model.Task) bool) {
	w.place()
	w.agents(good)
	w.settle()
	w.now = w.now.Add(time.Second)
	w.settle()
}

// settling is a world in which new releases have to settle.
func settling(t *testing.T) *world {
	w := newWorld(t, 3)
	w.settleTime, w.watch = DefaultSettle, &Watch{}
	w.deploy(model.AppSpec{}, 3)
	w.converge(all)
	return w
}

func (w *world) serving(release uint64) int {
	n := 0
	for _, t := range w.input().Tasks {
		if t.Release == release && t.Ready(false) {
			n++
		}
	}
	return n
}

func TestOldInstancesStayUntilTheNewOnesHaveSettled(t *testing.T) {
	w := settling(t)
	began := w.now
	id := w.deploy(model.AppSpec{}, 3)
	for w.serving(1) == 3 {
		w.second(all)
		if w.now.Sub(began) > time.Minute {
			t.Fatal("they never stop")
		}
	}
	if took := w.now.Sub(began); took < DefaultSettle || took > DefaultSettle+2*time.Second {
		t.Errorf("they stopped after %s", took)
	}
	w.converge(all)
	if d := w.deployment(id); d.State != model.DeploymentSucceeded || d.EndedAt.Sub(began) > DefaultSettle+3*time.Second {
		t.Errorf("%s after %s", d.State, d.EndedAt.Sub(began))
	}
}

func TestSettleTimeOfTheAppFileCounts(t *testing.T) {
	w := settling(t)
	for _, want := range []time.Duration{0, 20 * time.Second} {
		began, own := w.now, model.Duration(want)
		id := w.deploy(model.AppSpec{Upgrade: model.UpgradePolicy{Settle: &own}}, 3)
		w.converge(all)
		if took := w.deployment(id).EndedAt.Sub(began); took < want || took > want+3*time.Second {
			t.Errorf("settle %s: it took %s", want, took)
		}
	}
}

// The task is ready for a moment after each start.
func TestCrashLoopIsNeverDone(t *testing.T) {
	w := settling(t)
	began := w.now
	id := w.deploy(model.AppSpec{}, 1)
	for w.deployment(id).State == model.DeploymentRunning && w.now.Sub(began) < time.Minute {
		w.place()
		w.agents(all)
		w.settle()
		w.now = w.now.Add(10 * time.Millisecond)
		for _, task := range w.count().target {
			if task.Release == 2 && task.Status.State == model.TaskRunning {
				w.observe(task, failed)
			}
		}
		w.settle()
	}
	d := w.deployment(id)
	if d.State != model.DeploymentReverted || !strings.Contains(d.Why, "exit code 1") || w.now.Sub(began) > 15*time.Second {
		t.Errorf("%s after %s: %s", d.State, w.now.Sub(began), d.Why)
	}
	if w.serving(1) == 0 {
		t.Error("the previous release did not stay")
	}
}

// Apps of a Compose project fail until the database that was deployed with them answers.
func TestCrashesWhileTheProjectStarts(t *testing.T) {
	for _, up := range []time.Duration{30 * time.Second, time.Hour} {
		w := settling(t)
		began := w.now
		w.project = true
		id := w.deploy(model.AppSpec{}, 1)
		for w.deployment(id).State == model.DeploymentRunning && w.now.Sub(began) < 3*time.Minute {
			w.place()
			w.agents(all)
			w.settle()
			w.now = w.now.Add(100 * time.Millisecond)
			for _, task := range w.count().target {
				if task.Release == 2 && task.Status.State == model.TaskRunning && w.now.Sub(began) < up {
					w.observe(task, failed)
				}
			}
			w.settle()
		}
		d, took := w.deployment(id), w.now.Sub(began)
		if up < ProjectGrace && d.State != model.DeploymentSucceeded || up > ProjectGrace && (d.State != model.DeploymentReverted || took < ProjectGrace || took > 2*ProjectGrace) {
			t.Errorf("the database is up after %s: %s after %s: %s", up, d.State, took, d.Why)
		}
	}
}

func TestReleaseThatFailsRequestsIsRolledBack(t *testing.T) {
	good := Served{Requests: 1000, Failed: 1, Median: 5 * time.Millisecond}
	for _, c := range []struct {
		name    string
		traffic Traffic
		want    model.DeploymentState
		within  time.Duration
	}{
		{"all fail", Traffic{New: Served{Requests: 30, Failed: 30}, Before: good}, model.DeploymentReverted, time.Second},
		{"some fail", Traffic{New: Served{Requests: 100, Failed: 10}, Before: good}, model.DeploymentReverted, time.Second},
		{"all fail, nothing to compare with", Traffic{New: Served{Requests: 30, Failed: 30}}, model.DeploymentReverted, time.Second},
		{"much slower", Traffic{New: Served{Requests: 100, Median: time.Second}, Before: good}, model.DeploymentReverted, 14 * time.Second},
		{"no worse", Traffic{New: Served{Requests: 1000, Failed: 2, Median: 50 * time.Millisecond}, Before: good}, model.DeploymentSucceeded, 5 * time.Second},
		{"the old one was bad too", Traffic{New: Served{Requests: 100, Failed: 90}, Before: Served{Requests: 100, Failed: 90}}, model.DeploymentSucceeded, 5 * time.Second},
		{"the old one has become bad", Traffic{New: Served{Requests: 100, Failed: 90}, Old: Served{Requests: 100, Failed: 90}, Before: good}, model.DeploymentSucceeded, 5 * time.Second},
		{"much slower, few requests", Traffic{New: Served{Requests: 12, Median: time.Second}, Before: good}, model.DeploymentReverted, 14 * time.Second},
		{"a slow start", Traffic{New: Served{Requests: 4, Median: time.Second}, Before: good}, model.DeploymentSucceeded, 15 * time.Second},
		{"the only request fails", Traffic{New: Served{Requests: 1, Failed: 1}, Before: good}, model.DeploymentReverted, 14 * time.Second},
		{"the only request fails, as often before", Traffic{New: Served{Requests: 1, Failed: 1}, Before: Served{Requests: 100, Failed: 10}}, model.DeploymentSucceeded, 15 * time.Second},
		{"the only request ever fails", Traffic{New: Served{Requests: 1, Failed: 1}}, model.DeploymentReverted, 14 * time.Second},
		{"some of few fail", Traffic{New: Served{Requests: 4, Failed: 3}, Before: good}, model.DeploymentSucceeded, 15 * time.Second},
		{"no traffic", Traffic{Before: good}, model.DeploymentSucceeded, 5 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := settling(t)
			w.traffic, w.now = c.traffic, w.now.Add(time.Minute)
			began := w.now
			id := w.deploy(model.AppSpec{}, 3)
			w.converge(all)
			d := w.deployment(id)
			if took := d.EndedAt.Sub(began); d.State != c.want || took > c.within {
				t.Errorf("%s after %s: %s", d.State, took, d.Why)
			}
			if c.want == model.DeploymentReverted && w.serving(1) != 3 {
				t.Errorf("%d of the previous release are ready", w.serving(1))
			}
		})
	}
}

// Without room for both releases, it is enough that the first new instance has settled.
func TestSettlingReleaseGetsTheRoomThatItNeeds(t *testing.T) {
	for _, policy := range []model.UpgradePolicy{{MinHealth: 1}, {MinHealth: 0.5}, {MinHealth: 0.7, MaxOver: 0.1}, {MaxOver: 1e-9}} {
		w := settling(t)
		w.deploy(model.AppSpec{Upgrade: policy}, 20)
		w.converge(all)
		began := w.now
		id := w.deploy(model.AppSpec{Upgrade: policy}, 20)
		w.converge(all)
		if d := w.deployment(id); d.State != model.DeploymentSucceeded || d.EndedAt.Sub(began) > time.Minute {
			t.Errorf("%+v: %s after %s: %s", policy, d.State, d.EndedAt.Sub(began), d.Why)
		}
	}
}

// If the old instances fill the cluster, some of them have to stop before any new one
// can start, as far as the policy allows.
func TestOldInstancesStopWhereTheClusterIsFull(t *testing.T) {
	w := settling(t)
	w.deploy(model.AppSpec{Upgrade: model.UpgradePolicy{MinHealth: 0.5, MaxOver: 1}}, 4)
	w.converge(all)
	w.deploy(model.AppSpec{Upgrade: model.UpgradePolicy{MinHealth: 0.5, MaxOver: 1}}, 4)
	for range 10 {
		w.step()
	}
	if n := w.serving(2); n != 4 {
		t.Fatalf("%d of the old release are ready before the new tasks could be placed", n)
	}
	w.now = w.now.Add(placementTime)
	for range 10 {
		w.step()
	}
	if n := w.serving(2); n != 2 {
		t.Errorf("%d of the old release are ready, want 2", n)
	}
}

func TestScaleBeyondTheRoomEndsSoon(t *testing.T) {
	w := settling(t)
	began := w.now
	id := w.scale(5)
	w.step()
	for w.deployment(id).State == model.DeploymentRunning && w.now.Sub(began) < time.Minute {
		w.now = w.now.Add(time.Second)
		w.step() // nothing is placed
	}
	d := w.deployment(id)
	if took := w.now.Sub(began); d.State != model.DeploymentFailed || took > 10*time.Second || d.Why != "there is room for 3 of 5 instances: no cpus; buy some" {
		t.Errorf("%s after %s: %s", d.State, took, d.Why)
	}
	if a := w.input().App; a.Instances != 5 {
		t.Errorf("%d instances are desired", a.Instances)
	}
	w.converge(all) // there is room now
}

// until simulates until a deployment has ended, for a minute at most.
func (w *world) until(id string, good func(*model.Task) bool) *model.Deployment {
	for began := w.now; w.deployment(id).State == model.DeploymentRunning && w.now.Sub(began) < time.Minute; {
		w.second(good)
	}
	return w.deployment(id)
}

func TestDeploymentWithoutRoomEndsSoon(t *testing.T) {
	careful := model.AppSpec{Upgrade: model.UpgradePolicy{MinHealth: 1, MaxOver: 1}}
	t.Run("of a new app", func(t *testing.T) {
		w := newWorld(t, 3)
		w.watch, w.places = &Watch{}, 2
		d := w.until(w.deploy(careful, 4), all)
		if took := d.EndedAt.Sub(d.StartedAt); d.State != model.DeploymentFailed || took > 10*time.Second || d.Why != "there is room for 2 of 4 instances: no cpus; buy some" {
			t.Errorf("%s after %s: %s", d.State, took, d.Why)
		}
		if w.serving(1) != 2 {
			t.Errorf("%d are ready, there is room for 2", w.serving(1))
		}
	})
	t.Run("no room beside the old instances", func(t *testing.T) {
		w := settling(t)
		w.places = 3
		d := w.until(w.deploy(careful, 3), all)
		if took := d.EndedAt.Sub(d.StartedAt); d.State != model.DeploymentReverted || took > 10*time.Second || w.serving(1) != 3 {
			t.Errorf("%s after %s: %s; %d serve", d.State, took, d.Why, w.serving(1))
		}
	})
	t.Run("other apps may free resources", func(t *testing.T) {
		w := newWorld(t, 3)
		w.watch, w.places, w.busy = &Watch{}, 2, true
		if d := w.until(w.deploy(careful, 4), all); d.EndedAt.Sub(d.StartedAt) < tempNoRoomTimeout {
			t.Errorf("%s after %s: %s", d.State, d.EndedAt.Sub(d.StartedAt), d.Why)
		}
	})
	t.Run("a node may come back", func(t *testing.T) {
		w := newWorld(t, 3)
		w.watch, w.places, w.refusals = &Watch{}, 2, []model.Refusal{{Code: model.RefusedStatus}}
		if d := w.until(w.deploy(careful, 4), all); d.EndedAt.Sub(d.StartedAt) < tempNoRoomTimeout {
			t.Errorf("%s after %s: %s", d.State, d.EndedAt.Sub(d.StartedAt), d.Why)
		}
	})
}

// Each old instance takes long to stop, and the new one in its place has to settle:
// the deployment is slow, but makes progress.
func TestReplacementInAFullClusterIsNotWithoutRoom(t *testing.T) {
	t.Run("for a while", func(t *testing.T) { replaceInAFullCluster(t, 4, 0.5, 10*time.Second) })
	t.Run("beyond the deadline", func(t *testing.T) { replaceInAFullCluster(t, 24, 0.95, 30*time.Second) })
}

func replaceInAFullCluster(t *testing.T, instances int, minHealth float64, stopping time.Duration) {
	own := model.Duration(8 * time.Second)
	spec := model.AppSpec{Upgrade: model.UpgradePolicy{MinHealth: minHealth, MaxOver: 1, Settle: &own}}
	w := settling(t)
	w.deploy(spec, instances)
	w.converge(all)
	w.places = instances
	id := w.deploy(spec, instances)
	asked := map[string]time.Time{}
	for began := w.now; w.deployment(id).State == model.DeploymentRunning && w.now.Sub(began) < time.Hour; {
		w.settle()
		w.place()
		for _, task := range w.input().Tasks {
			switch {
			case !task.Live() || task.Node == "":
			case task.Stop && asked[task.ID].IsZero():
				asked[task.ID] = w.now
			case task.Stop && w.now.Sub(asked[task.ID]) > stopping:
				w.observe(task, func(st *model.TaskStatus) { st.State = model.TaskKilled })
			case task.Status.State != model.TaskRunning:
				w.observe(task, running(w))
			}
		}
		w.now = w.now.Add(time.Second)
	}
	if d := w.deployment(id); d.State != model.DeploymentSucceeded {
		t.Errorf("%s after %s: %s", d.State, d.EndedAt.Sub(d.StartedAt), d.Why)
	}
}

// The new release answers its checks wrongly, or never listens. It gets no requests,
// so the proxies' counts do not tell.
func TestReleaseThatDoesNotPassItsChecksIsRolledBack(t *testing.T) {
	never := [2]time.Duration{time.Minute, time.Hour}
	for _, c := range []struct {
		name   string
		check  model.Check
		volume model.VolumeMount
		start  time.Duration // time that the previous release took
		reason string
		slow   bool             // the nodes are overloaded
		want   [2]time.Duration // when it is rolled back
	}{
		{name: "wrong", start: time.Second, reason: model.ReasonWrongAnswer, want: [2]time.Duration{wrongAnswerTimeout, 15 * time.Second}},
		{name: "wrong, the previous one was slow", start: 10 * time.Second, reason: model.ReasonWrongAnswer, want: [2]time.Duration{30 * time.Second, 40 * time.Second}},
		{name: "wrong, long grace", check: model.Check{Grace: model.Duration(2 * time.Minute)}, start: time.Second, reason: model.ReasonWrongAnswer, want: never},
		{name: "not up", start: time.Second, want: [2]time.Duration{notUpTimeout, 15 * time.Second}},
		{name: "not up, the previous one was slow", start: 10 * time.Second, want: [2]time.Duration{30 * time.Second, 40 * time.Second}},
		{name: "not up, long grace", check: model.Check{Grace: model.Duration(2 * time.Minute)}, start: time.Second, want: never},
		{name: "not up, short grace", check: model.Check{Grace: model.Duration(30 * time.Second)}, start: time.Second, want: never}, // the agent reports when it is over
		{name: "not up, on overloaded nodes", start: time.Second, slow: true, want: never},
		{name: "not up, it may be migrating its data", volume: model.VolumeMount{Name: "data", Path: "/data"}, start: time.Second, want: never},
		{name: "not up, it may be migrating data on the host", volume: model.VolumeMount{HostPath: "/data", Path: "/data"}, start: time.Second, want: never},
		{name: "not up, its volume is shared", volume: model.VolumeMount{Name: "data", Path: "/data", Shared: true}, start: time.Second, want: [2]time.Duration{notUpTimeout, 15 * time.Second}},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t, 3)
			w.settleTime, w.watch, w.overloaded = DefaultSettle, &Watch{}, c.slow
			c.check.Type = "http"
			spec := model.AppSpec{Checks: []model.Check{c.check}}
			if c.volume.Path != "" {
				spec.Volumes = []model.VolumeMount{c.volume}
			}
			instances := 2
			if c.volume.Path != "" && !c.volume.Shared {
				instances = 1
			}
			w.deploy(spec, instances)
			w.settle()
			for _, task := range w.input().Tasks {
				began := w.now
				w.observe(task, func(st *model.TaskStatus) { running(w)(st); st.StartedAt = began.Add(-c.start) })
			}
			w.converge(all)
			id := w.deploy(spec, instances)
			w.settle()
			for began := w.now; w.deployment(id).State == model.DeploymentRunning && w.now.Sub(began) < time.Minute; w.now = w.now.Add(time.Second) {
				for _, task := range w.input().Tasks {
					switch {
					case !task.Live() || task.Node == "":
					case task.Stop:
						w.observe(task, func(st *model.TaskStatus) { st.State = model.TaskKilled })
					case task.Release == 2 && task.Status.State != model.TaskRunning:
						w.observe(task, func(st *model.TaskStatus) {
							st.State, st.StartedAt, st.Reason, st.Message = model.TaskRunning, w.now, c.reason, "/ answered 404"
						})
					}
				}
				w.settle()
			}
			d := w.deployment(id)
			if took := w.now.Sub(d.StartedAt); took < c.want[0] || took > c.want[1] {
				t.Errorf("%s after %s: %s", d.State, took, d.Why)
			}
			if d.State != model.DeploymentRunning && !strings.Contains(d.Why, "/ answered 404") {
				t.Errorf("the reason is %s", d.Why)
			}
		})
	}
}

// Instances that finish their requests after a release delay neither its end nor the next
// release. Where nothing may run beside the old instances, they do.
func TestRequestsInProgressDoNotDelayReleases(t *testing.T) {
	w := settling(t)
	w.requests = true
	for release := uint64(2); release <= 4; release++ {
		began := w.now
		id := w.deploy(model.AppSpec{}, 3)
		for w.deployment(id).State == model.DeploymentRunning && w.now.Sub(began) < time.Minute {
			w.second(all)
		}
		if d := w.deployment(id); d.State != model.DeploymentSucceeded || w.now.Sub(began) > DefaultSettle+stopTime+3*time.Second {
			t.Errorf("release %d %s after %s", release, d.State, w.now.Sub(began))
		}
	}
	w.deploy(model.AppSpec{Explicit: true, Upgrade: model.UpgradePolicy{Deadline: model.Duration(time.Hour)}}, 3)
	for range 60 {
		w.second(all)
	}
	if n := w.serving(5); n > 0 {
		t.Errorf("%d instances run beside old ones, which had to end first", n)
	}
	w.requests = false
	w.converge(all)
}

// The program of an old instance waits for a disk, so that nothing can kill it. What has to
// wait for its end fails after some minutes, and says which instance it is.
func TestInstanceThatCannotBeKilledEndsTheDeployment(t *testing.T) {
	recreate := model.AppSpec{Explicit: true, Upgrade: model.UpgradePolicy{Deadline: model.Duration(time.Minute)}}
	database := recreate
	database.Volumes = []model.VolumeMount{{Name: "data", Path: "/data"}}
	job := recreate
	job.Once = true
	for name, c := range map[string]struct {
		spec model.AppSpec
		next func(w *world) string
	}{
		"replaced in place": {recreate, func(w *world) string { return w.deploy(recreate, 1) }},
		"with a volume":     {database, func(w *world) string { return w.deploy(database, 1) }},
		"before a job":      {recreate, func(w *world) string { return w.deploy(job, 1) }},
		"stopped":           {recreate, func(w *world) string { return w.scale(0) }},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 1)
			w.watch = &Watch{}
			w.deploy(c.spec, 1)
			w.converge(all)
			old := w.input().Tasks[0].ID
			w.requests = true // it does not end
			for id := c.next(w); id != ""; id = w.input().App.Deployment {
				for began := w.now; w.deployment(id).State == model.DeploymentRunning && w.now.Sub(began) < time.Hour; {
					w.second(all)
				}
				d := w.deployment(id)
				if took := d.EndedAt.Sub(d.StartedAt); d.State == model.DeploymentRunning || d.State == model.DeploymentSucceeded || took > 5*time.Minute || !strings.Contains(d.Why, old+" on n0 was stopped") {
					t.Errorf("%s %s after %s: %s", d.Kind, d.State, took, d.Why)
				}
			}
		})
	}
}

// An agent reports neither health nor the time of readiness for an instance without checks.
func TestReleaseWithoutChecksMaySettleForLong(t *testing.T) {
	w := newWorld(t, 3)
	w.watch = &Watch{}
	w.deploy(model.AppSpec{Checks: []model.Check{{Type: "tcp"}}}, 3)
	w.converge(all)
	id := w.deploy(model.AppSpec{Upgrade: model.UpgradePolicy{Settle: new(model.Duration(3 * notUpTimeout))}}, 3)
	w.settle()
	for _, task := range w.count().target {
		w.observe(task, func(st *model.TaskStatus) { st.State, st.StartedAt = model.TaskRunning, w.now })
	}
	if d := w.until(id, all); d.State != model.DeploymentSucceeded {
		t.Errorf("%s: %s", d.State, d.Why)
	}
}
