package command

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"appliance/raft/archive"
	"appliance/raft/model"
	"appliance/raft/state"
)

// founded returns a cluster with an app that has tasks.
func founded(t testing.TB) (*state.Store, func(Command) Result) {
	t.Helper()
	store := state.New()
	m := NewMachine(store)
	index := uint64(0)
	do := func(c Command) Result { index++; return apply(t, m, index, c) }
	do(&InitCluster{Cluster: model.Cluster{ID: "c", Name: "house"}, Environments: []model.Environment{{Name: "test"}}})
	do(node("n1", 4))
	do(&CreateRelease{Release: model.Release{App: "/test/web"}, Instances: 1, Deployment: model.Deployment{ID: "d"}})
	do(&CreateTasks{Tasks: []model.Task{{ID: "t1", App: "/test/web"}, {ID: "t2", App: "/test/web"}}})
	do(&KVTxn{Ops: []KVOp{{Verb: "set", Key: "a", Value: []byte("old")}, {Verb: "set", Key: "b", Value: []byte("gone")}}})
	return store, do
}

func save(t testing.TB, s *state.Store) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := archive.Write(&b, s.Snapshot(), archive.Header{Time: noon}); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func stage(do func(Command) Result, id string, file []byte, size int) {
	for n := 0; len(file) > 0; n++ {
		part := file[:min(size, len(file))]
		file = file[len(part):]
		do(&StageRestore{ID: id, N: n, Data: part})
	}
}

// The timer and the repository are outside of the state: a restore does not change them.
func TestRestoreKeepsWhatIsKnownOfBackups(t *testing.T) {
	store, do := founded(t)
	do(&RaiseLevel{Level: Speaks, Nodes: []NodeLevel{{Node: "n1", Level: Speaks}}, At: noon})
	file := save(t, store)
	do(&ExpectBackups{Every: model.Duration(time.Hour)})
	do(&RecordBackup{At: noon})
	stage(do, "r1", file, 1000)
	res := do(&EndRestore{ID: "r1", Commit: true, At: noon})
	if c := state.Clusters.Get(store.Snapshot(), "c"); res.Err != nil || !c.BackedUp.Equal(noon) || c.BackupEvery.D() != time.Hour {
		t.Errorf("%+v, %v", c, res.Err)
	}
}

// The reason for a restore is often what somebody has done with a token that is revoked now.
func TestRestoreKeepsAPITokens(t *testing.T) {
	for level, want := range map[int]string{levelTokensStay - 1: "revoked", levelTokensStay: "new"} {
		store, do := founded(t)
		do(&RaiseLevel{Level: level, Nodes: []NodeLevel{{Node: "n1", Level: level}}, At: noon})
		do(&PutAPIToken{Token: model.APIToken{ID: "revoked"}})
		file := save(t, store)
		do(&DeleteAPIToken{ID: "revoked", At: noon})
		do(&PutAPIToken{Token: model.APIToken{ID: "new"}})
		stage(do, "r1", file, 1000)
		res := do(&EndRestore{ID: "r1", Commit: true, At: noon})
		if tokens := collect(state.APITokens.All(store.Snapshot())); res.Err != nil || len(tokens) != 1 || tokens[0].ID != want {
			t.Errorf("level %d: %+v, %v", level, tokens, res.Err)
		}
	}
}

func TestRestoreReplacesTheState(t *testing.T) {
	store, do := founded(t)
	file := save(t, store)
	do(&KVTxn{Ops: []KVOp{{Verb: "set", Key: "a", Value: []byte("new")}, {Verb: "delete", Key: "b"}, {Verb: "set", Key: "c"}}})
	do(&StopTasks{Tasks: []string{"t2"}, At: noon})
	do(&CreateTasks{Tasks: []model.Task{{ID: "t3", App: "/test/web"}}})
	do(&RegisterNode{Node: model.Node{ID: "n2", Name: "n2"}})
	do(audited(&PutEnvironment{Environment: model.Environment{Name: "late"}}))
	before := store.Snapshot()
	woken := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		woken <- before.Wait(ctx, state.KVs.Name)
	}()
	stage(do, "r1", file, 100)
	res := do(audited(&EndRestore{ID: "r1", Commit: true, At: noon}))
	if res.Err != nil {
		t.Fatal(res.Err)
	}
	if err := <-woken; err != nil {
		t.Errorf("a watcher of the state before was not woken: %v", err)
	}
	s := store.Snapshot()
	for key, want := range map[string]string{"a": "old", "b": "gone"} {
		if row := state.KVs.Get(s, key); row == nil || string(row.Value) != want || row.ModifyIndex != res.Index {
			t.Errorf("%s is %+v", key, row)
		}
	}
	if row := state.KVs.Get(s, "a"); row.CreateIndex >= res.Index {
		t.Errorf("the CreateIndex of a row was lost: %+v", row)
	}
	for name, ok := range map[string]bool{
		"a key that was made since is gone":       state.KVs.Get(s, "c") == nil,
		"an environment that was made since too":  state.Environments.Get(s, "late") == nil,
		"a task that lives stays":                 state.Tasks.Get(s, "t1") != nil,
		"a task that has ended goes":              state.Tasks.Get(s, "t2") == nil,
		"a task that the file does not know goes": state.Tasks.Get(s, "t3") == nil,
		"a node that joined since stays":          state.Nodes.Get(s, "n2") != nil,
		"both audited changes stay on record":     state.Audit.Count(s) == 2,
		"the pieces are gone":                     state.Staged.Count(s) == 0,
		"history tells of it":                     state.Events.Last(s).Kind == "cluster",
		"the index continues":                     s.Index() == res.Index && s.TableIndex(state.KVs.Name) == res.Index,
		"the app is there":                        state.Apps.Get(s, "/test/web") != nil,
	} {
		if !ok {
			t.Errorf("not so: %s", name)
		}
	}
}

// A restore must not run migrations again: their databases are not restored with the state.
func TestRestoreRunsNothingTwiceThatRunsOnce(t *testing.T) {
	store, do := founded(t)
	do(&RaiseLevel{Level: 3, Nodes: []NodeLevel{{Node: "n1", Level: 3}}})
	seq := uint64(0)
	end := func(task string) {
		seq++
		do(&Place{Placements: []model.Placement{{Task: task, Node: "n1"}}})
		do(&Observe{Node: "n1", Statuses: []model.TaskStatus{{Task: task, State: model.TaskFinished, Seq: seq}}})
	}
	release := func(app string) {
		do(&CreateRelease{Release: model.Release{App: app, Spec: model.AppSpec{Once: true}}, Instances: 1, Deployment: model.Deployment{ID: app}})
	}
	for _, app := range []string{"before", "forgotten", "meanwhile", "again"} {
		release("/test/" + app)
		do(&CreateTasks{Tasks: []model.Task{{ID: app, App: "/test/" + app, Release: 1}}})
	}
	end("before")
	end("forgotten")
	end("again")
	file := save(t, store)
	end("meanwhile")
	do(&ForgetTasks{Tasks: []string{"forgotten"}})
	release("/test/again")
	do(&CreateTasks{Tasks: []model.Task{{ID: "again2", App: "/test/again", Release: 2}}})
	end("again2")
	stage(do, "r", file, ChunkSize)
	if res := do(&EndRestore{ID: "r", Commit: true, At: noon}); res.Err != nil {
		t.Fatal(res.Err)
	}
	for task, want := range map[string]bool{"before": true, "forgotten": true, "meanwhile": true, "again": true, "again2": false} {
		row := state.Tasks.Get(store.Snapshot(), task)
		if got := row != nil && row.Completed(); got != want {
			t.Errorf("the record of %s is there: %t, want %t", task, got, want)
		}
	}
}

// Voters and diverged nodes are those of the present cluster: old ones would be
// wrong until the next check.
func TestRestoreKeepsVotersAndDivergedNodes(t *testing.T) {
	store, do := founded(t)
	do(&SetAutopilot{Voters: []string{"n1"}, At: noon})
	do(&Checkpoint{At: noon, Diverged: []model.Divergence{{Node: "n1", Name: "n1"}}})
	file := save(t, store)
	do(&SetAutopilot{Voters: []string{"n2", "n3"}, At: noon})
	do(&Checkpoint{At: noon})
	stage(do, "r", file, ChunkSize)
	if res := do(&EndRestore{ID: "r", Commit: true, At: noon}); res.Err != nil {
		t.Fatal(res.Err)
	}
	if c := state.Clusters.Get(store.Snapshot(), "c"); !slices.Equal(c.Voters, []string{"n2", "n3"}) || c.Diverged != nil {
		t.Errorf("voters %v, diverged %v", c.Voters, c.Diverged)
	}
}

func TestRestoreRefusesDamagedFiles(t *testing.T) {
	store, do := founded(t)
	file := save(t, store)
	foreign := state.New()
	apply(t, NewMachine(foreign), 1, &InitCluster{Cluster: model.Cluster{ID: "other"}})
	cases := map[string][]byte{"foreign": save(t, foreign), "empty": nil, "short": file[:len(file)-1], "long": append(bytes.Clone(file), 0)}
	for i := 0; i < len(file); i += 1 + len(file)/50 {
		bad := bytes.Clone(file)
		bad[i] ^= 0x10
		cases["bit flipped at "+string(rune('0'+i%10))+"/"+time.Duration(i).String()] = bad
	}
	for name, bad := range cases {
		before := save(t, store)
		stage(do, "r", bad, ChunkSize)
		if res := do(&EndRestore{ID: "r", Commit: true, At: noon}); res.Err == nil {
			t.Fatalf("%s: accepted", name)
		}
		do(&EndRestore{ID: "r"})
		_, was, err := archive.Load(bytes.NewReader(before), int64(len(before)))
		if err != nil {
			t.Fatal(err)
		}
		if got, want := rows(t, store), rows(t, was); got != want {
			t.Fatalf("%s: the state has changed:\n%s\n%s", name, want, got)
		}
	}
}

// rows returns the snapshot of the state without its header, which has the indexes.
func rows(t testing.TB, s *state.Store) string {
	t.Helper()
	var b bytes.Buffer
	if err := s.Snapshot().Write(&b); err != nil {
		t.Fatal(err)
	}
	_, rest, _ := bytes.Cut(b.Bytes(), []byte("\n"))
	return string(rest)
}

func TestRestoreIsOneAtATime(t *testing.T) {
	store, do := founded(t)
	file := save(t, store)
	do(&StageRestore{ID: "a", N: 0, Data: file[:10]})
	do(&StageRestore{ID: "b", N: 0, Data: file[:10]})
	if res := do(&StageRestore{ID: "a", N: 1, Data: file[10:]}); model.CodeOf(res.Err) != model.CodeConflict {
		t.Errorf("got %v", res.Err)
	}
	for _, c := range []*StageRestore{{}, {ID: "x", N: -1}, {ID: "x", N: maxChunks}, {ID: "x", Data: make([]byte, ChunkSize+1)}} {
		if res := do(c); model.CodeOf(res.Err) != model.CodeInvalid {
			t.Errorf("%d: got %v", c.N, res.Err)
		}
	}
}

// A node that starts from a snapshot in the middle of a restore has the same
// state as the others after it.
func TestRestoreGoesOnAfterASnapshot(t *testing.T) {
	store, do := founded(t)
	file := save(t, store)
	do(&KVTxn{Ops: []KVOp{{Verb: "set", Key: "a", Value: []byte("new")}}})
	stage(do, "r", file, 200)
	var b bytes.Buffer
	if err := store.Snapshot().Write(&b); err != nil {
		t.Fatal(err)
	}
	other := state.New()
	if err := other.Restore(&b); err != nil {
		t.Fatal(err)
	}
	end := &EndRestore{ID: "r", Commit: true, At: noon}
	res := do(end)
	apply(t, NewMachine(other), res.Index, end)
	if rows(t, store) != rows(t, other) {
		t.Error("two nodes differ")
	}
}
