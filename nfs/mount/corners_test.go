package mount

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

// aloneAndShared runs a test in a volume that one host has for itself, and in one that two use.
func aloneAndShared(t *testing.T, test func(t *testing.T, dir string)) {
	t.Parallel()
	for name, shared := range map[string]bool{"alone": false, "shared": true} {
		t.Run(name, func(t *testing.T) {
			v := newVolume(t)
			dir := v.mount(1)
			if v.alone(1); shared {
				must(t, os.WriteFile(v.mount(2)+"/other", nil, 0o644))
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
