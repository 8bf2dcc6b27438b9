package runtime

import (
	"errors"
	"syscall"
)

// KillExec kills a process of Exec by its id on this machine, and the process group that it leads: runc starts it in a
// session of its own. Otherwise the children of a shell would go on after a time limit. The error is that of kill(2), such as
// EPERM; there is none if the process has ended.
func KillExec(pid int) error {
	if pid <= 1 {
		return nil
	}
	if group, err := syscall.Getpgid(pid); err == nil && group == pid {
		pid = -pid
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}
