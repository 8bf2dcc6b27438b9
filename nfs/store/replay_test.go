package store

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/proto"
	seeded "appliance/raft/replay"
)

// Applying random records, most of them valid, is deterministic: results, errors and snapshots are
// always the same.
func TestTableReplaysExactly(t *testing.T) {
	seeded.Exactly(t, func(r *rand.Rand, say seeded.Say) {
		table := NewTable(0o755, 0, 0, 1)
		for i := range 600 {
			rec := someRecord(r, table)
			rec.LSN, rec.Time = table.LSN()+1, int64(i)
			say(fmt.Sprint(rec.Op, " ", table.Apply(rec)))
			if i%20 > 0 {
				continue
			}
			saved := table.Encode()
			say(fmt.Sprintf("%x", sha256.Sum256(saved)))
			again, err := DecodeTable(saved)
			if err != nil || !bytes.Equal(again.Encode(), saved) {
				t.Fatalf("encoding, decoding and encoding again changes the table: %v", err)
			}
			if r.IntN(3) == 0 {
				table = again
			}
		}
	})
}

func someRecord(r *rand.Rand, t *Table) *Record {
	name := func() string { return fmt.Sprint("n", r.IntN(12)) }
	rec := &Record{Dir: Root, Dir2: Root, Name: name(), Name2: name(), Kind: proto.Reg, Ino: Ino(1 + r.IntN(40)), Client: name(),
		Op: seeded.One(r, OpCreate, OpCreate, OpRemove, OpRename, OpLink, OpSetAttr, OpWrite, OpFree, OpClient, OpClientGone, OpForget)}
	rec.Origin = Origin{Session: proto.SessionID{byte(r.IntN(4))}, Slot: uint32(r.IntN(3)), Seq: uint32(r.IntN(4)), Index: uint32(r.IntN(4))}
	n := t.inodes[rec.Ino]
	switch {
	case rec.Op == OpCreate && r.IntN(4) > 0:
		rec.Ino = t.nextIno
	case rec.Op == OpRename && rec.Name == rec.Name2, // never logged
		rec.Op == OpFree && (n == nil || n.Nlink > 0):
		rec.Op = OpClient
	case rec.Op == OpSetAttr:
		rec.Set = proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: uint64(r.IntN(100))}
	case rec.Op == OpWrite:
		rec.Off, rec.Data = uint64(r.IntN(100)), []byte(name())
	}
	return rec
}

// A segment that gets the disk space of an old one still has its records, at the same places if all have the same
// size. None of them comes back after a crash, nor is a new one lost.
func TestOldRecordsDoNotComeBack(t *testing.T) {
	dir, reused := t.TempDir(), 0
	o := Options{Checkpoint: 64 << 10}
	v := open(t, dir, o)
	ino, want := create(t, v, "f"), make([]byte, 8*sumBlock)
	put(t, v, ino, 0, want)
	r := rand.New(rand.NewPCG(1, 2))
	for round := range 60 {
		for range r.IntN(30) {
			off, p := r.IntN(8)*sumBlock, bytes.Repeat([]byte{byte(r.Uint32())}, sumBlock)
			copy(want[off:], p)
			if _, err := v.Write(ino, uint64(off), p, false, Origin{}); err != nil {
				t.Fatal(err)
			}
		}
		if err := v.Sync(); err != nil {
			t.Fatal(err)
		}
		if r.IntN(3) == 0 {
			if err := v.Checkpoint(); err != nil {
				t.Fatal(err)
			}
		}
		if old, err := filepath.Glob(filepath.Join(dir, spareName)); err == nil {
			reused += len(old)
		}
		if r.IntN(4) == 0 {
			last := v.Position()
			crash(v)
			v = open(t, dir, o)
			if got := v.Position(); got != last {
				t.Fatalf("round %d: the log ends at %v, not %v", round, got, last)
			}
		}
		if got := content(t, v, ino); !bytes.Equal(got, want) {
			t.Fatalf("round %d: wrong data", round)
		}
	}
	v.Close()
	if reused == 0 {
		t.Error("no segment was kept")
	}
}

// After a power cut an old record may be in the place of a new one, between others. The log ends there.
func TestOldRecordBetweenNewOnes(t *testing.T) {
	dir := t.TempDir()
	v := open(t, dir, Options{Checkpoint: 64 << 10})
	v.end() // no other checkpoints than these
	<-v.stopped
	ino := create(t, v, "f")
	write := func(n int) {
		for i := range n {
			put(t, v, ino, uint64(i*sumBlock), bytes.Repeat([]byte{byte(n)}, sumBlock))
		}
	}
	var old []byte
	for range 3 {
		write(20)
		old, _ = os.ReadFile(filepath.Join(dir, spareName)) // none at first
		if err := v.Checkpoint(); err != nil {
			t.Fatal(err)
		}
	}
	before := v.Position().LSN
	write(10)
	crash(v)
	segs, err := segments(dir)
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(segs[len(segs)-1].path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	size := int64(binary.BigEndian.Uint32(old)) + frameHead
	if _, err := f.WriteAt(old[4*size:5*size], 4*size); err != nil {
		t.Fatal(err)
	}
	f.Close()
	v = open(t, dir, Options{})
	defer v.Close()
	if got := v.Position().LSN; got != before+4 {
		t.Errorf("the log ends after %d new records, not 4", got-before)
	}
	if again, err := readFrame(bytes.NewReader(old[4*size:])); err != nil || len(again) == 0 {
		t.Fatal("the old record was not valid", err)
	}
}

// Damage of any byte is found, also in the last record. A log that ends with a record, before zeros or old records, has none.
func TestCheckLog(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	ino := create(t, v, "f")
	put(t, v, ino, 0, []byte("x"))
	segs, _ := segments(v.dir)
	size, _ := readSegment(segs[0], func(*Record) error { return nil })
	put(t, v, ino, 0, make([]byte, proto.MaxIO))
	put(t, v, ino, 0, make([]byte, proto.MaxIO))
	crash(v)
	log, err := os.ReadFile(segs[0].path)
	if err != nil || CheckLog(v.dir) != nil {
		t.Fatal(err, CheckLog(v.dir))
	}
	for at := range size + 1 {
		if flip(t, segs[0].path, at); CheckLog(v.dir) == nil {
			t.Errorf("damage at byte %d is not found", at)
		}
		flip(t, segs[0].path, at)
	}
	for _, rest := range [][]byte{nil, make([]byte, 100), log[:size]} {
		if err := os.WriteFile(segs[0].path, append(log[:size:size], rest...), 0o600); err != nil || CheckLog(v.dir) != nil {
			t.Fatalf("%d bytes after the end: %v, %v", len(rest), err, CheckLog(v.dir))
		}
		for at := range size {
			if flip(t, segs[0].path, at); CheckLog(v.dir) == nil {
				t.Errorf("%d bytes after the end: damage at byte %d is not found", len(rest), at)
			}
			flip(t, segs[0].path, at)
		}
	}
	clear(log[size:][:diskBlock])
	if err := os.WriteFile(segs[0].path, log, 0o600); err != nil || CheckLog(v.dir) == nil {
		t.Errorf("a lost block before the last record is not found: %v", err)
	}
}

// A volume does not open without records that were durable, however they got lost, until the operator accepts that.
func TestDamagedEndIsRefused(t *testing.T) {
	stops := map[string]func(*Volume){
		"crash":        func(v *Volume) { time.Sleep(2 * checkpointPoll); crash(v) },
		"hurried stop": func(v *Volume) { v.CloseWithin(0) },
	}
	for damage, do := range map[string]func(path string, log []byte) error{
		"flipped": func(p string, log []byte) error {
			return os.WriteFile(p, bytes.Replace(log, []byte("data"), []byte("Data"), 1), 0o600)
		},
		"zeroed":  func(p string, log []byte) error { return os.WriteFile(p, make([]byte, len(log)), 0o600) },
		"emptied": func(p string, _ []byte) error { return os.Truncate(p, 0) },
		"removed": func(p string, _ []byte) error { return os.Remove(p) },
	} {
		for how, stop := range stops {
			synctest.Test(t, func(t *testing.T) {
				v := open(t, t.TempDir(), Options{})
				put(t, v, create(t, v, "f"), 0, []byte("data"))
				stop(v)
				path, tail := segmentPath(v.dir, 1), filepath.Join(v.dir, tailName)
				log, _ := os.ReadFile(path)
				if err := do(path, log); err != nil {
					t.Fatal(err)
				}
				damaged, _ := os.ReadFile(path)
				again, err := Open(v.dir, Options{})
				if err == nil {
					again.Close()
					t.Fatalf("%s after a %s: it opens", damage, how)
				}
				if left, _ := os.ReadFile(path); !bytes.Equal(left, damaged) || !strings.Contains(err.Error(), "remove "+tail) {
					t.Errorf("%s after a %s: %d of %d bytes are left: %v", damage, how, len(left), len(damaged), err)
				}
				os.Remove(tail)
				open(t, v.dir, Options{}).Close()
			})
		}
	}
}

func TestDamagedTailIsIgnored(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	create(t, v, "f")
	for at := range int64(frameHead + lsnSize) {
		v.CloseWithin(0)
		flip(t, filepath.Join(v.dir, tailName), at)
		v = open(t, v.dir, Options{})
	}
	v.Close()
}
