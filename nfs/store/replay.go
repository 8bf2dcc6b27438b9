package store

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strconv"
	"strings"
)

// errTorn: the valid part of a segment ends here.
var errTorn = errors.New("torn record")

type segment struct {
	path  string
	first uint64
	last  uint64 // LSN before the next segment. What follows it in the file is old, and may be data that looks like records
}

func segments(dir string) ([]segment, error) {
	names, err := filepath.Glob(filepath.Join(dir, "wal-*"))
	if err != nil {
		return nil, err
	}
	var out []segment
	for _, n := range names {
		first, err := strconv.ParseUint(strings.TrimPrefix(filepath.Base(n), "wal-"), 10, 64)
		if err != nil {
			return nil, fmt.Errorf("%s is not a log segment: move it away", n)
		}
		out = append(out, segment{n, first, math.MaxUint64})
	}
	sort.Slice(out, func(i, j int) bool { return out[i].first < out[j].first })
	for i := 1; i < len(out); i++ {
		out[i-1].last = out[i].first - 1
	}
	return out, nil
}

// replay calls apply for every record after lsn, in order. An incomplete record at the end, from
// the last write before a crash, is cut off. Damage in an earlier segment or before the tail is an error,
// because the records after it were acknowledged.
func replay(dir string, lsn uint64, apply func(*Record) error) (last uint64, err error) {
	segs, err := segments(dir)
	if err != nil {
		return 0, err
	}
	last, tail := lsn, readTail(dir)
	for i, s := range segs {
		if s.last <= lsn {
			continue // completely contained in the snapshot
		}
		if s.first > last+1 {
			return 0, fmt.Errorf("log segment %s begins at %d but %d is missing: restore the volume from a replica or a backup", s.path, s.first, last+1)
		}
		end, err := readSegment(s, func(r *Record) error {
			if r.LSN <= last {
				return nil
			}
			if r.LSN != last+1 || r.LSN > s.last {
				return errTorn
			}
			last = r.LSN
			return apply(r)
		})
		if errors.Is(err, errTorn) && i+1 == len(segs) && last < tail {
			break // the records after the damage stay on disk
		}
		if errors.Is(err, errTorn) && (i+1 == len(segs) || s.last == last) {
			err = truncate(s.path, end)
		}
		if err != nil {
			return 0, fmt.Errorf("log segment %s at byte %d: %w", s.path, end, err)
		}
	}
	if last < tail {
		return 0, fmt.Errorf("the log is damaged after record %d of at least %d: restore the volume from a replica or a backup, "+
			"or remove %s to continue with only a part of the later changes", last, tail, filepath.Join(dir, tailName))
	}
	return last, nil
}

// CheckLog returns an error if the log of a closed volume ends at a record that is not valid. After the tail, Open cuts
// that off: only another copy can tell whether it is damaged, or a power cut has interrupted its write.
func CheckLog(dir string) error {
	segs, err := segments(dir)
	if err != nil || len(segs) == 0 {
		return err
	}
	s := segs[len(segs)-1]
	next := s.first
	end, err := readSegment(s, func(r *Record) error {
		if r.LSN != next {
			return errTorn
		}
		next++
		return nil
	})
	if !errors.Is(err, errTorn) {
		return err
	}
	f, err := os.Open(s.path)
	if err != nil {
		return err
	}
	defer f.Close()
	rest := make([]byte, 3*(frameHead+maxRecord)) // a sector may belong to two records
	n, err := f.ReadAt(rest, end)
	if err != nil && err != io.EOF {
		return err
	}
	if rest = rest[:n]; beginsRecord(rest, next) || hasLaterRecord(rest, next) {
		return fmt.Errorf("log segment %s has a damaged or incomplete record at byte %d", s.path, end)
	}
	return nil
}

// lsnSize is the bytes of the LSN, with which a record begins.
const lsnSize = 8

// beginsRecord reports whether b begins with a frame that has an LSN, or would be valid with it.
func beginsRecord(b []byte, lsn uint64) bool {
	if len(b) < frameHead+lsnSize {
		return false
	}
	mended := slices.Clone(b)
	binary.BigEndian.PutUint64(mended[frameHead:], lsn)
	_, err := firstFrame(mended)
	return err == nil || binary.BigEndian.Uint64(b[frameHead:]) == lsn
}

// hasLaterRecord reports whether b, which begins at the place of an LSN, has a valid record after that.
func hasLaterRecord(b []byte, lsn uint64) bool {
	for at := 0; at+frameHead+lsnSize <= len(b); at++ {
		if found := binary.BigEndian.Uint64(b[at+frameHead:]); found <= lsn || found > lsn+uint64(at)/frameHead {
			continue
		}
		if _, err := firstFrame(b[at:]); err == nil {
			return true
		}
	}
	return false
}

// readSegment returns the offset after the last valid record.
func readSegment(s segment, apply func(*Record) error) (end int64, err error) {
	f, err := os.Open(s.path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	if err := f.Sync(); err != nil { // a killed process may have left the records in the page cache
		return 0, err
	}
	r := bufio.NewReaderSize(f, 1<<20)
	for {
		body, err := readFrame(r)
		if err == io.EOF {
			return end, nil
		}
		if err != nil {
			return end, err
		}
		rec, err := decodeRecord(body)
		if err != nil {
			return end, err
		}
		if err := apply(rec); err != nil {
			return end, err
		}
		end += int64(frameHead + len(body))
	}
}

func readFrame(r io.Reader) ([]byte, error) {
	var h [frameHead]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		if err == io.ErrUnexpectedEOF {
			err = errTorn
		}
		return nil, err
	}
	n := binary.BigEndian.Uint32(h[:])
	if n > maxRecord {
		return nil, errTorn
	}
	frame := append(make([]byte, 0, frameHead+n), h[:]...)[:frameHead+n]
	_, err := io.ReadFull(r, frame[frameHead:])
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		err = errTorn
	}
	if err == nil {
		_, err = firstFrame(frame)
	}
	if err != nil {
		return nil, err
	}
	return frame[frameHead:], nil
}

// firstFrame returns the frame with which b begins, with its head, or errTorn if that is incomplete or damaged.
func firstFrame(b []byte) ([]byte, error) {
	body, crc := splitFrame(b)
	if len(body) == 0 || crc32.Checksum(body, castagnoli) != crc {
		return nil, errTorn
	}
	return b[:frameHead+len(body)], nil
}

// firstRecord is firstFrame, and decodes the record. That has the sums of its data, which are verified with the frame.
func firstRecord(b []byte) ([]byte, *Record, error) {
	body, crc := splitFrame(b)
	r, err := decodeRecord(body)
	if err != nil {
		_, torn := firstFrame(b)
		return nil, nil, cmp.Or(torn, err)
	}
	if r.sum(); r.crc(body[:len(body)-len(r.Data)]) != crc {
		return nil, nil, errTorn
	}
	return b[:frameHead+len(body)], r, nil
}

// splitFrame returns the body of the frame with which b begins, and the CRC that it should have; nothing if it is incomplete.
func splitFrame(b []byte) (body []byte, crc uint32) {
	if len(b) < frameHead {
		return nil, 0
	}
	n := binary.BigEndian.Uint32(b)
	if n > maxRecord || int(n) > len(b)-frameHead {
		return nil, 0
	}
	return b[frameHead:][:n], binary.BigEndian.Uint32(b[4:])
}

func truncate(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(size), f.Sync(), f.Close())
}
