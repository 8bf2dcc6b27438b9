package raft

import (
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"
)

// The keys of hashicorp/raft in its stable store.
const (
	keyTerm          = "CurrentTerm"
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
)

// stable stores the term and the vote. It keeps two rules that hashicorp/raft 1.8.0 does not:
//   - Only raft's main loop changes the term. Raft handles heartbeats beside it, also those of a later term. The term could
//     then go back, so that a master acknowledges entries of a leader that it has voted out; or a deposed leader could make
//     entries with the term of its successor (issue 695).
//   - The term of a vote is stored after its candidate. In raft's order a crash or an error in between gives the vote to
//     the candidate of the previous one, whatever its log lacks (issue 661). In this order it changes the candidate of a
//     term that is over.
type stable struct {
	hraft.StableStore
	self string // address

	term       atomic.Uint64 // the stored one; 0 while it changes
	heartbeats sync.RWMutex  // held for reading by those beside the main loop

	voteTerm uint64                    // of the vote that the main loop is storing
	stood    atomic.Pointer[candidacy] // the last one of this process
}

// candidacy is a vote of this node for itself.
type candidacy struct {
	term   uint64
	stored time.Time
}

// SetUint64 implements hraft.StableStore.
func (s *stable) SetUint64(key []byte, n uint64) error {
	switch {
	case string(key) == keyVoteTerm: // raft calls Set next
		s.voteTerm = n
		return nil
	case string(key) != keyTerm:
		return s.StableStore.SetUint64(key, n)
	case n != 0 && n == s.term.Load(): // a candidate becomes a follower, perhaps by a heartbeat in inTerm
		return nil
	}
	s.heartbeats.Lock()
	s.term.Store(0)
	s.heartbeats.Unlock()
	err := s.StableStore.SetUint64(key, n)
	if err == nil {
		s.term.Store(n)
	}
	return err
}

// Set implements hraft.StableStore.
func (s *stable) Set(key, value []byte) error {
	if err := s.StableStore.Set(key, value); err != nil || string(key) != keyVoteCandidate {
		return err
	}
	err := s.StableStore.SetUint64([]byte(keyVoteTerm), s.voteTerm)
	if err == nil && string(value) == s.self {
		s.stood.Store(&candidacy{s.voteTerm, time.Now()})
	}
	return err
}

// inTerm calls handle if term is the stored one, and reports that. The term does not change meanwhile.
func (s *stable) inTerm(term uint64, handle func()) bool {
	s.heartbeats.RLock()
	defer s.heartbeats.RUnlock()
	if term == 0 || term != s.term.Load() {
		return false
	}
	handle()
	return true
}

// lastCandidacy returns the zero value if this process has not stood for election.
func (s *stable) lastCandidacy() candidacy {
	if c := s.stood.Load(); c != nil {
		return *c
	}
	return candidacy{}
}

// justBegan reports whether this is a candidacy in a term, and so recent that its requests for votes may be on their way.
func (c candidacy) justBegan(term uint64) bool {
	return c.term == term && time.Since(c.stored) < candidateDelay
}
