package store

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"
)

// pair is a machine with a copy of its volume, which can take its place.
type pair struct {
	machine
	copied  *Volume
	copyDir string
	hold    *Hold // the log that the copy lacks; nil: it is not connected
	epoch   uint64
}

// Ship brings the copy up to date.
func (p *pair) Ship(t *rapid.T) {
	if p.hold == nil {
		p.connect(t)
	}
	from, to := p.copied.Position().LSN, p.v.Position().LSN
	var pending []func() error // no checkpoint is due meanwhile
	has := from
	receive := func(frames []byte, last uint64) error {
		got, apply, err := p.copied.Receive(frames)
		if err == nil {
			err = p.copied.Wait(got)
		}
		if err != nil {
			return err
		}
		pending = append(pending, func() error { defer clear(frames); return apply() }) // as the next message does
		if has = max(has, last); got != has {
			return fmt.Errorf("it has %d, not %d", got, has)
		}
		return nil
	}
	middle := rapid.Uint64Range(from, to).Draw(t, "middle")
	err := errors.Join(p.v.ReadLog(from, middle, receive), p.v.ReadLog(rapid.Uint64Range(from, middle).Draw(t, "again"), to, receive))
	early := rapid.Bool().Draw(t, "crash before all is applied")
	applied := len(pending)
	if early {
		applied = rapid.IntRange(0, applied).Draw(t, "applied")
	}
	for _, apply := range pending[:applied] {
		err = errors.Join(err, apply())
	}
	if early {
		p.copied.wal.fail(errors.New("crashed"))
		for _, apply := range pending[applied:] {
			if apply() == nil {
				t.Fatal("a volume that has stopped applies records")
			}
		}
		crash(p.copied)
		p.copied = p.begin(t, p.copyDir, 0)
	}
	if err != nil || p.copied.Position() != p.v.Position() {
		t.Fatalf("%+v, want %+v, %v", p.copied.Position(), p.v.Position(), err)
	}
	next := p.v.Hold(to)
	p.hold.Release()
	p.hold = next
}

// connect continues the copy where it ends, or begins it again.
func (p *pair) connect(t *rapid.T) {
	if p.copied != nil {
		if at := p.copied.Position(); p.v.Precedes(at) {
			if p.hold = p.v.Hold(at.LSN); p.hold != nil {
				return
			}
		}
		crash(p.copied)
	}
	p.hold = p.v.Hold(p.v.Position().LSN)
	if err := os.RemoveAll(p.copyDir); err != nil {
		t.Fatal(err)
	}
	err := p.v.Backup(Receiver{}, func(name string, size int64, r io.Reader) error { return RestorePart(p.copyDir, name, r) })
	if err == nil {
		err = FinishCopy(p.copyDir)
	}
	if err != nil {
		t.Fatal(err)
	}
	p.copied = p.begin(t, p.copyDir, 0)
}

func (p *pair) begin(t *rapid.T, dir string, epoch uint64) *Volume {
	v, err := Open(dir, Options{Reserve: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	if epoch > 0 {
		if _, err := v.Lead(nil, epoch); err != nil {
			t.Fatal(err)
		}
	}
	return v
}

func (p *pair) CheckpointCopy(t *rapid.T) {
	if p.copied != nil {
		if err := p.copied.Checkpoint(); err != nil {
			t.Fatal(err)
		}
	}
}

func (p *pair) CrashCopy(t *rapid.T) {
	if p.copied != nil {
		crash(p.copied)
		p.copied = p.begin(t, p.copyDir, 0)
		p.hold = nil
	}
}

// Restart is that of the primary, whose records have a new epoch then.
func (p *pair) Restart(t *rapid.T) {
	crash(p.v)
	p.epoch++
	p.v, p.hold = p.begin(t, p.dir, p.epoch), nil
}

// Promote has the copy take the place of the primary, which may have records that nobody else has.
func (p *pair) Promote(t *rapid.T) {
	p.Ship(t)
	if rapid.Bool().Draw(t, "tail") {
		if _, err := p.v.AddClient(fmt.Sprint("lost", p.epoch)); err != nil {
			t.Fatal(err)
		}
	}
	old := p.v
	if err := old.Wait(old.Position().LSN); err != nil {
		t.Fatal(err)
	}
	crash(old)
	p.dir, p.copyDir = p.copyDir, p.dir
	p.epoch++
	if rapid.Bool().Draw(t, "restart") {
		crash(p.copied)
		p.v = p.begin(t, p.dir, p.epoch)
	} else {
		p.v = p.copied
		if _, err := p.v.Lead(nil, p.epoch); err != nil {
			t.Fatal(err)
		}
	}
	p.copied, p.hold = p.begin(t, p.copyDir, 0), nil
}

// A copy has all that its primary has acknowledged, whatever happens to both.
func TestCopiesAgainstModel(t *testing.T) {
	base, err := os.MkdirTemp("/dev/shm", "copies")
	if err != nil {
		base = t.TempDir()
	}
	defer os.RemoveAll(base)
	var n atomic.Int64
	rapid.Check(t, func(rt *rapid.T) {
		dir := filepath.Join(base, fmt.Sprint(n.Add(1)))
		p := &pair{dir: filepath.Join(dir, "a"), files: map[string]Ino{}, data: map[Ino][]byte{}, links: map[Ino]int{}, copyDir: filepath.Join(dir, "b"), epoch: 1}
		p.v = p.begin(rt, p.dir, p.epoch)
		defer func() {
			crash(p.v)
			if p.copied != nil {
				crash(p.copied)
			}
		}()
		rt.Repeat(map[string]func(*rapid.T){"create": p.Create, "remove": p.Remove, "rename": p.Rename, "link": p.Link,
			"write": p.Write, "truncate": p.Truncate, "allocate": p.Allocate, "deallocate": p.Deallocate, "checkpoint": p.Checkpoint,
			"ship": p.Ship, "checkpoint copy": p.CheckpointCopy, "crash copy": p.CrashCopy, "restart": p.Restart, "promote": p.Promote, "": p.Check})
	})
}

// A copy may have a record that its primary has lost in a crash. The records of the primary after that must not
// look like the same history.
func TestNoEpochIsUsedTwice(t *testing.T) {
	dir := t.TempDir()
	used := map[uint64]bool{}
	for i, want := range []struct {
		epoch uint64
		again bool
	}{{0, true}, {0, true}, {7 << 16, false}, {7 << 16, true}, {7 << 16, true}, {9 << 16, false}} {
		v := open(t, dir, Options{})
		again, err := v.Lead(nil, want.epoch)
		if err != nil || again != want.again || used[v.wal.epoch] || v.wal.epoch < want.epoch {
			t.Errorf("start %d: epoch %d, again %t, %v", i, v.wal.epoch, again, err)
		}
		used[v.wal.epoch] = true
		crash(v) // before anything is in the log
	}
}
