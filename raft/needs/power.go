package needs

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"appliance/raft/needs/power"
)

// PoweredDisk is a file system of package power for a test. The disk has no cache of its own, so direct writes survive
// without a sync.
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
	Tool(t, "mkfs."+fileSystem(), "e2fsprogs")
	d.check(power.Format(d.image, fileSystem(), size))
	d.mount()
	t.Cleanup(func() { _ = unix.Unmount(d.Dir, unix.MNT_DETACH) })
	return d
}

// Cut is power.Cut.
func (d *PoweredDisk) Cut() {
	d.t.Helper()
	d.check(power.Cut(d.image, d.Dir))
}

// Restart mounts what the disk had at Cut.
func (d *PoweredDisk) Restart() {
	d.t.Helper()
	d.unmount()
	d.mount()
}

// ClearInode is a power cut that destroys the inode of a file, and a restart. path is relative to Dir. Only for ext4.
func (d *PoweredDisk) ClearInode(path string) {
	d.t.Helper()
	if fileSystem() != "ext4" {
		Missing(d.t, "inodes of %s cannot be cleared", fileSystem())
	}
	d.Cut()
	d.unmount()
	d.run("e2fsck", "-p", "-E", "journal_only", d.image) // or the journal would restore it
	d.run("debugfs", "-w", "-R", "clri "+path, d.image)
	d.mount()
}

func (d *PoweredDisk) unmount() {
	d.t.Helper()
	d.check(unix.Unmount(d.Dir, unix.MNT_DETACH))
	// An open file or a mount namespace may keep the stopped file system, and mount would use that again for the same image.
	d.run("cp", "--sparse=always", d.image, d.image+".new")
	d.check(os.Rename(d.image+".new", d.image))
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
