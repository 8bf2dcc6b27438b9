package mount

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"appliance/nfs/store"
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
