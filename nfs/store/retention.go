package store

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// The volume itself needs no log before its last checkpoint. Others may: those who read it have a Hold, and a copy that is
// away for a while can continue with it, instead of being made again.

// Retention is for how long the log is kept for a copy that lacks it. A machine can be restarted in that time.
const Retention = 30 * time.Minute

// A Hold keeps a part of the log that checkpoints would delete.
type Hold struct {
	in    *holds
	after uint64
}

// holds are those of a volume. The zero value has none.
type holds struct {
	mu  sync.Mutex
	all map[*Hold]bool
}

func (l *holds) add(after uint64) *Hold {
	h := &Hold{l, after}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.all == nil {
		l.all = map[*Hold]bool{}
	}
	l.all[h] = true
	return h
}

// first returns the LSN after which the log is kept.
func (l *holds) first() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := uint64(math.MaxUint64)
	for h := range l.all {
		out = min(out, h.after)
	}
	return out
}

// end releases all.
func (l *holds) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.all)
}

// Release lets the volume delete the log, also before its next checkpoint. It may be called again.
func (h *Hold) Release() {
	h.in.mu.Lock()
	defer h.in.mu.Unlock()
	delete(h.in.all, h)
}

// Advance lets the volume delete the log up to an LSN, which the caller must have finished reading.
func (h *Hold) Advance(lsn uint64) {
	h.in.mu.Lock()
	defer h.in.mu.Unlock()
	h.after = max(h.after, lsn)
}

// Held reports whether the log is still there. It was deleted if it would have filled the disk.
func (h *Hold) Held() bool {
	h.in.mu.Lock()
	defer h.in.mu.Unlock()
	return h.in.all[h]
}

// Hold keeps the log after an LSN. It returns nil if a part of that is deleted already, or known to be damaged.
func (v *Volume) Hold(lsn uint64) *Hold {
	h := v.holds.add(lsn)
	segs, err := segments(v.dir)
	if segs = after(segs, lsn); err != nil || len(segs) == 0 || segs[0].first > lsn+1 || segs[0].first <= v.badSegment.Load() {
		h.Release()
		return nil
	}
	return h
}

// oldLog is the log before the last checkpoint.
type oldLog struct {
	mu   sync.Mutex // held while segments are dropped; locked before the volume's
	last uint64     // LSN; 0: all of it has been dropped
}

// endAt is called when a checkpoint is durable.
func (l *oldLog) endAt(last uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last = last
}

// dropOldLog deletes as much of the old log as nobody needs any more.
func (v *Volume) dropOldLog() error {
	v.old.mu.Lock()
	defer v.old.mu.Unlock()
	if v.old.last == 0 {
		return nil
	}
	segs, err := segments(v.dir)
	if err != nil {
		return err
	}
	last := v.held(segs, v.old.last)
	for _, acked := range v.wal.acked() {
		if acked < last && v.worthKeeping(segs, acked) {
			last = acked
		}
	}
	if err = v.dropSegments(segs, last); err != nil || last == v.old.last { // after an error the next checkpoint tries again
		v.old.last = 0
	}
	return err
}

// held returns the LSN after which the log is held, or last if that is less. It ends all holds if their part of the log is
// larger than the free space.
func (v *Volume) held(segs []segment, last uint64) uint64 {
	held := v.holds.first()
	if held >= last {
		return last
	}
	v.mu.Lock()
	free, _ := v.space.usable(v.space.reserve)
	v.mu.Unlock()
	if diskSize(after(segs, held)) > free {
		v.holds.end()
		return last
	}
	return held
}

// worthKeeping reports whether the log after an LSN is complete and recent, and its closed segments are smaller than a new
// copy, and a small part of the free space.
func (v *Volume) worthKeeping(segs []segment, lsn uint64) bool {
	if segs = after(segs, lsn); len(segs) == 0 || segs[0].first > lsn+1 {
		return false
	}
	if oldest, err := os.Stat(segs[0].path); err != nil || v.o.Now().Sub(oldest.ModTime()) > Retention {
		return false
	}
	v.mu.RLock()
	used := v.used()
	v.mu.RUnlock()
	size := diskSize(segs[:len(segs)-1])
	return float64(size) < used && v.hasRoomFor(int64(size))
}

// after returns the segments that may have records after an LSN.
func after(segs []segment, lsn uint64) []segment {
	return slices.DeleteFunc(slices.Clone(segs), func(s segment) bool { return s.last <= lsn })
}

// diskSize returns the bytes of the files.
func diskSize(segs []segment) (size uint64) {
	for _, s := range segs {
		if st, err := os.Stat(s.path); err == nil {
			size += uint64(st.Size())
		}
	}
	return size
}

// dropSegments deletes log segments without records after last. It keeps the disk space of one if the volume is
// written so much that the next one will need it.
func (v *Volume) dropSegments(segs []segment, last uint64) error {
	spare := filepath.Join(v.dir, spareName)
	for _, s := range segs {
		if s.last > last {
			continue
		}
		used, _ := v.wal.length(s)
		st, err := os.Stat(s.path)
		switch {
		case err != nil:
		case used >= v.o.Checkpoint && used <= v.wal.limit+v.o.Checkpoint && v.hasRoomFor(st.Size()):
			err = os.Rename(s.path, spare)
		default:
			if err = os.Remove(spare); err == nil || errors.Is(err, os.ErrNotExist) {
				err = os.Remove(s.path)
			}
		}
		if err != nil {
			return err
		}
		v.wal.dropped(s)
	}
	return nil
}
