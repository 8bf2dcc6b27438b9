package copies

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// A copy that was away for so long that the log is gone gets only the data that has changed, and no holes, while an app
// writes, and although the connection is lost several times.
func TestReturningCopyGetsWhatHasChanged(t *testing.T) {
	c := newCluster(t)
	v, p := c.serve("a")
	defer p.Close()
	const files, size = 60, 1 << 20
	random := rand.NewChaCha8([32]byte{1})
	var inos []store.Ino
	write := func(ino store.Ino, off uint64, data []byte) {
		t.Helper()
		lsn, err := v.Write(ino, off, data, true, store.Origin{})
		if err == nil {
			err = v.Wait(lsn)
		}
		if err != nil {
			t.Error(err)
		}
	}
	for i := range files {
		a, _, err := v.Create(store.Root, fmt.Sprint(i), store.Record{Kind: proto.Reg, Set: proto.SetAttr{Mode: 0o644}})
		if err != nil {
			t.Fatal(err)
		}
		data := make([]byte, size)
		_, _ = random.Read(data)
		write(a.Ino, 0, data)
		inos = append(inos, a.Ino)
	}
	p.Want([]string{"b"})
	c.complete(1)
	full := c.sent.Load()
	c.lose("b")
	c.running.Wait()
	for i := range 10 {
		write(inos[i], uint64(i)*4096, []byte("changed while b was away"))
	}
	for _, ino := range inos[30:50] { // holes where b has data
		for _, n := range []uint64{chunkSize, size} {
			if _, err := v.SetAttr(ino, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: n}, store.Origin{}); err != nil {
				t.Fatal(err)
			}
		}
	}
	if _, err := v.Remove(store.Root, "59", store.Origin{}); err != nil {
		t.Fatal(err)
	}
	c.later.Store(true)
	if err := v.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	for name, damage := range map[string]func(path string) error{ // which the primary cannot know
		"a flipped bit": func(path string) error {
			f, err := os.OpenFile(path, os.O_RDWR, 0)
			if err == nil {
				_, err = f.WriteAt([]byte{0}, 500_000)
				f.Close()
			}
			return err
		},
		"a missing file": os.Remove,
	} {
		ino := inos[20]
		if name == "a missing file" {
			ino = inos[21]
		}
		if err := damage(filepath.Join(c.path("b"), "store/data", fmt.Sprintf("%02x/%d", uint64(ino)%256, ino))); err != nil {
			t.Fatal(err)
		}
	}

	var done atomic.Bool
	writing := make(chan int)
	go func() {
		n := 0
		for ; !done.Load(); n++ {
			write(inos[n%5], uint64(n)%size, []byte("changed while b returns"))
			time.Sleep(time.Millisecond)
		}
		writing <- n
	}()
	c.sent.Store(0)
	c.cuts.Store(3)
	c.heal("b")
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(5 * time.Millisecond) {
		c.mu.Lock()
		complete := len(c.inSync) == 1
		c.mu.Unlock()
		if complete {
			break
		}
		if time.Now().After(end) {
			t.Fatal("the copy is not complete")
		}
	}
	part := c.sent.Load()
	done.Store(true)
	t.Logf("%d of %d bytes were sent again, during %d writes", part, full, <-writing)
	if part > full/6 || c.cuts.Load() > 0 {
		t.Errorf("too much was sent again, or too little for %d faults", c.cuts.Load())
	}

	want := contents(t, v, inos[:files-1])
	c.lose("b")
	p.Close()
	if err := v.Close(); err != nil {
		t.Fatal(err)
	}
	c.running.Wait()
	copied, _, err := c.copies["b"].Take()
	if err != nil {
		t.Fatal(err)
	}
	defer copied.Close()
	for i, got := range contents(t, copied, inos[:files-1]) {
		if !bytes.Equal(got, want[i]) {
			t.Errorf("file %d differs", i)
		}
	}
}

// An interrupted attempt may have left data where a hole is by now, and the right data after it.
func TestNewCopyOfASparseFile(t *testing.T) {
	for _, compare := range []bool{false, true} {
		t.Run(fmt.Sprint("compare ", compare), func(t *testing.T) {
			c := newCluster(t)
			v, file := c.take("a")
			defer v.Close()
			must := func(_ any, err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			a, _, err := v.Create(store.Root, "f", store.Record{Kind: proto.Reg, Set: proto.SetAttr{Mode: 0o644}})
			must(nil, err)
			const gone, kept, far = 3 << 20, 6 << 20, 1 << 40
			data, none := bytes.Repeat([]byte("x"), chunkSize), make([]byte, chunkSize)
			must(v.Write(a.Ino, kept, data, true, store.Origin{}))
			must(v.Write(a.Ino, far, data, true, store.Origin{}))
			left, err := store.CreateData(filepath.Join(c.copies["b"].beside(".new-"), "store"), a.Ino)
			must(nil, err)
			must(nil, errors.Join(left.PutHole(gone), left.Put(data, false), left.PutHole(kept), left.Put(data, false), left.Close()))

			p, err := Lead(Config{Dial: c.dial("a"), Record: c.record("a"), Late: time.Second, Compare: func() bool { return compare }, Log: slog.New(slog.DiscardHandler)}, v, file, 1, nil, time.Time{})
			must(nil, err)
			defer p.Close()
			p.Want([]string{"b"})
			c.complete(1)
			p.Close()
			c.lose("b")
			c.running.Wait()
			copied, _, err := c.copies["b"].Take()
			must(nil, err)
			defer copied.Close()
			for at, want := range map[uint64][]byte{0: none, gone: none, kept: data, far - chunkSize: none, far: data} {
				got := make([]byte, chunkSize)
				if n, _, _, err := copied.Read(a.Ino, at, got); err != nil || !bytes.Equal(got[:n], want) {
					t.Errorf("it differs at %d: %v", at, err)
				}
			}
		})
	}
}

func contents(t *testing.T, v *store.Volume, inos []store.Ino) (out [][]byte) {
	t.Helper()
	for _, ino := range inos {
		a, err := v.Attr(ino)
		data := make([]byte, a.Size)
		if err == nil {
			_, _, _, err = v.Read(ino, 0, data)
		}
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, data)
	}
	return out
}
