package lb

import (
	"io"
	"maps"
	"net/http"
	"strings"
	"time"
)

// spliceFrom is the body size from which splice in the kernel is faster than
// copying through a buffer.
const spliceFrom = 64 << 10

// respond forwards the response. It reports whether the backend's response was
// read to its end, so that the connection can be reused.
func (x *exchange) respond(resp *http.Response, u *upstream) (whole bool) {
	x.head(resp)
	var rerr, werr error
	if u != nil && x.spliceable(resp) {
		rerr, werr = x.splice(resp.ContentLength, u)
	} else {
		rerr, werr = x.copy(resp, u)
	}
	if werr != nil || x.r.Context().Err() != nil {
		x.out.canceled = true // but a client that has only closed its side still reads
	} else if rerr != nil {
		x.out.failed = true
	}
	if rerr != nil {
		// The head has been sent: only an aborted connection shows the client that
		// the body is incomplete. Without chunks and a length that takes a reset.
		if c := slotIn(x.r.Context()); c != nil && !x.r.ProtoAtLeast(1, 1) && resp.ContentLength < 0 {
			_ = c.SetLinger(0) // fails if it has ended
			c.Close()
		}
		panic(http.ErrAbortHandler)
	}
	if x.out.canceled {
		return false
	}
	h := x.w.Header()
	for k, v := range resp.Trailer {
		h[http.TrailerPrefix+k] = v
	}
	return true
}

func (x *exchange) head(resp *http.Response) {
	x.out.headAfter = time.Since(x.start)
	x.out.status, x.wrote = resp.StatusCode, true
	stripHops(resp.Header)
	h := x.w.Header()
	maps.Copy(h, resp.Header)
	if h["Content-Type"] == nil {
		h["Content-Type"] = nil // prevents net/http from guessing one
	}
	if h[requestID] == nil {
		h[requestID] = x.header[requestID]
	}
	if x.route.Options.ShowBackend {
		h["X-Appliance-Backend"] = []string{x.target.id}
	}
	x.dress(h)
	for k := range resp.Trailer {
		h.Add("Trailer", k)
	}
	x.w.WriteHeader(resp.StatusCode)
}

// copy copies the body through a buffer. A body of unknown length may be a live
// stream (events, gRPC), so each piece is flushed; of others what is there when the
// app pauses.
func (x *exchange) copy(resp *http.Response, u *upstream) (rerr, werr error) {
	if resp.Body == http.NoBody {
		return nil, nil
	}
	live := resp.ContentLength < 0 || strings.HasPrefix(resp.Header.Get("Content-Type"), "text/event-stream")
	flusher, _ := x.w.(http.Flusher)
	live = live && flusher != nil
	// The app pauses if it has sent less than there was room for, and no more has come.
	pauses := func(n int) bool {
		return flusher != nil && u != nil && n < copyBuffer && x.out.bytes < resp.ContentLength && u.alive()
	}
	if live || pauses(0) {
		flusher.Flush()
	}
	deadline := func(time.Time) error { return nil } // the kernel notices an HTTP/1 client that takes no more
	if x.r.ProtoMajor == 2 && !x.grpc() && (live || resp.ContentLength > ioBuffer) {
		deadline = http.NewResponseController(x.w).SetWriteDeadline
	}
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	for {
		n, err := resp.Body.Read(*buf)
		if n > 0 {
			_ = deadline(time.Now().Add(x.p.unread)) // HTTP/2 always has deadlines
			m, werr := x.w.Write((*buf)[:n])
			x.out.bytes += int64(m)
			if werr != nil {
				return nil, werr
			}
			if live || pauses(n) {
				flusher.Flush()
			}
			_ = deadline(time.Time{}) // the app may pause
		}
		if err == io.EOF {
			return nil, nil
		}
		if err != nil {
			return err, nil
		}
	}
}

func (x *exchange) spliceable(resp *http.Response) bool {
	_, ok := x.w.(io.ReaderFrom)
	return ok && resp.ContentLength >= spliceFrom && len(resp.TransferEncoding) == 0 && x.r.ProtoMajor == 1 &&
		x.r.Context().Value(overTLS{}) == nil && x.r.Method != http.MethodHead && resp.Body != http.NoBody
}

// splice sends what is buffered and leaves the rest to the kernel: net/http's
// response passes the limited TCP connection to its own ReadFrom.
func (x *exchange) splice(length int64, u *upstream) (rerr, werr error) {
	rf := x.w.(io.ReaderFrom) // spliceable checked
	have := min(int64(u.br.Buffered()), length)
	head, _ := u.br.Peek(int(have)) // all of it is buffered
	n, werr := x.w.Write(head)
	x.out.bytes += int64(n)
	if werr != nil {
		return nil, werr
	}
	_, _ = u.br.Discard(int(have))
	_ = http.NewResponseController(x.w).Flush() // ReadFrom would wait for more. It finds the same error
	moved, err := rf.ReadFrom(&io.LimitedReader{R: u.Conn, N: length - have})
	x.out.bytes += moved
	switch {
	case moved == length-have:
		return nil, nil
	case err == nil: // the backend closed early
		return io.ErrUnexpectedEOF, nil
	default: // ReadFrom does not tell a failed read from a failed write
		return nil, err
	}
}
