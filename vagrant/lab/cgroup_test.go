package lab

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

// A machine is paused although one of its processes waits for a volume, whose mount process is frozen, too.
func TestFreezeProcessThatWaitsForFUSE(t *testing.T) {
	needs.Root(t)
	needs.Device(t, "/dev/fuse")
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, group := t.TempDir(), cgroupOf(fmt.Sprint("freeze", os.Getpid()))
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	check(err)
	defer unix.Close(device)
	check(unix.Mount("silent", dir, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", device)))
	defer unix.Unmount(dir, unix.MNT_DETACH)
	defer removeCgroups(group)
	list, err := hierarchies()
	check(err)
	at := filepath.Join(list[max(0, slices.IndexFunc(list, func(h hierarchy) bool { return h.controls("freezer") }))].point, group)
	check(os.MkdirAll(at, 0o755))
	for range 2 { // some kernels can freeze the first, but the second waits for a lock that the first has
		waiter := exec.Command("cat", dir+"/file")
		check(waiter.Start())
		defer waiter.Wait()
		for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(time.Millisecond) {
			if stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", waiter.Process.Pid)); strings.Contains(string(stat), ") D ") {
				break
			}
		}
		defer unix.Unmount(dir, unix.MNT_FORCE) // ends all requests
		check(os.WriteFile(at+"/cgroup.procs", fmt.Append(nil, waiter.Process.Pid), 0))
	}
	defer freeze(group, false)
	check(freeze(group, true))
}
