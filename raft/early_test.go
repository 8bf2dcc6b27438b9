package raft

import (
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	hraft "github.com/hashicorp/raft"
)

// otherEnd is the other end of a pipeline: it appends as a master does, and answers after a while. Like the network's
// pipeline it takes one append more than it answers at a time.
type otherEnd struct {
	t      *testing.T
	delay  func() time.Duration
	refuse atomic.Bool
	last   atomic.Uint64 // entry
	in     chan *answered
	out    chan hraft.AppendFuture
	closed chan struct{}
	sent   int                           // entries, repeated ones included
	got    []*hraft.AppendEntriesRequest // with entries
}

func newOtherEnd(t *testing.T, delay func() time.Duration) *otherEnd {
	f := &otherEnd{t: t, delay: delay, in: make(chan *answered), out: make(chan hraft.AppendFuture), closed: make(chan struct{})}
	go f.run()
	return f
}

func (f *otherEnd) run() {
	for {
		select {
		case a := <-f.in:
			time.Sleep(f.delay())
			a.resp.Term, a.resp.Success = a.req.Term, !f.refuse.Load() && f.append(a.req)
			select {
			case f.out <- a:
			case <-f.closed:
				return
			}
		case <-f.closed:
			return
		}
	}
}

func (f *otherEnd) append(req *hraft.AppendEntriesRequest) bool {
	last := f.last.Load()
	if req.PrevLogEntry > last || req.Term != leaderTerm || req.PrevLogEntry > 0 && req.PrevLogTerm != leaderTerm {
		f.t.Errorf("an append after entry %d of term %d, the last one is %d", req.PrevLogEntry, req.PrevLogTerm, last)
		return false
	}
	if n := len(req.Entries); n > 0 {
		f.got = append(f.got, req)
		f.sent += n
		f.last.Store(max(last, req.PrevLogEntry+uint64(n)))
	}
	if req.LeaderCommitIndex > f.last.Load() {
		f.t.Errorf("committed %d of %d entries", req.LeaderCommitIndex, f.last.Load())
	}
	return true
}

// early returns how many appends arrived that raft has not made.
func (f *otherEnd) early(asked []*hraft.AppendEntriesRequest) (n int) {
	for _, req := range f.got {
		if !slices.Contains(asked, req) {
			n++
		}
	}
	return n
}

func (f *otherEnd) AppendEntries(req *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) (hraft.AppendFuture, error) {
	a := &answered{req: req, resp: resp}
	select {
	case f.in <- a:
		return a, nil
	case <-f.closed:
		return nil, hraft.ErrPipelineShutdown
	}
}

func (f *otherEnd) Consumer() <-chan hraft.AppendFuture { return f.out }
func (f *otherEnd) Close() error                        { close(f.closed); return nil }

const leaderTerm = 4

// entries returns n entries after an index.
func entries(after uint64, n int) (out []*hraft.Log) {
	for i := range n {
		out = append(out, &hraft.Log{Index: after + uint64(i) + 1, Term: leaderTerm, Data: []byte("x")})
	}
	return out
}

// raftOf plays the leader's raft for one follower: it sends what is written, and notes what it gets.
type raftOf struct {
	p       *pipeline
	written atomic.Uint64
	trigger chan struct{}
	asked   []*hraft.AppendEntriesRequest
}

func replicateTo(f *otherEnd) *raftOf {
	trans := &transport{answered: map[hraft.ServerID]time.Time{}, open: map[*pipeline]bool{}}
	r := &raftOf{p: newPipeline("", f, trans), trigger: make(chan struct{}, 1)}
	trans.open[r.p] = true
	return r
}

// write notes that all entries up to last are on the leader's disk.
func (r *raftOf) write(last uint64) {
	r.written.Store(last)
	select {
	case r.trigger <- struct{}{}:
	default:
	}
}

// replicate sends what was written since the last append, as raft does when it is told to or by its timer.
func (r *raftOf) replicate(next *uint64) error {
	select {
	case <-r.trigger:
	case <-time.After(commitTimeout):
	}
	last := r.written.Load()
	req := &hraft.AppendEntriesRequest{Term: leaderTerm, PrevLogEntry: *next, PrevLogTerm: leaderTerm * min(*next, 1), Entries: entries(*next, int(last-*next))}
	if *next = last; len(req.Entries) > 0 {
		r.asked = append(r.asked, req)
	}
	_, err := r.p.AppendEntries(req, &hraft.AppendEntriesResponse{})
	return err
}

// A leader writes entries to a disk while their early copies are on the way, in any order. raft gets one response to each
// of its appends, in their order, and none before the follower has all entries of it. No entry is sent twice.
func TestEarlyAppendsAreAnsweredOnce(t *testing.T) {
	early := 0
	for seed := range uint64(200) {
		synctest.Test(t, func(t *testing.T) {
			some := func(r *rand.Rand) time.Duration { return time.Duration(r.IntN(2000)) * time.Microsecond }
			random := rand.New(rand.NewPCG(seed, 1))
			f := newOtherEnd(t, func() time.Duration { return some(random) })
			r := replicateTo(f)
			defer r.p.Close()
			go func() { // raft's main loop
				random := rand.New(rand.NewPCG(seed, 2))
				for last := uint64(0); last < 200; {
					batch := entries(last, 1+random.IntN(5))
					r.p.owner.appendEarly(batch)
					time.Sleep(some(random))
					last += uint64(len(batch))
					r.write(last)
					if random.IntN(2) == 0 {
						time.Sleep(2 * some(random))
						r.p.owner.committed(last - uint64(len(batch)))
					}
				}
			}()
			var answers []*hraft.AppendEntriesRequest
			go func() { // raft's decoder
				for {
					select {
					case a := <-r.p.Consumer():
						req := a.Request()
						if len(req.Entries) == 0 {
							continue
						}
						if last := req.Entries[len(req.Entries)-1].Index; !a.Response().Success || f.last.Load() < last {
							t.Errorf("seed %d: raft counts the vote for entry %d, the follower has %d", seed, last, f.last.Load())
						}
						answers = append(answers, req)
					case <-f.closed:
						return
					}
				}
			}()
			for next := uint64(0); next < 200; {
				if err := r.replicate(&next); err != nil {
					t.Fatal(err)
				}
			}
			synctest.Sleep(time.Second)
			if want := r.written.Load(); !slices.Equal(answers, r.asked) || f.last.Load() != want || f.sent != int(want) {
				t.Errorf("seed %d: %d responses to %d appends, or in another order; %d of %d entries arrived, %d were sent", seed, len(answers), len(r.asked), f.last.Load(), want, f.sent)
			}
			early += f.early(r.asked)
		})
	}
	if early < 1000 {
		t.Errorf("only %d appends were sent early", early)
	}
}

// The follower refuses what was sent early, or its connection breaks. raft must notice, or it would never send it again.
func TestRefusedEarlyAppendEndsThePipeline(t *testing.T) {
	for name, wait := range map[string]time.Duration{"before raft asks": time.Second, "after raft has asked": 0} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newOtherEnd(t, func() time.Duration { return time.Millisecond })
				r := replicateTo(f)
				defer r.p.Close()
				var next uint64
				if err := r.replicate(&next); err != nil {
					t.Fatal(err)
				}
				<-r.p.Consumer()
				synctest.Wait()
				f.refuse.Store(true)
				r.p.owner.appendEarly(entries(0, 3))
				time.Sleep(wait)
				r.write(3)
				err := r.replicate(&next)
				if err != nil {
					return
				}
				if a := <-r.p.Consumer(); a.Request() != r.asked[0] || a.Response().Success {
					t.Error("raft does not learn of the refusal")
				}
			})
		})
	}
}
