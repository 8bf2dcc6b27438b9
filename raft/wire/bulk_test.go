package wire_test

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"testing"
	"time"

	"appliance/raft/pki"
	"appliance/raft/wire"
	"appliance/raft/wire/wiretest"

	"golang.org/x/sys/unix"
)

// dialHandler returns a connection to a master that handles it with fn.
func dialHandler(t *testing.T, alpn string, fn func(net.Conn, wire.Peer)) net.Conn {
	t.Helper()
	c := wiretest.New(t)
	srv := wire.NewServer(c.Keychain(t, "m1", pki.Master), wiretest.Quiet())
	srv.Handle(alpn, fn)
	conn, err := dialer(t, c.Keychain(t, "m2", pki.Master)).Dial(t.Context(), wiretest.Serve(t, srv), alpn)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(30 * time.Second))
	return conn
}

// No part of a write stays behind until the next one, in either direction.
func TestWritesOfAllSizesArriveAtOnce(t *testing.T) {
	var sizes []int
	for _, n := range []int{16 << 10, 32 << 10, 224 << 10, 256 << 10, 1 << 20, 13 << 20} { // the last: overhead of more than a record
		sizes = append(sizes, n-23, n-22, n-1, n, 1, n+1, n+22)
	}
	conn := dialHandler(t, wire.Copies, func(conn net.Conn, _ wire.Peer) {
		for _, n := range sizes {
			b := make([]byte, n)
			if _, err := io.ReadFull(conn, b); err != nil {
				return
			}
			conn.Write(b)
		}
	})
	if p, err := wire.PeerOf(conn); err != nil || p.ID != "m1" {
		t.Errorf("the peer is %q: %v", p.ID, err)
	}
	for _, n := range sizes {
		sent, got := make([]byte, n), make([]byte, n)
		rand.Read(sent)
		if written, err := conn.Write(sent); written != n || err != nil {
			t.Fatalf("%d of %d bytes written: %v", written, n, err)
		}
		if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, sent) {
			t.Fatalf("%d bytes have not come back: %v", n, err)
		}
	}
}

// socketOf returns the descriptor below a connection.
func socketOf(t *testing.T, conn net.Conn) int {
	for fd := range 4096 {
		name, _ := unix.Getsockname(fd)
		if addr, ok := name.(*unix.SockaddrInet4); ok && addr.Port == conn.LocalAddr().(*net.TCPAddr).Port {
			return fd
		}
	}
	t.Fatal("no socket has the connection's port")
	return -1
}

// A primary closes the connection to a frozen copy while it holds its lock. crypto/tls would wait 5 s to send its alert, and
// then fail.
func TestCloseDoesNotWaitForThePeer(t *testing.T) {
	conn := dialHandler(t, wire.Copies, func(net.Conn, wire.Peer) { <-t.Context().Done() })
	fd, data := socketOf(t, conn), make([]byte, 64<<10)
	for full := false; !full; time.Sleep(300 * time.Millisecond) { // below TLS, which is too slow for that on a busy machine
		full = true
		for _, err := unix.Write(fd, data); err != unix.EAGAIN; _, err = unix.Write(fd, data) {
			if full = false; err != nil {
				t.Fatalf("writes that nobody reads: %v", err)
			}
		}
	}
	if err := conn.Close(); err != nil {
		t.Error(err)
	}
}
