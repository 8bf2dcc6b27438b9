package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/node/backup/restic"
	"appliance/node/backup/restic/restictest"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/state"
)

// A cluster is lost with all its machines. The place of the backups and their password are enough for another one.
func TestRestoreIntoAnEmptyCluster(t *testing.T) {
	for name, repository := range map[string]func(t testing.TB) string{
		"directory": func(t testing.TB) string { return t.TempDir() },
		"SSH":       func(t testing.TB) string { return restictest.SSH(t) },
		"S3":        restictest.S3,
	} {
		t.Run(name, func(t *testing.T) {
			testRestoreIntoAnEmptyCluster(t, Place{Repository: repository(t), Password: "correct horse", S3: &restic.S3Keys{ID: restictest.S3ID, Secret: restictest.S3Secret}})
		})
	}
}

func testRestoreIntoAnEmptyCluster(t *testing.T, at Place) {
	lost := newMaster(t, "lost")
	lost.volume(t, "shop", "first")
	lost.secret(t, "pw", "hunter2")
	layers := lost.image(t, "web", "layer")
	lost.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "colour", Value: []byte("blue")}}})
	first, err := lost.Create(t.Context(), at, 0, quiet)
	if err != nil || len(first.Missing) > 0 || first.Cluster != "lost" {
		t.Fatalf("%+v %v", first, err)
	}
	lost.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "colour", Value: []byte("red")}}})
	lost.volume(t, "wiki", "second")
	if _, err := lost.Create(t.Context(), at, 0, quiet); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		id, colour string
		volumes    []string
	}{{first.ID, "blue", []string{"shop"}}, {"", "red", []string{"shop", "wiki"}}} {
		next := newMaster(t, "next")
		out, err := next.Restore(t.Context(), at, Selection{ID: c.id}, quiet)
		if err != nil || !slices.Equal(out.Volumes, c.volumes) || len(out.Empty) > 0 {
			t.Fatalf("%+v %v", out, err)
		}
		snap := next.Cluster.Store.Snapshot()
		if kv := state.KVs.Get(snap, "colour"); kv == nil || string(kv.Value) != c.colour {
			t.Errorf("the state is %+v", kv)
		}
		if got := next.content(t, "shop"); got != "first" {
			t.Errorf("the volume has %q", got)
		}
		if v := state.Volumes.Get(snap, "shop"); v.Env != "test" || v.MaxBytes != 1<<30 {
			t.Errorf("the volume has lost its settings: %+v", v)
		}
		secret := state.Secrets.Get(snap, "pw")
		value, err := next.secrets.Open(secret)
		if err != nil || string(value) != "hunter2" {
			t.Errorf("the secret is %q, %v", value, err)
		}
		if own, _ := lost.secrets.SealKeys(snap); len(own) > 0 {
			t.Error("the secret still has the key of the lost cluster")
		}
		for _, d := range layers {
			if _, err := next.Received.Stat(d); err != nil {
				t.Error(err)
			}
		}
		if _, err := next.Restore(t.Context(), at, Selection{ID: c.id}, quiet); model.CodeOf(err) != model.CodeConflict {
			t.Errorf("into a cluster that is not empty: %v", err)
		}
	}
}

// The data that a migration has changed comes back, so it must not run again. That of a local volume does not.
func TestRestoreRunsNothingAgainThatRunsOnce(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	lost, next := newMaster(t, "lost"), newMaster(t, "next")
	const node = "agent"
	lost.Must(&command.RegisterNode{Node: model.Node{ID: node, Name: node, Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}},
		&command.CreateRelease{Release: model.Release{App: "/test/seed", Spec: model.AppSpec{Once: true}}, Instances: 2, Deployment: model.Deployment{ID: "d"}},
		&command.CreateRelease{Release: model.Release{App: "/test/fill", Spec: model.AppSpec{Once: true, Volumes: []model.VolumeMount{{Name: "disk", Path: "/d", Local: true}}}},
			Instances: 1, Deployment: model.Deployment{ID: "e"}},
		&command.CreateTasks{Tasks: []model.Task{{ID: "filled", App: "/test/fill", Release: 1}, {ID: "ran", App: "/test/seed", Release: 1}, {ID: "runs", App: "/test/seed", Release: 1, Instance: 1}}},
		&command.Place{Placements: []model.Placement{{Task: "filled", Node: node}, {Task: "ran", Node: node}, {Task: "runs", Node: node}}},
		&command.Observe{Node: node, Statuses: []model.TaskStatus{{Task: "ran", State: model.TaskFinished, Seq: 1}, {Task: "filled", State: model.TaskFinished, Seq: 2}}})
	lost.create(t, at, 0)
	if out, err := next.Restore(t.Context(), at, Selection{}, quiet); err != nil || !slices.Equal(out.Ran, []string{"/test/seed"}) || !slices.Equal(out.Empty, []string{"disk"}) {
		t.Fatalf("%+v %v", out, err)
	}
	snap := next.Cluster.Store.Snapshot()
	if ran := state.Tasks.Get(snap, "ran"); ran == nil || !state.HasRunOnce(snap, ran) || state.Tasks.Count(snap) != 1 {
		t.Errorf("%d tasks; that which has run is %+v", state.Tasks.Count(snap), ran)
	}
}

// The log of a new cluster is short, and days may have passed. Rollbacks, routes and projects depend on what was created first.
func TestRestoreKeepsHistoryAndDeadlines(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	lost, next := newMaster(t, "lost"), newMaster(t, "next")
	began := time.Now().Add(-72 * time.Hour)
	var apps, history []string
	deploy := func(app, id string) {
		lost.Must(&command.CreateRelease{Release: model.Release{App: app}, Instances: 1,
			Deployment: model.Deployment{ID: id, Kind: "deploy", StartedAt: began, Deadline: began.Add(time.Hour)}})
	}
	for i := 99; i > 30; i-- { // against the order of their names
		apps = append(apps, fmt.Sprint("/test/app", i))
		deploy(apps[len(apps)-1], fmt.Sprint("first", i))
		lost.Must(&command.EndDeployment{ID: fmt.Sprint("first", i), State: model.DeploymentSucceeded, At: began})
	}
	history = append(history, "first99")
	for _, id := range []string{"c", "b", "a"} {
		history = append(history, id)
		if deploy(apps[0], id); id != "a" {
			lost.Must(&command.EndDeployment{ID: id, State: model.DeploymentSucceeded, At: began})
		}
	}
	lost.create(t, at, 0)
	if _, err := next.Restore(t.Context(), at, Selection{}, quiet); err != nil {
		t.Fatal(err)
	}
	next.Deploy(model.AppSpec{ID: "/test/app00", Instances: 1})
	apps = append(apps, "/test/app00")

	snap := next.Cluster.Store.Snapshot()
	for i, id := range apps[1:] {
		if a, before := state.Apps.Get(snap, id), state.Apps.Get(snap, apps[i]); a.CreateIndex <= before.CreateIndex || before.FailuresIndex > a.ModifyIndex {
			t.Fatalf("%+v follows %+v", a, before)
		}
	}
	for i, id := range history[1:] {
		if d, before := state.Deployments.Get(snap, id), state.Deployments.Get(snap, history[i]); d.CreateIndex <= before.CreateIndex || !before.StartedAt.Equal(began) {
			t.Errorf("%+v follows %+v", d, before)
		}
	}
	if d := state.Deployments.Get(snap, "a"); d.State != model.DeploymentRunning || d.Deadline.Before(time.Now()) || d.Deadline.Sub(d.StartedAt) != time.Hour {
		t.Errorf("the one that was running is %+v", d)
	}
}

// The timer was on a lost machine, and the doctor would warn only after a week.
func TestRestoreSaysThatTheScheduleIsGone(t *testing.T) {
	for _, every := range []time.Duration{0, time.Hour} {
		at, lost := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "lost")
		lost.Must(&command.ExpectBackups{Every: model.Duration(every)})
		lost.create(t, at, 0)
		if out, err := newMaster(t, "next").Restore(t.Context(), at, Selection{}, quiet); err != nil || out.Unscheduled != (every > 0) {
			t.Errorf("every %s: %+v %v", every, out, err)
		}
	}
}

// An app has deleted its data, in a cluster that is in use.
func TestRestoreOneVolume(t *testing.T) {
	link := filepath.Join(t.TempDir(), "backup")
	if err := os.Symlink(t.TempDir(), link); err != nil {
		t.Fatal(err)
	}
	at, m := Place{Repository: link, Password: "correct horse"}, newMaster(t, "m")
	m.volume(t, "shop", "then")
	m.create(t, at, 0)
	m.Must(&command.DeleteVolume{Name: "shop", At: time.Now()})
	m.volume(t, "shop", "now")
	if _, err := m.Restore(t.Context(), at, Selection{}, quiet); err == nil || !strings.Contains(err.Error(), "--volume") {
		t.Errorf("all of it: %v", err)
	}
	if _, err := m.Restore(t.Context(), at, Selection{Volume: "shops"}, quiet); model.CodeOf(err) != model.CodeNotFound {
		t.Errorf("another name: %v", err)
	}
	out, err := m.Restore(t.Context(), at, Selection{Volume: "shop"}, quiet)
	if err != nil || len(out.Volumes) != 1 {
		t.Fatalf("%+v %v", out, err)
	}
	made := state.Volumes.Get(m.Cluster.Store.Snapshot(), out.Volumes[0])
	if m.content(t, made.Name) != "then" || m.content(t, "shop") != "now" || made.Env != "test" || made.MaxBytes != 1<<30 {
		t.Errorf("%+v", made)
	}
	if _, err := m.Restore(t.Context(), at, Selection{Volume: "shop"}, quiet); model.CodeOf(err) != model.CodeConflict {
		t.Errorf("again: %v", err)
	}
}

func TestVolumeComesFromTheNewestBackupThatHasIt(t *testing.T) {
	at, m := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "m")
	for _, name := range []string{"shop", "away", "removed"} {
		m.volume(t, name, name)
	}
	first := m.create(t, at, 0)
	m.Must(&command.DeleteVolume{Name: "removed"}, &command.DeleteVolume{Name: "away"}, &command.PutVolume{Volume: model.Volume{Name: "away", Primary: "gone"}})
	last := m.create(t, at, 0)
	if _, err := m.Restore(t.Context(), at, Selection{ID: last, Volume: "away"}, quiet); model.CodeOf(err) != model.CodeNotFound {
		t.Errorf("from a named backup without it: %v", err)
	}
	for name, want := range map[string]string{"shop": last, "away": first, "removed": first} {
		said := ""
		out, err := m.Restore(t.Context(), at, Selection{Volume: name}, func(s string) { said += s })
		if err != nil || out.ID != want || m.content(t, out.Volumes[0]) != name {
			t.Errorf("%s: %+v %v", name, out, err)
		}
		if strings.Contains(said, "later ones do not") != (want == first) || strings.Contains(said, "lacks volumes/away") != (want == last) {
			t.Errorf("%s: it says %q", name, said)
		}
	}
}

// unanswered carries commands out, but the answer to the last one of a restore is lost.
type unanswered struct{ command.Proposer }

func (u unanswered) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	res, err := u.Proposer.Propose(ctx, c)
	if _, last := c.(*command.Batch); last && err == nil {
		return command.Result{}, errors.New("the answer is lost")
	}
	return res, err
}

func TestRestoreWithoutAnAnswerKeepsTheVolumes(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	lost, next := newMaster(t, "lost"), newMaster(t, "next")
	lost.volume(t, "shop", "first")
	if _, err := lost.Create(t.Context(), at, 0, quiet); err != nil {
		t.Fatal(err)
	}
	next.Proposer = unanswered{next.Proposer}
	if _, err := next.Restore(t.Context(), at, Selection{}, quiet); err == nil {
		t.Error("no error without an answer")
	}
	if got := next.content(t, "shop"); got != "first" {
		t.Errorf("the volume has %q", got)
	}
}

type proposeFunc func(context.Context, command.Command) (command.Result, error)

func (f proposeFunc) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	return f(ctx, c)
}

// If the first answer is lost and was long, a retry gets an error in its place. That is no refusal.
func TestRestoreWithATrimmedAnswerKeepsTheVolumes(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	lost, next := newMaster(t, "lost"), newMaster(t, "next")
	const count = 20
	for i := range count {
		lost.volume(t, fmt.Sprint("shop", i), "first")
	}
	lost.create(t, at, 0)
	next.Proposer = proposeFunc(func(ctx context.Context, c command.Command) (command.Result, error) {
		res, err := next.Cluster.Propose(ctx, c)
		if brief, ok := res.Trim().(command.Result); ok {
			res = brief
		}
		return res, err
	})
	if _, err := next.Restore(t.Context(), at, Selection{}, quiet); err == nil || !strings.Contains(err.Error(), "took effect") {
		t.Errorf("the error is %v", err)
	}
	if got := state.Volumes.Count(next.Cluster.Store.Snapshot()); got != count {
		t.Fatalf("%d of %d volumes are left", got, count)
	}
	if got := next.content(t, "shop0"); got != "first" {
		t.Errorf("the volume has %q", got)
	}
}

// All backups share the parts of an image, so no other one helps.
func TestDamagedImageDoesNotPreventARestore(t *testing.T) {
	for name, damage := range map[string]func(repo *restic.Repository, files map[string]restic.File, layer string) error{
		"in the repository": func(repo *restic.Repository, files map[string]restic.File, layer string) error {
			files[layer] = restic.File{Size: 5, Pieces: []restic.ID{{1}}}
			return nil
		},
		"before it was copied": func(repo *restic.Repository, files map[string]restic.File, layer string) (err error) {
			files[layer], err = repo.Write(t.Context(), strings.NewReader("lazer"))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, at := t.Context(), Place{Repository: t.TempDir(), Password: "correct horse"}
			lost, next := newMaster(t, "lost"), newMaster(t, "next")
			lost.volume(t, "shop", "text")
			layer, other := imageDir+string(lost.image(t, "web", "layer")[0]), lost.image(t, "db", "intact")[0]
			lost.create(t, at, 0)
			id := changed(t, at, func(repo *restic.Repository, files map[string]restic.File) error { return damage(repo, files, layer) })
			if _, err := next.Restore(ctx, at, Selection{}, quiet); err == nil || !strings.Contains(err.Error(), at.Repository+" "+id) {
				t.Errorf("without an id: %v", err)
			}
			out, err := next.Restore(ctx, at, Selection{ID: id}, quiet)
			if err != nil || !slices.Equal(out.Damaged, []string{layer}) {
				t.Fatalf("%+v %v", out, err)
			}
			if _, err := next.Received.Stat(other); err != nil || next.content(t, "shop") != "text" {
				t.Errorf("the rest is not restored: %v", err)
			}
		})
	}
}

// Only the master that restores has the keys of the backup, and it may not be the leader. The restore cannot be repeated.
func TestRestoreThatEndsAtItsEntryLeavesNoForeignKey(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	lost := newMaster(t, "lost")
	lost.secret(t, "pw", "hunter2")
	lost.create(t, at, 0)
	for _, answered := range []bool{true, false} {
		next := newMaster(t, "next")
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		next.Proposer = proposeFunc(func(ctx context.Context, c command.Command) (command.Result, error) {
			if _, last := c.(*command.Batch); last {
				defer interrupt()
			}
			return next.Cluster.Propose(ctx, c)
		})
		if !answered {
			next.Proposer = unanswered{next.Proposer}
		}
		_, err := next.Restore(ctx, at, Selection{}, quiet)
		snap := next.Cluster.Store.Snapshot()
		if foreign, _ := lost.secrets.SealKeys(snap); len(foreign) > 0 || state.Secrets.Get(snap, "pw") == nil {
			t.Errorf("answered %v: other masters cannot read the secret: %v", answered, err)
		}
		if _, err := next.Restore(t.Context(), at, Selection{}, quiet); err == nil || !strings.Contains(err.Error(), "interrupted") {
			t.Errorf("answered %v: who repeats it is sent to another machine: %v", answered, err)
		}
	}
}

// It may be older than all others, and a cluster can be filled only once.
func TestBackupFromTheFutureIsRestoredOnlyByName(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	lost, next := newMaster(t, "lost"), newMaster(t, "next")
	lost.volume(t, "shop", "text")
	lost.create(t, at, 0)
	_, ahead := fromTheFuture(t, at)
	lost.create(t, at, 0)
	if out, err := next.Restore(t.Context(), at, Selection{}, quiet); model.CodeOf(err) != model.CodeConflict || !strings.Contains(err.Error(), ahead.ID) {
		t.Fatalf("the cluster: %+v %v", out, err)
	}
	if out, err := lost.Restore(t.Context(), at, Selection{Volume: "shop"}, quiet); model.CodeOf(err) != model.CodeConflict {
		t.Errorf("a volume: %+v %v", out, err)
	}
	if _, err := next.Restore(t.Context(), at, Selection{ID: ahead.ID}, quiet); err != nil {
		t.Error(err)
	}
}

func TestRestoreFromAReadOnlyDisk(t *testing.T) {
	at := Place{Repository: needs.Disk(t, "8m"), Password: "correct horse"}
	m, next := newMaster(t, "m"), newMaster(t, "next")
	m.volume(t, "shop", "text")
	m.create(t, at, 0)
	if err := syscall.Mount("", at.Repository, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	if _, err := next.Restore(t.Context(), at, Selection{}, quiet); err != nil || next.content(t, "shop") != "text" {
		t.Error(err)
	}
}

func TestRestoreThatIsRefusedAtItsEndLeavesNoVolume(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	lost, next := newMaster(t, "lost"), newMaster(t, "next")
	lost.volume(t, "shop", "first")
	lost.create(t, at, 0)
	_, err := next.Restore(t.Context(), at, Selection{}, func(doing string) {
		if strings.HasPrefix(doing, "restoring the state") {
			next.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "meanwhile"}}})
		}
	})
	if v := state.Volumes.Get(next.Cluster.Store.Snapshot(), "shop"); err == nil || v != nil {
		t.Errorf("%v, with the volume %+v", err, v)
	}
}

// A master that leaves deletes its data. Its entry is refused only for the volumes that the state has by then.
func TestRestoreFailsOnAMasterThatHasLeft(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	lost := newMaster(t, "lost")
	lost.volume(t, "shop", "first")
	lost.create(t, at, 0)
	for _, early := range []bool{true, false} {
		next := newMaster(t, "next")
		leave := func() { next.Must(&command.SetNodeStatus{Node: next.Service.Node, Status: model.NodeLeft}) }
		next.Proposer = proposeFunc(func(ctx context.Context, c command.Command) (command.Result, error) {
			if _, last := c.(*command.Batch); last {
				leave()
			}
			return next.Cluster.Propose(ctx, c)
		})
		_, err := next.Restore(t.Context(), at, Selection{}, func(doing string) {
			if early && doing == "restoring volume shop" {
				leave()
			}
		})
		if empty := command.CheckEmpty(next.Cluster.Store.Snapshot()) == nil; model.CodeOf(err) != model.CodeConflict || empty != early {
			t.Errorf("early %t: %v; the cluster is empty: %t", early, err, empty)
		}
	}
}

// Only another restore would delete the pieces of the state.
func TestRestoreThatFailsLeavesNoStagedState(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	newMaster(t, "lost").create(t, at, 0)
	for _, refused := range []bool{true, false} {
		next := newMaster(t, "next")
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		next.Proposer = proposeFunc(func(ctx context.Context, c command.Command) (command.Result, error) {
			res, err := next.Cluster.Propose(ctx, c)
			switch _, staged := c.(*command.StageRestore); {
			case staged && refused:
				next.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "meanwhile"}}})
			case staged:
				interrupt()
				return command.Result{}, ctx.Err()
			}
			return res, err
		})
		_, err := next.Restore(ctx, at, Selection{}, quiet)
		if left := state.Staged.Count(next.Cluster.Store.Snapshot()); err == nil || left > 0 {
			t.Errorf("refused %v: %d pieces are left after %v", refused, left, err)
		}
	}
}

// changed stores the first backup again as the newest, with other files, and returns its id.
func changed(t *testing.T, at Place, change func(*restic.Repository, map[string]restic.File) error) string {
	ctx := t.Context()
	repo, err := at.open(ctx, quiet)
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	all, _ := repo.Snapshots(ctx)
	files, err := repo.Files(ctx, all[0])
	if err := errors.Join(err, change(repo, files)); err != nil {
		t.Fatal(err)
	}
	all[0].Time = time.Now()
	made, err := repo.Prepare(ctx, all[0], files)
	if err == nil {
		made, err = repo.Commit(ctx, made)
	}
	if err != nil {
		t.Fatal(err)
	}
	return describe(made).ID
}

// All backups share the data of a volume that has not changed, and the keys. No other backup helps then.
func TestDamagedVolumeOrKeyDoesNotPreventARestore(t *testing.T) {
	ctx, at := t.Context(), Place{Repository: t.TempDir(), Password: "correct horse"}
	lost, next := newMaster(t, "lost"), newMaster(t, "next")
	for _, name := range []string{"blog", "shop", "wiki"} {
		lost.volume(t, name, "text")
	}
	lost.secret(t, "pw", "hunter2")
	lost.create(t, at, 0)
	id := changed(t, at, func(_ *restic.Repository, files map[string]restic.File) error {
		for name := range files {
			if IsKey(name) || strings.Contains(name, "shop") || strings.Contains(name, "wiki") {
				files[name] = restic.File{Size: 5, Pieces: []restic.ID{{1}}}
			}
		}
		return nil
	})
	for _, c := range []struct {
		id      string
		without []string
		advice  string
	}{
		{"", nil, at.Repository + " " + id},
		{id, nil, id + " --without shop"},
		{id, []string{"shop"}, id + " --without shop,wiki"},
		{id, []string{"shop", "wiki", "typo"}, "no volume typo"},
	} {
		if _, err := next.Restore(ctx, at, Selection{ID: c.id, Without: c.without}, quiet); err == nil || !strings.Contains(err.Error(), c.advice) {
			t.Fatalf("%+v: %v", c, err)
		}
	}
	out, err := next.Restore(ctx, at, Selection{ID: id, Without: []string{"shop", "wiki"}}, quiet)
	if err != nil || !slices.Equal(out.Empty, []string{"shop", "wiki"}) || len(out.Damaged) != 1 || !IsKey(out.Damaged[0]) {
		t.Fatalf("%+v %v", out, err)
	}
	if next.content(t, "blog") != "text" || next.content(t, "shop") != "" || state.Secrets.Get(next.Store.Snapshot(), "pw") == nil {
		t.Error("the rest is not restored")
	}
}

// The instances of a database that copies its own data would all get the disk of the first machine.
func TestRestoreNamesLocalVolumesThatWillShareADisk(t *testing.T) {
	at, lost := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "lost")
	names := []string{"db-0", "db-1"}
	for _, name := range names {
		lost.Must(&command.PutVolume{Volume: model.Volume{Name: name, Local: true, Primary: "of-" + name}})
	}
	lost.create(t, at, 0)
	for agents, want := range [][]string{names, names, nil} {
		next := newMaster(t, "next")
		for i := range agents {
			next.Must(&command.RegisterNode{Node: model.Node{ID: fmt.Sprint("n", i), Name: fmt.Sprint("ms", i), Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
		}
		if out, err := next.Restore(t.Context(), at, Selection{}, quiet); err != nil || !slices.Equal(out.Spread, want) {
			t.Errorf("with %d agents: %+v %v", agents, out, err)
		}
	}
}

func TestRestoreOfAppsWithDataOutsideOfVolumes(t *testing.T) {
	at, lost, next := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "lost"), newMaster(t, "next")
	lost.Deploy(model.AppSpec{ID: "/test/db", Instances: 2, Volumes: []model.VolumeMount{{NFS: "files:/db", Path: "/data"}}})
	lost.Deploy(model.AppSpec{ID: "/test/web", Instances: 1, Constraints: []model.Constraint{model.Pin("old")}, Volumes: []model.VolumeMount{
		{NFS: "files:/photos", Path: "/a", ReadOnly: true}, {HostPath: "/srv/pages", Path: "/b", ReadOnly: true}, {HostPath: "/etc/localtime", Path: "/c"}}})
	lost.create(t, at, 0)
	next.Must(&command.PutIssuer{Issuer: model.LetsEncrypt()})
	out, err := next.Restore(t.Context(), at, Selection{}, quiet)
	if got := fmt.Sprint(out.NotStarted, out.Directories, out.Pinned, out.Issuers); err != nil || got != "map[/test/db:2] map[/test/web:[/srv/pages]] map[/test/web:old] [letsencrypt]" {
		t.Fatal(got, err)
	}
	for app, want := range map[string]int{"/test/db": 0, "/test/web": 1} {
		if got := state.Apps.Get(next.Store.Snapshot(), app).Instances; got != want {
			t.Errorf("%s has %d instances", app, got)
		}
	}
}
