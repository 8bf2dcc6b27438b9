package needs

import (
	"cmp"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// PoweredDisk is a file system of the kernel that can lose what was not synced, as in a power cut. After the end of a process,
// or of a lab's machine, the page cache still has that. The disk has no cache of its own, so direct writes survive without a sync.
type PoweredDisk struct {
	Dir   string // where it is mounted
	t     testing.TB
	image string
}

// NewPoweredDisk returns an empty one of size bytes. It is an ext4, or what TEST_FILE_SYSTEM names, such as xfs.
// It needs root, and is removed with the test. An error, also of its methods, ends the test.
func NewPoweredDisk(t testing.TB, size int64) *PoweredDisk {
	t.Helper()
	d := &PoweredDisk{t: t, image: filepath.Join(Disk(t, "50%"), "image"), Dir: t.TempDir()}
	Device(t, "/dev/loop-control")
	d.check(errors.Join(os.WriteFile(d.image, nil, 0o600), os.Truncate(d.image, size)))
	d.run(Tool(t, "mkfs."+fileSystem(), "e2fsprogs"), "-q", d.image)
	d.mount()
	t.Cleanup(func() { _ = unix.Unmount(d.Dir, unix.MNT_DETACH) })
	return d
}

// Cut lets nothing more reach the disk; all uses of its files fail. The result of a sync that runs meanwhile means nothing.
func (d *PoweredDisk) Cut() {
	d.t.Helper()
	const shutdown, noLogFlush = 0x8004587d, 2 // ioctl_xfs_goingdown(2), which ext4 has, too
	f, err := os.Open(d.Dir)
	d.check(err)
	d.check(errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), shutdown, noLogFlush), f.Close()))
}

// Restart mounts what the disk had at Cut.
func (d *PoweredDisk) Restart() {
	d.t.Helper()
	d.check(unix.Unmount(d.Dir, unix.MNT_DETACH))
	// An open file or a mount namespace may keep the stopped file system, and mount would use that again for the same image.
	d.run("cp", "--sparse=always", d.image, d.image+".new")
	d.check(os.Rename(d.image+".new", d.image))
	d.mount()
}

func fileSystem() string { return cmp.Or(os.Getenv("TEST_FILE_SYSTEM"), "ext4") }

func (d *PoweredDisk) mount() {
	d.t.Helper()
	options := "loop"
	if fileSystem() == "xfs" {
		options += ",nouuid" // the stopped one has the same
	}
	d.run("mount", "-o", options, d.image, d.Dir)
}

func (d *PoweredDisk) run(program string, args ...string) {
	d.t.Helper()
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v: %s", program, err, out)
	}
}

func (d *PoweredDisk) check(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}
