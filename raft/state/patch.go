package state

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// RowID names a row.
type RowID struct{ Table, ID string }

// removal is the record of a row that is gone; that of another row is a record of a snapshot.
type removal struct {
	Table string `json:"t"`
	Gone  string `json:"gone"`
}

// Row returns a row, nil if there is none. It must not be changed.
func (s *Snapshot) Row(row RowID) any { return tableNamed(row.Table).get(s, row.ID) }

// Rows returns the ids of a table's rows.
func (s *Snapshot) Rows(table string) (out []RowID) {
	d := tableNamed(table)
	_ = d.each(s, func(row any) error { // only fn returns errors
		out = append(out, RowID{table, d.id(row)})
		return nil
	})
	return out
}

// AppendPatch appends the present content of a row to b, as a record for Store.Patch.
func (s *Snapshot) AppendPatch(b []byte, row RowID) ([]byte, error) {
	d := tableNamed(row.Table)
	now := s.Row(row)
	if now == nil {
		raw, err := json.Marshal(removal{row.Table, row.ID})
		return append(append(b, raw...), '\n'), err
	}
	raw, err := json.Marshal(now)
	return append(append(append(b, d.before...), raw...), "}\n"...), err
}

// Patch applies records of AppendPatch and commits them with index. With whole they are the entire state: all other rows
// are removed. On an error nothing has changed; if a newer version could read the records, it is a NewerError.
func (s *Store) Patch(index uint64, whole bool, in io.Reader) error {
	changes, err := readPatch(in)
	if err != nil {
		return err
	}
	if whole {
		next := New()
		next.load().patch(index, changes)
		s.replaceBy(next)
		return nil
	}
	tx := s.Begin()
	tx.patch(max(index, tx.Index()+1), changes) // rows may come without a new entry of the log, and readers must notice
	return nil
}

func (t *Tx) patch(index uint64, changes []change) {
	for _, c := range changes {
		t.set(c.table, c.id, c.row)
		t.touch(c.table, index)
	}
	t.Commit(index)
}

type change struct {
	table *definition
	row   any // nil: it is gone
	id    string
}

func readPatch(in io.Reader) (out []change, err error) {
	lines := bufio.NewScanner(in)
	lines.Buffer(make([]byte, 64<<10), maxRecord)
	for lines.Scan() {
		c, err := readChange(lines.Bytes())
		if err != nil {
			return nil, err
		}
		out = append(out, c)
	}
	return out, lines.Err()
}

func readChange(line []byte) (change, error) {
	d, raw, err := unwrap(line)
	if err != nil {
		return change{}, err
	}
	if d.id == nil {
		return change{}, fmt.Errorf("the table %s cannot be changed by rows", d.name)
	}
	if raw == nil {
		var gone removal
		err := json.Unmarshal(line, &gone)
		return change{table: d, id: gone.Gone}, err
	}
	dec := json.NewDecoder(bytes.NewReader(raw))
	dec.DisallowUnknownFields()
	row := d.newRow()
	if err := rowError(d, dec.Decode(row)); err != nil {
		return change{}, err
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return change{}, fmt.Errorf("a row of table %s is followed by other data", d.name)
	}
	return change{table: d, row: row, id: d.id(row)}, nil
}
