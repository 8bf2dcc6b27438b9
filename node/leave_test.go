package node

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"appliance/node/config"
	"appliance/raft/mounts"
	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

func keepKernel() error { return nil }

func TestLeaveUnmountsBeforeItRemoves(t *testing.T) {
	needs.Root(t)
	shared, data := t.TempDir(), filepath.Join(t.TempDir(), "link") // as to a larger disk
	precious := filepath.Join(shared, "notes.db")
	at := filepath.Join(data, "mounts", "a volume")
	for _, err := range []error{
		os.Symlink(t.TempDir(), data), os.WriteFile(precious, []byte("everybody's"), 0o600), os.MkdirAll(at, 0o700),
		os.WriteFile(filepath.Join(data, "own"), nil, 0o600), unix.Mount(shared, at, "", unix.MS_BIND, ""),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { _ = unix.Unmount(at, unix.MNT_DETACH) })
	if err := removeData(data); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(precious); err != nil {
		t.Errorf("the volume's file is gone: %v", err)
	}
	if left, _ := os.ReadDir(data); len(left) != 0 {
		t.Errorf("left: %v", left)
	}
}

// /etc/fstab would mount such a disk again at the next boot, with old data over that of the next cluster.
func TestLeaveEmptiesDisksForVolumes(t *testing.T) {
	needs.Root(t)
	data := t.TempDir()
	t.Cleanup(func() { _ = mounts.DetachBelow(data) })
	disks := map[string]string{}
	for _, name := range []string{"volumes", "local", "local/db@1", "backups"} {
		at := filepath.Join(data, name)
		disks[name] = t.TempDir()
		if err := errors.Join(os.MkdirAll(at, 0o700), unix.Mount(disks[name], at, "", unix.MS_BIND, ""), os.WriteFile(at+"/file", nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := removeData(data); err != nil {
		t.Fatal(err)
	}
	for name, disk := range disks {
		left, _ := os.ReadDir(disk)
		_, err := os.Stat(filepath.Join(data, name))
		if ours := name == "volumes" || name == "local"; (len(left) == 0) != ours || (err == nil) != ours {
			t.Errorf("%s has %v; %v", name, left, err)
		}
	}
}

func TestLeaveNeedsTheDisksForVolumes(t *testing.T) {
	data := t.TempDir()
	mark := filepath.Join(data, "volumes.disk")
	if err := os.WriteFile(mark, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := leave(data, t.TempDir(), keepKernel); err == nil || !strings.Contains(err.Error(), "is not mounted") {
		t.Error(err)
	}
	if err := errors.Join(os.Remove(mark), leave(data, t.TempDir(), keepKernel)); err != nil {
		t.Error("as the error advises:", err)
	}
}

func TestLeaveRefusesWhileTheNodeRuns(t *testing.T) {
	data := t.TempDir()
	lock, err := config.LockData(data)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if err := os.WriteFile(filepath.Join(data, "kept"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if leave(data, t.TempDir(), keepKernel) == nil {
		t.Error("left under a running node")
	}
	if _, err := os.Stat(filepath.Join(data, "kept")); err != nil {
		t.Error(err)
	}
}

func TestLeaveRemovesSecrets(t *testing.T) {
	needs.Root(t)
	for name, ownTmpfs := range map[string]bool{"in the run directory": false, "in their own tmpfs": true} {
		t.Run(name, func(t *testing.T) {
			run := t.TempDir()
			dir := filepath.Join(run, "secrets")
			err := os.Mkdir(dir, 0o700)
			if ownTmpfs {
				err = errors.Join(err, unix.Mount("tmpfs", dir, "tmpfs", 0, ""))
				t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
			}
			task := filepath.Join(dir, "web-1")
			err = errors.Join(err, os.Mkdir(task, 0o755), os.WriteFile(filepath.Join(task, "db"), []byte("s3cret"), 0o444))
			mounted, openErr := os.OpenRoot(task) // like a container of Docker, which stays
			if err := errors.Join(err, openErr, leave(t.TempDir(), run, keepKernel)); err != nil {
				t.Fatal(err)
			}
			defer mounted.Close()
			if raw, err := mounted.ReadFile("db"); err == nil {
				t.Errorf("%q is left", raw)
			}
			if _, err := os.Stat(dir); err == nil {
				t.Error("the directory is left")
			}
		})
	}
}
