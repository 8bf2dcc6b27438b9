package raft

import (
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"
)

// pipeline is a stream of appends to one master. It does what raft's does not:
//
//   - It sends entries while the leader's disk still writes them (early.go).
//   - It is closed after the first append that is refused: raft stops receiving responses then, and its sender may block
//     for ever on the full pipeline. The master that refused, because its disk was full for a moment, would get nothing
//     more from this leader.
//   - It sends a new commit index at once. raft sends it with the next entries, or after commitTimeout.
type pipeline struct {
	hraft.AppendPipeline
	to     hraft.ServerID
	owner  *transport
	done   chan hraft.AppendFuture
	closed chan struct{}
	once   sync.Once
	news   chan struct{} // the commit index has grown
	hurry  chan struct{} // the follower waits for the commit index

	committed  atomic.Uint64 // highest index of commit
	own        sync.Map      // *hraft.AppendEntriesRequest that raft does not know and that has no response: its *claim
	unanswered atomic.Int32  // appends without a response

	turn  chan struct{}               // full while an append is sent; a mutex would stop the clock of synctest
	last  *hraft.AppendEntriesRequest // what the follower has once the last append is accepted, as one without entries
	early *claim                      // of the entries that were sent before raft has asked for it; nil: none
}

const (
	// joinTime is how long a new commit index waits for entries to be sent with.
	joinTime = time.Millisecond
)

func newPipeline(to hraft.ServerID, inner hraft.AppendPipeline, owner *transport) *pipeline {
	p := &pipeline{AppendPipeline: inner, to: to, owner: owner, done: make(chan hraft.AppendFuture), closed: make(chan struct{}), news: make(chan struct{}, 1), hurry: make(chan struct{}, 1), turn: make(chan struct{}, 1)}
	go p.pass()
	go p.announce()
	return p
}

// AppendEntries implements hraft.AppendPipeline. The future is nil if nothing was sent: raft uses only those of Consumer.
func (p *pipeline) AppendEntries(req *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) (hraft.AppendFuture, error) {
	p.turn <- struct{}{}
	defer func() { <-p.turn }()
	select {
	case <-p.closed: // the response to what was sent early may be lost
		return nil, hraft.ErrPipelineShutdown
	default:
	}
	if p.early != nil {
		return p.claimEarly(req, resp)
	}
	return p.send(req, resp)
}

// send is called in turn.
func (p *pipeline) send(req *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) (hraft.AppendFuture, error) {
	if p.owner.isOver(req.Term) {
		return nil, errDeposed
	}
	next := *req
	if n := len(req.Entries); n > 0 {
		next.PrevLogEntry, next.PrevLogTerm, next.Entries = req.Entries[n-1].Index, req.Entries[n-1].Term, nil
	}
	p.last = &next
	p.unanswered.Add(1)
	return p.AppendPipeline.AppendEntries(req, resp)
}

// commit tells the follower soon that all entries up to index are committed. It does not block. Indexes never fall.
func (p *pipeline) commit(index uint64) {
	p.committed.Store(index)
	select {
	case p.news <- struct{}{}:
	default:
	}
}

// announce sends new commit indexes until the pipeline is closed.
func (p *pipeline) announce() {
	for {
		select {
		case <-p.news:
		case <-p.closed:
			return
		}
		select {
		case <-time.After(joinTime):
		case <-p.hurry:
		case <-p.closed:
			return
		}
		if err := p.sendCommit(); err != nil {
			return // raft gets the same error with its next append
		}
	}
}

// sendCommit sends the commit index, unless the follower was told by an append. The follower accepts it only if its log
// agrees with the leader's up to the last entry that was sent, and no index beyond that is sent: what it then considers
// committed is the same as here (Raft thesis, section 3.5).
func (p *pipeline) sendCommit() error {
	p.turn <- struct{}{}
	defer func() { <-p.turn }()
	if p.last == nil {
		return nil
	}
	req := *p.last
	req.LeaderCommitIndex = min(p.committed.Load(), req.PrevLogEntry)
	if req.LeaderCommitIndex <= p.last.LeaderCommitIndex {
		return nil
	}
	p.own.Store(&req, new(claim)) // raft never asks for this one
	_, err := p.send(&req, new(hraft.AppendEntriesResponse))
	return err
}

// pass forwards raft's responses until the pipeline is closed.
func (p *pipeline) pass() {
	for {
		select {
		case f := <-p.AppendPipeline.Consumer():
			p.unanswered.Add(-1)
			if f.Error() == nil {
				p.owner.noteAnswer(p.to, f.Start(), f.Request(), f.Response())
			}
			known := f
			if c, own := p.own.LoadAndDelete(f.Request()); own {
				known = c.(*claim).join(nil, f)
			}
			if known != nil {
				select {
				case p.done <- known:
				case <-p.closed:
					return
				}
			}
			if r := f.Response(); !r.Success || r.Term > f.Request().Term {
				p.Close()
			}
		case <-p.closed:
			return
		}
	}
}

// report tells raft that a server has answered a heartbeat. It returns false if raft has no pipeline to it.
func (t *transport) report(id hraft.ServerID, args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) bool {
	t.mu.Lock()
	var to *pipeline
	for p := range t.open {
		if p.to == id {
			to = p
		}
	}
	t.mu.Unlock()
	if to == nil {
		return false
	}
	answer := *resp
	select {
	case to.done <- answered{time.Now(), args, &answer}:
		return true
	case <-to.closed:
		return false
	}
}

// answered is the response to a heartbeat.
type answered struct {
	at   time.Time
	req  *hraft.AppendEntriesRequest
	resp *hraft.AppendEntriesResponse
}

func (a answered) Error() error                           { return nil }
func (a answered) Start() time.Time                       { return a.at }
func (a answered) Request() *hraft.AppendEntriesRequest   { return a.req }
func (a answered) Response() *hraft.AppendEntriesResponse { return a.resp }

// Consumer implements hraft.AppendPipeline.
func (p *pipeline) Consumer() <-chan hraft.AppendFuture { return p.done }

// Close implements hraft.AppendPipeline. It may be called twice.
func (p *pipeline) Close() (err error) {
	p.once.Do(func() {
		close(p.closed)
		p.owner.mu.Lock()
		delete(p.owner.open, p)
		p.owner.mu.Unlock()
		err = p.AppendPipeline.Close()
	})
	return err
}
