package store

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

// A segment has its records in order, however they are written.
func TestSegment(t *testing.T) {
	t.Run("past the page cache", func(t *testing.T) { testSegment(t, true) })
	t.Run("through it", func(t *testing.T) { testSegment(t, false) })
}

func testSegment(t *testing.T, direct bool) {
	path := filepath.Join(t.TempDir(), "wal")
	f, err := openSegment(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if o := f.(*osFile); !direct {
		o.direct.Close()
		o.direct = nil
	}
	r := rand.New(rand.NewPCG(1, 2))
	var want []byte
	for i := range 100 {
		var batch [][]byte
		for range min(i%15, 1+r.IntN(3)) {
			b := bytes.Repeat([]byte{byte(1 + r.IntN(255))}, 1+r.IntN([]int{300, 5000, 100_000}[r.IntN(3)]))
			batch = append(batch, b)
			want = append(want, b...)
		}
		if i%15 == 0 { // around the end of the memory for one write
			b := make([]byte, directWrite*(1+i%2)-len(want)%diskBlock+i%4-1)
			rand.NewChaCha8([32]byte{byte(i)}).Read(b)
			batch, want = append(batch, b), append(want, b...)
		}
		if err := f.Writev(batch); err != nil {
			t.Fatal(err)
		}
		if r.IntN(3) > 0 {
			if err := f.Sync(); err != nil {
				t.Fatal(err)
			}
		}
		if i%10 < 9 {
			continue
		}
		if got, err := os.ReadFile(path); err != nil || !bytes.HasPrefix(got, want) || len(bytes.Trim(got[len(want):], "\x00")) > 0 {
			t.Fatalf("after %d batches the file has not their %d bytes and zeros: %v", i+1, len(want), err)
		}
	}
}
