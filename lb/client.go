package lb

import (
	"bytes"
	"encoding/hex"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"appliance/lb/epoll"

	"golang.org/x/sys/unix"
)

// client is a visitor's connection to the engine. All of it runs in the loop of its
// worker.
type client struct {
	epoll.Socket
	w    *worker
	addr netip.AddrPort
	from string     // addr, for the log
	to   netip.Addr // the local address, once atMoved has needed it

	phase phase
	buf   []byte // of the worker, while there is something in it
	n     int    // bytes in it: a request, and what follows
	since time.Time
	late  bool // the deadline for the request is set
	used  bool // it has had a response

	plainRequest
	size   int // of the request in buf
	start  time.Time
	limit  time.Duration // for the head of the response
	show   bool          // the response names the target
	tally  *tally        // that counts the request
	target *target
	b      *backendConn
	out    outcome
	access Access // if there is a log

	body  framing // of the response
	reuse bool    // the backend's connection can take another request
	pipe  *epoll.Pipe

	told  string // the host in about
	named bool   // it is one, see isHostField
	about []byte // fields that tell the app about the visitor
	newID [32]byte
}

// phase is what a client's connection waits for.
type phase uint8

const (
	reading   phase = iota // a request
	waiting                // the head of the response
	streaming              // the body
	flushing               // the client takes the end of the response
)

// requestSize is the largest request that the engine keeps, with its body.
const requestSize = 8 << 10

// begin implements guest.
func (c *client) begin(w *worker, fd int, limit time.Duration) {
	if c.w = w; c.since.IsZero() {
		c.since = w.Now()
	}
	if w.Add(&c.Socket, fd, c) != nil {
		c.leave()
		return
	}
	c.SetDeadline(limit)
}

// stop implements member: it ends connections without a request.
func (c *client) stop() {
	switch {
	case c.phase != reading || c.n > 0 || !c.Quiet(): // there is one, or it has just come
	case c.used || c.w.Now().Sub(c.since) > firstWait:
		c.leave()
	default:
		c.SetDeadline(firstWait)
	}
}

// abandon implements member.
func (c *client) abandon() {
	if c.phase == reading {
		c.leave()
	} else {
		c.cancel()
	}
}

// Ready implements epoll.Handler.
func (c *client) Ready() {
	if c.phase != reading && (c.Dead() || c.Half() && c.phase != flushing) {
		c.cancel()
		return
	}
	switch c.phase {
	case reading:
		c.read()
	case streaming:
		c.pump()
	case flushing:
		if !c.Pending() {
			c.finish()
		}
	}
}

// Expired implements epoll.Handler.
func (c *client) Expired() {
	switch {
	case c.phase == waiting && c.b.Opening():
		c.fail(unix.ETIMEDOUT)
	case c.phase == waiting:
		c.fail(errResponseTimeout)
	case c.phase == reading && c.n > 0 && headEnd(c.buf[:c.n], 0) > 0: // a part of the body is missing
		c.handOver(nil)
	case c.phase == reading:
		c.leave()
	}
}

// read takes what the client has sent, until a request is in progress.
func (c *client) read() {
	for c.Open() && c.phase == reading && c.Readable() {
		if c.buf == nil {
			c.buf = c.w.buffer()
		}
		n, err := c.Read(c.buf[c.n:])
		if err == epoll.ErrWait {
			break
		}
		if err != nil {
			if c.n > 0 {
				c.handOver(nil) // for the right error
			} else {
				c.leave()
			}
			return
		}
		c.n += n
		c.next()
	}
	if c.Open() && c.n == 0 {
		c.w.release(c)
	}
}

// next begins the request in the buffer, if it is complete.
func (c *client) next() {
	b := c.buf[:c.n]
	size := headEnd(b, 0)
	if b[0] < 'A' || b[0] > 'Z' || size == 0 && c.n == len(c.buf) {
		c.handOver(nil)
		return
	}
	if size == 0 {
		c.expect()
		return
	}
	w, ok := c.w, false
	if w.head.parse(b[:size]) == nil {
		w.out, ok = c.plainRequest.read(&w.head, w.out[:0])
	}
	c.size = size + int(max(0, min(c.length, requestSize)))
	switch {
	case !ok || c.size > len(c.buf) || c.Half() || w.e.proxy.trusts(c.addr.Addr()):
		c.handOver(nil)
	case c.size > c.n:
		c.expect()
	case !c.choose():
		c.handOver(nil)
	default:
		c.send(size)
	}
}

// expect limits the time for the rest of a request.
func (c *client) expect() {
	if !c.late {
		c.late = true
		c.SetDeadline(c.w.e.patience)
	}
}

// choose finds the target. It returns false if the request is one for Handler, or the
// answer one of the proxy itself.
func (c *client) choose() bool {
	p := c.w.e.proxy
	raw, path, ok := c.route()
	if !ok || !c.w.e.direct() || c.atMoved() {
		return false
	}
	c.tell()
	live := p.live.Load()
	route, ok := live.table.Match(c.told, path)
	o := &route.Options
	if !ok || !c.named || !route.plain(c.w.Now()) || o.MaxBodyBytes > 0 && c.length > o.MaxBodyBytes || p.wantsTLS(o, c.told) || live.table.evades(c.told, raw, &route) {
		return false
	}
	pool := live.pools[route.Service]
	if pool == nil || len(pool.schedule) == 0 || !pool.plain {
		return false
	}
	t := pool.pick(nil, c.w.Now(), random)
	if t == nil || !t.begin() {
		return false
	}
	if !p.admit(live, pool) {
		t.end()
		return c.choose()
	}
	c.tally, c.target, c.limit, c.start, c.out = pool.tally, t, o.ResponseTimeout, c.w.Now(), outcome{}
	c.show = o.ShowBackend
	if p.cfg.Access != nil {
		c.access = Access{Path: strings.Clone(raw), Route: route.name, Service: route.Service}
	}
	return true
}

// atMoved reports whether the client is connected to the address of Server.Moved.
func (c *client) atMoved() bool {
	moved := c.w.e.moved()
	if !moved.IsValid() {
		return false
	}
	if !c.to.IsValid() {
		c.to = c.Local()
	}
	return c.to == moved
}

// tell prepares the fields about the visitor, which are mostly those of the last request.
func (c *client) tell() {
	if string(c.host) == c.told && c.about != nil {
		return
	}
	c.told = string(c.host)
	c.named = isHostField(c.told)
	v, h := visitor{addr: c.addr, host: c.told}, http.Header{}
	v.describe(h)
	c.about = c.about[:0]
	for k, vs := range h {
		c.about = append(append(append(append(c.about, k...), ": "...), vs[0]...), "\r\n"...)
	}
}

// send completes the head in w.out and sends the request.
func (c *client) send(head int) {
	w := c.w
	w.out = append(w.out, c.about...)
	if c.id == nil {
		c.id = c.newID[:]
		random := [16]byte{}
		for i, n := 0, [2]uint64{rand.Uint64(), rand.Uint64()}; i < 16; i++ {
			random[i] = byte(n[i/8] >> (8 * (i % 8)))
		}
		hex.Encode(c.id, random[:])
		w.out = append(append(append(w.out, requestID+": "...), c.id...), "\r\n"...)
	}
	w.out = append(append(w.out, "\r\n"...), c.buf[head:c.size]...)
	c.phase = waiting
	b, err := w.connect(c.target, !c.replayable())
	if err != nil {
		c.end()
		c.handOver(&begun{target: c.target, failure: &failure{err: err}, start: c.start, id: string(c.id)})
		return
	}
	c.b, b.c = b, c
	if b.Opening() {
		c.SetDeadline(connectTimeout)
	} else {
		c.SetDeadline(c.limit)
	}
	if err := b.Write(w.out); err != nil {
		c.fail(err)
	}
}

// fail ends an attempt that has sent nothing to the client. net/http's side decides
// what follows.
func (c *client) fail(err error) {
	b, t := c.b, c.target
	f := &failure{err: err, sent: !b.Opening(), stale: b.reused && !isTimeout(err)}
	c.detach(false)
	c.handOver(&begun{target: t, failure: f, start: c.start, id: string(c.id)})
}

// detach separates the connections of client and backend. From then on the request
// is not in flight.
func (c *client) detach(reuse bool) {
	b := c.b
	c.b, b.c = nil, nil
	if c.pipe != nil {
		c.w.putPipe(c.pipe)
		c.pipe = nil
	}
	if reuse {
		c.w.put(b)
	} else {
		b.Close()
	}
	c.end()
}

// end undoes the counts of choose.
func (c *client) end() {
	c.target.end()
	c.tally.admitted.Add(-1)
}

// cancel ends a request whose client has left.
func (c *client) cancel() {
	if c.b != nil {
		c.detach(false)
	}
	c.out.canceled = true
	c.count()
	c.leave()
}

// abort ends a response whose rest is missing, so that the client notices.
func (c *client) abort() {
	c.detach(false)
	c.out.failed = true
	c.count()
	if c.body.left == untilClose {
		c.Abort()
	}
	c.leave()
}

// finish ends an exchange, and begins with the next request.
func (c *client) finish() {
	c.count()
	c.Trim()
	c.used = true
	c.n = copy(c.buf, c.buf[c.size:c.n])
	if c.close {
		if c.n > 0 || c.Readable() {
			_, _ = c.Read(c.w.in) // with unread bytes the kernel would reset the connection
		}
		c.leave()
		return
	}
	c.phase, c.late = reading, false
	c.SetDeadline(clientIdle)
	if c.n > 0 {
		c.next()
	}
	c.read()
	if c.Open() && c.phase == reading && c.n == 0 && c.w.Load() >= c.w.e.crowded && !c.w.stopping {
		if o := c.w.e.relief(c.w); o != nil {
			o.clients.Add(1)
			c.w.left()
			o.take(c, c.Detach(), clientIdle)
		}
	}
}

func (c *client) count() {
	now := c.w.Now()
	c.target.count.observe(&c.out, now)
	if log := c.w.e.proxy.cfg.Access; log != nil {
		a := c.access
		a.Time, a.Client, a.Method, a.Host, a.Status, a.Bytes = c.start, c.from, string(c.method), c.told, c.out.status, c.out.bytes
		a.Duration, a.Release, a.Backend = now.Sub(c.start), c.target.release, c.target.id
		a.RequestID, a.TraceID = string(c.id), traceID(string(c.trace))
		log.add(a)
	}
}

// leave closes the connection.
func (c *client) leave() {
	c.Close()
	c.w.release(c)
	c.w.left()
	c.w.e.free()
}

// handOver gives the connection to net/http's server, with what has been read.
func (c *client) handOver(b *begun) {
	h := handover{early: bytes.Clone(c.buf[:c.n]), begun: b}
	h.fd = c.Detach()
	c.n = 0
	c.w.release(c)
	c.w.left()
	c.w.e.pass(h)
}
