package command

import (
	"slices"
	"strings"
	"testing"

	"appliance/raft/model"
	"appliance/raft/state"
)

// ofMasters returns a cluster with the given level, the masters n1 to n3 and the agent n4.
func ofMasters(t *testing.T, level int) (*state.Store, func(Command) Result) {
	t.Helper()
	store := state.New()
	m := NewMachine(store)
	index := uint64(0)
	do := func(c Command) Result { t.Helper(); index++; return apply(t, m, index, c) }
	do(&InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: level}})
	for _, id := range []string{"n3", "n1", "n2", "n4"} {
		role := model.RoleMaster
		if id == "n4" {
			role = model.RoleAgent
		}
		do(&RegisterNode{Node: model.Node{ID: id, Name: id, Role: role, Status: model.NodeReady, Level: level}, At: noon})
	}
	return store, do
}

func TestRemovedVolumeIsKeptUntilAllMastersHaveDeletedIt(t *testing.T) {
	store, do := ofMasters(t, 3)
	waiting := func(identity string, want ...string) {
		t.Helper()
		row := state.RemovedVolumes.Get(store.Snapshot(), identity)
		if (row == nil) != (len(want) == 0) || row != nil && !slices.Equal(row.Nodes, want) {
			t.Errorf("%s: %+v, want %v", identity, row, want)
		}
	}
	do(&PutVolume{Volume: model.Volume{Name: "data", Primary: "n1", ID: "one"}})
	do(&DeleteVolume{Name: "data", At: noon})
	waiting("data@one", "n1", "n2", "n3")
	do(&PutVolume{Volume: model.Volume{Name: "data", Primary: "n2", ID: "two"}})
	do(&VolumeFreed{Identity: "data@one", Node: "n1", Bytes: 5 << 20, At: noon})
	do(&VolumeFreed{Identity: "data@one", Node: "n1", Bytes: 5 << 20, At: noon}) // repeated
	do(&VolumeFreed{Identity: "data@two", Node: "n2", At: noon})                 // never removed
	waiting("data@one", "n2", "n3")
	do(&SetNodeStatus{Node: "n2", Status: model.NodeDown, At: noon})
	waiting("data@one", "n2", "n3") // it may come back
	do(&RemoveNode{Node: "n2", At: noon})
	waiting("data@one", "n3")
	do(&SetNodeStatus{Node: "n3", Status: model.NodeLeft, At: noon})
	waiting("data@one")
	if vol := state.Volumes.Get(store.Snapshot(), "data"); vol == nil || vol.Identity() != "data@two" {
		t.Errorf("the new volume is %+v", vol)
	}
	n := 0
	for e := range state.Events.All(store.Snapshot()) {
		if e.Fields["bytes"] == "5242880" {
			n++
		}
	}
	if n != 1 {
		t.Errorf("%d events say what was freed", n)
	}
}

// Older masters do not know removed volumes: during an upgrade the table must not be used.
func TestRemovedVolumesDuringAnUpgrade(t *testing.T) {
	store, do := ofMasters(t, 2)
	do(&PutVolume{Volume: model.Volume{Name: "data", Primary: "n1"}})
	do(&DeleteVolume{Name: "data"})
	if s := store.Snapshot(); s.TableIndex(state.RemovedVolumes.Name) != 0 || state.Volumes.Count(s) != 0 {
		t.Error("the table is in use, or the volume still there")
	}
	do(&PutVolume{Volume: model.Volume{Name: "data", Primary: "n1"}})
	do(&RaiseLevel{Level: 3, Nodes: []NodeLevel{{"n1", 3}, {"n2", 3}, {"n3", 3}, {"n4", 3}}, At: noon})
	if vol := state.Volumes.Get(store.Snapshot(), "data"); vol == nil || vol.Identity() != "data" {
		t.Errorf("after the upgrade the volume is %+v", vol)
	}
	do(&DeleteVolume{Name: "data", At: noon})
	late := do(&PutVolume{Volume: model.Volume{Name: "data", Primary: "n1"}}) // proposed before the level was raised
	if late.Err == nil || state.Volumes.Count(store.Snapshot()) != 0 {
		t.Error("a volume that is being deleted is in use again")
	}
}

// A restore adds volumes that only the file has, but none whose data is known to be deleted.
func TestRestoreAndRemovedVolumes(t *testing.T) {
	for _, c := range []struct {
		level           int
		recovered, back bool
	}{{3, false, true}, {levelRemovedStaysAway, false, false}, {levelRemovedStaysAway, true, true}} {
		store, do := ofMasters(t, c.level)
		for _, name := range []string{"kept", "removed", "freed"} {
			do(&PutVolume{Volume: model.Volume{Name: name, Primary: "n1", ID: "one"}})
		}
		file := save(t, store)
		do(&DeleteVolume{Name: "removed", At: noon})
		do(&DeleteVolume{Name: "freed", At: noon})
		for _, n := range []string{"n1", "n2", "n3"} {
			do(&VolumeFreed{Identity: "freed@one", Node: n, At: noon})
		}
		do(&PutVolume{Volume: model.Volume{Name: "new", Primary: "n1", ID: "one"}})
		if c.recovered {
			do(&RaiseGeneration{Generation: 2, At: noon})
		}
		stage(do, "r", file, ChunkSize)
		var out Restored
		if res := do(audited(&EndRestore{ID: "r", Commit: true, At: noon})); res.Err != nil || res.Decode(&out) != nil {
			t.Fatal(res.Err)
		}
		s := store.Snapshot()
		for name, want := range map[string]bool{"kept": true, "removed": false, "freed": c.back, "new": true} {
			if got := state.Volumes.Get(s, name) != nil; got != want || slices.Contains(out.Volumes, name) == want {
				t.Errorf("%+v: %s is there: %t; the user is told of %v", c, name, got, out.Volumes)
			}
		}
		if state.RemovedVolumes.Get(s, "removed@one") == nil {
			t.Error("a master that is away will keep the removed volume for ever")
		}
	}
}

func TestLocalVolumeStaysOnItsNode(t *testing.T) {
	store, do := ofMasters(t, LevelVolumeCopies)
	spec := model.AppSpec{ID: "/test/db", Instances: 2, Explicit: true, Volumes: []model.VolumeMount{{Name: "db-{instance}", Path: "/data", Local: true}}}
	do(&RegisterNode{Node: model.Node{ID: "n5", Name: "n5", Role: model.RoleAgent, Status: model.NodeReady, Level: LevelVolumeCopies}, At: noon})
	do(&PutEnvironment{Environment: model.Environment{Name: "test"}})
	if err := do(&CreateRelease{Release: model.Release{App: "/test/db", Spec: spec, CreatedAt: noon}, Instances: 2, Deployment: model.Deployment{ID: "d"}}).Err; err != nil {
		t.Fatal(err)
	}
	place := func(task, node string, instance int, want bool) {
		t.Helper()
		do(&CreateTasks{Tasks: []model.Task{{ID: task, App: "/test/db", Release: 1, Instance: instance, CreatedAt: noon}}})
		do(&Place{Placements: []model.Placement{{Task: task, Node: node, At: noon}}})
		if got := state.Tasks.Get(store.Snapshot(), task).Node == node; got != want {
			t.Errorf("%s on %s: %v", task, node, got)
		}
	}
	end := func(task string) {
		do(&Observe{Node: state.Tasks.Get(store.Snapshot(), task).Node, Statuses: []model.TaskStatus{{Task: task, State: model.TaskKilled, Seq: 1}}})
	}
	place("db.a", "n4", 0, true)
	place("db.b", "n5", 1, true)
	for name, node := range map[string]string{"db-0": "n4", "db-1": "n5"} {
		if v := state.Volumes.Get(store.Snapshot(), name); v == nil || !v.Local || v.Primary != node {
			t.Errorf("%s is %+v", name, v)
		}
	}
	end("db.a")
	place("db.c", "n5", 0, false)
	do(&StopTasks{Tasks: []string{"db.c"}, Why: "scaled down", At: noon})
	place("db.d", "n4", 0, true)
	for _, c := range []Command{&MoveVolume{Name: "db-0", Epoch: 1, Primary: "n1"}, &ResizeVolume{Name: "db-0", MaxBytes: 1}} {
		if do(c).Err == nil {
			t.Errorf("%T was accepted", c)
		}
	}
	end("db.d")
	do(&DeleteVolume{Name: "db-0", At: noon})
	if row := state.RemovedVolumes.Get(store.Snapshot(), "db-0@a"); row == nil || !slices.Equal(row.Nodes, []string{"n4"}) {
		t.Errorf("to delete: %+v", row)
	}
}

// The other instances of a database keep running while one gets an empty volume in place of a lost one.
func TestLocalVolumeOfARemovedNodeIsReplaced(t *testing.T) {
	for level, want := range map[int]bool{levelLostLocal - 1: false, levelLostLocal: true} {
		store, do := ofMasters(t, level)
		spec := model.AppSpec{ID: "/test/db", Instances: 1, Explicit: true, Volumes: []model.VolumeMount{{Name: "db-{instance}", Path: "/data", Local: true}}}
		do(&PutEnvironment{Environment: model.Environment{Name: "test"}})
		do(&CreateRelease{Release: model.Release{App: "/test/db", Spec: spec, CreatedAt: noon}, Instances: 1, Deployment: model.Deployment{ID: "d"}})
		do(&CreateTasks{Tasks: []model.Task{{ID: "db.a", App: "/test/db", Release: 1}, {ID: "db.b", App: "/test/db", Release: 1}}})
		do(&Place{Placements: []model.Placement{{Task: "db.a", Node: "n4", At: noon}}})
		do(&Observe{Node: "n4", Statuses: []model.TaskStatus{{Task: "db.a", State: model.TaskKilled, Seq: 1}}})
		do(&SetNodeStatus{Node: "n4", Status: model.NodeDown, At: noon})
		if do(&DeleteVolume{Name: "db-0", At: noon}).Err == nil {
			t.Error("it was removed while its node may return")
		}
		if err := CheckUnmounted(store.Snapshot(), "db-0"); err == nil || !strings.HasSuffix(err.Fix, "appliance nodes rm n4") {
			t.Errorf("the advice: %+v", err)
		}
		if err := do(&RemoveNode{Node: "n4", At: noon}).Err; err != nil {
			t.Fatal(err)
		}
		err := do(&DeleteVolume{Name: "db-0", At: noon}).Err
		do(&RegisterNode{Node: model.Node{ID: "n5", Name: "n5", Role: model.RoleAgent, Status: model.NodeReady, Level: level}, At: noon})
		do(&Place{Placements: []model.Placement{{Task: "db.b", Node: "n5", At: noon}}})
		if v := state.Volumes.Get(store.Snapshot(), "db-0"); (v != nil && v.Local && v.Primary == "n5") != want {
			t.Errorf("at level %d: %+v, %v", level, v, err)
		}
	}
}

// One member of a database begins anew, as after damage to its data.
func TestLocalVolumeOfADrainedNodeIsReplaced(t *testing.T) {
	for level, want := range map[int]bool{levelDrainedLocal - 1: false, levelDrainedLocal: true} {
		store, do := ofMasters(t, level)
		spec := model.AppSpec{ID: "/test/db", Instances: 2, Explicit: true, Volumes: []model.VolumeMount{{Name: "db-{instance}", Path: "/data", Local: true}}}
		do(&PutEnvironment{Environment: model.Environment{Name: "test"}})
		do(&CreateRelease{Release: model.Release{App: "/test/db", Spec: spec, CreatedAt: noon}, Instances: 2, Deployment: model.Deployment{ID: "d"}})
		do(&CreateTasks{Tasks: []model.Task{{ID: "db.a", App: "/test/db", Release: 1}, {ID: "db.b", App: "/test/db", Release: 1}}})
		do(&Place{Placements: []model.Placement{{Task: "db.a", Node: "n4", At: noon}}})
		if err := CheckUnmounted(store.Snapshot(), "db-0"); err == nil || strings.Contains(err.Fix, "appliance drain n4") != want {
			t.Errorf("the advice at level %d: %+v", level, err)
		}
		do(&SetNodeDrain{Node: "n4", Drain: true, At: noon})
		if do(&DeleteVolume{Name: "db-0", At: noon}).Err == nil {
			t.Error("it was removed while its task runs")
		}
		do(&Observe{Node: "n4", Statuses: []model.TaskStatus{{Task: "db.a", State: model.TaskKilled, Seq: 1}}})
		if err := do(&DeleteVolume{Name: "db-0", At: noon}).Err; (err == nil) != want {
			t.Errorf("at level %d: %v", level, err)
		}
	}
}

// Both volumes have the same epoch. The move would call a copy complete that the next one does not have.
func TestLateCommandsSpareTheNextVolumeOfTheirName(t *testing.T) {
	for _, level := range []int{levelExpectedIdentity - 1, levelExpectedIdentity, levelResizeIdentity - 1, levelResizeIdentity} {
		store, do := ofMasters(t, level)
		volume := func() *model.Volume { return state.Volumes.Get(store.Snapshot(), "data") }
		commands := func() []Command {
			s, v := store.Snapshot(), volume()
			return []Command{NewResizeVolume(s, v, 1<<20, noon), NewMoveVolume(s, v), NewDeleteVolume(s, v, noon)}
		}
		do(&PutVolume{Volume: model.Volume{Name: "data", ID: "one", Primary: "n1", InSync: []string{"n1", "n2"}}})
		late := commands()
		for _, c := range commands() {
			if res := do(c); res.Err != nil || Level(c) > level {
				t.Errorf("%T of level %d, in a cluster of level %d: %v", c, Level(c), level, res.Err)
			}
		}
		if level < levelExpectedIdentity {
			continue
		}
		if level < levelResizeIdentity {
			late = late[1:]
		}
		do(&PutVolume{Volume: model.Volume{Name: "data", ID: "two", Primary: "n1", InSync: []string{"n1"}}})
		next := volume()
		for _, c := range late {
			if res := do(c); res.Err == nil || res.Err.Code != model.CodeConflict || volume() != next {
				t.Errorf("%T: %v; the state has %+v", c, res.Err, volume())
			}
		}
	}
}

// Each of these commands was right for the state that its proposer had seen. n3 has no copy of the volume, but has images.
func TestMasterDoesNotLeaveWithTheOnlyCopy(t *testing.T) {
	leave := func(node string) Command {
		return &SetNodeStatus{Node: node, Status: model.NodeLeft, At: noon, SpareAmong: 3}
	}
	hand := &MoveVolume{Name: "data", Epoch: 1, Primary: "n2", InSync: []string{"n2"}, Handed: true}
	drop := &MoveVolume{Name: "data", Epoch: 1, Primary: "n1", InSync: []string{"n1"}}
	for _, pair := range [][]Command{{leave("n2"), leave("n1")}, {leave("n2"), leave("n3")}, {leave("n2"), hand}, {leave("n1"), drop}} {
		for range 2 {
			_, do := ofMasters(t, levelSpareMasters)
			do(&PutVolume{Volume: model.Volume{Name: "data", Primary: "n1", InSync: []string{"n1", "n2"}}})
			if first, second := do(pair[0]), do(pair[1]); first.Err != nil || second.Err == nil {
				t.Errorf("%+v: %v; then %+v: %v", pair[0], first.Err, pair[1], second.Err)
			}
			slices.Reverse(pair)
		}
	}
}
