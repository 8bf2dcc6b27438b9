package mount

import (
	"bytes"
	"os"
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
	must(v.t, unix.Fallocate(int(f.Fd()), 0, 0, int64(st.Bavail)*st.Bsize-int64(serverOptions().Reserve)*3/8))
	time.Sleep(1100 * time.Millisecond) // the server looks once a second
	return func() { must(v.t, os.Remove(f.Name())) }
}

// released waits for the end of a file that was closed, which the kernel reports after close(2) has returned.
func released() { time.Sleep(200 * time.Millisecond) }

// One process of PostgreSQL writes a file and exits, and another one opens it later to sync it.
func TestLossOutlastsTheLastClose(t *testing.T) {
	t.Parallel()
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
	t.Parallel()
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
