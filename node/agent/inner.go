package agent

import (
	"slices"
	"strconv"
	"strings"

	"appliance/raft/model"
	"appliance/raft/mounts"

	"github.com/moby/sys/mountinfo"
)

// innerMounts follows what a container has mounted inside its volumes. The kernel removes such a mount without an error when
// its mount point is replaced or removed from outside, or another host renames a directory above it. The app would go on with
// the files of the outer volume. Directories of the host do not count: there the outer one mostly has the same file, and each
// editor would end the instance.
type innerMounts struct {
	paths []string
	seen  []*mountinfo.Info // nil before the first look
}

func newInnerMounts(spec *model.AppSpec) *innerMounts {
	return &innerMounts{paths: slices.DeleteFunc(spec.MountPoints(), func(at string) bool {
		return !slices.ContainsFunc(spec.Volumes, func(v model.VolumeMount) bool { return v.HostPath == "" && strings.HasPrefix(at, v.Path+"/") })
	})}
}

// lost returns the path of one that a process had at the first call, and has no more; "" if there is none. It may move with its
// directory. If the mount around it is missing, too, the process has only changed its root or its namespace, or has ended.
func (m *innerMounts) lost(pid int) string {
	if len(m.paths) == 0 {
		return ""
	}
	now := mounts.Of(strconv.Itoa(pid), nil)
	if m.seen == nil {
		m.seen = slices.DeleteFunc(now, func(i *mountinfo.Info) bool { return !slices.Contains(m.paths, i.Mountpoint) })
		return ""
	}
	has := func(id int) bool { return slices.ContainsFunc(now, func(i *mountinfo.Info) bool { return i.ID == id }) }
	for _, was := range m.seen {
		if has(was.Parent) && !has(was.ID) {
			return was.Mountpoint
		}
	}
	return ""
}
