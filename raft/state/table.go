package state

import (
	"iter"
	"slices"
	"strings"

	"appliance/raft/model"
)

// Table is the typed access to one table. The returned rows are shared and must
// not be changed.
type Table[T any] struct {
	Name string
	def  *definition
	key  func(*T) string
	meta func(*T) *model.Meta
}

// Get returns the row with the id, or nil.
func (t Table[T]) Get(s *Snapshot, id string) *T {
	row, _ := t.def.get(s, id).(*T)
	return row
}

// All yields every row in the order of ids.
func (t Table[T]) All(s *Snapshot) iter.Seq[*T] { return t.Prefix(s, "") }

// Prefix yields the rows whose id begins with prefix, in the order of ids.
//
// Here and in By, ids and values count as if a zero byte followed them. So it was in earlier versions, and all must apply
// the log in the same way.
func (t Table[T]) Prefix(s *Snapshot, prefix string) iter.Seq[*T] {
	return func(yield func(*T) bool) {
		first := strings.TrimSuffix(prefix, "\x00")
		s.read(t.def, 0).Ascend(entry{id: first}, func(e entry) bool {
			return (e.id == first || strings.HasPrefix(e.id, prefix)) && yield(e.row.(*T))
		})
	}
}

// By yields the rows whose secondary index has the value, in the order of ids. No row has the empty one.
func (t Table[T]) By(s *Snapshot, index, value string) iter.Seq[*T] {
	i := slices.IndexFunc(t.def.secondary, func(s secondary) bool { return s.name == index })
	if i < 0 {
		panic("state: the table " + t.Name + " has no index " + index)
	}
	return func(yield func(*T) bool) {
		s.read(t.def, 1+i).Ascend(entry{value: value}, func(e entry) bool {
			rest, begins := strings.CutPrefix(e.value, value)
			return begins && (rest == "" || rest[0] == 0) && yield(e.row.(*T))
		})
	}
}

// Last returns the row with the greatest id, nil if the table is empty.
func (t Table[T]) Last(s *Snapshot) *T {
	e, _ := s.tables[t.def.number].indexes[0].Max()
	row, _ := e.row.(*T)
	return row
}

// Count is the number of rows.
func (t Table[T]) Count(s *Snapshot) int { return s.tables[t.def.number].indexes[0].Len() }

// Index is the log index of the table's last change.
func (t Table[T]) Index(s *Snapshot) uint64 { return s.tables[t.def.number].index }

// Put stores the row, which the state then owns, and sets its log index.
func (t Table[T]) Put(tx *Tx, index uint64, row *T) {
	t.Replace(tx, index, t.Get(&tx.Snapshot, t.key(row)), row)
}

// Replace is Put for a caller that has the present row with the same id, nil if there is none.
func (t Table[T]) Replace(tx *Tx, index uint64, old, row *T) {
	m := t.meta(row)
	m.CreateIndex, m.ModifyIndex = index, index
	if old != nil {
		m.CreateIndex = t.meta(old).CreateIndex
	}
	tx.set(t.def, t.key(row), row)
	tx.touch(t.def, index)
}

// Delete removes the row with the id and reports whether there was one.
func (t Table[T]) Delete(tx *Tx, index uint64, id string) bool {
	existed := tx.set(t.def, id, nil)
	if existed {
		tx.touch(t.def, index)
	}
	return existed
}

// restore inserts a row from a snapshot as it is.
func (t Table[T]) restore(tx *Tx, row *T) { tx.set(t.def, t.key(row), row) }

func (t Table[T]) each(s *Snapshot, fn func(any) error) error {
	for row := range t.All(s) {
		if err := fn(row); err != nil {
			return err
		}
	}
	return nil
}
