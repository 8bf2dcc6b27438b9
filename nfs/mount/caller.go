package mount

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"appliance/nfs/client"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// exitTime is how long a process that a signal has ended waits for the close of a file. So with a server that works, its
// locks are free when it is gone.
const exitTime = 500 * time.Millisecond

// wait returns the Caller of a request. As with a hard mount, the request ends only if its caller
// is being killed; other signals do not make I/O fail.
func wait(cancel <-chan struct{}, h *fuse.InHeader) client.Caller {
	pid := h.Pid
	return client.Caller{C: cancel, Fatal: func() bool { return beingKilled(pid) }}
}

// beingKilled reports whether SIGKILL is pending for a thread; the kernel sets it for every thread
// of a process that a fatal signal ends.
func beingKilled(pid uint32) bool {
	if pid == 0 {
		return false // outside this PID namespace: unknown, and waiting is better than an error
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return os.IsNotExist(err)
	}
	const sigkill = 1 << (9 - 1)
	for line := range strings.SplitSeq(string(b), "\n") {
		rest, ok := strings.CutPrefix(line, "SigPnd:")
		if !ok {
			rest, ok = strings.CutPrefix(line, "ShdPnd:")
		}
		var mask uint64
		if _, err := fmt.Sscanf(strings.TrimSpace(rest), "%x", &mask); ok && err == nil && mask&sigkill != 0 {
			return true
		}
	}
	return false
}

// isThreadOf reports whether a thread belongs to a process.
func isThreadOf(process, thread uint32) bool {
	_, err := os.Stat(fmt.Sprintf("/proc/%d/task/%d", process, thread))
	return err == nil
}

// waitInClose is wait for a close, which may be part of the caller's exit. SIGKILL has no effect on a process by then.
func waitInClose(cancel <-chan struct{}, h *fuse.InHeader) client.Caller {
	pid, began := h.Pid, time.Now()
	return client.Caller{C: cancel, Fatal: func() bool { return beingKilled(pid) || time.Since(began) > exitTime && exitsBySignal(pid) }}
}

// exitsBySignal reports whether a thread is exiting because of a signal, see proc_pid_stat(5).
func exitsBySignal(pid uint32) bool {
	const (
		first, flagsField, exitField = 3, 9, 52 // the first is that after the name
		exiting                      = 0x4      // PF_EXITING
	)
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)) // no fields after an error
	stat := string(b)
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) <= exitField-first {
		return false
	}
	flags, _ := strconv.ParseUint(fields[flagsField-first], 10, 64)
	code, _ := strconv.Atoi(fields[exitField-first])
	return flags&exiting != 0 && syscall.WaitStatus(code).Signaled()
}
