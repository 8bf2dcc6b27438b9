package lb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"
)

// streamBuffer limits what waits here for a gRPC client that does not read, in bytes.
const streamBuffer = 256 << 10

// newH2C makes the transport for backends that speak HTTP/2 without TLS.
func newH2C() *http.Transport {
	var p http.Protocols
	p.SetUnencryptedHTTP2(true)
	return &http.Transport{
		Protocols:          &p,
		DisableCompression: true,
		IdleConnTimeout:    time.Minute,
		HTTP2:              &http.HTTP2Config{MaxReceiveBufferPerStream: streamBuffer},
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			c, err := dial(ctx, "tcp", addr, connectTimeout)
			if err != nil {
				return nil, err
			}
			watchNode(c, 0) // until c is closed. An app that pauses would not answer the pings of HTTP/2.
			return c, nil
		},
	}
}

// errNoHTTP2 means that a backend answers a gRPC request in another protocol.
var errNoHTTP2 = errors.New("the app does not speak HTTP/2")

// errOnlyHTTP2 means that a backend answers another request than one of gRPC in HTTP/2.
var errOnlyHTTP2 = errors.New("the app speaks HTTP/2 only")

// isSettings reports whether b begins with the head of a SETTINGS frame, as all that a server of HTTP/2 sends.
func isSettings(b []byte) bool { return len(b) > 3 && b[0] == 0 && b[3] == 4 }

// speaksOther reports whether the target answers an HTTP/2 client in another protocol. A
// server of HTTP/2 begins with a SETTINGS frame (RFC 9113, 3.4), which begins with a zero.
func (t *target) speaksOther(ctx context.Context) bool {
	c, err := dial(ctx, "tcp", t.addr, connectTimeout)
	if err != nil {
		return false
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(connectTimeout)) // without it the read below fails, too
	_, _ = io.WriteString(c, preface)
	var first [1]byte
	n, _ := c.Read(first[:])
	return n > 0 && first[0] != 0
}

// attemptH2 forwards a gRPC request, which needs HTTP/2 for bidirectional
// streams and trailers. How long it may take is the client's decision.
func (x *exchange) attemptH2(t *target) *failure {
	path, err := url.ParseRequestURI(x.uri())
	if err != nil {
		return &failure{err: err}
	}
	path.Scheme, path.Host = "http", t.addr
	delete(x.header, "Connection") // for an upgrade, which HTTP/2 does not have
	delete(x.header, "Upgrade")
	out := &http.Request{
		Method: x.r.Method, URL: path, Host: x.r.Host, Header: x.header,
		ContentLength: x.body.length, Body: http.NoBody, Trailer: x.r.Trailer,
	}
	// A body that is interrupted ends the client's context, if it has just ended itself: the client still waits.
	client := x.r
	ctx, cancel := context.WithCancel(context.WithoutCancel(client.Context()))
	var interrupted atomic.Bool
	defer context.AfterFunc(client.Context(), func() {
		if !interrupted.Load() {
			cancel()
		}
	})()
	x.r = client.WithContext(ctx)
	defer func() {
		if !interrupted.Load() {
			x.r = client
		}
	}()
	if x.body.stream {
		if x.r.ProtoMajor == 1 {
			_ = x.body.rc.EnableFullDuplex()
			x.w.Header().Set("Connection", "close") // then net/http cannot read the next request after a body that was not read
		}
		out.Body = &trackedBody{ReadCloser: x.body.in, body: &x.body, interrupted: &interrupted}
	}
	resp, err := x.p.h2.RoundTrip(out.WithContext(x.r.Context()))
	if err != nil {
		var op *net.OpError
		unsent := errors.As(err, &op) && op.Op == "dial"
		if unsent && x.r.Context().Err() == nil { // else the app may just not speak HTTP/2: anybody may call it so
			x.fault(t, err)
		}
		if !unsent && !isTimeout(err) && !isClientFault(err) && t.speaksOther(x.r.Context()) {
			err = errNoHTTP2
		}
		return &failure{err: err, sent: !unsent}
	}
	defer resp.Body.Close()
	x.p.answered(t)
	x.respond(resp, nil)
	return nil
}

// trackedBody records that the client's body has been read from, and leaves closing
// it to the server.
type trackedBody struct {
	io.ReadCloser
	body        *body
	interrupted *atomic.Bool

	mu           sync.Mutex
	read, closed bool
}

func (t *trackedBody) Read(p []byte) (int, error) {
	t.mu.Lock()
	closed := t.closed
	if !closed && !t.read {
		t.read = true
		t.body.read.Store(true)
		_ = t.body.rc.SetReadDeadline(time.Time{}) // a stream may pause; HTTP/1 has one from Server.serve
	}
	t.mu.Unlock()
	if closed {
		return 0, errStopped
	}
	n, err := t.ReadCloser.Read(p)
	if err == io.EOF {
		t.body.ended.Store(true)
	} else if err != nil && !t.interrupted.Load() {
		err = fmt.Errorf("%w: %w", errClientBody, err)
	}
	return n, err
}

// Close interrupts Read. Transport waits for that after the app has broken off, while
// the client may wait for the app. A body that was not read stays whole for another backend.
func (t *trackedBody) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed = true; !t.read || t.body.ended.Load() {
		return nil
	}
	t.interrupted.Store(true)
	return t.body.rc.SetReadDeadline(time.Unix(1, 0))
}
