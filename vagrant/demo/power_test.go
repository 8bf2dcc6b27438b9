package demo

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/raft/needs"
)

// TestPowerFailure lets all machines lose power and what they have not synced: just after they have joined, after an image
// was pushed, and while Notejam is in use. All that was acknowledged is there afterwards.
func TestPowerFailure(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	const volume = appName + "-" + envTest
	c, fail := newPoweredCare(t, "mm1", "mm2", "mm3")
	fail()
	c.must("build", c.o.App)
	fail()

	password := filepath.Join(t.TempDir(), "password")
	c.check(os.WriteFile(password, []byte("correct horse\n"), 0o600))
	c.must("deploy", appName)
	user := c.visitor()
	_, err := user.signUp(t.Context(), "newcomer@example.org")
	c.check(err)
	c.volume(volume)
	c.write(user, "first")
	c.must("volumes", "clone", volume, "trial")
	c.must("volumes", "cp", password, "trial:/file")
	c.must("lab", "exec", "mm1", "mkdir", repository)
	c.must("backup", "create", repository, "--password-file", password)
	c.must("kv", "put", "key", "kept")
	c.write(user, "last")
	fail()

	c.says("kept", "kv", "get", "key")
	c.shows(user, "never written", "first", "last")
	c.says("correct horse", "volumes", "cp", "trial:/file", "-")
	c.must("backup", "restore", repository, "--volume", volume, "--password-file", password)
}

// newPoweredCare is newCare with disks that can lose power. fail does that to all, and returns when the cluster works again.
func newPoweredCare(t *testing.T, machines ...string) (c care, fail func()) {
	t.Helper()
	var disks []*needs.PoweredDisk // first, so that they are removed after the lab
	for range machines {
		disks = append(disks, needs.NewPoweredDisk(t, 4<<30))
	}
	c = care{onlyMachines(t, newDemo(t), machines...), t}
	all := func(verb string) { c.must(append([]string{"lab", verb}, machines...)...) }
	c.must("lab", "up", "--bare", "--cluster", c.o.ClusterFile, "--name", c.o.Name)
	all("poweroff")
	for i, m := range machines {
		data := filepath.Join(c.o.Dir, m, "data")
		c.check(errors.Join(os.Remove(data), os.Symlink(disks[i].Dir, data)))
	}
	all("start")
	all("stop") // the services, until the machines have joined
	c.check(c.open())
	c.check(c.lab.Bootstrap(t.Context(), nil))
	works := func(ctx context.Context) error {
		var s api.Status
		out, err := c.run(ctx, "status", "--json")
		if err = cmp.Or(err, json.Unmarshal([]byte(out), &s)); err != nil {
			return err
		}
		unfit := func(n api.NodeView) bool { return !n.Alive || n.Vote != "voter" || n.Status != model.NodeReady }
		if !s.Fresh || len(s.Nodes) < len(machines) || slices.ContainsFunc(s.Nodes, unfit) {
			return errors.New("not all masters are back: " + out)
		}
		return nil
	}
	c.eventually(works)
	return c, func() {
		t.Helper()
		for _, d := range disks {
			d.Cut()
		}
		all("poweroff")
		for _, d := range disks {
			d.Restart()
		}
		all("start")
		c.eventually(works)
	}
}
