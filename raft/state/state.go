// Package state has the replicated state of the cluster as typed, indexed,
// immutable tables with watches. Only package command writes to it, and only
// from log entries.
//
// Readers take a Snapshot, which is immutable and costs nothing, and wait on it for the
// next change, so that they miss none between reading and waiting.
package state

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
)

// Store is the current state. Any number of readers may use it while one
// writer (the state machine) commits.
type Store struct {
	writer  sync.Mutex // held by the transaction
	current atomic.Pointer[Snapshot]
}

// New returns an empty state.
func New() *Store {
	empty := &Snapshot{audit: &auditRows{}, changes: &changes{}, changed: make(chan struct{})}
	for _, d := range registered {
		data := &tableData{changed: make(chan struct{})}
		for range 1 + len(d.secondary) {
			data.indexes = append(data.indexes, newIndex())
		}
		empty.tables = append(empty.tables, data)
	}
	s := &Store{}
	s.current.Store(empty)
	return s
}

// replaceBy gives s the state of a store that nobody else uses, and wakes all who wait.
func (s *Store) replaceBy(other *Store) {
	s.writer.Lock()
	defer s.writer.Unlock()
	old := s.current.Swap(other.Snapshot())
	for _, data := range old.tables {
		close(data.changed)
	}
	close(old.changed)
}

// Index is the index of the last applied entry.
func (s *Store) Index() uint64 { return s.Snapshot().Index() }

// Snapshot returns an immutable view of the state as it is now.
func (s *Store) Snapshot() *Snapshot { return s.current.Load() }

// Begin starts the only write transaction. The caller must end it by Commit
// or Abort. Concurrent calls wait for each other.
func (s *Store) Begin() *Tx {
	tx := s.load()
	tx.written = map[RowID]struct{}{}
	return tx
}

// load is Begin for the first rows of a state. Which ones they are is not recorded.
func (s *Store) load() *Tx {
	s.writer.Lock()
	tx := &Tx{Snapshot: *s.Snapshot(), store: s}
	tx.tables, tx.drafts = slices.Clone(tx.tables), make([]draft, len(registered))
	return tx
}

// Snapshot is an immutable view; safe for concurrent use.
type Snapshot struct {
	index   uint64
	tables  []*tableData // in the order of registered
	audit   *auditRows
	changes *changes      // a restore begins new ones
	changed chan struct{} // closed when a later view is committed
	drafts  []draft       // in the order of registered; nil, except in a transaction
}

// Index returns the log index of the view.
func (s *Snapshot) Index() uint64 { return s.index }

// TableIndex returns the log index of a table's last change, 0 if there was none.
func (s *Snapshot) TableIndex(table string) uint64 {
	d := tableNamed(table)
	if d == nil {
		return 0
	}
	return s.tables[d.number].index
}

// Wait blocks until one of the tables has changed since the view was taken,
// the state was replaced by a restore, or ctx has ended, whose error it
// returns. Without tables it waits for any applied entry.
func (s *Snapshot) Wait(ctx context.Context, tables ...string) error {
	on := func(c <-chan struct{}) reflect.SelectCase {
		return reflect.SelectCase{Dir: reflect.SelectRecv, Chan: reflect.ValueOf(c)}
	}
	cases := append(make([]reflect.SelectCase, 0, 2+len(tables)), on(ctx.Done()))
	if len(tables) == 0 {
		cases = append(cases, on(s.changed))
	}
	for _, name := range tables {
		cases = append(cases, on(s.tables[tableNamed(name).number].changed))
	}
	if chosen, _, _ := reflect.Select(cases); chosen == 0 {
		return ctx.Err()
	}
	return nil
}

// WaitIndex blocks until the store has applied index.
func (s *Store) WaitIndex(ctx context.Context, index uint64) error {
	for snap := s.Snapshot(); snap.index < index; snap = s.Snapshot() {
		select {
		case <-snap.changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// Tx is the write transaction of the state machine; not safe for concurrent
// use. Reads through it see its own writes, except those that are made during the iteration that reads.
type Tx struct {
	Snapshot
	store    *Store             // nil after the end
	written  map[RowID]struct{} // or removed; nil: not recorded
	ownAudit bool               // nobody else has Snapshot.audit
}

// Commit makes all writes visible at once, with index as the index of the state.
func (t *Tx) Commit(index uint64) {
	next := t.Snapshot
	next.index, next.drafts, next.changed = index, nil, make(chan struct{})
	t.changes.add(index, t.written, Tasks.Count(&next)) // before anybody sees them
	old := t.store.current.Swap(&next)
	for _, d := range t.drafts {
		if d.before != nil {
			close(d.before.changed)
		}
	}
	close(old.changed)
	t.Abort()
}

// Abort discards all writes. After Commit it has no effect.
func (t *Tx) Abort() {
	if t.store != nil {
		t.store.writer.Unlock()
		t.store, t.drafts = nil, nil
	}
}

// View returns the state in the middle of the transaction, after the entry at
// index. Nobody must wait on it.
func (t *Tx) View(index uint64) *Snapshot {
	view := t.Snapshot
	view.index, view.drafts, view.tables = index, nil, slices.Clone(t.tables)
	for i := range t.drafts {
		if t.drafts[i].own = 0; t.drafts[i].before != nil {
			view.tables[i] = t.tables[i].next()
		}
	}
	t.ownAudit = false
	return &view
}

// touch sets the index of a table's last change.
func (t *Tx) touch(d *definition, index uint64) { t.table(d).index = index }
