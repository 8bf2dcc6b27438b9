package runtimetest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"strings"
	"syscall"
	"testing"

	"appliance/raft/needs"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// isolatedEnv is set in the inner process of Isolate and has its directory.
const isolatedEnv = "RUNTIMETEST_DIR"

// CgroupPrefix is the prefix of tests' node names, by which sweep finds their
// cgroups.
const CgroupPrefix = "rtt-"

// Isolate runs the package's tests in separate namespaces (network, mounts,
// processes, host name). When the test process ends, for whatever reason, the
// kernel ends all its shims, containers, engines and interfaces. Call it in
// TestMain after the drivers' applets:
//
//	func TestMain(m *testing.M) {
//		if containerd.Applet() {
//			return
//		}
//		os.Exit(runtimetest.Isolate(m))
//	}
//
// Without root, the tests run without isolation and skip what needs root.
func Isolate(m *testing.M) int {
	if os.Getenv(isolatedEnv) != "" {
		if err := prepareInside(); err != nil {
			fmt.Fprintln(os.Stderr, "isolate:", err)
			return 1
		}
		return m.Run()
	}
	if os.Geteuid() != 0 {
		return m.Run()
	}
	dir, err := os.MkdirTemp("", "rtt-")
	if err != nil {
		fmt.Fprintln(os.Stderr, "isolate:", err)
		return 1
	}
	defer os.RemoveAll(dir)
	release, err := shareCgroups()
	if err != nil {
		fmt.Fprintln(os.Stderr, "isolate:", err)
		return 1
	}
	defer release()
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0]
	// Every container starts this binary as a shim, and with the race detector
	// each would wait for a second before it exits.
	cmd.Env = append(os.Environ(), isolatedEnv+"="+dir, "GORACE=atexit_sleep_ms=0 "+os.Getenv("GORACE"))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL,
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWUTS}
	goruntime.LockOSThread() // the death signal is tied to the thread
	err = cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return max(1, exit.ExitCode())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "isolate:", err)
		return 1
	}
	return 0
}

// prepareInside prepares what clone cannot: private mounts, /proc, a tmpfs on
// /run and on /opt (where a distribution's containerd always creates a
// directory), and the loopback interface.
func prepareInside() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	for _, m := range []struct{ fs, dir string }{{"proc", "/proc"}, {"tmpfs", "/run"}, {"tmpfs", "/opt"}} {
		if err := unix.Mount(m.fs, m.dir, m.fs, 0, ""); err != nil {
			return fmt.Errorf("mount %s: %w", m.dir, err)
		}
	}
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	return err
}

// NeedsRoot skips a test that Isolate could not isolate.
func NeedsRoot(t testing.TB) {
	t.Helper()
	needs.Root(t)
	if os.Getenv(isolatedEnv) == "" {
		t.Fatal("TestMain does not call runtimetest.Isolate")
	}
}

// Dir returns a directory on disk that an engine can mount from.
func Dir(t testing.TB) string {
	t.Helper()
	dir := os.Getenv(isolatedEnv)
	if dir == "" {
		return t.TempDir()
	}
	d, err := os.MkdirTemp(dir, "t-")
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// shareCgroups announces a run to those of other packages, which have the same
// cgroups. The last one to release them sweeps: a cgroup that is empty may be
// in use, since rules of the packet filter name it by its inode.
func shareCgroups() (release func(), err error) {
	root, err := os.Open("/sys/fs/cgroup")
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(root.Fd()), unix.LOCK_SH); err != nil {
		return nil, errors.Join(err, root.Close())
	}
	return func() {
		defer root.Close()
		_ = unix.Flock(int(root.Fd()), unix.LOCK_UN) // or two that end together might leave it to each other
		if unix.Flock(int(root.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil {
			sweep()
		}
	}, nil
}

// sweep removes the empty cgroups that tests have left, also those of earlier
// runs.
func sweep() {
	dirs, _ := filepath.Glob("/sys/fs/cgroup/*/appliance/" + CgroupPrefix + "*/*")
	parents, _ := filepath.Glob("/sys/fs/cgroup/*/appliance/" + CgroupPrefix + "*")
	unified, _ := filepath.Glob("/sys/fs/cgroup/appliance/" + CgroupPrefix + "*/*")
	tops, _ := filepath.Glob("/sys/fs/cgroup/appliance/" + CgroupPrefix + "*")
	for _, d := range append(append(dirs, unified...), append(parents, tops...)...) {
		if !strings.HasSuffix(d, ".procs") {
			_ = unix.Rmdir(d) // fails if it has processes
		}
	}
	for _, d := range []string{"/sys/fs/cgroup/appliance", "/sys/fs/cgroup/*/appliance", "/sys/fs/cgroup/appliance.slice", "/sys/fs/cgroup/*/appliance.slice"} {
		top, _ := filepath.Glob(d)
		for _, t := range top {
			_ = unix.Rmdir(t)
		}
	}
}
