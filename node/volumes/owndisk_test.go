package volumes

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"appliance/node/config"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/mounts"
	"appliance/raft/needs"
	"appliance/raft/state"
)

// The machine has booted without a disk that has "nofail" in /etc/fstab.
func TestNothingIsStoredInTheMountPointOfADisk(t *testing.T) {
	needs.Root(t)
	node := config.Config{ID: "id-mm1", Name: "mm1", Role: model.RoleMaster, Data: t.TempDir(), Run: t.TempDir()}
	t.Cleanup(func() { _ = mounts.DetachBelow(node.Data) })
	mount := func() {
		for _, dir := range []string{node.Dir("volumes"), node.Dir("local")} {
			if err := errors.Join(os.MkdirAll(dir, 0o700), unix.Mount("tmpfs", dir, "tmpfs", 0, "")); err != nil {
				t.Fatal(err)
			}
		}
	}
	c := commandtest.New()
	for _, name := range []string{"first", "second"} {
		c.Must(&command.PutVolume{Volume: model.Volume{Name: name, Primary: node.ID, InSync: []string{node.ID}}})
	}
	open := func() *Service {
		v, err := Open(Config{Node: node, Store: c.Store, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { v.server.Close(); v.listener.Close() })
		return v
	}
	use := func(v *Service, name string) (errs []error) {
		_, local := v.makeLocal(t.Context(), &model.Volume{Name: "local-" + name, Primary: node.ID, Local: true})
		_, restore := v.server.Restore("restored")
		return []error{local, restore, RequireDisks(node), v.lead(state.Volumes.Get(c.Store.Snapshot(), name)), v.server.DiskFault()}
	}
	mount()
	if err := errors.Join(append(use(open(), "first"), mounts.DetachBelow(node.Data))...); err != nil {
		t.Fatal(err)
	}
	v := open()
	for i, err := range use(v, "second") {
		if !strings.Contains(fmt.Sprint(err), "is not mounted on mm1") {
			t.Errorf("use %d: %v", i, err)
		}
	}
	mount()
	if v.server.Probe(); errors.Join(use(v, "second")...) != nil {
		t.Error("with a new disk:", use(v, "second"))
	}
}
