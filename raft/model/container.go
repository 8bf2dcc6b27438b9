package model

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// ContainerOptions are settings of the container itself, in Docker's and Compose's words. Zero values mean the
// engine's defaults.
type ContainerOptions struct {
	ReadOnly   bool              `json:"readOnly,omitempty"`   // only volumes and tmpfs can be written
	Init       bool              `json:"init,omitempty"`       // process 1 forwards signals and reaps orphans
	StopSignal string            `json:"stopSignal,omitempty"` // "SIGINT", "INT" or "2"; default: the image's, else SIGTERM
	CapAdd     []string          `json:"capAdd,omitempty"`     // names as in capabilities(7), with or without CAP_
	CapDrop    []string          `json:"capDrop,omitempty"`    // also "ALL"
	Ulimits    map[string]Ulimit `json:"ulimits,omitempty"`    // names as in "docker run --ulimit"
	Sysctls    map[string]string `json:"sysctls,omitempty"`    // only those that a container has for itself
	ShmSize    int               `json:"shmSize,omitempty"`    // MiB of /dev/shm; default 64
	Pids       int               `json:"pids,omitempty"`       // maximum of processes and threads; default 4096, -1: no limit
	Tmpfs      []Tmpfs           `json:"tmpfs,omitempty"`      // directories in memory, which counts for the instance's memory
	Hosts      map[string]string `json:"hosts,omitempty"`      // lines of /etc/hosts: name -> IP address, or host-gateway for the node
	Files      []ContainerFile   `json:"files,omitempty"`      // secrets and texts that the container can read
}

// HostGateway stands for the address of the node, as the container sees it.
const HostGateway = "host-gateway"

// Ulimit is a resource limit of each process, in the unit of setrlimit(2). -1 is no limit.
type Ulimit struct {
	Soft int64 `json:"soft"` // -1: no limit
	Hard int64 `json:"hard"` // up to which the program may raise the soft limit
}

// Tmpfs is a directory in memory, which counts for the instance's memory. It begins empty.
type Tmpfs struct {
	Path string `json:"path"`                     // in the container
	Size int    `json:"size,omitempty"`           // MiB; 0: no limit of its own
	Mode uint32 `json:"mode,omitempty" level:"7"` // permission bits, such as 01777; default, also for 0: those of the image's directory, 01777 if it has none
}

// ContainerFile is a file that the container can read: a secret or a text.
type ContainerFile struct {
	Path    string  `json:"path,omitempty"`          // default for a secret: /run/secrets/NAME. That directory cannot have subdirectories
	Secret  string  `json:"secret,omitempty"`        // name of a secret; excludes content
	Content string  `json:"content,omitempty"`       // stored in the release, for all who may read that
	Mode    uint32  `json:"mode,omitempty"`          // permission bits, such as 0440; default, also for 0: 0444, for a secret 0400 if the user is a number
	UID     *uint32 `json:"uid,omitempty" level:"7"` // of the owner; default: the user if that is a number, else 0
	GID     *uint32 `json:"gid,omitempty" level:"7"` // of the group; default 0
}

// SecretsPath is the directory of the secrets inside a container.
const SecretsPath = "/run/secrets"

// InitPath is the program that a container with the option init has as its process 1. Without a command it waits until
// it is stopped, or nothing else runs in the container for some minutes.
const InitPath = "/run/appliance-init"

// Target returns the file's path inside the container.
func (f *ContainerFile) Target() string {
	if f.Path == "" && f.Secret != "" {
		return SecretsPath + "/" + f.Secret
	}
	return f.Path
}

// CheckPlace refuses a path that cannot be in SecretsPath. Agents mount that directory read-only and create only files in
// it, so nothing can be mounted further below.
func (f *ContainerFile) CheckPlace() error {
	name, within := strings.CutPrefix(f.Target(), SecretsPath+"/")
	switch {
	case !within || ValidSecretName(name):
		return nil
	case strings.Contains(name, "/"):
		return fmt.Errorf("%s cannot have directories: use a path directly in it, or one elsewhere, such as /run/%s", SecretsPath, name)
	}
	return fmt.Errorf("%q cannot be the name of a file in %s: use up to 128 letters, digits, '_' and, after the first, '-' and '.'", name, SecretsPath)
}

// ContainerOptions returns the options of the spec's container, never nil.
func (s *AppSpec) ContainerOptions() *ContainerOptions {
	if s.Container == nil {
		return &ContainerOptions{}
	}
	return s.Container
}

// UlimitNames are the limits of setrlimit(2) in Docker's spelling.
var UlimitNames = []string{"core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss",
	"rtprio", "rttime", "sigpending", "stack"}

// Capabilities are those of capabilities(7), without CAP_.
var Capabilities = []string{"AUDIT_CONTROL", "AUDIT_READ", "AUDIT_WRITE", "BLOCK_SUSPEND", "BPF", "CHECKPOINT_RESTORE", "CHOWN",
	"DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "IPC_LOCK", "IPC_OWNER", "KILL", "LEASE", "LINUX_IMMUTABLE", "MAC_ADMIN",
	"MAC_OVERRIDE", "MKNOD", "NET_ADMIN", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_RAW", "PERFMON", "SETFCAP", "SETGID", "SETPCAP",
	"SETUID", "SYSLOG", "SYS_ADMIN", "SYS_BOOT", "SYS_CHROOT", "SYS_MODULE", "SYS_NICE", "SYS_PACCT", "SYS_PTRACE", "SYS_RAWIO",
	"SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "WAKE_ALARM"}

// CapAll stands for all capabilities, in CapDrop.
const CapAll = "ALL"

// CapabilityName returns the name in the form of Capabilities: "cap_net_raw" is NET_RAW.
func CapabilityName(s string) string { return strings.TrimPrefix(strings.ToUpper(s), "CAP_") }

// signals are the names of the signals 1 to 31 on Linux; MIPS has other numbers.
var signals = strings.Fields(`HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP
	TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS`)

// The real-time signals, as the C library counts them.
const (
	sigRTMin = 34
	sigRTMax = 64
)

// ParseSignal returns the number of a signal such as SIGINT, INT, 2 or SIGRTMIN+3, 0 if there is none.
func ParseSignal(s string) int {
	if n, err := strconv.Atoi(s); err == nil {
		return inRange(n, 1)
	}
	name := strings.TrimPrefix(strings.ToUpper(s), "SIG")
	if rest, ok := strings.CutPrefix(name, "RTMIN"); ok {
		n, err := strconv.Atoi(strings.TrimPrefix(rest, "+"))
		if err != nil && rest != "" || n < 0 {
			return 0
		}
		return inRange(sigRTMin+n, sigRTMin)
	}
	return slices.Index(signals, name) + 1
}

func inRange(n, from int) int {
	if n < from || n > sigRTMax {
		return 0
	}
	return n
}

// UserIDs returns the numbers in a user such as "999:999". ok is false if it has a name, whose number only the image
// knows, or is empty. gid is 0 unless it is a number, too.
func UserIDs(user string) (uid, gid uint32, ok bool) {
	first, second, _ := strings.Cut(user, ":")
	u, err := strconv.ParseUint(first, 10, 31)
	if err != nil {
		return 0, 0, false
	}
	if g, err := strconv.ParseUint(second, 10, 31); err == nil {
		gid = uint32(g)
	}
	return uint32(u), gid, true
}
