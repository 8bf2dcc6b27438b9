// Package storage keeps the log, the vote and the snapshots of a master in the files of raft-wal and hashicorp/raft. It
// verifies all of them when it opens them, and keeps second copies of small data that must not be lost.
package storage

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/types"
)

// keepSnapshots is how many snapshots are kept.
const keepSnapshots = 2

// ErrSealed says that the log could not create its next segment, for lack of space. It tries again only when it is
// opened the next time.
var ErrSealed = types.ErrSealed

// Files has the paths of a master's raft files.
type Files struct {
	Dir string // log, vote and snapshots; created if missing
	// Copies is the directory for second copies: vote, term, list of segments, last index. It should be outside
	// of Dir; empty means Dir/witness.
	Copies string
	// Aside is the directory to which damaged files are moved that are not needed; empty means Dir/damaged.
	Aside string
}

func (f Files) log() string { return filepath.Join(f.Dir, "log") }

func (f Files) copies() string { return cmp.Or(f.Copies, filepath.Join(f.Dir, "witness")) }

func (f Files) aside() string { return cmp.Or(f.Aside, filepath.Join(f.Dir, "damaged")) }

// SegmentSize returns the size of a segment of the log, which is allocated when the segment is created.
func SegmentSize() uint64 { return uint64(wal.DefaultSegmentSize) }

// Store is the open log, vote and snapshots. Every write is durable when the call returns. The log is monotonic, which
// avoids hashicorp/raft issue 697. Safe for concurrent use as far as the interfaces of hashicorp/raft are.
type Store struct {
	hraft.LogStore // verifies every entry that it reads
	hraft.StableStore
	hraft.SnapshotStore

	log   *checkedLog
	close func() error
}

// Open verifies all files and opens them. It makes repairs that lose nothing, and moves damaged files aside that are not
// needed. If damaged files are needed, the error matches ErrDamaged.
func Open(f Files, log hclog.Logger) (*Store, error) {
	if err := os.MkdirAll(f.log(), 0o700); err != nil {
		return nil, fmt.Errorf("raft directory: %w", err)
	}
	e, err := examine(f)
	if err != nil {
		return nil, fmt.Errorf("verify the log in %s: %w", f.Dir, err)
	}
	if err := e.err(); err != nil {
		return nil, err
	}
	if err := e.repair(log); err != nil {
		if e.copy != nil {
			e.copy.Close()
		}
		return nil, fmt.Errorf("repair the log in %s: %w", f.Dir, err)
	}
	return e.open(log)
}

// open opens the files after repair.
func (e *exam) open(log hclog.Logger) (*Store, error) {
	dir := e.files.log()
	meta := &copiedMeta{dir: dir, file: e.copy, copy: metaCopy{metaContent: metaContent{Stable: map[string][]byte{}}}}
	maps.Copy(meta.copy.Stable, e.meta.Stable)
	w, err := wal.Open(dir, wal.WithLogger(log.Named("wal")), wal.WithMetaStore(meta))
	if err != nil {
		e.copy.Close()
		return nil, fmt.Errorf("open raft log in %s: %w", dir, err)
	}
	t, err := openTail(filepath.Join(e.files.copies(), tailFile), e.record())
	if err != nil {
		w.Close()
		e.copy.Close()
		return nil, fmt.Errorf("open raft log in %s: %w", dir, err)
	}
	checked := &checkedLog{LogStore: w, dir: dir, tail: t, damaged: func(error) {}, first: e.first, sums: e.sums}
	s := &Store{LogStore: checked, StableStore: w, log: checked}
	s.close = func() error { return errors.Join(w.Close(), t.close(), e.copy.Close()) }
	snaps, err := hraft.NewFileSnapshotStoreWithLogger(e.files.Dir, keepSnapshots, log.Named("snapshot"))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open raft directory %s: %w", e.files.Dir, err), s.close())
	}
	s.SnapshotStore = sealedSnaps{SnapshotStore: snaps, dir: e.files.Dir, tail: t}
	return s, nil
}

// OnDamage sets a function that is called when an entry turns out to be damaged while the store is open. The reader is then
// blocked for a while, so that the process can end before raft acts on the error. Call it before the store is used.
func (s *Store) OnDamage(tell func(error)) { s.log.damaged = tell }

// Recordable reports whether the tail record can be written: the next start needs it. It blocks while the disk hangs.
func (s *Store) Recordable() bool { return s.log.tail.change(true, func(*tailRecord) {}) == nil }

// Close closes the files. The store must not be used during or after it: raft-wal does not tolerate that.
func (s *Store) Close() error { return s.close() }

// Contents describes the files of a master.
type Contents struct {
	Found          bool // there is a log; it may be empty
	Last, LastTerm uint64
	// Snapshot is the newest intact one, zero if there is none.
	Snapshot struct{ Index, Term uint64 }
	// Members has all configurations that can be read, the newest first.
	Members []hraft.Configuration
}

// Examine reads all files and changes nothing. With an error that matches ErrDamaged it also returns what can be read.
func Examine(f Files) (Contents, error) {
	e, err := examine(f)
	if err != nil {
		return Contents{}, err
	}
	c := Contents{Found: e.found, Last: e.last, LastTerm: e.lastTerm, Members: []hraft.Configuration{e.servers}}
	if e.best != nil {
		c.Snapshot.Index, c.Snapshot.Term = e.best.index, e.best.term
	}
	for _, s := range e.snaps {
		c.Members = append(c.Members, s.conf)
	}
	return c, e.err()
}
