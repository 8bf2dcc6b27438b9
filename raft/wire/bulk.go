package wire

import (
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"

	"appliance/raft/rawio"
)

// forProtocol returns a bulkConn if the protocol of a connection has large messages, and else the connection.
func forProtocol(c *tls.Conn) net.Conn {
	alpn, below := c.ConnectionState().NegotiatedProtocol, c.NetConn().(*gatherer)
	if alpn != NFS && alpn != Copies {
		return c
	}
	if alpn == Copies { // both ends wait for their disks between two messages
		below.linger()
	}
	return &bulkConn{Conn: c, below: below}
}

// bulkConn sends the TLS records of a large write together. crypto/tls makes a system call for each 16 KiB, and the
// receiver wakes up as often.
type bulkConn struct {
	*tls.Conn
	below *gatherer
	mu    sync.Mutex // held by Write
}

// Write implements net.Conn.
func (c *bulkConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(b) > maxPlaintext {
		c.below.expected.Store(int64(len(b)))
	}
	return c.Conn.Write(b)
}

// Close sends no alert: that could wait 5 s for a peer that does not read, and the messages have their own lengths.
func (c *bulkConn) Close() error { return c.below.Close() }

const (
	maxPlaintext = 16 << 10 // bytes in a record (RFC 8446 section 5.1)
	gatherSize   = 256 << 10
)

var gathered = sync.Pool{New: func() any { return new(make([]byte, 0, gatherSize)) }}

// gatherer is a connection below TLS, which writes to it one record at a time. Records are longer than their plaintext, so
// all have been sent when the Write above returns.
type gatherer struct {
	net.Conn
	expected atomic.Int64 // bytes that will follow at once, at least
	kept     *[]byte      // nil: nothing
}

// linger applies rawio.Linger, before the connection is used by anybody else than its server.
func (g *gatherer) linger() {
	t, accepted := g.Conn.(*tracked)
	if !accepted {
		g.Conn = rawio.Linger(g.Conn)
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.shut {
		t.Conn = rawio.Linger(t.Conn)
	}
}

// Write implements net.Conn.
func (g *gatherer) Write(record []byte) (int, error) {
	more := g.expected.Load() > 0 && g.expected.Add(-int64(len(record))) > 0
	if g.kept == nil {
		if !more {
			return g.Conn.Write(record)
		}
		g.kept = gathered.Get().(*[]byte)
	}
	*g.kept = append(*g.kept, record...)
	if more && len(*g.kept)+2*maxPlaintext <= gatherSize {
		return len(record), nil
	}
	_, err := g.Conn.Write(*g.kept)
	*g.kept = (*g.kept)[:0]
	gathered.Put(g.kept)
	g.kept = nil
	if err != nil {
		return 0, err
	}
	return len(record), nil
}
