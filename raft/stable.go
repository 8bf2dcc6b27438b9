package raft

import (
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"
)

// lateStable ignores errors after the store was closed. hashicorp/raft answers heartbeats in goroutines that
// outlive its shutdown, and panics if it cannot store their term. The leader that gets such an answer has won
// its election already, by votes that are stored.
type lateStable struct {
	hraft.StableStore
	closed *atomic.Bool
	own    *candidacy
}

// Set implements hraft.StableStore.
func (s lateStable) Set(key, value []byte) error {
	err := s.StableStore.Set(key, value)
	if err == nil && string(key) == "LastVoteCand" && string(value) == s.own.self {
		now := time.Now()
		s.own.began.Store(&now)
		s.own.term.Store(s.own.voting)
	}
	return s.ignoreClosed(err)
}

// SetUint64 implements hraft.StableStore.
func (s lateStable) SetUint64(key []byte, n uint64) error {
	if string(key) == "LastVoteTerm" {
		s.own.voting = n
	}
	return s.ignoreClosed(s.StableStore.SetUint64(key, n))
}

func (s lateStable) ignoreClosed(err error) error {
	if s.closed.Load() {
		return nil
	}
	return err
}

// candidacy is the last term in which this node has voted for itself: it can lead in no other. hashicorp/raft 1.7.3 does not
// keep to that (issue 695). It takes heartbeats beside its main loop. A leader that learns of the next term by one may
// make an entry or send appends before its main loop notices, and these have the term of the other leader. So nodes would
// have different entries with the same index and term, and never find out. Such entries and appends are refused here.
type candidacy struct {
	self   string // address
	voting uint64 // term of the vote that raft's main loop is storing
	term   atomic.Uint64
	began  atomic.Pointer[time.Time] // when that vote was stored
}

// justBegan reports whether this node has stored its vote for itself in a term so recently that its requests for the votes
// of others may be on their way.
func (c *candidacy) justBegan(term uint64) bool {
	began := c.began.Load()
	return began != nil && c.term.Load() == term && time.Since(*began) < candidateDelay
}

// leads reports whether this node may be the leader of a term. It is true without a candidacy, in tests.
func (c *candidacy) leads(term uint64) bool { return c == nil || c.term.Load() == term }

// madeHere reports whether this node has made an entry. Those of other leaders are marked by receive: the zone of their
// time is UTC. hashicorp/raft takes the local time.
func madeHere(l *hraft.Log) bool { return l.AppendedAt.Location() != time.UTC }

func markReceived(entries []*hraft.Log) {
	for _, l := range entries {
		l.AppendedAt = l.AppendedAt.UTC()
	}
}
