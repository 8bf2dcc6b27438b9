package lb

import (
	"errors"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"appliance/lb/epoll"

	"golang.org/x/sys/unix"
)

// tunnel passes bytes between a client and a backend of the engine's service. All of it
// runs in the loop of its worker.
type tunnel struct {
	w               *worker
	client, backend tunnelEnd
	target          *target
	start           time.Time
	out             outcome
	opened, ended   bool
	moved           bool // since the last look, see lingerLimit
	watched         bool // whether the node of the backend acknowledges what it gets
	silence         silence
}

// tunnelEnd is one of the two connections.
type tunnelEnd struct {
	epoll.Socket
	t    *tunnel
	to   *tunnelEnd  // gets what comes from here
	pipe *epoll.Pipe // with what is on its way there
	bulk bool        // the last pieces were large
	over bool        // nothing more comes

	listed bool // in worker.small
}

// begin implements guest. Without a backend that is easy to reach, TCPServer serves the client.
func (t *tunnel) begin(w *worker, fd int, _ time.Duration) {
	t.w, t.start = w, w.Now()
	t.client.t, t.client.to, t.backend.t, t.backend.to = t, &t.backend, t, &t.client
	pool := w.e.proxy.live.Load().pools[w.e.service]
	if pool != nil && pool.plain {
		t.target = pool.pick(nil, t.start, random)
	}
	if t.target == nil || !t.target.begin() {
		w.left()
		w.e.pass(handover{fd: fd})
		return
	}
	if w.Add(&t.client.Socket, fd, &t.client) != nil {
		t.out.canceled = true
		t.end()
		return
	}
	addr, err := netip.ParseAddrPort(t.target.addr)
	if err == nil {
		err = w.Connect(&t.backend.Socket, addr, tunnelOptions, &t.backend)
	}
	if err != nil {
		t.fail(err)
		return
	}
	t.backend.SetDeadline(connectTimeout)
}

// tunnelOptions lets the app pause, see watchNode.
func tunnelOptions(fd int) error {
	return errors.Join(backendOptions(fd), unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, 0))
}

// fail has TCPServer try other backends. Nothing has been read from the client.
func (t *tunnel) fail(err error) {
	t.backend.Close()
	t.target.end()
	fd := t.client.Detach()
	t.w.left()
	t.w.e.pass(handover{fd: fd, begun: &begun{target: t.target, failure: &failure{err: err}, start: t.start}})
}

// Ready implements epoll.Handler.
func (e *tunnelEnd) Ready() {
	t := e.t
	switch {
	case t.opened:
	case e == &t.client:
		if e.Dead() {
			t.out.canceled = true
			t.end()
		}
		return
	case e.Opening():
		_, err := e.Read(nil)
		t.fail(err)
		return
	default:
		t.opened = true
		e.SetDeadline(0)
		t.target.healthy()
		t.out.status, t.out.headAfter = http.StatusOK, max(1, t.w.Now().Sub(t.start))
	}
	if !e.small() {
		e.proceed()
	} else if !e.listed { // Ready may be called twice in a round
		e.listed = true
		t.w.small = append(t.w.small, e)
	}
}

// small reports whether there is something to read, probably not much.
func (e *tunnelEnd) small() bool {
	return e.Readable() && !e.Dead() && !e.bulk && e.pipe == nil && !e.over && !e.to.Pending() && !e.to.Readable()
}

// transfer moves the small pieces that have arrived in this turn: all at once, which costs less.
func (w *worker) transfer() {
	w.small = slices.DeleteFunc(w.small, func(e *tunnelEnd) bool {
		if e == nil {
			return true
		}
		e.listed = false
		return e.t.ended || !e.small()
	})
	for _, e := range w.small {
		w.transfers = append(w.transfers, epoll.Transfer{From: &e.Socket, To: &e.to.Socket})
	}
	w.Transfer(w.transfers)
	for i, e := range w.small {
		e.bulk = w.transfers[i].N == epoll.TransferSize
		if e.passed(w.transfers[i].Err) {
			e.proceed()
		}
	}
	clear(w.small)
	clear(w.transfers)
	w.small, w.transfers = w.small[:0], w.transfers[:0]
}

// proceed moves what there is in both directions.
func (e *tunnelEnd) proceed() {
	t := e.t
	e.pass()
	e.to.pass()
	if !t.ended && e.Dead() && (e.Pending() || e.over && !e.to.over) { // it was reset
		t.cut()
	}
	if !t.ended && t.w.Load() >= t.w.e.crowded && !t.w.stopping {
		t.move()
	}
}

// pass moves bytes to the other end, until one of them makes it wait.
func (e *tunnelEnd) pass() {
	t := e.t
	for turn := 0; !t.ended && !e.over && !e.to.Pending() && (e.Readable() || e.pipe != nil); {
		if turn > turnSize {
			e.Again()
			return
		}
		n, err := e.forward()
		turn += n
		if !e.passed(err) {
			return
		}
	}
}

// passed handles the result of an attempt to move something. It returns whether there may be more.
func (e *tunnelEnd) passed(err error) bool {
	t := e.t
	switch {
	case err == epoll.ErrWait:
		return false
	case err == io.EOF:
		e.finish()
		return false
	case err != nil:
		t.cut()
		return false
	}
	t.moved = true
	if e == &t.client && !t.watched {
		t.watched = true
		t.backend.SetDeadline(ackCheck)
	}
	return true
}

// forward moves some bytes: small pieces through memory, and large ones in the kernel.
func (e *tunnelEnd) forward() (n int, err error) {
	w := e.t.w
	if e.bulk && e.pipe == nil {
		e.pipe = w.pipe()
	}
	if e.pipe == nil {
		if n, err = e.Read(w.in[:inputSize]); err != nil {
			return 0, err
		}
		e.bulk = n == inputSize
		return n, e.to.Write(w.in[:n])
	}
	if e.pipe.Empty() {
		var m int64
		if m, err = e.pipe.Read(&e.Socket, &e.to.Socket, turnSize); err != nil {
			w.putPipe(e.pipe)
			e.pipe = nil
			return 0, err
		}
		n = int(m)
		e.bulk = n >= inputSize
	}
	return n, e.pipe.Write(&e.to.Socket)
}

// finish tells the other end that nothing follows. That one may go on.
func (e *tunnelEnd) finish() {
	if e.over = true; e.to.over {
		e.t.end()
		return
	}
	e.to.CloseWrite()
	e.t.client.SetDeadline(lingerLimit)
}

// Expired implements epoll.Handler.
func (e *tunnelEnd) Expired() {
	t := e.t
	switch {
	case e == &t.client: // one direction has ended
		if !t.moved {
			t.cut()
			return
		}
		t.moved = false
		e.SetDeadline(lingerLimit)
	case !t.opened:
		t.fail(unix.ETIMEDOUT)
	default:
		info, err := e.Info()
		if err != nil || t.silence.look(info) {
			t.cut()
			return
		}
		if t.watched = info.Unacked > 0 || info.Probes > 0 || info.Notsent_bytes > 0; t.watched {
			e.SetDeadline(ackCheck)
		}
	}
}

// cut ends both connections so that both sides notice that something is missing.
func (t *tunnel) cut() {
	for _, e := range []*tunnelEnd{&t.client, &t.backend} {
		if t.opened && e.Dead() && (e.pipe == nil || e.pipe.Empty()) && !e.to.Pending() { // see resetDelay
			if n := e.ReadRest(t.w.in[:inputSize]); n > 0 {
				_ = e.to.Write(t.w.in[:n]) // it ends anyway
			}
		}
	}
	t.client.Abort()
	t.backend.Abort()
	t.end()
}

// end closes what is open, and counts the connection.
func (t *tunnel) end() {
	t.ended = true
	for _, e := range []*tunnelEnd{&t.client, &t.backend} {
		e.Close()
		if e.pipe != nil {
			t.w.putPipe(e.pipe)
			e.pipe = nil
		}
	}
	t.target.count.observe(&t.out, t.w.Now())
	t.target.end()
	t.w.left()
	t.w.e.free()
}

// move takes the tunnel to a worker that has less to do.
func (t *tunnel) move() {
	o := t.w.e.relief(t.w)
	if o == nil || t.client.Pending() || t.backend.Pending() || t.client.pipe != nil || t.backend.pipe != nil || t.client.over || t.backend.over {
		return
	}
	for i, e := range t.w.small {
		if e != nil && e.t == t {
			e.listed, t.w.small[i] = false, nil
		}
	}
	fds := [2]int{t.client.Detach(), t.backend.Detach()}
	o.clients.Add(1)
	t.w.left()
	if t.w = o; !o.Do(func() { t.arrive(fds) }) {
		unix.Close(fds[0])
		unix.Close(fds[1])
		t.target.end()
		o.e.free()
	}
}

func (t *tunnel) arrive(fds [2]int) {
	t.w.room(inputRoom + inputSize)
	err := t.w.Add(&t.client.Socket, fds[0], &t.client)
	if errors.Join(err, t.w.Add(&t.backend.Socket, fds[1], &t.backend)) != nil {
		t.end()
		return
	}
	t.watched = true // the backend may still have something to acknowledge
	t.backend.SetDeadline(ackCheck)
}

// stop implements member: connections may go on for a while.
func (e *tunnelEnd) stop() {}

// abandon implements member.
func (e *tunnelEnd) abandon() {
	if !e.t.ended {
		e.t.cut()
	}
}
