package store

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"testing"

	"appliance/nfs/proto"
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
	v.emptyTrash()
	if err := v.files.settleAll(true); err != nil || v.files.later != 0 {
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
