package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"

	"appliance/nfs/buffer"
)

// Each block of a data file has a checksum (CRC-32C) in a separate file, which is written at a
// checkpoint. Every read, and every write of a part of a block, verifies it, except for blocks that
// have changed since the checkpoint: those are in the log.
//
// After a crash a checksum must be valid, or the log must show that its block has changed. Data may
// reach the disk before its log record, so the first write to a block with a checksum waits for its
// record. See Volume.Write.
const (
	sumBlock = 4 << 10
	sumLen   = 4          // 0: no checksum, for a hole or for data of older releases
	sumLost  = 0x6c6f7374 // of a damaged block whose checksum is not known; all releases find it wrong
	sumsDir  = "sums"
	// sumsName is the file that contains the LSN up to which the checksums are valid. A release
	// without checksums does not update it, so the checksums that it leaves behind are recognized as
	// invalid.
	sumsName  = "sums.lsn"
	sumsMagic = "appliance volume sums\n"
)

// span returns the range of blocks that contain n bytes at off, n > 0.
func span(off, n uint64) (from, to uint64) {
	return off / sumBlock, (off + n + sumBlock - 1) / sumBlock
}

func sumOf(block []byte) uint32 {
	return max(1, crc32.Checksum(block, castagnoli)) // 0 is none
}

// changed marks the checksums of blocks as invalid. Called under the volume's lock, together with
// the log record: a checkpoint includes both or neither. It returns true if the running checkpoint
// computes the checksum of one of the blocks, and this is the first change of the block since that
// began. Then the record must be durable before the data is written and the file's mu is released.
func (fs *files) changed(f *file, off, n uint64) (wait bool) {
	if n == 0 {
		return false
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for i, to := span(off, n); i < to; i++ {
		wait = wait || f.closing.has(i) && !f.stale.has(i)
		f.stale.add(i)
	}
	return wait
}

// cut marks the checksums of all blocks from size on as invalid.
func (fs *files) cut(f *file, size uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f.stale.add(size / sumBlock)
	f.stale.from = min(f.stale.from, size/sumBlock)
}

// sumsOf returns the checksums of blocks, 0 for those without a valid one, and whether any of the
// blocks has a checksum on disk or will get one from the running checkpoint. Called with the file's
// mu held.
func (fs *files) sumsOf(ino Ino, f *file, from, to uint64) (sums []uint32, any bool, err error) {
	fs.mu.Lock()
	sums = make([]uint32, to-from)
	look := false
	for i := range sums {
		b := from + uint64(i)
		switch {
		case f.stale.has(b): // even if the checkpoint computes its checksum: the write that made it stale has waited for its record
		case f.closing.has(b):
			any = true
		default:
			sums[i], look = 1, true
		}
	}
	fs.mu.Unlock()
	if !look {
		return sums, any, nil
	}
	s, err := fs.sumFile(ino, f)
	if err != nil {
		return nil, false, err
	}
	raw := make([]byte, len(sums)*sumLen)
	if s != nil {
		if _, err := s.ReadAt(raw, int64(from*sumLen)); err != nil && err != io.EOF {
			return nil, false, err
		}
	}
	for i := range sums {
		if sums[i] != 0 {
			sums[i] = binary.BigEndian.Uint32(raw[i*sumLen:])
			any = any || sums[i] != 0
		}
	}
	return sums, any, nil
}

// sumFile returns the checksum file of a data file and keeps it open; nil if there is none.
func (fs *files) sumFile(ino Ino, f *file) (*os.File, error) {
	f.once.Lock()
	defer f.once.Unlock()
	if f.sums != nil || f.sumless {
		return f.sums, nil
	}
	s, err := fs.openSums(ino, f, false)
	if s == nil {
		return nil, err
	}
	f.sums = s
	fs.opened(f)
	return s, nil
}

// openSums opens the checksum file of a data file; nil if there is none and create is false. Called
// with once held.
func (fs *files) openSums(ino Ino, f *file, create bool) (*os.File, error) {
	if fs.closed.Load() {
		return nil, errClosed
	}
	s, err := os.OpenFile(fs.sumPath(ino), os.O_RDWR, 0)
	if !errors.Is(err, os.ErrNotExist) {
		return s, err
	}
	if f.sumless = !create; f.sumless {
		return nil, nil
	}
	return createFile(fs.sumPath(ino))
}

// tempSums is openSums for temporary use: release closes the file unless it was open before. A
// checkpoint handles more files than may stay open.
func (fs *files) tempSums(ino Ino, f *file, create bool) (s *os.File, release func(), err error) {
	f.once.Lock()
	defer f.once.Unlock()
	if f.sums != nil {
		return f.sums, func() {}, nil
	}
	s, err = fs.openSums(ino, f, create)
	return s, func() { s.Close() }, err
}

// setSum durably replaces the checksum of a block that has one. Called with the file's mu held.
func (fs *files) setSum(ino Ino, f *file, block uint64, sum uint32) error {
	s, err := fs.sumFile(ino, f)
	if err != nil {
		return err
	}
	_, err = s.WriteAt(binary.BigEndian.AppendUint32(nil, sum), int64(block*sumLen))
	return errors.Join(err, s.Sync())
}

func (fs *files) sumPath(ino Ino) string {
	return filepath.Join(fs.sumDir, fmt.Sprintf("%02x", uint64(ino)%256), strconv.FormatUint(uint64(ino), 10))
}

// verify compares blocks with their checksums.
func (fs *files) verify(ino Ino, from uint64, data []byte, sums []uint32) error {
	for i, sum := range sums {
		if sum != 0 && sumOf(data[i*sumBlock:(i+1)*sumBlock]) != sum {
			block := from + uint64(i)
			return &damagedError{fs.damage(ino, block), block}
		}
	}
	return nil
}

// guard is called before a write of n bytes at off is logged, with the file's mu held. It reports
// whether the record must be durable before the data is written; if a checkpoint begins in between,
// changed reports that. It verifies the blocks that are overwritten in part, because otherwise
// their next checksum would make existing damage look valid.
func (fs *files) guard(ino Ino, f *file, size, off, n uint64) (wait bool, err error) {
	from, to := span(off, n)
	if n == 0 || from*sumBlock >= size { // a block after the end has no checksum, or a durable record has cut it off
		return false, nil
	}
	_, wait, err = fs.sumsOf(ino, f, from, to)
	if err != nil || !wait {
		return wait, err
	}
	var b [1]byte
	if off%sumBlock != 0 {
		err = fs.read(ino, f, size, from*sumBlock, b[:])
	}
	if end := off + n; err == nil && end%sumBlock != 0 && end < size {
		err = fs.read(ino, f, size, end, b[:])
	}
	return wait, err
}

// updateSums computes the checksums of the blocks that had changed when the checkpoint began. h is
// the data file, or nil if there is none. The caller syncs the directory.
func (fs *files) updateSums(ino Ino, f *file, h *os.File) error {
	fs.mu.Lock()
	closing := f.closing
	fs.mu.Unlock()
	if closing.empty() {
		return nil
	}
	s, release, err := fs.tempSums(ino, f, h != nil && len(closing.single) > 0)
	if err != nil || s == nil {
		return err
	}
	defer release()
	if closing.from != math.MaxUint64 {
		if err := s.Truncate(int64(min(closing.from, maxFileSize) * sumLen)); err != nil {
			return err
		}
	}
	buf := buffer.Get(sumBlocks * sumBlock)
	defer buffer.Free(buf)
	for first, n := range closing.runs() {
		raw, err := fs.sumRun(f, h, first, buf[:n*sumBlock])
		if err != nil {
			return err
		}
		if _, err := s.WriteAt(raw, int64(first*sumLen)); err != nil {
			return err
		}
	}
	return s.Sync()
}

// sumRun reads consecutive blocks to data and returns their checksums. Blocks may have changed again since
// the checkpoint began; then the log shows after a crash that the checksum is invalid, because
// those writes waited for their records before they changed the file.
func (fs *files) sumRun(f *file, h *os.File, from uint64, data []byte) ([]byte, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	n := len(data) / sumBlock
	raw := make([]byte, n*sumLen)
	if h == nil {
		return raw, nil
	}
	got, err := h.ReadAt(data, int64(from*sumBlock))
	if err != nil && err != io.EOF {
		return nil, err
	}
	clear(data[got:])
	for i := range n {
		if i*sumBlock < got {
			binary.BigEndian.PutUint32(raw[i*sumLen:], sumOf(data[i*sumBlock:(i+1)*sumBlock]))
		}
	}
	return raw, nil
}

// checkSumsLSN deletes the checksums at the start unless they are valid for the table's LSN.
func (fs *files) checkSumsLSN(dir string, lsn uint64) error {
	raw, err := os.ReadFile(filepath.Join(dir, sumsName))
	if err == nil && len(raw) == len(sumsMagic)+8 && string(raw[:len(sumsMagic)]) == sumsMagic &&
		binary.BigEndian.Uint64(raw[len(sumsMagic):]) >= lsn {
		return nil
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.RemoveAll(fs.sumDir)
}

// writeSumsLSN records that the checksums on disk are valid up to lsn.
func writeSumsLSN(dir string, lsn uint64) error {
	return replaceFile(filepath.Join(dir, sumsName), binary.BigEndian.AppendUint64([]byte(sumsMagic), lsn))
}
