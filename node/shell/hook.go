package shell

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/sched/runtime"
)

// hookEnv is in the environment of the commands of Server.Command.
const hookEnv = "APPLIANCE_BACKUP_HOOK=1"

// killTime limits the wait for the end of a process that was killed. It may be waiting for a volume.
const killTime = 5 * time.Second

// run is Run. Before a command of Server.Command it kills the previous one, which a crash of this node may have left: that
// must not freeze an app after this one has let it go on.
func (s *Server) run(ctx context.Context, t *model.Task, spec runtime.ExecSpec) (int, error) {
	if s.Runtime != nil && slices.Contains(spec.Env, hookEnv) {
		if st, err := s.Runtime.Inspect(ctx, t.Status.Container); err == nil && st.Pid != 0 { // else Run says why
			killHooks(ctx, st.Pid)
		}
	}
	return s.Run(ctx, t, spec)
}

// killHooks kills the commands with hookEnv in the container that has the process first. What such a command has left in
// the background after its end, such as the holder of a lock, stays.
func killHooks(ctx context.Context, first int) {
	ctx, cancel := context.WithTimeout(ctx, killTime)
	defer cancel()
	container := mountNamespace(first)
	all, _ := os.ReadDir("/proc") // then there are none
	for _, e := range all {
		pid, err := strconv.Atoi(e.Name())
		for err == nil && pid != first && container != "" && isHook(pid, container) {
			if err = runtime.KillExec(pid); err == nil {
				err = sleep.For(ctx, 10*time.Millisecond)
			}
		}
	}
}

// mountNamespace names that of a process, which each container has for itself; "" if it has ended.
func mountNamespace(pid int) string {
	name, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	return name
}

// isHook reports whether a process of a container has hookEnv, and was started from outside: it leads a session, and its
// parent is not in the container.
func isHook(pid int, container string) bool {
	if mountNamespace(pid) != container {
		return false
	}
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))            // it may have ended
	f := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // state, parent, group, session; see proc_pid_stat(5)
	if len(f) < 4 || f[3] != strconv.Itoa(pid) {
		return false
	}
	if parent, _ := strconv.Atoi(f[1]); mountNamespace(parent) == container {
		return false
	}
	env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	return slices.Contains(strings.Split(string(env), "\x00"), hookEnv)
}
