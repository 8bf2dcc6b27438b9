package mount

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

// smallVolume returns a volume on a disk of its own, which host 1 has mounted at dir, alone or beside a reader.
func smallVolume(t *testing.T, alone bool) (v *volume, dir string) {
	t.Helper()
	needs.Device(t, "/dev/fuse")
	v = startVolume(t, needs.Disk(t, "600m"), 0)
	dir = v.mount(1)
	if v.alone(1); !alone {
		_, err := os.ReadDir(v.mount(readingHost))
		must(t, err)
	}
	return v, dir
}

// fill leaves so little of the volume's disk that the server refuses all writes, until free is called.
func (v *volume) fill() (free func()) {
	v.t.Helper()
	f, err := os.Create(v.dir + "/filler")
	must(v.t, err)
	defer f.Close()
	var st unix.Statfs_t
	must(v.t, unix.Statfs(v.dir, &st))
	needs.Space(v.t, f, int64(st.Bavail)*st.Bsize-int64(serverOptions().Reserve)*3/8)
	time.Sleep(1100 * time.Millisecond) // the server looks once a second
	return func() { must(v.t, os.Remove(f.Name())) }
}

// released waits for the end of a file that was closed, which the kernel reports after close(2) has returned.
func released() { time.Sleep(200 * time.Millisecond) }

// One process of PostgreSQL writes a file and exits, and another one opens it later to sync it.
func TestLossOutlastsTheLastClose(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v, dir := smallVolume(t, true)
	f, err := os.Create(dir + "/f")
	must(t, err)
	must(t, f.Sync())
	free := v.fill()
	_, err = f.WriteString("lost")
	must(t, err)
	wantErr(t, f.Close(), syscall.ENOSPC)
	free()
	for _, want := range []error{syscall.EIO, nil} {
		released()
		f, err = os.Open(dir + "/f")
		must(t, err)
		if err := unix.Fsync(int(f.Fd())); err != want {
			t.Errorf("fsync: %v, want %v", err, want)
		}
		must(t, f.Close())
	}
}

func TestRefusedWriteIsNotReadBack(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v, dir := smallVolume(t, false)
	old := bytes.Repeat([]byte("o"), 20000)
	must(t, os.WriteFile(dir+"/f", old, 0o644))
	f, err := os.OpenFile(dir+"/f", os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	v.fill()
	for _, w := range []struct{ off, n int }{{0, 8192}, {100, 10}, {4000, 10000}, {len(old) - 10, 5000}} {
		_, err = f.WriteAt(make([]byte, w.n), int64(w.off))
		wantErr(t, err, syscall.ENOSPC)
		if got, err := os.ReadFile(dir + "/f"); !bytes.Equal(got, old) {
			t.Fatalf("the file has changed by a refused write of %d bytes at %d: %v", w.n, w.off, err)
		}
	}
}

// refusedMap has the write of a page refused, and uses it again. It waits for a line before each step.
const refusedMap = `
import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR)
m = mmap.mmap(fd, 0)
def step(): print(flush=True); input()
def drop(): m.madvise(mmap.MADV_DONTNEED); os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
step()
m[0] = ord("n") # only now, since the kernel may write it at any time
try: m.flush()
except OSError: step()
if sys.argv[2] == "exit": sys.exit()
if sys.argv[2] == "again": m[1] = ord("n"); m.flush()
drop()
print(chr(m[-1]), end="", flush=True)
print(chr(m[0]), end="")
`

func TestMapDoesNotGoBackToOlderData(t *testing.T) {
	if ranInChild(t) {
		return
	}
	python := needs.Tool(t, "python3", "python3")
	for _, alone := range []bool{true, false} {
		for _, c := range []struct{ then, read, end, stored string }{
			{"read", "o", "signal: bus error", "oo"},
			{"again", "on", "exit status 0", "nn"},
			{"exit", "", "exit status 0", "oo"},
		} {
			t.Run(fmt.Sprint(c.then, ",alone=", alone), func(t *testing.T) {
				v, dir := smallVolume(t, alone)
				must(t, os.WriteFile(dir+"/f", bytes.Repeat([]byte("o"), 2*os.Getpagesize()), 0o644))
				cmd := exec.Command(python, "-c", refusedMap, dir+"/f", c.then)
				cmd.Dir, cmd.Stderr = t.TempDir(), t.Output()
				in, err := cmd.StdinPipe()
				must(t, err)
				defer in.Close()
				out, err := cmd.StdoutPipe()
				must(t, errors.Join(err, cmd.Start()))
				step := func(do func()) {
					_, err := out.Read(make([]byte, 1))
					must(t, err)
					do()
					fmt.Fprintln(in)
				}
				var free func()
				step(func() { free = v.fill() })
				step(free)
				read, _ := io.ReadAll(out)
				if _ = cmd.Wait(); string(read) != c.read || !strings.HasPrefix(cmd.ProcessState.String(), c.end) {
					t.Errorf("the program has read %q, %v; want %q, %s", read, cmd.ProcessState, c.read, c.end)
				}
				released()
				if got, err := os.ReadFile(dir + "/f"); !bytes.HasPrefix(got, []byte(c.stored)) {
					t.Errorf("the next one reads %.2q, %v; want %q", got, err, c.stored)
				}
			})
		}
	}
}

func TestLostPageOfAMapCanBeReplaced(t *testing.T) {
	if ranInChild(t) {
		return
	}
	python := needs.Tool(t, "python3", "python3")
	page := os.Getpagesize()
	for _, alone := range []bool{true, false} {
		t.Run(fmt.Sprint("alone=", alone), func(t *testing.T) {
			v, dir := smallVolume(t, alone)
			must(t, os.WriteFile(dir+"/f", bytes.Repeat([]byte("o"), 3*page), 0o644))
			f := openReadWrite(t, dir+"/f")
			must(t, f.Sync())
			free := v.fill()
			const store = `import mmap; m = mmap.mmap(0, 0); m[:] = b"n" * len(m); m.flush()`
			cmd := exec.Command(python, "-c", store)
			cmd.Stdin = f
			if out, _ := cmd.CombinedOutput(); !bytes.Contains(out, []byte("OSError")) {
				t.Fatalf("the write was not refused: %s", out)
			}
			free()
			read := func(n int) error {
				must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
				_, err := f.ReadAt(make([]byte, page), int64(n*page))
				return err
			}
			_, err := f.WriteAt(make([]byte, page), 0)
			must(t, err)
			if err := read(0); err != nil {
				t.Errorf("after write(2): %v", err)
			}
			must(t, errors.Join(f.Truncate(int64(2*page)), f.Truncate(int64(3*page))))
			if err := read(2); err != nil {
				t.Errorf("after a truncation: %v", err)
			}
			wantErr(t, read(1), syscall.EIO)
		})
	}
}
