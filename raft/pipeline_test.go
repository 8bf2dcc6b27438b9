package raft

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	hraft "github.com/hashicorp/raft"
)

// shortPipeline has space for one append. Like that of the network it blocks its sender until the response to the append
// before is received.
type shortPipeline struct {
	sent   chan hraft.AppendFuture
	closed chan struct{}
}

func (n *shortPipeline) AppendEntries(req *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) (hraft.AppendFuture, error) {
	f := &answered{req: req, resp: resp}
	select {
	case n.sent <- f:
		return f, nil
	case <-n.closed:
		return nil, hraft.ErrPipelineShutdown
	}
}

func (n *shortPipeline) Consumer() <-chan hraft.AppendFuture { return n.sent }
func (n *shortPipeline) Close() error                        { close(n.closed); return nil }

// A master refuses an append while the next one is being sent: raft receives no response after the refusal.
func TestRefusedAppendFreesItsSender(t *testing.T) {
	p := newPipeline("", &shortPipeline{make(chan hraft.AppendFuture), make(chan struct{})}, &transport{})
	ended := make(chan error, 1)
	go func() {
		for {
			if _, err := p.AppendEntries(&hraft.AppendEntriesRequest{}, &hraft.AppendEntriesResponse{}); err != nil {
				ended <- err
				return
			}
		}
	}()
	if f := <-p.Consumer(); f.Response().Success {
		t.Fatal("not refused")
	}
	select {
	case <-ended:
	case <-time.After(10 * time.Second):
		t.Fatal("the sender still waits")
	}
	p.Close()
}

// recordingPipeline accepts what is sent, and notes it.
type recordingPipeline struct {
	sent   []*hraft.AppendEntriesRequest
	answer chan hraft.AppendFuture
}

func (n *recordingPipeline) AppendEntries(req *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) (hraft.AppendFuture, error) {
	n.sent = append(n.sent, req)
	resp.Success = true
	f := &answered{req: req, resp: resp}
	n.answer <- f
	return f, nil
}

func (n *recordingPipeline) Consumer() <-chan hraft.AppendFuture { return n.answer }
func (n *recordingPipeline) Close() error                        { return nil }

func record(t *testing.T) (*recordingPipeline, *pipeline) {
	net := &recordingPipeline{answer: make(chan hraft.AppendFuture, 100)}
	p := newPipeline("", net, &transport{answered: map[hraft.ServerID]time.Time{}})
	t.Cleanup(func() { p.Close() })
	return net, p
}

// Followers learn at once that an entry is committed, and raft learns nothing of that message.
func TestCommitIsAnnounced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net, p := record(t)
		p.commit(3) // before anything was sent
		synctest.Sleep(time.Second)
		if len(net.sent) != 0 {
			t.Fatalf("sent %+v without a position to start from", net.sent[0])
		}
		entries := &hraft.AppendEntriesRequest{Term: 4, PrevLogEntry: 7, PrevLogTerm: 3, LeaderCommitIndex: 7, Entries: []*hraft.Log{{Index: 8, Term: 4}, {Index: 9, Term: 4}}}
		if _, err := p.AppendEntries(entries, &hraft.AppendEntriesResponse{}); err != nil {
			t.Fatal(err)
		}
		if f := <-p.Consumer(); f.Request() != entries {
			t.Fatalf("raft got the response to %+v", f.Request())
		}
		for _, index := range []uint64{8, 8, 12} { // the last one is beyond what this follower has
			p.commit(index)
			synctest.Sleep(2 * joinTime)
		}
		var commits []uint64
		for _, req := range net.sent[1:] {
			if req.Term != 4 || req.PrevLogEntry != 9 || req.PrevLogTerm != 4 || len(req.Entries) != 0 {
				t.Errorf("announced by %+v", req)
			}
			commits = append(commits, req.LeaderCommitIndex)
		}
		if !slices.Equal(commits, []uint64{8, 9}) {
			t.Errorf("announced %v, want 8 and 9", commits)
		}
		select {
		case f := <-p.Consumer():
			t.Errorf("raft got the response to %+v", f.Request())
		default:
		}
	})
}
