package store

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"testing"

	"pgregory.net/rapid"

	"appliance/nfs/proto"
	"appliance/raft/needs"
)

func delegate(t *testing.T, v *Volume) {
	t.Helper()
	_, lsn, err := v.Delegate(proto.SessionID{1}, 0)
	if err != nil {
		t.Fatal(err)
	}
	wait(t, v, lsn)
}

// execute makes changes of a client that has the volume for itself.
func execute(t *testing.T, v *Volume, rs ...*Record) (lsn uint64) {
	t.Helper()
	for len(rs) > 0 {
		done, last, err := v.Execute(rs)
		if err != nil {
			t.Fatal(err)
		}
		rs, lsn = rs[done:], max(lsn, last)
	}
	return lsn
}

// Data that is written later is there for everybody who looks, and after a crash.
func TestPostponedDataAgainstModel(t *testing.T) {
	const size = 12 * sumBlock
	for seed := range uint64(4) {
		r, dir := rand.New(rand.NewPCG(seed, 0)), t.TempDir()
		v := open(t, dir, Options{})
		ino, model, postponed := create(t, v, "f"), make([]byte, size), 0
		put(t, v, ino, 0, model)
		delegate(t, v)
		var lent []*Record // whose memory gets other data as soon as the volume allows it
		for range 300 {
			written := v.Written()
			for ; len(lent) > 0 && lent[0].LSN <= written; lent = lent[1:] {
				clear(lent[0].Data)
			}
			off := r.IntN(size)
			switch r.IntN(12) {
			case 0:
				if err := v.Checkpoint(); err != nil {
					t.Fatal(err)
				}
			case 1:
				wait(t, v, execute(t, v, &Record{Op: OpSetAttr, Ino: ino, Set: toSize(uint64(off))}))
				execute(t, v, &Record{Op: OpSetAttr, Ino: ino, Set: toSize(size)})
				clear(model[off:])
			case 2:
				if err := v.Sync(); err != nil {
					t.Fatal(err)
				}
				crash(v)
				v = open(t, dir, Options{})
				delegate(t, v)
			case 3:
				if err := v.Undelegate(); err != nil || len(v.files.behind) > 0 {
					t.Fatal("the data of another client's changes is missing", err)
				}
				delegate(t, v)
			case 4:
				if got := content(t, v, ino); !bytes.Equal(got, model) {
					t.Fatalf("seed %d: wrong data", seed)
				}
			default:
				var rs []*Record
				for range 1 + r.IntN(3) {
					off := r.IntN(size)
					p := bytes.Repeat([]byte{byte(r.Uint32())}, min(size-off, 1+r.IntN(3*sumBlock)))
					copy(model[off:], p)
					rs = append(rs, &Record{Op: OpWrite, Ino: ino, Off: uint64(off), Data: p})
				}
				execute(t, v, rs...)
				if lent = append(lent, rs...); r.IntN(3) == 0 {
					wait(t, v, rs[0].LSN)
				}
				v.files.mu.Lock()
				postponed += len(v.files.behind)
				v.files.mu.Unlock()
			}
		}
		if got := content(t, v, ino); !bytes.Equal(got, model) {
			t.Fatalf("seed %d: wrong data at the end", seed)
		}
		if postponed == 0 {
			t.Error("nothing was written later")
		}
		v.Close()
	}
}

// Coalesced writes have the effect of the single ones, and the LSN of the last.
func TestCoalesceKeepsTheEffect(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var ws []laterWrite
		var want, got []byte
		end := 0
		for i := range rapid.IntRange(1, 12).Draw(t, "writes") {
			off := max(0, end+rapid.SampledFrom([]int{0, 0, 1, -1, -500, -100 << 10}).Draw(t, "distance"))
			data := bytes.Repeat([]byte{byte(i + 1)}, rapid.SampledFrom([]int{1, 500, sumBlock, 100 << 10}).Draw(t, "bytes"))
			ws = append(ws, laterWrite{dataWrite: dataWrite{uint64(i), uint64(len(want)), uint64(off), data, sumPieces(data)}})
			want, end = written(want, off, data), off+len(data)
		}
		for rest := ws; len(rest) > 0; {
			var w dataWrite
			w, rest = coalesce(rest)
			if w.old != uint64(len(got)) || w.lsn != uint64(len(ws)-len(rest)-1) || len(w.data) > smallLater {
				t.Fatalf("%d bytes with LSN %d for a file of %d bytes; it has %d, and %d writes are left", len(w.data), w.lsn, w.old, len(got), len(rest))
			}
			if w.pieces != nil && !slices.Equal(w.pieces, sumPieces(w.data)) {
				t.Fatal("it has the checksums of other data")
			}
			got = written(got, int(w.off), w.data)
		}
		if !bytes.Equal(got, want) {
			t.Fatal("the file has other data")
		}
	})
}

// writeCalls returns how often something calls write(2) and its relatives, if it does so without other goroutines.
func writeCalls(t *testing.T, do func()) int {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	count := func() (n int) {
		raw, err := os.ReadFile("/proc/thread-self/io")
		if err == nil {
			_, after, _ := bytes.Cut(raw, []byte("syscw:"))
			_, err = fmt.Sscan(string(after), &n)
		}
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	before := count()
	do()
	return count() - before
}

// A master that returns is not a complete copy before it has replayed its log, so that must not take as long as the writes did.
func TestSmallWritesAreCoalesced(t *testing.T) {
	const writes = 4000
	dir := t.TempDir()
	v, copied := idle(open(t, dir, Options{})), idle(open(t, t.TempDir(), Options{}))
	defer copied.Close()
	for i := range maxLater / smallLater * 2 { // others have filled the memory for postponed data before
		execute(t, v, &Record{Op: OpWrite, Ino: create(t, v, fmt.Sprint(i)), Data: make([]byte, smallLater*3/4)})
	}
	if err := ship(v, copied); err != nil {
		t.Fatal(err)
	}
	copied.catchUp(copied.files.behind) // as it does in the background
	ino := create(t, v, "f")
	var want []byte
	for i := range writes {
		record := bytes.Repeat([]byte{byte(i)}, 500)
		execute(t, v, &Record{Op: OpWrite, Ino: ino, Off: uint64(len(want)), Data: record})
		want = append(want, record...)
	}
	check := func(name string, calls int, v *Volume) {
		if same := bytes.Equal(content(t, v, ino), want); !same || calls > writes/10 {
			t.Errorf("%s: %d calls for %d writes; the same data: %v", name, calls, writes, same)
		}
	}
	check("copy", writeCalls(t, func() {
		if err := ship(v, copied); err != nil {
			t.Fatal(err)
		}
	}), copied)
	crash(v)
	calls := writeCalls(t, func() { v = open(t, dir, Options{}) })
	defer v.Close()
	check("replay", calls, v)
}

// After a crash, blocks that had a checksum contain their first changes if these are in the log, and nothing else.
func TestPostponedDataIsNotInTheFileBeforeItsRecord(t *testing.T) {
	for durable := range 5 {
		dir := t.TempDir()
		v, ino, want := filled(t, dir)
		delegate(t, v)
		for i := range 4 {
			p := bytes.Repeat([]byte{byte('a' + i)}, 10)
			lsn := execute(t, v, &Record{Op: OpWrite, Ino: ino, Off: uint64(i*sumBlock + 7), Data: p})
			if i < durable {
				wait(t, v, lsn)
				copy(want[i*sumBlock+7:], p)
			}
		}
		crash(v)
		v = open(t, dir, Options{})
		if got := content(t, v, ino); !bytes.Equal(got, want) {
			t.Errorf("%d changes are durable: the file has others", durable)
		}
		v.Close()
	}
}

// The data of a removed file does not come back with what was to be written later, which needs no more memory then.
func TestRemovedFileHasNoPostponedData(t *testing.T) {
	v, ino, _ := filled(t, t.TempDir())
	defer v.Close()
	delegate(t, v)
	execute(t, v, &Record{Op: OpWrite, Ino: ino, Data: []byte("x")}, &Record{Op: OpRemove, Dir: Root, Name: "f"}, &Record{Op: OpFree, Ino: ino})
	if err := v.Sync(); err != nil {
		t.Fatal(err)
	}
	v.emptyTrash(t.Context())
	if err := v.files.settleEach(v.files.behind, true); err != nil || v.files.later != 0 {
		t.Errorf("%d bytes are left, %v", v.files.later, err)
	}
	if _, err := os.Stat(v.files.path(ino)); !errors.Is(err, os.ErrNotExist) {
		t.Error("the data file is there again:", err)
	}
}

// A client that writes faster than the disk has to wait.
func TestPostponedDataIsLimited(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	ino, data := create(t, v, "f"), make([]byte, 1<<20)
	for i := range uint64(40) {
		put(t, v, ino, i<<20, data)
	}
	if err := v.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	delegate(t, v)
	for i := range uint64(40) {
		execute(t, v, &Record{Op: OpWrite, Ino: ino, Off: i << 20, Data: data})
		v.files.mu.Lock()
		later := v.files.later
		v.files.mu.Unlock()
		if later >= maxLater {
			t.Fatalf("%d bytes wait", later)
		}
	}
}

// journal makes a file with two small writes, as SQLite does for each transaction, and syncs it.
func journal(t *testing.T, v *Volume) Ino {
	t.Helper()
	ino := create(t, v, "journal")
	wait(t, v, execute(t, v, &Record{Op: OpWrite, Ino: ino, Data: []byte("head")}, &Record{Op: OpWrite, Ino: ino, Off: 4, Data: []byte("page")}))
	v.FlushEarly()
	return ino
}

func removeJournal(t *testing.T, v *Volume, ino Ino) (lsn uint64) {
	t.Helper()
	return execute(t, v, &Record{Op: OpRemove, Dir: Root, Name: "journal"}, &Record{Op: OpFree, Ino: ino})
}

// idle makes a volume do nothing in the background.
func idle(v *Volume) *Volume {
	v.end()
	<-v.stopped
	return v
}

// A file that is removed soon never gets a data file, neither on the primary nor on a copy, nor in a replay.
func TestShortLivedFileIsOnlyInTheLog(t *testing.T) {
	v, copied := idle(open(t, t.TempDir(), Options{})), idle(open(t, t.TempDir(), Options{}))
	defer copied.Close()
	delegate(t, v)
	ino := journal(t, v)
	wait(t, v, removeJournal(t, v, ino))
	v.emptyTrash(t.Context())
	if err := ship(v, copied); err != nil {
		t.Fatal(err)
	}
	crash(v)
	replayed := idle(open(t, v.dir, Options{}))
	defer replayed.Close()
	for name, v := range map[string]*Volume{"primary": v, "copy": copied, "replay": replayed} {
		if _, err := os.Stat(filepath.Dir(v.files.path(ino))); !errors.Is(err, os.ErrNotExist) || v.files.later != 0 {
			t.Errorf("%s: the directory of the data file: %v; %d bytes are left", name, err, v.files.later)
		}
	}
}

// A small write that may wait for long does not keep the memory of its request, or of later ones.
func TestPostponedDataOfANewFileIsCopied(t *testing.T) {
	v := idle(open(t, t.TempDir(), Options{}))
	defer v.Close()
	delegate(t, v)
	ino, data := create(t, v, "f"), []byte("text")
	lsn := execute(t, v, &Record{Op: OpWrite, Ino: ino, Data: data})
	wait(t, v, lsn)
	if v.Written() < lsn || v.files.postponed() == 0 {
		t.Errorf("written up to %d of %d, %d bytes are postponed", v.Written(), lsn, v.files.postponed())
	}
	clear(data)
	if got := content(t, v, ino); string(got) != "text" {
		t.Errorf("the file has %q", got)
	}
}

// Postponed data has its disk space: half of the reserve is left when all is written.
func TestPostponedDataFitsOnTheDisk(t *testing.T) {
	const reserve = 4 << 20
	dir := needs.Disk(t, "16m")
	v, copied := idle(open(t, t.TempDir(), Options{})), idle(open(t, dir, Options{Reserve: reserve}))
	defer v.Close()
	defer copied.Close()
	var err error
	for i := 0; err == nil; i++ {
		put(t, v, create(t, v, fmt.Sprint(i)), 0, make([]byte, 100<<10))
		err = ship(v, copied)
	}
	copied.catchUp(copied.files.behind)
	if !errors.Is(err, syscall.ENOSPC) || copied.Err() != nil || Free(dir, reserve/4) == 0 {
		t.Errorf("refused with %v, stopped with %v, %d bytes are free", err, copied.Err(), Free(dir, 1))
	}
}

// A checkpoint drops the records of a file's data. So it needs that data if the removal is lost in a crash.
func TestRemovalThatIsNotDurableKeepsPostponedData(t *testing.T) {
	dir := t.TempDir()
	v := idle(open(t, dir, Options{}))
	delegate(t, v)
	ino := journal(t, v)
	f := v.files.acquire(ino)
	f.mu.Lock() // the checkpoint has its table, and waits for the file
	done := make(chan error)
	go func() { done <- v.Checkpoint() }()
	for !v.files.isClosing(f, 0) {
		runtime.Gosched()
	}
	removeJournal(t, v, ino)
	f.mu.Unlock()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	crash(v)
	v = open(t, dir, Options{})
	defer v.Close()
	if got := content(t, v, ino); string(got) != "headpage" {
		t.Errorf("the file has %q", got)
	}
}

// The data file is cut to the size that the file had before the postponed writes, also if it is opened to verify a block.
func TestStaleDataDoesNotReappearBetweenPostponedWrites(t *testing.T) {
	dir := t.TempDir()
	v, ino, want := filled(t, dir)
	beyond := len(want) + 2*sumBlock
	if _, err := v.Write(ino, uint64(beyond), []byte("never logged"), false, Origin{}); err != nil {
		t.Fatal(err)
	}
	crash(v)
	v = idle(open(t, dir, Options{}))
	defer v.Close()
	delegate(t, v)
	for _, off := range []int{beyond + sumBlock, 1} {
		execute(t, v, &Record{Op: OpWrite, Ino: ino, Off: uint64(off), Data: []byte("x")})
		want = written(want, off, []byte("x"))
	}
	if got := content(t, v, ino); !bytes.Equal(got, want) {
		t.Errorf("the hole has %q", got[beyond:][:20])
	}
}

// Callers wait for space, instead of giving up or trying again at once, whoever finds that postponed data does not fit.
func TestFullDiskIsNamedForPostponedData(t *testing.T) {
	// postponed returns a primary and its copy with a postponed write, whose disks are full.
	postponed := func(t *testing.T) (v, copied *Volume, ino Ino) {
		v, copied = idle(open(t, t.TempDir(), Options{})), idle(open(t, t.TempDir(), Options{}))
		t.Cleanup(func() { crash(v); crash(copied) })
		delegate(t, v)
		ino = journal(t, v)
		err := ship(v, copied)
		for _, path := range []string{v.files.path(ino), copied.files.path(ino)} {
			err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.Symlink("/dev/full", path))
		}
		if err != nil {
			t.Fatal(err)
		}
		return v, copied, ino
	}
	t.Run("second user", func(t *testing.T) {
		v, _, ino := postponed(t)
		first := v.files.settleFile(ino, true) // before its caller stops the volume
		if _, _, _, err := v.Read(ino, 0, make([]byte, 1)); first == nil || err == nil || !v.HasSpaceAgain() {
			t.Errorf("%v, then %v: the volume is not opened again", first, err)
		}
	})
	t.Run("copy", func(t *testing.T) {
		v, copied, _ := postponed(t)
		copied.catchUp(copied.files.behind)
		create(t, v, "next")
		if err := ship(v, copied); !errors.Is(err, syscall.ENOSPC) {
			t.Error(err)
		}
	})
	t.Run("replay", func(t *testing.T) {
		v, _, _ := postponed(t)
		crash(v)
		if _, err := Open(v.dir, Options{}); !errors.Is(err, syscall.ENOSPC) {
			t.Error(err)
		}
	})
}
