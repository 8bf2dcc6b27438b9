package mount

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"appliance/nfs/proto"
	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

// cachedAndOther opens a file on a host that has the volume for itself, and then on another one.
func cachedAndOther(t *testing.T) (cached, other *os.File) {
	v := newVolume(t)
	dir := v.mount(1)
	v.alone(1)
	cached = openReadWrite(t, dir+"/log")
	return cached, openReadWrite(t, v.mount(2)+"/log")
}

func TestFollowingWhatAnotherHostAppends(t *testing.T) {
	if ranInChild(t) {
		return
	}
	cached, other := cachedAndOther(t)
	got := make([]byte, 100)
	for i := range 300 {
		_, err := other.WriteString("line\n")
		if i%2 == 0 { // a lookup tells the size, too
			err = errors.Join(err, unix.Access(cached.Name(), unix.F_OK))
		}
		must(t, err)
		if n, err := cached.Read(got); string(got[:n]) != "line\n" {
			t.Fatalf("line %d is %q, %v", i, got[:n], err)
		}
	}
}

// The limit is that of any file here; a full volume refuses the same requests.
func TestFollowingAnotherHostAfterARefusedChange(t *testing.T) {
	const tooLarge = 1 << 50
	if ranInChild(t) {
		return
	}
	cached, other := cachedAndOther(t)
	got := make([]byte, 100)
	for name, grow := range map[string]func() error{
		"write":     func() error { _, err := cached.WriteAt([]byte("x"), tooLarge); return err },
		"truncate":  func() error { return cached.Truncate(tooLarge) },
		"fallocate": func() error { return unix.Fallocate(int(cached.Fd()), 0, 0, tooLarge) },
	} {
		for range 100 {
			wantErr(t, grow(), unix.EFBIG)
			_, err := other.WriteString("line\n")
			must(t, err)
			if n, err := cached.Read(got); string(got[:n]) != "line\n" {
				t.Fatalf("after a refused %s the line is %q, %v", name, got[:n], err)
			}
		}
	}
}

// spin waits more exactly than a sleep.
func spin(d time.Duration) {
	for begun := time.Now(); time.Since(begun) < d; {
	}
}

// The end of a file is asked for at about the time when the data of a read is dropped.
func TestEndOfAFileUnderALock(t *testing.T) {
	if ranInChild(t) {
		return
	}
	cached, other := cachedAndOther(t)
	for i := range int64(300) {
		size := (i + 2) << 12
		must(t, errors.Join(other.Truncate(size), lock(cached, unix.F_WRLCK)))
		_, err := cached.ReadAt(make([]byte, 1), 0)
		must(t, err)
		spin(dropAfter * time.Duration(70+i%50) / 100)
		if end, err := cached.Seek(0, io.SeekEnd); end != size {
			t.Fatalf("it ends at %d, not %d: %v", end, size, err)
		}
		must(t, lock(cached, unix.F_UNLCK))
	}
}

func TestAnotherHostCutsWhatWasWritten(t *testing.T) {
	if ranInChild(t) {
		return
	}
	cached, other := cachedAndOther(t)
	_, err := cached.WriteString("a long line")
	must(t, errors.Join(err, other.Truncate(6)))
	time.Sleep(200 * dropAfter)
	if end, err := cached.Seek(0, io.SeekEnd); end != 6 {
		t.Errorf("it ends at %d: %v", end, err)
	}
}

// The kernel fills the pages of a read that ends early with zeros, and keeps them.
func TestAnotherHostRewritesWhatIsRead(t *testing.T) {
	if ranInChild(t) {
		return
	}
	cached, other := cachedAndOther(t)
	for value := range byte(3) {
		_, err := other.WriteAt(bytes.Repeat([]byte{value + 1}, 8192), 0)
		must(t, err)
		soon(t, "the new data", func() error {
			var got [1]byte
			if _, err := cached.ReadAt(got[:], 0); got[0] != value+1 {
				return fmt.Errorf("%d instead of %d, %v", got[0], value+1, err)
			}
			return nil
		})
		time.Sleep(50 * dropAfter)
		_, err = cached.Stat()
		must(t, errors.Join(err, other.Truncate(0)))
		_, _ = cached.ReadAt(make([]byte, 1), 0) // the kernel still has the old size
	}
}

// Files of a shared volume have pages in the cache, too: for maps, and from Linux 6.5 on for sendfile(2).
func TestLockDropsThePagesOfADirectFile(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	a, b := v.mount(1), v.mount(2)
	there := openReadWrite(t, b+"/f")
	must(t, there.Truncate(4096))
	here := openReadWrite(t, a+"/f")
	out, err := os.Create(t.TempDir() + "/out")
	must(t, err)
	defer out.Close()
	m, err := unix.Mmap(int(here.Fd()), 0, 1, unix.PROT_READ, unix.MAP_PRIVATE)
	must(t, err)
	defer unix.Munmap(m)
	for value := range byte(3) {
		_, err := there.WriteAt([]byte{value}, 0)
		if value == 2 { // the first host has the volume for itself by the next lock
			must(t, errors.Join(there.Close(), Unmount(t.Context(), v.spec(2).StateDir, b)))
			v.alone(1)
		}
		must(t, errors.Join(err, lock(here, unix.F_RDLCK)))
		_, mapped := out.Write(m) // in a system call, since a thread that waits for a page stops Go's collector
		_, sent := unix.Sendfile(int(out.Fd()), int(here.Fd()), new(int64), 1)
		must(t, errors.Join(mapped, sent, lock(here, unix.F_UNLCK)))
	}
	if got, err := os.ReadFile(out.Name()); !bytes.Equal(got, []byte{0, 0, 1, 1, 2, 2}) {
		t.Error(got, err)
	}
}

// besideAReader returns the mounts of a host that has no delegation, and of one that is not expected to write.
func besideAReader(t *testing.T) (dir, other string) {
	v := newVolume(t)
	other = v.mount(readingHost)
	return v.mount(1), other
}

// mappedAndWritten changes one page through a map and with write(2) at the same time, as databases with a mapped header do.
const mappedAndWritten = `
import mmap, os, sys
fd = os.open(sys.argv[1], os.O_CREAT | os.O_RDWR)
os.ftruncate(fd, 4096)
m = mmap.mmap(fd, 4096)
if (child := os.fork()) == 0:
    while True: m[0] = 1
try:
    for i in range(1, 300): os.pwrite(fd, b"w", i)
finally:
    os.kill(child, 9)
    os.wait()
m.flush()
`

func TestMappedAndWrittenBesideAReader(t *testing.T) {
	python := needs.Tool(t, "python3", "python3")
	if ranInChild(t) {
		return
	}
	dir, other := besideAReader(t)
	cmd := exec.Command(python, "-c", mappedAndWritten, dir+"/file")
	cmd.Stderr = t.Output()
	must(t, cmd.Run())
	if got, err := os.ReadFile(other + "/file"); bytes.Count(got, []byte("w")) != 299 {
		t.Errorf("%d of 299 writes are in the file, %v", bytes.Count(got, []byte("w")), err)
	}
}

// staysCached reports whether the kernel keeps the first page of a file after a read.
func staysCached(t *testing.T, f *os.File) bool {
	t.Helper()
	m, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(m)
	first(t, f)
	time.Sleep(2 * proto.DataVersionPoll)
	var resident byte
	if _, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&m[0])), 1, uintptr(unsafe.Pointer(&resident))); errno != 0 {
		t.Fatal(errno)
	}
	return resident&1 != 0
}

func first(t *testing.T, f *os.File) byte {
	t.Helper()
	var b [1]byte
	_, err := f.ReadAt(b[:], 0)
	must(t, err)
	return b[0]
}

func openReadWrite(t *testing.T, path string) *os.File {
	t.Helper()
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

func TestDataIsCachedWhileNoOtherHostWrites(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	dir := v.mount(1)
	v.alone(1)
	want := func(when string, f *os.File, cached bool) {
		t.Helper()
		soon(t, when, func() error {
			if staysCached(t, f) != cached {
				return fmt.Errorf("cached: %t", !cached)
			}
			return nil
		})
	}
	early := openReadWrite(t, dir+"/early")
	must(t, early.Truncate(4096))
	v.mount(readingHost)
	late := openReadWrite(t, dir+"/late")
	must(t, late.Truncate(4096))
	want("open before a reader came", early, true)
	want("opened beside a reader", late, true)
	writer := v.mount(2)
	want("beside a writer", late, false)
	must(t, Unmount(t.Context(), v.spec(2).StateDir, writer))
	want("after the writer", late, true)
}

// The reader stands for `appliance volumes cp` here, which may write.
func TestCachedDataFollowsAnUnexpectedWrite(t *testing.T) {
	if ranInChild(t) {
		return
	}
	dir, other := besideAReader(t)
	there, value := openReadWrite(t, other+"/f"), byte(0)
	write := func() {
		value++
		_, err := there.WriteAt(bytes.Repeat([]byte{value}, 4096), 0)
		must(t, err)
	}
	check := func(when string, f *os.File) {
		if got := first(t, f); got != value {
			t.Fatalf("%s: %d instead of %d", when, got, value)
		}
	}
	reopen := func() {
		write()
		f := openReadWrite(t, dir+"/f")
		check("after an open", f)
		must(t, f.Close())
	}
	for range 20 {
		reopen()
	}
	here := openReadWrite(t, dir+"/f")
	for range 20 {
		reopen()
		write()
		must(t, lock(here, unix.F_RDLCK))
		check("under a lock", here)
		must(t, lock(here, unix.F_UNLCK))
	}
	write()
	soon(t, "without either", func() error {
		if first(t, here) != value {
			return errors.New("old data")
		}
		return nil
	})
}

// withAnotherWriter runs a test with two files that are cached on one host, and the same on another: one that the server
// does not expect to write, and one that has come later.
func withAnotherWriter(t *testing.T, test func(t *testing.T, here, there [2]*os.File)) {
	if ranInChild(t) {
		return
	}
	open := func(t *testing.T, dir string) [2]*os.File {
		return [2]*os.File{openReadWrite(t, dir+"/data"), openReadWrite(t, dir+"/lock")}
	}
	for name, other := range map[string]int{"unexpected": readingHost, "later": 2} {
		t.Run(name, func(t *testing.T) {
			v := newVolume(t)
			here := open(t, v.mount(1))
			must(t, here[0].Truncate(4096))
			test(t, here, open(t, v.mount(other)))
		})
	}
}

func TestLockOfOneFileGuardsAnother(t *testing.T) {
	withAnotherWriter(t, func(t *testing.T, here, there [2]*os.File) {
		for i := range byte(200) {
			files := [][2]*os.File{here, there}[i%2]
			must(t, lock(files[1], unix.F_WRLCK))
			if got := first(t, files[0]); got != i {
				t.Fatalf("the counter is %d, not %d", got, i)
			}
			_, err := files[0].WriteAt([]byte{i + 1}, 0)
			must(t, errors.Join(err, lock(files[1], unix.F_UNLCK)))
		}
	})
}

func TestWriteIsReadBackWhileItsPageIsDroppedAndRead(t *testing.T) {
	withAnotherWriter(t, func(t *testing.T, here, there [2]*os.File) {
		readBack(t, here[0], os.Getpagesize(), func() { there[1].WriteAt([]byte{1}, 0); lock(here[1], unix.F_RDLCK) })
	})
}

// The file was open before the second host came, so its pages are dropped after each use.
func TestWriteToAPartOfAPageIsReadBackBesideAWriter(t *testing.T) {
	if ranInChild(t) {
		return
	}
	cached, _ := cachedAndOther(t)
	readBack(t, cached, 100, func() { time.Sleep(dropAfter) })
}

func TestWriteIsReadBackBesideAnAppender(t *testing.T) {
	if ranInChild(t) {
		return
	}
	dir, _ := besideAReader(t)
	f := openReadWrite(t, dir+"/f")
	appender, err := os.OpenFile(f.Name(), os.O_RDWR|os.O_APPEND, 0)
	must(t, err)
	defer appender.Close()
	readBack(t, f, os.Getpagesize(), func() { appender.ReadAt(make([]byte, 1), 0); time.Sleep(3 * dropAfter) })
}

// The kernel drops the pages of a file by itself when that is opened for appending.
func TestWriteIsReadBackWhileAppendersCome(t *testing.T) {
	if ranInChild(t) {
		return
	}
	dir, _ := besideAReader(t)
	f := openReadWrite(t, dir+"/f")
	readBack(t, f, os.Getpagesize(), func() {
		if appender, err := os.OpenFile(f.Name(), os.O_WRONLY|os.O_APPEND, 0); err == nil {
			appender.Close()
		}
	})
}

// together calls each function again and again for a while, all at the same time.
func together(t *testing.T, loops ...func()) {
	var all sync.WaitGroup
	begun := time.Now()
	for _, do := range loops {
		all.Go(func() {
			for do(); time.Since(begun) < 2*time.Second && !t.Failed(); {
				do()
			}
		})
	}
	all.Wait()
}

// readBack writes and reads n bytes of a page for a while. Other threads read it, too, and have it dropped.
func readBack(t *testing.T, f *os.File, n int, drop func()) {
	var i byte
	together(t, drop, func() { f.ReadAt(make([]byte, 1), 0) }, func() {
		i++
		_, err := f.WriteAt(bytes.Repeat([]byte{i}, n), 0)
		var got [1]byte
		if _, failed := f.ReadAt(got[:], 0); failed != nil || got[0] != i {
			t.Errorf("wrote %d and read %d, %v", i, got[0], errors.Join(err, failed))
		}
	})
}

// One host fills what the other one has just added to a file, while its other threads learn of the new size.
func TestWritesToAFileThatAnotherHostExtends(t *testing.T) {
	withAnotherWriter(t, func(t *testing.T, here, there [2]*os.File) {
		f := here[0]
		var end atomic.Int64
		fill := func() {
			n := []int64{4096 - end.Load()%4096, 4096, 100}[rand.N(3)]
			off := end.Add(n) - n
			err := unix.Fallocate(int(there[0].Fd()), 0, off, n)
			spin(rand.N(300 * time.Microsecond))
			if _, failed := f.WriteAt(bytes.Repeat([]byte{1}, int(n)), off); err != nil || failed != nil {
				t.Error(err, failed)
			}
		}
		together(t, fill, func() { f.Stat() }, func() { f.ReadAt(make([]byte, 1), end.Load()-1) })
		must(t, lock(f, unix.F_RDLCK))
		for _, f := range []*os.File{there[0], f} {
			if got, err := io.ReadAll(f); int64(bytes.Count(got, []byte{1})) != end.Load() {
				t.Errorf("%s has %d of %d bytes, %v", f.Name(), bytes.Count(got, []byte{1}), end.Load(), err)
			}
		}
	})
}

func TestChangedFileIsOpenedTwiceAtOnce(t *testing.T) {
	if ranInChild(t) {
		return
	}
	dir, other := besideAReader(t)
	const last = 4 << 20 // it takes a while to drop that much
	there := openReadWrite(t, other+"/f")
	for i := range byte(15) {
		_, err := os.ReadFile(dir + "/f")
		must(t, err)
		_, err = there.WriteAt([]byte{i}, last)
		must(t, errors.Join(err, there.Sync()))
		var all sync.WaitGroup
		for range 3 {
			all.Go(func() {
				f, _ := os.Open(dir + "/f") // an error shows in the read
				defer f.Close()
				var got [1]byte
				if _, err := f.ReadAt(got[:], last); err != nil || got[0] != i {
					t.Errorf("read %d instead of %d, %v", got[0], i, err)
				}
			})
		}
		all.Wait()
	}
}

// The kernel keeps a page locked until the reply if it is written in part and was not cached.
func TestWriteDoesNotWaitForItsOwnPage(t *testing.T) {
	withAnotherWriter(t, func(t *testing.T, here, there [2]*os.File) {
		for _, w := range [][2]int{{0, 100}, {4000, 96}, {4000, 200}, {100, 8192}} {
			_, err := there[1].WriteAt([]byte{1}, 0)
			must(t, errors.Join(err, lock(here[1], unix.F_RDLCK)))
			first(t, here[0])
			must(t, unix.Fadvise(int(here[0].Fd()), 0, 0, unix.FADV_DONTNEED))
			begun := time.Now()
			if _, err := here[0].WriteAt(make([]byte, w[1]), int64(w[0])); err != nil || time.Since(begun) >= repairTime {
				t.Errorf("%d bytes at %d took %v, %v", w[1], w[0], time.Since(begun), err)
			}
		}
	})
}

// What a thread has read, it has read before its write. So there is no reason to find out whether the page is locked.
func TestWriteDoesNotWaitAfterAReadOfItsThread(t *testing.T) {
	if ranInChild(t) {
		return
	}
	dir, _ := besideAReader(t)
	f := openReadWrite(t, dir+"/f")
	appender, err := os.OpenFile(f.Name(), os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	defer appender.Close()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for range 20 { // the machine may be busy
		_, err := appender.WriteString("drops the page")
		time.Sleep(50 * dropAfter)
		first(t, f)
		must(t, errors.Join(err, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)))
		begun := time.Now()
		if _, err := f.WriteAt([]byte{1}, 0); err == nil && time.Since(begun) < lockedTime {
			return
		}
	}
	t.Error("each write has waited")
}

// bbolt and LMDB write with pwrite(2), and their other threads read through a map. Newer kernels see to that by
// themselves; Linux 6.1 does not.
func TestWriteIsReadBackThroughAMapBesideAWriter(t *testing.T) {
	if ranInChild(t) {
		return
	}
	cached, _ := cachedAndOther(t)
	name := cached.Name()
	must(t, cached.Close())
	f := openReadWrite(t, name)
	must(t, f.Truncate(4))
	m, err := unix.Mmap(int(f.Fd()), 0, 4, unix.PROT_READ, unix.MAP_SHARED)
	if errors.Is(err, unix.ENODEV) { // before Linux 6.6
		m, err = unix.Mmap(int(f.Fd()), 0, 4, unix.PROT_READ, unix.MAP_PRIVATE)
	}
	must(t, err)
	defer unix.Munmap(m)
	out, other := openReadWrite(t, t.TempDir()+"/out"), openReadWrite(t, t.TempDir()+"/other")
	var i byte
	together(t, func() { other.WriteAt(m, 0) }, func() { // in system calls, since a thread that waits for a page stops Go's collector
		i++
		_, err := f.WriteAt([]byte{i}, 0)
		_, mapped := out.WriteAt(m, 0)
		if got := first(t, out); errors.Join(err, mapped) != nil || got != i {
			t.Errorf("wrote %d and read %d, %v", i, got, errors.Join(err, mapped))
		}
	})
}
