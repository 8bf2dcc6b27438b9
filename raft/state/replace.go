package state

import "slices"

// Counts returns the number of rows per table.
func (s *Snapshot) Counts() map[string]int {
	out := map[string]int{}
	for _, d := range registered {
		out[d.name] = d.count(s)
	}
	return out
}

// Replace replaces the content of every table but the kept ones by that of
// another view. Rows keep the index of their creation; all of them get index as
// the index of their last change, so that readers notice the replacement.
func (t *Tx) Replace(index uint64, from *Snapshot, keep ...string) {
	for _, d := range registered {
		if !slices.Contains(keep, d.name) {
			d.replace(t, index, from)
		}
	}
}

func (t Table[T]) replace(tx *Tx, index uint64, from *Snapshot) {
	old := slices.Collect(t.All(&tx.Snapshot))
	for _, row := range old {
		if t.Get(from, t.key(row)) == nil {
			t.Delete(tx, index, t.key(row))
		}
	}
	for row := range t.All(from) {
		next := *row
		m := t.meta(&next)
		m.CreateIndex, m.ModifyIndex = min(m.CreateIndex, index), index
		tx.set(t.def, t.key(&next), &next)
		tx.touch(t.def, index)
	}
}
