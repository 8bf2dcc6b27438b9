package lb

import (
	"bytes"
	"net/http"
	"net/url"
	"strings"
)

// plainRequest is one that the engine forwards by itself: in HTTP/1.1, for a path,
// with a body in memory or none, and without fields that ask for more. Its parts are
// bytes of the client's buffer.
type plainRequest struct {
	method, path, host []byte // path with the query
	id                 []byte // of the client, for logs; nil if it has sent none
	trace              []byte // Traceparent
	length             int64  // of the body; -1 if there is no such field
	close              bool   // the client wants no further response on the connection
}

// fate is what becomes of a header field.
type fate uint8

const (
	keep fate = iota
	drop
	foreign // the message is none for the engine
)

// read appends to out the head for the backend, without its empty line and the fields
// that the proxy adds. It returns false if the request is not plain.
func (q *plainRequest) read(h *head, out []byte) ([]byte, bool) {
	*q = plainRequest{length: -1}
	if h.bare || !q.line(h.start) {
		return out, false
	}
	from := 0
	for i := range h.fields {
		f := &h.fields[i]
		switch q.field(h.name(f), h.value(f)) {
		case foreign:
			return out, false
		case drop:
			out = append(out, h.b[from:f.line]...)
			from = f.next
		}
	}
	out = append(out, h.b[from:len(h.b)-len("\r\n")]...)
	return out, q.host != nil && (q.length >= 0 || !hasBody(q.method))
}

// hasBody reports whether a request must have a length, even 0.
func hasBody(method []byte) bool {
	return string(method) == http.MethodPost || string(method) == http.MethodPut || string(method) == http.MethodPatch
}

func (q *plainRequest) line(b []byte) bool {
	const version = " HTTP/1.1"
	space := bytes.IndexByte(b, ' ')
	if end := len(b) - len(version); space <= 0 || end <= space+1 || string(b[end:]) != version {
		return false
	}
	q.method, q.path = b[:space], b[space+1:len(b)-len(version)]
	for _, c := range q.method {
		if !isToken[c] {
			return false
		}
	}
	for _, c := range q.path {
		if c <= ' ' || c == '#' || c == 0x7f {
			return false
		}
	}
	return q.path[0] == '/'
}

func (q *plainRequest) field(name, value []byte) fate {
	switch len(name) {
	case len("te"), len("expect"), len("upgrade"), len("transfer-encoding"): // also trailer
		if is(name, "te") || is(name, "expect") || is(name, "upgrade") || is(name, "trailer") || is(name, "transfer-encoding") {
			return foreign
		}
	case len("host"):
		if is(name, "host") {
			if q.host != nil || !isHost(value) {
				return foreign
			}
			q.host = value
		}
	case len("connection"): // also keep-alive
		if is(name, "connection") {
			return q.connection(value)
		}
		if is(name, "keep-alive") {
			return drop
		}
	case len("content-length"):
		if is(name, "content-length") {
			n, ok := contentLength(value)
			if !ok || q.length >= 0 {
				return foreign
			}
			q.length = n
		}
	case len("x-request-id"): // also content-type
		if is(name, "content-type") && bytes.HasPrefix(value, []byte("application/grpc")) {
			return foreign
		}
		if is(name, requestIDLower) {
			if q.id != nil || len(value) == 0 || len(value) > maxRequestID {
				return foreign
			}
			q.id = value
		}
	case len("traceparent"):
		if is(name, "traceparent") {
			if q.trace != nil {
				value = name[:0] // two are as none
			}
			q.trace = value
		}
	case len("proxy-connection"), len("proxy-authenticate"), len("proxy-authorization"):
		if is(name, "proxy-connection") || is(name, "proxy-authenticate") || is(name, "proxy-authorization") {
			return drop
		}
	}
	if describesVisitor(name) {
		return drop
	}
	return keep
}

const requestIDLower = "x-request-id"

// connection takes only values without names of other fields.
func (q *plainRequest) connection(value []byte) fate {
	if is(value, "close") {
		q.close = true
	} else if !is(value, "keep-alive") {
		return foreign
	}
	return drop
}

func isHost(b []byte) bool {
	for _, c := range b {
		if !('a' <= c && c <= 'z' || '0' <= c && c <= '9' || c == '.' || c == '-' || 'A' <= c && c <= 'Z' || c == ':' || c == '_' || c == '[' || c == ']') {
			return false
		}
	}
	return len(b) > 0
}

// describesVisitor finds the fields that visitor.describe replaces.
func describesVisitor(name []byte) bool {
	const prefix = "x-forwarded-"
	switch {
	case len(name) >= len(prefix):
		return (name[0] == 'x' || name[0] == 'X') && alike(name[:len(prefix)], prefix)
	case len(name) == len("forwarded"):
		return alike(name, "forwarded") || alike(name, "x-real-ip")
	}
	return false
}

// alike is as is, but an underscore is the same as a hyphen.
func alike(name []byte, lower string) bool {
	for i, c := range name {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		if c == '_' {
			c = '-'
		}
		if c != lower[i] {
			return false
		}
	}
	return true
}

// route returns the path as it came, without its query, and without escapes, which chooses the
// route. Both are valid as long as the buffer. ok is false for invalid escapes, and for the paths
// of challenges.
func (q *plainRequest) route() (raw, path string, ok bool) {
	raw, _, _ = strings.Cut(view(q.path), "?")
	path = raw
	if strings.IndexByte(path, '%') >= 0 {
		var err error
		if path, err = url.PathUnescape(path); err != nil {
			return "", "", false
		}
	}
	return raw, path, !strings.HasPrefix(path, "/.well-known/")
}

// replayable reports whether the request can be sent twice, see exchange.replayable.
func (q *plainRequest) replayable() bool {
	return replayable(view(q.method))
}
