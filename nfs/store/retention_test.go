package store

import (
	"io"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"
)

// absent is a Shipper with a copy that is away, and another one for which the log is long gone.
type absent struct {
	copied
	has atomic.Uint64
}

func (a *absent) Acked() []uint64 { return []uint64{0, a.has.Load()} }

// retaining is a volume of 8 MiB that has had two checkpoints since a copy has left.
type retaining struct {
	*Volume
	ino   Ino
	copy  absent
	left  uint64       // LSN
	ahead atomic.Int64 // of the clock, in nanoseconds
}

func newRetaining(t *testing.T) *retaining {
	r := &retaining{}
	r.Volume = open(t, t.TempDir(), Options{Now: func() time.Time { return time.Now().Add(time.Duration(r.ahead.Load())) }})
	t.Cleanup(func() { r.Close() })
	r.ino = create(t, r.Volume, "f")
	r.fill(t, 8)
	r.left = r.Position().LSN
	r.copy.has.Store(r.left)
	if _, err := r.Lead(&r.copy, 1); err != nil {
		t.Fatal(err)
	}
	r.fill(t, 1)
	r.fill(t, 1)
	if err := r.readLog(); err != nil {
		t.Fatal(err)
	}
	return r
}

// fill writes so many MiB, and makes a checkpoint.
func (r *retaining) fill(t *testing.T, n uint64) {
	for i := range n {
		put(t, r.Volume, r.ino, i<<20, make([]byte, 1<<20))
	}
	if err := r.Checkpoint(); err != nil {
		t.Fatal(err)
	}
}

func (r *retaining) readLog() error {
	return r.ReadLog(r.left, r.Position().LSN, func([]byte, uint64) error { return nil })
}

// The log for an absent copy is deleted at each of its limits, also if nothing is written any more.
func TestEndOfRetention(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *retaining){
		"the copy is back":      func(_ *testing.T, r *retaining) { r.copy.has.Store(r.Position().LSN) },
		"it stays away":         func(_ *testing.T, r *retaining) { r.ahead.Store(int64(Retention)) },
		"a new copy needs less": func(t *testing.T, r *retaining) { r.fill(t, 7) },
		"the disk is nearly full": func(_ *testing.T, r *retaining) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.space.reserve = r.space.total
		},
		"a crash": func(t *testing.T, r *retaining) {
			crash(r.Volume)
			r.Volume = open(t, r.dir, Options{})
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRetaining(t)
			end(t, r)
			for limit := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
				if segs, _ := segments(r.dir); len(segs) == 1 {
					return
				} else if time.Now().After(limit) {
					t.Fatalf("%d segments are left", len(segs))
				}
			}
		})
	}
}

// A backup does not need that log, which may be deleted while it runs.
func TestBackupLeavesOutRetainedLog(t *testing.T) {
	r := newRetaining(t)
	err := r.Backup(Receiver{}, func(name string, size int64, from io.Reader) error {
		if log, _ := filepath.Match("wal-*", name); log && size > 0 {
			t.Errorf("it has %d bytes of %s", size, name)
		}
		_, err := io.Copy(io.Discard, from)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
