package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"appliance/nfs/mount"
	"appliance/nfs/rpc"
	"appliance/nfs/server"
	"appliance/node/config"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/state"
)

func TestChooseTheServerOfAVolume(t *testing.T) {
	type world struct {
		leader, holder string
		dead           []string
		serve          []string // primaries of the existing volumes
	}
	cases := []struct {
		name string
		w    world
		want string
	}{
		{"neither leader nor holder", world{leader: "id-mm1", holder: "id-mm2"}, "id-mm3"},
		{"not the leader, though it has fewer volumes", world{leader: "id-mm1", holder: "id-mm2", serve: []string{"id-mm3", "id-mm3", "id-mm3"}}, "id-mm3"},
		{"the fewest volumes", world{leader: "id-mm1", holder: "id-mm1", serve: []string{"id-mm2"}}, "id-mm3"},
		{"a living one", world{leader: "id-mm1", holder: "id-mm2", dead: []string{"id-mm3"}}, "id-mm1"},
		{"leader and holder apart", world{leader: "id-mm1", holder: "id-mm1", dead: []string{"id-mm3"}}, "id-mm2"},
		{"the leader if it is alone", world{leader: "id-mm1", holder: "id-mm1", dead: []string{"id-mm2", "id-mm3"}}, "id-mm1"},
		{"none alive", world{dead: []string{"id-mm1", "id-mm2", "id-mm3"}}, ""},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			cluster := commandtest.New()
			for _, name := range []string{"mm1", "mm2", "mm3"} {
				cluster.Node(name, "192.0.2.1", model.RoleMaster)
			}
			cluster.Node("ms1", "192.0.2.4", model.RoleAgent) // never serves
			for i, primary := range c.w.serve {
				cluster.Must(&command.PutVolume{Volume: model.Volume{Name: string(rune('a' + i)), Env: "test", Primary: primary, InSync: []string{primary}}})
			}
			dead := map[string]bool{}
			for _, id := range c.w.dead {
				dead[id] = true
			}
			v := &Service{Leader: func() string { return c.w.leader }, Holder: func() string { return c.w.holder }, Alive: func(id string) bool { return !dead[id] }}
			if got := cmp.Or(v.candidates(cluster.Store.Snapshot())...); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// In the middle of an outage that would read as a loss of data.
func TestOnlyACurrentStateSaysThatAVolumeWasRemoved(t *testing.T) {
	for _, outdated := range []error{nil, errors.New("no leader")} {
		v := &Service{Store: commandtest.New().Store, Sync: func(context.Context) error { return outdated }}
		if _, err := v.Mount(t.Context(), "db"); err == nil || strings.Contains(err.Error(), "removed") != (outdated == nil) {
			t.Errorf("%v: %v", outdated, err)
		}
	}
}

func TestVolumesAreForNodesWithATaskThatMountsThem(t *testing.T) {
	c := commandtest.New()
	for _, name := range []string{"ms1", "ms2"} { // of environment test
		c.Node(name, "192.0.2.4", model.RoleAgent)
	}
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "t", Env: "test", Primary: "id-ms1"}},
		&command.PutVolume{Volume: model.Volume{Name: "p", Env: "production", Primary: "id-ms1"}})
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "t", Path: "/data"}, {Name: "p", Path: "/other"}}})
	c.Run("db.1", "/test/db", "ms1")
	asked := 0
	v := &Service{Store: c.Store, Sync: func(context.Context) error { asked++; return nil }}
	try := func(name, peer, volume string, ok, fenced bool) {
		t.Helper()
		err := v.authorize(peer, volume)
		if (err == nil) != ok || errors.Is(err, rpc.ErrFenced) != fenced {
			t.Errorf("%s: %v", name, err)
		}
	}
	try("its task runs there", "id-ms1", "t", true, false)
	try("other environment", "id-ms1", "p", false, false)
	try("unknown volume", "id-ms1", "x", false, true)
	try("unknown node", "id-x", "t", false, true)
	try("no task there", "id-ms2", "t", false, true)
	moved := *state.Nodes.Get(c.Store.Snapshot(), "id-ms1")
	moved.Attributes = map[string]string{"env": "production"}
	c.Must(&command.RegisterNode{Node: moved})
	if state.Environments.Get(c.Store.Snapshot(), "test").Selects(state.Nodes.Get(c.Store.Snapshot(), "id-ms1")) {
		t.Fatal("the node is still in its environment")
	}
	try("its task was placed before the node left the environment", "id-ms1", "t", true, false)

	// The next task is placed, but not in the state of the volume's server yet.
	v.Sync = func(context.Context) error {
		asked++
		c.Observe("db.1", model.TaskKilled, nil)
		c.Run("db.2", "/test/db", "ms2")
		return nil
	}
	asked = 0
	try("just placed", "id-ms2", "t", true, false)
	try("known already", "id-ms2", "t", true, false)
	if asked != 1 {
		t.Errorf("asked the cluster %d times", asked)
	}
	try("the previous writer", "id-ms1", "t", false, true)
	if uses := v.users("t"); uses("id-ms1") || !uses("id-ms2") {
		t.Error("the volume does not belong to the second node")
	}
	c.Deploy(model.AppSpec{ID: "/test/dump", Instances: 1, Volumes: []model.VolumeMount{{Name: "t", Path: "/data", ReadOnly: true}}})
	c.Run("dump.1", "/test/dump", "ms1")
	if v.writes("t", "id-ms1") || !v.writes("t", "id-ms2") {
		t.Error("the second node is not the only one that writes")
	}
	c.Observe("dump.1", model.TaskKilled, nil)

	// After a start the state may be old: a single writer has to wait for the
	// newest one.
	v = &Service{Store: c.Store, Sync: func(context.Context) error { return errors.New("no master answers") }}
	try("after a start without masters", "id-ms2", "t", false, false)
	if uses := v.users("t"); !uses("id-ms1") {
		t.Error("fenced by a state that may be old")
	}
}

// A node that has just started knows its mounts before its tasks. Volumes that
// look unused then are used by running containers.
func TestUnusedVolumesAreUnmountedOnlyWhenTheStateIsCurrent(t *testing.T) {
	c := commandtest.New()
	v := &Service{Node: config.Config{ID: "id-ms1", Run: t.TempDir()}, Store: c.Store, Log: slog.New(slog.DiscardHandler)}
	file := recordMount(t, mount.Spec{Volume: "notes", Target: filepath.Join(t.TempDir(), "notes"), StateDir: v.stateDir()}) + ".json"
	v.Sync = func(context.Context) error { return errors.New("no master answers") }
	v.sweep(t.Context())
	if _, err := os.Stat(file); err != nil {
		t.Fatal("unmounted because of an old state")
	}
	v.Sync = func(context.Context) error { return nil }
	v.sweep(t.Context())
	if _, err := os.Stat(file); err == nil {
		t.Error("an unused volume stays mounted")
	}
}

// storage returns the volumes part of a master, whose Sync succeeds unless the
// test replaces it.
func storage(t *testing.T, c *commandtest.Cluster, id, dir string) *Service {
	t.Helper()
	v := &Service{Node: config.Config{ID: id, Data: t.TempDir(), Run: t.TempDir()}, Store: c.Store, Proposer: c, Log: slog.New(slog.DiscardHandler),
		Sync: func(context.Context) error { return nil }, Lost: func(string) bool { return false }, CutFrom: func(string) []string { return nil },
		Leader: func() string { return id }}
	var err error
	if v.server, err = server.Open(dir, server.Options{Reserve: 1 << 20, Authorize: v.authorize, Users: v.users, Copies: v.copies, Leads: v.leads, Blocks: v.blocks}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { v.server.Close() })
	return v
}

func TestRemovedVolumeIsDeletedOnEveryMaster(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	for _, name := range []string{"mm1", "mm2"} {
		c.Must(&command.RegisterNode{Node: model.Node{ID: "id-" + name, Name: name, Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks}})
	}
	put := func(name, id string) {
		c.Must(&command.PutVolume{Volume: model.Volume{Name: name, Primary: "id-mm1", InSync: []string{"id-mm1"}, ID: id}})
	}
	put("old", "") // from before volumes had identities
	put("data", "one")
	dir := t.TempDir()
	v := storage(t, c, "id-mm1", dir)
	away := storage(t, c, "id-mm2", t.TempDir())
	if err := away.server.CreateVolume("data@one", server.VolumeOptions{}); err != nil { // it once served the volume
		t.Fatal(err)
	}
	if err := v.server.CreateVolume("stray", server.VolumeOptions{}); err != nil { // that no state has
		t.Fatal(err)
	}
	if !v.adopt(t.Context(), c.Store.Snapshot()) {
		t.Fatal("not created")
	}
	has := func(v *Service, when string, want ...string) {
		t.Helper()
		if got := v.server.Volumes(); !slices.Equal(got, want) {
			t.Errorf("%s: there are %v, want %v", when, got, want)
		}
	}
	has(v, "at first", "data@one", "old", "stray")

	c.Must(&command.DeleteVolume{Name: "data", At: commandtest.Start}, &command.DeleteVolume{Name: "old", At: commandtest.Start})
	v.Sync = func(context.Context) error { return errors.New("no master answers") }
	if v.deleteRemoved(t.Context(), c.Store.Snapshot()) {
		t.Error("deleted because of an old state")
	}
	has(v, "while the state may be old", "data@one", "old", "stray")
	if err := v.authorize("id-mm1", "data@one"); err == nil {
		t.Error("a mount of the removed volume is authorized")
	}

	put("data", "two")
	put("old", "two")
	v.Sync = func(context.Context) error { return nil }
	if !v.deleteRemoved(t.Context(), c.Store.Snapshot()) {
		t.Error("not all is deleted")
	}
	has(v, "after the removal", "stray")
	if !v.adopt(t.Context(), c.Store.Snapshot()) {
		t.Fatal("not created again")
	}
	has(v, "under the same names", "data@two", "old@two", "stray")
	c.Must(&command.RegisterNode{Node: model.Node{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
	c.Run("db.1", "/test/db", "ms1")
	for id, want := range map[string]bool{"data@two": true, "data@one": false} {
		if err := v.authorize("id-ms1", id); (err == nil) != want {
			t.Errorf("%s: %v", id, err)
		}
	}
	if !away.deleteRemoved(t.Context(), c.Store.Snapshot()) { // it is back
		t.Error("not all is deleted on the other master")
	}
	has(away, "on the other master")
	if n := state.RemovedVolumes.Count(c.Store.Snapshot()); n != 0 {
		t.Errorf("%d removed volumes still wait", n)
	}
}

// The state of a master that was away may still assign it a volume that was
// removed.
func TestNoVolumeIsCreatedFromAnOldState(t *testing.T) {
	c := commandtest.New()
	c.Node("mm1", "192.0.2.1", model.RoleMaster)
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1"}})
	v := storage(t, c, "id-mm1", t.TempDir())
	v.Sync = func(context.Context) error {
		c.Must(&command.DeleteVolume{Name: "data"}) // the entry that it was missing
		return nil
	}
	if v.adopt(t.Context(), c.Store.Snapshot()); len(v.server.Volumes()) != 0 {
		t.Errorf("created %v", v.server.Volumes())
	}
}

func TestMembersOfAVolume(t *testing.T) {
	master := func(id, status string) *model.Node {
		return &model.Node{ID: id, Role: model.RoleMaster, Status: model.NodeStatus(status)}
	}
	v := &Service{Alive: func(id string) bool { return id != "silent" }, BadDisk: func(string) bool { return false }}
	ready, down := string(model.NodeReady), string(model.NodeDown)
	for _, c := range []struct {
		name    string
		masters []*model.Node
		members []string
		load    map[string]int
		want    []string
	}{
		{"one master", []*model.Node{master("a", ready)}, []string{"a"}, nil, []string{"a"}},
		{"as many as there are", []*model.Node{master("a", ready), master("b", ready)}, []string{"a"}, nil, []string{"a", "b"}},
		{"those with the fewest volumes", []*model.Node{master("a", ready), master("b", ready), master("c", ready), master("d", ready)}, []string{"a"}, map[string]int{"b": 2, "c": 1}, []string{"a", "c", "d"}},
		{"not one that does not answer", []*model.Node{master("a", ready), master("silent", ready)}, []string{"a"}, nil, []string{"a"}},
		{"who has a copy keeps it", []*model.Node{master("a", ready), master("b", ready), master("c", ready), master("d", ready)}, []string{"a", "b", "c"}, map[string]int{"b": 9, "c": 9}, []string{"a", "b", "c"}},
		{"also during a short silence", []*model.Node{master("a", ready), master("b", ready), master("c", ready), master("silent", ready)}, []string{"a", "b", "silent"}, nil, []string{"a", "b", "silent"}},
		{"a lost one is replaced", []*model.Node{master("a", ready), master("b", ready), master("c", ready), master("d", down)}, []string{"a", "b", "d"}, nil, []string{"a", "b", "c"}},
		{"if there is another one", []*model.Node{master("a", ready), master("b", ready), master("d", down)}, []string{"a", "b", "d"}, nil, []string{"a", "b", "d"}},
	} {
		if got := v.members(c.masters, c.load, &model.Volume{Primary: "a", Members: c.members}); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

// A local volume can be on any node, also on one that is no master.
func TestLocalVolume(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	for name, role := range map[string]model.Role{"mm1": model.RoleMaster, "ms1": model.RoleAgent, "ms2": model.RoleAgent} {
		c.Must(&command.RegisterNode{Node: model.Node{ID: "id-" + name, Name: name, Role: role, Status: model.NodeReady, Level: command.Speaks}})
	}
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "db", Path: "/data", Local: true}}})
	c.Run("db.1", "/test/db", "ms1")
	services := map[string]*Service{}
	for _, name := range []string{"mm1", "ms1", "ms2"} {
		v := storage(t, c, "id-"+name, t.TempDir())
		v.Node.Data = t.TempDir()
		services[name] = v
		if !v.adopt(t.Context(), c.Store.Snapshot()) || len(v.server.Volumes()) != 0 {
			t.Errorf("%s serves %v", name, v.server.Volumes())
		}
	}
	if _, err := services["ms2"].Mount(t.Context(), "db"); err == nil {
		t.Error("mounted on another node")
	}
	v := services["ms1"]
	for range 2 {
		dir, err := v.Mount(t.Context(), "db")
		if err != nil {
			t.Fatal(err)
		}
		if st, err := os.Stat(dir); err != nil || st.Mode().Perm() != 0o777 {
			t.Errorf("%v %v", st, err)
		}
		if err := os.WriteFile(filepath.Join(dir, "file"), make([]byte, 1<<20), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Rename(v.Node.Dir("local"), v.Node.Dir("aside")); err != nil {
		t.Fatal(err)
	}
	if _, err := v.Mount(t.Context(), "db"); err == nil {
		t.Error("an empty directory takes the place of the data")
	}
	if err := os.Rename(v.Node.Dir("aside"), v.Node.Dir("local")); err != nil {
		t.Fatal(err)
	}
	c.Observe("db.1", model.TaskKilled, nil)
	c.Must(&command.DeleteVolume{Name: "db", At: commandtest.Start})
	if !v.deleteRemoved(t.Context(), c.Store.Snapshot()) {
		t.Error("not deleted")
	}
	if left, _ := os.ReadDir(v.Node.Dir("local")); len(left) != 0 || state.RemovedVolumes.Count(c.Store.Snapshot()) != 0 {
		t.Errorf("left: %v", left)
	}
}

// A master begins with its last snapshot, and its agent starts tasks again without waiting for more.
func TestOldStateDoesNotBringBackARemovedLocalVolume(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "db", ID: "old", Local: true, Primary: "id-mm1", InSync: []string{"id-mm1"}}})
	v := storage(t, c, "id-mm1", t.TempDir())
	alone := func(context.Context) error { return errors.New("no leader") }
	v.Sync = alone
	if dir, err := v.Mount(t.Context(), "db"); err == nil {
		t.Fatal("the app gets an empty directory:", dir)
	}
	v.Sync = func(context.Context) error {
		c.Must(&command.DeleteVolume{Name: "db", At: commandtest.Start},
			&command.PutVolume{Volume: model.Volume{Name: "db", ID: "new", Local: true, Primary: "id-mm1", InSync: []string{"id-mm1"}}})
		return nil
	}
	for range 2 { // one that it has needs no master
		if dir, err := v.Mount(t.Context(), "db"); err != nil || dir != v.local("db@new") {
			t.Fatal(dir, err)
		}
		v.Sync = alone
	}
}

// An app cannot fill the disk through a local volume with a size, and neither can the size itself.
func TestLocalVolumeWithASize(t *testing.T) {
	needs.Tool(t, "mke2fs", "e2fsprogs")
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	c.Must(&command.RegisterNode{Node: model.Node{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
	v := storage(t, c, "id-ms1", t.TempDir())
	v.Node.Data = needs.Disk(t, "220m")
	start := func(task string, size int) (string, error) {
		c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, User: "70:71", Volumes: []model.VolumeMount{{Name: "db", Path: "/data", Local: true, Size: size}}})
		c.Run(task, "/test/db", "ms1")
		defer c.Observe(task, model.TaskKilled, nil)
		return v.Mount(t.Context(), "db")
	}
	row := func() *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), "db") }
	if _, err := start("db.1", 100); model.CodeOf(err) != model.CodeExhausted {
		t.Fatal("a size that takes the reserve of the disk:", err)
	}
	if err := os.WriteFile(v.fileSystem(row().Identity()).File+".new", make([]byte, 100<<20), 0o600); err != nil { // as after a crash
		t.Fatal(err)
	}
	dir, err := start("db.2", 32)
	if err != nil {
		t.Fatal(err)
	}
	var st syscall.Stat_t
	if names, _ := os.ReadDir(dir); len(names) != 0 || syscall.Stat(dir, &st) != nil || st.Uid != 70 || st.Mode&0o777 != 0o777 {
		t.Errorf("a new volume has %v, %+v", names, st)
	}
	write := func() error { return os.WriteFile(filepath.Join(dir, "file"), make([]byte, 40<<20), 0o600) }
	if err := write(); !errors.Is(err, syscall.ENOSPC) {
		t.Error("beyond the size:", err)
	}
	if s := v.sizedStatus(row()); s.SizeBytes != 32<<20 || s.UsedBytes == nil || *s.UsedBytes < 31<<20 || s.Files == 0 || s.MaxFiles <= s.Files {
		t.Errorf("full: %+v", s)
	}
	if _, err := start("db.3", 100); model.CodeOf(err) != model.CodeExhausted {
		t.Error("growth into the reserve:", err)
	}
	if _, err := start("db.4", 0); err != nil {
		t.Error("after that:", err)
	}
	for task, size := range []int{64, 32, 0} { // then as by a rollback
		if _, err := start(fmt.Sprint("db.n", task), size); err != nil || write() != nil || v.sizedStatus(row()).SizeBytes != 64<<20 {
			t.Fatalf("size %d: %v, %v, %+v", size, err, write(), v.sizedStatus(row()))
		}
	}

	without := func(path string, instead func() error) {
		t.Helper()
		if err := errors.Join(os.Rename(path, path+".aside"), instead()); err != nil {
			t.Fatal(err)
		}
		if _, err := v.Mount(t.Context(), "db"); !strings.Contains(fmt.Sprint(err), "is gone") {
			t.Errorf("without %s: %v", path, err)
		}
		if err := os.Rename(path+".aside", path); err != nil {
			t.Fatal(err)
		}
	}
	without(dir, func() error { return nil })
	if err := syscall.Unmount(v.local(row().Identity()), 0); err != nil { // as by a restart of the machine
		t.Fatal(err)
	}
	file := v.fileSystem(row().Identity()).File
	without(file, func() error { return os.WriteFile(file, nil, 0o600) }) // a copy to another disk has failed
	root, err := v.openLocal(t.Context(), row())
	if err != nil {
		t.Fatal(err)
	}
	if st, err := root.Stat("file"); err != nil || st.Size() != 40<<20 {
		t.Error("mounted again:", st, err)
	}
	root.Close()
	if err := os.Remove(file); err != nil { // as by somebody who needs space
		t.Fatal(err)
	}
	if root, err = v.openLocal(t.Context(), row()); err != nil || root.Close() != nil || v.sizedStatus(row()).Failed == "" {
		t.Error("its files cannot be saved, or the fault is not shown any more:", err)
	}
	c.Must(&command.DeleteVolume{Name: "db", At: commandtest.Start})
	if !v.deleteRemoved(t.Context(), c.Store.Snapshot()) {
		t.Error("not deleted")
	}
	if left, _ := os.ReadDir(v.Node.Dir("local")); len(left) != 0 {
		t.Errorf("left: %v", left)
	}
}

func TestSizeOfAnAppLimitsItsVolume(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}},
		&command.RegisterNode{Node: model.Node{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}},
		&command.PutVolume{Volume: model.Volume{Name: "db", Primary: "id-ms1"}})
	for i, step := range []struct{ size, want int }{{0, 0}, {32, 32}, {64, 64}, {32, 64}, {0, 64}} {
		task := fmt.Sprint("db.", i)
		c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "db", Path: "/data", Size: step.size}}})
		c.Run(task, "/test/db", "ms1")
		c.Observe(task, model.TaskKilled, nil)
		if got := state.Volumes.Get(c.Store.Snapshot(), "db").MaxBytes; got != uint64(step.want)<<20 {
			t.Errorf("%+v: %d MiB", step, got>>20)
		}
	}
}

// unanswered carries commands out, but its answers are lost.
type unanswered struct{ command.Proposer }

func (u unanswered) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	_, err := u.Proposer.Propose(ctx, c)
	return command.Result{}, errors.Join(err, errors.New("the answer is lost"))
}

func TestClonedVolume(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	c.Must(&command.RegisterNode{Node: model.Node{ID: "id-mm1", Name: "mm1", Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks}})
	v := storage(t, c, "id-mm1", t.TempDir())
	v.Node.Data = t.TempDir()
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "a", Env: "test", Primary: "id-mm1", InSync: []string{"id-mm1"}, ID: "1", MaxBytes: 1 << 30}})
	serve := func() {
		t.Helper()
		if !v.adopt(t.Context(), c.Store.Snapshot()) {
			t.Fatal("not served")
		}
	}
	serve()
	if err := v.Clone(t.Context(), "a", "b", ""); err != nil {
		t.Fatal(err)
	}
	serve()
	b := state.Volumes.Get(c.Store.Snapshot(), "b")
	if b == nil || b.MaxBytes != 1<<30 || b.Env != "" || !v.server.Serves(b.Identity()) {
		t.Errorf("the clone is %+v, served are %v", b, v.serving())
	}
	err := v.Clone(t.Context(), "a", "own", "ci")
	if own := state.Volumes.Get(c.Store.Snapshot(), "own"); err != nil || own.Env != "ci" {
		t.Errorf("the clone for an environment is %+v, %v", own, err)
	}
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "a", Path: "/data"}}})
	c.Run("db.1", "/test/db", "mm1")
	for _, names := range [][2]string{{"a", "b"}, {"a", "a"}, {"x", "y"}} {
		if err := v.Clone(t.Context(), names[0], names[1], ""); err == nil {
			t.Errorf("cloned %s to %s", names[0], names[1])
		}
	}
	had := v.server.Volumes()
	if err := v.Replace(t.Context(), "b", "a"); err == nil {
		t.Error("replaced a volume that is in use")
	}
	if now := v.server.Volumes(); !slices.Equal(had, now) {
		t.Errorf("left behind: %v, before %v", now, had)
	}
	c.Observe("db.1", model.TaskKilled, nil)
	if err := v.Replace(t.Context(), "b", "a"); err == nil {
		t.Error("replaced a volume between two tasks")
	}
	c.Must(&command.DeleteApp{App: "/test/db", At: commandtest.Start})
	v.Proposer = unanswered{c}
	if err := v.Clone(t.Context(), "b", "c", ""); err == nil {
		t.Error("no error without an answer")
	}
	if made := state.Volumes.Get(c.Store.Snapshot(), "c"); made == nil || !slices.Contains(v.server.Volumes(), made.Identity()) {
		t.Errorf("the data of %+v was deleted", made)
	}
	v.Proposer = c
	if err := v.Replace(t.Context(), "b", "a"); err != nil {
		t.Fatal(err)
	}
	if a := state.Volumes.Get(c.Store.Snapshot(), "a"); a.Identity() == "a@1" || a.Env != "test" {
		t.Errorf("after the restore: %+v", a)
	}
}

// initdb changes the mode of its directory, which only the owner may.
func TestNewVolumeBelongsToItsWriter(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	c.Must(&command.RegisterNode{Node: model.Node{ID: "id-mm1", Name: "mm1", Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks}})
	c.Must(&command.RegisterNode{Node: model.Node{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, User: "999:998", Volumes: []model.VolumeMount{
		{Name: "data", Path: "/data"}, {Name: "read", Path: "/read", ReadOnly: true}, {Name: "local", Path: "/local", Local: true}}})
	c.Run("db.1", "/test/db", "ms1")
	v := storage(t, c, "id-ms1", t.TempDir())
	v.Node.Data, v.Alive = t.TempDir(), func(string) bool { return true }
	v.Leader, v.Holder = func() string { return "" }, func() string { return "" }
	for name, want := range map[string][2]uint32{"data": {999, 998}, "read": {}} {
		if err := v.Ensure(t.Context(), name, "test"); err != nil {
			t.Fatal(err)
		}
		if vol := state.Volumes.Get(c.Store.Snapshot(), name); [2]uint32{vol.UID, vol.GID} != want {
			t.Errorf("%s belongs to %d:%d", name, vol.UID, vol.GID)
		}
	}
	needs.Root(t)
	dir, err := v.Mount(t.Context(), "local")
	var st syscall.Stat_t
	if err = errors.Join(err, syscall.Stat(dir, &st)); err != nil || st.Uid != 999 || st.Gid != 998 {
		t.Errorf("the local one belongs to %d:%d: %v", st.Uid, st.Gid, err)
	}
	// The node has ended just after it made the directory.
	if err := errors.Join(os.Remove(v.mark(filepath.Base(dir))), os.Remove(dir), os.Mkdir(dir, 0)); err != nil {
		t.Fatal(err)
	}
	_, err = v.Mount(t.Context(), "local")
	if err = errors.Join(err, syscall.Stat(dir, &st)); err != nil || st.Uid != 999 || st.Mode&0o777 != 0o777 {
		t.Errorf("after a crash it belongs to %d, with mode %o: %v", st.Uid, st.Mode, err)
	}
	err = os.Chmod(dir, 0)
	_, again := v.Mount(t.Context(), "local")
	if err = errors.Join(err, again, syscall.Stat(dir, &st)); err != nil || st.Mode&0o777 != 0 {
		t.Errorf("the mode that the app has set becomes %o: %v", st.Mode, err)
	}
}
