package raft

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"

	hraft "github.com/hashicorp/raft"

	"appliance/raft/sleep"
)

const (
	// heartbeatEvery is the interval of heartbeats, at a time at which other timers of this process fire, too.
	heartbeatEvery = 100 * time.Millisecond
	// heartbeatWait is how long raft waits for the response to a heartbeat while responses are late.
	heartbeatWait = 100 * time.Millisecond
)

// heartbeats are those of one term to one server. They do not come from raft, which has a timer for each of them and none
// of them in common: its calls wait here for the responses, and it gets them by its pipeline.
type heartbeats struct {
	term  uint64
	now   chan struct{} // capacity 1: a reader waits for a response
	ended chan struct{}
	end   func()
	next  *heartbeat // the next to have a response; under transport.mu
	calls int        // of raft that wait; under transport.mu
	last  time.Time  // when the last call ended; under transport.mu
}

// heartbeat is one that is due or in progress.
type heartbeat struct {
	done chan struct{}
	resp hraft.AppendEntriesResponse
	err  error
}

// heartbeat returns when raft should know of a response. Raft's lease cannot be changed while it runs: a leader without
// contact with a majority for leaseTimeout steps down. Where responses are late it would do so again and again, so for
// grace longer raft is told that the follower has answered. Only raft's lease relies on that: reads count real responses
// (Node.readHere).
func (t *transport) heartbeat(id hraft.ServerID, target hraft.ServerAddress, args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) error {
	if t.deposed() { // the follower would believe in this leader, and refuse its vote to the next one
		return errDeposed
	}
	t.mu.Lock()
	if t.leaderTerm != args.Term {
		t.leaderTerm, t.leaderSince = args.Term, time.Now()
	}
	since := t.leaderSince
	hs := t.heartbeats[id]
	if hs == nil || hs.term != args.Term {
		hs = &heartbeats{term: args.Term, now: make(chan struct{}, 1), ended: make(chan struct{}), next: newHeartbeat()}
		hs.end = sync.OnceFunc(func() { close(hs.ended) })
		t.heartbeats[id] = hs
		t.wg.Go(func() { t.beat(id, target, args, hs) })
	}
	hs.calls++
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		hs.calls--
		hs.last = time.Now()
		t.mu.Unlock()
	}()
	late := func() bool {
		return min(time.Since(since), time.Since(t.lastAnswered(id))) < time.Duration(t.grace.Load())
	}
	answered := func() error {
		resp.Term, resp.Success = args.Term, true
		return nil
	}
	for {
		t.mu.Lock()
		h := hs.next
		t.mu.Unlock()
		var overdue <-chan time.Time
		if t.grace.Load() > 0 {
			overdue = time.After(heartbeatEvery + heartbeatWait)
		}
		select {
		case <-h.done:
		case <-overdue:
			if late() {
				return answered()
			}
			<-h.done
		}
		if h.err != nil && !errors.Is(h.err, syscall.ECONNREFUSED) && late() {
			return answered()
		}
		if *resp = h.resp; h.err != nil || !resp.Success || resp.Term > args.Term || !t.report(id, args, resp) {
			return h.err
		}
	}
}

func newHeartbeat() *heartbeat { return &heartbeat{done: make(chan struct{})} }

// beat sends heartbeats until one fails, raft makes no more calls, or this node does not lead any more.
func (t *transport) beat(id hraft.ServerID, target hraft.ServerAddress, args *hraft.AppendEntriesRequest, hs *heartbeats) {
	for {
		t.mu.Lock()
		h := hs.next
		t.mu.Unlock()
		h.err = t.append(id, target, args, &h.resp)
		t.mu.Lock()
		over := h.err != nil || h.resp.Term > args.Term || hs.calls == 0 && time.Since(hs.last) > 3*heartbeatEvery
		if hs.next = newHeartbeat(); over && t.heartbeats[id] == hs {
			delete(t.heartbeats, id)
		}
		next := hs.next
		t.mu.Unlock()
		close(h.done)
		if !over {
			select {
			case <-hs.now:
				continue
			case <-time.After(sleep.Next(heartbeatEvery)):
				continue
			case <-hs.ended:
			case <-t.done:
			}
		}
		next.resp, next.err = h.resp, cmp.Or(h.err, errDeposed)
		close(next.done)
		return
	}
}

// hurry sends heartbeats at once to at most so many of the servers: those that have answered last, which it sorts to the
// front. It returns how many get one.
func (t *transport) hurry(term uint64, servers []Server, most int) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	last := func(s Server) time.Time { return t.answered[hraft.ServerID(s.ID)] }
	slices.SortFunc(servers, func(a, b Server) int { return last(b).Compare(last(a)) })
	for _, s := range servers {
		if hs := t.heartbeats[hraft.ServerID(s.ID)]; hs != nil && hs.term == term && n < most {
			n++
			select {
			case hs.now <- struct{}{}:
			default:
			}
		}
	}
	return n
}

// append sends an AppendEntries request and notes when it was sent if it is answered.
func (t *transport) append(id hraft.ServerID, target hraft.ServerAddress, args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) error {
	if t.isOver(args.Term) {
		return errDeposed
	}
	sent := time.Now()
	err := t.NetworkTransport.AppendEntries(id, t.at(id, target), args, resp)
	if err == nil {
		t.noteAnswer(id, sent, args, resp)
	}
	return err
}

// noteAnswer notes a response, successful or not, if its sender knows of no later term: when the request was sent, it
// had not helped to elect another leader.
func (t *transport) noteAnswer(id hraft.ServerID, sent time.Time, args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) {
	t.away.Delete(id) // also with a later term: raft learns of that only by an append
	if resp.Term > args.Term {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if sent.After(t.answered[id]) {
		t.answered[id] = sent
	}
	if t.next != nil {
		close(t.next)
		t.next = nil
	}
}

// nextAnswer returns a channel that is closed at the next response.
func (t *transport) nextAnswer() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.next == nil {
		t.next = make(chan struct{})
	}
	return t.next
}

// lastAnswered returns when the newest request was sent that a server has answered.
func (t *transport) lastAnswered(id hraft.ServerID) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.answered[id]
}
