// Package power makes file systems of the kernel that lose what was not synced, as in a power cut. After the end of a
// process the page cache still has that. Tests and labs mount them on loop devices.
package power

import (
	"errors"
	"fmt"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"
)

// Format makes a sparse file of size bytes with an empty file system of a kind such as ext4. After an error there is no
// new file of that name.
func Format(image, kind string, size int64) error {
	unfinished := image + ".new"
	if err := errors.Join(os.WriteFile(unfinished, nil, 0o600), os.Truncate(unfinished, size)); err != nil {
		return err
	}
	if out, err := exec.Command("mkfs."+kind, "-q", unfinished).CombinedOutput(); err != nil {
		return fmt.Errorf("mkfs.%s: %w: %s", kind, err, out)
	}
	return os.Rename(unfinished, image)
}

// Cut lets nothing more of the file system at dir reach its image; all uses of its files fail. The result of a sync that
// runs meanwhile means nothing. It needs root.
func Cut(image, dir string) error {
	const shutdown, noLogFlush = 0x8004587d, 2 // ioctl_xfs_goingdown(2), which ext4 has, too
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	var outer, inner unix.Stat_t
	if err := errors.Join(unix.Stat(image, &outer), unix.Fstat(int(f.Fd()), &inner)); err != nil || inner.Dev == outer.Dev {
		return errors.Join(fmt.Errorf("%s is not mounted at %s", image, dir), err) // the host's own disk would be stopped
	}
	return os.NewSyscallError("cut the power of "+dir, unix.IoctlSetPointerInt(int(f.Fd()), shutdown, noLogFlush))
}
