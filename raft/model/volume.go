package model

import (
	"cmp"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// instanceMark is replaced by the number of a task's instance in volume names and
// values of variables.
const instanceMark = "{instance}"

var volumeName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}$`)

// ValidVolumeName reports whether a volume can have this name, which has no marks.
func ValidVolumeName(name string) bool { return volumeName.MatchString(name) }

// UnknownVolume returns the error for a name that no volume has.
func UnknownVolume(name string) *Error {
	return Errorf(CodeNotFound, "no volume is called %s", name).Try("list them with: appliance volumes")
}

// PerInstance reports whether every instance mounts a volume of its own.
func (m VolumeMount) PerInstance() bool { return strings.Contains(m.Name, instanceMark) }

// systemPaths exist on every machine, and have no data of apps.
var systemPaths = []string{"/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo", "/proc", "/sys", "/dev", "/lib/modules", "/etc/machine-id"}

// OfSystem reports whether the mount is of a path that every machine has, such as a device.
func (m VolumeMount) OfSystem() bool {
	return slices.ContainsFunc(systemPaths, func(p string) bool { return m.HostPath == p || strings.HasPrefix(m.HostPath, p+"/") })
}

// Outside returns the host path or NFS export in which the mount lets an app keep data, "" for any other mount. The
// cluster has no copies of such data, and cannot keep a second writer away from it.
func (m VolumeMount) Outside() string {
	if m.ReadOnly || m.OfSystem() {
		return ""
	}
	return cmp.Or(m.HostPath, m.NFS)
}

// DataDirectory returns a directory of its machine to which the app writes, "" if there is none.
func (s *AppSpec) DataDirectory() string {
	for _, m := range s.Volumes {
		if m.HostPath != "" && m.Outside() != "" {
			return m.HostPath
		}
	}
	return ""
}

// Pin returns the constraint that keeps an app on the node with a name.
func Pin(node string) Constraint {
	return Constraint{Attribute: "hostname", Operator: "IS", Value: node}
}

// PinnedTo returns the name of the node of the spec's Pin, "" if it has none.
func (s *AppSpec) PinnedTo() string {
	for _, c := range s.Constraints {
		if c == Pin(c.Value) {
			return c.Value
		}
	}
	return ""
}

// Names matches the names of the volume for all instances.
func (m VolumeMount) Names() *regexp.Regexp {
	return regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(strings.ToValidUTF8(m.Name, "?")), regexp.QuoteMeta(instanceMark), "[0-9]+") + "$")
}

// ParseExport splits HOST:/PATH, the directory of an NFS server. HOST is a name or an address; of IPv6, in brackets.
func ParseExport(source string) (host, dir string, ok bool) {
	host, dir, ok = strings.Cut(source, ":/")
	dir = "/" + dir
	if inner, v6 := strings.CutPrefix(host, "["); v6 {
		addr, err := netip.ParseAddr(strings.TrimSuffix(inner, "]"))
		return addr.String(), dir, ok && err == nil && addr.Is6() && addr.Zone() == "" && strings.HasSuffix(inner, "]") && cleanExport(dir)
	}
	return host, dir, ok && hostName.MatchString(host) && cleanExport(dir)
}

var hostName = regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9.-]{0,251}[a-zA-Z0-9])?$`)

func cleanExport(dir string) bool {
	return len(dir) <= 1024 && path.Clean(dir) == dir && !strings.ContainsFunc(dir, unicode.IsControl)
}

// ForInstance returns a copy of the spec with "{instance}" replaced by the number
// of an instance in volume names and values of variables.
func (s AppSpec) ForInstance(number int) AppSpec {
	fill := func(v string) string { return strings.ReplaceAll(v, instanceMark, strconv.Itoa(number)) }
	s.Volumes = append([]VolumeMount(nil), s.Volumes...)
	for i := range s.Volumes {
		s.Volumes[i].Name = fill(s.Volumes[i].Name)
	}
	if s.Env != nil {
		vars := make(map[string]string, len(s.Env))
		for k, v := range s.Env {
			vars[k] = fill(v)
		}
		s.Env = vars
	}
	return s
}

// DeclaresShared reports whether the spec says which volumes are shared. In specs
// of older versions and Marathon's documents that follows from the number of
// instances.
func (s *AppSpec) DeclaresShared() bool { return s.Explicit && s.Marathon == nil }

// OneWriter reports whether only one task at a time may write to the mount's
// volume. instances is the app's present number.
func (s *AppSpec) OneWriter(m VolumeMount, instances int) bool {
	switch {
	case m.Name == "" || m.ReadOnly || m.Shared:
		return false
	case s.DeclaresShared():
		return true
	}
	return max(s.Instances, instances) <= 1 || m.PerInstance()
}

// Claim is the use of a cluster volume by a task. It is derived from the task and
// its release, and not stored.
type Claim struct {
	Volume    string
	App       string
	Task      string
	ReadOnly  bool
	OneWriter bool
	Local     bool // see VolumeMount
	Size      int  // see VolumeMount
	Job       bool // of an app that runs once and shares the volume; see command.ClaimsOf
	declared  bool // see AppSpec.DeclaresShared
}

// Claims returns the claims of a task. spec is that of its release, instances the
// app's present number.
func (t *Task) Claims(spec *AppSpec, instances int) []Claim {
	var out []Claim
	for _, m := range spec.Volumes {
		if m.Name == "" {
			continue
		}
		out = append(out, Claim{Volume: strings.ReplaceAll(m.Name, instanceMark, strconv.Itoa(t.Instance)), App: t.App, Task: t.ID,
			ReadOnly: m.ReadOnly, OneWriter: spec.OneWriter(m, instances), Local: m.Local, Size: m.Size, declared: spec.DeclaresShared()})
	}
	return out
}

// Excludes reports whether two tasks may not have these claims at the same time.
// Different apps may, if neither declares which volumes are shared, or if one is a job.
func (c Claim) Excludes(o Claim) bool {
	if c.App != o.App && (c.Job || o.Job) {
		return false
	}
	alone := func(a, b Claim) bool { return a.OneWriter && (a.declared || a.App == b.App) }
	return c.Volume == o.Volume && !c.ReadOnly && !o.ReadOnly && (alone(c, o) || alone(o, c))
}
