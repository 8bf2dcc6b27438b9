package mount

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"appliance/nfs/store"

	"golang.org/x/sys/unix"
)

// The memory of large writes is used again at each step of their way. All copies get the right data nevertheless, whether
// it is written at once or later, to blocks that have a checksum.
func TestLargeWritesReachAllCopies(t *testing.T) {
	v := newCopiedVolume(t, 2)
	f, err := os.Create(v.mount(1) + "/f")
	if err != nil {
		t.Fatal(err)
	}
	source := rand.NewChaCha8([32]byte{})
	r, want := rand.New(source), make([]byte, 24<<20)
	if err := f.Truncate(int64(len(want))); err != nil {
		t.Fatal(err)
	}
	for i := range 120 {
		off := r.IntN(len(want))
		part := want[off:min(len(want), off+1+r.IntN(3<<20))]
		source.Read(part)
		if _, err := f.WriteAt(part, int64(off)); err != nil {
			t.Fatal(err)
		}
		if i%20 == 19 {
			if err := f.Sync(); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if err := Unmount(t.Context(), v.spec(1).StateDir, v.spec(1).Target); err != nil {
		t.Fatal(err)
	}
	v.kill()
	for _, kill := range v.killCopies {
		kill()
	}
	for _, node := range []string{"volumes", "copy0", "copy1"} {
		s, err := store.Open(filepath.Join(v.dir, node, "notes", "store"), store.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		got := make([]byte, len(want))
		a, _, err := s.Lookup(store.Root, "f")
		if err == nil {
			_, _, _, err = s.Read(a.Ino, 0, got)
		}
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s has other data: %v", node, err)
		}
	}
}

// So is that of large replies, while other reads are on their way.
func TestLargeReadsAtTheSameTime(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	d := v.mount(1)
	files := make([][]byte, 4)
	for i := range files {
		files[i] = make([]byte, 6<<20+i)
		rand.NewChaCha8([32]byte{byte(i)}).Read(files[i])
		must(t, os.WriteFile(fmt.Sprint(d, "/", i), files[i], 0o644))
	}
	readAll := func(how string) {
		var readers sync.WaitGroup
		for i, want := range files {
			f, err := os.Open(fmt.Sprint(d, "/", i))
			must(t, err)
			defer f.Close()
			must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
			readers.Go(func() {
				got := make([]byte, len(want))
				if _, err := io.ReadFull(f, got); err != nil || !bytes.Equal(got, want) {
					t.Errorf("%s: file %d has other data: %v", how, i, err)
				}
			})
		}
		readers.Wait()
	}
	if !kernelClient {
		v.alone(1)
		m := mountAt(d)
		wantContent(t, fmt.Sprintf("/sys/class/bdi/%d:%d/read_ahead_kb", m.Major, m.Minor), "1024\n")
	}
	readAll("alone")
	_, err := os.Stat(v.mount(2) + "/0")
	must(t, err)
	readAll("with another host")
}
