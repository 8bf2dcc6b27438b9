package raft

import (
	"context"
	"errors"
	"fmt"
	"time"

	"appliance/raft/sleep"
)

const (
	// maxReaders is how many readers share a confirmation.
	maxReaders = 1 << 16
	// askWait is how long a leader waits for the followers that it asks first.
	askWait = 10 * time.Millisecond
)

// ReadIndex returns an index for a linearizable read: any replica that has applied it has every write that was
// acknowledged before the call, on any node (Raft thesis, section 6.4).
func (n *Node) ReadIndex(ctx context.Context) (uint64, error) {
	ctx, cancel := limit(ctx)
	defer cancel()
	return n.reads.get(ctx)
}

// Linearize blocks until this node's replica has every write that was acknowledged before the call.
func (n *Node) Linearize(ctx context.Context) error {
	index, err := n.ReadIndex(ctx)
	if err != nil {
		return err
	}
	return n.WaitApplied(ctx, index)
}

// asker is a master that asks for a read index, and its term. If that is the leader's, it has not voted for another
// leader when the read began: it confirms the leader by asking. With three voters that is a majority.
type asker struct {
	id   string
	term uint64 // 0: it does not confirm the leader
}

func (n *Node) readOnce(ctx context.Context, forward bool, from asker) (uint64, error) {
	if n.IsLeader() {
		return n.readHere(ctx, from)
	}
	id, addr := n.Leader()
	if !forward || addr == "" || id == n.conf.ID {
		return 0, errRetry{cause: ErrNoLeader}
	}
	return n.rpc.readIndex(ctx, addr, n.raft.CurrentTerm())
}

// readHere gets a read index on the leader: the marker of its term must be applied; it notes the commit index, has a
// majority confirm that it still leads, and checks that the term is the same. All entries after the marker reach the
// state machine, so the caller can wait for that index.
func (n *Node) readHere(ctx context.Context, from asker) (uint64, error) {
	term := n.raft.CurrentTerm()
	if n.replica.markerTerm.Load() != term || !n.IsLeader() { // a follower applies markers, too
		return 0, errRetry{cause: ErrNoLeader}
	}
	index := n.raft.CommitIndex()
	if from.term != term {
		from = asker{}
	}
	if err := n.confirm(ctx, from.id); err != nil {
		return 0, errRetry{cause: err}
	}
	if n.raft.CurrentTerm() != term {
		return 0, errRetry{cause: ErrNoLeader}
	}
	return index, nil
}

// confirm returns when a majority has answered a request that was sent after the call, which proves that this node still
// leads. hashicorp/raft also counts late responses to older requests: another leader may have been elected since, and
// have acknowledged a write. Each follower that is asked wakes up, so at first no more are asked than are needed.
// A follower that confirms it by its own request counts, too.
func (n *Node) confirm(ctx context.Context, follower string) error {
	began := time.Now()
	if follower != "" && !n.confirmedAt(follower).Before(began) {
		return nil
	}
	voters, err := n.voters()
	if err != nil {
		return err
	}
	needed, patience := len(voters)/2, askWait
	for asked := needed; n.IsLeader(); asked, patience = len(voters), heartbeatWait {
		if n.trans.hurry(n.raft.CurrentTerm(), voters, asked) < needed {
			n.raft.VerifyLeader() // raft begins with its heartbeats
		}
		again := time.After(patience)
		for waits := true; waits; {
			answer := n.trans.nextAnswer()
			if !n.confirmedAt(follower).Before(began) {
				return nil
			}
			select {
			case <-answer:
			case <-again:
				waits = false
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
	return ErrNoLeader
}

// retryRead retries until ctx ends or there was no leader for too long.
func retryRead(ctx context.Context, led func() bool, once func() (uint64, error)) (uint64, error) {
	wait := leaderless{led: led}
	for {
		index, err := once()
		var again errRetry
		if err == nil || !errors.As(err, &again) {
			return index, err
		}
		sleep.For(ctx, 10*time.Millisecond)
		if ctx.Err() != nil || wait.over() {
			return 0, fmt.Errorf("%w that can confirm a read (%w): check that a majority of the masters runs, or read stale data", ErrNoLeader, again.cause)
		}
	}
}

// reader waits for a read index.
type reader struct{ done chan readResult } // buffered

type readResult struct {
	index uint64
	err   error
}

// readQueue lets concurrent readers share a confirmation. A reader never joins one that has begun: the commit index may
// have been noted before a write that the reader must see.
type readQueue struct{ batchQueue[*reader] }

// newReadQueue returns a queue whose readers get what confirm returns. Its context ends with ctx, the owner's.
func newReadQueue(ctx context.Context, confirm func(context.Context) (uint64, error)) *readQueue {
	return &readQueue{batchQueue[*reader]{maxDelay: appendDelay, maxItems: maxReaders, maxOpen: 1, yields: true, size: func(*reader) int { return 0 }, run: func(batch []*reader) {
		ctx, cancel := context.WithTimeout(ctx, defaultWait)
		defer cancel()
		index, err := confirm(ctx)
		for _, r := range batch {
			r.done <- readResult{index, err}
		}
	}}}
}

func (q *readQueue) get(ctx context.Context) (uint64, error) {
	r := &reader{make(chan readResult, 1)}
	q.add(r)
	select {
	case got := <-r.done:
		return got.index, got.err
	case <-ctx.Done():
		q.remove(r)
		return 0, fmt.Errorf("%w that can confirm a read in time: check that a majority of the masters runs, or read stale data", ErrNoLeader)
	}
}

// Established reports whether this node leads and has applied everything that earlier leaders
// acknowledged.
func (n *Node) Established() bool {
	return n.IsLeader() && n.replica.markerTerm.Load() == n.raft.CurrentTerm()
}
