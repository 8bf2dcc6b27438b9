package volumes

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"appliance/nfs/server"
	"appliance/node/config"
	"appliance/node/shell"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
)

// serving returns the identities of the volumes that are served.
func (v *Service) serving() []string {
	return slices.DeleteFunc(v.server.Volumes(), func(id string) bool { return !v.server.Serves(id) })
}

// adopt does the work of all workers once. It returns false if one would try again.
func (v *Service) adopt(ctx context.Context, snap *state.Snapshot) bool {
	ids, done := v.serving(), true
	for vol := range served(snap) {
		if !slices.Contains(ids, vol.Identity()) {
			ids = append(ids, vol.Identity())
		}
	}
	for _, id := range ids {
		done = (&worker{v: v, identity: id, opening: make(chan struct{}, 1)}).reconcile(ctx, snap) && done
	}
	return done
}

// replicated creates a volume of mm1, and waits for its copies on mm2 and more masters. It returns a function for its current row.
func replicated(t *testing.T, c *commandtest.Cluster, name string, more ...string) (volume func() *model.Volume) {
	t.Helper()
	members := append([]string{"id-mm1", "id-mm2"}, more...)
	c.Must(&command.PutVolume{Volume: model.Volume{Name: name, ID: "1", Primary: "id-mm1", InSync: members[:1], Members: members}})
	volume = func() *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), name) }
	eventually(t, "complete copies of "+name, func() bool { return len(volume().InSync) == len(members) })
	return volume
}

// hangAt makes those wait who open a file, until end is called or the test ends; the kernel allows 45 s (fcntl(2), leases).
// waits reports whether anybody does.
func hangAt(t *testing.T, path string) (waits func() bool, end func()) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(path + ".new") // the old one may be open
	if err != nil {
		t.Fatal(err)
	}
	end = func() { f.Close() }
	t.Cleanup(end)
	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	if err := errors.Join(err, os.Rename(f.Name(), path)); err != nil {
		t.Fatal(err)
	}
	return func() bool { lease, _ := unix.FcntlInt(f.Fd(), unix.F_GETLEASE, 0); return lease != unix.F_WRLCK }, end
}

// moveAsAsked is "appliance volumes move".
func moveAsAsked(t *testing.T, c *commandtest.Cluster, volume func() *model.Volume, to master) {
	t.Helper()
	eventually(t, "two complete copies", func() bool { return len(volume().InSync) == 2 })
	vol := volume()
	c.Must(&command.MoveVolume{Name: vol.Name, Epoch: vol.Epoch, Primary: vol.Primary, InSync: vol.InSync, Members: vol.Members, Next: to.Node.ID})
	eventually(t, to.Node.Name+" serves it", func() bool { return to.server.Serves(vol.Identity()) })
}

// While one volume cannot be closed and another not opened, their master creates, hands over and takes over a third.
func TestVolumesDoNotWaitForEachOther(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	m, closing := all["mm1"], replicated(t, c, "closing")
	waits, end := hangAt(t, filepath.Join(m.dir, "closing@1", "store", "data", "02", "2"))
	defer end()
	lost := make(chan error, 1)
	go func() { lost <- m.write(t, closing(), "f", []byte("x")) }()
	t.Cleanup(func() { <-lost })
	eventually(t, "a request hangs", waits)
	if err := all["mm2"].replace(t.Context(), closing(), "test"); err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is given up", func() bool { return !m.server.Serves("closing@1") })
	hangAt(t, filepath.Join(m.dir, "opening@1", "volume.json"))
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "opening", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1"}}})

	third := replicated(t, c, "third")
	moveAsAsked(t, c, third, all["mm2"])
	moveAsAsked(t, c, third, m)
	if err := m.write(t, third(), "f", []byte("x")); err != nil {
		t.Error(err)
	}
	if err := m.HasCopy(t.Context(), closing(), m.Node.ID); !errors.Is(err, context.DeadlineExceeded) {
		t.Error("as the leader, it asks for its own copy:", err)
	}
	eventually(t, "the one that nobody serves is reported", func() bool {
		faults := m.Faults()
		return len(faults) == 1 && faults[0].Name == "opening" && strings.Contains(faults[0].Why, "to open")
	})
}

// Requests may wait in any system call, or there may be none yet.
func TestVolumesLeaveAHungDiskWithoutAWriteToTheLog(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	volumes := []func() *model.Volume{replicated(t, c, "one"), replicated(t, c, "two")}
	hangAt(t, filepath.Join(all["mm1"].dir, ".probe"))
	for _, volume := range volumes {
		eventually(t, "it moves", func() bool { return all["mm2"].server.Serves(volume().Identity()) })
		if all["mm2"].HasCopy(t.Context(), volume(), "id-mm1") == nil {
			t.Error("the disk that hangs tells its position")
		}
		vol := volume() // as if that had counted until now
		c.Must(&command.MoveVolume{Name: vol.Name, Epoch: vol.Epoch, Primary: vol.Primary, InSync: vol.Members, Members: vol.Members})
		if err := all["mm2"].replace(t.Context(), volume(), "test"); err != nil || volume().Primary != "id-mm2" {
			t.Error("it returns to the disk that hangs", err)
		}
	}
}

// An app that is frozen for a backup waits until the copy ends.
func TestBackupDoesNotWaitForAHungDisk(t *testing.T) {
	for _, by := range []string{"mm1", "mm2"} {
		for _, end := range []string{"has moved", "was deleted", "canceled"} {
			t.Run(by+" "+end, func(t *testing.T) {
				t.Parallel()
				c := commandtest.New()
				all := masters(t, c, "mm1", "mm2")
				m, volume := all["mm1"], replicated(t, c, "data")
				waits, release := hangAt(t, filepath.Join(m.dir, "data@1", "store", "data", "02", "2"))
				defer release()
				lost := make(chan error, 1)
				go func() { lost <- m.write(t, volume(), "f", []byte("x")) }()
				t.Cleanup(func() { <-lost })
				eventually(t, "a file hangs", waits)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				result, began := make(chan error, 1), make(chan struct{})
				go func() { close(began); result <- all[by].Backup(ctx, volume(), io.Discard) }()
				<-began
				select {
				case err := <-result:
					t.Fatal("the copy does not wait for that file:", err)
				case <-time.After(300 * time.Millisecond):
				}
				switch end {
				case "has moved":
					eventually(t, "it moves", func() bool { return all["mm2"].replace(ctx, volume(), "test") == nil && volume().Primary == "id-mm2" })
				case "was deleted":
					c.Must(&command.DeleteVolume{Name: "data"})
				default:
					cancel()
				}
				eventually(t, "the copy ends", func() bool { return len(result) == 1 })
				if err := <-result; err == nil || !strings.Contains(err.Error(), end) {
					t.Error(err)
				}
			})
		}
	}
}

// The others may have chosen a successor, which has acknowledged newer changes, such as the dump that the backup is about.
func TestMasterThatIsCutOffCopiesNoVolume(t *testing.T) {
	for _, by := range []string{"mm1", "mm2"} {
		t.Run(by, func(t *testing.T) {
			t.Parallel()
			c := commandtest.New()
			all := masters(t, c, "mm1", "mm2")
			vol := replicated(t, c, "data")()
			all["mm1"].lost.Store("id-mm1", true)
			all["mm2"].deaf.Lock()
			hear := sync.OnceFunc(all["mm2"].deaf.Unlock)
			defer hear()
			if _, err := all["mm2"].server.Position(t.Context(), vol.Identity(), vol.Primary); err != nil { // as before it takes over
				t.Fatal(err)
			}
			time.Sleep(2 * time.Second) // a successor waits for the end of the lease
			var got bytes.Buffer
			if err := all[by].Backup(t.Context(), vol, &got); err == nil || !strings.Contains(err.Error(), "another master may serve it") || got.Len() > 0 {
				t.Errorf("%d bytes, %v", got.Len(), err)
			}
			all["mm1"].lost.Clear()
			hear()
			eventually(t, "it is copied", func() bool { return all[by].Backup(t.Context(), vol, io.Discard) == nil })
		})
	}
}

// Apps wait during a move, and a checkpoint takes its time for each new file.
func TestMoveWaitsForNoCheckpoint(t *testing.T) {
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	m, volume := all["mm1"], replicated(t, c, "data")
	hangAt(t, filepath.Join(m.dir, "data@1", "store", "snapshot.tmp"))
	for i, to := range []master{all["mm2"], m} {
		if err := all[strings.TrimPrefix(volume().Primary, "id-")].write(t, volume(), strconv.Itoa(i), []byte("x")); err != nil {
			t.Fatal(err)
		}
		moveAsAsked(t, c, volume, to)
	}
	if s, err := m.server.Stats("data@1"); err != nil || s.Bytes != 2 {
		t.Errorf("%+v, %v", s, err)
	}
}

// A master that has just returned answers only when it has the newest state. A volume that moves must not wait for that.
func TestConnectingToACopyEndsWithItsContext(t *testing.T) {
	all := masters(t, commandtest.New(), "mm1", "mm2")
	all["mm2"].deaf.Lock()
	defer all["mm2"].deaf.Unlock()
	ctx, cancel := context.WithCancel(t.Context())
	defer time.AfterFunc(300*time.Millisecond, cancel).Stop()
	if _, err := all["mm1"].dialCopy(ctx, "data@1", "id-mm2"); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

// A proposal whose result is not known may be stored much later.
func TestProposalsEndWhenAVolumeIsOpenedAgain(t *testing.T) {
	c := commandtest.New()
	m := masters(t, c, "mm1", "mm2")["mm1"]
	vol := replicated(t, c, "data")()
	if err := m.server.Yield("data@1", false); err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is served again", func() bool { return m.adopt(t.Context(), c.Store.Snapshot()) })
	late := &command.MoveVolume{Name: "data", Epoch: vol.Epoch, Primary: "id-mm2", InSync: []string{"id-mm2"}, Members: vol.Members, Handed: true}
	if _, err := command.Do(t.Context(), c, late); err == nil {
		t.Error("two masters serve it")
	}
}

// Without writes, a copy on a disk that refuses them counts as complete until its primary hears of that. The probe may have noticed the disk, or not yet.
func TestIdleVolumeGoesToTheGoodCopy(t *testing.T) {
	for _, broken := range []string{".probe", "data@1/store/epoch.tmp"} {
		c := commandtest.New()
		all := masters(t, c, "mm1", "mm2", "mm3")
		bad, volume := all["mm2"], replicated(t, c, "data", "id-mm3")
		bad.deaf.Lock()
		t.Cleanup(bad.deaf.Unlock)
		block(t, filepath.Join(bad.dir, broken))
		if broken == ".probe" {
			eventually(t, "that is noticed", func() bool { return bad.HasCopy(t.Context(), volume(), bad.Node.ID) != nil })
		}
		if err := bad.replace(t.Context(), volume(), "test"); err != nil { // its own answer is the first
			t.Fatal(err)
		}
		eventually(t, "the good one serves it", func() bool { return all["mm3"].server.Serves("data@1") })
	}
}

// A master that cannot write the cluster's log still tells the position of its copy.
func TestVolumeIsNotHandedToALostMaster(t *testing.T) {
	c := commandtest.New()
	m := masters(t, c, "mm1", "mm2")["mm1"]
	volume := replicated(t, c, "data")
	m.lost.Store("id-mm2", true)
	vol := volume()
	c.Must(&command.MoveVolume{Name: "data", Epoch: vol.Epoch, Primary: vol.Primary, InSync: vol.InSync, Members: vol.Members, Next: "id-mm2"})
	eventually(t, "the move ends", func() bool { return volume().Next == "" })
	if volume().Primary != "id-mm1" {
		t.Fatal("it has moved")
	}
	eventually(t, "it accepts writes", func() bool { return m.write(t, volume(), "f", []byte("x")) == nil })
}

// Asking the copies for their positions ends their connections. A request that notices it must not leave the bad disk alone
// with the volume.
func TestMasterWithABadDiskGivesUpNoCopy(t *testing.T) {
	t.Parallel()
	withBadProbes(t, func(t *testing.T, spoil func(master) (mend func())) {
		c := commandtest.New()
		m := masters(t, c, "mm1", "mm2")["mm1"]
		m.Alive = func(string) bool { return false } // so it does not move
		volume := replicated(t, c, "data")
		spoil(m)
		eventually(t, "that is noticed", func() bool { return m.DiskFault() != "" })
		if m.record(t.Context(), "data@1", nil) == nil || len(volume().InSync) != 2 {
			t.Error("complete are", volume().InSync)
		}
		if err := m.record(t.Context(), "data@1", []string{"id-mm2", "id-mm3"}); err != nil {
			t.Error("it cannot get another one:", err)
		}
	})
}

// withBadProbes runs a test in which the probe of a master hangs, and one in which it fails.
func withBadProbes(t *testing.T, test func(t *testing.T, spoil func(master) (mend func()))) {
	t.Run("hangs", func(t *testing.T) {
		t.Parallel()
		test(t, func(m master) func() { _, end := hangAt(t, m.dir+"/.probe"); return end })
	})
	t.Run("fails", func(t *testing.T) {
		t.Parallel()
		test(t, func(m master) func() { return block(t, m.dir+"/.probe") })
	})
}

// block puts a directory in the place of a file, so that it cannot be written until end is called.
func block(t *testing.T, path string) (end func()) {
	t.Helper()
	eventually(t, "it cannot be written", func() bool { return errors.Join(os.RemoveAll(path), os.Mkdir(path, 0o700)) == nil })
	return func() { os.Remove(path) }
}

// A replay takes a damaged record for the end of the log. The primary must not make the good copies like its own.
func TestPrimaryWithADamagedLogLeavesTheVolumeToACopy(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	m, volume := all["mm1"], replicated(t, c, "data")
	if err := errors.Join(m.write(t, volume(), "a", []byte("first")), m.write(t, volume(), "b", []byte("second"))); err != nil {
		t.Fatal(err)
	}
	w, _ := m.workers.Load("data@1")
	w.(*worker).mu.Lock()
	path := filepath.Join(m.dir, "data@1", "store", "wal-00000000000000000001")
	closed := m.server.Yield("data@1", false)
	log, err := os.ReadFile(path)
	err = errors.Join(closed, err, os.WriteFile(path, bytes.Replace(log, []byte("first"), []byte("First"), 1), 0o600))
	m.adopt(t.Context(), c.Store.Snapshot())
	if w.(*worker).mu.Unlock(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is served again", func() bool { return m.server.Serves("data@1") || all["mm2"].server.Serves("data@1") })
	if volume().Primary != "id-mm2" {
		t.Fatal("it is served without the records after the damage")
	}
	moveAsAsked(t, c, volume, m)
	tree, end, err := m.tree(t.Context(), volume())
	if err != nil {
		t.Fatal(err)
	}
	defer end()
	for name, want := range map[string]string{"a": "first", "b": "second"} {
		if got, err := fs.ReadFile(tree, name); err != nil || string(got) != want {
			t.Errorf("%s has %q, %v", name, got, err)
		}
	}
}

// A master that is killed is back before anybody takes it for lost. Apps must not wait until it has replayed a long log. But a copy
// that is closed has had a restart, too, and may have lost records that the primary has.
func TestPrimaryThatReplaysItsLogLeavesTheVolumeToACopy(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	m, volume := all["mm1"], replicated(t, c, "data")
	if err := m.write(t, volume(), "f", []byte("x")); err != nil {
		t.Fatal(err)
	}
	w, _ := m.workers.Load("data@1")
	w.(*worker).mu.Lock()
	unlock := sync.OnceFunc(w.(*worker).mu.Unlock)
	defer unlock()
	other := all["mm2"].server // closes its copy by serving it for a moment
	if err := errors.Join(m.server.Yield("data@1", false), other.Lead("data@1", server.Term{Handed: true}), other.Yield("data@1", false)); err != nil {
		t.Fatal(err)
	}
	_, end := hangAt(t, filepath.Join(m.dir, "data@1", "store", "data", "02", "2"))
	var started sync.WaitGroup
	defer started.Wait()
	defer end()
	started.Go(func() { m.adopt(t.Context(), c.Store.Snapshot()) })
	if time.Sleep(replayTime * 3 / 2); volume().Primary != m.Node.ID {
		t.Fatal("a copy that was closed has got the volume")
	}
	other.Replay("data@1")
	eventually(t, "the open copy serves it", func() bool { return other.Serves("data@1") })
	end()
	started.Wait()
	if m.server.Serves("data@1") {
		t.Fatal("two masters serve it")
	}
	unlock()
	moveAsAsked(t, c, volume, m)
}

// A machine is set back to a snapshot while all masters are off. The primary must not make the copies like its own.
func TestPrimaryWithAnOlderDiskLeavesTheVolumeToACopy(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	m, volume := all["mm1"], replicated(t, c, "data")
	dir, snapshot := filepath.Join(m.dir, "data@1"), filepath.Join(t.TempDir(), "data")
	w, _ := m.workers.Load("data@1")
	restart := func(meanwhile func() error) {
		t.Helper()
		w.(*worker).mu.Lock()
		defer w.(*worker).mu.Unlock()
		if err := errors.Join(m.write(t, volume(), rand.Text(), []byte("x")), m.server.Yield("data@1", false), meanwhile()); err != nil {
			t.Fatal(err)
		}
		m.adopt(t.Context(), c.Store.Snapshot())
	}
	if restart(func() error { return os.CopyFS(snapshot, os.DirFS(dir)) }); !m.server.Serves("data@1") {
		t.Fatal("with its own disk it does not serve the volume")
	}
	if restart(func() error { return errors.Join(os.RemoveAll(dir), os.Rename(snapshot, dir)) }); volume().Primary != "id-mm2" {
		t.Fatal("it is served without the last file")
	}
	moveAsAsked(t, c, volume, m)
	if got, err := filesOf(t, m.Service, "data")(shell.ActionList, "/", nil); strings.Count(got, "\n") != 2 {
		t.Errorf("%s, %v", got, err)
	}
}

// Its copy and its position would count for those of the lost master.
func TestAnotherMasterAtAnAddressIsNotTakenForTheFirst(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2", "mm3")
	m, volume := all["mm1"], replicated(t, c, "data")
	lost := *state.Nodes.Get(c.Store.Snapshot(), "id-mm3")
	lost.Addr = state.Nodes.Get(c.Store.Snapshot(), "id-mm2").Addr
	c.Must(&command.RegisterNode{Node: lost})
	_, dialed := m.dialCopy(t.Context(), "data@1", lost.ID)
	if asked := m.HasCopy(t.Context(), volume(), lost.ID); !errors.Is(dialed, errOtherNode) || !errors.Is(asked, errOtherNode) {
		t.Error(dialed, asked)
	}
}

// Without a majority the primary could not go on without that copy.
func TestMasterThatTakesTheMajorityGivesItsCopiesUp(t *testing.T) {
	t.Parallel()
	for _, names := range [][]string{{"mm1", "mm2"}, {"mm1", "mm2", "mm3"}} {
		c := commandtest.New()
		all, volume := masters(t, c, names...), replicated(t, c, "data")
		if all["mm2"].Leave(); slices.Contains(volume().InSync, "id-mm2") != (len(names) == 3) {
			t.Errorf("with %d masters, complete are %v", len(names), volume().InSync)
		}
	}
	c := commandtest.New()
	all, volume := masters(t, c, "mm1", "mm2"), replicated(t, c, "data")
	if all["mm1"].Leave(); volume().Primary != "id-mm2" || volume().Epoch == volume().Term || len(volume().InSync) != 1 {
		t.Errorf("the primary has stopped before the next one could store all: %+v", volume())
	}
}

// The leader asks ten times a second, for as long as the primary is lost.
func TestMissingCopyIsLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	v := storage(t, commandtest.New(), "id-mm1", t.TempDir())
	v.Log, v.Alive = slog.New(slog.NewTextHandler(&log, nil)), func(string) bool { return true }
	for _, epoch := range []uint64{1, 1, 1, 2, 2} {
		vol := &model.Volume{Name: "data", ID: "1", Epoch: epoch, Primary: "id-mm2", InSync: []string{"id-mm2", "id-mm1"}}
		if err := v.replace(t.Context(), vol, "test"); err != nil {
			t.Fatal(err)
		}
	}
	if strings.Count(log.String(), "does not answer") != 2 {
		t.Errorf("want one line for each epoch:\n%s", &log)
	}
}

// Without a majority, a change waits for ever for a copy that is gone, and so does a worker that needs the volume.
func TestMasterStopsWhileAWorkerWaitsForACopy(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	m, gone := all["mm1"], all["mm2"]
	var alone, waits atomic.Bool
	m.Proposer = proposeFunc(func(ctx context.Context, cmd command.Command) (command.Result, error) {
		if alone.Load() {
			waits.Store(true)
			return command.Result{}, errors.New("no leader")
		}
		return c.Propose(ctx, cmd)
	})
	volume := replicated(t, c, "data")
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 2, Volumes: []model.VolumeMount{{Name: "data", Path: "/data", Shared: true}}})
	c.Must(&command.RegisterNode{Node: model.Node{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks, StartedAt: commandtest.Start}})
	c.Run("db.1", "/test/db", "ms1")
	if err := connect(t, m, "id-ms1")(); err != nil {
		t.Fatal(err)
	}
	alone.Store(true)
	gone.deaf.Lock()
	if err := gone.HasCopy(t.Context(), volume(), gone.Node.ID); err != nil { // ends its connection
		t.Fatal(err)
	}
	c.Status("ms1", model.NodeDown) // so the worker fences it
	eventually(t, "that waits", waits.Load)
	t.Cleanup(func() { // the masters stop before that
		defer gone.deaf.Unlock()
		defer alone.Store(false)
		eventually(t, "the worker ends", func() bool { _, runs := m.workers.Load("data@1"); return !runs })
	})
}

// Nobody would delete its directory again.
func TestVolumeThatIsRemovedWhileItIsOpenedLeavesNothing(t *testing.T) {
	c := commandtest.New()
	m := masters(t, c, "mm1", "mm2")["mm1"]
	deleted := make(chan bool, 1)
	m.Proposer = proposeFunc(func(ctx context.Context, cmd command.Command) (command.Result, error) {
		res, err := c.Propose(ctx, cmd)
		if _, claims := cmd.(*command.MoveVolume); claims && res.Err == nil && err == nil {
			c.Must(&command.DeleteVolume{Name: "data", At: commandtest.Start})
			go func() { deleted <- m.deleteRemoved(t.Context(), c.Store.Snapshot()) }()
			time.Sleep(300 * time.Millisecond) // the answer is late
		}
		return res, err
	})
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1", "id-mm2"}}})
	done := <-deleted
	eventually(t, "the worker ends", func() bool { _, runs := m.workers.Load("data@1"); return !runs })
	if left := m.server.Volumes(); !done || len(left) > 0 {
		t.Error(done, left)
	}
}

// Neither a proposal that fails nor a master that answers again changes the state. Meanwhile one disk has the volume.
func TestNewVolumeGetsItsMastersSoonAfterAFault(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	m := masters(t, c, "mm1", "mm2")["mm2"]
	var looks, proposals atomic.Int32
	m.Alive = func(string) bool { return looks.Add(1) > 1 }
	m.Proposer = proposeFunc(func(ctx context.Context, cmd command.Command) (command.Result, error) {
		if proposals.Add(1) == 1 {
			return command.Result{}, errors.New("it is lost")
		}
		return c.Propose(ctx, cmd)
	})
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1"}}})
	m.BadDisk = func(string) bool { return false }
	var leading sync.WaitGroup
	leading.Go(func() { m.Lead(t.Context()) })
	t.Cleanup(leading.Wait)
	eventually(t, "it has two", func() bool { return len(state.Volumes.Get(c.Store.Snapshot(), "data").Members) == 2 })
}

// It would not serve the volume, and the copy of the previous primary would not count as complete any more.
func TestNoVolumeGoesToAMasterThatStops(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	m, stops, volume := all["mm1"], all["mm2"], replicated(t, c, "data")
	stops.Leave()
	if to := m.FirstWithSpace(t.Context(), []string{"id-mm2", "id-mm1"}); to != "id-mm1" {
		t.Error("it gets a new volume")
	}
	if err := stops.replace(t.Context(), volume(), "test"); err != nil || volume().Primary != "id-mm1" {
		t.Fatal("as the leader, it chooses itself", err)
	}
	if m.Leave(); volume().Primary != "id-mm1" {
		t.Error("the volume is handed to it; complete are", volume().InSync)
	}
}

// Other nodes would wait for the mounts of a master that has stopped.
func TestMasterThatStopsWaitsOnlyForMountsThatOthersWaitFor(t *testing.T) {
	for _, tt := range []struct {
		nodes []string
		want  bool
	}{{nil, false}, {[]string{"mm1"}, false}, {[]string{"mm1", "mm1"}, false}, {[]string{"mm2"}, false}, {[]string{"mm1", "mm2"}, true}} {
		c := commandtest.New()
		c.Node("mm1", "192.0.2.1", model.RoleAgent)
		c.Node("mm2", "192.0.2.2", model.RoleAgent)
		c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: []string{"id-mm1", "id-mm2"}}})
		c.Deploy(model.AppSpec{ID: "/test/web", Instances: 2, Volumes: []model.VolumeMount{{Name: "data", Path: "/data", Shared: true}}})
		for i, node := range tt.nodes {
			c.Run(fmt.Sprint("web.", i), "/test/web", node)
		}
		v := &Service{Node: config.Config{ID: "id-mm1"}}
		if got := v.sharesWhatItServes(c.Store.Snapshot()); got != tt.want {
			t.Errorf("with tasks on %v: %v", tt.nodes, got)
		}
	}
}
