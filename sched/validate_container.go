package sched

import (
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"appliance/raft/model"
)

// Limits of the container's options.
const (
	maxContainerItems = 100       // of one list
	maxFileBytes      = 128 << 10 // of all files: they are in the log, once in the release and once in its template
	maxPids           = 4 << 20   // the kernel's
	maxHostLength     = 253       // RFC 1035
)

// validateContainer refuses what weakens the sandbox without saying so: an added capability must be named, and a
// sysctl must belong to the container alone.
func validateContainer(f *faults, spec *model.AppSpec) {
	c := spec.ContainerOptions()
	f.check(c.StopSignal == "" || model.ParseSignal(c.StopSignal) != 0, "/container/stopSignal", "%q is not a signal; use a name such as SIGINT", c.StopSignal)
	f.check(c.Pids >= -1 && c.Pids <= maxPids, "/container/pids", "is %d, use 1-%d, -1 for no limit, or 0 for the default", c.Pids, maxPids)
	f.check(c.ShmSize >= 0 && c.ShmSize <= maxMiB, "/container/shmSize", "is %d MiB, at most %d are allowed", c.ShmSize, maxMiB)
	validateCapabilities(f, c)
	validateUlimits(f, c.Ulimits)
	validateSysctls(f, c.Sysctls, spec.Network)
	validateHosts(f, c.Hosts)
	validateTmpfs(f, spec)
	validateFiles(f, spec)
	if err := spec.CheckMounts(); err != nil {
		f.add("/container", "%v", err)
	}
	if spec.Privileged {
		f.check(len(c.CapAdd)+len(c.CapDrop) == 0, "/container/capAdd", "and capDrop have no effect on a privileged container; remove them, or privileged")
	}
}

func validateCapabilities(f *faults, c *model.ContainerOptions) {
	for i, name := range c.CapAdd {
		at, name := fmt.Sprintf("/container/capAdd(%d)", i), model.CapabilityName(name)
		if name == model.CapAll {
			f.add(at, "ALL is not allowed: name the capabilities that the program needs")
			continue
		}
		f.check(slices.Contains(model.Capabilities, name), at, "%q is not a capability; use a name such as NET_ADMIN", name)
	}
	for i, name := range c.CapDrop {
		name = model.CapabilityName(name)
		f.check(name == model.CapAll || slices.Contains(model.Capabilities, name), fmt.Sprintf("/container/capDrop(%d)", i),
			"%q is not a capability; use ALL, or a name such as NET_RAW", name)
	}
	f.check(len(c.CapAdd)+len(c.CapDrop) <= maxContainerItems, "/container/capAdd", "and capDrop are more than %d", maxContainerItems)
}

func validateUlimits(f *faults, limits map[string]model.Ulimit) {
	for _, name := range slices.Sorted(maps.Keys(limits)) {
		l, at := limits[name], "/container/ulimits/"+name
		f.check(slices.Contains(model.UlimitNames, name), at, "is not a limit; use one of %s", strings.Join(model.UlimitNames, ", "))
		f.check(l.Soft >= -1 && l.Hard >= -1, at, "is less than -1, which means no limit")
		f.check(l.Hard == -1 || l.Soft != -1 && l.Soft <= l.Hard, at, "has a soft limit above the hard one")
	}
}

// ownSysctls are the kernel parameters of the IPC namespace, which every container has for itself.
var ownSysctls = []string{"kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem", "kernel.shmall", "kernel.shmmax",
	"kernel.shmmni", "kernel.shm_rmid_forced"}

var sysctlName = regexp.MustCompile(`^[a-z0-9_]+(\.[a-zA-Z0-9_-]+)+$`)

func validateSysctls(f *faults, sysctls map[string]string, network string) {
	for _, name := range slices.Sorted(maps.Keys(sysctls)) {
		at := "/container/sysctls/" + name
		switch {
		case !sysctlName.MatchString(name):
			f.add(at, "is not the name of a kernel parameter; use a name such as net.core.somaxconn")
		case strings.HasPrefix(name, "net."):
			f.check(network != model.NetworkHost, at, "would change the node, whose network the app uses; set it on the node, or use the network bridge")
		default:
			f.check(slices.Contains(ownSysctls, name) || strings.HasPrefix(name, "fs.mqueue."), at,
				"would change the node and all its apps; set it on the node. Apps can set net.*, fs.mqueue.* and %s", strings.Join(ownSysctls, ", "))
		}
		f.check(!strings.ContainsAny(sysctls[name], "\x00\n"), at, "has a value of more than one line")
	}
	f.check(len(sysctls) <= maxContainerItems, "/container/sysctls", "are more than %d", maxContainerItems)
}

// extraHost also allows names with an underscore, which Compose's service names have.
var extraHost = regexp.MustCompile(`^[a-zA-Z0-9_]([a-zA-Z0-9_.-]*[a-zA-Z0-9_])?$`)

func validateHosts(f *faults, hosts map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(hosts)) {
		at := "/container/hosts/" + name
		f.check(len(name) <= maxHostLength && extraHost.MatchString(name), at, "is not a host name")
		_, err := netip.ParseAddr(hosts[name])
		f.check(err == nil || hosts[name] == model.HostGateway, at, "%q is not an address; use an IP address, or %s for the node", hosts[name], model.HostGateway)
	}
	f.check(len(hosts) <= maxContainerItems, "/container/hosts", "are more than %d", maxContainerItems)
}

func validateTmpfs(f *faults, spec *model.AppSpec) {
	paths := map[string]bool{}
	for _, v := range spec.Volumes {
		paths[v.Path] = true
	}
	tmpfs := spec.ContainerOptions().Tmpfs
	for i, m := range tmpfs {
		at := fmt.Sprintf("/container/tmpfs(%d)", i)
		f.check(absolute(m.Path) && m.Path != "/", at+"/path", "%q must be a clean absolute path below /", m.Path)
		f.check(m.Size >= 0 && m.Size <= maxMiB, at+"/size", "is %d MiB, at most %d are allowed", m.Size, maxMiB)
		f.check(m.Mode <= 0o7777, at+"/mode", "%#o has more than permissions; use a value such as 01777", m.Mode)
		unique(f, paths, m.Path, at+"/path", "path %s is used twice")
	}
	f.check(len(tmpfs) <= maxContainerItems, "/container/tmpfs", "are more than %d", maxContainerItems)
}

func validateFiles(f *faults, spec *model.AppSpec) {
	files, size, paths := spec.ContainerOptions().Files, 0, map[string]bool{}
	for i, file := range files {
		at := fmt.Sprintf("/container/files(%d)", i)
		f.check(file.Secret == "" || file.Content == "", at, "has a secret and a content; remove one of them")
		f.check(file.Secret == "" || model.AppSecretName(file.Secret), at+"/secret", "%q cannot be the name of a secret", file.Secret)
		f.check(file.Secret != "" || file.Path != "", at+"/path", "is missing")
		if to := file.Target(); to != "" {
			f.check(absolute(to) && to != "/" && to != model.SecretsPath, at+"/path", "%q must be a clean absolute path of a file", to)
			if err := file.CheckPlace(); err != nil && absolute(to) {
				f.add(at+"/path", "%v", err)
			}
			unique(f, paths, to, at+"/path", "path %s is used twice")
		}
		f.check(file.Mode <= 0o777, at+"/mode", "%#o has more than permissions; use a value such as 0440", file.Mode)
		size += len(file.Content)
	}
	f.check(len(files) <= maxContainerItems, "/container/files", "are more than %d", maxContainerItems)
	f.check(size <= maxFileBytes, "/container/files", "have %d bytes, at most %d are allowed; put larger ones into the image or a volume", size, maxFileBytes)
}
