package raft

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"
)

// vote asks for the vote in a term, for a candidate whose log ends with an entry of term 5.
func (f *follower) vote(candidate string, term, last uint64) bool {
	var resp hraft.RequestVoteResponse
	from := hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersionMax, ID: []byte(candidate), Addr: []byte(candidate)}
	req := &hraft.RequestVoteRequest{RPCHeader: from, Term: term, LastLogIndex: last, LastLogTerm: 5, LeadershipTransfer: true}
	if err := f.leader.RequestVote("f", f.addr, req, &resp); err != nil {
		f.t.Error(err)
	}
	return resp.Granted
}

// heartbeat sends one, and returns the term in the response.
func (f *follower) heartbeat(term uint64) uint64 {
	var resp hraft.AppendEntriesResponse
	if err := f.leader.append("f", f.addr, &hraft.AppendEntriesRequest{RPCHeader: f.header(), Term: term}, &resp); err != nil {
		f.t.Error(err)
	}
	return resp.Term
}

// A vote takes two writes. If one fails, or the process ends before it, nobody has the vote.
func TestPartOfAVoteIsNoVote(t *testing.T) {
	for _, refused := range []string{"LastVoteTerm=6", "LastVoteCand=new"} {
		for _, restart := range []bool{false, true} {
			t.Run(fmt.Sprint(refused, " restart=", restart), func(t *testing.T) {
				f := newFollower(t, refusing(t, refused))
				if !f.vote("old", 4, 0) || !f.append(0, 0, 0, lines(1, 9, 5)) {
					t.Fatal("the first vote or the entries were refused")
				}
				if f.vote("new", 6, 9) {
					t.Error("a vote that is not stored was granted")
				}
				if restart {
					f.restart()
				}
				if f.vote("old", 6, 8) || f.vote("new", 6, 8) || f.vote("new", 4, 9) {
					t.Error("a candidate that lacks an acknowledged entry, or is of an old term, got the vote")
				}
				if !f.vote("third", 7, 9) || f.vote("old", 7, 9) || !f.vote("third", 7, 9) {
					t.Error("the next term has not one vote")
				}
			})
		}
	}
}

// A master that has lost its log may have voted in the term in which it is readmitted.
func TestRenewedMasterVotesOnlyInLaterTerms(t *testing.T) {
	f := newFollower(t, func(c *Config) {
		if err := Renew(*c, 5); err != nil {
			t.Fatal(err)
		}
	})
	for term, want := range []bool{4: false, 5: false, 6: true} {
		if got := f.vote("candidate", uint64(term), 0); got != want {
			t.Errorf("term %d: %v", term, got)
		}
	}
}

// Requests of two terms reach a master at once, as after a pause, and the write of the earlier term takes longer. If it then
// had that term, it would acknowledge entries of a leader that it has voted out.
func TestTermNeverGoesBack(t *testing.T) {
	vote := func(f *follower, term uint64) { f.vote("candidate", term, 0) }
	heartbeat := func(f *follower, term uint64) { f.heartbeat(term) }
	for name, c := range map[string]struct{ earlier, later func(*follower, uint64) }{
		"heartbeat and vote": {heartbeat, vote},
		"vote and heartbeat": {vote, heartbeat},
		"two heartbeats":     {heartbeat, heartbeat},
	} {
		t.Run(name, func(t *testing.T) {
			storing, answered := make(chan struct{}), make(chan struct{})
			f := newFollower(t, withHook(t, func(change string) error {
				if change == "CurrentTerm=5" {
					close(storing)
					select {
					case <-answered:
					case <-time.After(200 * time.Millisecond): // the later request waits for this one
					}
				}
				return nil
			}))
			var earlier sync.WaitGroup
			earlier.Go(func() { c.earlier(f, 5) })
			<-storing
			c.later(f, 6)
			close(answered)
			earlier.Wait()
			if f.append(0, 0, 0, lines(1, 1, 5)) {
				t.Error("an entry of term 5 was acknowledged after term 6")
			}
			if f.restart(); f.node.raft.CurrentTerm() != 6 {
				t.Errorf("term %d is stored", f.node.raft.CurrentTerm())
			}
		})
	}
}

// A follower whose disk is slow must not seem to be lost.
func TestHeartbeatsDoNotWaitForTheDisk(t *testing.T) {
	for what, write := range map[string]func(*follower){
		"entries":  func(f *follower) { f.append(0, 0, 0, lines(1, 1, 5)) },
		"LastVote": func(f *follower) { f.vote("candidate", 5, 0) },
	} {
		t.Run(what, func(t *testing.T) {
			storing, answered := make(chan struct{}, 2), make(chan struct{})
			f := newFollower(t, withHook(t, func(change string) error {
				if strings.HasPrefix(change, what) {
					storing <- struct{}{}
					<-answered
				}
				return nil
			}))
			var writer sync.WaitGroup
			writer.Go(func() { write(f) })
			<-storing
			if term := f.heartbeat(5); term != 5 {
				t.Errorf("term %d", term)
			}
			close(answered)
			writer.Wait()
		})
	}
}

// A leader learns by a heartbeat that another node leads the next term, and gets a proposal at once.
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
	f := newFollower(t, func(c *Config) { c.Client = &http.Client{Transport: anotherCandidate{}} })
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
