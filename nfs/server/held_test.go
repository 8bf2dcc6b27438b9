package server

import (
	"testing"
	"time"
)

// A change may be in the log before its data is postponed. What the volume has said then does not free its record.
func TestRecordIsNotFreedByAnEarlierAnswer(t *testing.T) {
	var h heldRecords
	added := make(chan struct{})
	h.release(func() uint64 {
		go func() {
			defer close(added)
			h.release(func() uint64 { return 9 }, heldRecord{lsn: 10})
		}()
		select {
		case <-added:
		case <-time.After(50 * time.Millisecond): // it waits, as it should
		}
		return 10
	})
	if <-added; len(h.list) != 1 {
		t.Fatal("a record was freed whose data is not written")
	}
	if h.release(func() uint64 { return 10 }); len(h.list) != 0 {
		t.Error("a record is held whose data is written")
	}
}

func TestHeldRecordsAreLimited(t *testing.T) {
	var h heldRecords
	for lsn := range uint64(2 * maxHeld) {
		h.release(func() uint64 { return 0 }, heldRecord{lsn: lsn + 1})
	}
	if len(h.list) != maxHeld {
		t.Errorf("%d records are held, want %d", len(h.list), maxHeld)
	}
}
