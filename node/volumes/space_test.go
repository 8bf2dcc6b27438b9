package volumes

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/state"
)

// fillDisk leaves about so many bytes free on a master's disk, until remove is called.
func fillDisk(t *testing.T, m master, left uint64) (remove func() error) {
	t.Helper()
	f, err := os.Create(filepath.Join(m.dir, ".other"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := unix.Fallocate(int(f.Fd()), 0, 0, int64(m.server.Free()-left)); err != nil {
		t.Fatal(err)
	}
	return func() error { return os.Remove(f.Name()) }
}

func TestVolumeLeavesANearlyFullDiskOnlyForABetterOne(t *testing.T) {
	t.Parallel()
	c, members := commandtest.New(), []string{"id-mm1", "id-mm2", "id-mm3"}
	all := mastersOn(t, c, func() string { return needs.Disk(t, "400m") }, "mm1", "mm2", "mm3")
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: members[:1], Members: members}})
	volume := func() *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), "data") }
	eventually(t, "three complete copies", func() bool { return len(volume().InSync) == 3 })
	fillDisk(t, all["mm2"], 250<<20)
	remove := fillDisk(t, all["mm3"], 100<<20)
	fillDisk(t, all["mm1"], 6<<20)
	time.Sleep(4 * watchEvery)
	if vol := volume(); vol.Term != 0 {
		t.Fatal("it has moved to", vol.Primary)
	}
	if err := remove(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the master with space serves it", func() bool { return volume().Primary == "id-mm3" })
	eventually(t, "and accepts writes", func() bool { return all["mm3"].write(t, volume(), "f", make([]byte, 1<<20)) == nil })
}
