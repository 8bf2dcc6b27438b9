// Package needs declares the requirements of tests. On a developer's machine a test is skipped with a message if one is
// missing. If CI is set in the environment, as in .ci/run, the test fails instead: a skipped test would look like one
// that has passed.
//
// `make quick` runs the tests with -short: without those that take long or need root, and with fewer cases in tests of
// package rapid.
//
// No other function may skip tests (cmd/appliance/skips_test.go), except rapid's own Skip, which only skips a step.
package needs

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// Missing skips or fails a test because a requirement is missing.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatalf("with CI set nothing is skipped: "+format, args...)
	}
	t.Skipf(format, args...)
}

// Root requires root, for tests that mount file systems or create namespaces and containers. They do not run with
// -short, also for root.
func Root(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 || testing.Short() {
		Missing(t, "needs root")
	}
}

// Tool requires a program and returns its path. The package is one that "make test-deps" installs.
func Tool(t testing.TB, name, pkg string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		Missing(t, "%s is missing: make test-deps installs it (%s)", name, pkg)
	}
	return path
}

// nodeMajor is the oldest release of Node.js that tests use.
const nodeMajor = 26

// Node requires Node.js and returns the path of its program, not of a symbolic link. Debian's is too old, so "make test-deps" does
// not install it.
func Node(t testing.TB) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "node", "-p", "process.version + ' ' + process.execPath").Output()
	version, path, _ := strings.Cut(strings.TrimSpace(string(out)), " ")
	var major int
	if _, bad := fmt.Sscanf(version, "v%d.", &major); err != nil || bad != nil || major < nodeMajor {
		Missing(t, "needs Node.js %d or later in PATH; found: %s", nodeMajor, cmp.Or(version, "none"))
	}
	return path
}

// Disk returns an empty file system in memory, which a test can fill. size is an option of tmpfs ("8m").
func Disk(t testing.TB, size string) (dir string) {
	t.Helper()
	Root(t)
	dir = t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size="+size); err != nil {
		t.Fatal("mount a tmpfs:", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	return dir
}

// Space allocates bytes of its disk for a file. On Linux 6.1 any signal interrupts that on a Disk, also one of Go's scheduler.
func Space(t testing.TB, f *os.File, bytes int64) {
	t.Helper()
	var err error = syscall.EINTR
	for err == syscall.EINTR {
		err = syscall.Fallocate(int(f.Fd()), 0, 0, bytes)
	}
	if err != nil {
		t.Fatal("fallocate:", err)
	}
}

// Device requires a device file.
func Device(t testing.TB, path string) {
	t.Helper()
	if _, err := os.Stat(path); err != nil {
		Missing(t, "the kernel offers no %s: %v", path, err)
	}
}

// Time is for tests that need more than a second of processor time: they do not run with -short.
func Time(t testing.TB, why string) {
	t.Helper()
	if testing.Short() {
		Missing(t, "takes long: %s", why)
	}
}
