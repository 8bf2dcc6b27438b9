package state

import (
	"slices"
	"sort"
	"sync"
)

// The last minChanges changed rows are remembered, or one for every changeShare tasks if that is more. A reader that has
// missed more reads the whole table, which then takes about as long.
const (
	minChanges  = 4096
	changeShare = 8
)

// changes are the ids of the rows that were written or removed last, so that readers need not compare whole tables.
type changes struct {
	mu   sync.Mutex
	from uint64 // all changes after this index are known
	last uint64
	rows []changedRow // in the order of indexes
}

type changedRow struct {
	index uint64
	RowID
}

// add records the rows of a commit; nil if they are not known.
func (c *changes) add(index uint64, rows map[RowID]struct{}, tasks int) {
	keep := max(minChanges, tasks/changeShare)
	c.mu.Lock()
	defer c.mu.Unlock()
	again := index <= c.last // two commits with one index, which only tests make, cannot be told apart
	c.last = max(c.last, index)
	if rows == nil || again || len(rows) > keep {
		c.rows, c.from = nil, c.last
		if again {
			c.from++
		}
		return
	}
	for id := range rows {
		c.rows = append(c.rows, changedRow{index, id})
	}
	if drop := len(c.rows) - keep; drop > keep { // seldom, since it copies the others
		c.from = c.rows[drop-1].index
		c.rows = slices.Clone(c.rows[drop:])
	}
}

// Version identifies the content of a view, without keeping it in memory.
type Version struct {
	changes *changes
	index   uint64
}

// Version returns that of the view.
func (s *Snapshot) Version() Version { return Version{s.changes, s.Index()} }

// Since returns the ids of the rows that were written or removed after an earlier version, by table, but not those of the
// audit log; some may be there twice. It returns false if they are not known: too many rows have changed, or a restore has
// replaced the state.
func (s *Snapshot) Since(v Version) (ids map[string][]string, known bool) {
	now := s.Index()
	if s.changes == nil || s.changes != v.changes || now < v.index {
		return nil, false
	}
	s.changes.mu.Lock()
	defer s.changes.mu.Unlock()
	if v.index < s.changes.from {
		return nil, false
	}
	rows := s.changes.rows
	ids = map[string][]string{}
	for _, row := range rows[sort.Search(len(rows), func(i int) bool { return rows[i].index > v.index }):] {
		if row.index > now {
			break
		}
		ids[row.Table] = append(ids[row.Table], row.ID)
	}
	return ids, true
}

// Changed reports whether one of the tables may differ in another version, which may be the zero value.
func (s *Snapshot) Changed(v Version, tables ...string) bool {
	return s.changes != v.changes || s.index < v.index || slices.ContainsFunc(tables, func(table string) bool { return s.TableIndex(table) > v.index })
}

// VersionAt returns the version that the view's state had at an index.
func (s *Snapshot) VersionAt(index uint64) Version { return Version{s.changes, index} }
