// Package engines tests the agent with real container engines.
package engines

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"appliance/node/agent"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched/runtime"
	"appliance/sched/runtime/backend"
	"appliance/sched/runtime/containerd"
	"appliance/sched/runtime/runtimetest"
)

func TestMain(m *testing.M) {
	if containerd.Applet() || agent.Applet() { // in a container this binary is also the program that sets secrets
		return
	}
	os.Exit(runtimetest.Isolate(m))
}

// wrapper is the program that the agent puts before the command of a task with
// secrets.
const wrapper = "/run/appliance-with-secrets"

func TestSecrets(t *testing.T) {
	for _, name := range []string{"docker", "embedded", "containerd"} {
		t.Run(name, func(t *testing.T) {
			runtimetest.NeedsRoot(t)
			run, err := os.MkdirTemp("/run", "s")
			if err != nil {
				t.Fatal(err)
			}
			cfg := backend.Config{Node: runtimetest.CgroupPrefix + filepath.Base(run), Data: runtimetest.Dir(t), Run: run, Log: slog.New(slog.DiscardHandler)}
			switch name {
			case "docker":
				cfg.DockerHost = runtimetest.Dockerd(t)
			case "containerd":
				cfg.ContainerdAddress = runtimetest.Containerd(t)
			}
			rt, _, err := backend.Choose(t.Context(), name, cfg)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				if err := rt.Close(); err != nil {
					t.Error(err)
				}
			})
			t.Run("tasks", func(t *testing.T) { testSecrets(t, rt) })
		})
	}
}

// testSecrets runs two tasks by an agent with this engine. Each must have its own
// secret, as a file and in its environment, and not the other's. No file of the engine
// may contain either, and after the tasks have ended, no file at all. Each also has the files
// of its app file and a tmpfs, which is all that it can write to.
func testSecrets(t *testing.T, rt runtime.Runtime) {
	h := newKeeper(t, rt)
	exec := func(id string, args ...string) (int, string) {
		var out bytes.Buffer
		code, err := rt.Exec(t.Context(), id, runtime.ExecSpec{Args: args, Stdout: &out})
		if err != nil {
			t.Fatalf("%s %v: %v", id, args, err)
		}
		return code, out.String()
	}
	for _, app := range []struct{ name, user string }{{"one", ""}, {"two", "1234"}} {
		h.run(t, app.name, app.user)
	}
	for _, app := range []struct{ own, other string }{{"one", "two"}, {"two", "one"}} {
		id := app.own
		if _, out := exec(id, "/app", "read", "/run/secrets/"+app.own); out != h.values[app.own] {
			t.Errorf("%s: its file has %q", app.own, out)
		}
		if _, out := exec(id, wrapper, "/app", "env", "SECRET"); out != "SECRET="+h.values[app.own]+"\n" {
			t.Errorf("%s: its environment has %q", app.own, out)
		}
		if _, out := exec(id, "/app", "read", "/proc/1/environ"); !strings.Contains(out+"\x00", "\x00SECRET="+h.values[app.own]+"\x00") {
			t.Errorf("%s: the app was started with %q", app.own, out)
		}
		if code, out := exec(id, "/app", "read", "/run/secrets/"+app.other); code == 0 {
			t.Errorf("%s reads %q", app.own, out)
		}
		if code, _ := exec(id, "/app", "write", "/run/secrets/"+app.own, "x"); code == 0 {
			t.Errorf("%s can change its secret", app.own)
		}
		for path, want := range map[string]string{"/etc/app/password": h.values[app.own], "/etc/app/config": "of " + app.own, "/run/secrets/config": "of " + app.own} {
			if code, _ := exec(id, "/app", "write", path, "x"); code == 0 {
				t.Errorf("%s can change %s", app.own, path)
			}
			if _, out := exec(id, "/app", "read", path); out != want {
				t.Errorf("%s: %s has %q", app.own, path, out)
			}
		}
		if code, _ := exec(id, "/app", "write", "/scratch/file", "x"); code != 0 {
			t.Errorf("%s cannot write to its tmpfs", app.own)
		}
		if code, _ := exec(id, "/app", "write", "/tmp/file", "x"); code == 0 {
			t.Errorf("%s can change its image", app.own)
		}
	}
	h.nowhere(t)
	h.Must(&command.StopTasks{Tasks: []string{"one", "two"}, Why: "the test has ended"})
	runtimetest.Eventually(t, "the containers go", func() bool {
		list, err := rt.List(t.Context(), map[string]string{"appliance.node": h.node})
		return err == nil && len(list) == 0
	})
	runtimetest.Eventually(t, "the secrets go", func() bool {
		left, err := os.ReadDir(h.dir)
		return err == nil && len(left) == 0
	})
	h.nowhere(t)
	if err := syscall.Unmount(h.dir, 0); err != nil {
		t.Error("the secrets' tmpfs is still in use:", err)
	}
}

// keeper is an agent with the suite's driver, and its masters.
type keeper struct {
	*commandtest.Cluster
	node, dir string            // dir: the agent's directory for secrets
	values    map[string]string // the secret of each task
}

// present is a driver whose images are already present.
type present struct{ runtime.Runtime }

func (present) Pull(context.Context, string, runtime.PullOptions) (runtime.Image, error) {
	return runtime.Image{}, nil
}

func newKeeper(t *testing.T, rt runtime.Runtime) *keeper {
	h := &keeper{Cluster: commandtest.New(), node: "id-ms1", dir: filepath.Join(runtimetest.Dir(t), "secrets"), values: map[string]string{}}
	h.Node("ms1", "127.0.0.1", model.RoleAgent)
	imgs, err := rt.Import(t.Context(), bytes.NewReader(runtimetest.DockerArchive(t, withLibraries(t), secretsRef)))
	if err != nil || len(imgs) != 1 {
		t.Fatal("import:", imgs, err)
	}
	a, err := agent.Open(agent.Config{Node: h.node, Name: "ms1", Addr: "127.0.0.1", Dir: runtimetest.Dir(t), Store: h.Store, Proposer: h, Runtime: present{rt},
		Fresh: func() bool { return true }, SecretDir: h.dir, Log: slog.New(slog.DiscardHandler),
		Secrets: func(_ context.Context, task string) (map[string][]byte, error) {
			return map[string][]byte{task: []byte(h.values[task])}, nil
		}})
	if err != nil {
		t.Fatal(err)
	}
	run, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- a.Run(run) }()
	t.Cleanup(func() {
		stop()
		if err := errors.Join(<-done, a.Close()); err != nil {
			t.Error(err)
		}
		_ = syscall.Unmount(h.dir, syscall.MNT_DETACH) // if the test has failed
	})
	return h
}

// run places the task of an app with the same name, and waits until it runs.
func (h *keeper) run(t *testing.T, name, user string) {
	t.Helper()
	h.values[name] = name + "/" + rand.Text()
	app := "/test/" + name
	spec := model.AppSpec{ID: app, Image: secretsRef, Args: []string{"run"}, User: user, Network: "none", Secrets: map[string]string{"SECRET": name}}
	spec.Container = &model.ContainerOptions{ReadOnly: true, Tmpfs: []model.Tmpfs{{Path: "/scratch", Size: 1}}, Files: []model.ContainerFile{
		{Path: "/etc/app/password", Secret: name}, {Path: "/etc/app/config", Content: "of " + name}, {Path: "/run/secrets/config", Content: "of " + name}}}
	h.Must(&command.PutSecret{Secret: model.Secret{Name: name, Env: "test", Version: 1, Key: "k1", Wrapped: []byte("only masters open it")}},
		&command.CreateRelease{Release: model.Release{App: app, Spec: spec}, Instances: 1, Deployment: model.Deployment{ID: name}},
		&command.CreateTasks{Tasks: []model.Task{{ID: name, App: app, Release: 1, Env: "test"}}},
		&command.Place{Placements: []model.Placement{{Task: name, Node: h.node}}})
	runtimetest.Eventually(t, name+" runs", func() bool {
		st := state.Tasks.Get(h.Store.Snapshot(), name).Status
		if st.State.Terminal() {
			t.Fatalf("%s: %s %s", name, st.State, st.Message)
		}
		return st.State == model.TaskRunning
	})
}

// nowhere searches for the secrets in all files of the engine and the agent: on
// disk, and in the run directory.
func (h *keeper) nowhere(t *testing.T) {
	t.Helper()
	looked := 0
	for _, root := range []string{filepath.Dir(runtimetest.Dir(t)), "/run"} {
		err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
			switch {
			case path == h.dir:
				return fs.SkipDir
			case err != nil || !d.Type().IsRegular():
				return nil // deleted meanwhile, or not a file
			}
			text, err := os.ReadFile(path)
			if err != nil {
				return nil
			}
			looked++
			for name, value := range h.values {
				if bytes.Contains(text, []byte(value)) {
					t.Errorf("%s has the secret of %s", path, name)
				}
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if looked < 10 {
		t.Errorf("only %d files were found", looked)
	}
}

const secretsRef = "conformance.test/secrets:1"

// withLibraries returns the suite's image with the libraries of this test's
// binary, which runs in it to set the secrets: with the race detector the
// binary is not static.
func withLibraries(t *testing.T) runtimetest.Blobs {
	t.Helper()
	files := map[string][]byte{}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	list, _ := exec.Command("ldd", self).Output() // fails for a static binary
	for word := range strings.FieldsSeq(string(list)) {
		if !strings.HasPrefix(word, "/") {
			continue
		}
		if files[word[1:]], err = os.ReadFile(word); err != nil {
			t.Fatal(fmt.Errorf("a library: %w", err))
		}
	}
	return runtimetest.ImageWith(t, files)
}
