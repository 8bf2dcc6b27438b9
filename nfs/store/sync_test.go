package store

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"appliance/nfs/proto"
)

// manyFiles creates files whose content is their index.
func manyFiles(t testing.TB, v *Volume, n int) (inos []Ino) {
	t.Helper()
	for i := range n {
		a, _, err := v.Create(Root, strconv.Itoa(i), Record{Kind: proto.Reg})
		if err == nil {
			_, err = v.Write(a.Ino, 0, []byte(strconv.Itoa(i)), false, Origin{})
		}
		if err != nil {
			t.Fatal(err)
		}
		inos = append(inos, a.Ino)
	}
	return inos
}

// BenchmarkSmallFiles measures the time for each file.
func BenchmarkSmallFiles(b *testing.B) {
	for name, do := range map[string]func(v *Volume, to string) error{
		"checkpoint": func(v *Volume, _ string) error { return v.Checkpoint() },
		"replay": func(v *Volume, _ string) error {
			return errors.Join(v.CloseWithin(0), open(b, v.dir, Options{}).CloseWithin(0))
		},
		"copy": func(v *Volume, to string) error {
			if err := v.Backup(Receiver{}, func(name string, _ int64, r io.Reader) error { return RestorePart(to, name, r) }); err != nil {
				return err
			}
			return FinishCopy(to)
		},
	} {
		b.Run(name, func(b *testing.B) {
			v := open(b, b.TempDir(), Options{})
			defer crash(v)
			manyFiles(b, v, b.N)
			b.ResetTimer()
			if err := do(v, b.TempDir()); err != nil {
				b.Fatal(err)
			}
			b.StopTimer()
		})
	}
}

// stalled returns a volume whose own checkpoint has begun, and syncs no file before resume is called.
func stalled(t *testing.T, files int) (v *Volume, inos []Ino, resume func()) {
	v = open(t, t.TempDir(), Options{})
	inos = manyFiles(t, v, files)
	var locked []*file
	for _, ino := range inos {
		f := v.files.acquire(ino)
		v.files.release(f)
		f.mu.RLock()
		locked = append(locked, f)
	}
	v.replayed.Store(v.wal.limit + 1)
	for !v.files.isClosing(locked[0], 0) {
		time.Sleep(time.Millisecond)
	}
	return v, inos, func() {
		for _, f := range locked {
			f.mu.RUnlock()
		}
	}
}

// CloseWithin does not wait for the rest of a checkpoint, Close does all of it, and neither loses anything.
func TestCloseDuringACheckpoint(t *testing.T) {
	const files = 8 * maxSyncs
	for _, hurry := range []bool{false, true} {
		v, inos, resume := stalled(t, files)
		end, finish := v.end, v.Close
		v.end = func() { end(); resume() }
		if hurry {
			finish = func() error { return v.CloseWithin(0) }
		}
		if err := finish(); err != nil {
			t.Fatal(err)
		}
		sums, _ := filepath.Glob(filepath.Join(v.files.sumDir, "*", "*"))
		if hurry && len(sums) > maxSyncs+1 || !hurry && (len(sums) != files || len(v.files.unsynced) > 0) {
			t.Errorf("hurry %v: %d files are synced, and %d directories are not", hurry, len(sums), len(v.files.unsynced))
		}
		if hurry { // as if the power had failed, too
			if err := os.RemoveAll(v.files.dir); err != nil {
				t.Fatal(err)
			}
		}
		v = open(t, v.dir, Options{})
		for i, ino := range inos {
			if got := content(t, v, ino); string(got) != strconv.Itoa(i) {
				t.Fatalf("hurry %v: file %d has %q", hurry, i, got)
			}
		}
		if due := v.checkpointDue(2 * checkpointEvery); due != hurry {
			t.Errorf("hurry %v: a checkpoint follows without another write: %v", hurry, due)
		}
		crash(v)
	}
}

func TestInterruptedCheckpointsAgainstModel(t *testing.T) {
	v, r := open(t, t.TempDir(), Options{}), rand.New(rand.NewPCG(1, 2))
	defer func() { v.Close() }()
	inos, model := manyFiles(t, v, 2*maxSyncs), map[Ino][]byte{}
	for _, ino := range inos {
		model[ino] = content(t, v, ino)
	}
	for round := range 30 {
		for range 40 {
			ino, off, data := inos[r.IntN(len(inos))], r.IntN(3)*r.IntN(2*sumBlock), bytes.Repeat([]byte{byte(round)}, 1+r.IntN(2*sumBlock))
			model[ino] = append(model[ino], make([]byte, max(0, off+len(data)-len(model[ino])))...)
			if r.IntN(5) == 0 {
				resize(t, v, ino, uint64(off))
				model[ino] = model[ino][:off]
			} else {
				put(t, v, ino, uint64(off), data)
				copy(model[ino][off:], data)
			}
		}
		if err := v.CloseWithin(time.Duration(r.IntN(3)*r.IntN(10)) * time.Millisecond); err != nil {
			t.Fatal(err)
		}
		v = open(t, v.dir, Options{})
		for ino, want := range model {
			if !bytes.Equal(content(t, v, ino), want) {
				t.Fatalf("round %d: file %d differs", round, ino)
			}
		}
	}
}

func TestCheckpointKeepsNoFilesOpen(t *testing.T) {
	v, inos, resume := stalled(t, 2*maxOpenFiles)
	defer crash(v)
	defer resume()
	for _, ino := range inos {
		f := v.files.acquire(ino)
		if _, err := v.files.handle(ino, f, 1, false); err != nil {
			t.Fatal(err)
		}
		v.files.release(f)
	}
	if n := descriptors(t, v); n > maxOpenFiles {
		t.Errorf("%d files are open", n)
	}
}
