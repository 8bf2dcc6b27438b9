package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
)

// Replica applies the log to a state machine: each entry once, in order, and each proposal once even if it
// is in the log twice. Masters get the entries from raft, agents from a feed. Safe for concurrent use.
type Replica struct {
	sm StateMachine

	mu       sync.Mutex // serializes every use of sm
	dedup    *dedup
	term     uint64
	halted   error
	observer Observer

	applied    atomic.Uint64
	markerTerm atomic.Uint64 // term of the last marker applied

	waitMu sync.Mutex
	wait   chan struct{} // closed on the next change; nil if nobody waits
	wanted func(index uint64)
	halt   chan struct{} // closed when halted is set
}

// Observer is called with every applied entry, in order. It must return quickly: Apply waits for it.
type Observer interface {
	// Applied gets applied entries; prev is the index applied before the first. They may be kept and
	// must not be changed.
	Applied(prev uint64, entries []Entry)
	// Restored is called when a snapshot has replaced the state; index and term are the snapshot's.
	Restored(index, term uint64)
}

// NewReplica returns a replica of an empty log.
func NewReplica(sm StateMachine) *Replica {
	return &Replica{sm: sm, dedup: newDedup(dedupSize), halt: make(chan struct{})}
}

// Observe sets the observer and returns the applied index: the observer gets the entries after it.
func (r *Replica) Observe(o Observer) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.observer = o
	o.Restored(r.applied.Load(), r.term)
	return r.applied.Load()
}

// Applied returns the index of the last applied entry.
func (r *Replica) Applied() uint64 { return r.applied.Load() }

// Position returns index and term of the last applied entry.
func (r *Replica) Position() (index, term uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.applied.Load(), r.term
}

// At calls fn with index and term of the last applied entry. No entry is applied meanwhile, so the state machine has the state
// of just that entry. fn must return quickly, and must not use the replica.
func (r *Replica) At(fn func(index, term uint64)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fn(r.applied.Load(), r.term)
}

// Halted returns a channel that is closed when the replica cannot apply an entry and must not skip it. Err says why.
func (r *Replica) Halted() <-chan struct{} { return r.halt }

// Err returns why the replica halted, or nil.
func (r *Replica) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.halted
}

// Lookup returns the outcome of a proposal that is in the dedup table.
func (r *Replica) Lookup(id ProposalID) (Outcome, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.dedup.find(id)
}

// Apply applies entries in the order of their indexes and skips those that are applied already. The caller
// guarantees that none is missing.
func (r *Replica) Apply(entries []Entry) []Outcome {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([]Outcome, len(entries))
	prev := r.applied.Load()
	if len(entries) == 0 || entries[len(entries)-1].Index <= prev {
		return out
	}
	done := 0
	run := func() {
		for i, e := range entries {
			if r.halted != nil {
				out[i] = Outcome{Index: e.Index, Err: r.halted}
				continue
			}
			if e.Index > prev {
				out[i] = r.one(e)
			}
			if r.halted == nil {
				done = i + 1
			}
		}
	}
	if b, ok := r.sm.(Batcher); ok && r.halted == nil {
		b.Batch(entries[len(entries)-1].Index, run)
	} else {
		run()
	}
	if done > 0 && entries[done-1].Index > prev {
		r.advance(prev, entries[:done])
	}
	return out
}

// one applies a single entry under the lock.
func (r *Replica) one(e Entry) Outcome {
	if len(e.Data) == 0 {
		return Outcome{Index: e.Index}
	}
	env, err := parseEnvelope(e.Data)
	if err != nil {
		return r.stop(e, err)
	}
	if env.marker() {
		r.markerTerm.Store(e.Term)
		return Outcome{Index: e.Index}
	}
	if o, ok := r.dedup.find(env.id()); ok {
		return o
	}
	if env.retry() && r.dedup.mayHaveEvicted(env.floor()) {
		return Outcome{Index: e.Index, Err: fmt.Errorf("%w: the retry came too late to tell whether the first attempt took effect: read the current state before trying again", ErrUnknownOutcome)}
	}
	value := r.sm.Apply(e.Index, e.Term, env.payload())
	if err := isFatal(value); err != nil {
		return r.stop(e, err)
	}
	r.dedup.add(dedupEntry{env.id(), e.Index, value})
	return Outcome{Index: e.Index, Value: value, here: true}
}

func (r *Replica) stop(e Entry, err error) Outcome {
	r.halted = fmt.Errorf("%w at index %d: %w", ErrHalted, e.Index, err)
	close(r.halt)
	return Outcome{Index: e.Index, Err: r.halted}
}

// advance publishes the new index.
func (r *Replica) advance(prev uint64, entries []Entry) {
	for len(entries) > 0 && entries[0].Index <= prev {
		entries = entries[1:]
	}
	last := entries[len(entries)-1]
	r.term = last.Term
	r.applied.Store(last.Index)
	if r.observer != nil {
		r.observer.Applied(prev, entries)
	}
	r.wake()
}

func (r *Replica) wake() {
	r.waitMu.Lock()
	defer r.waitMu.Unlock()
	if r.wait != nil {
		close(r.wait)
		r.wait = nil
	}
}

// ErrGap says that entries or rows are missing before those that were to be applied.
var ErrGap = errors.New("changes are missing in the log")

// Patch applies the rows that have changed after the entry prev, up to the entry at index. They may contain later changes,
// too. If prev is 0 they are the whole state. Rows that this replica has already are skipped.
func (r *Replica) Patch(prev, index, term uint64, rows io.Reader) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	at := r.applied.Load()
	p, ok := r.sm.(Patcher)
	switch {
	case r.halted != nil:
		return r.halted
	case !ok:
		return errors.New("this state machine takes no rows")
	case prev > at:
		return fmt.Errorf("%w between %d and %d", ErrGap, at, prev)
	case prev > 0 && index < at:
		return nil
	}
	if err := p.Patch(index, prev == 0, rows); err != nil {
		if isFatal(err) != nil {
			return r.refuse(err)
		}
		return err
	}
	r.term = term
	r.applied.Store(index)
	r.wake()
	return nil
}

// OnWait sets a function that is called when somebody begins to wait for an entry that is not applied yet, nil for none.
// It must return quickly.
func (r *Replica) OnWait(fn func(index uint64)) {
	r.waitMu.Lock()
	defer r.waitMu.Unlock()
	r.wanted = fn
}

// WaitApplied blocks until the entry at index is applied here, or ctx ends.
func (r *Replica) WaitApplied(ctx context.Context, index uint64) error {
	for r.applied.Load() < index {
		r.waitMu.Lock()
		if r.wait == nil {
			r.wait = make(chan struct{})
		}
		ch, wanted := r.wait, r.wanted
		r.waitMu.Unlock()
		if r.applied.Load() >= index {
			return nil
		}
		if wanted != nil {
			wanted(index)
		}
		select {
		case <-ch:
		case <-r.halt:
			return r.Err()
		case <-ctx.Done():
			return fmt.Errorf("%w: wait for log index %d at %d: %w", ErrBehind, index, r.applied.Load(), context.Cause(ctx))
		}
	}
	return nil
}
