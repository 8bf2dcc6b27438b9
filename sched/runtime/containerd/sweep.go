package containerd

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"appliance/raft/mounts"

	"golang.org/x/sys/unix"
)

// Sweep ends everything of a node whose agent will not start again: containers
// by their cgroups, shims by their sockets, then mounts and cgroups. It needs
// no engine, and also works after a crash. Directories stay, as do interfaces
// and rules, which disappear with the node's network namespace.
func Sweep(cfg Config) error {
	if cfg.Node == "" || !filepath.IsAbs(cfg.Run) || !filepath.IsAbs(cfg.Root) {
		return fmt.Errorf("sweep containers: node, root and run must be given")
	}
	const killWait = 5 * time.Second
	for deadline := time.Now().Add(killWait); ; time.Sleep(10 * time.Millisecond) {
		pids := append(cgroupPids(cfg.cgroup()), cfg.shimPids()...)
		if len(pids) == 0 {
			break
		}
		for _, pid := range pids {
			_ = unix.Kill(pid, unix.SIGKILL) // it may have ended
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("sweep containers: processes %v survived SIGKILL for %s", pids, killWait)
		}
	}
	err := errors.Join(mounts.DetachBelow(cfg.Run), mounts.DetachBelow(cfg.Root), removeEmptyCgroups(cfg.cgroup()))
	for _, dir := range cgroupDirs(filepath.Dir(cfg.cgroup())) {
		_ = os.Remove(dir) // not empty if there are other nodes
	}
	return err
}

// shimPids returns the processes whose arguments have our engine's socket.
func (c *Config) shimPids() (pids []int) {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil || !bytes.Contains(b, []byte("\x00"+Namespace+"\x00")) || !bytes.Contains(b, []byte("\x00"+c.socket()+"\x00")) {
			continue
		}
		if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(f))); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}
