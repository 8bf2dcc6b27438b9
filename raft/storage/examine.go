package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"appliance/raft/durable"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
)

// exam is the result of reading a whole data directory, which changes nothing.
type exam struct {
	files       Files
	meta        metaContent
	rebuild     bool // the metadata database has to be rebuilt
	metaDamaged bool // because it is damaged
	found       bool // there is a log
	newer       bool // the database is newer than its copy: see metaCopy.Tx
	first, last uint64
	lastTerm    uint64
	sums        []uint32 // of first..last
	servers     hraft.Configuration
	snaps       []snapFile
	best        *snapFile // the newest intact one
	tail        tailRecord
	hasTail     bool
	unsynced    []string   // the newest snapshot and segment: a killed process may have left them in the page cache
	wipe        *wipeRange // an unfinished write, nil if there is none
	aside       []string   // segments and snapshots that are damaged and not needed
	damage      []Damage
	copy        *durable.Slots // open after repair
}

// wipeRange is a part of a file to be overwritten with zeros.
type wipeRange struct {
	path       string
	begin, end int64
	why        string
}

// examine reads all files of a log and compares them with their checksums, with each other and with the second copies.
func examine(f Files) (*exam, error) {
	e := &exam{files: f}
	var err error
	if e.tail, e.hasTail, err = readTail(filepath.Join(f.copies(), tailFile)); err != nil {
		return nil, err
	}
	if e.snaps, err = readSnapshots(f.Dir); err != nil {
		return nil, err
	}
	for i := range e.snaps {
		if s := &e.snaps[i]; s.damage == nil && (e.best == nil || s.index > e.best.index) {
			e.best = s
		}
	}
	if e.best != nil {
		e.unsynced = append(e.unsynced, e.best.dir)
	}
	e.readMeta()
	if len(e.damage) > 0 {
		return e, nil
	}
	if err := e.readSegments(); err != nil {
		return nil, err
	}
	e.compareTail()
	e.checkSnapshots()
	return e, nil
}

func (e *exam) bad(file, format string, args ...any) {
	e.damage = append(e.damage, Damage{file, fmt.Sprintf(format, args...)})
}

// readMeta reads the list of segments and the vote.
func (e *exam) readMeta() {
	path := filepath.Join(e.files.log(), metadb.FileName)
	var err error
	if e.meta, e.found, e.rebuild, e.newer, err = chooseMeta(e.files.log(), e.files.copies()); err != nil {
		e.bad(path, "%v", cause(err))
		return
	}
	e.metaDamaged = e.rebuild && !e.newer
	old, _ := filepath.Glob(filepath.Join(e.files.log(), "*.wal"))
	if !e.found && (len(old) > 0 || len(e.snaps) > 0 || e.hasTail) {
		e.bad(path, "it is missing, and with it the vote")
	}
}

func (e *exam) readSegments() error {
	all := e.meta.State.Segments
	for i, info := range all {
		path := segmentPath(e.files.log(), info)
		sealed := !info.SealTime.IsZero()
		s, err := scanSegment(path, info)
		switch {
		case errors.Is(err, fs.ErrNotExist) && !sealed && i == len(all)-1:
			s = &segment{} // it is created with its first entry; if it had any, compareTail finds out
		case err != nil && !sealed:
			e.bad(path, "%v", cause(err))
			continue
		}
		if sealed {
			if what := incomplete(info, s, err); what == "" {
				e.addEntries(path, info, s, info.MaxIndex)
			} else if e.best != nil && e.best.index >= info.MaxIndex {
				e.dropSegments(all[:i+1], all[i+1:])
			} else {
				e.bad(path, "%s", what)
			}
			continue
		}
		e.addEntries(path, info, s, info.BaseIndex+uint64(len(s.entries))-1)
		if err == nil {
			e.unsynced = append(e.unsynced, path)
		}
		if s.indexStart != 0 {
			e.meta.State, e.rebuild = rotated(e.meta.State, s, time.Now()), true
		}
		if s.dirty > 0 {
			e.wipe = &wipeRange{path, s.end, s.dirty, s.bad}
		}
	}
	return nil
}

// incomplete returns what is wrong with a sealed segment, "" if it is complete.
func incomplete(info types.SegmentInfo, s *segment, err error) string {
	if err != nil {
		return cause(err).Error()
	}
	have := info.BaseIndex + uint64(len(s.entries)) - 1
	switch {
	case s.indexStart != 0 && s.indexStart == info.IndexStart && have >= info.MaxIndex:
		return ""
	case s.bad != "":
		return fmt.Sprintf("%s: entries from %d on cannot be read", s.bad, have+1)
	}
	return fmt.Sprintf("it ends with entry %d of %d", have, info.MaxIndex)
}

// dropSegments removes segments from the log whose entries are all covered by a snapshot. Only masters that were away
// need them, and those get the snapshot instead.
func (e *exam) dropSegments(gone, rest []types.SegmentInfo) {
	for _, info := range gone {
		if path := segmentPath(e.files.log(), info); exists(path) && !slices.Contains(e.aside, path) {
			e.aside = append(e.aside, path)
		}
	}
	e.first, e.last, e.lastTerm, e.sums = 0, 0, 0, nil
	e.meta.State.Segments, e.rebuild = rest, true
}

// addEntries adds the entries of a segment up to last.
func (e *exam) addEntries(path string, info types.SegmentInfo, s *segment, last uint64) {
	if len(s.entries) == 0 || last < info.MinIndex {
		return
	}
	if e.last > 0 && info.MinIndex != e.last+1 {
		e.bad(path, "it begins with entry %d, and %d comes next", info.MinIndex, e.last+1)
		return
	}
	if e.last == 0 {
		e.first = info.MinIndex
	}
	for i := info.MinIndex; i <= last; i++ {
		e.sums = append(e.sums, s.entries[i-info.BaseIndex].sum)
	}
	e.last, e.lastTerm = last, s.entries[last-info.BaseIndex].term
	if s.servers != nil {
		e.servers = decodeServers(s.servers)
	}
}

func decodeServers(raw []byte) (c hraft.Configuration) {
	defer func() {
		if recover() != nil {
			c = hraft.Configuration{}
		}
	}()
	return hraft.DecodeConfiguration(raw)
}

// compareTail distinguishes a damaged end of the log from an unfinished write: the tail record says which entries were
// stored.
func (e *exam) compareTail() {
	if len(e.damage) > 0 {
		return
	}
	if !e.hasTail || e.newer {
		if e.wipe != nil {
			e.bad(e.wipe.path, "%s, and it is not known what was stored after entry %d", e.wipe.why, e.last)
		}
		return
	}
	switch {
	case e.tail.last > e.last:
		file, why := segmentOf(e.files.log(), e.tail.last), "it ends too early"
		if n := len(e.meta.State.Segments); n > 0 {
			file = segmentPath(e.files.log(), e.meta.State.Segments[n-1])
		}
		if !exists(file) {
			why = "it is missing"
		}
		if e.wipe != nil {
			file, why = e.wipe.path, e.wipe.why
		}
		e.bad(file, "%s: entries %d to %d were stored and cannot be read", why, e.last+1, e.tail.last)
	case e.tail.last >= e.first && e.tail.last > 0 && e.sums[e.tail.last-e.first] != e.tail.sum:
		e.bad(segmentOf(e.files.log(), e.tail.last), "entry %d is not the one that was stored", e.tail.last)
	}
}

// checkSnapshots decides which damaged snapshots are not needed: an older snapshot and the log after it give the same
// state if no entry between them is missing.
func (e *exam) checkSnapshots() {
	var floor uint64
	if e.best != nil {
		floor = e.best.index
		if len(e.servers.Servers) == 0 {
			e.servers = e.best.conf
		}
	}
	whole := e.last > 0 && e.first <= floor+1
	for _, s := range e.snaps {
		switch {
		case s.damage == nil:
		case s.index <= floor || whole && e.last >= s.index:
			e.aside = append(e.aside, s.dir)
		default:
			e.damage = append(e.damage, *s.damage)
		}
	}
	if len(e.damage) > 0 {
		return
	}
	dir := filepath.Join(e.files.Dir, snapDir)
	if e.last > 0 && !whole && e.last > floor {
		e.bad(dir, "the snapshot up to entry %d is missing: the log begins with entry %d", e.first-1, e.first)
	}
	if e.hasTail && !e.newer && max(floor, e.last) < e.tail.snap {
		e.bad(dir, "the snapshot up to entry %d is missing", e.tail.snap)
	}
}

// err returns a DamageError if the log must not be opened.
func (e *exam) err() error {
	if len(e.damage) == 0 {
		return nil
	}
	return &DamageError{Files: e.damage}
}

// repair makes the repairs that lose nothing, and opens the second copy of the database. Damaged files that are not
// needed are moved aside.
func (e *exam) repair(log hclog.Logger) error {
	for _, path := range e.unsynced { // from now on they count as stored
		if err := durable.SyncFile(path); err != nil {
			return err
		}
	}
	aside := e.files.aside()
	if err := os.MkdirAll(e.files.copies(), 0o700); err != nil {
		return err
	}
	var err error
	if e.copy, err = durable.OpenSlots(filepath.Join(e.files.copies(), metaCopyFile), metaSlot); err != nil {
		return err
	}
	for _, path := range e.aside {
		place, err := durable.Aside(path, aside, time.Now())
		if err != nil {
			return err
		}
		log.Warn("damaged files were moved aside; their content is in an intact snapshot or in the log", "files", path, "damaged", place)
	}
	if e.rebuild {
		path := filepath.Join(e.files.log(), metadb.FileName)
		if e.metaDamaged && exists(path) {
			place, err := durable.Aside(path, aside, time.Now())
			if err != nil {
				return err
			}
			log.Warn("a damaged file was restored from its second copy", "file", path, "damaged", place)
		}
		if err := rebuildMeta(e.files.log(), e.copy, e.meta); err != nil {
			return err
		}
	}
	if w := e.wipe; w != nil {
		log.Warn("an unfinished write at the end of the log was removed", "file", w.path, "why", w.why, "last", e.last)
		if err := wipe(w.path, w.begin, w.end); err != nil {
			return err
		}
	}
	for _, s := range e.snaps {
		if s.damage == nil && s.noSum {
			if err := sealSnapshot(s.dir); err != nil {
				return err
			}
		}
	}
	return nil
}

// record returns the tail record for the entries and snapshots that were found.
func (e *exam) record() tailRecord {
	r := tailRecord{last: e.last, snap: e.tail.snap}
	if e.best != nil {
		r.snap = max(r.snap, e.best.index)
	}
	if n := len(e.sums); n > 0 {
		r.sum = e.sums[n-1]
	}
	return r
}
