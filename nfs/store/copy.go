package store

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

// Position is a place in a volume's log: the last record before it. Equal positions have equal
// records before them, because no two primaries use the same epoch.
type Position struct{ LSN, Epoch uint64 }

// After reports whether a log that ends at p is of a later epoch than one that ends at o, or of the same and longer.
func (p Position) After(o Position) bool {
	return p.Epoch > o.Epoch || p.Epoch == o.Epoch && p.LSN > o.LSN
}

// Position returns the end of the log.
func (v *Volume) Position() Position {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return Position{v.t.lsn, v.t.epoch}
}

// Precedes reports whether a copy that ends at p lacks only records that this volume's log has after
// it: p is of the present epoch, or of the one before, or the log still has its record. For that it reads the disk, and
// an error means false.
func (v *Volume) Precedes(p Position) bool {
	v.mu.RLock()
	began, end := v.began, Position{v.t.lsn, v.wal.epoch}
	v.mu.RUnlock()
	if p.Epoch < began.Epoch {
		return p.LSN > 0 && p.LSN < began.LSN && v.logged(p)
	}
	return p.LSN <= end.LSN && (p.Epoch == end.Epoch && p.LSN >= began.LSN || p.Epoch == began.Epoch && p.LSN <= began.LSN)
}

// logged reports whether the record of a position can be read from the log.
func (v *Volume) logged(p Position) (found bool) {
	defer v.holds.add(p.LSN - 1).Release()
	err := v.ReadLog(p.LSN-1, p.LSN, func(frame []byte, _ uint64) error {
		r, err := decodeRecord(frame[frameHead:])
		found = err == nil && Position{r.LSN, r.Epoch} == p
		return err
	})
	return err == nil && found
}

// ReadLog calls emit with the durable records after an LSN up to another one, in pieces as they are
// in the log. The log must be held. Damage is an error, and causes a checkpoint, after which the volume does not need that
// part any more.
func (v *Volume) ReadLog(after, to uint64, emit func(frames []byte, last uint64) error) error {
	segs, err := segments(v.dir)
	if err != nil {
		return err
	}
	for _, s := range segs {
		if s.last <= after {
			continue
		}
		if after >= to {
			return nil
		}
		if s.first > after+1 {
			break
		}
		after, err = readPieces(s.path, after, min(to, s.last), emit)
		if err == nil && after < min(to, s.last) || isUnreadable(err) {
			v.badSegment.Store(max(s.first, v.badSegment.Load()))
			v.o.Log.Warn("volume: a log segment is damaged; check the disk", "path", s.path, "after", after)
			return fmt.Errorf("log segment %s is damaged after record %d; it is being replaced, so try again", s.path, after)
		}
		if err != nil {
			return err
		}
	}
	if after < to {
		return fmt.Errorf("the log after record %d is gone", after)
	}
	return nil
}

// pieceSize is about how much ReadLog returns at a time.
const pieceSize = 1 << 20

func readPieces(path string, after, to uint64, emit func([]byte, uint64) error) (uint64, error) {
	f, err := os.Open(path)
	if err != nil {
		return after, err
	}
	defer f.Close()
	r := bufio.NewReaderSize(f, pieceSize)
	var piece []byte
	for last := after; ; {
		body, err := readFrame(r)
		if err != nil && err != io.EOF && !errors.Is(err, errTorn) { // torn: it is being written
			return after, err
		}
		if err == nil {
			record, err := decodeRecord(body)
			if err != nil {
				return after, err
			}
			if record.LSN <= after {
				continue
			}
			if record.LSN <= to {
				last = record.LSN
				piece = append(appendHead(piece, body), body...)
			}
		}
		if len(piece) > 0 && (err != nil || last == to || len(piece) >= pieceSize) {
			if err := emit(piece, last); err != nil {
				return after, err
			}
			after, piece = last, nil
		}
		if err != nil || after >= to {
			return after, nil
		}
	}
}

// Lead makes the volume the primary: ship gets all later records, and Receive must not be called any
// more. The records are of the given epoch, or of the next one that this directory has not used. again says
// that it has led with that epoch, or a later one, before.
func (v *Volume) Lead(ship Shipper, epoch uint64) (again bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	used, err := usedEpoch(v.dir)
	if err != nil {
		return false, err
	}
	again = max(used, v.t.epoch) >= epoch
	epoch = max(epoch, used+1, v.t.epoch+1)
	// A copy may get a record that is lost here in a crash. So the log alone does not tell which epochs were used.
	if err := replaceFile(filepath.Join(v.dir, epochName), strconv.AppendUint(nil, epoch, 10)); err != nil {
		return again, err
	}
	v.began = Position{v.t.lsn, v.t.epoch}
	v.wal.take(ship, epoch)
	return again, nil
}

// epochName is the file with the last epoch in which the volume was the primary.
const epochName = "epoch"

// LastLead returns when Lead was last called for this directory, by the wall clock; zero if that is not known.
func (v *Volume) LastLead() time.Time {
	info, err := os.Stat(filepath.Join(v.dir, epochName))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// usedEpoch reads the epoch in that file. Without one it returns 0.
func usedEpoch(dir string) (uint64, error) {
	path := filepath.Join(dir, epochName)
	raw, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return 0, err
	}
	used, err := strconv.ParseUint(string(raw), 10, 64)
	if err != nil && len(raw) > 0 {
		return 0, fmt.Errorf("%s is damaged: %w", path, err)
	}
	return used, nil
}

// Receive logs records of the primary, which follow the last one, in a copy that nobody uses. It returns the last LSN, for
// which the caller must Wait before it acknowledges them. Records that the copy has already are left out. The error is
// ENOSPC if they would fill the disk.
//
// Only after apply they are in the table and can be read, and frames may be modified. The caller must call it
// once, and after that of the previous call has returned. It may run beside the next Receive, but must not wait for that,
// since a checkpoint may come between them. After an error of either the volume is stopped or unchanged.
func (v *Volume) Receive(frames []byte) (last uint64, apply func() error, err error) {
	var records []*Record
	var raw [][]byte // their frames
	var grows uint64 // bytes of those that need disk space
	for len(frames) > 0 {
		frame, record, err := firstRecord(frames)
		if errors.Is(err, errTorn) {
			err = fmt.Errorf("the primary has sent a damaged record: %w", err)
		}
		if err != nil {
			return 0, nil, err
		}
		records, raw, frames = append(records, record), append(raw, frame), frames[len(frame):]
		if record.Op == OpWrite || record.Op == OpCreate {
			grows += uint64(len(frame))
		}
	}
	if grows > 0 {
		v.mu.Lock()
		err := v.space.requireAbove(v.copyFloor(), grows, len(records))
		v.mu.Unlock()
		if err == errGone {
			err = v.fail(err)
		}
		if err != nil {
			return 0, nil, err
		}
	}
	v.adopting.RLock()
	if records, last, err = v.wal.adopt(records, raw); err != nil {
		v.adopting.RUnlock()
		return 0, nil, cause(err) // postponed data may have filled the disk
	}
	v.received.Add(2 * grows)
	return last, func() error {
		defer v.adopting.RUnlock()
		defer v.received.Add(-(2 * grows))
		err := v.Wait(last) // fails if the volume has stopped; then earlier records may be missing
		for i := 0; err == nil && i < len(records); i++ {
			err = v.stopAfter(cause(v.redo(records[i], true)))
		}
		return err
	}, nil
}

// appendHead appends what precedes a record's body in the log.
func appendHead(out, body []byte) []byte {
	out = binary.BigEndian.AppendUint32(out, uint32(len(body)))
	return binary.BigEndian.AppendUint32(out, crc32.Checksum(body, castagnoli))
}
