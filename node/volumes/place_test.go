package volumes

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"appliance/nfs/store"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
)

// fillDisk leaves about so many bytes free on a master's disk, until remove is called.
func fillDisk(t *testing.T, m master, left uint64) (remove func() error) {
	t.Helper()
	f, err := os.Create(filepath.Join(m.dir, ".other"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	needs.Space(t, f, int64(store.Free(m.dir, left)))
	return func() error { return os.Remove(f.Name()) }
}

func TestVolumeLeavesANearlyFullDiskOnlyForABetterOne(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := mastersOn(t, c, func() string { return needs.Disk(t, "400m") }, "mm1", "mm2", "mm3")
	volume := replicated(t, c, "data", "id-mm3")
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

func TestNewVolumeGoesToAMasterWithSpace(t *testing.T) {
	t.Parallel()
	all := mastersOn(t, commandtest.New(), func() string { return needs.Disk(t, "400m") }, "mm1", "mm2", "mm3")
	for _, step := range []struct {
		master string
		left   uint64
		want   string
	}{{"mm1", 300 << 20, "id-mm1"}, {"mm1", 1 << 20, "id-mm2"}, {"mm2", 100 << 20, "id-mm3"}, {"mm3", 50 << 20, "id-mm2"}} {
		fillDisk(t, all[step.master], step.left)
		if got := all["mm1"].FirstWithSpace(t.Context(), []string{"removed", "id-mm1", "id-mm2", "id-mm3"}); got != step.want {
			t.Errorf("%+v: it goes to %s", step, got)
		}
	}
}

// Neither master has a volume, so nothing has told of the disk. One that is only slow is as late.
func TestNewVolumeAvoidsADiskThatDoesNotAnswer(t *testing.T) {
	t.Parallel()
	all := masters(t, commandtest.New(), "mm1", "mm2")
	first := func() string { return all["mm2"].FirstWithSpace(t.Context(), []string{"id-mm1", "id-mm2"}) }
	_, end := hangAt(t, filepath.Join(all["mm1"].dir, ".probe"))
	defer end()
	eventually(t, "it goes to the other master", func() bool { return first() == "id-mm2" })
	end()
	eventually(t, "the disk counts as good again", func() bool { return all["mm1"].DiskFault() == "" && first() == "id-mm1" })
}

// Master a serves a volume, and d has no copy.
func TestWhenASpareMasterGetsACopy(t *testing.T) {
	for name, c := range map[string]struct {
		down                       time.Duration // for so long c has been
		bad, members, inSync, want string
	}{
		"not for a reboot":                 {time.Minute, "", "abc", "ab", "abc"},
		"after a long absence":             {rebootTime + time.Second, "", "abc", "ab", "abd"},
		"at once if only one copy is left": {time.Minute, "", "abc", "ac", "abd"},
		"for a full disk":                  {0, "c", "abc", "ab", "abd"},
		"not while that copy is complete":  {0, "c", "abc", "abc", "abc"},
		"not if it is full itself":         {0, "cd", "abc", "ab", "abc"},
		"of a new volume":                  {0, "bc", "a", "a", "abd"},
	} {
		v := Service{Alive: func(id string) bool { return id != "c" || c.down == 0 }, BadDisk: func(id string) bool { return strings.Contains(c.bad, id) }}
		var all []*model.Node
		for id := range strings.SplitSeq("abcd", "") {
			all = append(all, &model.Node{ID: id, Status: model.NodeReady})
		}
		if c.down > 0 {
			all[2].Status, all[2].StatusSince = model.NodeDown, time.Now().Add(-c.down)
		}
		vol := &model.Volume{Primary: "a", Members: strings.Split(c.members, ""), InSync: strings.Split(c.inSync, "")}
		if got := strings.Join(v.members(all, nil, vol), ""); got != c.want {
			t.Errorf("%s: the members are %s", name, got)
		}
	}
}

func TestWhoseCutMovesAVolume(t *testing.T) {
	for _, c := range []struct {
		role               model.Role
		lost, uses, counts bool
	}{
		{model.RoleAgent, false, true, true},
		{model.RoleAgent, false, false, false},
		{model.RoleAgent, true, true, false},
		{model.RoleMaster, true, true, true},
	} {
		cluster := commandtest.New()
		cluster.Node("mm1", "192.0.2.1", model.RoleMaster)
		cluster.Must(&command.RegisterNode{Node: model.Node{ID: "id-user", Name: "user", Role: c.role, Apps: true, Status: model.NodeReady}})
		vol := model.Volume{Name: "data", Primary: "id-mm1"}
		cluster.Must(&command.PutVolume{Volume: vol})
		if c.uses {
			cluster.Deploy(model.AppSpec{ID: "/test/web", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
			cluster.Run("web.1", "/test/web", "user")
		}
		v := Service{Store: cluster.Store, Lost: func(string) bool { return c.lost }, CutFrom: func(string) []string { return []string{"id-user"} }}
		if v.ReachedByUsers("id-mm1", &vol) == c.counts {
			t.Errorf("%+v does not hold", c)
		}
	}
}
