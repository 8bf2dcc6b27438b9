package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"appliance/lb/vip"
	"appliance/node/config"
	"appliance/node/volumes"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/mounts"
	"appliance/sched/runtime/containerd"
	"appliance/sched/runtime/network"

	"golang.org/x/sys/unix"
)

// Leave removes a node from this machine: its containers, mounts and secrets, and its data with
// images and volumes. The node must have stopped. After an error it can be repeated.
func Leave(data, run string) error { return leave(data, run, removeRules) }

// leave is Leave. Tests replace resetKernel, which would affect any node of their machine.
func leave(data, run string, resetKernel func() error) error {
	lock, err := config.LockData(data)
	if os.IsNotExist(err) {
		return model.Errorf(model.CodeNotFound, "this machine is not part of a cluster").Because("there is no %s", data)
	}
	if err != nil {
		return err
	}
	defer lock.Close()
	c, err := config.Load(data, run)
	if err == nil {
		if err := volumes.Abandon(c); err != nil {
			return err
		}
		if err := endContainers(c); err != nil {
			return err
		}
	}
	if err := removeSecrets(secretDir(run)); err != nil {
		return err
	}
	if err := resetKernel(); err != nil {
		return err
	}
	if err := volumes.RequireDisks(config.Config{Name: "this machine", Data: data}); err != nil { // their data would stay
		return err
	}
	// The configuration goes first: a half-removed node must not start.
	path, second, _ := config.Config{Data: data}.Twice(config.File)
	if err := durable.RemoveTwice(path, second); err != nil {
		return err
	}
	return removeData(data)
}

// removeRules removes a node's rules of the packet filter, and the route and the cgroup that they need.
func removeRules() error {
	if there, _ := network.HostPortsFiltered(); there { // a kernel without nftables has none
		if err := network.RemoveHostPortFilter(); err != nil {
			return err
		}
	}
	if err := vip.RemoveFilter(); err != nil {
		return err
	}
	if err := network.RemoveDockerSlice(); err != nil {
		return err
	}
	if rules, route, _ := network.ClusterIPsApplied(); rules || route {
		return network.RemoveClusterIPs()
	}
	return nil
}

// endContainers ends the containers of the embedded runtime, which keep running when the
// node stops. Those of a Docker engine stay.
func endContainers(c config.Config) error {
	return containerd.Sweep(containerd.Config{Node: c.ID, Root: c.Dir("containers"), Run: filepath.Join(c.Run, "c")})
}

// secretDir returns where the agent keeps the plain secrets of its tasks.
func secretDir(run string) string { return filepath.Join(run, "secrets") }

// removeSecrets removes dir, which may be a tmpfs of its own. The files go first: a
// container that has them mounted would keep them in memory.
func removeSecrets(dir string) error {
	if err := os.RemoveAll(dir); !errors.Is(err, unix.EBUSY) {
		return err
	}
	if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount %s: %w", dir, err)
	}
	return os.RemoveAll(dir)
}

// removeData empties the data directory. It unmounts volumes first, since their files belong to the cluster.
// A disk for the node's own volumes stays, and is emptied: otherwise it would cover newer data after the next boot.
func removeData(data string) error {
	data, err := filepath.EvalSymlinks(data)
	if err == nil {
		data, err = filepath.Abs(data)
	}
	if err != nil {
		return err
	}
	disks := []string{filepath.Join(data, "local"), filepath.Join(data, "volumes")}
	if err := mounts.DetachBelow(data, disks...); err != nil {
		return fmt.Errorf("%w; nothing below %s was removed", err, data)
	}
	left, err := mounts.Below(data)
	if err != nil || slices.ContainsFunc(left, func(at string) bool { return !slices.Contains(disks, at) }) {
		return fmt.Errorf("still mounted: %v %w; nothing below %s was removed", left, err, data)
	}
	return empty(data, left)
}

// empty removes all that is in dir. Those of its directories that are named in kept are emptied instead.
func empty(dir string, kept []string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if path := filepath.Join(dir, e.Name()); slices.Contains(kept, path) {
			err = errors.Join(err, empty(path, nil))
		} else {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return err
}
