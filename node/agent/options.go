package agent

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"appliance/raft/model"
	"appliance/sched/runtime"
)

// complete returns the container's spec with the files that the app file has,
// and with the programs that run before the app.
func (c *container) complete(mounts []mount) (runtime.ContainerSpec, error) {
	texts, err := c.textMounts()
	if err != nil {
		return runtime.ContainerSpec{}, err
	}
	mounts, wrap := append(mounts, texts...), c.wrapped(nil)
	if c.spec.ContainerOptions().Init {
		self, err := os.Executable()
		if err != nil {
			return runtime.ContainerSpec{}, err
		}
		mounts, wrap = append(mounts, readOnly(initPath, self)), append([]string{initPath}, wrap...)
	}
	spec := containerSpec(c.cfg, c.task, c.spec, mounts)
	spec.Wrap = wrap
	return spec, nil
}

// textMounts writes the files whose content is in the release. They are not
// beside the secrets, where nothing can be executed: some are scripts.
func (c *container) textMounts() ([]mount, error) {
	dir := filepath.Join(filepath.Dir(LogDir(c.cfg.Dir, c.task.ID)), "files")
	uid, _ := owner(c.spec.User)
	var out []mount
	for i, f := range c.spec.ContainerOptions().Files {
		if f.Secret != "" || f.AmongSecrets() {
			continue
		}
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, err
		}
		path := filepath.Join(dir, strconv.Itoa(i))
		if err := writeOwned(path, []byte(f.Content), f, uid, 0o444); err != nil {
			return nil, fmt.Errorf("write the app's file %s: %w", f.Path, err)
		}
		out = append(out, readOnly(f.Path, path))
	}
	return out, nil
}

// addOptions converts the app's options for engines.
func addOptions(c *runtime.ContainerSpec, o *model.ContainerOptions) {
	c.ReadOnlyRootFS, c.StopSignal, c.Sysctls = o.ReadOnly, syscall.Signal(model.ParseSignal(o.StopSignal)), o.Sysctls
	c.Resources.Pids, c.ShmBytes = int64(o.Pids), int64(o.ShmSize)<<20
	for _, name := range o.CapAdd {
		c.CapAdd = append(c.CapAdd, model.CapabilityName(name))
	}
	for _, name := range o.CapDrop {
		c.CapDrop = append(c.CapDrop, model.CapabilityName(name))
	}
	for name, l := range o.Ulimits {
		c.Ulimits = append(c.Ulimits, runtime.Ulimit{Name: name, Soft: l.Soft, Hard: l.Hard})
	}
	slices.SortFunc(c.Ulimits, func(a, b runtime.Ulimit) int { return cmp.Compare(a.Name, b.Name) })
	for _, t := range o.Tmpfs {
		c.Tmpfs = append(c.Tmpfs, runtime.Tmpfs{Path: t.Path, Bytes: int64(t.Size) << 20, Mode: t.Mode})
	}
	for name, ip := range o.Hosts {
		c.ExtraHosts = append(c.ExtraHosts, runtime.HostEntry{IP: ip, Names: []string{name}})
	}
	slices.SortFunc(c.ExtraHosts, func(a, b runtime.HostEntry) int { return cmp.Compare(a.Names[0], b.Names[0]) })
}
