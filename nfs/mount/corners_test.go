package mount

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"appliance/nfs/lockrange"
	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

// aloneAndShared runs a test in a volume that one host has for itself, in one that another host reads, and in one that
// two write to.
func aloneAndShared(t *testing.T, test func(t *testing.T, dir string)) {
	if ranInChild(t) {
		return
	}
	for name, other := range map[string]int{"alone": 0, "read": readingHost, "shared": 2} {
		t.Run(name, func(t *testing.T) {
			v := newVolume(t)
			dir := v.mount(1)
			if v.alone(1); other != 0 {
				must(t, os.WriteFile(v.mount(other)+"/other", nil, 0o644))
			}
			test(t, dir)
		})
	}
}

// mapped uses the pages of a file that is open for appending, as Prometheus' client for Python does. It is a process of
// its own, since a thread that waits for a page stops Go's collector.
const mapped = `
import errno, mmap, os, sys
with open(sys.argv[1], "wb") as f: f.write(b"a" * 4096)
cached, appending = open(sys.argv[1], "rb"), open(sys.argv[1], "a+b")
assert mmap.mmap(appending.fileno(), 4096, mmap.MAP_PRIVATE)[0] == ord("a")
try:
    with mmap.mmap(appending.fileno(), 4096) as m:
        m[0] = ord("b")
        m.flush()
    assert os.pread(cached.fileno(), 8192, 0) == b"b" + b"a" * 4095
except OSError as e:
    assert e.errno == errno.ENODEV # before Linux 6.6
`

func TestMappedFileThatIsOpenForAppending(t *testing.T) {
	python := needs.Tool(t, "python3", "python3")
	aloneAndShared(t, func(t *testing.T, dir string) {
		cmd := exec.Command(python, "-c", mapped, dir+"/file")
		cmd.Stderr = t.Output()
		must(t, cmd.Start())
		done := make(chan error, 1)
		go func() { done <- cmd.Wait() }()
		select {
		case err := <-done:
			must(t, err)
		case <-time.After(30 * time.Second):
			t.Error("it hangs")
		}
	})
}

func TestAppending(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		f, err := os.OpenFile(dir+"/log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		must(t, err)
		defer f.Close()
		read := func(want string) {
			t.Helper()
			if got, err := os.ReadFile(dir + "/log"); string(got) != want {
				t.Errorf("%q, %v; want %q", got, err, want)
			}
		}
		for _, want := range []string{"a", "aa"} {
			_, err = f.WriteString("a")
			must(t, err)
			read(want)
		}
		_, err = unix.FcntlInt(f.Fd(), unix.F_SETFL, 0)
		must(t, err)
		_, err = unix.Pwrite(int(f.Fd()), []byte("b"), 0)
		must(t, err)
		read("ba")

		sparse, err := os.OpenFile(dir+"/sparse", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		must(t, err)
		defer sparse.Close()
		must(t, sparse.Truncate(1<<20))
		_, err = sparse.WriteString("data")
		must(t, errors.Join(err, sparse.Sync()))
		var st unix.Stat_t
		if must(t, unix.Stat(dir+"/sparse", &st)); st.Blocks == 0 {
			t.Error("it has no blocks, so tar --sparse would not read it")
		}
	})
}

func TestRemovedWhileOpen(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		must(t, errors.Join(unix.Mkfifo(dir+"/pipe", 0o600), os.Mkdir(dir+"/dir", 0o755)))
		pipe, err := os.OpenFile(dir+"/pipe", os.O_RDWR, 0)
		must(t, err)
		defer pipe.Close()
		sub, err := os.Open(dir + "/dir")
		must(t, err)
		defer sub.Close()
		must(t, errors.Join(os.Remove(dir+"/pipe"), os.Remove(dir+"/dir")))
		for _, f := range []*os.File{pipe, sub} {
			if _, err := f.Stat(); err != nil {
				t.Error(err)
			}
			if n, err := unix.Flistxattr(int(f.Fd()), nil); n != 0 || err != nil {
				t.Errorf("the attributes of %s: %d, %v", f.Name(), n, err)
			}
			if _, err := unix.Fgetxattr(int(f.Fd()), "user.a", nil); err != unix.ENODATA {
				t.Errorf("an attribute of %s: %v", f.Name(), err)
			}
		}
		if err := unix.Unlinkat(int(sub.Fd()), "x", 0); err != syscall.ENOENT {
			t.Errorf("a name in it: %v", err)
		}
	})
}

func TestDistantTimes(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		must(t, os.WriteFile(dir+"/f", nil, 0o644))
		const last = 1<<63/1_000_000_000 - 1
		for set, want := range map[unix.Timespec]unix.Timespec{{Sec: -2, Nsec: 5e8}: {Sec: -2, Nsec: 5e8}, {Sec: 1 << 34}: {Sec: last}, {Sec: -1 << 34}: {Sec: -last}} {
			must(t, unix.UtimesNano(dir+"/f", []unix.Timespec{set, set}))
			var st unix.Stat_t
			if must(t, unix.Stat(dir+"/f", &st)); st.Mtim != want {
				t.Errorf("%v is %v", set, st.Mtim)
			}
		}
	})
}

// Caches and sessions are written under another name and renamed, by several processes at once.
func TestFileThatIsReplacedAllTheTime(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		must(t, os.WriteFile(dir+"/conf", []byte("a"), 0o644))
		var all sync.WaitGroup
		end := time.Now().Add(2 * time.Second)
		repeat := func(do func() error) {
			all.Go(func() {
				for time.Now().Before(end) {
					if err := do(); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		for _, name := range []string{dir + "/1", dir + "/2", dir + "/3"} {
			repeat(func() error {
				return errors.Join(os.WriteFile(name, []byte("a"), 0o644), syscall.Rename(name, dir+"/conf"))
			})
		}
		repeat(has(dir+"/conf", "a"))
		repeat(func() error { _, err := os.Stat(dir + "/conf"); return err })
		repeat(func() error { return os.Chmod(dir+"/conf", 0o644) })
		all.Wait()
	})
}

func TestSharedFlocksBecomeExclusiveInTurn(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		a, b := openBoth(t, dir, dir)
		done := make(chan error, 2)
		must(t, errors.Join(unix.Flock(int(a.Fd()), unix.LOCK_SH), unix.Flock(int(b.Fd()), unix.LOCK_SH)))
		for _, f := range []*os.File{a, b} {
			go func(fd int) {
				err := unix.Flock(fd, unix.LOCK_EX)
				for err == unix.EINTR {
					err = unix.Flock(fd, unix.LOCK_EX)
				}
				done <- errors.Join(err, unix.Flock(fd, unix.LOCK_UN))
			}(int(f.Fd()))
		}
		for range 2 {
			select {
			case err := <-done:
				must(t, err)
			case <-time.After(20 * time.Second):
				t.Error("they wait for each other")
				must(t, unix.Flock(int(a.Fd()), unix.LOCK_UN))
			}
		}
	})
}

// openToAll lets all users reach a temporary directory.
func openToAll(t *testing.T, dir string) {
	for d := filepath.Dir(dir); d != os.TempDir() && d != "/"; d = filepath.Dir(d) {
		must(t, os.Chmod(d, 0o755))
	}
}

func TestWhichChangesOfRootRemovePrivileges(t *testing.T) {
	const without = "setpriv --bounding-set -fsetid " // as in a container with cap_drop
	aloneAndShared(t, func(t *testing.T, dir string) {
		for change, want := range map[string]string{
			"echo 1<>f": "6755", "echo >>f": "6755", ": >f": "6755", "fallocate -l 99 f": "6755", "touch f": "6755",
			without + "fallocate -l 99 f": "755", without + "truncate -s 1 f": "755", without + "sh -c 'echo 1<>f'": "755",
			"chown 5 f": "755", "chgrp 5 f": "755", "chmod g-x f; chown 5 f": "2745", "rm f; mkdir -m 6755 f; chown 5 f": "6755",
		} {
			out, err := exec.Command("sh", "-ec", `cd "$0"; rm -rf f; echo >f; chmod 6755 f; `+change+"; stat -c %a f", dir).CombinedOutput()
			if string(out) != want+"\n" {
				t.Errorf("%s: %s, want %s; %v", change, out, want, err)
			}
		}
	})
}

func TestNewOwnerGetsNoPrivilegesFromAnotherHost(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	f, err := os.Create(v.mount(1) + "/f")
	must(t, err)
	defer f.Close()
	other := v.mount(2) + "/f"
	must(t, errors.Join(unix.Chmod(other, 0o4755), f.Chown(5, -1)))
	var st unix.Stat_t
	if err := unix.Stat(other, &st); err != nil || st.Mode&0o7777 != 0o755 {
		t.Errorf("the mode is %#o, %v", st.Mode, err)
	}
}

func TestWriteOfAUserRemovesPrivileges(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		openToAll(t, dir)
		writesRemovePrivileges(t, dir)
	})
}

func writesRemovePrivileges(t *testing.T, dir string) {
	for _, write := range []string{"echo >>$D/f", "echo 1<>$D/f", ": >$D/f", "truncate -s 1 $D/f", "fallocate -l 99 $D/f"} {
		for mode, want := range map[uint32]uint32{0o4777: 0o777, 0o6777: 0o777, 0o666: 0o666} {
			must(t, errors.Join(os.WriteFile(dir+"/f", []byte("program"), 0o644), unix.Chmod(dir+"/f", mode), as(t, 1000, dir, write)))
			var st unix.Stat_t
			if err := unix.Stat(dir+"/f", &st); err != nil || st.Mode&0o7777 != want {
				t.Errorf("%s: %#o has become %#o, %v", write, mode, st.Mode, err)
			}
		}
	}
}

// As by "systemctl kill". The next mount would end the process, and with it the container's files.
func TestSIGTERMLeavesTheMountOfAContainer(t *testing.T) {
	v := newVolume(t)
	s, container := v.spec(1), bindInContainer(t, v.mount(1))
	st, _ := read(s.stateFile())
	must(t, unix.Kill(st.PID, unix.SIGTERM))
	if time.Sleep(time.Second); !mounted(s.Target) {
		t.Fatal("it is unmounted")
	}
	must(t, unix.Kill(container, unix.SIGKILL))
	soon(t, "without the container", func() error {
		if _ = unix.Kill(st.PID, unix.SIGTERM); mounted(s.Target) { // the process may have ended
			return errors.New("it is still mounted")
		}
		return nil
	})
}

// A container keeps its mount, whatever the host does afterwards. The test runs alone, since other mounts have the same name.
func TestContainerThatHasLostItsMount(t *testing.T) {
	v := newVolume(t)
	s, container := v.spec(1), bindInContainer(t, v.mount(1))
	if s.LostBy(container) {
		t.Error("it is lost from the beginning")
	}
	st, _ := read(s.stateFile())
	must(t, unix.Kill(st.PID, unix.SIGKILL))
	soon(t, "after the end of its process", func() error {
		if !s.LostBy(container) {
			return errors.New("it is not lost")
		}
		return nil
	})
	must(t, Mount(t.Context(), s))
	v.kill() // a mount that only waits for its server is not lost
	defer v.start()
	if old, now := s.LostBy(container), s.LostBy(os.Getpid()); !old || now {
		t.Errorf("after a new mount the old one is lost: %v, the new one: %v", old, now)
	}
}

// The mount ends after it was made for a container, and before that starts. Its data would go to the disk of the host.
func TestContainerThatHasMissedItsMount(t *testing.T) {
	s := newVolume(t).spec(1)
	other := s
	other.Target += "0"
	for _, source := range []string{s.Target, s.Target + "/part"} {
		must(t, os.MkdirAll(source, 0o755))
		if pid := bindInContainer(t, source); !s.LostBy(pid) || other.LostBy(pid) {
			t.Errorf("with %s it is lost: %v, and another volume: %v", source, s.LostBy(pid), other.LostBy(pid))
		}
	}
}

// bindInContainer returns the id of a process that has a bind mount of a directory.
func bindInContainer(t *testing.T, dir string) int {
	container := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-c", `mount --bind "$0" "$1" && echo && exec sleep 60`, dir, t.TempDir())
	out, err := container.StdoutPipe()
	must(t, errors.Join(err, container.Start()))
	t.Cleanup(func() { _ = container.Wait() })
	_, err = out.Read(make([]byte, 1))
	must(t, err)
	return container.Process.Pid
}

// A server that does not answer must not keep a task from ending, nor others from mounting.
func TestMountEndsWithItsContext(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	v.kill()
	defer v.start()
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(100*time.Millisecond, cancel)
	if err := Mount(ctx, v.spec(1)); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

func TestMountDoesNotWaitForAnotherVolume(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	away := v.spec(2)
	away.Endpoint += ".away"
	ctx, cancel := context.WithCancel(t.Context())
	waited := make(chan error)
	go func() { waited <- Mount(ctx, away) }()
	soon(t, "its process starts", func() error { _, err := os.Stat(away.lockFile()); return err })
	v.mount(1)
	must(t, errors.Join(Revive(ctx, away.StateDir), Release(ctx, v.spec(3))))
	cancel()
	if err := <-waited; !errors.Is(err, context.Canceled) {
		t.Errorf("they have waited for the end of this: %v", err)
	}
}

// A thread sees each change of either host at once, also right after a system call that ends with a lookup.
func TestAttributesAreNeverOld(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	hosts := []string{v.mount(1), v.mount(2)}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	must(t, os.Mkdir(hosts[1]+"/d", 0o755))
	for i := range 400 {
		fd, err := unix.Open(hosts[0]+"/d", unix.O_PATH|unix.O_CLOEXEC, 0)
		must(t, err)
		must(t, os.Chown(hosts[i%2]+"/d", i, i))
		var byFD, byName unix.Stat_t
		must(t, unix.Fstat(fd, &byFD))
		must(t, unix.Stat(hosts[0]+"/d", &byName))
		must(t, unix.Close(fd))
		if int(byFD.Uid) != i || int(byName.Uid) != i {
			t.Fatalf("the owner is %d and %d, not %d", byFD.Uid, byName.Uid, i)
		}
	}
}

// Directories that have not changed for a while are leased. Both hosts still see each change at once.
func TestLeasedDirectoriesAreNeverOld(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	hosts := []string{v.mount(1), v.mount(2)}
	changes := []func(dir string) error{
		func(dir string) error { return os.Chmod(dir, 0o700) },
		func(dir string) error { return os.WriteFile(dir+"/journal", nil, 0o644) },
		func(dir string) error { return os.Rename(dir, dir+".old") },
		os.Remove,
	}
	path := func(host, i int) string { return fmt.Sprintf("%s/%d/d", hosts[host], i) }
	look := func(dir string) string {
		var st unix.Stat_t
		journal, err := unix.Stat(dir+"/journal", &unix.Stat_t{}), unix.Stat(dir, &st)
		return fmt.Sprint(journal, err, st.Mode)
	}
	for i := range 10 * len(changes) {
		must(t, os.MkdirAll(path(1, i), 0o755))
	}
	time.Sleep(2100 * time.Millisecond)
	for i := range 10 * len(changes) {
		before := look(path(0, i))
		must(t, changes[i/2%len(changes)](path(i%2, i)))
		if here, there := look(path(0, i)), look(path(1, i)); here == before || here != there {
			t.Errorf("after change %d the hosts see %q and %q; before %q", i, here, there, before)
		}
	}
}

// A mount that was detached lives on while files are open. Two clients with one name would take each other's locks.
func TestDetachedMountEndsBeforeTheNext(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	f, err := os.Create(v.mount(1) + "/f")
	must(t, errors.Join(err, unix.Unmount(v.spec(1).Target, unix.MNT_DETACH)))
	defer f.Close()
	old, _ := read(v.spec(1).stateFile())
	must(t, Mount(t.Context(), v.spec(1)))
	soon(t, "after the next mount", func() error {
		if line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", old.PID)); len(line) > 0 {
			return errors.New("the process of the old one still runs")
		}
		return nil
	})
}

// The data directory is a link to a larger disk.
func TestTargetBehindASymbolicLink(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	s, link := v.spec(1), filepath.Join(t.TempDir(), "link")
	must(t, os.Symlink(filepath.Dir(s.Target), link))
	s.Target = filepath.Join(link, filepath.Base(s.Target))
	v.unmountLater(s)
	must(t, Mount(t.Context(), s))
	f, err := os.Create(s.Target + "/f")
	must(t, err)
	must(t, errors.Join(Mount(t.Context(), s), f.Sync(), f.Close(), Unmount(t.Context(), s.StateDir, s.Target)))
	if _, err := os.Stat(s.Target + "/f"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("after the unmount: %v", err)
	}
}

func TestLookupOfTooLongAName(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		_, err := os.Lstat(dir + "/" + strings.Repeat("n", 256))
		wantErr(t, err, unix.ENAMETOOLONG)
	})
}

func TestTooManyLockedRanges(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		f := openReadWrite(t, dir+"/f")
		lock := func(at int64) error {
			return unix.FcntlFlock(f.Fd(), unix.F_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK, Start: at, Len: 1})
		}
		for i := range int64(lockrange.Max) {
			must(t, lock(2*i))
		}
		wantErr(t, lock(2*lockrange.Max), unix.ENOLCK)
		must(t, lock(1)) // joins two
		must(t, lock(2*lockrange.Max))
	})
}

func TestChangesOfWhatIsRemoved(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		must(t, errors.Join(unix.Mkfifo(dir+"/pipe", 0o600), os.Mkdir(dir+"/dir", 0o755)))
		for name, flag := range map[string]int{"/pipe": os.O_RDWR, "/dir": os.O_RDONLY} {
			f, err := os.OpenFile(dir+name, flag, 0)
			must(t, err)
			defer f.Close()
			fd := int(f.Fd())
			must(t, errors.Join(f.Chown(3, -1), os.Remove(dir+name)))
			must(t, errors.Join(f.Chown(-1, 4), f.Chmod(0o711), unix.Futimes(fd, []unix.Timeval{{Sec: 5}, {Sec: 6}})))
			var st unix.Stat_t
			must(t, unix.Fstat(fd, &st))
			if st.Uid != 3 || st.Gid != 4 || st.Mode&0o7777 != 0o711 || st.Atim.Sec != 5 || st.Mtim.Sec != 6 || st.Nlink != 0 {
				t.Errorf("%s: %+v", name, st)
			}
			if name == "/dir" {
				wantErr(t, unix.Fremovexattr(fd, "user.a"), unix.ENODATA)
				wantErr(t, unix.Fsetxattr(fd, "user.a", nil, unix.XATTR_REPLACE), unix.ENODATA)
				must(t, unix.Fsetxattr(fd, "user.a", nil, 0))
			}
		}
	})
}
