// Package rafttest runs masters in one process for tests, with real TLS, files and sockets. Disk is a simulated disk for
// package sim: the real log store on files in memory.
package rafttest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"appliance/raft"
	"appliance/raft/pki"
	"appliance/raft/wire"
	"appliance/raft/wire/wiretest"
)

// Member is a master of a test cluster.
type Member struct {
	ID, Addr, Dir string
	Keys          *pki.Keychain
	Node          *raft.Node // created by each Start, like the next two
	SM            *Journal   // unless Cluster.Machine is set
	Dialer        *wire.Dialer

	// Storage opens a replacement for the files in Dir; nil if there is none.
	Storage func() (raft.Storage, error)

	cluster *Cluster
	stop    func(graceful bool) error
	done    <-chan error
}

// Cluster is a set of masters with one CA.
type Cluster struct {
	CA        *wiretest.Cluster
	Members   []*Member
	Authorize raft.Authorize
	Machine   func(*Member) raft.StateMachine                       // of a member that starts; nil: a Journal
	Entries   uint64                                                // see raft.Config.SnapshotEntries
	Log       *slog.Logger                                          // of the nodes; nil is Logger()
	Trailing  uint64                                                // see raft.Config.TrailingEntries
	Locate    func(id string) string                                // see raft.Config.Locate
	OnStart   func(*Member, *http.ServeMux)                         // adds handlers
	OnDial    func(from *Member, to string, conn net.Conn) net.Conn // wraps raft's connections

	t testing.TB
}

// Logger returns a logger that discards everything, unless RAFT_TEST_LOG is set.
func Logger() *slog.Logger {
	if os.Getenv("RAFT_TEST_LOG") != "" {
		return slog.New(slog.NewTextHandler(os.Stderr, nil))
	}
	return wiretest.Quiet()
}

// New returns a cluster of n masters. They are not started.
func New(t testing.TB, n int) *Cluster {
	c := &Cluster{t: t, CA: wiretest.New(t)}
	for range n {
		c.Add()
	}
	return c
}

// Add adds a master without starting it.
func (c *Cluster) Add() *Member {
	return c.AddAs(fmt.Sprintf("m%d", len(c.Members)+1), wiretest.Addr())
}

// AddAs is Add with an id and address.
func (c *Cluster) AddAs(id, addr string) *Member {
	m := &Member{ID: id, Addr: addr, Dir: c.t.TempDir(), cluster: c}
	m.Keys = c.CA.Keychain(c.t, m.ID, pki.Master)
	c.Members = append(c.Members, m)
	c.t.Cleanup(func() {
		if m.stop != nil {
			m.stop(false)
		}
	})
	return m
}

// Servers returns the members for raft.Node.Bootstrap.
func (c *Cluster) Servers() (out []raft.Server) {
	for _, m := range c.Members {
		out = append(out, raft.Server{ID: m.ID, Addr: m.Addr})
	}
	return out
}

// Start opens the node with its directory, like a new process.
func (m *Member) Start() *Member {
	t := m.cluster.t
	t.Helper()
	ln, err := net.Listen("tcp", m.Addr)
	if err != nil {
		t.Fatal(err)
	}
	srv := wire.NewServer(m.Keys, Logger())
	m.Dialer = wire.NewDialer(m.Keys)
	m.SM = &Journal{}
	var machine raft.StateMachine = m.SM
	if m.cluster.Machine != nil {
		machine = m.cluster.Machine(m)
	}
	dialer, log := m.Dialer, m.cluster.Log
	if log == nil {
		log = Logger()
	}
	m.Node, err = raft.Open(raft.Config{
		ID: m.ID, Addr: m.Addr, Dir: m.Dir, Storage: m.storage(), Replica: raft.NewReplica(machine), Listener: srv.Listener(wire.Raft),
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := dialer.Dial(ctx, addr, wire.Raft)
			if err == nil && m.cluster.OnDial != nil {
				conn = m.cluster.OnDial(m, addr, conn)
			}
			return conn, err
		},
		Peer: func(conn net.Conn) string {
			if c, ok := conn.(interface{ Inner() net.Conn }); ok {
				conn = c.Inner()
			}
			peer, _ := wire.PeerOf(conn)
			return peer.ID
		},
		Client: dialer.Client(), Log: log, Authorize: m.cluster.Authorize, SnapshotEntries: m.cluster.Entries, TrailingEntries: m.cluster.Trailing,
		Locate: m.cluster.Locate,
	})
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	m.Node.Mount(mux)
	if m.cluster.OnStart != nil {
		m.cluster.OnStart(m, mux)
	}
	srv.HandleHTTP(mux)
	m.run(srv, ln)
	return m
}

func (m *Member) storage() raft.Storage {
	if m.Storage == nil {
		return nil
	}
	s, err := m.Storage()
	if err != nil {
		m.cluster.t.Fatal(err)
	}
	return s
}

func (m *Member) run(srv *wire.Server, ln net.Listener) {
	node, dialer := m.Node, m.Dialer
	nodeCtx, stopNode := context.WithCancel(context.Background())
	portCtx, stopPort := context.WithCancel(context.Background())
	nodeDone, portDone := make(chan error, 2), make(chan error, 1)
	m.done = nodeDone
	go func() {
		err := node.Run(nodeCtx)
		nodeDone <- err // once for Stop, once for Wait
		nodeDone <- err
	}()
	go func() { portDone <- srv.Run(portCtx, ln) }()
	m.stop = func(graceful bool) error {
		m.stop = nil
		if !graceful {
			stopPort() // close the connections first, as in a crash
			node.Close()
		}
		stopNode()
		err := <-nodeDone
		stopPort()
		dialer.Close()
		return errors.Join(err, <-portDone)
	}
}

// Stop stops the member, gracefully or as in a crash. It returns the error of Node.Run.
func (m *Member) Stop(graceful bool) error { return m.stop(graceful) }

// Wait waits until Node.Run ends by itself and returns its error.
func (m *Member) Wait() error { return <-m.done }

// Running reports whether the member was started and not stopped.
func (m *Member) Running() bool { return m.stop != nil }

// Up starts all members, bootstraps the cluster and waits for a leader.
func (c *Cluster) Up() *Cluster {
	c.t.Helper()
	for _, m := range c.Members {
		m.Start()
	}
	if err := c.Members[0].Node.Bootstrap(c.Servers()); err != nil {
		c.t.Fatal(err)
	}
	c.Leader()
	return c
}

// Leader waits for a leader among the running members.
func (c *Cluster) Leader() *Member {
	c.t.Helper()
	var lead *Member
	Eventually(c.t, "a leader", func() bool {
		for _, m := range c.Members {
			if m.Running() && m.Node.IsLeader() {
				lead = m
				return true
			}
		}
		return false
	})
	return lead
}

// Follower returns a running member that does not lead.
func (c *Cluster) Follower() *Member {
	lead := c.Leader()
	for _, m := range c.Members {
		if m != lead && m.Running() {
			return m
		}
	}
	c.t.Fatal("no follower")
	return nil
}

// Eventually waits until ok returns true. It fails the test if that takes too long.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if ok() {
			return
		}
	}
	t.Fatalf("no %s in time", what)
}

// Proposer is a raft.Node or raft.Remote.
type Proposer interface {
	Propose(ctx context.Context, data []byte) (uint64, any, error)
}

// Put proposes a line and returns its index. It fails the test on an error.
func Put(t testing.TB, p Proposer, line string) uint64 {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	index, _, err := p.Propose(ctx, []byte(line))
	if err != nil {
		t.Fatalf("propose %q: %v", line, err)
	}
	return index
}
