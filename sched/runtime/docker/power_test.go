package docker

import (
	"cmp"
	"testing"

	"appliance/raft/needs"
	"appliance/sched/runtime"
	"appliance/sched/runtime/runtimetest"
)

// An image that a node has pulled just before a power cut runs after it.
func TestImagesSurviveAPowerCut(t *testing.T) {
	runtimetest.NeedsRoot(t)
	disk, blobs := needs.NewPoweredDisk(t, 512<<20), runtimetest.Image(t)
	host, _ := runtimetest.Registry(t, blobs, "team/app")
	ref := host + "/team/app@" + runtimetest.Digest(blobs.Manifest)
	pulled := func(t *testing.T) *Runtime {
		rt, err := Open(t.Context(), Config{Host: runtimetest.DockerdIn(t, disk.Dir+"/docker"), Node: "n"})
		if err == nil {
			t.Cleanup(func() { _ = rt.Close() })
			_, err = rt.Pull(t.Context(), ref, runtime.PullOptions{})
		}
		if err != nil {
			t.Fatal(err)
		}
		return rt
	}
	t.Run("before", func(t *testing.T) { pulled(t); disk.Cut() }) // its engine ends with it
	disk.Restart()
	rt := pulled(t)
	defer rt.Remove(t.Context(), "app")
	if err := cmp.Or(rt.Create(t.Context(), runtime.ContainerSpec{ID: "app", Image: ref}), rt.Start(t.Context(), "app")); err != nil {
		t.Fatal(err)
	}
	if exit, err := rt.Wait(t.Context(), "app"); err != nil || exit.Code != 3 {
		t.Errorf("%+v, %v, want the exit code 3", exit, err)
	}
}
