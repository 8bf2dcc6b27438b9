// Package raft is the replicated log of the cluster: propose, read, membership, recovery.
//
// It wraps hashicorp/raft and knows nothing of the commands in the log. A Node is a master, which
// votes and stores the log; a Remote is how an agent proposes and reads. Both replicate into a Replica,
// which applies every entry exactly once, in order, to a StateMachine. Package raft/feed carries the
// applied entries from masters to agents.
package raft

import (
	"errors"
	"fmt"
	"io"
	"time"
)

const (
	// MaxPayload bounds one proposal: a larger entry delays heartbeats behind it.
	MaxPayload = 1<<20 + 4096
	// leaseTimeout is how long a leader goes on leading without contact with a majority.
	leaseTimeout = 500 * time.Millisecond
	// electionTimeout is raft's own: a master without a leader stands for election after it, at the latest after twice
	// as long. Heartbeats are up to a fifth of it apart, and one master may get the last of them that much before another:
	// none may stand by this timeout while the first in turn does (contactTimeout), or the vote is split.
	electionTimeout = 700 * time.Millisecond
	// commitTimeout is how often an idle leader sends an append without entries, at least. It shows that the follower
	// still accepts appends; heartbeats show that it is there.
	commitTimeout = 500 * time.Millisecond
	maxAppend     = 512 // entries in one append and one state transaction
	// defaultWait bounds a call whose context has no deadline.
	defaultWait = 30 * time.Second
	// leaderWait is how long a call waits for a leader: a few elections. Without one by then, more than time is needed,
	// and the caller gets an error.
	leaderWait = 5 * time.Second
)

// Errors of this package. The text of the returned errors says why and what to do.
var (
	// ErrNoLeader says that no leader was reached and that nothing was changed.
	ErrNoLeader = errors.New("the cluster has no leader")
	// ErrUnknownOutcome says that a proposal may or may not become part of the log.
	ErrUnknownOutcome = errors.New("the outcome of the change is unknown")
	// ErrBehind says that this node has not applied in time what the cluster has committed.
	ErrBehind = errors.New("this node is behind the cluster")
	// ErrTooLarge says that a proposal exceeds MaxPayload.
	ErrTooLarge = errors.New("the change is too large")
	// ErrDenied says that the leader refused a proposal or a call of this peer.
	ErrDenied = errors.New("refused by the masters")
	// ErrDisk says that the log could not be written.
	ErrDisk = errors.New("cannot write the log")
	// ErrClosed says that the node was stopped.
	ErrClosed = errors.New("this node has stopped")
	// ErrHalted says that the node cannot apply an entry and must not skip it.
	ErrHalted = errors.New("this node stopped applying the log")
	// ErrWedged says that a leadership transfer did not end, so that the leader refuses all proposals; the process has
	// to be restarted (hashicorp/raft issue 696).
	ErrWedged = errors.New("leadership transfer did not end")
)

// StateMachine is what committed entries are applied to. Calls never overlap.
type StateMachine interface {
	// Apply applies one committed proposal and returns its result, which must be the same on every
	// node. An error that has a method Fatal() bool returning true means that this version cannot
	// decode the entry: the node stops rather than diverge. Any other value, errors included, goes back
	// to the proposer. Results are remembered for retries: they must be small and immutable.
	Apply(index, term uint64, data []byte) any
	// Snapshot returns a view of the state after the last Apply. It must be cheap; the view is written
	// concurrently with later calls of Apply. If it has a method Release(), that is called at its end.
	Snapshot() (io.WriterTo, error)
	// Restore replaces the state. It must change nothing if the stream is truncated.
	Restore(r io.Reader) error
}

// Batcher is an optional part of a StateMachine: Batch calls apply once, which calls Apply several
// times, and then makes all changes visible at once, with the given index.
type Batcher interface {
	Batch(index uint64, apply func())
}

// Patcher is an optional part of a StateMachine: it takes changed rows of the state instead of entries, for nodes that
// hold only a part of it. With whole the rows are all that the node has from then on. On an error nothing has changed.
type Patcher interface {
	Patch(index uint64, whole bool, rows io.Reader) error
}

// ResultCodec is an optional part of a StateMachine: it carries results to other nodes and through
// snapshots. Without it nil, []byte, string, errors (as text) and JSON (json.RawMessage) come back.
type ResultCodec interface {
	EncodeResult(any) ([]byte, error)
	DecodeResult([]byte) (any, error)
}

// Trimmable is an optional part of a result. Tens of thousands of results are remembered for retries, in memory and in
// snapshots. One that is too long for that is replaced by a short one, which says only that the proposal took effect.
type Trimmable interface {
	Trim() any     // the replacement, nil if the result is short enough itself
	Trimmed() bool // whether this is a replacement
}

// Entry is one entry of the log as it is applied. Data is empty for entries of raft's own.
type Entry struct {
	Index, Term uint64
	Data        []byte
}

// Outcome is the result of a proposal. Index is that of the entry that took effect.
type Outcome struct {
	Index uint64
	Value any
	Err   error

	here bool // Value is from this node's state machine
}

func isFatal(v any) error {
	err, ok := v.(error)
	if !ok {
		return nil
	}
	var f interface{ Fatal() bool }
	if errors.As(err, &f) && f.Fatal() {
		return fmt.Errorf("%w: %w", ErrHalted, err)
	}
	return nil
}
