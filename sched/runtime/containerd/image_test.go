package containerd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"appliance/raft/needs"
	"appliance/sched/runtime"
	"appliance/sched/runtime/runtimetest"
)

func openEmpty(t *testing.T) *Runtime {
	t.Helper()
	rt, err := Open(t.Context(), testConfig(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := rt.Close(); err != nil {
			t.Error(err)
		}
	})
	return rt
}

func TestImportOCILayout(t *testing.T) {
	blobs := runtimetest.Image(t)
	digest := runtimetest.Digest(blobs.Manifest)
	for _, tc := range []struct{ name, ref, want string }{
		{"named", "registry.test/team/app:v1", "registry.test/team/app:v1"},
		{"bare tag", "v1", "import.local/image@" + digest},
		{"nameless", "", "import.local/image@" + digest},
	} {
		t.Run(tc.name, func(t *testing.T) {
			rt := openEmpty(t)
			imgs, err := rt.Import(t.Context(), bytes.NewReader(runtimetest.OCILayout(t, blobs, tc.ref)))
			if err != nil || len(imgs) != 1 || imgs[0].Ref != tc.want || imgs[0].Digest != digest {
				t.Fatalf("%+v, %v", imgs, err)
			}
			// The digest identifies the image, whatever its name.
			if err := rt.Create(t.Context(), runtime.ContainerSpec{ID: "c", Image: "127.0.0.1:5000/other@" + digest}); err != nil {
				t.Error(err)
			}
			if err := rt.Remove(t.Context(), "c"); err != nil {
				t.Error(err)
			}
		})
	}
	if _, err := openEmpty(t).Import(t.Context(), bytes.NewReader([]byte("not a tar"))); err == nil {
		t.Error("imported invalid data")
	}
}

// The node's registry endpoint serves images of any name.
func TestPullThroughEndpoint(t *testing.T) {
	rt := openEmpty(t)
	blobs := runtimetest.Image(t)
	host, transfers := runtimetest.Registry(t, blobs, "team/app")
	ref := "registry.cluster:5000/team/app@" + runtimetest.Digest(blobs.Manifest)
	var last [2]runtime.Progress
	for i := range last {
		img, err := rt.Pull(t.Context(), ref, runtime.PullOptions{Endpoint: host, Progress: func(p runtime.Progress) { last[i] = p }})
		if err != nil || img.Ref != ref {
			t.Fatalf("%+v, %v", img, err)
		}
	}
	if transfers.Load() != 2 {
		t.Errorf("%d blobs were sent, want the layer and the configuration once", transfers.Load())
	}
	for i, least := range []int{len(blobs.Layer), 1} { // the second pull needs no layer
		if p := last[i]; p.Total < int64(least) || p.Done != p.Total {
			t.Errorf("progress of pull %d ended at %+v", i+1, p)
		}
	}
	if err := rt.RemoveImage(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	if imgs, err := rt.Images(t.Context()); err != nil || len(imgs) != 0 {
		t.Errorf("%+v, %v", imgs, err)
	}
}

// The URLs of a layer are chosen by the author of the image. They must not let it send requests from the node to its own
// services, or to those of its network.
func TestLayersNameNoPrivateAddresses(t *testing.T) {
	var connections atomic.Int64
	private := httptest.NewUnstartedServer(http.NotFoundHandler())
	private.Config.ConnState = func(net.Conn, http.ConnState) { connections.Add(1) }
	private.Start()
	defer private.Close()
	_, port, _ := net.SplitHostPort(private.Listener.Addr().String())
	blobs := runtimetest.Image(t)
	var manifest ocispec.Manifest
	if err := json.Unmarshal(blobs.Manifest, &manifest); err != nil {
		t.Fatal(err)
	}
	manifest.Layers[0].URLs = []string{private.URL + "/layer", "https://127.0.0.1:" + port + "/layer", "https://localhost:" + port + "/layer"}
	blobs.Manifest, _ = json.Marshal(manifest)
	host, _ := runtimetest.Registry(t, blobs, "team/app")
	if _, err := openEmpty(t).Pull(t.Context(), host+"/team/app:v1", runtime.PullOptions{}); err != nil {
		t.Error("the registry has the layer, but:", err)
	}
	if connections.Load() != 0 {
		t.Error("the pull has connected to a private address")
	}
}

// A crash or a power cut can leave the directory of a snapshot without its record. The next one gets the same number.
func TestUnfinishedSnapshotFailsNothing(t *testing.T) {
	cfg, blobs := testConfig(t), runtimetest.Image(t)
	host, _ := runtimetest.Registry(t, blobs, "team/app")
	ref := "registry.cluster:5000/team/app@" + runtimetest.Digest(blobs.Manifest)
	dir := filepath.Join(cfg.store(), "io.containerd.snapshotter.v1.overlayfs", "snapshots")
	afterCrash := func(do func(*Runtime) error) {
		t.Helper()
		last := 0
		entries, _ := os.ReadDir(dir) // missing at first
		for _, e := range entries {
			n, _ := strconv.Atoi(e.Name())
			last = max(last, n)
		}
		if err := os.MkdirAll(filepath.Join(dir, strconv.Itoa(last+1), "fs"), 0o700); err != nil {
			t.Fatal(err)
		}
		rt, err := Open(t.Context(), cfg)
		if err == nil {
			err = cmp.Or(do(rt), rt.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	afterCrash(func(rt *Runtime) error {
		_, err := rt.Pull(t.Context(), ref, runtime.PullOptions{Endpoint: host})
		return err
	})
	afterCrash(func(rt *Runtime) error {
		return cmp.Or(rt.Create(t.Context(), runtime.ContainerSpec{ID: "c", Image: ref}), rt.Remove(t.Context(), "c"))
	})
}

// An image that a node has got just before a power cut runs after it.
func TestImagesSurviveAPowerCut(t *testing.T) {
	for _, how := range []string{"pulled", "imported"} {
		t.Run(how, func(t *testing.T) {
			cfg := testConfig(t)
			t.Setenv("TMPDIR", cfg.Root) // each server sets its own
			disk, blobs := needs.NewPoweredDisk(t, 512<<20), runtimetest.Image(t)
			cfg.Root = disk.Dir
			rt, err := Open(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			ref := "registry.cluster:5000/team/app@" + runtimetest.Digest(blobs.Manifest)
			if how == "pulled" {
				host, _ := runtimetest.Registry(t, blobs, "team/app")
				_, err = rt.Pull(t.Context(), ref, runtime.PullOptions{Endpoint: host})
			} else {
				_, err = rt.Import(t.Context(), bytes.NewReader(runtimetest.OCILayout(t, blobs, "")))
			}
			disk.Cut()
			_ = rt.Close()
			if err = cmp.Or(err, os.RemoveAll(cfg.Run)); err != nil {
				t.Fatal(err)
			}
			disk.Restart()
			if rt, err = Open(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			defer rt.Close()
			defer rt.Remove(t.Context(), "c")
			if err := cmp.Or(rt.Create(t.Context(), runtime.ContainerSpec{ID: "c", Image: ref}), rt.Start(t.Context(), "c")); err != nil {
				t.Fatal(err)
			}
			if exit, err := rt.Wait(t.Context(), "c"); err != nil || exit.Code != 3 {
				t.Errorf("%+v, %v, want the exit code 3", exit, err)
			}
		})
	}
}
