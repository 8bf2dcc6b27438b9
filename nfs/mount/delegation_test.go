package mount

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

// alone waits until a host has the volume for itself.
func (v *volume) alone(n int) {
	v.t.Helper()
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		b, err := os.ReadFile(v.spec(n).logFile())
		must(v.t, err)
		if alone, shared := bytes.LastIndex(b, []byte("by this host alone")), bytes.LastIndex(b, []byte("shared with")); alone > shared {
			return
		}
		if time.Now().After(deadline) {
			v.t.Fatalf("host %d does not get the volume for itself:\n%s", n, b)
		}
	}
}

func lock(f *os.File, kind int16) error {
	return unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: kind, Len: 1})
}

// What one host did alone, with files that it still has open and locked, must be valid for the next one at once.
func TestSecondHostComes(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	d := v.mount(1)
	v.alone(1)
	open, err := os.Create(d + "/open")
	must(t, err)
	defer open.Close()
	_, err = open.WriteString("first")
	must(t, err)
	must(t, lock(open, unix.F_WRLCK))
	gone, err := os.Create(d + "/gone")
	must(t, err)
	defer gone.Close()
	_, err = gone.WriteString("unlinked")
	must(t, err)
	must(t, os.Remove(d+"/gone"))
	if _, err := os.Stat(d + "/later"); !errors.Is(err, fs.ErrNotExist) { // the kernel keeps that for a moment
		t.Fatal(err)
	}

	must(t, os.Truncate(d+"/open", 8<<20))
	hole := func(d string) {
		t.Helper()
		var st unix.Stat_t
		if err := unix.Stat(d+"/open", &st); err != nil || st.Blocks == 0 || st.Blocks > 16 {
			t.Errorf("a sparse file has %d blocks, %v", st.Blocks, err)
		}
	}
	hole(d)

	other := v.mount(2)
	hole(other)
	must(t, os.Truncate(d+"/open", 5))
	same, err := os.OpenFile(other+"/open", os.O_RDWR, 0)
	must(t, err)
	defer same.Close()
	if b, _ := os.ReadFile(other + "/open"); string(b) != "first" {
		t.Errorf("the other host reads %q", b)
	}
	if err := lock(same, unix.F_WRLCK); !errors.Is(err, syscall.EAGAIN) {
		t.Errorf("the other host's lock: %v", err)
	}
	must(t, os.WriteFile(other+"/later", nil, 0o644))
	if _, err := os.Stat(d + "/later"); err != nil {
		t.Errorf("a new file of the other host: %v", err)
	}
	must(t, lock(open, unix.F_UNLCK))
	must(t, lock(same, unix.F_WRLCK))
	_, err = same.WriteAt([]byte("SECOND"), 0)
	must(t, err)
	must(t, lock(same, unix.F_UNLCK))
	must(t, lock(open, unix.F_WRLCK))
	got := make([]byte, 10)
	n, _ := open.ReadAt(got, 0)
	if string(got[:n]) != "SECOND" {
		t.Errorf("after the lock of the other host: %q", got[:n])
	}
	if n, _ := gone.ReadAt(got, 0); string(got[:n]) != "unlinked" {
		t.Errorf("an unlinked open file: %q", got[:n])
	}
	must(t, same.Close())
	must(t, Unmount(context.Background(), v.spec(2).StateDir, other))
	v.alone(1)
	if b, _ := os.ReadFile(d + "/open"); string(b) != "SECOND" {
		t.Errorf("alone again: %q", b)
	}
}

// One host makes random changes, in the volume and in a local directory, while the server is killed again and
// again. Another host must find the same in both.
func TestAloneLikeADirectory(t *testing.T) {
	for seed := range uint64(5) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if ranInChild(t) {
				return
			}
			v := newVolume(t)
			w := walker{rand: rand.New(rand.NewPCG(seed, 1)), dirs: []string{v.mount(1), t.TempDir()}}
			if v.alone(1); seed == 4 {
				v.mount(readingHost) // data is cached without a delegation
			}
			for range 4 {
				for range 375 {
					w.step(t)
				}
				v.kill()
				v.start()
			}
			same(t, w.dirs[0], w.dirs[1])
			same(t, v.mount(2), w.dirs[1])
		})
	}
}

// walker does the same in several directories.
type walker struct {
	rand *rand.Rand
	dirs []string
}

func (w *walker) name() string {
	name := fmt.Sprint("/f", w.rand.IntN(12))
	if w.rand.IntN(2) == 0 {
		name = fmt.Sprint("/d", w.rand.IntN(3)) + name
	}
	return name
}

func (w *walker) step(t *testing.T) {
	a, b := w.name(), w.name()
	dir := fmt.Sprint("/d", w.rand.IntN(3))
	off, n := w.rand.Int64N(40_000), w.rand.IntN(30_000)
	data := bytes.Repeat([]byte{byte('a' + n%26)}, n)
	xattr := fmt.Sprint("user.", w.rand.IntN(2))
	write := func(name string, flags int) func(string) error {
		return func(d string) error {
			f, err := os.OpenFile(d+name, os.O_CREATE|os.O_WRONLY|flags, 0o640)
			if err != nil {
				return err
			}
			defer f.Close()
			if flags != 0 {
				_, err = f.Write(data)
			} else {
				_, err = f.WriteAt(data, off)
			}
			return err
		}
	}
	do := []func(string) error{
		write(a, 0), write(a, os.O_TRUNC), write(a, os.O_APPEND),
		func(d string) error { return os.Mkdir(d+dir, 0o750) },
		func(d string) error { return os.Remove(d + a) },
		func(d string) error { return os.Remove(d + dir) },
		func(d string) error { return os.Rename(d+a, d+b) },
		func(d string) error { return os.Link(d+a, d+b) },
		func(d string) error { return os.Symlink(filepath.Base(a), d+b) }, // a would lead to the root of the machine
		func(d string) error { return os.Truncate(d+a, off) },
		func(d string) error { return os.Chmod(d+a, 0o600|fs.FileMode(n%8)) },
		func(d string) error { return os.Chtimes(d+a, time.Unix(off, 0), time.Unix(off, 5)) },
		func(d string) error { return unix.Lsetxattr(d+a, xattr, data[:n%200], n%3) },
		func(d string) error { return unix.Lsetxattr(d+dir, xattr, data[:n%200], n%3) },
		func(d string) error { return unix.Lremovexattr(d+a, xattr) },
		func(d string) error { return punch(d+a, off, int64(n)) },
	}[w.rand.IntN(16)]
	first := do(w.dirs[0])
	if second := do(w.dirs[1]); !errors.Is(first, errnoOf(second)) {
		t.Fatalf("in the volume: %v, in the directory: %v", first, second)
	}
}

func errnoOf(err error) error {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno
	}
	return err
}

// same compares two trees.
func same(t *testing.T, a, b string) {
	t.Helper()
	if x, y := describe(t, a), describe(t, b); x != y {
		t.Fatalf("%s has\n%s\nbut %s has\n%s", a, x, b, y)
	}
}

func describe(t *testing.T, top string) string {
	t.Helper()
	var out strings.Builder
	must(t, filepath.WalkDir(top, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == top {
			return err
		}
		i, err := e.Info()
		if err != nil {
			return err
		}
		var content []byte
		links := 0
		switch {
		case i.Mode().IsRegular():
			skipping := readData(t, path)
			if content, err = os.ReadFile(path); !bytes.Equal(content, skipping) {
				t.Errorf("%s has data in a hole", path)
			}
			links = int(i.Sys().(*syscall.Stat_t).Nlink)
		case i.Mode()&fs.ModeSymlink != 0:
			target, lerr := os.Readlink(path)
			content, err = []byte(target), lerr
		}
		fmt.Fprintf(&out, "%s %s %d links, %d bytes, sum %x %s\n", path[len(top):], i.Mode(), links, len(content), sum(content), describeXattrs(t, path))
		return err
	}))
	return out.String()
}

func sum(b []byte) (s uint64) {
	for _, c := range b {
		s = s*1099511628211 + uint64(c) + 1
	}
	return s
}

// Processes of one host change files at the same time.
func TestAloneWithManyProcesses(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	d := v.mount(1)
	v.alone(1)
	done := make(chan error)
	const writers = 8
	for w := range writers {
		go func() {
			done <- func() error {
				for i := range 150 {
					name := fmt.Sprintf("%s/%d", d, (w+i)%5) // others have some of them, too
					f, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o644)
					if err != nil {
						return err
					}
					_, err = f.Write(make([]byte, 1000*w))
					if i%3 == 0 {
						err = errors.Join(err, f.Sync())
					}
					if err = errors.Join(err, f.Close()); err != nil {
						return err
					}
					if err := os.Remove(name); i%2 == 0 && err != nil && !errors.Is(err, fs.ErrNotExist) {
						return err
					}
				}
				return nil
			}()
		}()
	}
	for range writers {
		select {
		case err := <-done:
			must(t, err)
		case <-time.After(time.Minute):
			t.Fatal("a process hangs")
		}
	}
	if entries, err := os.ReadDir(d); err != nil || len(entries) > 5 {
		t.Errorf("%d files, %v", len(entries), err)
	}
}

// Whoever writes to a full disk gets an error, and the volume goes on.
func TestAloneUntilTheDiskIsFull(t *testing.T) {
	if ranInChild(t) {
		return
	}
	needs.Device(t, "/dev/fuse")
	disk := needs.Disk(t, "600m")
	v := startVolume(t, disk, 0)
	d := v.mount(1)
	v.alone(1)
	other, err := os.Create(disk + "/other")
	must(t, err)
	defer other.Close()
	must(t, unix.Fallocate(int(other.Fd()), 0, 0, 500<<20))
	f, err := os.Create(d + "/large")
	must(t, err)
	defer f.Close()
	written := 0
	for err == nil && written < 1<<30 {
		_, err = f.Write(make([]byte, 1<<20))
		written += 1 << 20
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("after %d MiB: %v", written>>20, err)
	}
	must(t, f.Sync())
	must(t, f.Close()) // an open file keeps its space
	must(t, os.Remove(d+"/large"))
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(50 * time.Millisecond) { // the server frees the space a moment later
		if err := os.WriteFile(d+"/half", make([]byte, written/2), 0o644); err == nil {
			break
		} else if !errors.Is(err, syscall.ENOSPC) || time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

// Installers and databases allocate a file to find out whether it fits.
func TestAllocationThatCannotFitIsRefused(t *testing.T) {
	if ranInChild(t) {
		return
	}
	needs.Device(t, "/dev/fuse")
	v := startVolume(t, needs.Disk(t, "600m"), 0)
	f, err := os.Create(v.mount(1) + "/large")
	must(t, err)
	defer f.Close()
	v.alone(1)
	wantErr(t, unix.Fallocate(int(f.Fd()), 0, 0, 1<<30), unix.ENOSPC)
	if end, err := f.Seek(0, io.SeekEnd); end != 0 {
		t.Errorf("the file has %d bytes, %v", end, err)
	}
	must(t, unix.Fallocate(int(f.Fd()), 0, 1<<30, 64<<20))
}

// A write that the server refuses is reported to each open file once, whoever closes or syncs it before.
func TestEveryWriterHearsOfLostData(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	d := v.mount(1)
	v.alone(1)
	open := func(name string, flag int) *os.File {
		f, err := os.OpenFile(d+"/"+name, flag, 0o644)
		must(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	store := v.dir + "/volumes/notes/store/"
	checkpoint, err := os.ReadFile(store + "sums.lsn")
	must(t, err)
	must(t, os.WriteFile(d+"/f", make([]byte, 4096), 0o644))
	other := open("other", os.O_CREATE|os.O_WRONLY)
	_, err = other.Write(make([]byte, 10<<20)) // causes a checkpoint, which computes checksums
	must(t, errors.Join(err, other.Sync()))
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if now, _ := os.ReadFile(store + "sums.lsn"); !bytes.Equal(now, checkpoint) {
			break
		} else if time.Now().After(deadline) {
			t.Fatal("there is no checkpoint")
		}
	}
	must(t, os.WriteFile(store+"data/02/2", bytes.Repeat([]byte{1}, 4096), 0o600))

	first, second := open("f", os.O_WRONLY), open("f", os.O_RDWR)
	_, err = first.WriteAt([]byte("new"), 10)
	must(t, errors.Join(err, other.Sync()))
	must(t, open("f", os.O_RDONLY).Close())
	inherited, err := unix.FcntlInt(first.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	must(t, err)
	wantErr(t, unix.Close(inherited), syscall.EIO)
	for _, f := range []*os.File{open("f", os.O_RDWR), second, first} { // PostgreSQL opens files anew to sync them
		wantErr(t, f.Sync(), syscall.EIO)
		must(t, f.Sync())
	}
	must(t, open("f", os.O_WRONLY).Sync())
}

// lostLock is a file that a suspended host has locked, and to which another one has written "other" since.
type lostLock struct {
	*volume
	dir, other    string   // the mounts of both hosts
	locked, again *os.File // the lock is that of the process, and was set through the first
	resume        func()
}

// loseLock suspends a host while it has the volume for itself. Another one gets it after the lease.
func loseLock(t *testing.T) lostLock {
	v := newVolume(t)
	l := lostLock{volume: v, dir: v.mount(1)}
	v.alone(1)
	second := v.later(2)
	l.locked, l.again = openReadWrite(t, l.dir+"/locked"), openReadWrite(t, l.dir+"/locked")
	must(t, lock(l.locked, unix.F_WRLCK))
	_, err := l.locked.WriteString("first")
	must(t, errors.Join(err, l.locked.Sync()))
	st, _ := read(v.spec(1).stateFile())
	must(t, unix.Kill(st.PID, unix.SIGSTOP))
	l.resume = func() { must(t, unix.Kill(st.PID, unix.SIGCONT)) }
	t.Cleanup(l.resume)
	l.other = second()
	must(t, os.WriteFile(l.other+"/locked", []byte("other"), 0o644))
	return l
}

func TestAloneAndSuspended(t *testing.T) {
	if ranInChild(t) {
		return
	}
	l := loseLock(t)
	l.resume()
	for i, f := range []*os.File{l.locked, l.again} {
		if _, err := f.WriteAt([]byte("late"), 0); !errors.Is(err, syscall.EIO) {
			t.Fatalf("a write to file %d under a lost lock: %v", i, err)
		}
	}
	l.locked.Close()
	l.again.Close()
	if b, err := os.ReadFile(l.dir + "/locked"); string(b) != "other" {
		t.Errorf("the first host reads %q, %v", b, err)
	}
	must(t, os.WriteFile(l.dir+"/new", nil, 0o644))
	if b, err := os.ReadFile(l.other + "/locked"); string(b) != "other" {
		t.Errorf("the other host reads %q, %v", b, err)
	}
}

// A write already waits when its host finds that the lock is lost, which its process has set through another open file.
func TestWaitingWriteUnderALostLock(t *testing.T) {
	if ranInChild(t) {
		return
	}
	l := loseLock(t)
	l.ask("freeze")
	l.resume()
	written := make(chan error, 1)
	go func() {
		_, err := l.again.WriteAt([]byte("late"), 0)
		written <- err
	}()
	time.Sleep(200 * time.Millisecond)
	l.ask("thaw")
	wantErr(t, <-written, syscall.EIO)
	wantContent(t, l.other+"/locked", "other")
}
