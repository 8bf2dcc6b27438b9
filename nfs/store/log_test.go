package store

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/buffer"
	"appliance/nfs/proto"
)

// busyDisk is a segment during each of whose writes as much more arrives.
type busyDisk struct {
	syncFile
	w      *wal
	writes int
}

func (d *busyDisk) Writev([][]byte) error {
	time.Sleep(time.Millisecond)
	if d.writes++; d.writes < 100 {
		return d.w.append(&Record{Op: OpWrite, Data: make([]byte, early)})
	}
	return nil
}

// An fsync does not wait for the end of a large file that somebody else writes.
func TestSyncBesideLargeWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &busyDisk{}
		w, err := newWAL(t.TempDir(), 1, 1, func(path string) (_ syncFile, err error) {
			disk.syncFile, err = openSegment(path)
			return disk, err
		})
		if err != nil {
			t.Fatal(err)
		}
		defer w.close()
		disk.w = w
		if err := w.append(&Record{Op: OpWrite, Data: make([]byte, early)}); err != nil {
			t.Fatal(err)
		}
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(w.flushEarly)
		synctest.Wait()
		began := time.Now()
		if err := w.wait(1); err != nil || time.Since(began) > 2*time.Millisecond {
			t.Errorf("after %v, with writes of 1ms: %v", time.Since(began), err)
		}
	})
}

// A segment has its records in order, however they are written.
func TestSegment(t *testing.T) {
	t.Run("past the page cache", func(t *testing.T) { testSegment(t, true) })
	t.Run("through it", func(t *testing.T) { testSegment(t, false) })
}

func testSegment(t *testing.T, direct bool) {
	path := filepath.Join(t.TempDir(), "wal")
	f, err := openSegment(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if o := f.(*osFile); !direct {
		o.direct.Close()
		o.direct = nil
	}
	r := rand.New(rand.NewPCG(1, 2))
	var want []byte
	for i := range 100 {
		var batch [][]byte
		for range min(i%15, 1+r.IntN(3)) {
			b := bytes.Repeat([]byte{byte(1 + r.IntN(255))}, 1+r.IntN([]int{300, 5000, 100_000}[r.IntN(3)]))
			batch = append(batch, b)
			want = append(want, b...)
		}
		if i%15 == 0 { // around the end of the memory for one write
			b := make([]byte, buffer.MaxAligned*(1+i%2)-len(want)%diskBlock+i%4-1)
			rand.NewChaCha8([32]byte{byte(i)}).Read(b)
			batch, want = append(batch, b), append(want, b...)
		}
		if err := f.Writev(batch); err != nil {
			t.Fatal(err)
		}
		if r.IntN(3) > 0 {
			if err := f.Sync(); err != nil {
				t.Fatal(err)
			}
		}
		if i%10 < 9 {
			continue
		}
		if got, err := os.ReadFile(path); err != nil || !bytes.HasPrefix(got, want) || len(bytes.Trim(got[len(want):], "\x00")) > 0 {
			t.Fatalf("after %d batches the file has not their %d bytes and zeros: %v", i+1, len(want), err)
		}
	}
}

// A copy reads each piece by itself, so none may end inside a record.
func TestPiecesOfABatch(t *testing.T) {
	r, data := rand.New(rand.NewPCG(1, 2)), make([]byte, proto.MaxIO)
	for records := range 30 {
		w := &wal{}
		for range records {
			if err := w.append(&Record{Op: OpWrite, Data: data[:len(data)>>[]int{0, 1, 2, 8, 30}[r.IntN(5)]]}); err != nil {
				t.Fatal(err)
			}
		}
		next, room := uint64(0), 0 // room is what the piece before has left
		for parts := range (Batch{Frames: w.buf}).Pieces() {
			piece := bytes.Join(parts, nil)
			if first, _ := firstFrame(piece); len(first) <= room || len(piece) > frameHead+maxRecord {
				t.Fatalf("a piece of %d bytes begins with a record of %d; the one before had room for %d", len(piece), len(first), room)
			}
			for room = frameHead + maxRecord - len(piece); len(piece) > 0; next++ {
				frame, err := firstFrame(piece)
				if err != nil {
					t.Fatal(err)
				}
				if record, err := decodeRecord(frame[frameHead:]); err != nil || record.LSN != next {
					t.Fatalf("record %d is missing: %v", next, err)
				}
				piece = piece[len(frame):]
			}
		}
		if next != w.next {
			t.Fatalf("the pieces have %d of %d records", next, w.next)
		}
	}
}
