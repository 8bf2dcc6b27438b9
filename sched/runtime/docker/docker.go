// Package docker runs containers with a Docker engine, version 20.10 or later.
// No other package uses Docker's types.
package docker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/containerd/errdefs"
	"github.com/docker/docker/client"

	"appliance/sched/runtime"
	"appliance/sched/runtime/logs"
)

// Config selects an engine and the owner of its containers.
type Config struct {
	// Host is "unix:///path"; empty: $DOCKER_HOST, else /var/run/docker.sock.
	Host string
	// Node separates the containers of nodes that share an engine.
	Node string
	Log  *slog.Logger
}

// Labels on each container.
const (
	labelNode = runtime.LabelPrefix + "node"
	labelSpec = runtime.LabelPrefix + "spec"
)

// pingTimeout limits the first contact with an engine, callTimeout calls that
// do not wait for a container: an overloaded engine takes seconds.
const (
	pingTimeout = 5 * time.Second
	callTimeout = 2 * time.Minute
)

// Runtime is the driver for one engine.
type Runtime struct {
	cfg    Config
	api    *client.Client
	memory int64  // the machine's memory, to recognise "no limit"
	root   string // the engine's data directory

	ctx    context.Context // of the driver's goroutines
	cancel context.CancelFunc
	owned  sync.WaitGroup

	mu     sync.Mutex
	copies map[string]*copying // by container id
}

var _ runtime.Runtime = (*Runtime)(nil)

func dial(cfg Config) (*client.Client, error) {
	opts := []client.Opt{client.FromEnv, client.WithAPIVersionNegotiation()}
	if cfg.Host != "" {
		opts = append(opts, client.WithHost(cfg.Host))
	}
	api, err := client.NewClientWithOpts(opts...)
	if err != nil {
		return nil, runtime.Fail(runtime.ErrUnavailable, err, "Docker engine")
	}
	return api, nil
}

// Probe checks whether an engine answers, and returns which one.
func Probe(ctx context.Context, cfg Config) (string, error) {
	api, err := dial(cfg)
	if err != nil {
		return "", err
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	v, err := api.ServerVersion(ctx)
	if err != nil {
		return "", fmt.Errorf("no Docker engine answers at %s: %w", api.DaemonHost(), err)
	}
	return fmt.Sprintf("Docker engine %s answers at %s", v.Version, api.DaemonHost()), nil
}

// Open connects, and continues to copy the output of containers that a previous
// driver has started.
func Open(ctx context.Context, cfg Config) (*Runtime, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	api, err := dial(cfg)
	if err != nil {
		return nil, err
	}
	pingCtx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	info, err := api.Info(pingCtx)
	if err != nil {
		return nil, errors.Join(runtime.Fail(runtime.ErrUnavailable, err, "Docker engine at %s", api.DaemonHost()), api.Close())
	}
	r := &Runtime{cfg: cfg, api: api, memory: info.MemTotal, root: info.DockerRootDir, copies: map[string]*copying{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	if err := r.resumeLogs(ctx); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	r.owned.Go(func() { logs.RunRotation(r.ctx, cfg.Log, r.logDirs) })
	return r, nil
}

// Name is "docker".
func (r *Runtime) Name() string { return "docker" }

// Close stops copying output; a later driver continues it.
func (r *Runtime) Close() error {
	r.cancel()
	r.owned.Wait()
	return r.api.Close()
}

// Info queries the engine.
func (r *Runtime) Info(ctx context.Context) (runtime.Info, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	i, err := r.api.Info(ctx)
	if err != nil {
		return runtime.Info{}, wrap(err, "Docker engine")
	}
	out := runtime.Info{Name: r.Name(), Version: i.ServerVersion, OCIRuntime: i.DefaultRuntime, Cgroup: "v" + i.CgroupVersion, Storage: i.Driver,
		Features: runtime.Features{Processes: true, MemoryLimit: i.MemoryLimit, CPULimit: i.CPUCfsQuota, KeepsExits: true}}
	for _, n := range i.Plugins.Network {
		out.Features.Bridge = out.Features.Bridge || n == "bridge"
	}
	for _, s := range i.SecurityOptions {
		out.Features.Seccomp = out.Features.Seccomp || len(s) >= 12 && s[:12] == "name=seccomp"
	}
	if !i.LiveRestoreEnabled {
		out.Warnings = append(out.Warnings, "a restart of Docker stops every container: set \"live-restore\" in its daemon.json")
	}
	return out, nil
}

// wrap converts the engine's errors to those of package runtime.
func wrap(err error, format string, args ...any) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return runtime.Fail(nil, err, format, args...)
	case errdefs.IsNotFound(err):
		return runtime.Fail(runtime.ErrNotFound, nil, format, args...)
	case client.IsErrConnectionFailed(err):
		return runtime.Fail(runtime.ErrUnavailable, err, format, args...)
	}
	return runtime.Fail(nil, err, format, args...)
}
