// Package backend chooses a container engine. Only this package imports all
// drivers.
package backend

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"appliance/raft/durable"
	"appliance/raft/sleep"
	"appliance/sched/runtime"
	"appliance/sched/runtime/containerd"
	"appliance/sched/runtime/docker"
	"appliance/sched/runtime/network"
)

// Config is what the engines need.
type Config struct {
	Node    string // the node's id: names cgroups, and separates nodes that share an engine
	Data    string // on disk, such as /var/lib/appliance
	Run     string // on tmpfs, such as /run/appliance: at most 36 bytes
	Network network.Config
	// DockerHost and ContainerdAddress replace the default sockets.
	DockerHost        string
	ContainerdAddress string
	OCIRuntime        string
	Log               *slog.Logger
}

// defaultContainerd is the usual path of containerd's socket.
const defaultContainerd = "/run/containerd/containerd.sock"

// Choose opens the engine named by flag ("docker", "containerd", "embedded").
// For "" and "auto" it opens the one that the node has used since the machine started, else
// a Docker engine that answers, else the embedded one. The second result is the reason, for the log.
func Choose(ctx context.Context, flag string, cfg Config) (rt runtime.Runtime, why string, err error) {
	kept := ""
	if flag == "" || flag == "auto" {
		kept = usedBefore(ctx, cfg)
	}
	if kept != "" {
		rt, err = reopen(ctx, kept, cfg)
		why = "this node has used it before"
	} else {
		rt, why, err = runtime.Choose(ctx, flag, candidates(cfg))
	}
	if err != nil {
		return nil, "", err
	}
	if err = os.MkdirAll(cfg.Run, 0o700); err == nil {
		err = durable.Write(cfg.record(), []byte(rt.Name()))
	}
	if err != nil {
		return nil, "", errors.Join(fmt.Errorf("record the container engine: %w", err), rt.Close())
	}
	return rt, why, nil
}

// record is the file with the name of the node's engine. A restart of the machine ends it, and all containers.
func (c Config) record() string { return filepath.Join(c.Run, "runtime-"+c.Node) }

// engineWait is how long the node's engine is waited for: it may be restarting, too.
const engineWait = 30 * time.Second

// reopen opens the engine that may have containers of this node. Another one would start
// their tasks a second time.
func reopen(ctx context.Context, name string, cfg Config) (runtime.Runtime, error) {
	for end := time.Now().Add(engineWait); ; {
		rt, _, err := runtime.Choose(ctx, name, candidates(cfg))
		if err == nil {
			return rt, nil
		}
		if time.Now().After(end) || sleep.For(ctx, time.Second) != nil {
			return nil, &runtime.Error{Kind: runtime.ErrUnavailable, What: "runtime " + name + ", which may run containers of this node", Why: cause(err),
				Do: "start it; if it is gone for good, restart the machine, or make sure that none of them runs and delete " + cfg.record()}
		}
	}
}

// cause returns why an engine is not available, without the words about its choice.
func cause(err error) error {
	if e, ok := errors.AsType[*runtime.Error](err); ok && e.Why != nil {
		return e.Why
	}
	return err
}

// usedBefore returns the engine that may run containers of this node; "" if there is none.
func usedBefore(ctx context.Context, cfg Config) string {
	if name, err := os.ReadFile(cfg.record()); err == nil {
		return string(name)
	}
	if containerd.HasContainers(cfg.embedded()) && !runsInDocker(ctx, cfg) { // previous releases leave no record
		return "embedded"
	}
	return ""
}

// runsInDocker reports whether Docker answers and runs a container of this node.
func runsInDocker(ctx context.Context, cfg Config) bool {
	rt, err := docker.Open(ctx, cfg.docker())
	if err != nil {
		return false
	}
	defer rt.Close()
	list, _ := rt.List(ctx, nil)
	return slices.ContainsFunc(list, func(st runtime.Status) bool { return st.State == runtime.StateRunning })
}

func (c Config) docker() docker.Config {
	return docker.Config{Host: c.DockerHost, Node: c.Node, Log: c.Log}
}

func (c Config) embedded() containerd.Config {
	return containerd.Config{Node: c.Node, Root: filepath.Join(c.Data, "containers"), Run: filepath.Join(c.Run, "c"),
		OCIRuntime: c.OCIRuntime, Network: c.Network, Log: c.Log}
}

func candidates(cfg Config) []runtime.Candidate {
	dockerConf, ctd := cfg.docker(), cfg.embedded()
	external := ctd
	if external.Address = cfg.ContainerdAddress; external.Address == "" {
		external.Address = defaultContainerd
	}
	return []runtime.Candidate{
		{
			Name: "docker", Automatic: true,
			Probe: func(ctx context.Context) (string, error) { return docker.Probe(ctx, dockerConf) },
			Open:  func(ctx context.Context) (runtime.Runtime, error) { return open(docker.Open(ctx, dockerConf)) },
		},
		{
			Name: "embedded", Automatic: true,
			Probe: func(context.Context) (string, error) {
				if os.Geteuid() != 0 {
					return "", errors.New("needs root")
				}
				return "no Docker engine answers; this process has root and uses the embedded engine", nil
			},
			Open: func(ctx context.Context) (runtime.Runtime, error) { return open(containerd.Open(ctx, ctd)) },
		},
		{
			Name: "containerd", // only by name: its owner may not expect containers of others
			Probe: func(context.Context) (string, error) {
				if _, err := os.Stat(external.Address); err != nil {
					return "", fmt.Errorf("no containerd: %w", err)
				}
				return "containerd at " + external.Address, nil
			},
			Open: func(ctx context.Context) (runtime.Runtime, error) { return open(containerd.Open(ctx, external)) },
		},
	}
}

// open returns a nil interface for a nil driver.
func open[T runtime.Runtime](rt T, err error) (runtime.Runtime, error) {
	if err != nil {
		return nil, err
	}
	return rt, nil
}
