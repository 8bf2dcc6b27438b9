// Package wiretest has node identities for tests that need real TLS, and listeners.
package wiretest

import (
	"context"
	"crypto/rand"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft/pki"
	"appliance/raft/wire"
)

// Cluster is a CA for tests.
type Cluster struct{ CA *pki.CA }

// New returns a cluster named "test".
func New(t testing.TB) *Cluster {
	t.Helper()
	ca, err := pki.NewCA(rand.Reader, time.Now().Add(-30*24*time.Hour), "test")
	if err != nil {
		t.Fatal(err)
	}
	return &Cluster{CA: ca}
}

// Keychain returns the identity of a node whose name equals its id.
func (c *Cluster) Keychain(t testing.TB, id string, role pki.Role) *pki.Keychain {
	t.Helper()
	return c.KeychainAt(t, id, role, time.Now())
}

// KeychainAt is Keychain with a certificate that was issued at a given time.
func (c *Cluster) KeychainAt(t testing.TB, id string, role pki.Role, at time.Time) *pki.Keychain {
	t.Helper()
	req, err := pki.NewRequest(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	who := pki.Identity{Cluster: c.CA.Cluster, ID: id, Name: id, Role: role}
	chain, err := c.CA.Issue(rand.Reader, at, req.CSR, who, nil)
	if err != nil {
		t.Fatal(err)
	}
	keys, err := pki.NewKeychain(c.CA.CertPEM(), chain, req.Key, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return keys
}

// Listen returns a loopback listener.
func Listen(t testing.TB) net.Listener {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return ln
}

// Pipes is a listener for connections in memory, which work with testing/synctest: each write of a client is one read
// of the server. It is safe for concurrent use.
type Pipes struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

// NewPipes returns a listener that the caller closes.
func NewPipes() *Pipes { return &Pipes{conns: make(chan net.Conn), closed: make(chan struct{})} }

// Dial returns a connection when Accept has the other end. If the listener is closed, so is that end.
func (p *Pipes) Dial() net.Conn {
	client, server := net.Pipe()
	select {
	case p.conns <- server:
	case <-p.closed:
		server.Close()
	}
	return client
}

// Accept implements net.Listener.
func (p *Pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (p *Pipes) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}

// Addr implements net.Listener.
func (*Pipes) Addr() net.Addr { return &net.TCPAddr{} }

var ports atomic.Uint32 // number of addresses that Addr has returned

// Addr returns a loopback address for a server that is started later, or several times. Its host is unique to this
// process, so that no other test and no outgoing connection can use the port.
func Addr() string {
	pid := os.Getpid() // below 2^22
	host := netip.AddrFrom4([4]byte{127, byte(64 + pid>>16), byte(pid >> 8), byte(pid)})
	return netip.AddrPortFrom(host, uint16(20000+ports.Add(1)%40000)).String()
}

// Serve runs srv on a free loopback port until the test ends and returns the address.
func Serve(t testing.TB, srv *wire.Server) string {
	t.Helper()
	ln := Listen(t)
	done := make(chan error, 1)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { done <- srv.Run(ctx, ln) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return ln.Addr().String()
}

// Quiet returns a logger that discards everything.
func Quiet() *slog.Logger { return slog.New(slog.DiscardHandler) }
