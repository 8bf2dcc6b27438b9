package lab

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"appliance/node/volumes/loopfs"
	"appliance/raft/needs/power"
)

const (
	// imageFile, in a machine's directory, has the file system behind its lying disk.
	imageFile = "data.img"
	imageSize = 8 << 30 // bytes; the host needs room only for those that are written
	// unmountTime is how long the kernel may take to unmount an image after the previous boot.
	unmountTime = time.Minute
)

// checkImages returns an error if this host cannot make and mount images.
func checkImages() error {
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("the disks for chaos need loop devices: %w: run 'modprobe loop'; a container needs the host's /dev", err)
	}
	defer control.Close()
	if _, err := exec.LookPath("mkfs.ext4"); err != nil {
		return fmt.Errorf("the disks for chaos cannot be formatted: %w: install e2fsprogs", err)
	}
	return nil
}

// mountImage mounts the image in a machine's directory over its data directory; a missing one is made. It runs in the
// machine's mount namespace, so mount and loop device end with the machine, however that ends.
func mountImage(dir string) error {
	disk := loopfs.FS{File: filepath.Join(dir, imageFile), Dir: filepath.Join(dir, "data")}
	if _, err := disk.Size(); errors.Is(err, fs.ErrNotExist) {
		if err := power.Format(disk.File, "ext4", imageSize); err != nil {
			return err
		}
	}
	err := loopfs.ErrAttached
	for end := time.Now().Add(unmountTime); errors.Is(err, loopfs.ErrAttached) && time.Now().Before(end); {
		err = disk.Mount(context.Background())
	}
	if err != nil {
		return fmt.Errorf("disk %s: %w", disk.File, err)
	}
	// The host keeps its power. To flush its disk, too, would double the time of a sync.
	return errors.Join(mount("", disk.Dir, "ext4", syscall.MS_REMOUNT, "nobarrier"), os.Chmod(disk.Dir, 0o700))
}

// dropUnsynced makes the image of a running machine lose what was not synced. The processes of its control group are killed
// before, since a sync could seem to succeed meanwhile. Only the first one stays: its end unmounts the image, which syncs it.
func (l *Lab) dropUnsynced(machine, group string, first process) error {
	for _, p := range groupProcesses(group) {
		if p != first {
			_ = syscall.Kill(p.Pid, syscall.SIGKILL) // it may have ended
		}
	}
	return power.Cut(filepath.Join(l.dir, machine, imageFile), fmt.Sprintf("/proc/%d/root%s", first.Pid, backingDir))
}
