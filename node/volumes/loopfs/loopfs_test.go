package loopfs

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"appliance/raft/needs"
	"appliance/sched/runtime/runtimetest"
)

const mib = 1 << 20

// A mount namespace that another program makes would get copies of these mounts, and keep their devices busy.
func TestMain(m *testing.M) { os.Exit(runtimetest.Isolate(m)) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// mounted returns a new file system below dir.
func mounted(t *testing.T, dir string, size int64) FS {
	t.Helper()
	needs.Root(t)
	needs.Tool(t, "mke2fs", "e2fsprogs")
	needs.Device(t, "/dev/loop-control")
	fs := FS{File: filepath.Join(dir, "file"), Dir: filepath.Join(dir, "dir")}
	t.Cleanup(func() {
		_, err := fs.Remove()
		check(t, err)
	})
	check(t, fs.Create(t.Context(), size))
	check(t, fs.Mount(t.Context()))
	return fs
}

func TestSizeIsALimitAndGrows(t *testing.T) {
	fs := mounted(t, t.TempDir(), 16*mib)
	data := make([]byte, 5*mib)
	rand.NewChaCha8([32]byte{}).Read(data)
	check(t, os.WriteFile(filepath.Join(fs.Dir, "kept"), data, 0o600))
	largest := int64(0)
	for _, size := range []int64{16 * mib, 17 * mib, 145 * mib, 145 * mib, 64 * mib, 300 * mib} { // ext4 has groups of 128 MiB
		check(t, fs.Grow(t.Context(), size))
		largest = max(largest, size)
		if free, ok := fs.Free(); !ok || free > largest-5*mib || free < largest*9/10-12*mib {
			t.Errorf("%d MiB of %d are free", free/mib, largest/mib)
		}
		f, err := os.Create(filepath.Join(fs.Dir, "all"))
		check(t, err)
		if err := unix.Fallocate(int(f.Fd()), 0, 0, largest); err != unix.ENOSPC {
			t.Errorf("a file of the whole size: %v", err)
		}
		check(t, errors.Join(f.Close(), os.Remove(f.Name())))
		var st unix.Stat_t
		if unix.Stat(fs.File, &st) != nil || st.Size != largest || st.Blocks*512 < largest*9/10 {
			t.Errorf("%d MiB of the disk are taken for a file of %d, want %d", st.Blocks*512/mib, st.Size/mib, largest/mib)
		}
	}
	if got, err := os.ReadFile(filepath.Join(fs.Dir, "kept")); !bytes.Equal(got, data) {
		t.Error("the data has changed:", err)
	}
}

// A container keeps the file system when the mount of the node is gone.
func TestFileHasOneDeviceAtATime(t *testing.T) {
	fs := mounted(t, t.TempDir(), 16*mib)
	check(t, fs.Mount(t.Context()))
	f, err := os.Create(filepath.Join(fs.Dir, "open"))
	check(t, err)
	check(t, unix.Unmount(fs.Dir, unix.MNT_DETACH))
	if err := fs.Mount(t.Context()); err != ErrAttached {
		t.Error("while it is used:", err)
	}
	time.AfterFunc(100*time.Millisecond, func() { f.Close() })
	check(t, fs.Mount(t.Context()))
	_, err = os.Stat(f.Name())
	check(t, err)
}

// A child that this process has just started has copies of its files, such as the directory that Grow has opened.
func TestGrowthWaitsForAShortUse(t *testing.T) {
	fs := mounted(t, t.TempDir(), 16*mib)
	dir, err := os.Open(fs.Dir)
	check(t, err)
	time.AfterFunc(200*time.Millisecond, func() { dir.Close() })
	check(t, fs.Grow(t.Context(), 64*mib))
}

// Without the capability it cannot grow then, and must stay usable.
func TestGrowthBesideAContainer(t *testing.T) {
	fs, other := mounted(t, t.TempDir(), 16*mib), t.TempDir()
	check(t, unix.Mount(fs.Dir, other, "", unix.MS_BIND, ""))
	check(t, os.WriteFile(filepath.Join(other, "kept"), nil, 0o600))
	var err error
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		if err = fs.Grow(t.Context(), 64*mib); time.Since(began) > detachTime/2 {
			t.Errorf("it was not mounted for %v", time.Since(began))
		}
	})
	var caps [2]unix.CapUserData
	check(t, unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &caps[0]))
	if may := caps[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0; may != (err == nil) {
		t.Errorf("with CAP_SYS_RESOURCE %v: %v", may, err)
	}
	if size, _ := fs.Size(); err != nil && (!errors.Is(err, ErrInUse) || size != 16*mib) {
		t.Errorf("it has %d MiB after the error %v", size/mib, err)
	}
	_, err = os.Stat(filepath.Join(fs.Dir, "kept"))
	check(t, errors.Join(err, unix.Unmount(other, 0)))
	check(t, fs.Grow(t.Context(), 64*mib))
	if free, _ := fs.Free(); free < 48*mib {
		t.Errorf("%d MiB are free", free/mib)
	}
}

// Else every start of an app would try it, and fail beside another one.
func TestItsOwnSizeIsNoGrowth(t *testing.T) {
	for _, size := range []int64{16, 127, 128, 129, 130, 143, 144, 385} {
		fs := mounted(t, t.TempDir(), size*mib)
		busy, err := os.Open(fs.Dir)
		check(t, err)
		check(t, errors.Join(fs.Grow(t.Context(), size*mib), busy.Close()))
	}
}

func TestBrokenMountIsReplaced(t *testing.T) {
	for name, harm := range map[string]func(FS, string) error{
		"file put back": func(fs FS, _ string) error {
			other := FS{File: fs.File + "2"}
			return errors.Join(other.Create(t.Context(), 16*mib), os.Rename(other.File, fs.File))
		},
		"error": func(_ FS, device string) error {
			return os.WriteFile("/sys/fs/ext4/"+filepath.Base(device)+"/trigger_fs_error", []byte("a test"), 0)
		},
	} {
		fs := mounted(t, t.TempDir(), 16*mib)
		loop, err := fs.openDevice()
		check(t, err)
		check(t, errors.Join(fs.Err(), loop.Close(), harm(fs, loop.Name())))
		for end := time.Now().Add(5 * time.Second); fs.Err() == nil; time.Sleep(10 * time.Millisecond) { // the kernel counts it later
			if time.Now().After(end) {
				t.Fatal(name, "is not noticed")
			}
		}
		check(t, errors.Join(fs.Mount(t.Context()), fs.Err(), os.WriteFile(filepath.Join(fs.Dir, "kept"), nil, 0o600), fs.unmount(0), fs.Mount(t.Context())))
		_, err = os.Stat(filepath.Join(fs.Dir, "kept"))
		check(t, err)
	}
}

func TestFullDiskChangesNothing(t *testing.T) {
	dir := needs.Disk(t, "24m")
	fs := mounted(t, dir, 16*mib)
	if err := fs.Grow(t.Context(), 32*mib); !errors.Is(err, unix.ENOSPC) {
		t.Error("grow:", err)
	}
	if size, _ := fs.Size(); size != 16*mib {
		t.Errorf("it has %d bytes", size)
	}
	if err := (FS{File: filepath.Join(dir, "second")}).Create(t.Context(), 16*mib); !errors.Is(err, unix.ENOSPC) {
		t.Error("create:", err)
	}
	if left, _ := os.ReadDir(dir); len(left) != 2 {
		t.Errorf("left: %v", left)
	}
}

// Its space was taken at the beginning. Also run it with TEST_FILE_SYSTEM=btrfs, which puts changed data in new places.
func TestOthersFillTheDisk(t *testing.T) {
	dir := needs.NewPoweredDisk(t, 400*mib).Dir
	fs := mounted(t, dir, 64*mib)
	data := make([]byte, 40*mib)
	random := rand.NewChaCha8([32]byte{})
	f, err := os.Create(filepath.Join(fs.Dir, "database"))
	check(t, err)
	defer f.Close()
	other, err := os.Create(filepath.Join(dir, "other"))
	check(t, err)
	defer other.Close()
	for range 3 {
		random.Read(data)
		_, err := f.WriteAt(data, 0)
		check(t, errors.Join(err, f.Sync(), fs.Err()))
		for err == nil {
			_, err = other.Write(data[:mib])
		}
		if !errors.Is(err, unix.ENOSPC) {
			t.Fatal(err)
		}
	}
}

// The node is killed during a check. Its service manager ends no other process, and starts it again.
func TestNoMountBesideTheCheckOfAKilledProcess(t *testing.T) {
	const env = "TEST_MOUNT_IN"
	if dir := os.Getenv(env); dir != "" {
		t.Fatal(FS{File: filepath.Join(dir, "file"), Dir: filepath.Join(dir, "dir")}.Mount(t.Context()))
	}
	dir := t.TempDir()
	fs := mounted(t, dir, 16*mib)
	check(t, fs.unmount(0))
	slow := filepath.Join(dir, "e2fsck")
	check(t, os.WriteFile(slow, []byte("#!/bin/sh\nkill -9 $PPID\nwhile test -e $0; do sleep 0.1; done\n"), 0o700))
	node := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	node.Env = append(os.Environ(), env+"="+dir, "PATH="+dir+":"+os.Getenv("PATH"))
	if out, err := node.CombinedOutput(); err == nil || len(out) > 0 {
		t.Fatalf("it was not killed: %v %s", err, out)
	}
	if err := fs.Mount(t.Context()); !errors.Is(err, ErrAttached) {
		t.Errorf("during the check: %v", err)
	}
	check(t, os.Remove(slow))
	check(t, fs.Mount(t.Context()))
}
