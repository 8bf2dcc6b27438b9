package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"appliance/raft/sleep"
	"appliance/raft/wire"
)

const (
	poolConns = 3
	// rpcTimeout bounds one append or vote. After it raft tries again on a new connection.
	rpcTimeout = 2 * time.Second
	// stallTimeout bounds the time between two parts of a request.
	stallTimeout = 2 * rpcTimeout
	// refusalPause follows an append that a follower could not store, in place of raft's own pause: see awaitReturn.
	refusalPause = 500 * time.Millisecond
)

// stream gives raft connections of package wire.
type stream struct {
	net.Listener
	addr    string
	dial    func(ctx context.Context, addr string) (net.Conn, error)
	peer    func(net.Conn) string // see Config.Peer
	broken  chan<- struct{}
	contact *contact
}

func (s stream) Addr() net.Addr { return textAddr(s.addr) }

func (s stream) Dial(addr hraft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout+s.contact.extraTime())
	defer cancel()
	conn, err := s.reach(ctx, addr)
	if err != nil {
		return nil, err
	}
	return extendedConn{conn, s.contact}, nil
}

// Accept implements net.Listener.
func (s stream) Accept() (net.Conn, error) {
	conn, err := s.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &incoming{Conn: conn, broken: s.broken, contact: s.contact}, nil
}

// incoming is a connection opened by another master. It signals when it breaks. It is closed if a request stalls in the
// middle: raft's main loop reads a snapshot itself, and answers no other request meanwhile. For one user at a time.
type incoming struct {
	net.Conn
	broken  chan<- struct{} // buffered
	contact *contact
	begun   bool // a part of a request has come since the last response
}

func (c *incoming) Read(b []byte) (int, error) {
	if c.begun {
		_ = c.SetReadDeadline(time.Now().Add(stallTimeout + c.contact.extraTime())) // Read fails, too
		defer c.SetReadDeadline(time.Time{})
	}
	k, err := c.Conn.Read(b)
	if c.begun = true; err != nil {
		c.Close() // raft reads the rest of a snapshot after an error
		select {
		case c.broken <- struct{}{}:
		default:
		}
	}
	return k, err
}

func (c *incoming) Write(b []byte) (int, error) {
	c.begun = false
	return c.Conn.Write(b)
}

// extendedConn is a connection whose deadlines are extended while messages are late.
type extendedConn struct {
	net.Conn
	contact *contact
}

// SetDeadline implements net.Conn.
func (c extendedConn) SetDeadline(t time.Time) error {
	if !t.IsZero() {
		t = t.Add(c.contact.extraTime())
	}
	return c.Conn.SetDeadline(t)
}

// reach connects to a server, and refuses another node that has its address now.
func (s stream) reach(ctx context.Context, addr hraft.ServerAddress) (net.Conn, error) {
	id, where, named := strings.Cut(string(addr), "@")
	if !named {
		return s.dial(ctx, string(addr))
	}
	conn, err := s.dial(ctx, where)
	if err != nil {
		return nil, err
	}
	if got := s.peerID(conn); got != "" && got != id {
		conn.Close()
		return nil, fmt.Errorf("node %s answers at %s, the address of %s: it must not vote in its place", got, where, id)
	}
	return conn, nil
}

// peerID returns the id of the node at the other end, "" if it is not known.
func (s stream) peerID(conn net.Conn) string {
	if s.peer != nil {
		return s.peer(conn)
	}
	peer, err := wire.PeerOf(conn)
	if err != nil {
		return ""
	}
	return peer.ID
}

type textAddr string

func (textAddr) Network() string  { return "tcp" }
func (a textAddr) String() string { return string(a) }

// transport keeps the open pipelines, so that they can be closed from outside: when a leader steps down, raft stops
// receiving responses, and its sender may block for ever on a full pipeline. That leaks a goroutine that sends heartbeats
// of an old term, and a later Shutdown never returns.
type transport struct {
	*hraft.NetworkTransport
	broken <-chan struct{} // a connection opened by another master broke
	mu     sync.Mutex
	open   map[*pipeline]bool

	heartbeats map[hraft.ServerID]*heartbeats
	answered   map[hraft.ServerID]time.Time // see lastAnswered
	next       chan struct{}                // see nextAnswer
	away       sync.Map                     // by hraft.ServerID, see awaitReturn

	leaderTerm  uint64 // the term in which this node sends heartbeats
	leaderSince time.Time

	raft    atomic.Pointer[hraft.Raft] // nil until it has started
	stable  *stable
	contact *contact
	grace   atomic.Int64           // see heartbeat; nanoseconds
	where   func(id string) string // see Config.Locate

	// This node asks for no pre-votes while one of these is set.
	leaderInTime  atomic.Bool // the contact timeout has not passed
	deferElection atomic.Bool // this node is unfit: others should stand for election first

	requests chan hraft.RPC // from receive to raft
	done     chan struct{}  // closed by Close
	once     sync.Once
	wg       sync.WaitGroup
}

// Consumer implements hraft.Transport.
func (t *transport) Consumer() <-chan hraft.RPC { return t.requests }

// Close implements hraft.WithClose. It may be called twice.
func (t *transport) Close() error {
	t.once.Do(func() { close(t.done) })
	err := t.NetworkTransport.Close()
	t.CloseStreams() // the pooled connections
	t.wg.Wait()
	return err
}

// RequestPreVote implements hraft.WithPreVote. A node that must not stand for election reports a refusal to its own
// raft. So it stays in its term, knows no leader, and can vote for others.
func (t *transport) RequestPreVote(id hraft.ServerID, target hraft.ServerAddress, args *hraft.RequestPreVoteRequest, resp *hraft.RequestPreVoteResponse) error {
	if t.deferElection.Load() || t.leaderInTime.Load() {
		resp.Term = args.Term
		return nil
	}
	return t.vote(func() error { return t.NetworkTransport.RequestPreVote(id, t.at(id, target), args, resp) })
}

// locate returns the current address of a server: that of Config.Locate, else that in the log's configuration.
func (t *transport) locate(id hraft.ServerID, target hraft.ServerAddress) hraft.ServerAddress {
	if t.where != nil {
		if addr := t.where(string(id)); addr != "" {
			return hraft.ServerAddress(addr)
		}
	}
	return target
}

// at returns a server's id and current address, for stream.Dial. hashicorp/raft uses addresses only: a machine that lost
// its disk and has a new id at its old address would vote and acknowledge entries in place of the old member.
func (t *transport) at(id hraft.ServerID, target hraft.ServerAddress) hraft.ServerAddress {
	return hraft.ServerAddress(id) + "@" + t.locate(id, target)
}

// The methods below use the current address of a server: one that has changed its address must be reached before there
// is a leader, which alone can change the log's configuration.

// AppendEntries implements hraft.Transport.
func (t *transport) AppendEntries(id hraft.ServerID, target hraft.ServerAddress, args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) error {
	if args.PrevLogEntry == 0 && len(args.Entries) == 0 && args.LeaderCommitIndex == 0 {
		return t.heartbeat(id, target, args, resp)
	}
	err := t.append(id, target, args, resp)
	switch {
	case err != nil:
		t.awaitReturn(id, args.Term)
	case !resp.Success && !resp.NoRetryBackoff && resp.Term <= args.Term: // it cannot store the entries
		time.Sleep(refusalPause)
		resp.NoRetryBackoff = true
	}
	return err
}

// awaitReturn returns when a server that could not be reached answers heartbeats, or gets no entries from this node any
// more. hashicorp/raft 1.8.0 doubles its pause after each failed append, up to 10 s, and nothing ends that pause: a master
// that has returned would get no entries for so long, although a majority may depend on it.
func (t *transport) awaitReturn(id hraft.ServerID, term uint64) {
	t.away.Store(id, true)
	defer t.away.Delete(id)
	for t.isAway(id) && t.replicates(id, term) {
		select {
		case <-time.After(sleep.Next(heartbeatEvery)):
		case <-t.done:
			return
		}
	}
}

// isAway reports whether awaitReturn waits for a server.
func (t *transport) isAway(id hraft.ServerID) bool {
	_, away := t.away.Load(id)
	return away
}

// deposed reports whether this node is known not to be the leader. Raft's goroutines for followers may last longer.
func (t *transport) deposed() bool {
	r := t.raft.Load()
	return r != nil && r.State() != hraft.Leader
}

// isOver reports whether this node is in a later term. An append that is complete by now must not be sent then: a part of
// its entries, or its commit index, may be those of the next leader.
func (t *transport) isOver(term uint64) bool {
	r := t.raft.Load()
	return r != nil && r.CurrentTerm() > term
}

// replicates reports whether this node is the leader of a term, and the server one of its followers.
func (t *transport) replicates(id hraft.ServerID, term uint64) bool {
	r := t.raft.Load()
	return r != nil && r.State() == hraft.Leader && !t.isOver(term) &&
		slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s hraft.Server) bool { return s.ID == id })
}

// RequestVote implements hraft.Transport.
func (t *transport) RequestVote(id hraft.ServerID, target hraft.ServerAddress, args *hraft.RequestVoteRequest, resp *hraft.RequestVoteResponse) error {
	return t.vote(func() error { return t.NetworkTransport.RequestVote(id, t.at(id, target), args, resp) })
}

// vote requests a vote or pre-vote, and notes how long it took, unless there is a leader by then: then heartbeats tell
// whether messages are late, and this answer may come from the previous leader, whose link works again.
// A request that times out is repeated while the election lasts: a slow disk is still storing the vote.
func (t *transport) vote(request func() error) error {
	for first := time.Now(); ; {
		began := time.Now()
		err := retryBroken(request)
		if err == nil && !t.leaderInTime.Load() {
			t.contact.addVote(began)
		}
		r := t.raft.Load()
		if err == nil || time.Since(began) < rpcTimeout || time.Since(first) > t.contact.pace.get()*electionTimeout || r == nil || r.State() != hraft.Candidate {
			return err
		}
	}
}

// InstallSnapshot implements hraft.Transport.
func (t *transport) InstallSnapshot(id hraft.ServerID, target hraft.ServerAddress, args *hraft.InstallSnapshotRequest, resp *hraft.InstallSnapshotResponse, data io.Reader) error {
	err := t.NetworkTransport.InstallSnapshot(id, t.at(id, target), args, resp, data)
	if err != nil {
		t.awaitReturn(id, args.Term)
	}
	return err
}

// TimeoutNow implements hraft.Transport.
func (t *transport) TimeoutNow(id hraft.ServerID, target hraft.ServerAddress, args *hraft.TimeoutNowRequest, resp *hraft.TimeoutNowResponse) error {
	return retryBroken(func() error { return t.NetworkTransport.TimeoutNow(id, t.at(id, target), args, resp) })
}

// retryBroken repeats a request whose pooled connection was broken, because the other process was restarted. raft asks
// for each vote once in an election, so a lost request may cost another election. A repeated one does no harm.
func retryBroken(request func() error) error {
	err := request()
	for range poolConns {
		var inner interface{ Cause() error } // of the codec
		if errors.As(err, &inner) {
			err = inner.Cause()
		}
		if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
			break
		}
		err = request()
	}
	return err
}

// AppendEntriesPipeline implements hraft.Transport.
func (t *transport) AppendEntriesPipeline(id hraft.ServerID, target hraft.ServerAddress) (hraft.AppendPipeline, error) {
	p, err := t.NetworkTransport.AppendEntriesPipeline(id, t.at(id, target))
	if err != nil {
		return nil, err
	}
	own := newPipeline(id, p, t)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.open[own] = true
	return own, nil
}

// committed tells the followers of this leader that all entries up to index are committed.
func (t *transport) committed(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for p := range t.open {
		p.commit(index)
	}
}

// awaited tells a follower at once what is committed, since it waits for that.
func (t *transport) awaited(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for p := range t.open {
		if p.to == hraft.ServerID(id) {
			select {
			case p.hurry <- struct{}{}:
			default:
			}
		}
	}
}

// closePipelines closes all pipelines, and ends the heartbeats. A leader opens new ones by itself.
func (t *transport) closePipelines() {
	t.mu.Lock()
	open := slices.Collect(maps.Keys(t.open))
	for id, hs := range t.heartbeats {
		hs.end()
		delete(t.heartbeats, id)
	}
	t.mu.Unlock()
	for _, p := range open {
		p.Close()
	}
}

func newTransport(s stream, c *contact, log hclog.Logger) *transport {
	broken := make(chan struct{}, 1)
	s.broken, s.contact = broken, c
	return &transport{contact: c, open: map[*pipeline]bool{}, heartbeats: map[hraft.ServerID]*heartbeats{}, answered: map[hraft.ServerID]time.Time{}, broken: broken, requests: make(chan hraft.RPC), done: make(chan struct{}), NetworkTransport: hraft.NewNetworkTransportWithConfig(&hraft.NetworkTransportConfig{
		Stream:                  s,
		MaxPool:                 poolConns,
		MaxRPCsInFlight:         2, // more increases latency under load: hashicorp/raft pull request 541
		Timeout:                 rpcTimeout,
		Logger:                  log.Named("transport"),
		MsgpackUseNewTimeFormat: true,
	})}
}
