package containerd

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	specs "github.com/opencontainers/runtime-spec/specs-go"

	"appliance/sched/runtime"
)

// optionOpts are the settings that an app may change within its sandbox.
func optionOpts(spec runtime.ContainerSpec) []oci.SpecOpts {
	opts := []oci.SpecOpts{withSysctls(spec), oci.WithMounts([]specs.Mount{cgroupMount})}
	if unifiedCgroup() { // otherwise it would see those of the whole machine; runc binds only its own of version 1
		opts = append(opts, oci.WithLinuxNamespace(specs.LinuxNamespace{Type: specs.CgroupNamespace}))
	}
	if slices.Contains(spec.CapDrop, "ALL") {
		opts = append(opts, oci.WithCapabilities(nil))
	}
	opts = append(opts, oci.WithDroppedCapabilities(kernelNames(spec.CapDrop)), oci.WithAddedCapabilities(kernelNames(spec.CapAdd)))
	for _, l := range spec.Ulimits {
		opts = append(opts, oci.WithRlimit(&specs.POSIXRlimit{Type: "RLIMIT_" + strings.ToUpper(l.Name), Soft: uint64(l.Soft), Hard: uint64(l.Hard)})) // -1 is RLIM_INFINITY
	}
	if spec.ShmBytes > 0 {
		opts = append(opts, oci.WithDevShmSize(spec.ShmBytes>>10))
	}
	return opts
}

// cgroupMount shows a container its own limits. The JVM, .NET and Node.js size
// their heaps by them; otherwise they would take the machine's memory as theirs.
var cgroupMount = specs.Mount{Type: "cgroup", Source: "cgroup", Destination: cgroupRoot, Options: []string{"ro", "nosuid", "noexec", "nodev"}}

func kernelNames(capabilities []string) []string {
	out := make([]string, len(capabilities))
	for i, name := range capabilities {
		out[i] = "CAP_" + name
	}
	return out
}

// withSysctls sets the kernel parameters of the container. As with Docker, each
// user may listen on ports below 1024 and ping in a network of the container's own.
func withSysctls(spec runtime.ContainerSpec) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *oci.Spec) error {
		s.Linux.Sysctl = map[string]string{}
		if spec.NetworkOrDefault() != runtime.NetworkHost {
			s.Linux.Sysctl["net.ipv4.ip_unprivileged_port_start"] = "0"
			s.Linux.Sysctl["net.ipv4.ping_group_range"] = "0 2147483647"
		}
		maps.Copy(s.Linux.Sysctl, spec.Sysctls)
		return nil
	}
}
