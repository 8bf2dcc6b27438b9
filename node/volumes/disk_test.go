package volumes

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"appliance/nfs/server"
	"appliance/node/config"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/raft/wire/wiretest"
)

// master is one of several in a process.
type master struct {
	*Service
	dir  string      // of its volumes
	busy *sync.Mutex // while it is held, the master gives up no volume
	deaf *sync.Mutex // while it is held, it accepts connections of primaries, and says nothing
	late chan func() // a change of the state that it gets only by the next Sync
	lost *sync.Map   // ids of the nodes that it takes for lost
}

// masters returns connected masters that serve volumes.
func masters(t *testing.T, c *commandtest.Cluster, names ...string) map[string]master {
	return mastersOn(t, c, t.TempDir, names...)
}

// mastersOn is masters with a function that returns the directory for the volumes of each.
func mastersOn(t *testing.T, c *commandtest.Cluster, disk func() string, names ...string) map[string]master {
	ca, out := wiretest.New(t), map[string]master{}
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	for _, name := range names {
		keys := ca.Keychain(t, "id-"+name, pki.Master)
		dir := disk()
		v := storage(t, c, "id-"+name, dir)
		v.Node = config.Config{ID: "id-" + name, Name: name, Role: model.RoleMaster, Data: t.TempDir(), Run: t.TempDir()}
		v.Dialer, v.Alive = wire.NewDialer(keys), func(string) bool { return true }
		busy, deaf, late := new(sync.Mutex), new(sync.Mutex), make(chan func(), 1)
		lost := new(sync.Map)
		v.Lost = func(id string) bool { _, is := lost.Load(id); return is }
		v.Sync = func(context.Context) error {
			select {
			case apply := <-late:
				apply()
			default:
			}
			return nil
		}
		v.Log = slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.MessageKey && a.Value.String() == "another master serves a volume now" {
				busy.Lock()
				defer busy.Unlock()
			}
			return a
		}}))
		rpc := http.NewServeMux()
		rpc.HandleFunc("POST "+PathPosition, v.ServePosition)
		rpc.HandleFunc("GET "+PathStatus, v.ServeStatus)
		rpc.HandleFunc("GET "+PathSpace, v.ServeSpace)
		rpc.HandleFunc("GET "+PathBlock, v.ServeBlock)
		rpc.HandleFunc("GET "+PathBackup, v.ServeBackup)
		rpc.HandleFunc("POST "+PathFiles, v.ServeFiles)
		server := wire.NewServer(keys, wiretest.Quiet())
		server.Handle(wire.Copies, func(c net.Conn, p wire.Peer) {
			deaf.Lock()
			serve := v.ServeCopy
			deaf.Unlock()
			serve(c, p)
		})
		server.Handle(wire.NFS, v.Serve)
		server.HandleHTTP(rpc)
		c.Must(&command.RegisterNode{Node: model.Node{ID: v.Node.ID, Name: name, Role: model.RoleMaster, Apps: true, Status: model.NodeReady, Level: command.Speaks, Addr: wiretest.Serve(t, server)}})
		out[name] = master{v, dir, busy, deaf, late, lost}
	}
	for _, v := range out {
		var all errgroup.Group
		all.Go(func() error { return v.serve(t.Context()) })
		all.Go(func() error { return v.watchDisk(t.Context()) })
		t.Cleanup(func() { _ = all.Wait() })
	}
	return out
}

func (m master) write(t *testing.T, vol *model.Volume, file string, data []byte) error {
	tree, end, err := m.tree(t.Context(), vol)
	if err != nil {
		return err
	}
	defer end()
	f, err := tree.Create(file, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, 0)
	return errors.Join(err, f.Close())
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("never:", what)
		}
	}
}

// breakDisk puts a pipe in the place of the log of a master's volumes, so that writes fail. Or the data of the second file
// of volume "data" and the probe hang, until remove is called.
func breakDisk(t *testing.T, m master, hang bool) (remove func()) {
	t.Helper()
	if hang {
		_, endFile := hangAt(t, filepath.Join(m.dir, "data@1", "store", "data", "03", "3"))
		_, endProbe := hangAt(t, filepath.Join(m.dir, ".probe"))
		return func() { endFile(); endProbe() }
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	replaceLog(t, m, w)
	return func() { r.Close() }
}

// replaceLog has a master write the logs of its volumes to w.
func replaceLog(t *testing.T, m master, w *os.File) {
	t.Helper()
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	found := false
	for _, f := range files {
		to, _ := os.Readlink("/proc/self/fd/" + f.Name())
		if !strings.HasPrefix(to, m.dir+"/") || !strings.HasPrefix(filepath.Base(to), "wal-") {
			continue
		}
		fd, err := strconv.Atoi(f.Name())
		if err == nil {
			err = unix.Dup3(int(w.Fd()), fd, unix.O_CLOEXEC)
		}
		if err != nil {
			t.Fatal(err)
		}
		found = true
	}
	if !found {
		t.Fatal("there is no log")
	}
}

func TestOnlyCopyContinuesWhenThereIsSpaceAgain(t *testing.T) {
	c, dir := commandtest.New(), t.TempDir()
	vol := model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1"}}
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}}, &command.PutVolume{Volume: vol})
	m := master{Service: storage(t, c, "id-mm1", dir), dir: dir}
	if !m.adopt(t.Context(), c.Store.Snapshot()) || m.write(t, &vol, "before", []byte("kept")) != nil {
		t.Fatal("it is not served")
	}
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	replaceLog(t, m, full)
	during := make(chan error, 1)
	go func() { during <- m.write(t, &vol, "during", []byte("x")) }()
	t.Cleanup(func() { <-during })
	eventually(t, "it stops", func() bool { return m.server.Err(vol.Identity()) != nil })
	if !m.adopt(t.Context(), c.Store.Snapshot()) || m.server.Err(vol.Identity()) != nil {
		t.Fatal("it is still stopped:", m.server.Err(vol.Identity()))
	}
	if err := m.write(t, &vol, "after", []byte("x")); err != nil {
		t.Error(err)
	}
	tree, end, err := m.tree(t.Context(), &vol)
	if err != nil {
		t.Fatal(err)
	}
	defer end()
	if got, err := fs.ReadFile(tree, "before"); err != nil || string(got) != "kept" {
		t.Errorf("the file has %q, %v", got, err)
	}
}

func TestMasterWithABadDiskHandsItsVolumesOver(t *testing.T) {
	for name, hang := range map[string]bool{"it fails": false, "it hangs": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := commandtest.New()
			all := masters(t, c, "mm1", "mm2")
			volume := replicated(t, c, "data")
			if err := all["mm1"].write(t, volume(), "before", []byte("acknowledged")); err != nil {
				t.Fatal(err)
			}
			remove := breakDisk(t, all["mm1"], hang)
			defer remove()
			lost := make(chan error, 1)
			go func() { lost <- all["mm1"].write(t, volume(), "during", []byte("x")) }()
			eventually(t, "another master serves it", func() bool { return volume().Primary == "id-mm2" })
			if fault := all["mm1"].DiskFault(); hang && !strings.Contains(fault, "has not written anything") || all["mm2"].DiskFault() != "" {
				t.Errorf("the doctor is told %q", fault)
			}
			eventually(t, "and accepts writes", func() bool { return all["mm2"].write(t, volume(), "after", []byte("x")) == nil })
			tree, end, err := all["mm2"].tree(t.Context(), volume())
			if err != nil {
				t.Fatal(err)
			}
			defer end()
			if got, err := fs.ReadFile(tree, "before"); err != nil || string(got) != "acknowledged" {
				t.Errorf("%q, %v", got, err)
			}
			remove()
			if err := <-lost; err == nil {
				t.Error("the master with the bad disk has acknowledged a write")
			}
		})
	}
}

// A master may need minutes to close its volumes. Meanwhile it must leave alone those that others serve.
func TestPreviousPrimaryMovesNoVolume(t *testing.T) {
	c := commandtest.New()
	old, members := masters(t, c, "mm1", "mm2", "mm3")["mm1"], []string{"id-mm1", "id-mm2", "id-mm3"}
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: members[:1], Members: members}})
	volume := func() *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), "data") }
	eventually(t, "three complete copies", func() bool { return len(volume().InSync) == 3 })
	old.busy.Lock()
	defer old.busy.Unlock()
	defer breakDisk(t, old, false)()
	lost := make(chan error, 1)
	go func() { lost <- old.write(t, volume(), "f", []byte("x")) }()
	t.Cleanup(func() { <-lost })
	eventually(t, "the others have it", func() bool { vol := volume(); return vol.Primary != "id-mm1" && len(vol.InSync) >= 2 })
	term := volume().Term
	time.Sleep(3 * watchEvery)
	if now := volume().Term; now != term {
		t.Errorf("it has moved again: term %d after %d", now, term)
	}
}

// A master whose disk is full cannot store that it was replaced.
func TestOutdatedMasterStopsNoCopy(t *testing.T) {
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2", "mm3")
	members := []string{"id-mm1", "id-mm2", "id-mm3"}
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: members[:1], Members: members}})
	complete := func() *model.Volume {
		t.Helper()
		for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			if vol := state.Volumes.Get(c.Store.Snapshot(), "data"); len(vol.InSync) == len(members) {
				return vol
			}
		}
		t.Fatal("the copies are never complete")
		return nil
	}
	old := complete()
	outdated := c.Store.Snapshot()
	c.Must(&command.MoveVolume{Name: "data", Epoch: old.Epoch, Primary: "id-mm2", InSync: members[1:2], Members: members})
	now := complete()
	if _, err := all["mm1"].position(t.Context(), c.Store.Snapshot(), "id-mm3", old); err == nil {
		t.Error("a copy has stopped for a previous primary")
	}
	if _, err := all["mm1"].position(t.Context(), c.Store.Snapshot(), "id-mm3", now); err != nil {
		t.Error(err)
	}
	if err := all["mm1"].replace(t.Context(), old, "its disk is full"); err != nil {
		t.Fatal(err)
	}
	all["mm1"].noteFailure(old.Identity(), errors.New("the disk is full"))
	if faults := all["mm1"].faults(outdated); len(faults) > 0 {
		t.Errorf("the previous primary reports %v", faults)
	}
}

func TestVolumeIsHandedOnlyToAMasterThatHasIt(t *testing.T) {
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "good", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1", "id-mm2"}}},
		&command.PutVolume{Volume: model.Volume{Name: "alone", ID: "2", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1"}}})
	volume := func(name string) *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), name) }
	eventually(t, "both are served", func() bool { return len(volume("good").InSync) == 2 && len(all["mm1"].serving()) == 2 })
	both := []string{"id-mm1", "removed"}
	c.Must(&command.MoveVolume{Name: "alone", Epoch: volume("alone").Epoch, Primary: "id-mm1", InSync: both, Members: both, Next: "removed"})
	eventually(t, "the move is given up", func() bool { return volume("alone").Next == "" && len(all["mm1"].serving()) == 2 })
	all["mm1"].Leave()
	if good, alone := volume("good").Primary, volume("alone").Primary; good != "id-mm2" || alone != "id-mm1" {
		t.Errorf("they are served by %s and %s", good, alone)
	}
}

// The cluster was recovered with an old copy, and then the master with the latest one returns.
func TestCopyFromBeforeARecoveryIsKept(t *testing.T) {
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	vol := model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1", "id-mm2"}}
	for _, m := range all {
		if err := errors.Join(m.server.Recovered(1), m.server.CreateVolume("data@1", server.VolumeOptions{Mode: 0o777}),
			os.WriteFile(filepath.Join(m.dir, "data@1", "of"), []byte(m.Node.Name), 0o600), m.server.Recovered(2)); err != nil {
			t.Fatal(err)
		}
	}
	c.Must(&command.PutVolume{Volume: vol})
	eventually(t, "copied", func() bool { return len(state.Volumes.Get(c.Store.Snapshot(), "data").InSync) == 2 })
	for name, want := range map[string]int{"mm1": 0, "mm2": 1} {
		if kept, _ := filepath.Glob(filepath.Join(all[name].dir, ".before-recovery-*-data@1", "of")); len(kept) != want {
			t.Errorf("%s has kept %v", name, kept)
		}
	}
}

// A row still names its complete copies when all of them are lost.
func TestLastCopyIsNotDeleted(t *testing.T) {
	c := commandtest.New()
	v := storage(t, c, "id-mm4", t.TempDir())
	others := []string{"id-mm1", "id-mm2", "id-mm3"}
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: others, Members: others}})
	if err := v.server.CreateVolume("data", server.VolumeOptions{}); err != nil {
		t.Fatal(err)
	}
	for _, lost := range []bool{true, false} {
		v.Lost = func(string) bool { return lost }
		if v.deleteUnwanted(t.Context(), c.Store.Snapshot()); (len(v.server.Volumes()) == 1) != lost {
			t.Errorf("lost %v: it has %v", lost, v.server.Volumes())
		}
	}
}
