package agent

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"sort"
	"strconv"
	"strings"

	"appliance/raft/model"
	"appliance/registry/ref"
	"appliance/sched/runtime"
)

// Labels by which the agent finds its containers.
const (
	labelNode    = "appliance.node"
	labelTask    = "appliance.task"
	labelApp     = "appliance.app"
	labelRelease = "appliance.release"
)

// maxContainerID leaves a margin below the 76 bytes that engines allow.
const maxContainerID = 64

// containerID makes a name from the task id that every engine and file system
// accepts. It is deterministic, and different tasks get different names.
func containerID(task string) string {
	var b strings.Builder
	clean := true
	for _, r := range task {
		ok := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9'
		switch {
		case ok:
			b.WriteRune(r)
		case b.Len() > 0 && !strings.HasSuffix(b.String(), "-"):
			b.WriteByte('-')
			clean = clean && r == '-'
		default:
			clean = false
		}
	}
	name := strings.TrimSuffix(b.String(), "-")
	if clean && name == task && len(name) <= maxContainerID {
		return name
	}
	sum := sha256.Sum256([]byte(task))
	if len(name) > maxContainerID-9 {
		name = name[:maxContainerID-9]
	}
	return strings.Trim(name+"-"+hex.EncodeToString(sum[:4]), "-")
}

// pinned replaces the tag of a reference by the digest that was resolved when
// the release was created. An image of another registry is pulled from the copy
// in the cluster's.
func pinned(image, digest, registry string) string {
	r, err := ref.Parse(image)
	if err != nil {
		return image // the engine says why
	}
	if r.Host != "" {
		r.Host, r.Repository = registry, r.Mirror()
	}
	r.Tag, r.Digest = "", ref.Digest(digest)
	return r.String()
}

// localImage returns the reference under which the node pulls. Images of the
// cluster's registry, which have no host part, come through the node's loopback
// endpoint.
func localImage(image, registry string) string {
	if r, err := ref.Parse(image); err != nil || r.Host != "" {
		return image
	}
	return registry + "/" + image
}

// foreignSpec converts the task of an external framework.
func foreignSpec(f *model.ForeignTask) model.AppSpec {
	spec := model.AppSpec{ID: f.Name, Image: f.Image, Env: f.Env, Labels: f.Labels, Network: f.Network,
		Ports: f.Ports, User: f.User, KillGrace: f.KillWait}
	if f.Shell {
		spec.Shell = f.Value
	} else if f.Value != "" {
		spec.Command, spec.Args = []string{f.Value}, f.Args
		if len(f.Args) > 0 && f.Image == "" {
			spec.Args = f.Args[1:] // Mesos: arguments[0] is argv[0]
		}
	} else {
		spec.Args = f.Args
	}
	if f.Check == nil {
		return spec
	}
	spec.Checks = []model.Check{*f.Check}
	spec = *spec.Settled()
	c := &spec.Checks[0]
	c.Failures, c.KillAfter = 1, c.Failures // Mesos' Failures is the number that ends the task
	return spec
}

// mount is a volume with its directory on the host.
type mount struct {
	model.VolumeMount
	dir string
}

// containerSpec makes the container's spec from the task, without side effects.
func containerSpec(cfg Config, t model.Task, spec model.AppSpec, mounts []mount) runtime.ContainerSpec {
	c := runtime.ContainerSpec{
		ID:          containerID(t.ID),
		Image:       localImage(spec.Image, cfg.Registry),
		Entrypoint:  spec.Command,
		Args:        spec.Args,
		Env:         environment(cfg, t, spec),
		WorkDir:     spec.WorkDir,
		User:        spec.User,
		Hostname:    hostname(t.ID),
		Network:     runtime.NetworkMode(spec.Network),
		Nameservers: cfg.Nameservers,
		Resources: runtime.Resources{
			CPUs:        t.Resources.CPUs,
			MemoryBytes: int64(t.Resources.Memory * (1 << 20)),
		},
		GracePeriod: spec.KillGrace.D(),
		Privileged:  spec.Privileged,
		LogDir:      LogDir(cfg.Dir, t.ID),
		Labels: map[string]string{
			labelNode: cfg.Node, labelTask: t.ID, labelApp: t.App, labelRelease: strconv.FormatUint(t.Release, 10),
		},
	}
	addOptions(&c, spec.ContainerOptions())
	if spec.Shell != "" {
		c.Entrypoint, c.Args = []string{"/bin/sh", "-c", spec.Shell}, nil
	}
	if c.Network == "" {
		c.Network = runtime.NetworkBridge
	}
	if c.Network == runtime.NetworkHost {
		c.Hostname = "" // that of the node
	}
	if len(c.Nameservers) > 0 {
		c.Search, c.DNSOptions = searchDomains(t.App), resolverOptions
	}
	for _, m := range mounts {
		c.Mounts = append(c.Mounts, runtime.Mount{Source: m.dir, Destination: m.Path, ReadOnly: m.ReadOnly, Whole: !m.ReadOnly})
	}
	if c.Network == runtime.NetworkBridge {
		c.Ports = mappings(t, spec)
	}
	return c
}

func mappings(t model.Task, spec model.AppSpec) []runtime.PortMapping {
	var out []runtime.PortMapping
	for i, p := range spec.Ports {
		if i >= len(t.Ports) {
			break
		}
		inside := insidePort(t, spec, i)
		for proto := range strings.SplitSeq(p.Protocol, ",") { // Marathon allows "udp,tcp"
			out = append(out, runtime.PortMapping{HostPort: uint16(t.Ports[i]), ContainerPort: uint16(inside), Protocol: proto})
		}
	}
	return out
}

// hostname returns the short form of the task id: the part after the last dot.
func hostname(task string) string {
	id := containerID(task)
	if _, last, ok := strings.CutLast(task, "."); ok {
		id = containerID(last)
	}
	const maxHost = 63 // RFC 1123 label
	if len(id) > maxHost {
		id = id[len(id)-maxHost:]
	}
	return strings.Trim(id, "-")
}

// environment returns the variables of Mesos, Marathon and this program, and
// the user's own, which have precedence.
func environment(cfg Config, t model.Task, spec model.AppSpec) []string {
	vars := map[string]string{
		"MESOS_TASK_ID":     t.ID,
		"MARATHON_APP_ID":   t.App,
		"APPLIANCE_APP":     t.App,
		"APPLIANCE_TASK_ID": t.ID,
		"APPLIANCE_NODE":    cfg.Name,
		"APPLIANCE_ENV":     t.Env,
		"APPLIANCE_RELEASE": strconv.FormatUint(t.Release, 10),
	}
	if t.App != "" {
		vars["APPLIANCE_INSTANCE"] = strconv.Itoa(t.Instance)
		vars["MARATHON_APP_VERSION"] = strconv.FormatUint(t.Release, 10)
		vars["MARATHON_APP_DOCKER_IMAGE"] = spec.Image
		vars["MARATHON_APP_RESOURCE_CPUS"] = fmt.Sprint(t.Resources.CPUs)
		vars["MARATHON_APP_RESOURCE_MEM"] = fmt.Sprint(t.Resources.Memory)
	}
	if len(spec.Marathon) > 0 || t.Foreign != nil {
		vars["HOST"] = cfg.Name // other programs take it for the address to listen on
	}
	if t.Foreign != nil {
		vars["MESOS_SANDBOX"], vars["MESOS_DIRECTORY"] = mesosSandbox, mesosSandbox
	}
	var list []string
	for i, p := range t.Ports {
		vars[fmt.Sprintf("PORT%d", i)] = strconv.Itoa(p)
		list = append(list, strconv.Itoa(p))
		if i < len(spec.Ports) {
			if c := spec.Ports[i].ContainerPort; c != 0 {
				vars[fmt.Sprintf("PORT_%d", c)] = strconv.Itoa(p)
			}
			if name := spec.Ports[i].Name; name != "" {
				vars["PORT_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_"))] = strconv.Itoa(p)
			}
		}
	}
	if len(list) > 0 {
		vars["PORT"], vars["PORTS"] = strconv.Itoa(listenPort(t, spec)), strings.Join(list, ",")
	}
	maps.Copy(vars, spec.Env)
	out := make([]string, 0, len(vars))
	for k, v := range vars {
		if v != "" || spec.Env[k] != "" || hasKey(spec.Env, k) {
			out = append(out, k+"="+v)
		}
	}
	sort.Strings(out)
	return out
}

// listenPort returns the value of PORT: the port to listen on inside the
// container, as with Heroku, Cloud Run and Dokku. For apps of Marathon and
// tasks of frameworks it is the first host port, as Marathon and Mesos have it.
func listenPort(t model.Task, spec model.AppSpec) int {
	if len(spec.Marathon) > 0 || t.Foreign != nil {
		return t.Ports[0]
	}
	return insidePort(t, spec, 0)
}

// insidePort returns the port on which the process must listen so that host
// port i reaches it.
func insidePort(t model.Task, spec model.AppSpec, i int) int {
	if spec.Network != model.NetworkHost && i < len(spec.Ports) && spec.Ports[i].ContainerPort != 0 {
		return spec.Ports[i].ContainerPort
	}
	return t.Ports[i]
}

func hasKey(m map[string]string, k string) bool { _, ok := m[k]; return ok }
