package command

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"appliance/raft/state"
)

// Machine applies the log to a state. It implements raft.StateMachine and its
// optional interfaces.
type Machine struct {
	store *state.Store
	tx    *state.Tx // nil outside of Batch
	last  uint64    // index of the last applied command of the batch

	checkpoint func(view *state.Snapshot)
}

// NewMachine returns a machine that writes to store and is its only writer.
func NewMachine(store *state.Store) *Machine { return &Machine{store: store} }

// fatal marks an entry that must not be skipped: the node has to stop.
type fatal struct{ error }

func (fatal) Fatal() bool     { return true }
func (f fatal) Unwrap() error { return f.error }

// Apply applies one entry and returns a Result, or a fatal error if this version
// does not support the entry.
func (m *Machine) Apply(index, _ uint64, data []byte) any {
	if m.tx == nil {
		var out any
		m.Batch(index, func() { out = m.Apply(index, 0, data) })
		return out
	}
	c, err := Decode(data)
	if err != nil {
		return fatal{err}
	}
	res, err := ApplyCommand(m.tx, index, c)
	if err != nil {
		return fatal{err}
	}
	m.last = index
	if m.checkpoint != nil && isCheckpoint(c) {
		m.checkpoint(m.tx.View(index))
	}
	return res
}

// OnCheckpoint sets a function that is called at every Checkpoint with the state
// after that entry. It must return quickly, since the log waits for it. Call
// OnCheckpoint before the first Apply.
func (m *Machine) OnCheckpoint(fn func(view *state.Snapshot)) { m.checkpoint = fn }

func isCheckpoint(c Command) bool {
	if a, ok := c.(*Audited); ok {
		c = a.Inner
	}
	_, ok := c.(*Checkpoint)
	return ok
}

// Batch makes all changes of apply visible at once, with the given index. If an
// entry is not supported, the state is that after the entry before it.
func (m *Machine) Batch(index uint64, apply func()) {
	before := m.store.Index()
	m.tx, m.last = m.store.Begin(), before
	defer func() { m.tx = nil }()
	failed := true
	defer func() {
		if failed {
			m.tx.Abort() // apply panicked
		}
	}()
	apply()
	failed = false
	if m.last > before {
		m.tx.Commit(m.last)
	} else {
		m.tx.Abort()
	}
}

// Snapshot returns a view of the current state.
func (m *Machine) Snapshot() (io.WriterTo, error) { return writer{m.store.Snapshot()}, nil }

type writer struct{ snap *state.Snapshot }

// WriteTo implements io.WriterTo, but always returns 0 bytes.
func (w writer) WriteTo(out io.Writer) (int64, error) { return 0, w.snap.Write(out) }

// Restore replaces the state by a snapshot. The error is fatal for the node if
// a newer version is needed to read it.
func (m *Machine) Restore(r io.Reader) error {
	return fatalIfNewer(m.store.Restore(r))
}

func fatalIfNewer(err error) error {
	if _, ok := errors.AsType[*state.NewerError](err); ok {
		return fatal{err}
	}
	return err
}

// Patch implements raft.Patcher.
func (m *Machine) Patch(index uint64, whole bool, rows io.Reader) error {
	return fatalIfNewer(m.store.Patch(index, whole, rows))
}

// EncodeResult implements raft.ResultCodec.
func (m *Machine) EncodeResult(v any) ([]byte, error) {
	res, ok := v.(Result)
	if !ok {
		return nil, fmt.Errorf("a result of type %T cannot be encoded", v)
	}
	res, err := res.encoded()
	if err != nil {
		return nil, err
	}
	return json.Marshal(res)
}

// DecodeResult implements raft.ResultCodec.
func (m *Machine) DecodeResult(b []byte) (any, error) {
	var res Result
	err := json.Unmarshal(b, &res)
	return res, err
}
