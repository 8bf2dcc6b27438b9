package state

import (
	"strings"

	"github.com/tidwall/btree"
)

// index has rows of a table in the order of a value, and of their ids. Versions of an index share the nodes of their
// B-trees that neither has changed.
type index = btree.BTreeG[entry]

// entry is a row in an index. The value is empty in the primary one.
type entry struct {
	value, id string
	row       any
}

// degree is half the number of entries in a node. A commit copies each node on the path to a row that it has changed.
const degree = 8

func newIndex() *index {
	return btree.NewBTreeGOptions(func(a, b entry) bool {
		if c := strings.Compare(a.value, b.value); c != 0 {
			return c < 0
		}
		return a.id < b.id
	}, btree.Options{Degree: degree, NoLocks: true}) // only the transaction that has copied one writes to it
}

// tableData is one version of a table.
type tableData struct {
	index   uint64        // of the last change; 0: there was none
	indexes []*index      // the primary one, then those of definition.secondary
	changed chan struct{} // closed when a later version is committed
}

// draft is what a transaction has done to a table.
type draft struct {
	before *tableData // the committed version; nil: the transaction has no version of its own
	own    uint32     // bits of the indexes that nobody else reads, so that they can be changed in place
}

// read returns an index for an iteration, during which a transaction may write.
func (s *Snapshot) read(d *definition, i int) *index {
	if s.drafts != nil {
		s.drafts[d.number].own &^= 1 << i
	}
	return s.tables[d.number].indexes[i]
}

// table returns the transaction's version of a table.
func (t *Tx) table(d *definition) *tableData {
	if dr := &t.drafts[d.number]; dr.before == nil {
		dr.before = t.tables[d.number]
		t.tables[d.number] = dr.before.next()
	}
	return t.tables[d.number]
}

func (d *tableData) next() *tableData {
	return &tableData{index: d.index, indexes: append([]*index(nil), d.indexes...), changed: make(chan struct{})}
}

// write returns an index that the transaction may change.
func (t *Tx) write(d *definition, i int) *index {
	data := t.table(d)
	if dr := &t.drafts[d.number]; dr.own&(1<<i) == 0 {
		dr.own |= 1 << i
		data.indexes[i] = data.indexes[i].Copy()
	}
	return data.indexes[i]
}

// set stores a row in all indexes of its table; nil removes it. It reports whether there was one with the id.
func (t *Tx) set(d *definition, id string, row any) (existed bool) {
	var old entry
	if row != nil {
		old, existed = t.write(d, 0).Set(entry{id: id, row: row})
	} else if old, existed = t.tables[d.number].indexes[0].Get(entry{id: id}); existed {
		t.write(d, 0).Delete(old)
	} else {
		return false
	}
	for i, s := range d.secondary {
		was, is := s.of(old.row), s.of(row)
		if was != "" && was != is {
			t.write(d, 1+i).Delete(entry{value: was, id: id})
		}
		if is != "" {
			t.write(d, 1+i).Set(entry{is, id, row})
		}
	}
	if t.written != nil {
		t.written[RowID{d.name, id}] = struct{}{}
	}
	return existed
}

// secondary is an index besides that of the ids. Rows whose value is empty are not in it.
type secondary struct {
	name  string
	value func(row any) string
}

func (s secondary) of(row any) string {
	if row == nil {
		return ""
	}
	return s.value(row)
}
