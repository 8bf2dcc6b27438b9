package store

import (
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"

	"appliance/raft/durable"
)

// Each block of a data file has a checksum (CRC-32C). Every read, and every write of a part of a block, verifies it.
// A checkpoint stores it in a separate file; until then it is in memory, see recent.go.
//
// After a crash a stored checksum must be valid, or the log must show that its block has changed. Data may
// reach the disk before its log record, so the first write to a block with one waits for its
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

func sumOf(block []byte) uint32 { return blockSum(crc32.Checksum(block, castagnoli)) }

// blockSum returns the checksum of a block with a CRC. It is never 0, which means none.
func blockSum(crc uint32) uint32 { return max(1, crc) }

// changed marks the stored checksums of blocks as invalid. Called under the volume's lock, together with
// the log record: a checkpoint includes both or neither. It returns true if the running checkpoint
// stores the checksum of one of the blocks, and this is the first change of the block since that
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
	fs.recount(f)
	return wait
}

// recount updates files.unsummed after a file's changed blocks. For each word of those sets, a checkpoint needs at most
// one new block of a checksum file. Called with mu held.
func (fs *files) recount(f *file) {
	n := len(f.stale.single) + len(f.closing.single)
	if f.freed != 0 {
		n = 0
	}
	fs.unsummed.files += min(n, 1) - min(f.pieces, 1)
	fs.unsummed.pieces += n - f.pieces
	f.pieces = n
}

// cut marks the stored checksums of all blocks from size on as invalid.
func (fs *files) cut(f *file, size uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if size%sumBlock != 0 {
		f.stale.add(size / sumBlock)
	}
	f.stale.from = min(f.stale.from, (size+sumBlock-1)/sumBlock)
}

// sumsOf returns the checksums that blocks of the data file must have now, without postponed writes; 0 for those
// that have none. Called with the file's mu held.
func (fs *files) sumsOf(ino Ino, f *file, from, to uint64) ([]uint32, error) {
	sums := make([]uint32, to-from)
	fs.mu.Lock()
	for i := range sums {
		sums[i] = f.recent[from+uint64(i)]
	}
	uncut := max(from, min(to, f.stale.from, f.closing.from))
	fs.mu.Unlock()
	if !slices.Contains(sums[:uncut-from], 0) {
		return sums, nil
	}
	stored, err := fs.storedSums(ino, f, from, uncut)
	for i, sum := range stored {
		sums[i] = cmp.Or(sums[i], sum)
	}
	return sums, err
}

// storedSums returns what the checksum file has for blocks, valid or not.
func (fs *files) storedSums(ino Ino, f *file, from, to uint64) ([]uint32, error) {
	sums := make([]uint32, to-from)
	s, err := fs.sumFile(ino, f)
	if s == nil {
		return sums, err
	}
	raw := make([]byte, len(sums)*sumLen)
	if _, err := s.ReadAt(raw, int64(from*sumLen)); err != nil && err != io.EOF {
		return nil, err
	}
	for i := range sums {
		sums[i] = binary.BigEndian.Uint32(raw[i*sumLen:])
	}
	return sums, nil
}

// mustLogFirst reports whether one of the blocks has a valid checksum on disk, or gets one from the running
// checkpoint. Called with the file's mu held.
func (fs *files) mustLogFirst(ino Ino, f *file, from, to uint64) (bool, error) {
	var unchanged []uint64
	fs.mu.Lock()
	for b := from; b < to; b++ {
		if !f.stale.has(b) { // else the write that made it stale has waited for its record
			unchanged = append(unchanged, b)
		}
	}
	closing := slices.ContainsFunc(unchanged, f.closing.has)
	fs.mu.Unlock()
	if closing || len(unchanged) == 0 {
		return closing, nil
	}
	stored, err := fs.storedSums(ino, f, from, to)
	return err == nil && slices.ContainsFunc(unchanged, func(b uint64) bool { return stored[b-from] != 0 }), err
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

// openSums opens the checksum file of a data file; nil if there is none, and create is false or the inode freed.
// It is an error if the disk has lost it. Called with once held.
func (fs *files) openSums(ino Ino, f *file, create bool) (*os.File, error) {
	if fs.closed.Load() {
		return nil, errClosed
	}
	s, err := os.OpenFile(fs.sumPath(ino), os.O_RDWR, 0)
	if !errors.Is(err, os.ErrNotExist) {
		return s, err
	}
	if fs.inventory.has(ino) {
		return nil, fs.lost(ino)
	}
	fs.mu.Lock()
	f.sumless = !create || f.freed != 0
	fs.mu.Unlock()
	if f.sumless {
		return nil, nil
	}
	if s, err = fs.create(ino, fs.sumPath(ino)); err == nil {
		fs.inventory.add(ino)
	}
	return s, err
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

// setSum replaces the checksum of a block wherever it has one: in memory, and durably on disk. Called with the file's mu held.
func (fs *files) setSum(ino Ino, f *file, block uint64, sum uint32) error {
	fs.mu.Lock()
	if f.recent[block] != 0 {
		f.recent[block] = sum
	}
	fs.mu.Unlock()
	return fs.replaceStored(ino, f, block, sum)
}

// replaceStored is the part of setSum for the disk.
func (fs *files) replaceStored(ino Ino, f *file, block uint64, sum uint32) error {
	if stored, err := fs.storedSums(ino, f, block, block+1); err != nil || stored[0] == 0 || stored[0] == sum {
		return err
	}
	s, err := fs.sumFile(ino, f)
	if err != nil {
		return err
	}
	_, err = s.WriteAt(binary.BigEndian.AppendUint32(nil, sum), int64(block*sumLen))
	return errors.Join(err, s.Sync())
}

// readBlocks reads whole blocks, and compares them with their checksums.
func (fs *files) readBlocks(ino Ino, f *file, size, from uint64, data []byte, sums []uint32) error {
	if err := fs.fill(ino, f, size, from*sumBlock, data); err != nil {
		return err
	}
	for i, sum := range sums {
		if sum != 0 && sumOf(data[i*sumBlock:(i+1)*sumBlock]) != sum {
			block := from + uint64(i)
			return &damagedError{fs.damage(ino, block), ino, block}
		}
	}
	return nil
}

// guard is called before a write of n bytes at off is logged, with the file's mu held. It reports
// whether the record must be durable before the data is written; if a checkpoint begins in between,
// changed reports that. It verifies the blocks that are overwritten in part, so that they can be repaired first.
func (fs *files) guard(ino Ino, f *file, size, off, n uint64) (wait bool, err error) {
	from, to := span(off, n)
	if n == 0 || from*sumBlock >= size { // a block after the end has no checksum, or a durable record has cut it off
		return false, nil
	}
	err = fs.verifyKept(ino, f, size, off, n)
	if isDamage(err) && len(f.later) > 0 { // they may replace the block
		if err = fs.settle(ino, f, true); err == nil {
			err = fs.verifyKept(ino, f, size, off, n)
		}
	}
	if err != nil {
		return false, err
	}
	return fs.mustLogFirst(ino, f, from, to)
}

// verifyKept verifies the blocks of which a write of n bytes at off keeps a part, n > 0. Called with the file's mu held.
func (fs *files) verifyKept(ino Ino, f *file, size, off, n uint64) error {
	from, to := span(off, n)
	for _, b := range slices.Compact([]uint64{from, to - 1}) {
		if !keeps(b, size, off, off+n) {
			continue
		}
		sums, err := fs.sumsOf(ino, f, b, b+1)
		if err == nil && sums[0] != 0 {
			err = fs.readBlocks(ino, f, size, b, make([]byte, sumBlock), sums)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// storeSums writes the checksums of the blocks that had changed when the checkpoint began. The caller syncs the directory.
func (fs *files) storeSums(ino Ino, f *file) error {
	fs.mu.Lock()
	closing, any := f.closing, len(f.recent) > 0
	fs.mu.Unlock()
	if closing.empty() {
		return nil
	}
	s, release, err := fs.tempSums(ino, f, any)
	if err != nil || s == nil {
		return err
	}
	defer release()
	if closing.from != math.MaxUint64 {
		if err := s.Truncate(int64(min(closing.from, MaxFileSize) * sumLen)); err != nil {
			return err
		}
	}
	for first, n := range closing.runs() {
		if err := fs.storeRun(f, s, first, n); err != nil {
			return err
		}
	}
	return s.Sync()
}

// storeRun writes the checksums of n consecutive blocks to s. Blocks may have changed again since
// the checkpoint began; then the log shows after a crash that the checksum is invalid, because
// those writes waited for their records before they changed the file.
func (fs *files) storeRun(f *file, s *os.File, from uint64, n int) error {
	f.mu.RLock() // against setSum
	defer f.mu.RUnlock()
	raw := make([]byte, 0, n*sumLen)
	fs.mu.Lock()
	for i := range uint64(n) {
		raw = binary.BigEndian.AppendUint32(raw, f.recent[from+i])
	}
	fs.mu.Unlock()
	_, err := s.WriteAt(raw, int64(from*sumLen))
	return err
}

// checkSumsLSN deletes the checksums at the start unless they are valid for the table's LSN. They stay if the file with their
// LSN is damaged, or missing beside an inventory: no release leaves it like that, and without them no other damage would be found.
func (fs *files) checkSumsLSN(dir string, lsn uint64) error {
	raw, err := os.ReadFile(filepath.Join(dir, sumsName))
	missing := errors.Is(err, os.ErrNotExist)
	if err != nil && !missing {
		return err
	}
	_, err = os.Stat(fs.inventory.path)
	hasInventory := !errors.Is(err, os.ErrNotExist)
	damaged := len(raw) != len(sumsMagic)+8 || string(raw[:len(sumsMagic)]) != sumsMagic
	if missing && hasInventory || !missing && (damaged || binary.BigEndian.Uint64(raw[len(sumsMagic):]) >= lsn) {
		return nil
	}
	if hasInventory {
		if err := errors.Join(os.Remove(fs.inventory.path), durable.SyncDir(dir)); err != nil { // first, or after a crash they would count as lost
			return err
		}
	}
	return os.RemoveAll(fs.sumDir)
}

// writeSumsLSN records that the checksums on disk are valid up to lsn.
func writeSumsLSN(dir string, lsn uint64) error {
	return replaceFile(filepath.Join(dir, sumsName), binary.BigEndian.AppendUint64([]byte(sumsMagic), lsn))
}
