package lb

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pires/go-proxyproto"
)

// switchProtocols takes over the client's connection after a 101 response, and
// copies bytes both ways until both sides have closed (WebSocket and others).
func (x *exchange) switchProtocols(u *upstream, resp *http.Response) {
	x.out.headAfter = time.Since(x.start)
	want, got := x.upgrade(), upgradeOf(resp.Header)
	offered := func(one string) bool { return got != "" && strings.EqualFold(strings.TrimSpace(one), got) }
	if !offered(want) && !slices.ContainsFunc(strings.Split(want, ","), offered) {
		x.out.failed = true
		x.page(http.StatusBadGateway, "Protocol mismatch", "The app switched to another protocol than requested.")
		return
	}
	conn, rw, err := http.NewResponseController(x.w).Hijack()
	if err != nil {
		x.out.failed = true
		x.page(http.StatusBadGateway, "Upgrade impossible", "This connection cannot change its protocol.")
		return
	}
	if s, ok := conn.(*stream); ok {
		conn = s.Conn
	}
	defer conn.Close()
	if running, ok := x.r.Context().Value(serverRuns{}).(context.Context); ok { // while the client can still be told
		defer context.AfterFunc(running, func() { conn.Close(); u.Conn.Close() })()
	}
	x.dismiss() // a pause does not wait for the end of the connection
	x.out.status, x.wrote = resp.StatusCode, true
	_ = conn.SetDeadline(time.Time{}) // client and backend decide how long it lasts
	stripHops(resp.Header)
	x.dress(resp.Header)
	resp.Header.Set("Connection", "Upgrade")
	resp.Header.Set("Upgrade", got)
	_, _ = rw.WriteString("HTTP/1.1 101 Switching Protocols\r\n")
	_ = resp.Header.Write(rw)
	_, _ = rw.WriteString("\r\n")
	early, _ := u.br.Peek(u.br.Buffered()) // data right after the response head
	_, _ = rw.Write(early)
	if rw.Flush() != nil {
		return // the client disconnected: the deferred calls close both
	}
	sent, _ := rw.Reader.Peek(rw.Reader.Buffered())
	if _, err := u.Write(sent); err != nil {
		return
	}
	x.out.bytes = relay(conn, u.Conn) + int64(len(early))
}

// halfCloser is implemented by TCP and TLS connections.
type halfCloser interface{ CloseWrite() error }

// lingerLimit is how long the other direction may be silent after one has been
// closed.
const lingerLimit = 5 * time.Minute

// resetDelay is how long the other direction continues after one has failed. A server that refuses a client says why, and
// resets the connection if it has not read all.
const resetDelay = 100 * time.Millisecond

// relay copies bytes both ways (in the kernel where both are TCP) between a client
// and a backend, and returns how many went to the client. It forwards half-closes.
func relay(a, b net.Conn) (toA int64) {
	defer watchNode(b, 0)()
	var failed atomic.Bool
	cut := func() { abort(a); abort(b) }
	direction := func(dst, src net.Conn) int64 {
		if p, ok := dst.(*proxyproto.Conn); ok {
			dst = p.Raw() // writing must not wait for a PROXY header
		}
		if s, ok := dst.(*slotConn); ok {
			dst = s.TCPConn // for splice; what was read early belongs to the other direction
		}
		n, err := pipe(dst, src)
		if hc, ok := dst.(halfCloser); ok && err == nil && !failed.Load() && hc.CloseWrite() == nil {
			_ = dst.SetReadDeadline(time.Now().Add(lingerLimit))
		} else if !failed.Swap(true) {
			time.AfterFunc(resetDelay, cut)
		}
		return n
	}
	var toB sync.WaitGroup
	toB.Go(func() { direction(b, a) })
	toA = direction(a, b)
	toB.Wait()
	if failed.Load() {
		cut()
	}
	return toA
}

// pipe copies until src ends or fails. A deadline of src is renewed as long as bytes move.
func pipe(dst, src net.Conn) (total int64, err error) {
	for {
		n, err := io.Copy(dst, plain(src))
		if total += n; n == 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return total, err
		}
		_ = src.SetReadDeadline(time.Now().Add(lingerLimit))
	}
}

// abort closes a connection in a way that its other side notices as an error.
func abort(c net.Conn) {
	switch in := c.(type) {
	case *proxyproto.Conn:
		abort(in.Raw())
		return
	case *tls.Conn:
		abort(in.NetConn()) // without a close_notify
		return
	}
	if tc, ok := c.(interface{ SetLinger(sec int) error }); ok {
		_ = tc.SetLinger(0) // fails only on a closed connection
	}
	c.Close()
}

// plain unwraps a TCP connection, so that io.Copy can use splice. Only its reader may call it.
func plain(c net.Conn) net.Conn {
	if s, ok := c.(*slotConn); ok && len(s.early) == 0 {
		return s.TCPConn
	}
	return c
}
