package store

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A backup has the state of one moment, although files are written, cut, removed and created while it
// reads them, and checkpoints would drop the log.
func TestBackupWhileInUse(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	var inos []Ino
	for i := range 6 {
		inos = append(inos, create(t, v, fmt.Sprint("f", i)))
		put(t, v, inos[i], 0, bytes.Repeat([]byte{byte('a' + i)}, 3*sumBlock+100))
	}
	put(t, v, inos[0], 40*sumBlock, []byte("after a hole"))
	if _, err := v.AddClient("node"); err != nil {
		t.Fatal(err)
	}
	step := 0
	change := func() {
		step++
		put(t, v, inos[0], uint64(step*1000), fmt.Appendf(nil, "step %d", step))
		put(t, v, inos[5], 0, fmt.Appendf(nil, "step %d", step))
		switch step {
		case 2:
			resize(t, v, inos[4], 10)
		case 3:
			resize(t, v, inos[4], 2*sumBlock)
			unlink(t, v, "f3")
		case 4:
			put(t, v, create(t, v, "new"), 5, []byte("late"))
		}
		if err := v.Checkpoint(); err != nil {
			t.Fatal(err)
		}
	}
	dir := filepath.Join(t.TempDir(), "copy")
	err := v.Backup(Receiver{}, func(name string, size int64, r io.Reader) error {
		if strings.HasPrefix(name, "wal-") {
			if segs, err := segments(v.dir); err != nil || len(segs) < 3 {
				t.Errorf("the log was not kept: %v %v", segs, err)
			}
			return restorePart(dir, name, size, r)
		}
		change()
		half := new(bytes.Buffer)
		if _, err := io.CopyN(half, r, size/2); err != nil {
			return err
		}
		change()
		return restorePart(dir, name, size, io.MultiReader(half, r))
	})
	if err != nil || step < 8 {
		t.Fatalf("%v after %d steps", err, step)
	}
	if err := FinishRestore(dir); err != nil {
		t.Fatal(err)
	}
	copied := open(t, dir, Options{})
	defer copied.Close()
	names := 0
	entries, _, err := v.Readdir(Root, 0, 100)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		a, _, err := copied.Lookup(Root, e.Name)
		if err != nil || !bytes.Equal(content(t, copied, a.Ino), content(t, v, e.Ino)) {
			t.Errorf("%s differs: %v", e.Name, err)
		}
		names++
	}
	if got, _, err := copied.Readdir(Root, 0, 100); err != nil || len(got) != names || names != 6 {
		t.Errorf("%d of %d names, %v", len(got), names, err)
	}
	if c := copied.Clients(); len(c) > 0 {
		t.Errorf("the copy waits for clients of the original: %v", c)
	}
	change()
	if segs, err := segments(v.dir); err != nil || len(segs) > 1 {
		t.Errorf("the log is kept for ever: %v %v", segs, err)
	}
}

func TestFailedBackupKeepsNoLog(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	stop := errors.New("the disk is full")
	if err := v.Backup(Receiver{}, func(string, int64, io.Reader) error { return stop }); err != stop {
		t.Error(err)
	}
	if from := v.holds.first(); from != math.MaxUint64 {
		t.Errorf("the log after %d is kept", from)
	}
}

func TestBackupWithUnknownFiles(t *testing.T) {
	for _, name := range []string{"data/x", "data/2+", "data/2+1", "data/2+-4096", "data/2+8796093022208", "data/2+4096/../x", "data/../../x", "wal-1/../../x", "/etc/passwd", "volume.json"} {
		if err := RestorePart(t.TempDir(), name, strings.NewReader("x")); err == nil {
			t.Errorf("%s was written", name)
		}
	}
}

func restorePart(dir, name string, size int64, r io.Reader) error {
	counted := &io.LimitedReader{R: r, N: size + 1}
	if err := RestorePart(dir, name, counted); err != nil {
		return err
	}
	if counted.N != 1 {
		return fmt.Errorf("%s has %d bytes, not %d", name, size+1-counted.N, size)
	}
	return nil
}

func unlink(t testing.TB, v *Volume, name string) {
	t.Helper()
	lsn, err := v.Remove(Root, name, Origin{})
	if err != nil {
		t.Fatal(err)
	}
	wait(t, v, lsn)
}

// With the epoch of the original, primaries of different terms would use the same one, and each would think that it had
// led before.
func TestRestoredVolumeBeginsWithItsOwnEpochs(t *testing.T) {
	v, dir := open(t, t.TempDir(), Options{}), filepath.Join(t.TempDir(), "copy")
	defer v.Close()
	if _, err := v.Lead(copied(true), 40<<16); err != nil {
		t.Fatal(err)
	}
	create(t, v, "old")
	if err := v.Backup(Receiver{}, func(name string, size int64, r io.Reader) error { return restorePart(dir, name, size, r) }); err != nil {
		t.Fatal(err)
	}
	if err := FinishRestore(dir); err != nil {
		t.Fatal(err)
	}
	for term := uint64(1); term < 3; term++ {
		restored := open(t, dir, Options{})
		again, err := restored.Lead(copied(true), term<<16)
		create(t, restored, strings.Repeat("x", int(term)))
		if _, _, old := restored.Lookup(Root, "old"); again || err != nil || old != nil || restored.Position().Epoch != term<<16 {
			t.Errorf("in term %d: again %v, at %+v, %v, %v", term, again, restored.Position(), err, old)
		}
		restored.Close()
	}
}

// withHoles returns up to 40 blocks, of which about half are zeros. The last one may be short.
func withHoles(rng *rand.Rand) (data []byte) {
	for range 1 + rng.IntN(40) {
		data = append(data, bytes.Repeat([]byte{byte(rng.IntN(2) * rng.IntN(256))}, sumBlock)...)
	}
	return data[:len(data)-rng.IntN(2)*rng.IntN(sumBlock)]
}

// Nothing is left of an earlier attempt, neither data nor checksums, whether that was longer or shorter.
func TestNewDataOverAnEarlierAttempt(t *testing.T) {
	rng, dir := rand.New(rand.NewPCG(1, 2)), t.TempDir()
	for round := range 200 {
		ino, data := Ino(round/4), withHoles(rng)
		d, err := CreateData(dir, ino)
		if err != nil {
			t.Fatal(err)
		}
		for piece := range slices.Chunk(data, (1+rng.IntN(8))*sumBlock) {
			err = errors.Join(err, d.Put(piece, false))
		}
		if err := errors.Join(err, d.Close()); err != nil {
			t.Fatal(err)
		}
		var sums []byte
		for block := range slices.Chunk(data, sumBlock) {
			sums = binary.BigEndian.AppendUint32(sums, sumOf(append(block, zeroBlock[len(block):]...)))
		}
		for path, want := range map[string][]byte{newFiles(dir).path(ino): data, newFiles(dir).sumPath(ino): sums} {
			if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("round %d: %s differs, with %d of %d bytes: %v", round, path, len(got), len(want), err)
			}
		}
	}
}

func TestRestoredZerosTakeNoSpace(t *testing.T) {
	dir, data := t.TempDir(), make([]byte, 4<<20)
	data[0], data[3<<19], data[len(data)-1] = 1, 2, 3
	if err := RestorePart(dir, dataName(7, 0), bytes.NewReader(data)); err != nil {
		t.Fatal(err)
	}
	var st syscall.Stat_t
	if err := syscall.Stat(newFiles(dir).path(7), &st); err != nil || st.Blocks*512 > 1<<19 {
		t.Errorf("three blocks take %d bytes: %v", st.Blocks*512, err)
	}
}

func BenchmarkRestoreLargeFile(b *testing.B) {
	data := bytes.Repeat([]byte{1}, 128<<20)
	b.SetBytes(int64(len(data)))
	for b.Loop() {
		if err := RestorePart(b.TempDir(), dataName(7, 0), bytes.NewReader(data)); err != nil {
			b.Fatal(err)
		}
	}
}

// A backup fails if the log that it needs is damaged, and a later one works.
func TestBackupWithDamagedLog(t *testing.T) {
	for _, closed := range []bool{false, true} { // the segment
		synctest.Test(t, func(t *testing.T) {
			v := open(t, t.TempDir(), Options{})
			defer v.Close()
			ino := create(t, v, "f")
			put(t, v, ino, 0, make([]byte, 2*diskBlock))
			segs, _ := segments(v.dir)
			flip(t, segs[0].path, diskBlock)
			part := func(name string, _ int64, r io.Reader) error {
				put(t, v, ino, 0, []byte(name))
				if _, err := io.Copy(io.Discard, r); err != nil || !closed {
					return err
				}
				return v.Checkpoint()
			}
			if err := v.Backup(Receiver{}, part); err == nil || !strings.Contains(err.Error(), "damaged") {
				t.Errorf("closed segment %v: the first backup: %v", closed, err)
			}
			time.Sleep(2 * checkpointPoll)
			if err := v.Backup(Receiver{}, part); err != nil {
				t.Errorf("closed segment %v: the second backup: %v", closed, err)
			}
		})
	}
}

// Earlier records would double the size of what was written lately, and keep the data of deleted files.
func TestBackupHasOnlyTheLogSinceItsBeginning(t *testing.T) {
	for _, busy := range []bool{false, true} {
		v := open(t, t.TempDir(), Options{})
		defer v.Close()
		put(t, v, create(t, v, "deleted"), 0, []byte("secret"))
		unlink(t, v, "deleted")
		ino, dir := create(t, v, "f"), t.TempDir()
		err := v.Backup(Receiver{}, func(name string, size int64, r io.Reader) error {
			if busy && name == snapshotName {
				put(t, v, ino, 0, []byte("meanwhile"))
			}
			var got bytes.Buffer
			err := restorePart(dir, name, size, io.TeeReader(r, &got))
			if strings.Contains(got.String(), "secret") {
				t.Errorf("%s has the deleted file", name)
			}
			return err
		})
		if err := errors.Join(err, FinishRestore(dir)); err != nil {
			t.Fatal(err)
		}
		copied := open(t, dir, Options{})
		defer copied.Close()
		if got := content(t, copied, ino); !bytes.Equal(got, content(t, v, ino)) {
			t.Errorf("the file has %q", got)
		}
	}
}

// Holes come and go while a backup looks for them.
func TestBackupOfHolesWhileInUse(t *testing.T) {
	const size = 12 * runUnit
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		v, dir := open(t, t.TempDir(), Options{}), t.TempDir()
		ino := create(t, v, "f")
		change := func() {
			at := rng.Uint64N(size/runUnit)*runUnit + []uint64{0, 1, runUnit / 2, runUnit - 1}[rng.IntN(4)]
			var err error
			switch rng.IntN(8) {
			case 0:
				resize(t, v, ino, at)
			case 1:
				_, err = v.Deallocate(ino, at, runUnit)
			case 2:
				err = v.Checkpoint()
			default:
				put(t, v, ino, at, fmt.Append(nil, rng.IntN(1000)))
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		for range 8 {
			change()
		}
		dense := seed%4 == 0
		err := v.Backup(Receiver{Dense: dense}, func(name string, size int64, r io.Reader) error {
			if dense && strings.Contains(name, "+") {
				t.Errorf("an earlier release gets %s", name)
			}
			if !strings.HasPrefix(name, "wal-") {
				change()
				defer change()
			}
			return restorePart(dir, name, size, r)
		})
		if err := cmp.Or(err, FinishRestore(dir)); err != nil {
			t.Fatal(seed, err)
		}
		copied := open(t, dir, Options{})
		if !bytes.Equal(content(t, copied, ino), content(t, v, ino)) {
			t.Errorf("seed %d: the copy differs", seed)
		}
		if err := errors.Join(v.Close(), copied.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

// Any app can make such a file at once. Data that the disk has lost looks like a hole, too.
func TestHolesAreNotRead(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	ino := create(t, v, "f")
	const kept, flipped, lost = 5<<30 - 2, 1 << 40, 3 << 40
	for _, at := range []uint64{kept, flipped, lost} {
		put(t, v, ino, at, []byte("data"))
	}
	resize(t, v, ino, MaxFileSize)
	if err := errors.Join(v.Checkpoint(), os.Truncate(v.files.path(ino), lost-runUnit)); err != nil {
		t.Fatal(err)
	}
	flip(t, v.files.path(ino), flipped)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := v.Scrub(ctx, 0)
	f := v.files.acquire(ino)
	defer v.files.release(f)
	if got := v.files.damagedBlocks(f); err != nil || !slices.Equal(got, []uint64{flipped / sumBlock, lost / sumBlock}) {
		t.Fatalf("the scrub finds %v, %v", got, err)
	}

	dir, total := t.TempDir(), int64(0)
	err = v.Backup(Receiver{}, func(name string, size int64, r io.Reader) error {
		if total += size; total > 8*runUnit {
			return fmt.Errorf("%d bytes with %s", total, name)
		}
		return restorePart(dir, name, size, r)
	})
	if err := cmp.Or(err, FinishRestore(dir)); err != nil {
		t.Fatal(err)
	}
	copied, got := open(t, dir, Options{}), make([]byte, 6)
	defer copied.Close()
	for at, want := range map[uint64]string{kept - 1: "\x00data\x00", MaxFileSize - 6: "\x00\x00\x00\x00\x00\x00"} {
		if n, _, _, err := copied.Read(ino, at, got); err != nil || string(got[:n]) != want {
			t.Errorf("at %d: %q, %v", at, got[:n], err)
		}
	}
	for _, at := range []uint64{flipped, lost} {
		if err := readBlock(copied, ino, at/sumBlock); !isDamage(err) {
			t.Errorf("at %d: %v", at, err)
		}
	}
}

// A scrub may have stopped at the end of a file that has grown since.
func TestScrubLeavesOutHolesFromAnyPosition(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	ino := create(t, v, "f")
	resize(t, v, ino, MaxFileSize)
	v.scrub.Ino, v.scrub.Off = ino, 100
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := v.Scrub(ctx, 0); err != nil {
		t.Error(err)
	}
}
