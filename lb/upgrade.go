package lb

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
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

// lingerLimit is how long the other direction may continue after one has been
// closed.
const lingerLimit = 5 * time.Minute

// relay copies bytes both ways (in the kernel where both are TCP) between a client
// and a backend, and returns how many went to the client. It forwards half-closes.
func relay(a, b net.Conn) (toA int64) {
	defer watchNode(b, 0)()
	done := make(chan struct{})
	go func() {
		defer close(done)
		pipe(b, a)
	}()
	toA = pipe(a, b)
	<-done
	return toA
}

func pipe(dst, src net.Conn) int64 {
	if p, ok := dst.(*proxyproto.Conn); ok {
		dst = p.Raw() // writing must not wait for a PROXY header
	}
	n, err := io.Copy(plain(dst), plain(src))
	if hc, ok := dst.(halfCloser); ok && err == nil && hc.CloseWrite() == nil {
		_ = dst.SetReadDeadline(time.Now().Add(lingerLimit))
		return n
	}
	abort(dst)
	abort(src)
	return n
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

// plain unwraps a TCP connection, so that io.Copy can use splice.
func plain(c net.Conn) net.Conn {
	if s, ok := c.(*slotConn); ok && len(s.early) == 0 {
		return s.TCPConn
	}
	return c
}
