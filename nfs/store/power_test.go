package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"appliance/nfs/proto"
	"appliance/raft/durable"
	"appliance/raft/needs"
)

// A volume and a new copy of it lose power while they are written, make checkpoints, and the kernel writes some of their
// pages. Then each has all changes up to the end of its log, which includes the acknowledged ones, and no damage.
func TestPowerCuts(t *testing.T) {
	disk, seed := needs.NewPoweredDisk(t, 512<<20), rand.Uint64()
	t.Log("seed", seed)
	r, o := rand.New(rand.NewPCG(seed, 0)), Options{Checkpoint: 32 << 10}
	w := &workload{rand: r, v: open(t, filepath.Join(disk.Dir, "primary"), o), files: tree{}}
	defer func() { crash(w.v) }()
	for round := range 12 {
		twin := w.newCopy(t, filepath.Join(disk.Dir, "copy"), o)
		if round%2 == 1 {
			if _, _, err := w.v.Delegate(proto.SessionID{1}, 0); err != nil {
				t.Fatal(err)
			}
		}
		lasts := time.Duration(r.IntN(300)) * time.Millisecond
		var cut atomic.Bool
		var all sync.WaitGroup
		sometimes := func(do func() error) func() error {
			return func() error { time.Sleep(rand.N(lasts/2 + 1)); return do() }
		}
		w.history = []moment{{files: w.files}}
		for _, step := range []func() error{w.step, sometimes(w.v.Checkpoint), sometimes(twin.Checkpoint), sometimes(func() error { return writeBack(disk.Dir) })} {
			all.Go(func() {
				for !cut.Load() {
					if err := step(); err != nil && !cut.Load() {
						t.Error(err)
						return
					}
				}
			})
		}
		time.Sleep(lasts)
		acked := w.v.wal.synced()
		cut.Store(true)
		if round%3 == 0 { // the disk has the data of the last changes, but not their records
			all.Wait()
			if err := cmp.Or(w.v.Checkpoint(), w.step(), w.step(), w.step(), w.step(), durable.SyncFS(disk.Dir)); err != nil {
				t.Fatal(err)
			}
		}
		disk.Cut()
		all.Wait()
		crash(w.v)
		crash(twin)
		disk.Restart()
		twin, w.v = open(t, twin.dir, o), open(t, w.v.dir, o)
		w.verify(t, twin, acked)
		crash(twin)
		w.files = w.verify(t, w.v, acked)
	}
}

// tree has the content of files by their name.
type tree map[string][]byte

// moment is what a volume has after a record.
type moment struct {
	lsn   uint64
	files tree
}

// workload changes a few files at random, and remembers all their states.
type workload struct {
	rand    *rand.Rand
	v       *Volume
	files   tree
	history []moment
}

func (w *workload) step() (err error) {
	r, v := w.rand, w.v
	name, lsn := fmt.Sprint(r.IntN(6)), v.Position().LSN+1
	length := func() int { return r.IntN(8) * []int{1, 700, sumBlock}[r.IntN(3)] }
	w.files = maps.Clone(w.files)
	ino := inodeOf(v, name)
	switch what := r.IntN(20); {
	case ino == 0:
		_, _, err = v.Create(Root, name, Record{Kind: proto.Reg})
		w.files[name] = nil
	case what == 0:
		_, err = v.Remove(Root, name, Origin{})
		delete(w.files, name)
	case what < 3:
		size := 3 * length()
		_, err = v.SetAttr(ino, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: uint64(size)}, Origin{})
		w.files[name] = written(w.files[name], size, nil)[:size]
	case what < 5:
		return v.Sync()
	case what < 7:
		v.FlushEarly()
		time.Sleep(time.Duration(r.IntN(5)) * time.Millisecond) // with records that only the memory has
		return nil
	default:
		off, data := 3*length(), bytes.Repeat([]byte{byte(1 + r.IntN(255))}, max(1, length()))
		_, err = v.Write(ino, uint64(off), data, false, Origin{})
		w.files[name] = written(w.files[name], off, data)
	}
	w.history = append(w.history, moment{lsn, w.files})
	return err
}

// inodeOf returns 0 if there is no such file.
func inodeOf(v *Volume, name string) Ino {
	entries, _, _ := v.Readdir(Root, 0, 100)
	for _, e := range entries {
		if e.Name == name {
			return e.Ino
		}
	}
	return 0
}

// verify compares a volume with the moment at which its log ends, and returns its files. As on a local disk, they may
// have bytes of later writes.
func (w *workload) verify(t *testing.T, v *Volume, acked uint64) tree {
	t.Helper()
	end, since := v.Position().LSN, w.history
	for len(since) > 1 && since[1].lsn <= end {
		since = since[1:]
	}
	if n := v.Usage().Inodes; end < acked || n <= uint64(len(since[0].files)) {
		t.Fatalf("%s: %d inodes for %d files; the log ends at %d, and %d was acknowledged", v.dir, n, len(since[0].files), end, acked)
	}
	found := tree{}
	for name, want := range since[0].files {
		got := content(t, v, inodeOf(v, name))
		if found[name] = got; len(got) != len(want) {
			t.Fatalf("%s: file %s has %d bytes, not %d", v.dir, name, len(got), len(want))
		}
		for i, b := range got {
			if b != want[i] && (b == 0 || !slices.ContainsFunc(since, func(m moment) bool { return i < len(m.files[name]) && m.files[name][i] == b })) {
				t.Fatalf("%s: byte %d of file %s is %d, not %d", v.dir, i, name, b, want[i])
			}
		}
	}
	return found
}

// newCopy returns a copy that gets all further changes.
func (w *workload) newCopy(t *testing.T, dir string, o Options) *Volume {
	t.Helper()
	part := func(name string, _ int64, r io.Reader) error { return RestorePart(dir, name, r) }
	if err := cmp.Or(os.RemoveAll(dir), w.v.Backup(Receiver{}, part), FinishCopy(dir)); err != nil {
		t.Fatal(err)
	}
	twin := open(t, dir, o)
	if _, err := w.v.Lead(shipTo{true, twin}, 1); err != nil {
		t.Fatal(err)
	}
	return twin
}

type shipTo struct {
	copied
	to *Volume
}

func (s shipTo) Ship(b Batch) func() error {
	return func() error {
		_, apply, err := s.to.Receive(slices.Concat(b.Frames...))
		if err != nil {
			return err
		}
		return apply()
	}
}

// writeBack has the kernel write some pages of the files below dir, as it may at any time.
func writeBack(dir string) error {
	return filepath.WalkDir(dir, func(path string, _ os.DirEntry, _ error) error {
		if f, err := os.Open(path); err == nil { // or it was removed
			_ = unix.SyncFileRange(int(f.Fd()), rand.Int64N(16)*diskBlock, rand.Int64N(16)*diskBlock, unix.SYNC_FILE_RANGE_WRITE)
			f.Close()
		}
		return nil
	})
}

// A killed process leaves a record in the page cache. The power fails during its replay, when the kernel has written the data.
func TestPowerCutDuringAReplay(t *testing.T) {
	disk := needs.NewPoweredDisk(t, 256<<20)
	dir := filepath.Join(disk.Dir, "v")
	v := open(t, dir, Options{})
	const size = 512 << 10
	ino := create(t, v, "f")
	put(t, v, ino, 0, bytes.Repeat([]byte{1}, size))
	if err := errors.Join(v.Checkpoint(), durable.SyncFS(dir)); err != nil {
		t.Fatal(err)
	}
	v.delegated = true // without a record, which would make the segment longer, and sync that
	if _, err := v.Write(ino, 0, bytes.Repeat([]byte{2}, size), false, Origin{}); err != nil {
		t.Fatal(err)
	}
	v.FlushEarly()
	crash(v)

	table, err := readSnapshot(dir)
	if err != nil {
		t.Fatal(err)
	}
	v = &Volume{dir: dir, files: newFiles(dir), t: table}
	cut := errors.New("power cut")
	_, err = replay(dir, table.lsn, func(r *Record) error {
		if err := v.redo(r, false); err != nil || r.Op != OpWrite {
			return err
		}
		f, err := os.Open(v.files.path(ino))
		if err != nil {
			return err
		}
		defer f.Close()
		defer disk.Cut()
		return cmp.Or(unix.SyncFileRange(int(f.Fd()), 0, size, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT), cut)
	})
	if v.files.close(); !errors.Is(err, cut) {
		t.Fatal(err)
	}
	disk.Restart()
	v = open(t, dir, Options{})
	defer v.Close()
	if _, _, _, err := v.Read(ino, 0, make([]byte, size)); err != nil {
		t.Error(err)
	}
}
