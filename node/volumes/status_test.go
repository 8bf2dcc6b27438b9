package volumes

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
)

// Apps must not start on an empty volume in the place of theirs, and it must not replace the copies of other masters.
func TestMissingDirectoryIsNoNewVolume(t *testing.T) {
	for name, term := range map[string]uint64{"it was served here": 0, "after a failover": 7} {
		t.Run(name, func(t *testing.T) {
			c := commandtest.New()
			c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}},
				&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
			dir, snap := t.TempDir(), c.Store.Snapshot()
			before := storage(t, c, "id-mm1", dir)
			if !before.adopt(t.Context(), snap) || before.server.Close() != nil {
				t.Fatal("not created")
			}
			here, aside := filepath.Join(dir, "data@1"), filepath.Join(t.TempDir(), "aside")
			if err := os.Rename(here, aside); err != nil {
				t.Fatal(err)
			}
			if term > 0 {
				c = commandtest.New()
				c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}},
					&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Term: term}})
				snap = c.Store.Snapshot()
			}
			v := storage(t, c, "id-mm1", dir)
			if term == 0 {
				v.Node.Data = before.Node.Data
			}
			if v.adopt(t.Context(), snap) || len(v.server.Volumes()) > 0 {
				t.Fatal("an empty volume was created")
			}
			if f := v.faults(snap); len(f) != 1 || !strings.Contains(f[0].Why, "data@1 is missing") || !strings.Contains(f[0].Fix, "appliance volumes rm data") {
				t.Errorf("%+v", f)
			}
			if err := os.Rename(aside, here); err != nil {
				t.Fatal(err)
			}
			if !v.adopt(t.Context(), snap) || len(v.faults(snap)) > 0 {
				t.Errorf("when it is back: %+v", v.faults(snap))
			}
		})
	}
}

// A restart does not help, and the disk may be fine.
func TestDamagedVolumeNamesTheWaysBack(t *testing.T) {
	for _, file := range []string{"store/wal-*", "store/snapshot", "volume.json"} {
		c := commandtest.New()
		vol := model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}
		c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}}, &command.PutVolume{Volume: vol})
		dir, snap := t.TempDir(), c.Store.Snapshot()
		v := storage(t, c, "id-mm1", dir)
		v.adopt(t.Context(), snap)
		tree, end, _ := v.tree(t.Context(), &vol)
		err := tree.Mkdir("a", 0o700)
		end()
		found, _ := filepath.Glob(filepath.Join(dir, "data@1", file))
		if err := errors.Join(err, v.server.Yield("data@1", false), os.WriteFile(found[0], []byte("damage"), 0o600)); err != nil {
			t.Fatal(err)
		}
		v.adopt(t.Context(), snap)
		if f := v.faults(snap); len(f) != 1 || !strings.Contains(f[0].Why, "damaged") || !strings.Contains(f[0].Fix, "--volume data") {
			t.Errorf("%s: %+v", file, f)
		}
	}
}

func TestStoppedVolumeWithOneCopyIsReported(t *testing.T) {
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	vol := model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1"}}
	c.Must(&command.PutVolume{Volume: vol})
	status := func() model.VolumeStatus { return all["mm2"].Status(t.Context())["data@1"] }
	eventually(t, "served", func() bool { return all["mm1"].write(t, &vol, "a", []byte("12345")) == nil })
	if s := status(); s.Failed != "" || s.UsedBytes == nil || *s.UsedBytes != 5 {
		t.Errorf("%+v", s)
	}
	defer breakDisk(t, all["mm1"], false)()
	lost := make(chan error, 1)
	go func() { lost <- all["mm1"].write(t, &vol, "b", []byte("x")) }()
	t.Cleanup(func() { <-lost })
	eventually(t, "reported", func() bool { return status().Failed != "" && len(all["mm1"].Faults()) == 1 })
}

func TestVolumeIsServedWithoutItsMark(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}},
		&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
	v := storage(t, c, "id-mm1", t.TempDir())
	if err := os.Symlink("nowhere", v.Node.Dir("served")); err != nil { // nothing can be created there
		t.Fatal(err)
	}
	if !v.adopt(t.Context(), c.Store.Snapshot()) || !v.server.Serves("data@1") {
		t.Error("it is not served")
	}
	if _, err := v.makeLocal(t.Context(), &model.Volume{Name: "local", ID: "2", Primary: "id-mm1", Local: true}); err != nil {
		t.Error(err)
	}
	if err := os.Remove(v.Node.Dir("served")); err != nil {
		t.Fatal(err)
	}
	if v.adopt(t.Context(), c.Store.Snapshot()); !v.had("data@1") {
		t.Error("the mark is not written later")
	}
}
