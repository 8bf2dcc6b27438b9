package store

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Limits of Damaged. Further damage is reported when it is read again.
const (
	maxDamage       = 16  // files
	maxDamageOfFile = 16  // blocks
	maxDamagePath   = 512 // characters of a file's path
)

// maxDamageLines limits what a volume logs about damage in a minute. A lost data file has 256 damaged blocks for each MiB.
const maxDamageLines = 32

// damageLines counts them.
type damageLines struct {
	mu      sync.Mutex
	minute  time.Time
	logged  int // in that minute
	omitted int // since the last one
}

// logDamage logs a warning about a block, unless there have been too many.
func (v *Volume) logDamage(message string, attrs ...any) {
	l := &v.damageLines
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := v.o.Now(); now.Sub(l.minute).Abs() >= time.Minute {
		l.minute, l.logged = now, 0
	}
	if l.logged == maxDamageLines {
		l.omitted++
		return
	}
	if l.omitted > 0 {
		attrs = append(attrs, "omitted", l.omitted)
	}
	l.logged, l.omitted = l.logged+1, 0
	v.o.Log.Warn(message, attrs...)
}

// damagedError is an EIO that concerns one file.
type damagedError struct {
	Damage
	ino   Ino
	block uint64
}

func (e *damagedError) Unwrap() error { return syscall.EIO }
func (e *damagedError) Error() string { return e.File + " is damaged: " + e.Why + ": " + e.Fix }

func isDamage(err error) bool {
	var damaged *damagedError
	return errors.As(err, &damaged)
}

// isUnreadable reports whether an error is that of a bad sector, or of ext4 or XFS for a damaged inode or extent.
func isUnreadable(err error) bool {
	return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EUCLEAN) || errors.Is(err, syscall.EBADMSG)
}

// Damage describes a file with a wrong checksum or an unreadable sector.
type Damage struct{ File, Why, Fix string }

// damage describes the damaged blocks of a file.
func (fs *files) damage(ino Ino, blocks ...uint64) Damage {
	var at []string
	for _, b := range blocks {
		at = append(at, strconv.FormatUint(b*sumBlock, 10))
	}
	return Damage{fs.path(ino),
		fmt.Sprintf("the checksum of its %d bytes at %s is wrong, or the disk cannot read them", sumBlock, strings.Join(at, ", ")),
		fmt.Sprintf("write the file again from a backup, or, to accept the present content, stop the node and run truncate -s 0 %s", fs.sumPath(ino))}
}

// check is read for those who read what no app has asked for. A block that the disk cannot read is damaged, and does
// not stop the volume: that would happen again after each start.
func (fs *files) check(ino Ino, f *file, size, off uint64, buf []byte) error {
	err := fs.read(ino, f, size, off, buf)
	switch {
	case !isUnreadable(err) || isDamage(err):
		return err
	case uint64(len(buf)) <= sumBlock-off%sumBlock:
		return &damagedError{fs.damage(ino, off/sumBlock), ino, off / sumBlock}
	}
	for err = nil; err == nil && len(buf) > 0; { // to find the block
		n := min(uint64(len(buf)), sumBlock-off%sumBlock)
		err = fs.check(ino, f, size, off, buf[:n])
		off, buf = off+n, buf[n:]
	}
	return err
}

// remains reads what is left of a damaged block: zeros if the disk cannot read it.
func (fs *files) remains(ino Ino, f *file, size, off uint64, buf []byte) error {
	if err := fs.fill(ino, f, size, off, buf); !isUnreadable(err) {
		return err
	}
	clear(buf)
	return nil
}

// Damaged lists the files in which damaged blocks were found that are still damaged, and cannot be repaired.
func (v *Volume) Damaged() (out []Damage) {
	damaged := map[Ino][]uint64{}
	for ino, f := range v.files.damagedFiles() {
		if blocks := v.recheckDamage(ino, f); len(blocks) > 0 {
			damaged[ino] = blocks
		}
		v.files.release(f)
	}
	if len(damaged) == 0 { // without waiting for the volume's lock
		return nil
	}
	v.mu.RLock()
	paths := v.damagePaths.find(v.t, maps.Keys(damaged))
	v.mu.RUnlock()
	for ino, blocks := range damaged {
		d, which := v.files.damage(ino, blocks...), "a removed file that is still open"
		if path, ok := paths[ino]; ok {
			which = fmt.Sprintf("%.*q", maxDamagePath, path)
		}
		d.Why = fmt.Sprintf("it has the data of %s (inode %d), and %s", which, ino, d.Why)
		out = append(out, d)
	}
	slices.SortFunc(out, func(a, b Damage) int { return strings.Compare(a.File, b.File) })
	return out
}

// HasDamage reports whether Damaged may list a file. It reads none, and waits for nobody.
func (v *Volume) HasDamage() bool {
	found := v.files.damagedFiles()
	for _, f := range found {
		v.files.release(f)
	}
	return len(found) > 0
}

// recheckDamage reads the damaged blocks of a file again, repairs them up to the first for which that fails, and
// forgets the repaired ones.
func (v *Volume) recheckDamage(ino Ino, f *file) (out []uint64) {
	for _, b := range v.files.damagedBlocks(f) {
		if v.isDamaged(ino, b) && (len(out) > 0 || v.mend(ino, b) != nil) {
			out = append(out, b)
		} else {
			v.files.removeDamage(f, b)
		}
	}
	return out
}

// damagedFiles returns the files with known damage, each acquired.
func (fs *files) damagedFiles() map[Ino]*file {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	out := map[Ino]*file{}
	for ino, f := range fs.byNo {
		if len(f.damaged) > 0 && len(out) < maxDamage {
			f.users++
			out[ino] = f
		}
	}
	return out
}

// addDamage records a damaged block, and reports whether it is the first of its file.
func (fs *files) addDamage(f *file, block uint64) (first bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	first = len(f.damaged) == 0
	if len(f.damaged) < maxDamageOfFile && !slices.Contains(f.damaged, block) {
		f.damaged = append(f.damaged, block)
		slices.Sort(f.damaged)
	}
	return first
}

func (fs *files) removeDamage(f *file, block uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f.damaged = slices.DeleteFunc(f.damaged, func(b uint64) bool { return b == block })
}

func (fs *files) damagedBlocks(f *file) []uint64 {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return slices.Clone(f.damaged)
}

// Mend repairs the damage that has caused an error of a read or a change, with the block of another copy. It reports
// whether the call should be repeated: false for nil and for other errors. It waits for the log and for other nodes.
func (v *Volume) Mend(cause error) (retry bool) {
	if cause == nil {
		return false
	}
	var d *damagedError
	if !errors.As(cause, &d) || errors.Is(cause, ErrFailed) {
		return false
	}
	err := v.mend(d.ino, d.block)
	if !v.isDamaged(d.ino, d.block) { // somebody else may have repaired or replaced it
		return true
	}
	v.logDamage("volume: a damaged block cannot be repaired", "file", d.File, "block", d.block, "err", err)
	return false
}

// isDamaged reads a block again. It is false after other errors, such as that of a removed file.
func (v *Volume) isDamaged(ino Ino, block uint64) bool {
	_, _, _, err := v.readWith(ino, block*sumBlock, make([]byte, 1), v.files.check)
	return isDamage(err)
}

var errOtherData = errors.New("the other copy has other data")

// untried is the error for a node that may have a block, but could not be asked, or whose block could not be written.
type untried string

func (node untried) Error() string { return "node " + string(node) + " may have it" }

// mend repairs one block.
func (v *Volume) mend(ino Ino, block uint64) error {
	err := errors.New("no other copy has supplied it")
	if v.o.Others == nil {
		return err
	}
	if err := v.Sync(); err != nil { // the copies may lack the last change of the block
		return err
	}
	for other := range v.o.Others(ino, block) {
		failed := other.Err
		if failed == nil {
			failed = v.replaceBlock(ino, block, other)
		}
		if failed == nil {
			v.logDamage("volume: repaired a damaged block", "file", v.files.path(ino), "block", block)
			return nil
		}
		if failed != errOtherData {
			failed = fmt.Errorf("%w: %w", untried(other.From), failed)
		}
		err = fmt.Errorf("%w; %w", err, failed)
	}
	return err
}

// fits reports whether the block of another copy is what a damaged one with a checksum should be. If its checksum is another,
// that copy must be at a position of this log since which the block has not changed. Called with the file's mu held.
func (v *Volume) fits(a Attr, f *file, block uint64, sum uint32, other Block) bool {
	now := v.Position()
	v.files.mu.Lock()
	lostAt, inMemory := v.files.lostAt, f.recent[block] != 0
	v.files.mu.Unlock()
	since := func(lsn uint64) bool {
		return other.At.Epoch == now.Epoch && other.At.LSN <= now.LSN && other.At.LSN >= max(1, lsn)
	}
	switch {
	case len(other.Data) != sumBlock || block*sumBlock >= a.Size || sum == 0:
		return false
	case sum == sumOf(other.Data):
		return true
	case sum == sumLost:
		return since(lostAt)
	case inMemory:
		return false
	}
	own := make([]byte, sumBlock) // if both have the same, it is the stored checksum that is damaged
	return since(v.summedAt.Load()) && v.files.fill(a.Ino, f, a.Size, block*sumBlock, own) == nil && bytes.Equal(own, other.Data)
}

// replaceBlock uses the block of another copy if it fits.
func (v *Volume) replaceBlock(ino Ino, block uint64, other Block) error {
	f := v.files.acquire(ino)
	defer v.files.release(f)
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := v.stopAfter(v.files.settle(ino, f, true)); err != nil {
		return err
	}
	a, err := v.Attr(ino)
	if err != nil {
		return err
	}
	sums, err := v.files.sumsOf(ino, f, block, block+1)
	if err != nil {
		return err
	}
	at, sum := block*sumBlock, sumOf(other.Data)
	if !v.fits(a, f, block, sums[0], other) {
		return errOtherData
	}
	h, err := v.files.handle(ino, f, a.Size, true)
	if err != nil {
		return err
	}
	v.files.markDirty(f) // the file may be new
	if _, err := h.WriteAt(other.Data[:min(sumBlock, a.Size-at)], int64(at)); err != nil {
		return err
	}
	if a.Size < at+sumBlock { // the damage may be after the end
		if err := h.Truncate(int64(a.Size)); err != nil {
			return err
		}
	}
	if err := h.Sync(); err != nil { // the log does not have it
		return v.fail(err)
	}
	if err := v.files.setSum(ino, f, block, sum); err != nil {
		return err
	}
	v.files.removeDamage(f, block)
	return nil
}

// Block is what Mend needs of another copy.
type Block struct {
	Data []byte   // 4 KiB, with zeros after the end of the file
	At   Position // of that copy when it had this data; zero: not known
	From string   // the node
	Err  error    // not nil: it could not be asked
}

// Block returns a block for another copy.
func (v *Volume) Block(ino Ino, block uint64) (Block, error) {
	v.adopting.Lock() // waits until a copy has applied what it has acknowledged
	b := Block{Data: make([]byte, sumBlock)}
	v.adopting.Unlock()
	_, _, _, err := v.readWith(ino, block*sumBlock, b.Data, func(ino Ino, f *file, size, off uint64, buf []byte) error {
		b.At = v.Position()
		return v.files.check(ino, f, size, off, buf)
	})
	if err != nil {
		return b, err
	}
	return b, v.Wait(b.At.LSN) // so the copies of a primary have got that far
}

// markForReplay stores sumLost for a damaged block that has changed since the checkpoint, because a replay cannot verify
// it. The next checkpoint stores its true checksum. Called with the file's mu held.
func (fs *files) markForReplay(ino Ino, f *file, block uint64) error {
	fs.mu.Lock()
	changed := f.stale.has(block) && f.recent[block] != 0
	fs.mu.Unlock()
	if !changed {
		return nil
	}
	return fs.replaceStored(ino, f, block, sumLost)
}

// lostWith records that the record with an LSN has changed a block with sumLost.
func (fs *files) lostWith(lsn uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.lostAt = max(fs.lostAt, lsn)
}
