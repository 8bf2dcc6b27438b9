// Package mounts lists the mounts of processes, and removes those below a directory, so that deleting it does not delete their files.
package mounts

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// Of returns the mounts of a process, which is a number or "self", that pass a filter; nil lets all pass. There are none if
// the process has ended or they cannot be read. It does not access the mounts.
func Of(process string, filter mountinfo.FilterFunc) []*mountinfo.Info {
	f, err := os.Open("/proc/" + process + "/mountinfo")
	if err != nil {
		return nil
	}
	defer f.Close()
	all, _ := mountinfo.GetMountsFromReader(f, filter)
	return all
}

// Below returns the mount points below dir in this process's mount namespace, the newest first. The path may be relative and
// have symbolic links; those of the result have neither. It does not access the mounts, which could wait for a server.
func Below(dir string) ([]string, error) {
	dir, err := filepath.Abs(dir)
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	all, err := mountinfo.GetMounts(nil)
	var points []string
	for _, m := range slices.Backward(all) {
		if strings.HasPrefix(m.Mountpoint, strings.TrimSuffix(dir, "/")+"/") {
			points = append(points, m.Mountpoint)
		}
	}
	return points, err
}

// DetachBelow unmounts all that Below returns, also if it is in use, except for some of these paths. One that has gone
// meanwhile is no error.
func DetachBelow(dir string, except ...string) error {
	points, err := Below(dir)
	for _, p := range slices.DeleteFunc(points, func(p string) bool { return slices.Contains(except, p) }) {
		if failed := unix.Unmount(p, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); failed != nil && failed != unix.EINVAL && failed != unix.ENOENT {
			err = errors.Join(err, fmt.Errorf("unmount %s: %w", p, failed))
		}
	}
	return err
}
