package api_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// why deploys web with one instance whose status is changed by change, and
// returns the answer of /why.
func (h *fixture) why(t *testing.T, change func(st *model.TaskStatus)) api.Why {
	t.Helper()
	h.call(t, "POST", "/deploy", `{"app": "web", "env": "test", "instances": 1}`, nil)
	h.Must(&command.CreateTasks{Tasks: []model.Task{{ID: "t1", App: "/test/web", Release: 1, Env: "test"}}})
	h.Must(&command.Place{Placements: []model.Placement{{Task: "t1", Node: "id-ms1", Ports: []int{31000}}}})
	st := model.TaskStatus{Task: "t1", Seq: 5, State: model.TaskRunning, At: time.Now()}
	change(&st)
	h.Must(&command.Observe{Node: "id-ms1", Statuses: []model.TaskStatus{st}})
	var w api.Why
	h.call(t, "GET", "/why?app=/test/web", "", &w)
	return w
}

func TestWhyHasTheCauseAndAFix(t *testing.T) {
	w := newFixture(t).why(t, func(st *model.TaskStatus) {
		no := false
		st.Healthy, st.Message = &no, "http check on port 8000: connection refused; the app listens on port 3000 instead: name that as containerPort"
	})
	if w.Healthy || w.Summary != "0 of 1 instances are ready: http check on port 8000: connection refused" {
		t.Errorf("summary %q", w.Summary)
	}
	if !strings.HasPrefix(w.Fix, "the app listens on port 3000 instead") || w.Next != "appliance logs t1 --stderr" || w.Output != "t1 stderr" {
		t.Errorf("%+v", w)
	}
}

func TestWhyOfAReadyInstanceWithoutItsNFSServer(t *testing.T) {
	h := newFixture(t)
	w := h.why(t, func(st *model.TaskStatus) {
		st.Reason, st.Message = model.ReasonNFSAway, "waiting for the NFS server of files:/a; check that it runs"
	})
	if w.Summary != "all instances are ready, but t1 is waiting for the NFS server of files:/a" || w.Fix != "check that it runs" {
		t.Errorf("%+v", w)
	}
	if page := h.page("/ui/app/test/web").Body.String(); !strings.Contains(page, w.Summary) {
		t.Errorf("the app's page does not say so:\n%s", page)
	}
	h.call(t, "POST", "/scale", `{"app": "/test/web", "instances": 2}`, nil)
	if h.call(t, "GET", "/why?app=/test/web", "", &w); w.Summary != "1 of 2 instances are ready" {
		t.Errorf("with an instance that is missing for another reason: %+v", w)
	}
	raiseLevel(h)
	h.Must(&command.SetNodeStatus{Node: "id-ms1", Status: model.NodeDown, At: time.Now()})
	if h.call(t, "GET", "/why?app=/test/web", "", &w); !strings.Contains(w.Summary, "1 cannot be reached, because there is no answer from ms1") {
		t.Errorf("after the loss of its node: %+v", w)
	}
}

// A server that ends with the exit code 0 has failed, too; a program that runs once has not.
func TestWhyOfAnInstanceThatHasEnded(t *testing.T) {
	h := newFixture(t)
	w := h.why(t, func(st *model.TaskStatus) {
		st.State, st.Message = model.TaskFinished, "ended with exit code 0; if the program is there to end, write once: true"
	})
	if w.Summary != "0 of 1 instances are ready: ended with exit code 0" || w.Fix != "if the program is there to end, write once: true" || w.Task != "t1" {
		t.Errorf("%+v", w)
	}
	var apps []api.AppView
	if h.call(t, "GET", "/apps", "", &apps); len(apps) != 1 || apps[0].LastReason == "" {
		t.Errorf("%+v", apps)
	}
}

func TestWhyAfterARevertHasTheFailedRelease(t *testing.T) {
	h := newFixture(t)
	h.why(t, func(*model.TaskStatus) {})
	id := state.Apps.Get(h.Store.Snapshot(), "/test/web").Deployment
	h.Must(&command.EndDeployment{ID: id, State: model.DeploymentReverted, Why: "it answered 500", Output: "no template", Task: "t1", At: time.Now()})
	var w api.Why
	h.call(t, "GET", "/why?app=/test/web", "", &w)
	if !w.Healthy || w.FailedDeployment == nil || w.Output != "no template" || w.Task != "t1" || w.Summary != "all instances are ready; release 1 failed: it answered 500" {
		t.Errorf("%+v", w)
	}
}

func TestInstancesOnASilentNode(t *testing.T) {
	h := newFixture(t)
	h.server.Cluster = without{cluster{h}, "id-ms1"}
	w := h.why(t, func(*model.TaskStatus) {})
	if !strings.HasSuffix(w.Summary, "no answer from ms1") || w.Next != "appliance doctor" {
		t.Errorf("%+v", w)
	}
	if page := h.page("/ui/app/test/web").Body.String(); !strings.Contains(page, w.Summary) {
		t.Errorf("the app's page does not say so:\n%s", page)
	}
	var tasks []api.TaskView
	if h.call(t, "GET", "/tasks", "", &tasks); len(tasks) != 1 || !strings.Contains(tasks[0].Status.Message, "does not answer") {
		t.Errorf("%+v", tasks)
	}
	h.server.Cluster = cluster{h}
	if h.call(t, "GET", "/why?app=/test/web", "", &w); w.Summary != "all instances are ready" {
		t.Errorf("when the node is back: %+v", w)
	}
}

// Scaling keeps the lowest numbers. Advice to run fewer must not lead to the end of the only instance that has data.
func TestWhyOfALostLocalVolume(t *testing.T) {
	for lost, advice := range []string{"volumes rm db-0", "volumes rm db-1, or run fewer: appliance scale web --env test 1"} {
		h := newFixture(t)
		raiseLevel(h)
		h.call(t, "POST", "/deploy", `{"app": "web", "env": "test", "instances": 2, "spec": {"volumes": [{"name": "db-{instance}", "path": "/db", "local": true}]}}`, nil)
		h.Must(&command.PutVolume{Volume: model.Volume{Name: fmt.Sprint("db-", lost), Primary: "id-gone", InSync: []string{"id-gone"}, Local: true}},
			&command.CreateTasks{Tasks: []model.Task{{ID: "runs", App: "/test/web", Release: 1, Env: "test", Instance: 1 - lost}, {ID: "waits", App: "/test/web", Release: 1, Env: "test", Instance: lost}}},
			&command.Place{Placements: []model.Placement{{Task: "runs", Node: "id-ms1", Ports: []int{31000}}}, Waiting: []model.Waiting{{App: "/test/web", Tasks: 1}}},
			&command.Observe{Node: "id-ms1", Statuses: []model.TaskStatus{{Task: "runs", Seq: 5, State: model.TaskRunning, Healthy: new(true), At: time.Now()}}})
		var w api.Why
		if h.call(t, "GET", "/why?app=/test/web", "", &w); !strings.HasSuffix(w.Fix, advice) {
			t.Errorf("without instance %d: %+v", lost, w)
		}
		h.call(t, "POST", "/scale", `{"app": "/test/web", "instances": 1}`, nil)
		if h.call(t, "GET", "/why?app=/test/web", "", &w); w.Healthy != (lost == 1) {
			t.Errorf("without instance %d, scaled to one: %+v", lost, w)
		}
	}
}

// Gossip takes a node that it has never met for alive, as after a restart.
func TestVolumeOfANodeThatIsGone(t *testing.T) {
	h := newFixture(t)
	raiseLevel(h)
	for name, node := range map[string]string{"down": "id-ms1", "removed": "id-gone"} {
		h.Must(&command.PutVolume{Volume: model.Volume{Name: name, Primary: node, InSync: []string{node}, Local: true}})
	}
	h.Must(&command.SetNodeStatus{Node: "id-ms1", Status: model.NodeDown, At: time.Now()})
	var list []api.VolumeView
	if h.call(t, "GET", "/volumes", "", &list); len(list) != 2 || list[0].State() != "unavailable: ms1 is down" || list[1].State() != "unavailable: its node was removed" {
		t.Errorf("%+v", list)
	}
}

// Without writes it stays in the set of complete ones.
func TestCopyOfANodeThatIsDownIsNotCounted(t *testing.T) {
	h := newFixture(t)
	raiseLevel(h)
	both := []string{"id-mm1", "id-ms1"}
	h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: both, Members: both}})
	h.Must(&command.SetNodeStatus{Node: "id-ms1", Status: model.NodeDown, At: time.Now()})
	var list []api.VolumeView
	h.call(t, "GET", "/volumes", "", &list)
	if list[0].UsedBytes = new(uint64); list[0].State() != "ok, 1 of 2 copies (away: ms1)" {
		t.Errorf("%s: %+v", list[0].State(), list)
	}
}

func TestWhyWithUnreachableInstances(t *testing.T) {
	h := newFixture(t)
	h.why(t, func(*model.TaskStatus) {})
	raiseLevel(h)
	h.Must(&command.SetNodeStatus{Node: "id-ms1", Status: model.NodeDown, At: time.Now()})
	var w api.Why
	h.call(t, "GET", "/why?app=/test/web", "", &w)
	if w.Healthy || !strings.Contains(w.Summary, "0 of 1 instances are ready: 1 cannot be reached") || w.Next != "appliance doctor" {
		t.Errorf("%+v", w)
	}
}

// No replacement waits for a node yet, or ever.
func TestWhyOfAnUnreachableInstanceWithALocalVolume(t *testing.T) {
	h := newFixture(t)
	raiseLevel(h)
	h.call(t, "POST", "/deploy", `{"app": "web", "env": "test", "spec": {"volumes": [{"name": "db", "path": "/db", "local": true}]}}`, nil)
	h.Run("db.1", "/test/web", "ms1")
	h.Must(&command.SetNodeStatus{Node: "id-ms1", Status: model.NodeDown, At: time.Now()})
	var w api.Why
	if h.call(t, "GET", "/why?app=/test/web", "", &w); !strings.HasPrefix(w.Fix, "bring ms1 back: volume db is on its disk") {
		t.Errorf("%+v", w)
	}
}

func TestWhyOfAFirstReleaseThatFailedAndStaysInUse(t *testing.T) {
	h := newFixture(t)
	h.why(t, func(*model.TaskStatus) {})
	id := state.Apps.Get(h.Store.Snapshot(), "/test/web").Deployment
	h.Must(&command.EndDeployment{ID: id, State: model.DeploymentFailed, Why: "it answered 500", At: time.Now()})
	var w api.Why
	h.call(t, "GET", "/why?app=/test/web", "", &w)
	if !strings.Contains(w.Summary, "the last deployment of release 1 failed, but it stays in use: it answered 500") {
		t.Errorf("%+v", w)
	}
}

func TestWhyOfAnInstanceWhoseChecksHaveNoResult(t *testing.T) {
	h := newFixture(t)
	h.Deploy(model.AppSpec{ID: "/test/slow", Instances: 1, Checks: []model.Check{{Type: "command", Command: []string{"check"}}}})
	h.Must(&command.CreateTasks{Tasks: []model.Task{{ID: "t1", App: "/test/slow", Release: 1, Env: "test"}}},
		&command.Place{Placements: []model.Placement{{Task: "t1", Node: "id-ms1"}}},
		&command.Observe{Node: "id-ms1", Statuses: []model.TaskStatus{{Task: "t1", Seq: 5, State: model.TaskRunning, At: time.Now()}}})
	var w api.Why
	h.call(t, "GET", "/why?app=/test/slow", "", &w)
	if w.Summary != "0 of 1 instances are ready: t1 runs, but has not passed its health checks yet" || w.Next != "appliance logs t1" {
		t.Errorf("%+v", w)
	}
}
