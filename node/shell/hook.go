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
	"appliance/raft/state"
	"appliance/sched/runtime"
)

// These are in the environment of the commands of Server.Command. Older releases send no epoch.
const (
	hookEnv  = "APPLIANCE_BACKUP_HOOK=1"
	epochEnv = "APPLIANCE_BACKUP_EPOCH=%d"
)

// killTime limits the wait for the end of a process that was killed. It may be waiting for a volume.
const killTime = 5 * time.Second

// run is Run. Before a command of Server.Command it kills the previous one, which a crash of this node may have left: that
// must not freeze an app after this one has let it go on. Afterwards it saves what the app has written, or fails.
func (s *Server) run(ctx context.Context, t *model.Task, spec runtime.ExecSpec) (int, error) {
	if s.superseded(spec.Env) {
		return 0, model.Errorf(model.CodeUnavailable, "another master runs the commands of a backup now")
	}
	hook := slices.Contains(spec.Env, hookEnv)
	if s.Runtime != nil && hook {
		if st, err := s.Runtime.Inspect(ctx, t.Status.Container); err == nil && st.Pid != 0 { // else Run says why
			killHooks(ctx, st.Pid)
		}
	}
	code, err := s.Run(ctx, t, spec)
	if hook && err == nil && s.Save != nil {
		if err := s.Save(ctx, t); err != nil && code == 0 { // not CodeUnavailable, with which it is repeated
			return 0, model.Errorf(model.CodeConflict, "it has run, but what the app has written was not saved").Because("%v", err).Try("see: appliance volumes")
		}
	}
	return code, err
}

// superseded reports whether a command is of a master that has lost model.HookLease to one that still has it. A master that is
// cut off from the others does not know that, and would let an app go on that another backup has frozen.
func (s *Server) superseded(env []string) bool {
	lease := state.Leases.Get(s.Store.Snapshot(), model.HookLease)
	return lease != nil && !lease.Expires.IsZero() && slices.ContainsFunc(env, func(v string) bool {
		var epoch uint64
		_, err := fmt.Sscanf(v, epochEnv, &epoch)
		return err == nil && epoch < lease.Epoch
	})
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
		for err == nil && pid != first && container != "" && isHook(ctx, pid, container) {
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
func isHook(ctx context.Context, pid int, container string) bool {
	for mountNamespace(pid) == container {
		stat := procStat(pid)
		if stat(statSession) != pid || mountNamespace(stat(statParent)) == container {
			return false
		}
		// During execve(2) the environment is missing or cut off. The new program has an address only after that.
		env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // it may have ended
		if slices.Contains(strings.Split(string(env), "\x00"), hookEnv) {
			return true
		}
		if complete := stat(statStartCode) != 0 && len(env) == stat(statEnvEnd)-stat(statEnvStart); complete || sleep.For(ctx, time.Millisecond) != nil {
			break
		}
	}
	return false
}

// Numbers of fields in proc_pid_stat(5).
const (
	statState     = 3
	statParent    = 4
	statSession   = 6
	statStartCode = 26
	statEnvStart  = 50
	statEnvEnd    = 51
)

// procStat returns the fields of a process at this moment, by their numbers. All are 0 if it has ended.
func procStat(pid int) func(field int) int {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:])) // the name before may have spaces
	return func(field int) (n int) {
		if i := field - statState; i < len(fields) {
			n, _ = strconv.Atoi(fields[i])
		}
		return n
	}
}
