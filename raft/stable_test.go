package raft

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"
)

// A leader learns by a heartbeat that another node leads the next term, and gets a proposal before its main loop notices.
// It must not make an entry of that term.
func TestDeposedLeaderMakesNoEntryOfTheNextTerm(t *testing.T) {
	f := newFollower(t)
	if err := f.node.Bootstrap([]Server{{ID: "f", Addr: string(f.addr)}}); err != nil {
		t.Fatal(err)
	}
	for range 5 {
		for end := time.Now().Add(20 * time.Second); f.node.raft.State() != hraft.Leader; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("the only voter does not lead")
			}
		}
		next := f.node.raft.CurrentTerm() + 1
		var resp hraft.AppendEntriesResponse
		if err := f.leader.AppendEntries("f", f.addr, &hraft.AppendEntriesRequest{RPCHeader: f.header(), Term: next}, &resp); err != nil || !resp.Success {
			t.Fatalf("heartbeat: %+v, %v", resp, err)
		}
		if err := f.node.raft.Apply(newEnvelope(ProposalID{1}, 0, 0, []byte("x")), time.Second).Error(); err == nil || errors.Is(err, hraft.ErrEnqueueTimeout) {
			t.Fatalf("a deposed leader answers %v", err)
		}
		last, err := f.node.disk.lastIndex()
		if err != nil {
			t.Fatal(err)
		}
		for i := uint64(1); i <= last; i++ {
			var l hraft.Log
			if err := f.node.disk.log.GetLog(i, &l); err != nil || l.Term == next {
				t.Fatalf("entry %d is of term %d, which another node leads: %v", i, l.Term, err)
			}
		}
	}
}

// anotherCandidate is the master o, which has no contact with a leader.
type anotherCandidate struct{}

func (anotherCandidate) RoundTrip(*http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	err := json.NewEncoder(w).Encode(statusReply{"o", Stats{State: hraft.Candidate.String(), LeaderSilent: true}})
	return w.Result(), err
}

// A candidate gets one heartbeat of the winner, which is then lost. While it has a leader, it refuses pre-votes.
func TestCandidateWithALostLeaderVotesAgain(t *testing.T) {
	f := newFollowerWith(t, &http.Client{Transport: anotherCandidate{}})
	if err := f.node.Bootstrap([]Server{{ID: "f", Addr: string(f.addr), Voter: true}, {ID: "l", Addr: "127.0.0.1:1", Voter: true}, {ID: "o", Addr: "127.0.0.1:2", Voter: true}}); err != nil {
		t.Fatal(err)
	}
	var loops sync.WaitGroup
	t.Cleanup(loops.Wait)
	loops.Go(func() { f.node.watchContact(t.Context()) })
	loops.Go(func() { f.node.replaceLeader(t.Context()) })
	until := func(what string, done func(leader string) bool) {
		t.Helper()
		for end := time.Now().Add(30 * time.Second); ; time.Sleep(10 * time.Millisecond) {
			if id, _ := f.node.Leader(); done(id) {
				return
			}
			if time.Now().After(end) {
				t.Fatal(what)
			}
		}
	}
	until("it is no candidate with a leader", func(leader string) bool {
		if leader == "l" && f.node.raft.State() == hraft.Candidate {
			return true
		}
		_ = f.node.trans.campaign("f", f.addr) // what fails is repeated
		time.Sleep(100 * time.Millisecond)
		_ = f.leader.AppendEntries("f", f.addr, &hraft.AppendEntriesRequest{RPCHeader: f.header(), Term: f.node.raft.CurrentTerm()}, &hraft.AppendEntriesResponse{})
		return false
	})
	until("it keeps its leader", func(leader string) bool { return leader == "" })
}
