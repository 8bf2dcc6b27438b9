package store

import (
	"bytes"
	"fmt"
	"iter"
	"slices"
)

// Salvage follows the parts of a backup of which some bytes cannot be read any more. It tells from the inode table which
// parts were there, and collects the blocks that are lost with them. Not safe for concurrent use.
type Salvage struct {
	t       *Table
	left    []Ino // files with data whose first part is still to come, sorted
	hole    bool  // the last part has ended before its file
	guessed bool  // the last part is one of Guess

	lost    []byte // see LostPart
	damaged map[Ino]bool
}

// NewSalvage begins with the content of a backup's first part.
func NewSalvage(first []byte) (*Salvage, error) {
	t, err := decodeSnapshot(first, "the backup")
	if err != nil {
		return nil, err
	}
	left := t.filesFrom(Root)
	slices.Sort(left)
	return &Salvage{t: t, left: left, damaged: map[Ino]bool{}}, nil
}

// Next returns the name and the size in bytes of the next part, if that is the data of a file without large holes. ok is
// false if it cannot be told: after a large hole, and after the last file.
func (s *Salvage) Next() (name string, size int64, ok bool) {
	if s.hole || len(s.left) == 0 {
		return "", 0, false
	}
	return dataName(s.left[0], 0), int64(s.t.inodes[s.left[0]].Size), true
}

// Guess takes the part of Next for one whose name and size are lost. If that file has large holes, the part was shorter. So
// the result counts only when Found has accepted a later part.
func (s *Salvage) Guess() { s.left, s.guessed = s.left[1:], true }

// Found takes a part whose name and size were read. It reports whether that agrees with the guesses before it.
func (s *Salvage) Found(name string, size int64) bool {
	ino, off, data := DataOf(name)
	expected := name == LostPart || name == segmentPath("", s.t.lsn+1)
	if len(s.left) > 0 {
		if expected = name == dataName(s.left[0], 0); expected {
			s.left = s.left[1:]
		}
	}
	n := s.t.inodes[ino]
	s.hole = data && n != nil && off+uint64(size) < n.Size
	ok := expected || !s.guessed
	s.guessed = false
	return ok
}

// Lose notes that the bytes of a part from one offset up to another are lost. It reports whether the volume can do without
// them: that is so only for the data of files.
func (s *Salvage) Lose(part string, from, to int64) bool {
	ino, off, data := DataOf(part)
	if data {
		first, end := span(off+uint64(from), uint64(to-from))
		s.lost, s.damaged[ino] = fmt.Appendln(s.lost, ino, first, end), true
	}
	return data
}

// WereLost takes the content of the backup's own LostPart, for Paths.
func (s *Salvage) WereLost(part []byte) {
	for line := range bytes.Lines(part) {
		var ino Ino
		_, _ = fmt.Sscan(string(line), &ino) // RestorePart checks it
		s.damaged[ino] = true
	}
}

// Lost returns the content of a LostPart for what Lose was told. A backup may have several such parts.
func (s *Salvage) Lost() []byte { return s.lost }

// Paths returns the files with lost blocks, with each path from the root of the volume that they had when the backup began.
func (s *Salvage) Paths() iter.Seq2[Ino, string] { return s.t.paths(s.damaged) }
