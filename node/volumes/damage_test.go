package volumes

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"appliance/nfs/store"
	"appliance/node/shell"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
)

// A damaged block does not keep a volume from getting copies, and those are checked and repaired, too.
func TestDamageOfVolumesAndCopies(t *testing.T) {
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	primary, other := all["mm1"], all["mm2"]
	var asked atomic.Int32
	primary.Alive = func(string) bool { return asked.Add(1) > 2 }
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1"}}})
	volume := func() *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), "data") }
	data := bytes.Repeat([]byte("data"), 2048)
	eventually(t, "served", func() bool { return primary.write(t, volume(), "f", data) == nil })
	if err := primary.server.Yield("data@1", false); err != nil {
		t.Fatal(err)
	}
	closed, err := store.Open(filepath.Join(primary.dir, "data@1", "store"), store.Options{Reserve: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	if err := closed.Close(); err != nil { // computes the checksums
		t.Fatal(err)
	}
	file := func(m master) string { return filepath.Join(m.dir, "data@1", "store", "data", "02", "2") }
	set := func(m master, at int) {
		t.Helper()
		content := bytes.Clone(data)
		if at >= 0 {
			content[at] ^= 1
		}
		if err := os.WriteFile(file(m), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	repaired := func(m master) bool {
		got, err := os.ReadFile(file(m))
		return err == nil && bytes.Equal(got, data)
	}
	set(primary, 5000)
	c.Must(&command.MoveVolume{Name: "data", Epoch: 1, Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1", "id-mm2"}})
	eventually(t, "two complete copies", func() bool { return len(volume().InSync) == 2 })
	if asked.Load() <= 2 {
		t.Error("a copy was replaced that could not be asked for the damaged block")
	}
	if err := primary.Backup(t.Context(), volume(), io.Discard); err != nil {
		t.Error(err)
	}
	other.scrubDue(t.Context())
	for name, m := range all {
		if d := m.server.Damaged(); len(d) != 1 || d[0].File != file(m) {
			t.Errorf("%s reports %v", name, d)
		}
	}

	set(primary, -1)
	eventually(t, "the copy is repaired", func() bool { return len(other.server.Damaged()) == 0 && repaired(other) })
	set(primary, 1)
	if primary.scrubDue(t.Context()); !repaired(primary) {
		t.Error("the primary is not repaired")
	}
	set(other, 1)
	if err := other.server.Scrub(t.Context(), "data@1", 0); err != nil || !repaired(other) {
		t.Errorf("the copy is not repaired: %v", err)
	}
}

// unused returns two masters with complete copies of a volume that has a file, which nobody reads or writes.
func unused(t *testing.T, data []byte) (all map[string]master, volume func() *model.Volume) {
	c := commandtest.New()
	all = masters(t, c, "mm1", "mm2")
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1"}}})
	volume = func() *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), "data") }
	eventually(t, "served", func() bool { return all["mm1"].write(t, volume(), "f", data) == nil })
	c.Must(&command.MoveVolume{Name: "data", Epoch: 1, Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1", "id-mm2"}})
	eventually(t, "two complete copies", func() bool { return len(volume().InSync) == 2 })
	return all, volume
}

// The primary of an unused volume sends its copies nothing. One that has lost data must not stay complete.
func TestLostDataOfAnUnusedVolumeIsCopiedAgain(t *testing.T) {
	t.Parallel()
	data := bytes.Repeat([]byte("data"), 2048)
	removeDir := func(_ *testing.T, m master) error { return os.Rename(m.dir+"/data@1", m.dir+"/.gone") }
	for _, c := range []struct {
		name, master string
		lose         func(*testing.T, master) error
	}{
		{"files of a copy", "mm2", func(t *testing.T, m master) error {
			err := errors.Join(os.RemoveAll(m.dir+"/data@1/store/data"), os.RemoveAll(m.dir+"/data@1/store/sums"))
			_ = m.server.Scrub(t.Context(), "data@1", 0) // it stops the copy
			return err
		}},
		{"directory of a copy", "mm2", removeDir},
		{"directory of the primary", "mm1", removeDir},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			all, volume := unused(t, data)
			if err := c.lose(t, all[c.master]); err != nil {
				t.Fatal(err)
			}
			eventually(t, "the copy is made again", func() bool {
				got, _ := os.ReadFile(all[c.master].dir + "/data@1/store/data/02/2")
				return bytes.Equal(got, data) && len(volume().InSync) == 2
			})
		})
	}
}

// Otherwise the master with the only good disk could leave.
func TestCopyOfAnUnusedVolumeOnABadDiskIsNotComplete(t *testing.T) {
	t.Parallel()
	withBadProbes(t, func(t *testing.T, spoil func(master) (mend func())) {
		all, volume := unused(t, []byte("data"))
		mend := spoil(all["mm2"])
		eventually(t, "only the good copy is complete", func() bool { return slices.Equal(volume().InSync, []string{"id-mm1"}) })
		mend()
		eventually(t, "both are complete again", func() bool { return len(volume().InSync) == 2 })
	})
}

// One file that cannot be read must not keep the others in the volume, nor be copied with other data.
func TestCopyLeavesOutDamagedFiles(t *testing.T) {
	v := volumesForFiles(t)
	do := filesOf(t, v, "shared")
	var files []*tar.Header
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		files = append(files, &tar.Header{Name: name, Size: 3 << 20 / 2, Mode: 0o644})
	}
	if _, err := do(shell.ActionUnpack, "/", archiveOf(t, files...)); err != nil {
		t.Fatal(err)
	}
	stored, _ := filepath.Glob(filepath.Join(v.Node.Data, "..", "*", "shared", "store", "data", "*", "*"))
	if len(stored) != len(files) {
		t.Fatalf("the data files are %v", stored)
	}
	for _, path := range []string{stored[1], stored[3]} {
		if err := os.Truncate(path, 1<<20); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := do(shell.ActionPack, "/", nil); !strings.Contains(fmt.Sprint(err), "b in volume shared cannot be copied") {
		t.Fatal("before the damage is known:", err)
	}
	archive, err := do(shell.ActionPack, "/", nil)
	if !strings.Contains(fmt.Sprint(err), `["b" "d"]`) {
		t.Error(err)
	}
	if _, err := filesOf(t, v, "local")(shell.ActionUnpack, "/", strings.NewReader(archive)); err != nil || sizes(t, v, "local") != "a:1572864 c:1572864 e:1572864" {
		t.Errorf("the copy has %s: %v", sizes(t, v, "local"), err)
	}
	if _, err := do(shell.ActionPack, "/d", nil); !strings.Contains(fmt.Sprint(err), "it is damaged") {
		t.Error("only that file:", err)
	}
}
