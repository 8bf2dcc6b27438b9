// Package wire serves the TCP port for all connections between nodes. They use TLS 1.3, and the ALPN protocol of
// the handshake selects the handler:
//
//	appliance/raft   the consensus transport, masters only; appliance/raft/N after a recovery (RaftProtocol)
//	h2               internal RPC under /rpc/..., feeds, blobs, log streams (HTTP/2)
//	appliance/nfs    the volume server
//	appliance/join   HTTP/1.1 for a machine that has no certificate yet; only the server is authenticated
//
// For all but the last both sides need a node certificate of this cluster. A peer is identified by its
// certificate, never by address or host name.
package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"appliance/raft/pki"
)

// Port is the port between nodes.
const Port = 7600

// ALPN protocol names.
const (
	Raft = "appliance/raft"
	HTTP = "h2"
	NFS  = "appliance/nfs"
	Join = "appliance/join"
	// Copies is for the records of volumes that masters send each other.
	Copies = "appliance/copies"
)

const (
	handshakeTimeout = 5 * time.Second // also bounds how long an unauthenticated peer can keep a connection
	maxHandshakes    = 128             // concurrent; each takes about 1 ms of CPU
	maxConns         = 8192            // open connections; 5,000 agents with one or two each
	maxJoins         = 64              // open unauthenticated connections
	userTimeout      = 5 * time.Second // TCP_USER_TIMEOUT: for unacknowledged data
	keepAliveIdle    = 5 * time.Second
)

// ErrRefused says that the peer has the wrong identity for this connection.
var ErrRefused = errors.New("peer refused")

// Peer is the authenticated other side of a connection.
type Peer struct {
	pki.Identity
	Addr string // remote ip:port as seen here
	// Expired is set on join connections only: the certificate is valid except that it has expired. Its
	// owner may only renew it.
	Expired  bool
	NotAfter time.Time // end of the certificate, on join connections
}

// Known reports whether the peer has a certificate of this cluster.
func (p Peer) Known() bool { return p.ID != "" }

type peerKey struct{}

// PeerFrom returns the client of a request that a Server has accepted. On join requests of a machine without a
// certificate only Addr is set. The bool is false for other contexts.
func PeerFrom(ctx context.Context) (Peer, bool) {
	p, ok := ctx.Value(peerKey{}).(Peer)
	return p, ok
}

// WithPeer returns a context like that of a request from p, for tests of handlers.
func WithPeer(ctx context.Context, p Peer) context.Context {
	return context.WithValue(ctx, peerKey{}, p)
}

// mutual returns the TLS configuration of both sides.
func mutual(keys *pki.Keychain, alpn []string) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		NextProtos:           alpn,
		GetCertificate:       keys.GetCertificate,
		GetClientCertificate: keys.GetClientCertificate,
		ClientAuth:           tls.RequireAnyClientCert,
		// VerifyConnection verifies the peer: its identity is a URI, not a host name.
		InsecureSkipVerify:     true,
		SessionTicketsDisabled: true, // connections are long-lived, so resumption would save little
		VerifyConnection: func(cs tls.ConnectionState) error {
			who, err := verify(keys, cs)
			if err != nil {
				return err
			}
			if cs.NegotiatedProtocol == Raft && who.Role != pki.Master {
				return fmt.Errorf("%w: %s is an %s, and only masters may use raft", ErrRefused, who.Name, who.Role)
			}
			return nil
		},
	}
}

func verify(keys *pki.Keychain, cs tls.ConnectionState) (pki.Identity, error) {
	who, err := pki.Verify(cs.PeerCertificates, keys.Roots(), keys.Identity().Cluster, time.Now())
	if err != nil {
		return who, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	return who, nil
}

// PeerOf returns the peer of a connection from Dial or from a Server.
func PeerOf(conn net.Conn) (Peer, error) {
	tc, ok := conn.(interface{ ConnectionState() tls.ConnectionState })
	if !ok {
		return Peer{}, fmt.Errorf("%w: not a connection between nodes", ErrRefused)
	}
	certs := tc.ConnectionState().PeerCertificates
	if len(certs) == 0 {
		return Peer{Addr: conn.RemoteAddr().String()}, nil
	}
	who, err := pki.IdentityOf(certs[0])
	return Peer{Identity: who, Addr: conn.RemoteAddr().String()}, err
}
