package lb

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// errResponseTimeout means that no response head arrived within ResponseTimeout.
var errResponseTimeout = errors.New("no answer within the response timeout")

// maxInterim limits the number of 1xx responses before the final one.
const maxInterim = 8

// roundTrip sends the request on u and forwards the response to the client,
// unless the attempt fails before that. It owns u and returns it to the pool or
// closes it.
func (x *exchange) roundTrip(t *target, u *upstream) *failure {
	ctx := x.r.Context()
	if !x.body.stream {
		_ = u.SetReadDeadline(time.Now().Add(x.route.Options.ResponseTimeout)) // fails only if u is closed
	}
	stop := context.AfterFunc(ctx, func() { _ = u.SetDeadline(time.Unix(1, 0)) })
	keep := false
	defer func() {
		if stop() && keep && u.br.Buffered() == 0 {
			t.put(u)
		} else {
			u.Close()
		}
	}()
	if t.proxyProtocol > 0 {
		if err := x.proxyHeader(u.bw, t.proxyProtocol); err != nil {
			return &failure{err: err}
		}
	}
	x.writeHead(u.bw)
	var s *sender
	nodeDied := func() bool { return false }
	_, _ = u.bw.Write(x.body.data)
	refused := u.bw.Flush() // after an error, too, the app may have answered
	if x.body.stream && refused == nil {
		nodeDied = watchNode(u.Conn, x.route.Options.ResponseTimeout)
		defer nodeDied()
		s = x.send(u)
		defer s.stop()
	}
	resp, err := x.readHead(u, s)
	if err != nil {
		err = cmp.Or(refused, err)
		if s != nil && !s.stop() && !errors.Is(s.err, errStopped) && isClientFault(s.err) {
			err = s.err
		} else if nodeDied() {
			err = errDeadNode
		}
		return &failure{err: err, sent: true}
	}
	x.p.answered(t)
	// resp.Body is never closed: Close would read it to its end, and it holds no
	// resource but u.
	if s != nil {
		s.answered.Store(true)
	}
	_ = u.SetReadDeadline(time.Time{})
	if ctx.Err() != nil {
		return &failure{err: ctx.Err(), sent: true}
	}
	if resp.StatusCode == http.StatusSwitchingProtocols {
		if s != nil { // the other protocol begins after the request's body (RFC 9110, 7.8)
			if <-s.done; s.err != nil {
				return &failure{err: s.err, sent: true}
			}
		}
		stop()
		x.switchProtocols(u, resp)
		return nil
	}
	whole := x.respond(resp, u)
	sent := refused == nil && (s == nil || s.stop())
	if whole && s != nil && errors.Is(s.err, unix.ECONNRESET) && resp.ContentLength < 0 && len(resp.TransferEncoding) == 0 {
		x.out.failed = true // the kernel tells of a reset once, so the response seemed to end
		panic(http.ErrAbortHandler)
	}
	keep = whole && sent && !resp.Close && t.proxyProtocol == 0
	return nil
}

func isClientFault(err error) bool {
	var tooLarge *http.MaxBytesError
	return errors.Is(err, errClientBody) || errors.As(err, &tooLarge)
}

func (x *exchange) writeHead(w *bufio.Writer) {
	// The writer keeps the first error and returns it from Flush.
	put := func(parts ...string) {
		for _, s := range parts {
			_, _ = w.WriteString(s)
		}
	}
	put(x.r.Method, " ", x.uri(), " HTTP/1.1\r\nHost: ", x.r.Host, "\r\n")
	for k, vs := range x.header {
		for _, v := range vs {
			put(k, ": ", v, "\r\n")
		}
	}
	switch b := &x.body; {
	case b.length > 0:
		put("Content-Length: ", strconv.FormatInt(b.length, 10), "\r\n")
	case b.length < 0:
		put("Transfer-Encoding: chunked\r\n")
		for k := range x.r.Trailer {
			put("Trailer: ", k, "\r\n")
		}
	case x.r.Header["Content-Length"] != nil || hasBody([]byte(x.r.Method)):
		put("Content-Length: 0\r\n")
	}
	if x.body.expect {
		put("Expect: 100-continue\r\n")
	}
	put("\r\n")
}

// readHead reads up to the final response head and forwards interim ones.
func (x *exchange) readHead(u *upstream, s *sender) (*http.Response, error) {
	u.left = maxHead
	defer func() { u.left = math.MaxInt64 }()
	for range maxInterim {
		var resp *http.Response
		begin, err := u.br.Peek(len("HTTP"))
		if isSettings(begin) {
			return nil, errOnlyHTTP2
		}
		if err == nil {
			resp, err = http.ReadResponse(u.br, x.r)
		}
		if err != nil {
			if errors.Is(err, os.ErrDeadlineExceeded) { // not ETIMEDOUT, which means a dead node
				err = fmt.Errorf("%w: %w", errResponseTimeout, err)
			}
			return nil, err
		}
		switch code := resp.StatusCode; {
		case code == http.StatusSwitchingProtocols && x.upgrade() == "":
			return nil, errors.New("backend switched protocols without a request to do so")
		case code >= 200 || code == http.StatusSwitchingProtocols:
			s.invite(code == http.StatusSwitchingProtocols || code < 300 && resp.Body != http.NoBody) // such an app may still read
			return resp, nil
		case code == http.StatusContinue:
			s.invite(true)
		default: // early hints and the like
			stripHops(resp.Header)
			x.interim(code, resp.Header)
		}
	}
	return nil, errors.New("backend sent too many interim responses")
}

// interim sends a response of the class 1xx.
func (x *exchange) interim(code int, fields http.Header) {
	h := x.w.Header()
	final := maps.Clone(h) // what the node has to say to the client, such as "Connection: close"
	clear(h)
	maps.Copy(h, fields)
	x.w.WriteHeader(code)
	clear(h)
	maps.Copy(h, final)
}
