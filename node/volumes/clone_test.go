package volumes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/doctor"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/state"
)

func TestSnapshotAndRestore(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	c.Must(&command.RegisterNode{Node: model.Node{ID: "id-mm1", Name: "mm1", Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks}})
	v := storage(t, c, "id-mm1", t.TempDir())
	v.Node.Data = t.TempDir()
	name := strings.Repeat("a", 62) + "1"
	c.Must(&command.PutVolume{Volume: model.Volume{Name: name, Env: "test", Primary: "id-mm1", InSync: []string{"id-mm1"}, ID: "1", MaxBytes: 1 << 30}})
	serve := func() {
		t.Helper()
		if !v.adopt(t.Context(), c.Store.Snapshot()) {
			t.Fatal("not served")
		}
	}
	serve()
	get := func(name string) *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), name) }
	snapshot, err := v.Snapshot(t.Context(), name)
	if got := get(snapshot); err != nil || !model.ValidVolumeName(snapshot) || got.Env != "test" || got.MaxBytes != 1<<30 {
		t.Fatalf("the snapshot is %+v, %v", got, err)
	}
	if next, err := v.Snapshot(t.Context(), name); err != nil || next == snapshot {
		t.Errorf("a second snapshot at once: %s, %v", next, err)
	}
	if now := time.Now(); snapshotName(name, now) == snapshotName(name[:62]+"2", now) {
		t.Error("the snapshots of two instances have one name")
	}

	serve()
	kept := get(snapshot).Identity()
	if err := v.Replace(t.Context(), name, snapshot); model.CodeOf(err) != model.CodeInvalid || get(snapshot).Identity() != kept {
		t.Errorf("with the two names swapped: %v", err)
	}
	c.Must(&command.ResizeVolume{Name: name, MaxBytes: 2 << 30})
	if err := v.Replace(t.Context(), snapshot, name); err != nil || get(name).MaxBytes != 2<<30 {
		t.Errorf("after the restore: %+v, %v", get(name), err)
	}
	if err := v.Replace(t.Context(), snapshot, "mistyped"); model.CodeOf(err) != model.CodeNotFound || get("mistyped") != nil {
		t.Errorf("into a volume that does not exist: %v", err)
	}

	c.Must(&command.DeleteVolume{Name: name})
	if err := v.Replace(t.Context(), snapshot, name); err != nil || get(name).Env != "test" || get(name).MaxBytes != 1<<30 {
		t.Errorf("into its volume, which was removed: %+v, %v", get(name), err)
	}

	c.Must(&command.PutVolume{Volume: model.Volume{Name: "unreadable", Primary: "gone"}})
	var failed *model.Error
	if _, err := v.Snapshot(t.Context(), "unreadable"); !errors.As(err, &failed) || failed.Fix == "" || !strings.Contains(failed.Why, "was removed") {
		t.Errorf("a copy that fails has no reason or advice: %v", err)
	}
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: name, Path: "/data"}}})
	c.Run("db.1", "/test/db", "mm1")
	if err := v.Replace(t.Context(), "unreadable", name); err == nil || !strings.Contains(err.Error(), "is in use") {
		t.Errorf("a volume in use is not refused before the copy: %v", err)
	}
}

func TestCopyThatDoesNotFitLeavesRoomForApps(t *testing.T) {
	dir := needs.Disk(t, "200m")
	f, err := os.Create(filepath.Join(dir, "copy"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	_, err = io.Copy(f, &careful{Reader: rand.NewChaCha8([32]byte{}), dir: dir})
	if disk, _ := doctor.ReadDisk(dir); model.CodeOf(new(Service).ExplainFull(err)) != model.CodeExhausted || disk.Free < reserve(disk.Size)+32<<20 {
		t.Errorf("%d MiB are free: %v", disk.Free>>20, err)
	}
}

func TestCopyOfSmallFilesLeavesInodesForApps(t *testing.T) {
	const inodes = 1 << 15
	dir := needs.Disk(t, fmt.Sprintf("512m,nr_inodes=%d", inodes)) // as on ext4
	in, entry := &careful{Reader: rand.NewChaCha8([32]byte{}), dir: dir}, make([]byte, 1<<10)
	var err error
	for i := 0; err == nil; i++ {
		if _, err = in.Read(entry); err == nil {
			name := filepath.Join(dir, fmt.Sprint(i))
			err = errors.Join(os.WriteFile(name, nil, 0o600), os.WriteFile(name+".sums", nil, 0o600))
		}
	}
	if disk, _ := doctor.ReadDisk(dir); !strings.Contains(err.Error(), "inodes") || disk.InodesFree < inodes/8 {
		t.Errorf("%d inodes are free: %v", disk.InodesFree, err)
	}
}

func TestOtherMasterSaysWhyItSendsNoVolume(t *testing.T) {
	v, w := storage(t, commandtest.New(), "id-mm1", t.TempDir()), httptest.NewRecorder()
	v.ServeBackup(w, httptest.NewRequest("GET", PathBackup+"?id=none@1", nil))
	if w.Code == http.StatusOK || !strings.Contains(w.Body.String(), "none@1") {
		t.Error(w.Code, w.Body)
	}
}

// singleMaster returns a master that serves the volume "data".
func singleMaster(t *testing.T) (*commandtest.Cluster, *Service) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	c.Must(&command.RegisterNode{Node: model.Node{ID: "id-mm1", Name: "mm1", Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks}})
	v := storage(t, c, "id-mm1", t.TempDir())
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: []string{"id-mm1"}, ID: "1"}})
	v.adopt(t.Context(), c.Store.Snapshot())
	return c, v
}

type proposeFunc func(context.Context, command.Command) (command.Result, error)

func (f proposeFunc) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	return f(ctx, c)
}

// Whatever becomes of its entry, a restored volume has data in the end if, and only if, the state has it.
func TestRestoreAndItsEntry(t *testing.T) {
	for _, fate := range []string{"lost", "late", "after a removal"} {
		c, v := singleMaster(t)
		c.Must(&command.PutVolume{Volume: model.Volume{Name: "to", ID: "old"}})
		var entry command.Command
		v.Proposer = proposeFunc(func(ctx context.Context, cmd command.Command) (command.Result, error) {
			if entry = cmd; fate != "after a removal" {
				return command.Result{}, errors.New("no answer")
			}
			c.Must(&command.DeleteVolume{Name: "to"})
			return c.Propose(ctx, cmd)
		})
		err := v.Replace(t.Context(), "data", "to")
		if v.deleteOrphans(t.Context(), time.Now().Add(time.Minute)); fate == "late" {
			c.Must(entry)
		}
		v.deleteOrphans(t.Context(), time.Now().Add(time.Hour))
		want := []string{"data@1"}
		if fate != "lost" {
			want = append(want, state.Volumes.Get(c.Store.Snapshot(), "to").Identity())
		}
		if got := v.server.Volumes(); !slices.Equal(got, want) {
			t.Errorf("%s (%v): the master has %v, want %v", fate, err, got, want)
		}
	}
}

// A master that leaves deletes its data, and has looked only for the volumes that the state had before.
func TestRestoreFailsOnAMasterThatHasLeft(t *testing.T) {
	for _, early := range []bool{true, false} {
		c, v := singleMaster(t)
		c.Must(&command.PutVolume{Volume: model.Volume{Name: "to", ID: "old"}})
		leave := func() { c.Must(&command.SetNodeStatus{Node: "id-mm1", Status: model.NodeLeft}) }
		v.Sync = func(context.Context) error {
			if early && len(v.server.Volumes()) > 1 {
				leave()
			}
			return nil
		}
		v.Proposer = proposeFunc(func(ctx context.Context, cmd command.Command) (command.Result, error) {
			leave()
			return c.Propose(ctx, cmd)
		})
		err := v.Replace(t.Context(), "data", "to")
		if to := state.Volumes.Get(c.Store.Snapshot(), "to"); model.CodeOf(err) != model.CodeConflict || (to.ID == "old") != early {
			t.Errorf("early %t: %v; the state has %s", early, err, to.Identity())
		}
	}
}

func TestRestoreSparesTheNextVolumeOfItsName(t *testing.T) {
	c, v := singleMaster(t)
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "to", ID: "old"}})
	to := func() *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), "to") }
	v.Sync = func(context.Context) error { // only then does this master learn of it
		if len(v.server.Volumes()) > 1 && to().ID == "old" {
			c.Must(&command.DeleteVolume{Name: "to"}, &command.PutVolume{Volume: model.Volume{Name: "to", ID: "next"}})
		}
		return nil
	}
	err := v.Replace(t.Context(), "data", "to")
	if model.CodeOf(err) != model.CodeConflict || to().ID != "next" || len(v.server.Volumes()) != 1 {
		t.Errorf("%v; the state has %s, the master %v", err, to().Identity(), v.server.Volumes())
	}
}

func TestEntryOfARestoreSparesTheNextVolumeOfItsName(t *testing.T) {
	c, v := singleMaster(t)
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "to", ID: "old"}})
	v.Proposer = proposeFunc(func(ctx context.Context, cmd command.Command) (command.Result, error) {
		c.Must(&command.DeleteVolume{Name: "to"}, &command.PutVolume{Volume: model.Volume{Name: "to", ID: "next"}})
		return c.Propose(ctx, cmd)
	})
	err := v.Replace(t.Context(), "data", "to")
	if to := state.Volumes.Get(c.Store.Snapshot(), "to"); model.CodeOf(err) != model.CodeConflict || to.ID != "next" || len(v.server.Volumes()) != 1 {
		t.Errorf("%v; the state has %s, the master %v", err, to.Identity(), v.server.Volumes())
	}
}

func TestUnwantedPartOfACopyIsDeleted(t *testing.T) {
	c, v := singleMaster(t)
	for name, members := range map[string][]string{"wanted": {"a", "b", "id-mm1"}, "unwanted": {"a", "b"}, "unlisted": nil} {
		if _, err := v.server.Restore(name + "@1"); err != nil {
			t.Fatal(err)
		}
		if members != nil {
			c.Must(&command.PutVolume{Volume: model.Volume{Name: name, ID: "1", Primary: "a", InSync: members[:2], Members: members}})
		}
	}
	v.deleteUnwanted(t.Context(), c.Store.Snapshot())
	if got := v.server.Unfinished(); !slices.Equal(got, []string{"unlisted@1", "wanted@1"}) {
		t.Error("left:", got)
	}
}

func TestRestoreThatCrashedLeavesNoVolume(t *testing.T) {
	c, v := singleMaster(t)
	made := map[string]model.Volume{}
	for _, name := range []string{"listed", "late", "used", "orphan"} {
		vol, err := v.duplicate(t.Context(), state.Volumes.Get(c.Store.Snapshot(), "data"), name)
		if made[name] = vol; err != nil {
			t.Fatal(err)
		}
	}
	c.Must(&command.PutVolume{Volume: made["listed"]})
	v.remember("used@" + made["used"].ID) // a recovery has lost its row
	v.findOrphans()
	v.deleteOrphans(t.Context(), time.Now().Add(unsureTime-time.Minute))
	c.Must(&command.PutVolume{Volume: made["late"]}) // the previous process has proposed it
	v.deleteOrphans(t.Context(), time.Now().Add(unsureTime))
	if left, _ := os.ReadDir(v.unlisted()); len(left) > 0 {
		t.Error("left:", left)
	}
	for name, vol := range made {
		if got := slices.Contains(v.server.Volumes(), vol.Identity()); got != (name != "orphan") {
			t.Errorf("%s is there: %v", name, got)
		}
	}
}

// Another master creates the volume after this one has looked at its state.
func TestCreateSaysThatItsSettingsWereNotUsed(t *testing.T) {
	c, v := singleMaster(t)
	v.Leader, v.Holder = func() string { return "" }, func() string { return "" }
	v.Alive = func(string) bool { return true }
	if err := v.Create(t.Context(), model.Volume{Name: "free"}); err != nil {
		t.Fatal(err)
	}
	v.Proposer = proposeFunc(func(ctx context.Context, cmd command.Command) (command.Result, error) {
		c.Must(&command.PutVolume{Volume: model.Volume{Name: "taken", ID: "first"}})
		return c.Propose(ctx, cmd)
	})
	if err := v.Create(t.Context(), model.Volume{Name: "taken", UID: 2}); model.CodeOf(err) != model.CodeConflict {
		t.Error(err)
	}
}

// During an upgrade the master that asks for a volume may not know parts that follow a hole.
func TestHolesAreLeftOutOnlyIfAllMastersKnowThat(t *testing.T) {
	for level, dense := range map[int]bool{command.LevelVolumeHoles - 1: true, command.LevelVolumeHoles: false} {
		c := commandtest.New()
		c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: level}},
			&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
		v, vol := storage(t, c, "id-mm1", t.TempDir()), state.Volumes.Get(c.Store.Snapshot(), "data")
		v.adopt(t.Context(), c.Store.Snapshot())
		tree, end, err := v.tree(t.Context(), vol)
		if err != nil {
			t.Fatal(err)
		}
		f, err := tree.Create("f", 0o644)
		if err != nil {
			t.Fatal(err)
		}
		const hole = 16 << 20
		_, err = f.WriteAt([]byte("x"), hole)
		var out bytes.Buffer
		if err := errors.Join(err, f.Close(), v.Backup(t.Context(), vol, &out)); err != nil || out.Len() > hole != dense {
			t.Errorf("level %d: %d bytes, %v", level, out.Len(), err)
		}
		end()
	}
}

// The end of a copy waits for the writes until then, which nobody confirms to a master that is cut off.
func TestCopyEndsOnAMasterThatIsCutOffMeanwhile(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	m, vol := all["mm1"], replicated(t, c, "data")()
	tree, end, err := m.tree(t.Context(), vol)
	if err = cmp.Or(err, tree.Mkdir("first", 0o755)); err != nil {
		t.Fatal(err)
	}
	defer end()
	alone := &Service{Config: m.Config, server: m.server}
	alone.Sync = func(context.Context) error { return errors.New("no leader") }
	begin := func(by *Service) (*io.PipeReader, <-chan error) {
		in, out := io.Pipe()
		result := make(chan error, 1)
		go func() { result <- by.Backup(t.Context(), vol, out); out.Close() }()
		if _, err := in.Read(make([]byte, 1)); err != nil {
			t.Fatal(<-result)
		}
		return in, result
	}
	first, withLeader := begin(m.Service)
	second, without := begin(alone)
	m.lost.Store("id-mm1", true)
	all["mm2"].deaf.Lock()
	defer all["mm2"].deaf.Unlock()
	defer m.lost.Clear()
	if _, err := all["mm2"].server.Position(t.Context(), vol.Identity(), vol.Primary); err != nil { // ends their connection
		t.Fatal(err)
	}
	before, _ := m.server.Stats(vol.Identity())
	go tree.Mkdir("second", 0o755)
	eventually(t, "a write waits", func() bool { now, _ := m.server.Stats(vol.Identity()); return now.LSN > before.LSN })
	go io.Copy(io.Discard, first)
	go io.Copy(io.Discard, second)
	eventually(t, "the copy ends", func() bool { return len(without) == 1 })
	if err := <-without; !strings.Contains(fmt.Sprint(err), "lost contact") || len(withLeader) > 0 {
		t.Errorf("without a leader: %v; with one, %d copies have ended", err, len(withLeader))
	}
}

// The others would delete the old volume, and this master would never hear of the new one.
func TestMasterWithoutTheNewestStateRestoresNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, v := singleMaster(t)
		c.Must(&command.PutVolume{Volume: model.Volume{Name: "to", ID: "old"}})
		v.Sync = func(context.Context) error { return errors.New("the disk is full") }
		err := v.Replace(t.Context(), "data", "to")
		if to := state.Volumes.Get(c.Store.Snapshot(), "to"); model.CodeOf(err) != model.CodeUnavailable || to.ID != "old" || len(v.server.Volumes()) != 1 {
			t.Errorf("%v; the state has %s, the master %v", err, to.Identity(), v.server.Volumes())
		}
		v.Proposer = proposeFunc(func(context.Context, command.Command) (command.Result, error) {
			return command.Result{Index: 1 << 40}, nil
		})
		if err := v.Clone(t.Context(), "data", "new", ""); model.CodeOf(err) != model.CodeUnavailable || len(v.server.Volumes()) != 2 {
			t.Errorf("an entry that does not arrive: %v; the master has %v", err, v.server.Volumes())
		}
	})
}

// Its master was lost before it has served it, and returns without the disk.
func TestCloneIsNeverCreatedAgainEmpty(t *testing.T) {
	c, v := singleMaster(t)
	made, err := v.duplicate(t.Context(), state.Volumes.Get(c.Store.Snapshot(), "data"), "clone")
	if err = errors.Join(err, v.Discard(made)); err != nil {
		t.Fatal(err)
	}
	c.Must(&command.PutVolume{Volume: made})
	v.findOrphans()
	for _, after := range []time.Duration{0, unsureTime} {
		v.deleteOrphans(t.Context(), time.Now().Add(after))
		if err := v.lead(&made); !strings.Contains(fmt.Sprint(err), "its data is gone") {
			t.Errorf("after %s: %v", after, err)
		}
	}
}
