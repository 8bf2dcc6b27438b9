package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"appliance/nfs/proto"
	"appliance/raft/sleep"
)

// Limits of Damaged. Further damage is reported when it is read again.
const (
	maxDamage       = 16 // files
	maxDamageOfFile = 16 // blocks
)

// damagedError is an EIO that concerns one file.
type damagedError struct {
	Damage
	block uint64
}

func (e *damagedError) Unwrap() error { return syscall.EIO }
func (e *damagedError) Error() string { return e.File + " is damaged: " + e.Why + ": " + e.Fix }

// Damage describes a file with a wrong checksum.
type Damage struct{ File, Why, Fix string }

// damage describes the damaged blocks of a file.
func (fs *files) damage(ino Ino, blocks ...uint64) Damage {
	var at []string
	for _, b := range blocks {
		at = append(at, strconv.FormatUint(b*sumBlock, 10))
	}
	return Damage{fs.path(ino),
		fmt.Sprintf("the checksum of its %d bytes at %s is wrong", sumBlock, strings.Join(at, ", ")),
		"write them again from a backup, or, to accept the present content, stop the node and remove " + fs.sumPath(ino)}
}

// Damaged lists the files in which damaged blocks were found that are still damaged.
func (v *Volume) Damaged() (out []Damage) {
	for ino, f := range v.files.damagedFiles() {
		if blocks := v.recheckDamage(ino, f); len(blocks) > 0 {
			out = append(out, v.files.damage(ino, blocks...))
		}
		v.files.release(f)
	}
	slices.SortFunc(out, func(a, b Damage) int { return strings.Compare(a.File, b.File) })
	return out
}

// recheckDamage reads the damaged blocks of a file again and forgets the repaired ones.
func (v *Volume) recheckDamage(ino Ino, f *file) (out []uint64) {
	for _, b := range v.files.damagedBlocks(f) {
		if _, _, _, err := v.Read(ino, b*sumBlock, make([]byte, 1)); errors.Is(err, syscall.EIO) {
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

// Mend repairs the known damage of a file with blocks of another copy, which fetch returns: 4 KiB, with zeros
// after the end of the file. A block is used only if it has the checksum of the lost one. It reports whether
// anything was repaired.
func (v *Volume) Mend(ino Ino, fetch func(block uint64) ([]byte, error)) (mended bool) {
	a, err := v.Attr(ino)
	if err != nil {
		return false
	}
	f := v.files.acquire(ino)
	defer v.files.release(f)
	for _, b := range v.files.damagedBlocks(f) {
		data, err := fetch(b)
		if err == nil {
			err = v.files.mend(ino, f, a.Size, b, data)
		}
		if err != nil {
			v.o.Log.Warn("volume: a damaged block cannot be repaired", "file", v.files.path(ino), "block", b, "err", err)
			continue
		}
		v.o.Log.Info("volume: repaired a damaged block", "file", v.files.path(ino), "block", b)
		mended = true
	}
	return mended
}

func (fs *files) mend(ino Ino, f *file, size, block uint64, data []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	sums, _, err := fs.sumsOf(ino, f, block, block+1)
	if err != nil {
		return err
	}
	at := block * sumBlock
	if len(data) != sumBlock || sums[0] != sumOf(data) || at >= size {
		return errors.New("the other copy has other data")
	}
	if err := fs.write(ino, f, size, at, data[:min(sumBlock, size-at)]); err != nil {
		return err
	}
	fs.removeDamage(f, block)
	return nil
}

// Block returns what Mend needs of another copy.
func (v *Volume) Block(ino Ino, block uint64) ([]byte, error) {
	data := make([]byte, sumBlock)
	_, _, _, err := v.Read(ino, block*sumBlock, data)
	return data, err
}

const (
	scrubPiece = 1 << 20
	scrubPause = 50 * time.Millisecond // after each piece, so that the disk has time for others
)

// Scrub reads all data once, slowly, so that damage is found while other copies are good. mend is called for a
// damaged file, and returns whether it has repaired anything.
func (v *Volume) Scrub(ctx context.Context, mend func(Ino) bool) error {
	v.mu.RLock()
	var all []Ino
	for ino, n := range v.t.inodes {
		if n.Kind == proto.Reg && n.Size > 0 {
			all = append(all, ino)
		}
	}
	v.mu.RUnlock()
	buf := make([]byte, scrubPiece)
	for _, ino := range all {
		for off := uint64(0); ; off += scrubPiece {
			_, eof, _, err := v.Read(ino, off, buf)
			for errors.Is(err, syscall.EIO) && ctx.Err() == nil && mend(ino) {
				_, eof, _, err = v.Read(ino, off, buf)
			}
			if err := cmp.Or(v.Err(), sleep.For(ctx, scrubPause)); err != nil {
				return err
			}
			if eof || errors.Is(err, syscall.ESTALE) { // removed meanwhile
				break
			}
		}
	}
	return nil
}
