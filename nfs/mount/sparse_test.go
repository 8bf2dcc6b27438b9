package mount

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

func punch(path string, off, n int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(unix.Fallocate(int(f.Fd()), punchHole, off, n), f.Close())
}

// extents returns the beginning and the end of each part of a file that is no hole.
func extents(t *testing.T, f *os.File) (all [][2]int64) {
	t.Helper()
	for end := int64(0); ; {
		from, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return all
		}
		must(t, err)
		if end, err = f.Seek(from, unix.SEEK_HOLE); err != nil || end <= from {
			t.Fatalf("%s has data from %d to %d, %v", f.Name(), from, end, err)
		}
		all = append(all, [2]int64{from, end})
	}
}

// readData returns the content of a file without reading its holes.
func readData(t *testing.T, path string) []byte {
	t.Helper()
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	st, err := f.Stat()
	must(t, err)
	content := make([]byte, st.Size())
	for _, e := range extents(t, f) {
		_, err := f.ReadAt(content[e[0]:e[1]], e[0])
		must(t, err)
	}
	return content
}

// It would not end if anything read or wrote the holes.
func TestHugeSparseFile(t *testing.T) {
	const mib, tib = 1 << 20, 1 << 40
	aloneAndShared(t, func(t *testing.T, dir string) {
		f := createWithData(t, dir+"/f", tib, 0, tib/4, tib/2)
		must(t, unix.Fallocate(int(f.Fd()), punchHole, mib, tib/2))
		if out, err := exec.Command("cp", dir+"/f", dir+"/copy").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		for _, name := range []string{"/f", "/copy"} {
			f, err := os.Open(dir + name)
			must(t, err)
			defer f.Close()
			var st unix.Stat_t
			must(t, unix.Stat(dir+name, &st))
			got, want := extents(t, f), [][2]int64{{0, mib}, {tib/2 + mib, tib/2 + 3*mib}}
			if used := st.Blocks * 512; !slices.Equal(got, want) || st.Size != tib || used < 3*mib || used > 3*mib+64<<10 {
				t.Errorf("%s has %d bytes, %d on disk, and data at %d", name, st.Size, used, got)
			}
		}
	})
}

// createWithData returns a file that is open for writing, with 3 MiB of data at each offset.
func createWithData(t *testing.T, path string, size int64, offsets ...int64) *os.File {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o644)
	must(t, err)
	t.Cleanup(func() { f.Close() })
	must(t, f.Truncate(size))
	for _, off := range offsets {
		_, err := f.WriteAt(bytes.Repeat([]byte("x"), 3<<20), off)
		must(t, err)
	}
	return f
}

// The writes before the hole were not synced, so their host could send them again.
func TestHoleSurvivesTheServer(t *testing.T) {
	if ranInChild(t) {
		return
	}
	for hosts := 1; hosts <= 2; hosts++ {
		t.Run(fmt.Sprint(hosts, " hosts"), func(t *testing.T) {
			v := newVolume(t)
			dir := v.mount(1)
			if v.alone(1); hosts > 1 {
				must(t, os.WriteFile(v.mount(2)+"/other", nil, 0o644))
			}
			f := createWithData(t, dir+"/f", 0, 0)
			must(t, unix.Fallocate(int(f.Fd()), punchHole, 0, 2<<20))
			_, err := f.WriteAt(bytes.Repeat([]byte("y"), 4096), 4096)
			must(t, err)
			v.kill()
			v.start()
			if got := extents(t, f); !slices.Equal(got, [][2]int64{{4096, 8192}, {2 << 20, 3 << 20}}) {
				t.Errorf("data at %d", got)
			}
		})
	}
}

// A hole that takes long neither keeps the volume from a second host, nor grows after its process was killed.
func TestLongPunchCanBeInterrupted(t *testing.T) {
	const last = 8 << 30
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	dir := v.mount(1)
	v.alone(1)
	f := createWithData(t, dir+"/f", 0)
	for off := int64(0); off <= last; off += 1 << 20 {
		_, err := f.WriteAt([]byte("x"), off)
		must(t, err)
	}
	must(t, f.Sync())
	cmd := exec.CommandContext(t.Context(), "fallocate", "--punch-hole", "--length", "9G", f.Name())
	must(t, cmd.Start())
	there, err := os.Open(v.mount(2) + "/f")
	must(t, err)
	defer there.Close()
	reached := func() int64 {
		at, err := there.Seek(0, unix.SEEK_DATA)
		if err != nil {
			t.Fatal("the hole is complete:", err)
		}
		return at
	}
	began := reached()
	soon(t, "a larger hole", func() error {
		if reached() == began {
			return errors.New("it does not grow")
		}
		return nil
	})
	must(t, cmd.Process.Kill())
	_ = cmd.Wait()
	killed := reached()
	time.Sleep(time.Second)
	if more := reached() - killed; more > 1<<20 {
		t.Errorf("the hole has grown by %d bytes", more)
	}
}

// mappedHole runs a command that copies a file, while a map has data in its hole. See mapped.
const mappedHole = `
import mmap, os, subprocess, sys
name, copy, read = sys.argv[1:]
shell = subprocess.Popen(["sh", "-c", "read go; " + copy, name], stdin=subprocess.PIPE) # later its close would write the map
f = open(name, "w+b")
f.truncate(8 << 20)
if read: # the kernel gets the pages, and attributes without blocks
    f.close()
    with open(name, "rb") as f: f.read()
    os.stat(name)
    f = open(name, "r+b")
with f:
    m = mmap.mmap(f.fileno(), 0)
m[4 << 20] = 1
shell.communicate(b"\n")
assert open(name + ".copy", "rb").read() == m[:]
`

func TestDataOfAMapIsInNoHole(t *testing.T) {
	python := needs.Tool(t, "python3", "python3")
	aloneAndShared(t, func(t *testing.T, dir string) {
		for name, command := range map[string]string{"/cp": "cp $0 $0.copy", "/tar": "tar -PSc $0 | tar -PxO >$0.copy"} {
			for _, read := range []string{"", "read before"} {
				out, err := exec.Command(python, "-c", mappedHole, dir+name, command, read).CombinedOutput()
				if err != nil && !bytes.Contains(out, []byte("No such device")) { // before Linux 6.6, beside another writer
					t.Errorf("%s, %q: %v: %s", command, read, err, out)
				}
			}
		}
	})
}

// cp and tar look for holes only if a file has fewer blocks than its size needs.
func TestBlocksOfASparseFile(t *testing.T) {
	const write = "dd if=/dev/urandom of=f conv=notrunc status=none "
	aloneAndShared(t, func(t *testing.T, dir string) {
		for name, script := range map[string]string{ // each leaves 1 MiB of data
			"small writes":  write + "bs=512 count=2048",
			"small appends": write + "bs=512 count=2048 seek=16384",
			"across blocks": "for i in $(seq 0 2 254); do " + write + "bs=2 count=1 oflag=seek_bytes seek=$((i * 4096 + 4095)); done",
			"overwritten":   "for i in $(seq 9); do " + write + "bs=1M count=1; done",
			"cut":           write + "bs=1M count=5 seek=3; truncate -s 4M f",
			"punched":       write + "bs=1M count=8; fallocate -p -l 7M f",
			"extracted":     write + "bs=1M count=1 seek=3; tar -Scf f.tar f; tar -xf f.tar",
			"linked":        write + "bs=512 count=2048; ln -f f g",
		} {
			cmd := exec.Command("sh", "-ec", "rm -f f; truncate -s 8M f; "+script)
			cmd.Dir = dir
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%s: %v: %s", name, err, out)
			}
			var st unix.Stat_t
			must(t, unix.Stat(dir+"/f", &st))
			if used := st.Blocks * 512; used < 1<<20 || used > 1<<20+64<<10 {
				t.Errorf("%s: %d bytes on disk", name, used)
			}
		}
	})
}
