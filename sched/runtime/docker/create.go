package docker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/containerd/errdefs"
	"github.com/docker/docker/api/types/container"
	"github.com/docker/docker/api/types/mount"
	"github.com/docker/go-connections/nat"

	"appliance/sched/runtime"
	"appliance/sched/runtime/logs"
	"appliance/sched/runtime/network"
)

// Create creates the container. If that fails, the engine removes everything
// itself.
func (r *Runtime) Create(ctx context.Context, spec runtime.ContainerSpec) error {
	if err := spec.Validate(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if done, err := r.exists(ctx, spec); done || err != nil {
		return err
	}
	if r.local() {
		if err := network.CheckPorts(spec.ID, spec.Ports); err != nil {
			return err
		}
		for _, m := range spec.Mounts {
			if _, err := os.Stat(m.Source); err != nil {
				return &runtime.Error{Kind: runtime.ErrInvalid, What: "mount " + m.Source + " at " + m.Destination, Why: err, Do: "create it on the node first"}
			}
		}
	}
	if spec.LogDir != "" {
		if err := logs.Prepare(spec.LogDir); err != nil {
			return runtime.Fail(nil, err, "create container %s", spec.ID)
		}
	}
	conf, host, err := r.translate(spec)
	if err != nil {
		return err
	}
	if err := r.checkVolumes(ctx, spec, conf.Image); err != nil {
		return err
	}
	if err := r.wrap(ctx, spec, conf); err != nil {
		return err
	}
	if err := r.group(ctx, host); err != nil {
		return wrap(err, "create container %s", spec.ID)
	}
	_, err = r.api.ContainerCreate(ctx, conf, host, nil, nil, spec.ID)
	switch {
	case errdefs.IsNotFound(err):
		return &runtime.Error{Kind: runtime.ErrImageNotFound, What: "create container " + spec.ID + ": " + spec.Image, Do: "pull or import it first"}
	case errdefs.IsConflict(err): // created concurrently
		_, err := r.exists(ctx, spec)
		return err
	}
	return wrap(err, "create container %s", spec.ID)
}

// checkVolumes refuses a VOLUME of the image inside a mount that must be whole: the engine would put an anonymous volume
// there. To bind that directory of the mount instead would follow a link that an app has made.
func (r *Runtime) checkVolumes(ctx context.Context, spec runtime.ContainerSpec, image string) error {
	whole := map[string]bool{} // by path in the container
	for _, m := range spec.Tmpfs {
		whole[path.Clean(m.Path)] = false
	}
	for _, m := range spec.Mounts {
		whole[path.Clean(m.Destination)] = m.Whole
	}
	if !slices.ContainsFunc(spec.Mounts, func(m runtime.Mount) bool { return m.Whole }) {
		return nil
	}
	img, err := r.api.ImageInspect(ctx, image)
	if errdefs.IsNotFound(err) || err == nil && img.Config == nil {
		return nil // the creation reports a missing image
	} else if err != nil {
		return wrap(err, "create container %s", spec.ID)
	}
	for volume := range img.Config.Volumes {
		volume = path.Join("/", volume)
		for dir := volume; dir != "/"; dir = path.Dir(dir) {
			if kept, mounted := whole[dir]; kept && dir != volume {
				return &runtime.Error{Kind: runtime.ErrInvalid, What: "mount a volume at " + dir,
					Why: fmt.Errorf("with Docker the image's VOLUME %s would be outside of it, and be deleted with the instance", volume),
					Do:  "mount a volume at " + volume + ", or a tmpfs if its files need not be kept"}
			} else if mounted {
				break
			}
		}
	}
	return nil
}

// local reports whether the engine sees this machine's files and ports.
func (r *Runtime) local() bool { return strings.HasPrefix(r.api.DaemonHost(), "unix:") }

func (r *Runtime) exists(ctx context.Context, spec runtime.ContainerSpec) (bool, error) {
	old, _, err := r.inspect(ctx, spec.ID)
	if errors.Is(err, runtime.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if old.Hash() == spec.Hash() {
		return true, nil
	}
	return false, runtime.Fail(runtime.ErrConflict, nil, "create container %s", spec.ID)
}

func (r *Runtime) translate(spec runtime.ContainerSpec) (*container.Config, *container.HostConfig, error) {
	specJSON, err := json.Marshal(spec)
	if err != nil {
		return nil, nil, fmt.Errorf("create container %s: %w", spec.ID, err)
	}
	image, err := engineRef(spec.Image)
	if err != nil {
		return nil, nil, err
	}
	labels := map[string]string{labelNode: r.cfg.Node, labelSpec: string(specJSON)}
	maps.Copy(labels, spec.Labels)
	conf := &container.Config{
		Image: image, Entrypoint: spec.Entrypoint, Cmd: spec.Args, Env: spec.Env, Labels: labels,
		WorkingDir: spec.WorkDir, User: spec.User, Hostname: spec.Hostname, ExposedPorts: nat.PortSet{},
	}
	if spec.StopSignal != 0 {
		conf.StopSignal = strconv.Itoa(int(spec.StopSignal))
	}
	host := &container.HostConfig{
		NetworkMode: container.NetworkMode(spec.NetworkOrDefault()), PortBindings: nat.PortMap{},
		DNS: spec.Nameservers, DNSSearch: spec.Search, DNSOptions: spec.DNSOptions,
		Privileged: spec.Privileged, ReadonlyRootfs: spec.ReadOnlyRootFS,
		Resources: resources(spec.Resources),
		CapAdd:    spec.CapAdd, CapDrop: spec.CapDrop, Sysctls: spec.Sysctls, ShmSize: spec.ShmBytes, Tmpfs: map[string]string{},
		// The engine keeps only a short copy; the plain files have the full
		// output.
		LogConfig: container.LogConfig{Type: "json-file", Config: map[string]string{"max-size": "10m", "max-file": "2"}},
	}
	if !spec.Privileged {
		host.SecurityOpt = []string{"no-new-privileges"}
	}
	for _, l := range spec.Ulimits {
		host.Ulimits = append(host.Ulimits, &container.Ulimit{Name: l.Name, Soft: l.Soft, Hard: l.Hard})
	}
	for _, m := range spec.Tmpfs {
		host.Tmpfs[m.Path] = strings.Join(m.Options(), ",") // with the engine's defaults: nothing can be executed
	}
	for _, h := range spec.ExtraHosts {
		for _, name := range h.Names {
			host.ExtraHosts = append(host.ExtraHosts, name+":"+h.IP)
		}
	}
	for _, m := range spec.Mounts {
		host.Mounts = append(host.Mounts, mount.Mount{Type: mount.TypeBind, Source: m.Source, Target: m.Destination, ReadOnly: m.ReadOnly})
	}
	for _, p := range spec.Ports {
		port := nat.Port(fmt.Sprintf("%d/%s", p.ContainerPort, p.ProtocolOrDefault()))
		conf.ExposedPorts[port] = struct{}{}
		host.PortBindings[port] = append(host.PortBindings[port], nat.PortBinding{HostIP: p.HostIP, HostPort: strconv.Itoa(int(p.HostPort))})
	}
	return conf, host, nil
}

// group puts a container in the node's network into the cgroup by which the filter
// for host ports recognises its sockets.
func (r *Runtime) group(ctx context.Context, host *container.HostConfig) error {
	if !host.NetworkMode.IsHost() {
		return nil
	}
	info, err := r.api.Info(ctx)
	if err != nil {
		return err
	}
	host.CgroupParent = "/" + network.DockerSlice
	if info.CgroupDriver == "systemd" {
		host.CgroupParent = network.DockerSlice
	}
	return nil
}

// wrap puts spec.Wrap before the command of the image or spec.
func (r *Runtime) wrap(ctx context.Context, spec runtime.ContainerSpec, conf *container.Config) error {
	if len(spec.Wrap) == 0 {
		return nil
	}
	if len(conf.Entrypoint) == 0 {
		img, err := r.api.ImageInspect(ctx, conf.Image)
		if err != nil {
			return wrap(err, "create container %s", spec.ID)
		}
		if img.Config != nil {
			conf.Entrypoint = slices.Clone(img.Config.Entrypoint)
			if len(conf.Cmd) == 0 {
				conf.Cmd = img.Config.Cmd
			}
		}
	}
	conf.Entrypoint = append(slices.Clone(spec.Wrap), conf.Entrypoint...)
	return nil
}

// resources converts limits, for create and update.
func resources(res runtime.Resources) container.Resources {
	pids := res.PidsOrDefault()
	out := container.Resources{PidsLimit: &pids, NanoCPUs: int64(res.CPULimit * 1e9), Memory: res.MemoryBytes, MemorySwap: res.MemoryBytes}
	if res.CPUs > 0 {
		out.CPUShares = max(2, int64(res.CPUs*1024))
	}
	return out
}

// engineRef returns the reference in the form that engines accept: old ones
// refuse a tag together with a digest.
func engineRef(ref string) (string, error) {
	p, err := runtime.ParseRef(ref)
	if err != nil {
		return "", err
	}
	if p.Digest != "" {
		p.Tag = ""
	}
	return p.String(), nil
}

// startError recognises errors that the engine reports only as text.
func startError(err error, id string) error {
	if err == nil {
		return nil
	}
	if err := runtime.MountPointError(err, id); err != nil {
		return err
	}
	msg := err.Error()
	has := func(words ...string) bool {
		return slices.ContainsFunc(words, func(w string) bool { return strings.Contains(msg, w) })
	}
	switch {
	case has("port is already allocated", "address already in use"):
		return runtime.Fail(runtime.ErrPortInUse, err, "start container %s", id)
	case has("executable file not found", "exec format error") || has("exec:") && has("no such file or directory", "permission denied"):
		return runtime.Fail(runtime.ErrCommand, err, "start container %s", id)
	case has("no space left on device"):
		return runtime.Fail(runtime.ErrNoSpace, err, "start container %s", id)
	}
	return wrap(err, "start container %s", id)
}
