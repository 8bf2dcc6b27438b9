package command

import (
	"strings"
	"testing"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// cluster is a state with two agents, with methods to deploy and scale.
type cluster struct {
	*testing.T
	store *state.Store
}

func newCluster(t *testing.T, level int) cluster {
	s := cluster{t, state.New()}
	s.must(&InitCluster{Cluster: model.Cluster{Name: "c", Level: level}, Environments: []model.Environment{{Name: "test"}}})
	for _, n := range []string{"n1", "n2"} {
		s.must(&RegisterNode{Node: model.Node{ID: n, Name: n, Role: model.RoleAgent, Status: model.NodeReady, Level: Speaks, Capacity: model.Resources{CPUs: 100}}})
	}
	return s
}

func (s cluster) apply(c Command) Result {
	s.Helper()
	tx := s.store.Begin()
	index := tx.Index() + 1
	res, err := ApplyCommand(tx, index, c)
	tx.Commit(index)
	if err != nil {
		s.Fatal(err)
	}
	return res
}

func (s cluster) must(c Command) {
	s.Helper()
	if res := s.apply(c); res.Err != nil {
		s.Fatalf("%T: %v", c, res.Err)
	}
}

func (s cluster) deploy(app string, n int, explicit bool, m model.VolumeMount) *model.Error {
	m.Path = "/data"
	spec := model.AppSpec{ID: app, Image: "i", Instances: n, Explicit: explicit, Volumes: []model.VolumeMount{m}}
	return s.apply(&CreateRelease{Release: model.Release{App: app, Spec: spec}, Instances: n, Deployment: model.Deployment{ID: "d" + time.Now().String()}}).Err
}

func (s cluster) scale(app string, n int) *model.Error {
	return s.apply(&ScaleApp{App: app, Instances: n, Deployment: model.Deployment{ID: "s" + time.Now().String()}}).Err
}

func TestSeveralWritersAreRefused(t *testing.T) {
	for _, c := range []struct {
		name     string
		explicit bool
		mount    model.VolumeMount
		deploy3  bool // a first release with three instances is accepted
		scale3   bool // scaling from one to three instances is accepted
	}{
		{"one writer", true, model.VolumeMount{Name: "v"}, false, false},
		{"shared", true, model.VolumeMount{Name: "v", Shared: true}, true, true},
		{"per instance", true, model.VolumeMount{Name: "v-{instance}"}, true, true},
		{"read only", true, model.VolumeMount{Name: "v", ReadOnly: true}, true, true},
		{"host path", true, model.VolumeMount{HostPath: "/srv"}, true, true},
		{"of an older release", false, model.VolumeMount{Name: "v"}, true, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newCluster(t, LevelOneWriter)
			refused := func(what string, err *model.Error, accepted bool) {
				t.Helper()
				if (err == nil) != accepted {
					t.Errorf("%s: %v", what, err)
				}
				if err == nil {
					return
				}
				for _, way := range []string{"one instance", "shared: true", "{instance}"} {
					if !strings.Contains(err.Error(), way) {
						t.Errorf("%s: %q does not name %q", what, err, way)
					}
				}
			}
			refused("deploy 3", s.deploy("/test/three", 3, c.explicit, c.mount), c.deploy3)
		})
		t.Run(c.name+" scaled", func(t *testing.T) {
			s := newCluster(t, LevelOneWriter)
			if err := s.deploy("/test/one", 1, c.explicit, c.mount); err != nil {
				t.Fatal(err)
			}
			if err := s.scale("/test/one", 3); (err == nil) != c.scale3 {
				t.Errorf("scale to 3: %v", err)
			}
			if err := s.deploy("/test/one", 3, c.explicit, c.mount); (err == nil) != c.scale3 {
				t.Errorf("deploy again with 3: %v", err)
			}
			if a := state.Apps.Get(s.store.Snapshot(), "/test/one"); !c.scale3 && (a.Instances != 1 || a.Release != 1) {
				t.Errorf("a refusal changed the app: %+v", a)
			}
		})
	}
}

// Below LevelOneWriter the number of writers is not limited.
func TestWritersBelowTheLevel(t *testing.T) {
	s := newCluster(t, LevelOneWriter-1)
	if err := s.deploy("/test/one", 1, false, model.VolumeMount{Name: "v"}); err != nil {
		t.Fatal(err)
	}
	if err := s.scale("/test/one", 3); err != nil {
		t.Fatal(err)
	}
	s.must(&RaiseLevel{Level: LevelOneWriter, Nodes: []NodeLevel{{"n1", LevelOneWriter}, {"n2", LevelOneWriter}}})
	if err := s.scale("/test/one", 4); err != nil {
		t.Errorf("an app that runs several instances shares its volume: %v", err)
	}
}

// The first release had one instance and did not say whether its volume is shared; the second one says that it is. The
// first release still may have one writer only, while it is replaced and after a rollback.
func TestAReleaseStaysWhatItRanAs(t *testing.T) {
	s := newCluster(t, LevelOneWriter)
	for _, err := range []*model.Error{s.deploy("/test/db", 1, false, model.VolumeMount{Name: "v"}),
		s.deploy("/test/db", 3, true, model.VolumeMount{Name: "v", Shared: true})} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if c := Claims(s.store.Snapshot(), &model.Task{App: "/test/db", Release: 1}); !c[0].OneWriter {
		t.Error("the first release shares its volume")
	}
	back := func(n int) *model.Error {
		return s.apply(&ScaleApp{App: "/test/db", Release: 1, Instances: n, Deployment: model.Deployment{ID: "back"}}).Err
	}
	if back(3) == nil {
		t.Error("it comes back with three instances")
	}
	if err := back(1); err != nil {
		t.Error(err)
	}
}

// An app that had several instances before LevelOneWriter still shares its volume while the next release is deployed.
func TestSeveralInstancesOfBeforeShare(t *testing.T) {
	s := newCluster(t, LevelOneWriter-1)
	if err := s.deploy("/test/web", 1, false, model.VolumeMount{Name: "v"}); err != nil {
		t.Fatal(err)
	}
	if err := s.scale("/test/web", 4); err != nil {
		t.Fatal(err)
	}
	s.must(&RaiseLevel{Level: LevelOneWriter, Nodes: []NodeLevel{{"n1", LevelOneWriter}, {"n2", LevelOneWriter}}})
	for _, n := range []int{0, 4} { // it is stopped and started again
		if err := s.scale("/test/web", n); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 { // the second one supersedes the first
		if err := s.deploy("/test/web", 2, true, model.VolumeMount{Name: "v", Shared: true}); err != nil {
			t.Fatal(err)
		}
		if c := Claims(s.store.Snapshot(), &model.Task{App: "/test/web", Release: 1}); c[0].OneWriter {
			t.Error("it may have one writer only")
		}
	}
}

func TestTwoAppsOnOneVolume(t *testing.T) {
	s := newCluster(t, LevelOneWriter)
	if err := s.deploy("/test/db", 1, true, model.VolumeMount{Name: "v"}); err != nil {
		t.Fatal(err)
	}
	if err := s.deploy("/test/other", 1, true, model.VolumeMount{Name: "v"}); err == nil || !strings.Contains(err.Error(), "/test/db") {
		t.Errorf("a second writer: %v", err)
	}
	if err := s.deploy("/test/backup", 1, true, model.VolumeMount{Name: "v", ReadOnly: true}); err != nil {
		t.Errorf("a reader: %v", err)
	}
	if err := s.deploy("/test/db", 1, true, model.VolumeMount{Name: "v"}); err != nil {
		t.Errorf("its own next release: %v", err)
	}
}

// Place refuses a second writer, whatever the scheduler decided.
func TestPlaceHoldsBackASecondWriter(t *testing.T) {
	s := newCluster(t, LevelOneWriter)
	if err := s.deploy("/test/db", 1, true, model.VolumeMount{Name: "v"}); err != nil {
		t.Fatal(err)
	}
	place := func(task, node string) string {
		t.Helper()
		var placed Placed
		res := s.apply(&Place{Placements: []model.Placement{{Task: task, Node: node}}})
		if err := res.Decode(&placed); err != nil {
			t.Fatal(err)
		}
		return placed.Refused[task]
	}
	for _, id := range []string{"a", "b"} {
		s.must(&CreateTasks{Tasks: []model.Task{{ID: id, App: "/test/db", Release: 1, Env: "test"}}})
	}
	if why := place("a", "n1"); why != "" {
		t.Fatal(why)
	}
	if why := place("b", "n2"); !strings.Contains(why, "task a") {
		t.Errorf("the second writer: %q", why)
	}
	s.must(&StopTasks{Tasks: []string{"a"}})
	if why := place("b", "n2"); why == "" {
		t.Error("placed while the first one still stops")
	}
	s.must(&Observe{Node: "n1", Statuses: []model.TaskStatus{{Task: "a", State: model.TaskKilled, Seq: 1}}})
	if why := place("b", "n2"); why != "" {
		t.Errorf("after the first one has ended: %s", why)
	}
}

func TestAJobWritesBesideTheOneWriter(t *testing.T) {
	for _, c := range []struct {
		level        int
		shared, want bool
	}{{LevelJobsShare, true, true}, {LevelJobsShare, false, false}, {LevelJobsShare - 1, true, false}} {
		s := newCluster(t, c.level)
		if err := s.deploy("/test/db", 1, true, model.VolumeMount{Name: "v"}); err != nil {
			t.Fatal(err)
		}
		job := model.AppSpec{ID: "/test/job", Image: "i", Instances: 1, Explicit: true, Once: true, Volumes: []model.VolumeMount{{Name: "v", Path: "/v", Shared: c.shared}}}
		if err := s.apply(&CreateRelease{Release: model.Release{App: job.ID, Spec: job}, Instances: 1, Deployment: model.Deployment{ID: "job"}}).Err; (err == nil) != c.want {
			t.Fatalf("%+v: %v", c, err)
		}
		if !c.want {
			continue
		}
		s.must(&CreateTasks{Tasks: []model.Task{{ID: "a", App: "/test/db", Release: 1, Env: "test"}, {ID: "b", App: "/test/db", Release: 1, Env: "test"}, {ID: "j", App: job.ID, Release: 1, Env: "test"}}})
		var placed Placed
		res := s.apply(&Place{Placements: []model.Placement{{Task: "a", Node: "n1"}, {Task: "j", Node: "n2"}, {Task: "b", Node: "n2"}}})
		if err := res.Decode(&placed); err != nil || len(placed.Refused) != 1 || placed.Refused["b"] == "" {
			t.Errorf("refused %v: %v", placed.Refused, err)
		}
		if err := s.deploy("/test/db", 1, true, model.VolumeMount{Name: "v"}); err != nil {
			t.Errorf("the writer's next release: %v", err)
		}
		if s.scale("/test/db", 2) == nil || s.deploy("/test/other", 1, true, model.VolumeMount{Name: "v", Shared: true}) == nil {
			t.Error("a second writer that is no job")
		}
	}
}

// Volumes admit nodes, not tasks. So a reader must not keep the node of a former writer admitted.
func TestFormerWriterIsLostWithItsNeighbours(t *testing.T) {
	for _, level := range []int{levelFenceNode - 1, levelFenceNode} {
		s := withNeighbours(t, level)
		s.must(&SetNodeStatus{Node: "n1", Status: model.NodeDown, At: noon})
		s.must(&CreateTasks{Tasks: []model.Task{{ID: "next", App: "/test/db", Release: 1, Env: "test"}}})
		s.must(&Place{Placements: []model.Placement{{Task: "next", Node: "n2"}}})
		for task, live := range map[string]bool{"db": false, "reader": level < levelFenceNode, "other": true, "next": true} {
			if got := state.Tasks.Get(s.store.Snapshot(), task); got.Live() != live {
				t.Errorf("at level %d, %s is %s", level, task, got.Status.State)
			}
		}
	}
}

// withNeighbours returns a cluster whose node n1 has the writer of a volume, a reader of it, and another app.
func withNeighbours(t *testing.T, level int) cluster {
	s := newCluster(t, level)
	for app, m := range map[string]model.VolumeMount{"db": {Name: "v"}, "reader": {Name: "v", ReadOnly: true}, "other": {Name: "w"}} {
		if err := s.deploy("/test/"+app, 1, true, m); err != nil {
			t.Fatal(err)
		}
		s.must(&CreateTasks{Tasks: []model.Task{{ID: app, App: "/test/" + app, Release: 1, Env: "test"}}})
		s.must(&Place{Placements: []model.Placement{{Task: app, Node: "n1"}}})
	}
	return s
}

// The next writer is of a new app, and knows nothing of this one.
func TestWriterOfADeletedAppIsLostWithItsNeighbours(t *testing.T) {
	down, stop := &SetNodeStatus{Node: "n1", Status: model.NodeDown, At: noon}, &DeleteApp{App: "/test/db", At: noon}
	for _, level := range []int{levelFenceStopped - 1, levelFenceStopped} {
		for _, order := range [][]Command{{down, stop}, {stop, down}} {
			s := withNeighbours(t, level)
			s.must(order[0])
			s.must(order[1])
			for task, live := range map[string]bool{"db": false, "reader": level < levelFenceStopped, "other": true} {
				if got := state.Tasks.Get(s.store.Snapshot(), task); got.Live() != live {
					t.Errorf("at level %d, with %T first, %s is %s", level, order[0], task, got.Status.State)
				}
			}
		}
	}
}
