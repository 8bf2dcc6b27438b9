package raft

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
)

// A peer that accepts requests and never answers fills the pipeline, and raft's sender blocks.
func TestClosedPipelineFreesItsSender(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := ln.Addr().String()
	dial := func(context.Context, string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		t.Cleanup(func() { theirs.Close() })
		go func() {
			for b := make([]byte, 4096); ; {
				if _, err := theirs.Read(b); err != nil {
					return
				}
			}
		}()
		return ours, nil
	}
	trans := newTransport(stream{Listener: ln, addr: addr, dial: dial}, new(contact), hclog.NewNullLogger())
	t.Cleanup(func() { trans.Close() })
	p, err := trans.AppendEntriesPipeline("peer", "peer:1")
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() {
		for {
			if _, err := p.AppendEntries(&hraft.AppendEntriesRequest{}, &hraft.AppendEntriesResponse{}); err != nil {
				ended <- err
				return
			}
		}
	}()
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		trans.closePipelines()
		select {
		case <-ended:
			return
		default:
		}
	}
	t.Fatal("the sender still waits")
}

// listen returns a transport over TCP, and its address.
func listen(t *testing.T, addr string) (*transport, string) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	}
	trans := newTransport(stream{Listener: ln, addr: ln.Addr().String(), dial: dial, peer: func(net.Conn) string { return "" }}, new(contact), hclog.NewNullLogger())
	t.Cleanup(func() { trans.Close() })
	return trans, ln.Addr().String()
}

// Otherwise only the garbage collector ends them, and the goroutines that serve them on the other master.
func TestCloseEndsPooledConnections(t *testing.T) {
	f := newFollower(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var pooled net.Conn
	dial := func(ctx context.Context, addr string) (_ net.Conn, err error) {
		pooled, err = (&net.Dialer{}).DialContext(ctx, "tcp", addr)
		return pooled, err
	}
	f.leader.Close()
	f.leader = newTransport(stream{Listener: ln, addr: ln.Addr().String(), dial: dial}, new(contact), hclog.NewNullLogger())
	f.append(0, 0, 0, lines(1, 1, 1))
	f.leader.Close()
	if err := pooled.Close(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the connection was still open: %v", err)
	}
}

// A master that was restarted gets the vote requests of the next election, although all pooled connections to it are
// broken.
func TestVotesAreRequestedOnNewConnections(t *testing.T) {
	serve := func(addr string, together int) (*transport, string) {
		trans, addr := listen(t, addr)
		go func() {
			var waiting []hraft.RPC
			for {
				select {
				case rpc := <-trans.NetworkTransport.Consumer():
					if waiting = append(waiting, rpc); len(waiting) == together {
						for _, w := range waiting {
							w.Respond(&hraft.RequestVoteResponse{Granted: true}, nil)
						}
						waiting = nil
					}
				case <-t.Context().Done():
					return
				}
			}
		}()
		return trans, addr
	}
	candidate, _ := serve("127.0.0.1:0", 1)
	voter, addr := serve("127.0.0.1:0", poolConns)
	vote := func() error {
		var resp hraft.RequestVoteResponse
		return candidate.RequestVote("voter", hraft.ServerAddress(addr), &hraft.RequestVoteRequest{Term: 7}, &resp)
	}
	errs := make(chan error, poolConns)
	for range poolConns { // fill the pool
		go func() { errs <- vote() }()
	}
	for range poolConns {
		if err := <-errs; err != nil {
			t.Fatal(err)
		}
	}
	voter.Close()
	serve(addr, 1)
	if err := vote(); err != nil {
		t.Errorf("the new process was not asked: %v", err)
	}
}

// senders are the two ways in which a transport sends an append. They return when it has failed or was answered.
var senders = map[string]func(*transport, hraft.ServerAddress, *hraft.AppendEntriesRequest) error{
	"single": func(t *transport, to hraft.ServerAddress, req *hraft.AppendEntriesRequest) error {
		return t.append("other", to, req, new(hraft.AppendEntriesResponse))
	},
	"pipeline": func(t *transport, to hraft.ServerAddress, req *hraft.AppendEntriesRequest) error {
		p, err := t.AppendEntriesPipeline("other", to)
		if err != nil {
			return err
		}
		defer p.Close()
		if _, err := p.AppendEntries(req, new(hraft.AppendEntriesResponse)); err != nil {
			return err
		}
		return (<-p.Consumer()).Error()
	},
}

// The empty response of an append whose connection has broken names no later term. It must not confirm a read.
func TestFailedAppendIsNoAnswer(t *testing.T) {
	for name, send := range senders {
		t.Run(name, func(t *testing.T) {
			f, other := newFollower(t), listenLocally(t)
			defer other.Close()
			go func() {
				if conn, err := other.Accept(); err == nil {
					conn.Read(make([]byte, 1))
					conn.Close()
				}
			}()
			err := send(f.leader, hraft.ServerAddress(other.Addr().String()), &hraft.AppendEntriesRequest{Term: 5, Entries: lines(1, 1, 5)})
			if at := f.leader.lastAnswered("other"); err == nil || !at.IsZero() {
				t.Errorf("answered at %v: %v", at, err)
			}
		})
	}
}

// A deposed leader applies what its successor has committed, perhaps before its pipelines are closed. A follower that is still
// in the old term has another entry at that index.
func TestNoCommitIsAnnouncedInAnEarlierTerm(t *testing.T) {
	deposed, behind := newFollower(t), newFollower(t)
	deposed.heartbeat(5)
	p, err := deposed.node.trans.AppendEntriesPipeline("other", behind.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	req := &hraft.AppendEntriesRequest{RPCHeader: deposed.header(), Term: 5, Entries: lines(1, 1, 5)}
	if _, err := p.AppendEntries(req, new(hraft.AppendEntriesResponse)); err != nil || !(<-p.Consumer()).Response().Success {
		t.Fatal("the entry was refused:", err)
	}
	req = &hraft.AppendEntriesRequest{RPCHeader: deposed.header(), Term: 6, Entries: lines(1, 1, 6), LeaderCommitIndex: 1}
	if err := deposed.leader.append("f", deposed.addr, req, new(hraft.AppendEntriesResponse)); err != nil {
		t.Fatal(err)
	}
	deposed.holds(1, 1)
	time.Sleep(100 * joinTime)
	behind.holds(0, 1)
}

// Raft's sender outlasts its term. It may have read the previous entry before the next leader has replaced the log, and the
// entries afterwards; a follower that is still in the old term would take them as fitting its own.
func TestNothingIsSentInAnEarlierTerm(t *testing.T) {
	for name, send := range senders {
		t.Run(name, func(t *testing.T) {
			deposed, behind := newFollower(t), newFollower(t)
			deposed.heartbeat(6)
			err := send(deposed.node.trans, behind.addr, &hraft.AppendEntriesRequest{RPCHeader: deposed.header(), Term: 5, Entries: lines(1, 1, 6)})
			if last := behind.node.raft.LastIndex(); err == nil || last > 0 {
				t.Errorf("the follower has %d entries: %v", last, err)
			}
		})
	}
}
