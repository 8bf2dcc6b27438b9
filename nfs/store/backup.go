package store

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"appliance/nfs/buffer"
	"appliance/nfs/proto"

	"golang.org/x/sys/unix"
)

// Part receives one file of a backup. It must read size bytes from r before it returns.
type Part func(name string, size int64, r io.Reader) error

// errOutrun ends a backup that would fill the disk.
var errOutrun = errors.New("the volume changes faster than it can be copied: the log of these changes would fill the disk; try again when it is used less")

// Receiver says who gets a backup.
type Receiver struct {
	// Node is set if the backup will replace the copy of that node. Backup fails if that may have a block which is damaged here.
	Node string
	// Dense is for releases that need each data file as one part, with zeros for its holes.
	Dense bool
}

// Backup copies the volume while it is in use. The copy has the state of one moment shortly before
// Backup returns: every change up to it, and none after it.
//
// It consists of the inode table, the data files as they are while they are read, and the log since
// the table was encoded. After a crash the disk has the same: data with some of the later changes.
// So Open makes the volume from the copy as it does after a crash. Until Backup returns, the log is
// kept. Blocks that are damaged and cannot be repaired are damaged in the copy, too. Damage in the log is an
// error, see ReadLog.
//
// Large holes are left out. Each data file has a part from its beginning on, and after that one for what follows each such hole.
func (v *Volume) Backup(to Receiver, put Part) error {
	table, sizes, h := v.hold()
	defer h.Release()
	head := snapshotHead(table)
	if err := put(snapshotName, int64(len(head)+len(table)), io.MultiReader(bytes.NewReader(head), bytes.NewReader(table))); err != nil {
		return err
	}
	var lost []byte
	for _, ino := range slices.Sorted(maps.Keys(sizes)) {
		r := &dataReader{v: v, ino: ino, receiver: to.Node}
		if err := r.putRuns(put, sizes[ino], to.Dense); err != nil {
			return err
		}
		for _, l := range r.lost {
			lost = fmt.Appendln(lost, ino, l.from, l.to)
		}
	}
	if len(lost) > 0 {
		if err := put(LostPart, int64(len(lost)), bytes.NewReader(lost)); err != nil {
			return err
		}
	}
	err := v.putLog(put, h.after)
	if !h.Held() {
		return errOutrun
	}
	return cmp.Or(v.Err(), err) // after Close the files may be those of another history
}

// hold encodes the table and keeps the log after it. It returns the sizes of the files that have
// data.
func (v *Volume) hold() (table []byte, sizes map[Ino]uint64, h *Hold) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	h = v.holds.add(v.t.lsn)
	sizes = map[Ino]uint64{}
	for ino, n := range v.t.inodes {
		if n.Kind == proto.Reg && n.Size > 0 {
			sizes[ino] = n.Size
		}
	}
	return v.t.Encode(), sizes, h
}

// putLog copies the log after an LSN, up to a moment after the last read of data.
func (v *Volume) putLog(put Part, from uint64) error {
	v.mu.RLock()
	lsn := v.t.lsn
	v.mu.RUnlock()
	if err := v.Wait(lsn); err != nil {
		return err
	}
	segs, err := segments(v.dir)
	if err != nil {
		return err
	}
	for _, s := range after(segs, from) {
		if s.first > lsn+1 {
			break
		}
		if err := v.putRecords(put, max(from, s.first-1), min(lsn, s.last)); err != nil {
			return err
		}
	}
	return nil
}

// putRecords copies the records after an LSN up to another one, as a segment. They are verified: a restore would take damage
// for the end of the log, and have data with only some of the later changes.
func (v *Volume) putRecords(put Part, after, to uint64) error {
	var size int64
	if err := v.ReadLog(after, to, func(frames []byte, _ uint64) error { size += int64(len(frames)); return nil }); err != nil {
		return err
	}
	r, w := io.Pipe()
	var reading sync.WaitGroup
	reading.Go(func() {
		w.CloseWithError(v.ReadLog(after, to, func(frames []byte, _ uint64) error { _, err := w.Write(frames); return err }))
	})
	defer reading.Wait()
	defer r.Close()
	return put(segmentPath("", after+1), size, r)
}

// dataReader reads the first bytes of a file, verified, and zeros where it is shorter by now: the
// log has the reason. It repairs damaged blocks, or returns them as they are.
type dataReader struct {
	v    *Volume
	ino  Ino
	off  uint64
	left uint64

	receiver string       // see Receiver
	lost     []blockRange // that could not be repaired
	late     int          // failed attempts to repair that have waited for a node in vain
}

type blockRange struct{ from, to uint64 }

// maxLost limits the ranges of a file. The last one may include blocks that are not damaged.
const maxLost = 256

// putRuns copies the first size bytes of the file, without large holes unless dense.
func (r *dataReader) putRuns(put Part, size uint64, dense bool) (err error) {
	defer r.v.files.forget(r.ino)
	for from := uint64(0); from < size; {
		to, next := size, size
		if !dense {
			if to, next, err = r.v.runEnd(r.ino, from, size); err != nil {
				return err
			}
		}
		r.off, r.left = from, to-from
		if err := put(dataName(r.ino, from), int64(r.left), r); err != nil {
			return err
		}
		from = next
	}
	return nil
}

func (r *dataReader) Read(buf []byte) (int, error) {
	if r.left == 0 {
		return 0, io.EOF
	}
	if err := r.v.Err(); err != nil {
		return 0, err
	}
	buf = buf[:min(uint64(len(buf)), r.left)]
	err := r.fill(r.off, buf, r.v.files.check)
	if isDamage(err) {
		err = r.salvage(r.off, buf)
	}
	if err != nil {
		return 0, err
	}
	r.off += uint64(len(buf))
	r.left -= uint64(len(buf))
	return len(buf), nil
}

func (r *dataReader) fill(off uint64, buf []byte, read readFunc) error {
	n, _, _, err := r.v.readWith(r.ino, off, buf, read)
	clear(buf[n:])
	if errors.Is(err, syscall.ESTALE) && !errors.Is(err, ErrFailed) {
		return nil
	}
	return err
}

// salvage fills buf block by block.
func (r *dataReader) salvage(off uint64, buf []byte) error {
	for len(buf) > 0 {
		block, part := off/sumBlock, buf[:min(uint64(len(buf)), sumBlock-off%sumBlock)]
		err := r.fill(off, part, r.v.files.check)
		if isDamage(err) && (r.late < maxDamageOfFile || r.receiver != "") {
			failed := r.v.mend(r.ino, block)
			if errors.Is(failed, context.DeadlineExceeded) {
				r.late++
			}
			if err = r.fill(off, part, r.v.files.check); isDamage(err) && r.receiver != "" && errors.Is(failed, untried(r.receiver)) {
				return fmt.Errorf("%s is damaged, and the old copy stays until it can repair that: %w", r.v.files.path(r.ino), failed)
			}
		}
		if isDamage(err) {
			if n := len(r.lost); n == maxLost || n > 0 && r.lost[n-1].to >= block {
				r.lost[n-1].to = block + 1
			} else {
				r.lost = append(r.lost, blockRange{block, block + 1})
			}
			err = r.fill(off, part, r.v.files.remains)
		}
		if err != nil {
			return err
		}
		off, buf = off+uint64(len(part)), buf[len(part):]
	}
	return nil
}

// dataName returns that of the part with a file's data from an offset on: data/INODE, or data/INODE+OFFSET.
func dataName(ino Ino, off uint64) string {
	return strings.TrimSuffix(fmt.Sprintf("data/%d+%d", ino, off), "+0")
}

// RestorePart writes one file of a backup to the directory of a new volume. FinishRestore or
// FinishCopy must follow the last one.
func RestorePart(dir, name string, r io.Reader) error {
	if ino, off, ok := DataOf(name); ok {
		return newFiles(dir).restore(ino, off, r)
	}
	if name == LostPart {
		return newFiles(dir).restoreLost(bufio.NewReader(r))
	}
	if name != snapshotName && (!strings.HasPrefix(name, "wal-") || strings.Contains(name, "/")) {
		return fmt.Errorf("the backup has an unknown file %q", name)
	}
	f, err := createFile(filepath.Join(dir, name))
	if err != nil {
		return err
	}
	_, err = io.Copy(f, r)
	return errors.Join(err, f.Sync(), f.Close())
}

// restore writes a part of a data file and its checksums.
func (fs *files) restore(ino Ino, off uint64, r io.Reader) error {
	d, err := fs.newData(ino)
	if err != nil {
		return err
	}
	if off > 0 {
		d.size = d.had // the end of the previous part
		err = d.PutHole(off)
	}
	buf := buffer.Get(256 * sumBlock)
	defer buffer.Free(buf)
	for err == nil {
		var n int
		n, err = io.ReadFull(r, buf)
		if put := d.Put(buf[:n], false); put != nil {
			err = put
		}
	}
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		err = nil
	}
	return errors.Join(err, d.Close())
}

// LostPart is the part of a backup that lists damaged blocks, if there are any. It follows the data files, and has lines
// with an inode, a first block, and the one after the last.
const LostPart = "lost"

// restoreLost gives these blocks sumLost.
func (fs *files) restoreLost(r *bufio.Reader) error {
	for {
		var ino Ino
		var from, to uint64
		if _, err := r.Peek(1); err == io.EOF {
			return nil
		}
		if _, err := fmt.Fscanln(r, &ino, &from, &to); err != nil {
			return fmt.Errorf("the list of damaged blocks: %w", err)
		}
		s, err := os.OpenFile(fs.sumPath(ino), os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		size, err := s.Seek(0, io.SeekEnd)
		for ; err == nil && from < min(to, uint64(size)/sumLen); from++ {
			_, err = s.WriteAt(binary.BigEndian.AppendUint32(nil, sumLost), int64(from*sumLen))
		}
		if err := errors.Join(err, s.Sync(), s.Close()); err != nil {
			return err
		}
	}
}

// NewData is a data file of a volume that is being made. It is written from its beginning, or over what is left of
// an earlier attempt. Not safe for concurrent use.
type NewData struct {
	data, sums *os.File
	had, size  int64 // bytes at first, and written
}

// CreateData begins a data file of the volume in dir, as RestorePart does. Close must follow.
func CreateData(dir string, ino Ino) (*NewData, error) { return newFiles(dir).newData(ino) }

func (fs *files) newData(ino Ino) (*NewData, error) {
	data, err := createFile(fs.path(ino))
	if err != nil {
		return nil, err
	}
	d := &NewData{data: data}
	if d.sums, err = createFile(fs.sumPath(ino)); err != nil {
		return nil, errors.Join(err, data.Close())
	}
	if d.had, err = data.Seek(0, io.SeekEnd); err != nil {
		return nil, errors.Join(err, data.Close(), d.sums.Close())
	}
	return d, nil
}

var zeroBlock [sumBlock]byte

// PutHole appends a hole up to an offset in bytes. It fails unless the present end and that are multiples of 4 KiB, in this
// order. Data of an earlier attempt in the hole is dropped, with all that follows.
func (d *NewData) PutHole(to uint64) error {
	if to < uint64(d.size) || to > MaxFileSize || to%sumBlock != 0 || d.size%sumBlock != 0 {
		return fmt.Errorf("data at %d cannot follow %d bytes of %s", to, d.size, d.data.Name())
	}
	old, err := seek(d.data, uint64(d.size), unix.SEEK_DATA, to)
	if err == nil && old < to {
		d.had, err = d.size, d.data.Truncate(d.size)
	}
	d.size = int64(to)
	return err
}

// Put appends data, which must be whole blocks of 4 KiB except at the end of the file. Blocks of zeros become holes.
// there says that an earlier attempt has left the data at this place, so that only its checksums are written.
func (d *NewData) Put(p []byte, there bool) error {
	there = there && d.size < d.had // unless PutHole has dropped it
	var sums []byte
	from := 0 // p[from:at] is still to be written, with one system call
	for at := 0; at < len(p); at += sumBlock {
		block := p[at:min(len(p), at+sumBlock)]
		sums = binary.BigEndian.AppendUint32(sums, sumOfPadded(block))
		if there || d.size+int64(at) >= d.had && bytes.Equal(block, zeroBlock[:len(block)]) {
			if _, err := d.data.WriteAt(p[from:at], d.size+int64(from)); err != nil {
				return err
			}
			from = at + len(block)
		}
	}
	if _, err := d.data.WriteAt(p[from:], d.size+int64(from)); err != nil {
		return err
	}
	_, err := d.sums.WriteAt(sums, d.size/sumBlock*sumLen)
	d.size += int64(len(p))
	return err
}

// sumOfPadded is sumOf for a block that may be the short one at the end of a file.
func sumOfPadded(block []byte) uint32 {
	if len(block) < sumBlock {
		block = slices.Concat(block, zeroBlock[len(block):])
	}
	return sumOf(block)
}

// Close ends the file here. It is durable after FinishCopy, which syncs many at once; a large one is at once, so that the
// disk does not get all data at the end.
func (d *NewData) Close() error {
	const large = 1 << 20 // bytes
	err := d.data.Truncate(d.size)
	if err == nil && d.size >= large {
		err = d.data.Sync()
	}
	blocks := (d.size + sumBlock - 1) / sumBlock // not cut at the beginning: ext4 would flush each file that was emptied
	return errors.Join(err, d.sums.Truncate(blocks*sumLen), d.data.Close(), d.sums.Close())
}

// OpenData opens the data file of an inode in the volume in dir, to compare it. The volume may be open if nobody
// changes it.
func OpenData(dir string, ino Ino) (*os.File, error) { return os.Open(newFiles(dir).path(ino)) }

// DataOf returns the inode whose data a part of a backup is, and its offset in the file in bytes.
func DataOf(part string) (ino Ino, off uint64, ok bool) {
	_, _ = fmt.Sscanf(part, "data/%d+%d", &ino, &off) // the offset is optional
	return ino, off, part == dataName(ino, off)
}

// FinishCopy must follow the last part of a copy that Receive shall continue. It makes all parts durable.
func FinishCopy(dir string) error {
	table, err := readSnapshot(dir)
	if err != nil {
		return err
	}
	fs := newFiles(dir)
	if err := errors.Join(syncTree(dir), fs.takeInventory(table)); err != nil {
		return err
	}
	if err := writeSumsLSN(dir, table.lsn); err != nil {
		return err
	}
	return fs.inventory.save()
}

// FinishRestore makes the volume in dir complete: it replays the log, and forgets the clients and the
// epoch, which were those of the original: the terms of a new volume begin again.
func FinishRestore(dir string) error {
	if err := FinishCopy(dir); err != nil {
		return err
	}
	v, err := Open(dir, Options{})
	if err != nil {
		return err
	}
	for _, client := range v.Clients() {
		_, gone := v.RemoveClient(client)
		err = errors.Join(err, gone)
	}
	for _, session := range v.Origins() {
		err = errors.Join(err, v.Forget(session))
	}
	if err := errors.Join(err, v.Close()); err != nil { // with a checkpoint
		return err
	}
	v.t.epoch = 0
	return writeSnapshot(dir, v.t.Encode())
}
