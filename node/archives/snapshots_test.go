package archives

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/config"
	"appliance/raft/archive"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
)

func TestScheduledSnapshots(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1"}})
	away := errors.New("no leader")
	s := &snapshots{dir: filepath.Join(t.TempDir(), "snapshots"), store: c.Store, term: func() uint64 { return 4 },
		sync: func(context.Context) error { return away }, log: slog.New(slog.DiscardHandler)}
	now := commandtest.Start
	change := func() { c.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "a"}}}) }
	step := func(name string, saved bool) string {
		t.Helper()
		path, err := s.step(t.Context(), now)
		if err != nil || (path != "") != saved {
			t.Fatalf("%s: %q %v", name, path, err)
		}
		return path
	}
	step("no contact with the masters", false)
	away = nil
	path := step("first", true)
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	info, _ := file.Stat()
	if h, err := archive.Verify(file, info.Size()); err != nil || h.Cluster != "c1" || h.Term != 4 || info.Mode().Perm() != 0o600 {
		t.Errorf("%+v %v %v", h, err, info.Mode())
	}
	now = now.Add(2 * SnapshotEvery)
	step("nothing has changed", false)
	change()
	step("changed", true)
	change()
	now = now.Add(SnapshotEvery - time.Minute)
	step("too early", false)
	now = now.Add(-10 * SnapshotEvery)
	step("the clock was set back", true)
	change()
	step("too early by the new clock", false)
	now = now.Add(20 * SnapshotEvery)
	cut := filepath.Join(s.dir, now.Format(snapshotStamp)+"-9"+snapshotExt+".tmp")
	saved := []string{filepath.Join(s.dir, "before"+snapshotExt), filepath.Join(s.dir, "20200101-by-hand"+snapshotExt)} // saved by a person
	for _, path := range append(saved, cut) {
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for range snapshotKeep + 2 {
		change()
		now = now.Add(SnapshotEvery)
		path = step("due", true)
	}
	for _, path := range saved {
		if err := os.Remove(path); err != nil {
			t.Errorf("a person's file: %v", err)
		}
	}
	files, _ := filepath.Glob(filepath.Join(s.dir, "*"))
	if len(files) != snapshotKeep || files[len(files)-1] != path {
		t.Errorf("%d files are kept: %v", len(files), files)
	}

	// A recovery has taken the cluster back to an earlier entry. A snapshot at each look would push out all others in an hour.
	c = commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1"}})
	s.store, now = c.Store, now.Add(SnapshotEvery)
	step("after a recovery", true)
	change()
	now = now.Add(snapshotLook)
	step("too early after a recovery", false)
}

// A master that returns knows the leader long before it has its entries. Its old state would pass for the newest snapshot.
func TestMasterThatIsBehindSavesNoSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, node := commandtest.New(), config.Config{Data: t.TempDir()}
		c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1"}})
		newest := c.Store.Index() + 1
		a := New(Config{Node: node, Store: c.Store, Term: func() uint64 { return 1 }, Log: slog.New(slog.DiscardHandler),
			Sync: func(ctx context.Context) error { return c.Store.WaitIndex(ctx, newest) }})
		var running sync.WaitGroup
		running.Go(func() { _ = a.snapshots.Run(t.Context()) })
		t.Cleanup(running.Wait) // before its directory is removed
		time.Sleep(time.Hour)
		synctest.Wait() // it wakes at the same instant
		if at, index := Newest(node.Dir(config.SnapshotDir)); !at.IsZero() {
			t.Errorf("it has saved entry %d of %d", index, newest)
		}
		c.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "a"}}})
		synctest.Sleep(2 * snapshotLook)
		if at, index := Newest(node.Dir(config.SnapshotDir)); index != newest || time.Since(at) > 3*snapshotLook {
			t.Errorf("after it has caught up: entry %d of %d, from %s", index, newest, at)
		}
	})
}
