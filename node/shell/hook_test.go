package shell

import (
	"bufio"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"appliance/raft/needs"
)

func TestOnlyUnfinishedHooksAreKilled(t *testing.T) {
	needs.Root(t)
	// start returns the process that the command prints.
	start := func(env string, args ...string) (pid int) {
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Env, cmd.SysProcAttr = []string{"PATH=/usr/bin:/bin", env}, &syscall.SysProcAttr{Setsid: true}
		out, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Wait() })
		line, _ := bufio.NewReader(out).ReadString('\n')
		if pid, err = strconv.Atoi(strings.TrimSpace(line)); err != nil {
			t.Fatal(args, err)
		}
		t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGKILL) })
		return pid
	}
	const stays = "echo $$; exec sleep 60"
	first := start(hookEnv, "unshare", "--mount", "sh", "-c", stays)
	in := func(env, script string) int {
		return start(env, "nsenter", "--mount", "--target", strconv.Itoa(first), "sh", "-c", script)
	}
	others := map[string]int{
		"the first process":          first,
		"a command of a user":        in("A=1", stays),
		"one without an environment": in("A=1", "echo $$; exec env -i sleep 60"),
		"the holder of a lock":       in(hookEnv, "sleep 60 & echo $!"),
		"the hook of another app":    start(hookEnv, "unshare", "--mount", "sh", "-c", stays),
		"a process of the node":      start(hookEnv, "sh", "-c", stays),
		"a daemon that an app keeps": in("A=1", hookEnv+" setsid sh -c '"+stays+"' & wait"),
	}
	// A process has no environment in /proc for a part of each execve(2).
	const executesItself = `echo $$; again='exec sh -c "$0" "$0"'; exec sh -c "$again" "$again"`
	for _, script := range append(slices.Repeat([]string{executesItself}, 30), stays) {
		hook := in(hookEnv, script)
		killHooks(t.Context(), first)
		if mountNamespace(hook) != "" {
			t.Fatal("the hook still runs:", script)
		}
	}
	for what, pid := range others {
		if mountNamespace(pid) == "" {
			t.Error(what, "was killed")
		}
	}
}
