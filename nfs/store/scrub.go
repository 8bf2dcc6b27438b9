package store

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"appliance/nfs/proto"
	"appliance/raft/sleep"
)

const (
	scrubName  = "scrub.json"
	scrubPiece = 1 << 20
	scrubPause = 50 * time.Millisecond // after each piece, so that the disk has time for others
	scrubLeast = 32 << 10              // bytes that a small file counts as
	scrubSave  = time.Minute           // how much progress a crash may cost
)

// scrubState is the content of scrubName, with which a scrub continues after a restart.
type scrubState struct {
	Began   time.Time        `json:"began"`
	Ino     Ino              `json:"ino,omitempty"` // with Off, where it continues; 0: it has ended
	Off     uint64           `json:"off,omitempty"`
	Damaged map[Ino][]uint64 `json:"damaged,omitempty"` // blocks

	saved []byte
}

// recallScrub loads the state of the last scrub. Without a valid one, the next begins with the first file.
func (v *Volume) recallScrub() {
	raw, err := os.ReadFile(filepath.Join(v.dir, scrubName))
	if err != nil || json.Unmarshal(raw, &v.scrub) != nil {
		v.scrub = scrubState{}
		return
	}
	v.scrub.saved = raw
	for ino, blocks := range v.scrub.Damaged {
		f := v.files.acquire(ino)
		for _, b := range blocks {
			v.files.addDamage(f, b)
		}
		v.files.release(f)
	}
}

func (v *Volume) saveScrub() error {
	v.scrub.Damaged = map[Ino][]uint64{}
	for ino, f := range v.files.damagedFiles() {
		v.scrub.Damaged[ino] = v.files.damagedBlocks(f)
		v.files.release(f)
	}
	raw, err := json.Marshal(v.scrub)
	if err != nil || bytes.Equal(raw, v.scrub.saved) {
		return err
	}
	f := v.files.acquire(Root) // it has no data, but Close waits for its lock, too
	defer v.files.release(f)
	f.mu.Lock()
	defer f.mu.Unlock()
	if v.files.closed.Load() {
		return errClosed
	}
	if err = replaceFile(filepath.Join(v.dir, scrubName), raw); err == nil {
		v.scrub.saved = raw
	}
	return err
}

// Scrub reads all data once, slowly, so that damage is found and repaired while other copies are good. It continues an
// interrupted scrub, and begins none if the last one began less than every ago. Only one call may run at a time.
func (v *Volume) Scrub(ctx context.Context, every time.Duration) (err error) {
	s := &v.scrub
	defer func() { err = errors.Join(err, v.saveScrub()) }()
	if s.Ino == 0 {
		if v.o.Now().Sub(s.Began).Abs() < every {
			return nil
		}
		s.Began, s.Ino, s.Off = v.o.Now(), Root, 0
		if _, err := readSnapshot(v.dir); err != nil { // at the next Open the table is not in memory any more
			v.o.Log.Warn("volume: the snapshot of the table cannot be read, and is written again; check the disk", "dir", v.dir, "err", err)
			v.badSnapshot.Store(true)
		}
	}
	buf, cost, saved := make([]byte, scrubPiece), 0, time.Now()
	for _, ino := range v.filesFrom(s.Ino) {
		if ino != s.Ino {
			s.Ino, s.Off = ino, 0
		}
		for r := (dataReader{v: v, ino: ino, off: s.Off}); ; {
			a, err := v.Attr(ino)
			if err != nil || r.off >= a.Size { // it may have been removed or truncated
				break
			}
			r.left = a.Size - r.off
			n, err := r.Read(buf)
			if err == nil && r.left > 0 && bytes.Equal(buf[n-min(n, sumBlock):n], zeroBlock[:]) { // a hole may have begun
				var next uint64
				next, _, err = v.nextRun(ino, r.off, a.Size)
				r.off = max(r.off, next)
			}
			if err != nil {
				return err
			}
			s.Off = r.off
			if cost += max(n, scrubLeast); cost >= scrubPiece {
				cost = 0
				if err := sleep.For(ctx, scrubPause); err != nil {
					return err
				}
			}
			if time.Since(saved) > scrubSave {
				saved = time.Now()
				_ = v.saveScrub() // a full disk does not end the scrub; the last attempt reports it
			}
			if r.left == 0 {
				break
			}
		}
		v.files.forget(ino)
	}
	s.Ino, s.Off = 0, 0
	return nil
}

// filesFrom returns the files with data from an inode on, sorted.
func (v *Volume) filesFrom(first Ino) []Ino {
	v.mu.RLock()
	out := v.t.filesFrom(first)
	v.mu.RUnlock()
	slices.Sort(out)
	return out
}

// filesFrom returns the files with data from an inode on, in any order.
func (t *Table) filesFrom(first Ino) (out []Ino) {
	for ino, n := range t.inodes {
		if ino >= first && n.Kind == proto.Reg && n.Size > 0 {
			out = append(out, ino)
		}
	}
	return out
}
