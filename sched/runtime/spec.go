package runtime

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"syscall"
	"time"
)

// Signal is a Unix signal.
type Signal = syscall.Signal

// NetworkMode selects the network of a container.
type NetworkMode string

// The network modes. The empty mode means NetworkHost, the default of Mesos.
const (
	NetworkHost   NetworkMode = "host"
	NetworkBridge NetworkMode = "bridge"
	NetworkNone   NetworkMode = "none"
)

// ContainerSpec is everything needed to create a container. It has only final
// values and can be compared by Hash, so that Create is idempotent.
type ContainerSpec struct {
	// ID names the container for its whole life. The caller chooses it in a
	// deterministic way, so that a crash between checkpoint and create does no
	// harm. Letters, digits and "_.-", at most 76 bytes.
	ID string `json:"id"`
	// Image is the reference to run, pinned by digest where it matters:
	// "127.0.0.1:5000/notejam@sha256:...". It must be present (Pull, Import).
	Image string `json:"image"`

	Entrypoint []string `json:"entrypoint,omitempty"` // replaces the image's; its Cmd is then dropped
	Args       []string `json:"args,omitempty"`       // replaces the image's Cmd
	// Wrap is put before the command that results from image, Entrypoint and
	// Args.
	Wrap     []string `json:"wrap,omitempty"`
	Env      []string `json:"env,omitempty"` // "K=V", over the image's
	WorkDir  string   `json:"workDir,omitempty"`
	User     string   `json:"user,omitempty"` // "uid", "name", "uid:gid"; empty: the image's
	Hostname string   `json:"hostname,omitempty"`
	// Labels are for List. Keys under "appliance.runtime/" are reserved for
	// drivers.
	Labels map[string]string `json:"labels,omitempty"`

	Mounts    []Mount       `json:"mounts,omitempty"`
	Resources Resources     `json:"resources"`
	Network   NetworkMode   `json:"network,omitempty"`
	Ports     []PortMapping `json:"ports,omitempty"` // NetworkBridge only

	// Nameservers, Search and DNSOptions are for /etc/resolv.conf. Without
	// nameservers the node's file is used; a loopback server in it is replaced
	// by the bridge's gateway if the container has its own network.
	Nameservers []string    `json:"nameservers,omitempty"`
	Search      []string    `json:"search,omitempty"`
	DNSOptions  []string    `json:"dnsOptions,omitempty"`
	ExtraHosts  []HostEntry `json:"extraHosts,omitempty"` // lines of /etc/hosts

	StopSignal  Signal        `json:"stopSignal,omitempty"`  // default: the image's, else SIGTERM
	GracePeriod time.Duration `json:"gracePeriod,omitempty"` // default DefaultGrace

	Privileged     bool `json:"privileged,omitempty"`
	ReadOnlyRootFS bool `json:"readOnlyRootFS,omitempty"`
	// CapAdd and CapDrop change the default capabilities; names without CAP_.
	// "ALL" in CapDrop leaves only CapAdd.
	CapAdd  []string `json:"capAdd,omitempty"`
	CapDrop []string `json:"capDrop,omitempty"`
	// Ulimits are limits of each process, over the engine's own.
	Ulimits []Ulimit `json:"ulimits,omitempty"`
	// Sysctls must be those that a container has for itself.
	Sysctls  map[string]string `json:"sysctls,omitempty"`
	ShmBytes int64             `json:"shmBytes,omitempty"` // size of /dev/shm, default 64 MB
	Tmpfs    []Tmpfs           `json:"tmpfs,omitempty"`

	// LogDir receives two plain files, "stdout" and "stderr" (see package
	// logs). The caller owns the directory. Empty: output is discarded.
	LogDir string `json:"logDir,omitempty"`
}

// DefaultGrace is the time between StopSignal and SIGKILL if the spec has none.
// Mesos and Marathon use 3 s, Docker 10 s; web apps need time to finish
// requests.
const DefaultGrace = 10 * time.Second

// DefaultPids limits the processes of a container if the spec does not, against
// fork bombs.
const DefaultPids = 4096

// Mount binds a path of the host into the container. A missing Source is an
// error and is not created.
type Mount struct {
	Source      string `json:"source"` // absolute, on the host
	Destination string `json:"destination"`
	ReadOnly    bool   `json:"readOnly,omitempty"`
	// Whole says that a VOLUME of the image below Destination must be in Source, too. An engine that would keep it apart,
	// and delete it with the container, refuses with ErrInvalid. It is not stored with the container.
	Whole bool `json:"-"`
}

// Tmpfs is an empty directory in memory, without devices and programs.
type Tmpfs struct {
	Path  string `json:"path"`
	Bytes int64  `json:"bytes,omitempty"` // 0: no limit but the container's
	Mode  uint32 `json:"mode,omitempty"`  // 0: that of the image's directory, 01777 if there is none
}

// Options returns the mount options for its size and mode.
func (m Tmpfs) Options() (out []string) {
	if m.Bytes > 0 {
		out = append(out, fmt.Sprintf("size=%d", m.Bytes))
	}
	if m.Mode != 0 {
		out = append(out, fmt.Sprintf("mode=%o", m.Mode))
	}
	return out
}

// Ulimit is a limit of setrlimit(2) with Docker's name, such as "nofile". -1 is
// no limit.
type Ulimit struct {
	Name string `json:"name"`
	Soft int64  `json:"soft"`
	Hard int64  `json:"hard"`
}

// Resources are the limits of a container. Zero means no limit, except for
// Pids.
type Resources struct {
	// CPUs is the guaranteed share under contention, in cores.
	CPUs float64 `json:"cpus,omitempty"`
	// CPULimit is the maximum in cores. It is separate from CPUs, because a low
	// maximum makes the start slow.
	CPULimit    float64 `json:"cpuLimit,omitempty"`
	MemoryBytes int64   `json:"memoryBytes,omitempty"` // maximum, swap included
	Pids        int64   `json:"pids,omitempty"`        // default DefaultPids; negative: no limit
}

// PortMapping publishes a container's port on the host.
type PortMapping struct {
	HostIP        string `json:"hostIP,omitempty"` // empty: every address
	HostPort      uint16 `json:"hostPort"`
	ContainerPort uint16 `json:"containerPort"`
	Protocol      string `json:"protocol,omitempty"` // "tcp" (default) or "udp"
}

// HostGateway as the IP of a HostEntry is the node's address, as the container
// sees it.
const HostGateway = "host-gateway"

// HostEntry is one line of /etc/hosts.
type HostEntry struct {
	IP    string   `json:"ip"`
	Names []string `json:"names"`
}

// Hash identifies the spec's content: equal specs have equal hashes.
func (s ContainerSpec) Hash() string {
	b, err := json.Marshal(s) // maps are sorted by encoding/json
	if err != nil {
		panic(err) // only plain fields: cannot happen
	}
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:16])
}

// Grace returns the effective grace period for Stop.
func (s ContainerSpec) Grace(grace time.Duration) time.Duration {
	switch {
	case grace >= 0:
		return grace
	case s.GracePeriod > 0:
		return s.GracePeriod
	}
	return DefaultGrace
}

// NetworkOrDefault returns the network mode, NetworkHost if it is empty.
func (s ContainerSpec) NetworkOrDefault() NetworkMode {
	if s.Network == "" {
		return NetworkHost
	}
	return s.Network
}

// ProtocolOrDefault returns "tcp" or "udp".
func (p PortMapping) ProtocolOrDefault() string {
	if p.Protocol == "" {
		return "tcp"
	}
	return p.Protocol
}

// PidsOrDefault returns the effective limit of processes, -1 if there is none.
func (r Resources) PidsOrDefault() int64 {
	if r.Pids == 0 {
		return DefaultPids
	}
	return max(r.Pids, -1)
}

// LogOptions say what Logs copies and where. The output for a nil writer is
// dropped.
type LogOptions struct {
	Stdout, Stderr io.Writer
	Follow         bool
	// Tail starts that many lines before the end; 0: all, negative: none.
	Tail int
}

// ExecSpec is one more process in a running container.
type ExecSpec struct {
	Args    []string
	Env     []string // over the container's
	WorkDir string
	User    string
	// TTY gives the process a terminal; its output then comes on Stdout only.
	TTY            bool
	Stdin          io.Reader // nil: none
	Stdout, Stderr io.Writer // nil: dropped
	Resize         <-chan WindowSize
}

// WindowSize is a terminal's size in characters.
type WindowSize struct{ Width, Height uint16 }
