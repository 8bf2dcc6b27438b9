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
	"strings"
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
	Node string // the node's id: names cgroups, and separates nodes that share an engine
	Data string // on disk, such as /var/lib/appliance
	Run  string // on tmpfs, such as /run/appliance: at most 36 bytes
	// Record is the file with the name of the node's engine, in a directory that exists only
	// if an engine was opened before. Empty: the engine is chosen each time.
	Record  string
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
// For "" and "auto" it opens the one that the node has used before; the first
// time a Docker engine that answers, else the embedded one. The second result
// is the reason, for the log.
func Choose(ctx context.Context, flag string, cfg Config) (rt runtime.Runtime, why string, err error) {
	if cfg.Record == "" {
		return runtime.Choose(ctx, flag, candidates(cfg))
	}
	raw, err := os.ReadFile(cfg.Record)
	if err != nil && !os.IsNotExist(err) {
		return nil, "", err
	}
	recorded, kept := strings.TrimSpace(string(raw)), ""
	if flag == "" || flag == "auto" {
		if kept = recorded; kept == "" {
			kept = usedBefore(ctx, cfg)
		}
	}
	if kept == "" {
		rt, why, err = runtime.Choose(ctx, flag, candidates(cfg))
	} else {
		rt, err = reopen(ctx, kept, cfg)
		why = "this node has used it before"
	}
	if err != nil || rt.Name() == recorded {
		return rt, why, err
	}
	if err = os.MkdirAll(filepath.Dir(cfg.Record), 0o700); err == nil {
		err = durable.Write(cfg.Record, []byte(rt.Name()+"\n"))
	}
	if err != nil {
		return nil, "", errors.Join(fmt.Errorf("record the container engine: %w", err), rt.Close())
	}
	return rt, why, nil
}

// engineWait is how long the node's engine is waited for: at boot it may start later than the node.
const engineWait = 30 * time.Second

// reopen opens the engine that may have containers of this node. Another one would start
// their tasks a second time.
func reopen(ctx context.Context, name string, cfg Config) (runtime.Runtime, error) {
	all := candidates(cfg)
	i := slices.IndexFunc(all, func(c runtime.Candidate) bool { return c.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("%s names the unknown runtime %q; write docker, embedded or containerd into it", cfg.Record, name)
	}
	for end := time.Now().Add(engineWait); ; {
		_, err := all[i].Probe(ctx)
		if err == nil {
			return all[i].Open(ctx)
		}
		if time.Now().After(end) || sleep.For(ctx, time.Second) != nil {
			return nil, &runtime.Error{Kind: runtime.ErrUnavailable, What: "runtime " + name + ", which this node has used before", Why: err,
				Do: "start it; if it is gone for good and none of its containers runs, change to the embedded engine: echo embedded > " + cfg.Record}
		}
	}
}

// usedBefore returns the engine of a node whose previous release has recorded none;
// "" if it is free to choose.
func usedBefore(ctx context.Context, cfg Config) string {
	if _, err := os.Stat(filepath.Dir(cfg.Record)); err != nil {
		return ""
	}
	if _, err := os.Stat(cfg.embedded().Root); os.IsNotExist(err) {
		return "docker" // the embedded engine was never opened
	}
	if containerd.HasContainers(cfg.embedded()) && !runsInDocker(ctx, cfg) {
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
