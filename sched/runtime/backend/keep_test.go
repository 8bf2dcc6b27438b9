package backend

import (
	"bytes"
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"appliance/sched/runtime"
	"appliance/sched/runtime/runtimetest"
)

// choose opens an engine, which must be want, and closes it after use.
func choose(t *testing.T, flag string, cfg Config, want string, use ...func(runtime.Runtime) error) {
	t.Helper()
	rt, why, err := Choose(context.Background(), flag, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Close()
	if rt.Name() != want {
		t.Fatalf("%s (%s), want %s", rt.Name(), why, want)
	}
	for _, f := range use {
		if err := f(rt); err != nil {
			t.Fatal(err)
		}
	}
}

func TestEngineIsKept(t *testing.T) {
	cfg := config(t)
	choose(t, "", cfg, "embedded")
	cfg.DockerHost = runtimetest.Dockerd(t)
	choose(t, "", cfg, "embedded")
	choose(t, "docker", cfg, "docker")
	choose(t, "auto", cfg, "docker")
}

// Containers of Docker may outlive it, but not the machine.
func TestDockerThatIsGoneIsNotReplaced(t *testing.T) {
	cfg := config(t)
	err := errors.Join(os.MkdirAll(cfg.Run, 0o700), os.WriteFile(cfg.record(), []byte("docker"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		var rt runtime.Runtime
		if rt, _, err = Choose(t.Context(), "", cfg); err == nil {
			rt.Close()
		}
	})
	if !errors.Is(err, runtime.ErrUnavailable) || !strings.Contains(err.Error(), "delete "+cfg.record()) {
		t.Fatal(err)
	}
	if err := os.Remove(cfg.record()); err != nil {
		t.Fatal(err)
	}
	choose(t, "", cfg, "embedded")
}

func TestNodeWithoutRecordKeepsTheEngineOfItsContainers(t *testing.T) {
	cfg := config(t)
	cfg.DockerHost = runtimetest.Dockerd(t)
	archive := runtimetest.DockerArchive(t, runtimetest.Image(t), runtimetest.ImageRef)
	ctx := context.Background()
	for _, engine := range []string{"embedded", "docker"} { // then both have one
		choose(t, engine, cfg, engine, func(rt runtime.Runtime) error {
			_, err := rt.Import(ctx, bytes.NewReader(archive))
			spec := runtime.ContainerSpec{ID: "web", Image: runtimetest.ImageRef, Args: []string{"run"}, Network: runtime.NetworkBridge}
			return errors.Join(err, rt.Create(ctx, spec), rt.Start(ctx, "web"))
		})
		defer choose(t, engine, cfg, engine, func(rt runtime.Runtime) error { return rt.Remove(ctx, "web") })
		if err := os.Remove(cfg.record()); err != nil {
			t.Fatal(err)
		}
		choose(t, "", cfg, engine)
	}
}
