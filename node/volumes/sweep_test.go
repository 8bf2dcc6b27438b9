package volumes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"appliance/nfs/mount"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/sched/runtime/runtimetest"
)

func TestMain(m *testing.M) {
	mount.Applet()
	os.Exit(runtimetest.Isolate(m)) // mount namespaces of other programs would keep loop devices busy
}

// recordMount writes the record of a mount whose target is not mounted. It returns the path of its files without extension.
func recordMount(t *testing.T, s mount.Spec) (base string) {
	t.Helper()
	h := fnv.New64a()
	h.Write([]byte(s.Target))
	base = filepath.Join(s.StateDir, fmt.Sprintf("mount-%016x", h.Sum64()))
	raw, err := json.Marshal(mount.Status{Spec: s, Kind: mount.KindFUSE})
	if err := errors.Join(err, os.MkdirAll(s.StateDir, 0o700), os.WriteFile(base+".json", raw, 0o600)); err != nil {
		t.Fatal(err)
	}
	return base
}

// While a sweep waits for the process of one unused mount, a task gets that volume or the next one.
func TestSweepKeepsTheMountOfANewTask(t *testing.T) {
	needs.Root(t)
	needs.Device(t, "/dev/fuse")
	for _, name := range []string{"a", "b"} {
		t.Run(name, func(t *testing.T) {
			c := commandtest.New()
			v := masters(t, c, "mm1")["mm1"]
			serveMounts(t, v.Service)
			ctx := t.Context()
			var racing sync.WaitGroup
			c.Must(&command.PutVolume{Volume: model.Volume{Name: name, Primary: "id-mm1", InSync: []string{"id-mm1"}}})
			eventually(t, "it is served", func() bool { return v.server.Serves(name) })
			recordMount(t, v.spec("b"))
			waits, end := hangAt(t, recordMount(t, v.spec("a"))+".lock")
			racing.Go(func() { v.sweep(ctx) })
			eventually(t, "the sweep waits", waits)

			c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: name, Path: "/data"}}})
			c.Task("db.1", "/test/db", "mm1")
			defer mount.ForceUnmount(ctx, v.stateDir(), v.spec(name).Target)
			mounted := make(chan struct{})
			racing.Go(func() {
				defer close(mounted)
				if _, err := v.Mount(ctx, name); err != nil {
					t.Error(err)
				}
			})
			select {
			case <-mounted:
			case <-time.After(time.Second): // it may wait for the sweep
			}
			end()
			racing.Wait()
			if left, err := mount.List(v.stateDir()); err != nil || len(left) != 1 || left[0].Volume != name || !left[0].Healthy {
				t.Errorf("the mounts are %+v, %v", left, err)
			}
		})
	}
}

// The volume was removed or restored, and the next sweep has not come yet.
func TestSaveLeavesOutTheMountOfAnEarlierVolume(t *testing.T) {
	needs.Root(t)
	needs.Device(t, "/dev/fuse")
	for _, earlier := range []string{"with changes", "killed"} {
		t.Run(earlier, func(t *testing.T) {
			c := commandtest.New()
			v := masters(t, c, "mm1")["mm1"]
			serveMounts(t, v.Service)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			use := func(id string) (kill func()) {
				c.Must(&command.PutVolume{Volume: model.Volume{Name: "db", ID: id, Primary: "id-mm1", InSync: []string{"id-mm1"}}})
				eventually(t, "it is served", func() bool { return v.server.Serves("db@" + id) })
				c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "db", Path: "/data"}}})
				c.Run("db."+id, "/test/db", "mm1")
				dir, err := v.Mount(ctx, "db")
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { _ = mount.ForceUnmount(ctx, v.stateDir(), dir) })
				if err := os.WriteFile(dir+"/dump", []byte(id), 0o600); err != nil {
					t.Fatal(err)
				}
				all, _ := mount.List(v.stateDir())
				return func() {
					_ = syscall.Kill(all[len(all)-1].PID, syscall.SIGKILL)
					eventually(t, "it has ended", func() bool { now, _ := mount.List(v.stateDir()); return !now[len(all)-1].Healthy })
				}
			}
			if kill := use("1"); earlier == "killed" {
				kill()
			}
			c.Observe("db.1", model.TaskKilled, nil)
			c.Must(&command.DeleteApp{App: "/test/db"}, &command.DeleteVolume{Name: "db", At: commandtest.Start})
			v.deleteRemoved(ctx, c.Store.Snapshot())
			kill := use("2")
			if err := v.Save(ctx, "db"); err != nil {
				t.Errorf("the changes are saved, but it says: %v", err)
			}

			kill()
			if v.Save(ctx, "db") == nil {
				t.Error("no error for the present mount")
			}
			old := commandtest.New()
			old.Must(&command.PutVolume{Volume: model.Volume{Name: "db", ID: "0", Primary: "id-mm1"}})
			if started := (&Service{Node: v.Node, Store: old.Store}); started.Save(ctx, "db") == nil {
				t.Error("no error with the old state of a node that has just started")
			}
		})
	}
}
