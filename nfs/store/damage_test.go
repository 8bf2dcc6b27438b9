package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/proto"
	"appliance/raft/needs"
)

// blocksOf is Options.Others with one other copy.
func blocksOf(other *Volume) func(Ino, uint64) iter.Seq[Block] {
	return func(ino Ino, block uint64) iter.Seq[Block] {
		return func(yield func(Block) bool) {
			if b, err := other.Block(ino, block); err == nil {
				yield(b)
			}
		}
	}
}

// copyOf returns a new copy.
func copyOf(t *testing.T, v *Volume) *Volume {
	t.Helper()
	dir := t.TempDir()
	if err := v.Backup(Receiver{}, func(name string, _ int64, r io.Reader) error { return RestorePart(dir, name, r) }); err != nil {
		t.Fatal(err)
	}
	if err := FinishCopy(dir); err != nil {
		t.Fatal(err)
	}
	return open(t, dir, Options{})
}

func readBlock(v *Volume, ino Ino, block uint64) error {
	_, _, _, err := v.Read(ino, block*sumBlock, make([]byte, 1))
	return err
}

// A copy cannot refuse a change of a part of a damaged block. That must not give it a valid checksum.
func TestChangeOnACopyHidesNoDamage(t *testing.T) {
	for name, change := range map[string]func(*testing.T, *Volume, Ino){
		"write inside":       func(t *testing.T, v *Volume, ino Ino) { put(t, v, ino, sumBlock+2, []byte("x")) },
		"write to its start": func(t *testing.T, v *Volume, ino Ino) { put(t, v, ino, sumBlock-2, []byte("xxxx")) },
		"write from its end": func(t *testing.T, v *Volume, ino Ino) { put(t, v, ino, 2*sumBlock-2, []byte("xxxx")) },
		"truncate":           func(t *testing.T, v *Volume, ino Ino) { resize(t, v, ino, sumBlock+100) },
	} {
		t.Run(name, func(t *testing.T) {
			v, ino, _ := filled(t, t.TempDir())
			defer v.Close()
			y, behind := copyOf(t, v), copyOf(t, v)
			defer behind.Close()
			defer func() { y.Close() }()
			flip(t, y.files.path(ino), sumBlock+77)
			change(t, v, ino)
			if err := ship(v, y); err != nil {
				t.Fatal(err)
			}
			if len(y.Damaged()) != 1 {
				t.Error("the damage is not reported")
			}
			crash(y)
			y = open(t, y.dir, Options{Others: blocksOf(behind)})
			if err := errors.Join(y.Checkpoint(), readBlock(y, ino, 0)); err != nil {
				t.Fatal(err)
			}
			if err := readBlock(y, ino, 1); !errors.Is(err, syscall.EIO) {
				t.Fatal("damaged data is read:", err)
			}
			if y.Mend(readBlock(y, ino, 1)) {
				t.Fatal("repaired by a copy that lacks the change")
			}
			y.o.Others = blocksOf(v)
			put(t, v, create(t, v, "other"), 0, []byte("x"))
			if y.Mend(readBlock(y, ino, 1)) {
				t.Fatal("repaired by a copy that may have later changes")
			}
			if err := ship(v, y); err != nil {
				t.Fatal(err)
			}
			if d := y.Damaged(); len(d) > 0 || !bytes.Equal(content(t, y, ino), content(t, v, ino)) {
				t.Errorf("not repaired: %v", d)
			}
		})
	}
}

// Data files have only numbers, and after a scrub no app has had an error that names the file.
func TestDamageNamesTheFile(t *testing.T) {
	v, ino, _ := filled(t, t.TempDir())
	defer v.Close()
	flip(t, v.files.path(ino), 1)
	after := func(_ uint64, err error) func(name string) {
		return func(name string) {
			t.Helper()
			if d := v.Damaged(); err != nil || len(d) != 1 || !strings.Contains(d[0].Why, fmt.Sprintf(" %s (inode %d)", name, ino)) {
				t.Fatalf("%v; reported is %v, not %s", err, d, name)
			}
		}
	}
	mkdir := func(in Ino, name string) Ino {
		t.Helper()
		a, _, err := v.Create(in, name, Record{Kind: proto.Dir})
		if err != nil {
			t.Fatal(err)
		}
		return a.Ino
	}
	after(0, errors.Join(v.Pin(ino), v.Scrub(t.Context(), 0)))(`"/f"`)
	dir := mkdir(Root, "dir")
	after(v.Rename(Root, "f", dir, "two\nlines\xff", Origin{}))(`"/dir/two\nlines\xff"`)
	_, err := v.Rename(Root, "dir", Root, "moved", Origin{})
	create(t, v, "dir") // a file where the directory was
	after(0, err)(`"/moved/two\nlines\xff"`)

	long := strings.Repeat("x", 255)
	deep := mkdir(mkdir(Root, long), long)
	after(v.Link(ino, deep, "link", Origin{}))(`"/moved/two\nlines\xff"`)
	after(v.Remove(dir, "two\nlines\xff", Origin{}))(`"/` + long + "/" + long + `"`)
	after(v.Remove(deep, "link", Origin{}))("a removed file that is still open")
}

func TestDamagedChecksumIsMended(t *testing.T) {
	v, ino, data := filled(t, t.TempDir())
	defer v.Close()
	y, behind := copyOf(t, v), copyOf(t, v)
	defer y.Close()
	defer behind.Close()
	v.o.Others, y.o.Others = blocksOf(y), blocksOf(v)
	for _, damaged := range []*Volume{v, y} {
		flip(t, damaged.files.sumPath(ino), sumLen+1)
		flip(t, damaged.files.sumPath(ino), 3*sumLen)
		if err := damaged.Scrub(t.Context(), 0); err != nil || len(damaged.Damaged()) > 0 || !bytes.Equal(content(t, damaged, ino), data) {
			t.Fatal("not repaired:", err, damaged.Damaged())
		}
	}
	// A write that the disk has lost looks the same beside a copy which lacks it.
	put(t, v, ino, 0, []byte("changed"))
	if err := errors.Join(v.Checkpoint(), os.WriteFile(v.files.path(ino), data, 0o600)); err != nil {
		t.Fatal(err)
	}
	v.o.Others = blocksOf(behind)
	if err := readBlock(v, ino, 0); !isDamage(err) || v.Mend(err) {
		t.Error("old data has got a valid checksum")
	}
}

func TestDamageDoesNotEndABackup(t *testing.T) {
	v, ino, data := filled(t, t.TempDir())
	defer v.Close()
	good := copyOf(t, v)
	defer good.Close()
	flip(t, v.files.path(ino), sumBlock+77)
	flip(t, v.files.path(ino), 3*sumBlock+1)
	y := copyOf(t, v)
	defer y.Close()
	for block, damaged := range []bool{false, true, false, true} {
		if err := readBlock(y, ino, uint64(block)); errors.Is(err, syscall.EIO) != damaged {
			t.Errorf("block %d of the copy: %v", block, err)
		}
	}
	if len(v.Damaged()) != 1 || len(y.Damaged()) != 1 {
		t.Errorf("reported are %v and %v", v.Damaged(), y.Damaged())
	}
	v.o.Others = blocksOf(good)
	mended := copyOf(t, v)
	defer mended.Close()
	if !bytes.Equal(content(t, mended, ino), data) {
		t.Error("the backup has not repaired it first")
	}
}

func TestScrubContinuesAfterARestart(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	o := Options{Now: func() time.Time { return now }}
	v := open(t, dir, o)
	defer func() { v.Close() }()
	ino := create(t, v, "f")
	put(t, v, ino, 0, []byte("first piece"))
	put(t, v, ino, scrubPiece, []byte("second piece"))
	restart := func() {
		v.Close()
		v = open(t, dir, o)
	}
	scrub := func(when string, want int) {
		t.Helper()
		if err := v.Scrub(t.Context(), time.Hour); err != nil {
			t.Fatal(err)
		}
		restart()
		f := v.files.acquire(ino)
		defer v.files.release(f)
		if got := v.files.damagedBlocks(f); len(got) != want || len(v.Damaged()) != 1 {
			t.Errorf("%s: damaged are %v", when, got)
		}
	}
	restart()
	ended, end := context.WithCancel(t.Context())
	end()
	if err := v.Scrub(ended, time.Hour); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	restart()
	flip(t, v.files.path(ino), 1)
	flip(t, v.files.path(ino), scrubPiece+1)
	scrub("the rest", 1)
	scrub("before it is due", 1)
	now = now.Add(time.Hour)
	scrub("the next one", 2)
}

func TestScrubOfSmallFiles(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	const files = 200
	for i := range files {
		resize(t, v, create(t, v, fmt.Sprint(i)), 1)
	}
	if err := v.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), files*scrubPause/2)
	defer cancel()
	if err := v.Scrub(ctx, 0); err != nil {
		t.Error("it pauses for each file:", err)
	}
	v.files.mu.Lock()
	defer v.files.mu.Unlock()
	if n := len(v.files.byNo); n > 1 {
		t.Errorf("%d files stay in memory", n)
	}
}

func TestUnreadableBlocksStopNoScrub(t *testing.T) {
	v, ino, data := filled(t, t.TempDir())
	defer v.Close()
	later := create(t, v, "later")
	put(t, v, later, 0, data)
	if err := v.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	good := copyOf(t, v)
	defer good.Close()
	flip(t, v.files.path(later), 1)
	unreadable, err := os.Open("/proc/self/mem") // EIO, since nothing is mapped at its beginning
	if err != nil {
		t.Fatal(err)
	}
	defer unreadable.Close()
	f := v.files.acquire(ino)
	defer v.files.release(f)
	disk, err := v.files.handle(ino, f, uint64(len(data)), false)
	if err != nil {
		t.Fatal(err)
	}
	f.f = unreadable
	if err := v.Scrub(t.Context(), 0); err != nil || len(v.Damaged()) != 2 {
		t.Fatalf("%v, reported are %v", err, v.Damaged())
	}
	y := copyOf(t, v)
	defer y.Close()
	if _, err := v.Block(ino, 0); err == nil || v.Err() != nil || !isDamage(readBlock(y, ino, 0)) {
		t.Fatalf("the block: %v, the volume: %v, the copy: %v", err, v.Err(), readBlock(y, ino, 0))
	}
	v.o.Others = func(ino Ino, block uint64) iter.Seq[Block] {
		f.f = disk // which replaces a sector when it is written
		return blocksOf(good)(ino, block)
	}
	flip(t, v.files.path(ino), 1)
	if d := v.Damaged(); len(d) > 0 || !bytes.Equal(content(t, v, ino), data) {
		t.Errorf("not repaired: %v", d)
	}
}

// ext4 has errors of its own for that, not EIO.
func TestDestroyedInodeStopsNoScrub(t *testing.T) {
	for _, kind := range []string{"data", "sums"} {
		disk := needs.NewPoweredDisk(t, 64<<20)
		v, ino, data := filled(t, disk.Dir+"/v")
		later := create(t, v, "later")
		put(t, v, later, 0, data)
		if err := v.Close(); err != nil {
			t.Fatal(err)
		}
		path := map[string]string{"data": v.files.path(ino), "sums": v.files.sumPath(ino)}[kind]
		disk.ClearInode(strings.TrimPrefix(path, disk.Dir))
		if _, err := os.Stat(path); err == nil || errors.Is(err, syscall.EIO) {
			t.Fatalf("%s: %v", path, err)
		}
		flip(t, v.files.path(later), 1)
		v = open(t, disk.Dir+"/v", Options{})
		if err := v.Scrub(t.Context(), 0); err != nil || len(v.Damaged()) != 2 || v.Err() != nil {
			t.Errorf("without its %s: %v, reported are %v", kind, err, v.Damaged())
		}
		v.Close()
	}
}

// Otherwise nobody would notice before the table is needed.
func TestScrubReplacesADamagedSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		v, ino, data := filled(t, dir)
		flip(t, dir+"/"+snapshotName, 20)
		if err := v.Scrub(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		crash(v)
		v = open(t, dir, Options{})
		defer v.Close()
		if !bytes.Equal(content(t, v, ino), data) {
			t.Error("the data differs")
		}
	})
}

// If the file system cannot read where the blocks of a file are, lseek(2) fails, too.
func TestUnknownHolesStopNoScrub(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	ino := create(t, v, "f")
	put(t, v, ino, runUnit, []byte("data"))
	if err := v.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	unreadable, err := os.Open("/proc/self/mem") // it refuses SEEK_DATA
	if err != nil {
		t.Fatal(err)
	}
	f := v.files.acquire(ino)
	defer v.files.release(f)
	defer f.f.Close()
	f.f = unreadable
	if err := v.Scrub(t.Context(), 0); err != nil || len(v.Damaged()) != 1 {
		t.Fatalf("%v, reported are %v", err, v.Damaged())
	}
	y := copyOf(t, v)
	defer y.Close()
	if err := readBlock(y, ino, runUnit/sumBlock); !isDamage(err) || v.Err() != nil {
		t.Errorf("the copy: %v, the volume: %v", err, v.Err())
	}
}

// Blocks that nobody has do not keep later ones from being repaired.
func TestRepairsGoOnWhileOthersAnswer(t *testing.T) {
	v, ino, _ := filled(t, t.TempDir())
	defer v.Close()
	const last = 2 * maxDamageOfFile
	put(t, v, ino, 0, bytes.Repeat([]byte{1}, (last+1)*sumBlock))
	if err := v.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	good := copyOf(t, v)
	defer good.Close()
	for block := range int64(last) {
		flip(t, v.files.path(ino), block*sumBlock)
		flip(t, good.files.path(ino), block*sumBlock)
	}
	flip(t, v.files.path(ino), last*sumBlock)
	v.o.Others = blocksOf(good)
	y := copyOf(t, v)
	defer y.Close()
	if err := readBlock(y, ino, last); err != nil {
		t.Error(err)
	}
}

// A lost data file is repaired without a line in the log for each block, and without the advice to give up its checksums.
func TestLogOfALostDataFile(t *testing.T) {
	dir, data := t.TempDir(), bytes.Repeat([]byte("x"), 4*maxDamageLines*sumBlock)
	v := open(t, dir, Options{})
	ino := create(t, v, "f")
	put(t, v, ino, 0, data)
	other := copyOf(t, v)
	defer other.Close()
	if err := errors.Join(v.Close(), os.Remove(v.files.path(ino))); err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	now := time.Now()
	v = open(t, dir, Options{Others: blocksOf(other), Log: slog.New(slog.NewTextHandler(&log, nil)), Now: func() time.Time { return now }})
	defer v.Close()
	if err := v.Scrub(t.Context(), 0); err != nil || !bytes.Equal(content(t, v, ino), data) {
		t.Fatal("it is not repaired", err)
	}
	if got := log.String(); strings.Count(got, "\n") != maxDamageLines || strings.Contains(got, v.files.sumPath(ino)) {
		t.Errorf("the log:\n%s", got)
	}
}
