package copies

import (
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// A master with less free space than the primary keeps its reserve, and is not sent the same again and again.
func TestNewCopyKeepsTheReserve(t *testing.T) {
	for epoch := range uint64(2) { // with chunks and without
		c := newCluster(t)
		const room = 4 << 20
		var full atomic.Int32 // attempts that have used most of it
		was := false
		c.copies["b"].free = func() uint64 {
			var used uint64
			_ = filepath.Walk(filepath.Dir(c.path("b")), func(_ string, st os.FileInfo, err error) error {
				if err == nil {
					used += uint64(st.Size())
				}
				return nil
			})
			if used > room {
				t.Errorf("%d bytes are used", used)
			}
			if used > 1<<20 && !was {
				full.Add(1)
			}
			was = used > 1<<20
			return room - min(room, used)
		}
		c.epoch = epoch
		v, p := c.serve("a")
		a, _, err := v.Create(store.Root, "f", store.Record{Kind: proto.Reg})
		for off := uint64(0); err == nil && off < 2*room; off += 1 << 20 {
			_, err = v.Write(a.Ino, off, slices.Repeat([]byte{1}, 1<<20), true, store.Origin{})
		}
		if err != nil {
			t.Fatal(err)
		}
		p.Want([]string{"b"})
		for attempts, end := 0, time.Now().Add(20*time.Second); attempts < 3 && time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			c.mu.Lock()
			attempts = len(c.conns["b"])
			c.mu.Unlock()
		}
		p.Close()
		v.Close()
		c.running.Wait()
		if n := full.Load(); n != 1 {
			t.Errorf("%d attempts", n)
		}
		if left, _ := os.ReadDir(filepath.Dir(c.path("b"))); len(left) > 0 || len(c.inSync) > 0 {
			t.Errorf("left are %v, complete %v", left, c.inSync)
		}
	}
}

// overflowing is a connection with which each attempt ends as on a full disk.
type overflowing struct {
	io.ReadCloser
	used bool
}

func (o *overflowing) Write([]byte) (int, error) {
	o.used = true
	return 0, syscall.ENOSPC
}

func TestCopyTriesAgainWhenThereMayBeSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		y := New(filepath.Join(t.TempDir(), "v"), 0, nil, slog.New(slog.DiscardHandler))
		for i, step := range []struct {
			after time.Duration
			free  uint64
			tries bool
		}{
			{0, 8 << 30, true}, // measured before the disk was full, or after
			{time.Second, 8 << 30, false},
			{firstFullTime, 8 << 30, true},
			{firstFullTime, 8 << 30, false},
			{time.Second, 0, false},
			{time.Second, 7 << 30, true},
			{fullTime, 7 << 30, true},
		} {
			time.Sleep(step.after)
			y.free = func() uint64 { return step.free }
			c := new(overflowing)
			if err := y.Receive(c); c.used != step.tries {
				t.Errorf("step %d: %v", i, err)
			}
		}
	})
}
