package mount

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"appliance/nfs/proto"
)

// TestHosts tests what programs on several hosts rely on when they use the same files; a and b are mounts of two.
func TestHosts(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	a, b := v.mount(1), v.mount(2)
	for i, c := range []struct {
		name string
		run  func(t *testing.T, a, b string)
	}{
		{"locks of open files", openFileLocks}, {"locks of a process that is killed", locksOfTheDead}, {"a replaced file goes on", replacedFile},
		{"a removed file has no other name", removedFile}, {"shared memory maps", sharedMaps},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := fmt.Sprintf("/hosts%d", i)
			must(t, os.Mkdir(a+d, 0o777))
			c.run(t, a+d, b+d)
		})
	}
}

func setOFD(f *os.File, typ int16, start, length int64) error {
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: typ, Start: start, Len: length})
}

// Locks of open files (F_OFD_SETLK) exclude each other within a process, too, and end with their own file only.
func openFileLocks(t *testing.T, a, b string) {
	fa, fb := openBoth(t, a, b)
	same, err := os.OpenFile(a+"/f", os.O_RDWR, 0)
	must(t, err)
	defer same.Close()
	must(t, setOFD(fa, unix.F_WRLCK, 0, 10))
	wantErr(t, setOFD(same, unix.F_WRLCK, 5, 1), syscall.EAGAIN)
	wantErr(t, setOFD(fb, unix.F_RDLCK, 5, 1), syscall.EAGAIN)
	wantErr(t, setLk(fb, unix.F_RDLCK, 5, 1), syscall.EAGAIN) // both kinds of fcntl locks conflict
	must(t, setOFD(same, unix.F_WRLCK, 10, 10))
	must(t, same.Close())
	soon(t, "the lock of a closed file", func() error { return setOFD(fb, unix.F_WRLCK, 10, 10) })
	wantErr(t, setOFD(fb, unix.F_WRLCK, 0, 1), syscall.EAGAIN)
	must(t, fa.Close())
	soon(t, "the lock of the other closed file", func() error { return setOFD(fb, unix.F_WRLCK, 0, 1) })
}

// A lock survives a crash of the server, also while another host asks for it, whose kernel may then report a lost lock.
func TestKilledServerKeepsLocks(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	a, b := v.mount(1), v.mount(2)
	for _, kind := range []string{"fcntl", "ofd", "flock"} {
		must(t, os.Mkdir(a+"/"+kind, 0o777))
		fa, fb := openBoth(t, a+"/"+kind, b+"/"+kind)
		must(t, lockAs(kind, fa))
		v.kill()
		asked := make(chan error, 1)
		go func() { asked <- lockAs(kind, fb) }()
		time.Sleep(100 * time.Millisecond)
		v.start()
		wantErr(t, <-asked, syscall.EAGAIN)
		_, err := fa.WriteString(kind)
		must(t, errors.Join(err, fa.Sync()))
		wantErr(t, lockAs(kind, fb), syscall.EAGAIN)
		must(t, fa.Close())
		soon(t, kind, func() error { return lockAs(kind, fb) })
		_, err = fb.WriteString(kind)
		must(t, errors.Join(err, fb.Sync(), fb.Close()))
	}
}

// The server has created a file, and crashes before its reply arrives. By then another host has written to the file.
func TestKilledServerDoesNotRepeatAnOpen(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	b, s := v.mount(2), v.spec(1)
	opened := []byte{0, 0, 0, proto.OpPutfh, 0, 0, 0, 0, 0, 0, 0, proto.OpOpen, 0, 0, 0, 0}
	var lose atomic.Bool
	held, crashed := make(chan struct{}, 1), make(chan struct{}, 1)
	defer close(crashed)
	s.Endpoint = relayTo(t, s.Endpoint, func(replies []byte) bool {
		if !bytes.Contains(replies, opened) || !lose.Swap(false) {
			return true
		}
		held <- struct{}{}
		<-crashed
		return false
	})
	must(t, Mount(t.Context(), s))
	v.unmountLater(s)
	must(t, os.Mkdir(b+"/d", 0o777))
	openBoth(t, s.Target, b) // so that neither has the volume for itself
	for name, flag := range map[string]int{"/d/truncated": os.O_TRUNC, "/d/exclusive": os.O_EXCL} {
		lose.Store(true)
		done := make(chan error, 1)
		go func() {
			f, err := os.OpenFile(s.Target+name, os.O_CREATE|os.O_WRONLY|flag, 0o644)
			if err == nil {
				_, err = f.WriteAt([]byte("A"), 0)
				err = errors.Join(err, f.Sync(), f.Close())
			}
			done <- err
		}()
		select {
		case <-held:
		case err := <-done:
			t.Fatal("the open had no reply to lose:", err)
		}
		f, err := os.OpenFile(b+name, os.O_WRONLY, 0)
		must(t, err)
		_, err = f.WriteString("abc")
		must(t, errors.Join(err, f.Sync(), f.Close(), os.Chtimes(b+name, time.Unix(1, 0), time.Time{})))
		v.kill()
		v.start()
		crashed <- struct{}{}
		must(t, <-done)
		wantContent(t, b+name, "Abc")
	}
}

// A host is suspended until another one has its locks. PHP truncates the file of a session under flock(2) before it writes.
func TestNoChangeUnderALostLock(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	a, b := v.mount(1), v.mount(2)
	lost, next := map[string]*os.File{}, map[string]*os.File{}
	for _, kind := range []string{"fcntl", "ofd", "flock"} {
		must(t, os.Mkdir(a+"/"+kind, 0o777))
		lost[kind], next[kind] = openBoth(t, a+"/"+kind, b+"/"+kind)
		must(t, lockAs(kind, lost[kind]))
	}
	st, _ := read(v.spec(1).stateFile())
	must(t, unix.Kill(st.PID, unix.SIGSTOP))
	defer unix.Kill(st.PID, unix.SIGCONT)
	time.Sleep(serverOptions().Lease)
	for kind, f := range next {
		soon(t, kind, func() error { return lockAs(kind, f) })
		_, err := f.WriteAt([]byte("next"), 0)
		must(t, errors.Join(err, f.Sync()))
	}
	must(t, unix.Kill(st.PID, unix.SIGCONT))
	for kind, f := range lost {
		_, readErr := f.ReadAt(make([]byte, 1), 0)
		_, writeErr := f.WriteAt([]byte("late"), 0)
		for call, err := range map[string]error{"read": readErr, "write": writeErr, "truncate": f.Truncate(0)} {
			if !errors.Is(err, syscall.EIO) {
				t.Errorf("%s under a lost lock of %s: %v", call, kind, err)
			}
		}
	}
	for _, f := range next {
		wantContent(t, f.Name(), "next")
	}
}

// A program closes its file while the server is down, and its host misses the grace period. The locks of an open file end only
// after close(2) has returned.
func TestLossUnderTheLockOfAClosedFileIsReported(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	s := v.spec(1)
	s.Kernel = false // its close waits for the server
	must(t, Mount(t.Context(), s))
	a, b := v.mount(1), v.mount(2)
	files := map[string]*os.File{}
	for _, name := range []string{"ofd", "flock", "flock-kept"} {
		files[name] = openReadWrite(t, a+"/"+name)
		must(t, lockAs(name, files[name]))
	}
	openReadWrite(t, a+"/flock-kept")
	began := time.Now()
	for _, f := range files {
		_, err := f.WriteString("data")
		must(t, err)
	}
	v.kill()
	uncommitted := time.Since(began) < time.Second // not on a slow machine, which fails nothing
	for _, f := range files {
		must(t, f.Close())
	}
	st, _ := read(s.stateFile())
	must(t, unix.Kill(st.PID, unix.SIGSTOP))
	defer unix.Kill(st.PID, unix.SIGCONT)
	v.start()
	must(t, os.WriteFile(b+"/other", nil, 0o644)) // after the grace period
	must(t, unix.Kill(st.PID, unix.SIGCONT))
	if !uncommitted {
		return
	}
	for name := range files {
		soon(t, name, func() error {
			f := openReadWrite(t, a+"/"+name)
			defer f.Close()
			if err := f.Sync(); !errors.Is(err, syscall.EIO) {
				return errors.Join(errors.New("fsync reports no lost data"), err)
			}
			return nil
		})
		must(t, openReadWrite(t, a+"/"+name).Sync())
	}
}

// holdLock is the environment variable with the file that a process of the test locks until it is killed.
const holdLock = "APPLIANCE_TEST_LOCK"

func locksOfTheDead(t *testing.T, a, b string) {
	for _, kind := range []string{"fcntl", "ofd", "flock"} {
		fa, fb := openBoth(t, a, b)
		cmd := exec.Command("/proc/self/exe", "-test.run=^TestLockHolder$", "-test.v")
		cmd.Env = append(os.Environ(), holdLock+"="+kind+" "+fa.Name())
		out, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		for lines := bufio.NewScanner(out); lines.Scan() && !strings.Contains(lines.Text(), "locked"); {
		}
		wantErr(t, lockAs(kind, fb), syscall.EAGAIN)
		must(t, cmd.Process.Kill())
		_ = cmd.Wait() // it was killed
		soon(t, kind, func() error { return lockAs(kind, fb) })
		must(t, fa.Close())
		must(t, fb.Close())
	}
}

// soon waits until a lock is granted: the kernel closes files in the background.
func soon(t *testing.T, what string, try func() error) {
	t.Helper()
	for end := time.Now().Add(5 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%s: %v", what, err)
		}
	}
}

func lockAs(kind string, f *os.File) error {
	switch kind {
	case "fcntl":
		return setLk(f, unix.F_WRLCK, 0, 0)
	case "ofd":
		return setOFD(f, unix.F_WRLCK, 0, 0)
	}
	return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
}

// TestLockHolder is the other process of locksOfTheDead.
func TestLockHolder(t *testing.T) {
	kind, path, ok := strings.Cut(os.Getenv(holdLock), " ")
	if !ok {
		return
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	must(t, lockAs(kind, f))
	fmt.Println("locked")
	time.Sleep(time.Minute)
}

// Programs replace a file by rename while others write to it or hold locks on it.
func replacedFile(t *testing.T, a, b string) {
	old, _ := openBoth(t, a, b)
	must(t, setLk(old, unix.F_WRLCK, 0, 0))
	must(t, os.WriteFile(b+"/new", []byte("new"), 0o644))
	must(t, os.Rename(b+"/new", b+"/f"))
	_, err := old.WriteString("old")
	must(t, err)
	must(t, old.Sync())
	eventually(t, has(a+"/f", "new"))
	wantContent(t, b+"/f", "new")
	got := make([]byte, 3)
	if _, err := old.ReadAt(got, 0); err != nil || string(got) != "old" {
		t.Fatalf("the old file has %q, %v", got, err)
	}
	now, err := os.OpenFile(b+"/f", os.O_RDWR, 0)
	must(t, err)
	defer now.Close()
	must(t, setLk(now, unix.F_WRLCK, 0, 0)) // the lock is on the old file
}

// The kernel's client renames a file that is replaced while it is open ("silly rename"), and removes that name when it is
// closed. For one that is removed it need not: the server keeps it (OPEN4_RESULT_PRESERVE_UNLINKED).
func sillyRename(t *testing.T, a, b string) {
	removed, err := os.Create(a + "/removed")
	must(t, err)
	defer removed.Close()
	replaced, err := os.Create(a + "/f")
	must(t, err)
	defer replaced.Close()
	must(t, errors.Join(os.Remove(a+"/removed"), os.WriteFile(a+"/new", nil, 0o644), os.Rename(a+"/new", a+"/f")))
	for _, f := range []*os.File{removed, replaced} {
		_, err = f.WriteString("here")
		must(t, errors.Join(err, f.Sync()))
	}
	names, err := os.ReadDir(b)
	if err != nil || len(names) != 2 || !strings.HasPrefix(names[0].Name(), ".nfs") || names[1].Name() != "f" {
		t.Fatalf("the directory has %v, %v", names, err)
	}
	wantContent(t, b+"/"+names[0].Name(), "here")
	must(t, replaced.Close())
	eventually(t, absent(b+"/"+names[0].Name()))
}

// Other clients rename a removed file that is open, and then its directory cannot be removed.
func removedFile(t *testing.T, a, b string) {
	if kernelClient {
		sillyRename(t, a, b)
		return
	}
	for _, by := range []string{a, b} {
		must(t, os.Mkdir(a+"/d", 0o755))
		f, err := os.Create(a + "/d/f")
		must(t, err)
		_, err = f.WriteString("here")
		must(t, err)
		must(t, os.Remove(by+"/d/f"))
		for _, d := range []string{a, b} {
			if names, err := os.ReadDir(d + "/d"); err != nil || len(names) != 0 {
				t.Errorf("the directory has %v, %v", names, err)
			}
		}
		must(t, os.Remove(by+"/d"))
		got := make([]byte, 4)
		if _, err := f.ReadAt(got, 0); err != nil || string(got) != "here" {
			t.Errorf("the open file has %q, %v", got, err)
		}
		must(t, f.Close())
	}
}

// mapsDirectFiles reports whether this is Linux 6.6 or later, whose FUSE has shared maps also beside a host that writes.
func mapsDirectFiles(t *testing.T) bool {
	var major, minor int
	var name unix.Utsname
	must(t, unix.Uname(&name))
	_, err := fmt.Sscanf(unix.ByteSliceToString(name.Release[:]), "%d.%d", &major, &minor)
	must(t, err)
	return major > 6 || major == 6 && minor >= 6
}

// What one host writes into a shared map is in the file after msync, and other hosts read it.
func sharedMaps(t *testing.T, a, b string) {
	const size = 8192
	must(t, os.WriteFile(a+"/f", make([]byte, size), 0o644))
	f, err := os.OpenFile(a+"/f", os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	m, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if !kernelClient && !mapsDirectFiles(t) {
		wantErr(t, err, unix.ENODEV)
		return
	}
	must(t, err)
	copy(m[4090:], "across pages")
	must(t, unix.Msync(m, unix.MS_SYNC))
	got, err := os.ReadFile(b + "/f")
	must(t, err)
	if !bytes.Equal(got[4090:4102], []byte("across pages")) {
		t.Errorf("the other host reads %q", got[4090:4102])
	}
	must(t, unix.Munmap(m))
	if kernelClient { // it keeps its cache of a file that is open for writing
		must(t, f.Close())
	}
	must(t, os.WriteFile(b+"/f", bytes.Repeat([]byte("b"), size), 0o644))
	g, err := os.Open(a + "/f")
	must(t, err)
	defer g.Close()
	m, err = unix.Mmap(int(g.Fd()), 0, size, unix.PROT_READ, unix.MAP_PRIVATE)
	must(t, err)
	if m[0] != 'b' || m[size-1] != 'b' {
		t.Errorf("a new map has %q", m[:10])
	}
	must(t, unix.Munmap(m))
}

// Log files of several hosts: every line is whole, whatever its length, and the lines of each writer are in order. The
// first host has opened the file while it was alone.
func TestAppendFromSeveralHosts(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	const hosts, writers, lines = 3, 3, 40
	length := func(i int) int { return 1 + i*i*i%70_000 }
	files := map[string]*os.File{}
	for h := range hosts {
		dir := v.mount(h + 1)
		for w := range writers {
			f, err := os.OpenFile(dir+"/log", os.O_CREATE|os.O_APPEND|os.O_RDWR, 0o644)
			must(t, err)
			defer f.Close()
			files[fmt.Sprintf("%d-%d", h, w)] = f
		}
	}
	var all sync.WaitGroup
	for who, f := range files {
		all.Go(func() {
			for i := range lines {
				if _, err := fmt.Fprintf(f, "%s %d %s\n", who, i, strings.Repeat(who[2:], length(i))); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	raw, err := os.ReadFile(files["0-0"].Name())
	must(t, err)
	next := map[string]int{}
	for line := range strings.Lines(string(raw)) {
		who, rest, _ := strings.Cut(line, " ")
		if len(who) != 3 || rest != fmt.Sprintf("%d %s\n", next[who], strings.Repeat(who[2:], length(next[who]))) {
			t.Fatalf("a line of %d bytes is not whole or not in order: %.40q", len(line), line)
		}
		next[who]++
	}
	for who := range files {
		if next[who] != lines {
			t.Errorf("%s has written %d lines", who, next[who])
		}
	}
}

// A host that uses a volume alone caches files. What one program appends, others see at once nevertheless.
func TestAppendedDataIsReadAtOnce(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	dir := v.mount(1)
	log, err := os.OpenFile(dir+"/log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	must(t, err)
	defer log.Close()
	reader, err := os.Open(dir + "/log")
	must(t, err)
	defer reader.Close()
	want := ""
	for i := range 1000 {
		line := fmt.Sprintf("line %d\n", i)
		want += line
		_, err := log.WriteString(line)
		must(t, err)
		got := make([]byte, len(want))
		if _, err := reader.ReadAt(got, 0); err != nil || string(got) != want {
			t.Fatalf("line %d: %v, the last 20 bytes are %q", i, err, got[max(0, len(got)-20):])
		}
	}
}

// The kernel names the owner of a lock by the address of its open file, and uses that again at once. But it reports the end of
// the old file only after its reads ahead.
func TestLateEndOfAFileKeepsTheNextLock(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	dir := v.mount(1)
	v.alone(1)
	runtime.LockOSThread() // it ends with the test; each processor has its own free addresses
	var all, one unix.CPUSet
	must(t, unix.SchedGetaffinity(0, &all))
	for cpu := 0; one.Count() == 0; cpu++ {
		if all.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	must(t, unix.SchedSetaffinity(0, &one))
	for _, kind := range []string{"ofd", "flock"} {
		path := dir + "/" + kind
		other := openReadWrite(t, path)
		_, err := other.WriteString("data")
		must(t, errors.Join(err, other.Sync(), unix.Fadvise(int(other.Fd()), 0, 0, unix.FADV_DONTNEED)))
		old := openReadWrite(t, path)
		must(t, lockAs(kind, old))
		v.ask("freeze")
		must(t, errors.Join(unix.Fadvise(int(old.Fd()), 0, 0, unix.FADV_WILLNEED), old.Close()))
		next := openReadWrite(t, path)
		err = lockAs(kind, next)
		v.ask("thaw")
		if err == syscall.EAGAIN {
			t.Logf("%s: the new file has another address", kind)
			continue
		}
		must(t, err)
		wantContent(t, path, "data")
		released()
		if err := lockAs(kind, other); err != syscall.EAGAIN {
			t.Errorf("%s: a second lock: %v", kind, err)
		}
		must(t, next.Close())
		soon(t, kind, func() error { return lockAs(kind, other) })
	}
}

// The lock of an open file ends with its last descriptor, in whichever process.
func TestLockOfAnOpenFileIsInherited(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		for _, kind := range []string{"ofd", "flock"} {
			f, other := openReadWrite(t, dir+"/"+kind), openReadWrite(t, dir+"/"+kind)
			must(t, lockAs(kind, f))
			child := exec.Command("cat")
			child.ExtraFiles = []*os.File{f}
			in, err := child.StdinPipe()
			must(t, err)
			must(t, errors.Join(child.Start(), f.Close()))
			released()
			wantErr(t, lockAs(kind, other), syscall.EAGAIN)
			must(t, errors.Join(in.Close(), child.Wait()))
			soon(t, kind, func() error { return lockAs(kind, other) })
		}
	})
}

// A program writes under a lock and closes the file. The lock ends only after the commit of its data.
func TestLockOfAClosedFileIsFreeOnItsHost(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	dir := v.mount(1)
	must(t, os.WriteFile(v.mount(2)+"/other", nil, 0o644))
	for _, kind := range []string{"ofd", "flock"} {
		old, next := openReadWrite(t, dir+"/"+kind), openReadWrite(t, dir+"/"+kind)
		must(t, lockAs(kind, old))
		_, err := old.WriteString("data")
		must(t, err)
		v.ask("freeze")
		closed, locked := make(chan error, 1), make(chan error, 1)
		go func() {
			closed <- old.Close()
			locked <- lockAs(kind, next)
		}()
		released()
		v.ask("thaw")
		must(t, <-closed)
		if err := <-locked; err != nil {
			t.Errorf("%s: %v", kind, err)
		}
	}
}
