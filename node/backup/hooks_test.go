package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// copier records when volumes are copied.
type copier struct {
	Volumes
	did *[]string
}

func (c copier) Backup(ctx context.Context, v *model.Volume, w io.Writer) error {
	*c.did = append(*c.did, "copy "+v.Name)
	return c.Volumes.Backup(ctx, v, w)
}

// The volumes of an app are copied between its commands. One that fails makes the backup incomplete, but no more.
func TestHooks(t *testing.T) {
	m := newMaster(t, "m")
	for _, name := range []string{"alone", "db", "wiki"} {
		m.volume(t, name, name)
	}
	m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
	app := func(id, volume string, hooks model.BackupHooks) {
		m.Deploy(model.AppSpec{ID: id, Instances: 1, Explicit: true, Volumes: []model.VolumeMount{{Name: volume, Path: "/data"}}, Backup: &hooks})
	}
	app("/test/db", "db", model.BackupHooks{Before: []string{"dump"}, After: []string{"thaw"}})
	app("/test/web", "wiki", model.BackupHooks{Before: []string{"freeze"}, After: []string{"thaw"}})
	m.Run("db.1", "/test/db", "agent")
	m.Deploy(model.AppSpec{ID: "/test/migrate", Instances: 1, Explicit: true, Once: true, Backup: &model.BackupHooks{Before: []string{"dump"}}})

	var did []string
	fail, away := map[string]error{}, false
	m.Volumes = copier{m.Volumes, &did}
	m.Exec = func(ctx context.Context, task *model.Task, _ uint64, args []string, stderr io.Writer) (int, error) {
		if _, limited := ctx.Deadline(); !limited || ctx.Err() != nil {
			t.Errorf("%v runs without a time limit, or after it", args)
		}
		if away && args[0] == "thaw" {
			away = false
			return 0, model.Errorf(model.CodeUnavailable, "the node does not answer")
		}
		did = append(did, args[0]+" in "+task.App)
		if err := fail[args[0]]; err != nil {
			fmt.Fprint(stderr, err)
			return 1, nil
		}
		return 0, nil
	}
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	create := func(missing ...string) {
		t.Helper()
		did = nil
		b, err := m.Create(t.Context(), at, 0, quiet)
		if err != nil || !slices.Equal(b.Missing, missing) {
			t.Errorf("%v are missing, %v", b.Missing, err)
		}
		if want := []string{"dump in /test/db", "copy db", "thaw in /test/db", "copy alone", "copy wiki"}; !slices.Equal(did, want) {
			t.Errorf("%q, want %q", did, want)
		}
	}
	create("before:/test/web") // it has no running instance
	away = true
	create("before:/test/web")
	fail["dump"], fail["thaw"] = errors.New("disk full"), errors.New("no")
	create("before:/test/db", "after:/test/db", "before:/test/web")
}

func TestAppsThatShareAVolumeAreAllPrepared(t *testing.T) {
	m := newMaster(t, "m")
	for _, name := range []string{"one", "two", "own"} {
		m.volume(t, name, name)
	}
	m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
	for app, volumes := range map[string][]string{"a": {"one"}, "b": {"two"}, "c": {"own"}, "d": {"one", "two"}} {
		spec := model.AppSpec{ID: "/test/" + app, Instances: 1, Explicit: true, Backup: &model.BackupHooks{Before: []string{"+" + app}, After: []string{"-" + app}}}
		for _, v := range volumes {
			spec.Volumes = append(spec.Volumes, model.VolumeMount{Name: v, Path: "/" + v, Shared: true})
		}
		m.Deploy(spec)
		m.Run(app+".1", spec.ID, "agent")
	}
	var did []string
	m.Volumes = copier{m.Volumes, &did}
	var thawing sync.WaitGroup
	thawing.Add(3)
	m.Exec = func(_ context.Context, _ *model.Task, _ uint64, args []string, _ io.Writer) (int, error) {
		if slices.Contains([]string{"-a", "-b", "-d"}, args[0]) { // none of them waits for the end of another
			thawing.Done()
			if thawing.Wait(); args[0] != "-a" {
				return 0, nil
			}
		}
		did = append(did, args[0])
		return 0, nil
	}
	m.create(t, Place{Repository: t.TempDir(), Password: "correct horse"}, 0)
	if want := []string{"+a", "+d", "+b", "copy one", "copy two", "-a", "+c", "copy own", "-c"}; !slices.Equal(did, want) {
		t.Errorf("%q, want %q", did, want)
	}
}

func TestEachInstanceWithAVolumeIsPrepared(t *testing.T) {
	own, local, all := model.VolumeMount{Name: "db-{instance}", Path: "/own"}, model.VolumeMount{Name: "disk-{instance}", Path: "/disk", Local: true},
		model.VolumeMount{Name: "all", Path: "/all", Shared: true}
	for name, c := range map[string]struct {
		volumes      []model.VolumeMount
		did, missing string
	}{
		"own ones":       {[]model.VolumeMount{own}, "+0 copy db-0 - +5 copy db-5 - copy all", "before:/test/db#1"},
		"and a shared":   {[]model.VolumeMount{own, all}, "+0 +5 copy all copy db-0 copy db-5 - -", "before:/test/db#1"},
		"a shared alone": {[]model.VolumeMount{local, all}, "+0 copy all - copy db-0 copy db-5", ""},
	} {
		m := newMaster(t, "m")
		for _, name := range []string{"all", "db-0", "db-5"} {
			m.volume(t, name, name)
		}
		m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
		m.Deploy(model.AppSpec{ID: "/test/db", Instances: 3, Explicit: true, Volumes: c.volumes, Backup: freezing})
		m.Run("db.0", "/test/db", "agent")
		m.Must(&command.CreateTasks{Tasks: []model.Task{{ID: "db.5", App: "/test/db", Release: 1, Instance: 5}}})
		m.Run("db.5", "/test/db", "agent")
		var did []string
		var mu sync.Mutex
		m.Volumes = copier{m.Volumes, &did}
		m.Exec = func(_ context.Context, in *model.Task, _ uint64, args []string, _ io.Writer) (int, error) {
			mu.Lock()
			defer mu.Unlock()
			did = append(did, map[string]string{"freeze": fmt.Sprint("+", in.Instance), "thaw": "-"}[args[0]])
			return 0, nil
		}
		b, err := m.Create(t.Context(), Place{Repository: t.TempDir(), Password: "correct horse"}, 0, quiet)
		if err != nil || strings.Join(did, " ") != c.did || strings.Join(b.Missing, " ") != c.missing {
			t.Errorf("%s: %q without %q, want %q without %q; %v", name, did, b.Missing, c.did, c.missing, err)
		}
	}
}

// The second copy of a volume replaces the first one, so it must have what the first app prepares, too.
func TestAppThatStartsDuringABackup(t *testing.T) {
	for _, firstStops := range []bool{false, true} {
		m := newMaster(t, "m")
		m.volume(t, "both", "text")
		m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
		for _, app := range []string{"a", "b"} {
			m.Deploy(model.AppSpec{ID: "/test/" + app, Instances: 1, Explicit: true, Volumes: []model.VolumeMount{{Name: "both", Path: "/data", Shared: true}},
				Backup: &model.BackupHooks{Before: []string{"+" + app}}})
		}
		m.Run("a.1", "/test/a", "agent")
		var did []string
		m.Volumes = copier{m.Volumes, &did}
		m.Exec = func(_ context.Context, _ *model.Task, _ uint64, args []string, _ io.Writer) (int, error) {
			if did = append(did, args[0]); len(did) == 1 {
				if m.Run("b.1", "/test/b", "agent"); firstStops {
					m.Observe("a.1", model.TaskFinished, nil)
				}
			}
			return 0, nil
		}
		want, missing := []string{"+a", "copy both", "+b", "+a", "copy both"}, []string(nil)
		if firstStops {
			want, missing = slices.Delete(want, 3, 4), []string{"before:/test/a"}
		}
		b, err := m.Create(t.Context(), Place{Repository: t.TempDir(), Password: "correct horse"}, 0, quiet)
		if err != nil || !slices.Equal(did, want) || !slices.Equal(b.Missing, missing) {
			t.Errorf("%q without %q, want %q without %q; %v", did, b.Missing, want, missing, err)
		}
	}
}

func TestAppThatIsScaledUpDuringABackup(t *testing.T) {
	for volume, want := range map[string]string{
		"a":   "+a, copy a, +b, copy b, copy own", // that is copied already
		"b":   "+a, copy a, +late, +b, copy b, copy own",
		"own": "+a, copy a, +late, copy own, +b, copy b",
	} {
		m := newMaster(t, "m")
		m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
		deploy := func(app, volume string, instances int) {
			m.Deploy(model.AppSpec{ID: "/test/" + app, Instances: instances, Explicit: true, Volumes: []model.VolumeMount{{Name: volume, Path: "/data", Shared: true}},
				Backup: &model.BackupHooks{Before: []string{"+" + app}}})
			if instances > 0 {
				m.Run(app+".1", "/test/"+app, "agent")
			}
		}
		for _, name := range []string{"a", "b", "own"} {
			m.volume(t, name, "text")
		}
		deploy("a", "a", 1)
		deploy("b", "b", 1)
		deploy("late", volume, 0)
		var did []string
		m.Volumes = copier{m.Volumes, &did}
		m.Exec = func(_ context.Context, _ *model.Task, _ uint64, args []string, _ io.Writer) (int, error) {
			if did = append(did, args[0]); len(did) == 1 {
				deploy("late", volume, 1)
			}
			return 0, nil
		}
		if m.create(t, Place{Repository: t.TempDir(), Password: "correct horse"}, 0); strings.Join(did, ", ") != want {
			t.Errorf("with volume %s: %q, want %s", volume, did, want)
		}
	}
}

func TestBackupNamesDataOutsideOfVolumes(t *testing.T) {
	m := newMaster(t, "m")
	m.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{
		{HostPath: "/srv/data", Path: "/a"}, {NFS: "files.example.org:/photos", Path: "/b"}, {HostPath: "/etc/ssl", Path: "/c", ReadOnly: true}}})
	var left []string
	_, err := m.Create(t.Context(), Place{Repository: t.TempDir(), Password: "correct horse"}, 0, func(line string) {
		if rest, ok := strings.CutPrefix(line, "leaving out "); ok {
			left = append(left, strings.Split(rest, ",")[0])
		}
	})
	if want := []string{"/srv/data of /test/db", "files.example.org:/photos of /test/db"}; err != nil || !slices.Equal(left, want) {
		t.Errorf("%q, %v", left, err)
	}
}

// moving is a volume whose master is lost during the first copy.
type moving struct {
	Volumes
	lose func()
}

func (m *moving) Backup(ctx context.Context, v *model.Volume, w io.Writer) error {
	if lose := m.lose; lose != nil {
		m.lose = nil
		lose()
		fmt.Fprint(w, "the beginning")
		return errors.New("connection reset")
	}
	return m.Volumes.Backup(ctx, v, w)
}

// A volume that somebody removes meanwhile is only missed by apps of the backup's state.
func TestVolumeThatIsRemovedDuringABackup(t *testing.T) {
	m := newMaster(t, "m")
	at, volumes := Place{Repository: t.TempDir(), Password: "correct horse"}, m.Volumes
	for _, used := range []bool{false, true} {
		name, want := fmt.Sprint("used-", used), []string(nil)
		m.volume(t, name, "text")
		if used {
			want = []string{volumeDir + name}
			m.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: name, Path: "/data"}}})
			m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
			m.Run("db.1", "/test/db", "agent")
		}
		m.Volumes = &moving{volumes, func() {
			if used {
				m.Observe("db.1", model.TaskFinished, nil)
			}
			m.Must(&command.DeleteVolume{Name: name})
		}}
		if b, err := m.Create(t.Context(), at, 0, quiet); err != nil || !slices.Equal(b.Missing, want) {
			t.Errorf("%s: %q are missing, %v", name, b.Missing, err)
		}
	}
}

// A volume of the same name may belong to another environment, whose data the apps of the backup must not get.
func TestVolumeThatIsReplacedDuringABackup(t *testing.T) {
	for _, env := range []string{"test", "production"} {
		t.Run(env, func(t *testing.T) {
			m, next := newMaster(t, "m"), newMaster(t, "next")
			m.volume(t, "shop", "old")
			var said []string
			at := Place{Repository: t.TempDir(), Password: "correct horse"}
			_, err := m.Create(t.Context(), at, 0, func(line string) {
				if said = append(said, line); line == "copying the state" {
					m.Must(&command.DeleteVolume{Name: "shop"})
					m.volumeOf(t, env, "shop", "new")
				}
			})
			if err != nil {
				t.Fatal(err)
			}
			if !slices.ContainsFunc(said, func(line string) bool { return strings.Contains(line, "shop") && strings.Contains(line, "meanwhile") }) {
				t.Errorf("nobody is told: %q", said)
			}
			out, err := next.Restore(t.Context(), at, Selection{}, quiet)
			if want := map[string]string{"test": "new"}[env]; err != nil || next.content(t, "shop") != want || (len(out.Empty) == 1) != (want == "") {
				t.Errorf("%+v, %v; want %q", out, err, want)
			}
		})
	}
}

// The app has lost its volume before it is its turn, but has it in the state of the backup.
func TestVolumeThatIsRemovedBeforeItsHooks(t *testing.T) {
	m := newMaster(t, "m")
	m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
	deploy := func(app, task string, volumes ...model.VolumeMount) {
		m.Deploy(model.AppSpec{ID: app, Instances: 1, Explicit: true, Volumes: volumes, Backup: &model.BackupHooks{Before: []string{"dump"}}})
		m.Run(task, app, "agent")
	}
	for _, name := range []string{"a", "b"} {
		m.volume(t, name, "text")
		deploy("/test/"+name, name+".1", model.VolumeMount{Name: name, Path: "/data"})
	}
	m.Exec = func(_ context.Context, task *model.Task, _ uint64, _ []string, _ io.Writer) (int, error) {
		if task.ID == "a.1" {
			m.Observe("b.1", model.TaskKilled, nil)
			deploy("/test/b", "b.2")
			m.Must(&command.DeleteVolume{Name: "b"})
		}
		return 0, nil
	}
	b, err := m.Create(t.Context(), Place{Repository: t.TempDir(), Password: "correct horse"}, 0, quiet)
	if err != nil || !slices.Equal(b.Missing, []string{volumeDir + "b"}) {
		t.Errorf("%q are missing, %v", b.Missing, err)
	}
}

func TestVolumeIsCopiedFromItsNextMaster(t *testing.T) {
	m, next := newMaster(t, "m"), newMaster(t, "next")
	m.volume(t, "shop", "text")
	own := state.Volumes.Get(m.Cluster.Store.Snapshot(), "shop").Primary
	move := func(to string) {
		both := []string{own, "other"}
		m.Must(&command.MoveVolume{Name: "shop", Epoch: state.Volumes.Get(m.Cluster.Store.Snapshot(), "shop").Epoch, Primary: to, InSync: both, Members: both})
	}
	move(own)
	move("other")
	m.Volumes = &moving{m.Volumes, func() { time.AfterFunc(100*time.Millisecond, func() { move(own) }) }}
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	if b, err := m.Create(t.Context(), at, 0, quiet); err != nil || b.Flaws() != "" {
		t.Fatal(b.Flaws(), err)
	}
	if _, err := next.Restore(t.Context(), at, Selection{}, quiet); err != nil || next.content(t, "shop") != "text" {
		t.Error("it is not restored:", err)
	}
}

func TestErrorOfAHookHasTheEndOfItsOutput(t *testing.T) {
	s := Service{Config{Exec: func(_ context.Context, _ *model.Task, _ uint64, _ []string, stderr io.Writer) (int, error) {
		fmt.Fprint(stderr, strings.Repeat("dumping a table\n", 1000))
		fmt.Fprintln(stderr, "no space")
		return 3, nil
	}}}
	if got := fmt.Sprint((&hold{Service: &s}).run(t.Context(), nil, nil, time.Minute)); !strings.HasSuffix(got, "table no space") || len(got) > 2000 {
		t.Errorf("%d bytes: %.50s", len(got), got)
	}
}

// While a release that will be rolled back is the present one, the instances of the previous one serve.
func TestHooksAreThoseOfTheInstancesRelease(t *testing.T) {
	for name, next := range map[string]*model.BackupHooks{"other ones": {Before: []string{"new freeze"}, After: []string{"new thaw"}}, "none": nil} {
		t.Run(name, func(t *testing.T) {
			withFrozenApp(t, func(c *frozen) {
				c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Backup: next})
				m := c.master("a")
				m.backUp()()
				c.after(0, "freeze by a", "thaw by a")

				defer c.master("leader").lead()()
				lacks := m.backUp()
				c.after(30*time.Second, "freeze by a")
				m.cut.Store(true)
				c.after(time.Hour, "thaw by leader")
				lacks("without:before:/test/db", "without:after:/test/db")
			})
		})
	}
}

// A deployment runs, or will be rolled back. Instance 0 is of the first release.
func TestHooksBetweenTwoReleases(t *testing.T) {
	all, own := []model.VolumeMount{{Name: "all", Path: "/data", Shared: true}}, []model.VolumeMount{{Name: "db-{instance}", Path: "/data"}}
	for name, c := range map[string]struct {
		first, second model.AppSpec
		release       uint64 // of instance 1
		frozen        []int
	}{
		"hooks are added":         {model.AppSpec{Volumes: all}, model.AppSpec{Volumes: all, Backup: freezing}, 2, []int{1}},
		"hooks are removed":       {model.AppSpec{Volumes: all, Backup: freezing}, model.AppSpec{Volumes: all}, 2, []int{0}},
		"own volumes are removed": {model.AppSpec{Volumes: own, Backup: freezing}, model.AppSpec{Volumes: all, Backup: freezing}, 1, []int{0, 1}},
	} {
		for _, ids := range [][]string{{"db.a", "db.b"}, {"db.b", "db.a"}} {
			m := newMaster(t, "m")
			m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
			for _, spec := range []model.AppSpec{c.first, c.second} {
				spec.ID, spec.Instances, spec.Explicit = "/test/db", 2, true
				m.Deploy(spec)
			}
			for i, release := range []uint64{1, c.release} {
				m.Must(&command.CreateTasks{Tasks: []model.Task{{ID: ids[i], App: "/test/db", Release: release, Instance: i}}})
				m.Run(ids[i], "/test/db", "agent")
			}
			var frozen []int
			m.Exec = func(_ context.Context, in *model.Task, _ uint64, args []string, _ io.Writer) (int, error) {
				if args[0] == "freeze" {
					frozen = append(frozen, in.Instance)
				}
				return 0, nil
			}
			w := &writer{Service: m.Service, then: m.Cluster.Store.Snapshot(), report: quiet}
			if err := w.volumes(t.Context()); err != nil || len(w.tags) > 0 || !slices.Equal(frozen, c.frozen) {
				t.Errorf("%s: instances %v were frozen, want %v; %q %v", name, frozen, c.frozen, w.tags, err)
			}
		}
	}
}

// A restore does not run the command after the copy, so an app may start in its maintenance mode.
func TestRestoreNamesAppsThatMayBeFrozen(t *testing.T) {
	at, lost := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "lost")
	lost.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
	for name, hooks := range map[string]*model.BackupHooks{"wiki": freezing, "db": {Before: []string{"dump"}}, "web": nil} {
		lost.volume(t, name, name)
		lost.Deploy(model.AppSpec{ID: "/test/" + name, Instances: 1, Explicit: true, Volumes: []model.VolumeMount{{Name: name, Path: "/data"}}, Backup: hooks})
		lost.Run(name+".1", "/test/"+name, "agent")
	}
	lost.Exec = func(context.Context, *model.Task, uint64, []string, io.Writer) (int, error) { return 0, nil }
	lost.create(t, at, 0)
	if out, err := newMaster(t, "next").Restore(t.Context(), at, Selection{}, quiet); err != nil || !slices.Equal(out.Frozen, []string{"/test/wiki"}) {
		t.Errorf("all of it: %+v %v", out, err)
	}
	for volume, want := range map[string][]string{"wiki": {"/test/wiki"}, "db": nil} {
		if out, err := lost.Restore(t.Context(), at, Selection{Volume: volume}, quiet); err != nil || !slices.Equal(out.Frozen, want) {
			t.Errorf("%s: %+v %v", volume, out, err)
		}
	}
}

// The app needs its user, whatever else has become of the backup.
func TestAppThatStaysFrozenIsAlwaysNamed(t *testing.T) {
	for _, end := range []string{"interrupted", "failed", "with many flaws"} {
		at, m := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "m")
		m.volume(t, "db", "text")
		m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
		m.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Explicit: true, Volumes: []model.VolumeMount{{Name: "db", Path: "/data"}}, Backup: freezing})
		m.Run("db.1", "/test/db", "agent")
		for i := 0; i < 30 && end == "with many flaws"; i++ {
			m.Must(&command.PutVolume{Volume: model.Volume{Name: fmt.Sprint("on-a-lost-master-", i), Primary: "gone"}})
		}
		ctx, interrupt := context.WithCancel(t.Context())
		m.Exec = func(_ context.Context, _ *model.Task, _ uint64, args []string, _ io.Writer) (int, error) {
			switch {
			case args[0] == "thaw":
				return 1, nil
			case end == "interrupted":
				interrupt()
			case end == "failed":
				return 0, os.Remove(filepath.Join(at.Repository, "config"))
			}
			return 0, nil
		}
		said := ""
		_, err := m.Create(ctx, at, 0, func(line string) { said += line })
		interrupt()
		if c := slices.Collect(state.Clusters.All(m.Cluster.Store.Snapshot()))[0]; !strings.Contains(c.BackupFailed, stillFrozen("/test/db")) {
			t.Errorf("%s: the doctor says %q", end, c.BackupFailed)
		}
		if (err == nil) != (end == "with many flaws") || err != nil && !strings.Contains(said, stillFrozen("/test/db")) {
			t.Errorf("%s: the command says %q, %v", end, said, err)
		}
	}
}

// A backup that does not run the app's commands changes nothing for it.
func TestFrozenAppIsNamedUntilItsCommandHasRun(t *testing.T) {
	at, m := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "m")
	m.volume(t, "db", "text")
	m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
	m.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Explicit: true, Volumes: []model.VolumeMount{{Name: "db", Path: "/data"}}, Backup: freezing})
	m.Run("db.1", "/test/db", "agent")
	m.Must(&command.PutVolume{Volume: model.Volume{Name: "away", Primary: "gone"}}) // no backup is complete
	try := func(name string, at Place, exit, named int) {
		m.Exec = func(context.Context, *model.Task, uint64, []string, io.Writer) (int, error) { return exit, nil }
		_, _ = m.Create(t.Context(), at, 0, quiet)
		if c := slices.Collect(state.Clusters.All(m.Cluster.Store.Snapshot()))[0]; strings.Count(c.BackupFailed, stillFrozen("/test/db")) != named {
			t.Errorf("%s: the doctor says %q", name, c.BackupFailed)
		}
	}
	try("the command fails", at, 1, 1)
	try("again", at, 1, 1)
	try("no repository", Place{Repository: "/not/mounted", Password: "correct horse"}, 0, 1)
	m.Observe("db.1", model.TaskKilled, nil)
	try("no instance", at, 0, 1)
	m.Run("db.2", "/test/db", "agent")
	try("the command succeeds", at, 0, 0)
}

// A backup is complete without the commands of what is scaled down.
func TestFrozenAppIsNamedWhileItIsScaledDown(t *testing.T) {
	for name, instances := range map[string]int{"/test/db": 0, "/test/db#1": 1} {
		at, m := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "m")
		m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
		m.Deploy(model.AppSpec{ID: "/test/db", Instances: instances, Explicit: true, Backup: freezing})
		if instances > 0 {
			m.Run("db.1", "/test/db", "agent")
		}
		m.Exec = func(context.Context, *model.Task, uint64, []string, io.Writer) (int, error) { return 0, nil }
		m.Must(&command.RecordBackup{At: time.Now(), Failed: "it was interrupted; " + stillFrozen(name) + "; " + stillFrozen("/test/deleted")})
		backUp := func(named int) {
			t.Helper()
			b, err := m.Create(t.Context(), at, 0, quiet)
			c := slices.Collect(state.Clusters.All(m.Cluster.Store.Snapshot()))[0]
			if err != nil || !c.BackedUp.Equal(b.Time) || strings.Count(c.BackupFailed, stillFrozen(name)) != named || len(namedFrozen(c.BackupFailed)) != named {
				t.Errorf("%s: the doctor says %q, and knows of a backup from %s; %v", name, c.BackupFailed, c.BackedUp, err)
			}
		}
		backUp(1)
		backUp(1)
		m.Deploy(model.AppSpec{ID: "/test/db", Instances: instances + 1, Explicit: true, Backup: freezing})
		m.Run("db.2", "/test/db", "agent")
		backUp(0)
	}
}
