package lb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// replayLimit is the largest request body that is kept in memory so that it
	// can be sent again.
	replayLimit = 64 << 10
	// stallLimit is how long a client may pause within a request body.
	stallLimit = 30 * time.Second
	// continueWait is how long to wait for the backend's 100 Continue before the
	// body is sent anyway (RFC 9110 section 10.1.1).
	continueWait = time.Second
	copyBuffer   = 32 << 10
)

var (
	errClientBody = errors.New("the client broke off its request body")
	errStopped    = errors.New("body no longer wanted")
)

var buffers = sync.Pool{New: func() any { b := make([]byte, copyBuffer); return &b }}

// body is the client's request body: none, a small one in memory, or a stream.
type body struct {
	in     io.ReadCloser // within the limit of the route
	data   []byte
	length int64 // -1 is unknown
	stream bool
	expect bool
	read   atomic.Bool
	ended  atomic.Bool // it was read to its end
	rc     *http.ResponseController
}

// prepare reads a small body into memory and marks others as streams. It
// returns false if it has answered the client with an error.
func (b *body) prepare(x *exchange) bool {
	r := x.r
	b.length = r.ContentLength
	if r.Body == nil || r.Body == http.NoBody || b.length == 0 {
		b.length = 0
		return true
	}
	b.in = r.Body
	if limit := x.route.Options.MaxBodyBytes; limit > 0 {
		if b.length > limit {
			x.page(http.StatusRequestEntityTooLarge, "Request too large", fmt.Sprintf("This route takes bodies of up to %d bytes.", limit))
			return false
		}
		b.in = http.MaxBytesReader(nil, b.in, limit) // it would change the header of x.w while the app's answer is written there
	}
	b.rc = http.NewResponseController(x.w)
	b.expect = r.Header.Get("Expect") != ""
	if b.expect || b.length < 0 || b.length > replayLimit || x.grpc() {
		b.stream = true
		return true
	}
	b.data = make([]byte, b.length)
	for n := 0; n < len(b.data); {
		_ = b.rc.SetReadDeadline(time.Now().Add(stallLimit)) // unsupported only in tests with recorders
		m, err := b.in.Read(b.data[n:])
		if n += m; err != nil && n < len(b.data) {
			x.incompleteBody()
			return false
		}
	}
	_ = b.rc.SetReadDeadline(time.Time{})
	b.ended.Store(true)
	return true
}

// started reports whether a streamed body has been read from; then it cannot be
// sent to another backend.
func (b *body) started() bool { return b.read.Load() }

// sender streams a body to an upstream in a goroutine of its own.
type sender struct {
	x        *exchange
	u        *upstream
	proceed  chan bool // whether the backend wants the body, after Expect
	invited  bool      // see invite; of the handler's goroutine
	answered atomic.Bool
	stopped  atomic.Bool
	done     chan struct{}
	err      error // after done
}

func (x *exchange) send(u *upstream) *sender {
	s := &sender{x: x, u: u, proceed: make(chan bool, 1), done: make(chan struct{})}
	// Without this, the HTTP/1 server reads the rest of the body before it writes
	// a response head, concurrently with this reader.
	if x.r.ProtoMajor == 1 {
		_ = x.body.rc.EnableFullDuplex()
	}
	go func() {
		defer close(s.done)
		s.err = s.run()
	}()
	return s
}

// invite tells a client that has sent Expect, and the sender, whether the app wants the body. The first call counts. s may be nil.
func (s *sender) invite(wanted bool) {
	if s == nil || !s.x.body.expect || s.invited {
		return
	}
	s.invited = true
	if wanted && s.x.r.ProtoAtLeast(1, 1) { // net/http would do it with the first read, but not after the response's head
		s.x.interim(http.StatusContinue, nil)
	}
	select {
	case s.proceed <- wanted: // no effect if the body is already being sent
	default:
	}
}

func (s *sender) run() error {
	if s.x.body.expect {
		wait := time.NewTimer(continueWait)
		defer wait.Stop()
		select {
		case ok := <-s.proceed:
			if !ok {
				return errStopped
			}
		case <-wait.C:
		}
	}
	s.x.body.read.Store(true)
	var w io.Writer = s.u.bw
	var chunks io.WriteCloser
	if s.x.body.length < 0 {
		chunks = httputil.NewChunkedWriter(s.u.bw)
		w = chunks
	}
	if err := s.copy(w); err != nil {
		if isClientFault(err) {
			s.u.Close() // else a truncated chunked body could look complete
		} // else the app takes no more, but may have answered
		return err
	}
	if chunks != nil {
		_ = chunks.Close() // errors show in Flush
		_ = s.x.r.Trailer.Write(s.u.bw)
		_, _ = s.u.bw.WriteString("\r\n")
	}
	if err := s.u.bw.Flush(); err != nil {
		return err
	}
	_ = s.u.SetReadDeadline(time.Now().Add(s.x.route.Options.ResponseTimeout)) // fails only if u is closed
	if s.answered.Load() {
		_ = s.u.SetReadDeadline(time.Time{})
	}
	if s.x.r.Context().Err() != nil { // these may have replaced the deadline that ends the request
		_ = s.u.SetReadDeadline(time.Unix(1, 0))
	}
	return nil
}

func (s *sender) copy(w io.Writer) error {
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	var total int64
	for {
		_ = s.x.body.rc.SetReadDeadline(time.Now().Add(stallLimit))
		if s.stopped.Load() { // after that, so that the deadline of stop counts
			return errStopped
		}
		n, err := s.x.body.in.Read(*buf)
		if total += int64(n); err == io.EOF && total >= s.x.body.length {
			s.x.body.ended.Store(true) // before the app knows
		}
		if n > 0 {
			if _, werr := w.Write((*buf)[:n]); werr != nil {
				return werr
			}
			if werr := s.u.bw.Flush(); werr != nil {
				return werr
			}
		}
		switch {
		case err == io.EOF && s.x.body.length >= 0 && total < s.x.body.length:
			return errClientBody
		case err == io.EOF:
			return s.x.body.rc.SetReadDeadline(time.Time{}) // from now on the server detects that the client has disconnected
		case err != nil && s.stopped.Load():
			return errStopped
		case err != nil:
			if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
				return err
			}
			return fmt.Errorf("%w: %w", errClientBody, err)
		}
	}
}

// uploadLinger is how long a client may take to notice a response that came
// before the end of its upload.
const uploadLinger = 250 * time.Millisecond

// streamLinger is how long an HTTP/2 client may take to notice such a response.
const streamLinger = time.Second

// linger takes the rest of an upload whose response came early. net/http resets the stream with
// the end of the response, and some clients then forget that they have got one (curl 7.88).
// gRPC clients do not, and wait for that end. With HTTP/1 the connection takes the rest when it is closed.
func (x *exchange) linger() {
	if x.r.ContentLength == 0 || x.body.ended.Load() || x.grpc() {
		return
	}
	if x.r.ProtoMajor == 1 {
		if c := slotIn(x.r.Context()); c != nil {
			c.unread.Store(true)
		}
		return
	}
	rc := http.NewResponseController(x.w)
	if rc.Flush() == nil && rc.SetReadDeadline(time.Now().Add(streamLinger)) == nil {
		_, _ = io.Copy(io.Discard, x.r.Body) // also ends with the client
	}
}

// stop ends the upload after the response, and reports whether the whole body
// had been sent.
func (s *sender) stop() bool {
	select {
	case <-s.done:
	default:
		present := s.x.r.Context().Err() == nil
		s.stopped.Store(true)
		select {
		case s.proceed <- false:
		default:
		}
		if !s.x.body.ended.Load() {
			// A client that still sends ends the read by itself; one that has stalled
			// gets a short deadline. Interrupted in the middle of a read, the connection
			// could only be reset, and the client might lose the response.
			wait := uploadLinger
			if s.x.r.ProtoMajor == 2 && s.x.wrote && s.x.body.rc.SetWriteDeadline(time.Now().Add(s.x.p.unread)) == nil && s.x.body.rc.Flush() == nil {
				wait = streamLinger // after a deadline nothing can be read from a stream, so linger could not wait
			}
			_ = s.x.body.rc.SetReadDeadline(time.Now().Add(wait))
		}
		s.u.Close()
		<-s.done
		if present { // the deadline ends the context, too, but the client may wait for its response
			s.x.r = s.x.r.WithContext(context.WithoutCancel(s.x.r.Context()))
		}
	}
	if !s.x.body.ended.Load() {
		// The server reads some of the rest and then closes gracefully, so that a
		// client that still sends gets the response and not a reset. It needs a
		// deadline in the future for that.
		_ = s.x.body.rc.SetReadDeadline(time.Now().Add(uploadLinger))
	}
	return s.err == nil
}
