package lb

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"appliance/lb/epoll"

	"golang.org/x/sys/unix"
)

// worker is one loop of the engine, with its own connections to backends.
type worker struct {
	*epoll.Loop
	e        *engine
	clients  atomic.Int32 // also those on their way to it
	stopping bool

	acceptors []*acceptor // several if the previous process had more workers

	idle  map[*target]*idleConns
	free  [][]byte // buffers for requests
	pipes []*epoll.Pipe

	head head
	out  []byte // a head that is being written
	in   []byte // what was read from a backend, after inputRoom

	small     []*tunnelEnd     // see transfer
	transfers []epoll.Transfer // of them
}

type idleConns struct{ list []*backendConn } // newest last

// backendConn is a connection to a target.
type backendConn struct {
	epoll.Socket
	w       *worker
	t       *target
	home    *idleConns
	c       *client // nil while it is idle
	since   time.Time
	opened  bool
	reused  bool
	interim int    // responses before the final one
	part    []byte // of the head of a response
}

// keepFree limits the buffers, and the pipes, that are kept for later.
const keepFree = 256

func newWorker(e *engine) (*worker, error) {
	l, err := epoll.New()
	if err != nil {
		return nil, err
	}
	w := &worker{Loop: l, e: e, idle: map[*target]*idleConns{}}
	if e.service != "" {
		w.After = w.transfer
	}
	return w, nil
}

// guest is what a worker makes of a connection that was accepted.
type guest interface {
	// begin serves it from now on. It is counted already. The client must send something within
	// the limit, if it has to begin.
	begin(w *worker, fd int, limit time.Duration)
}

// member is the handler of a connection, but for those to backends of clients.
type member interface {
	stop()    // the proxy stops, but waits for what is in progress
	abandon() // no longer
}

// take has the worker begin with a guest. Every goroutine may call it.
func (w *worker) take(g guest, fd int, limit time.Duration) {
	if !w.Do(func() { w.begin(g, fd, limit) }) {
		unix.Close(fd)
		w.e.free()
	}
}

func (w *worker) begin(g guest, fd int, limit time.Duration) {
	w.room(inputRoom + inputSize) // an idle node needs none
	g.begin(w, fd, limit)
}

// room makes w.in at least n bytes long, and keeps what is in it.
func (w *worker) room(n int) {
	if n > len(w.in) {
		w.in = append(make([]byte, 0, n), w.in...)[:n]
	}
}

// left counts a client that is gone.
func (w *worker) left() {
	if w.clients.Add(-1) == 0 && w.stopping {
		w.Stop()
	}
}

// stop closes the connections without a request. The worker ends with the last of the others.
func (w *worker) stop() {
	w.stopping = true
	for h := range w.Handlers() {
		if m, ok := h.(member); ok {
			m.stop()
		}
	}
	if w.clients.Load() == 0 {
		w.Stop()
	}
}

// abandon ends the requests that are still in progress, and the worker.
func (w *worker) abandon() {
	for h := range w.Handlers() {
		if m, ok := h.(member); ok {
			m.abandon()
		}
	}
	w.Stop()
}

func (w *worker) run() {
	w.Run()
	for _, p := range w.pipes {
		p.Close()
	}
}

// firstWait is for how long a new connection may expect to be served, although the
// proxy stops: its request may be on the way. net/http has the same.
const firstWait = 5 * time.Second

func (w *worker) buffer() []byte {
	if n := len(w.free); n > 0 {
		b := w.free[n-1]
		w.free = w.free[:n-1]
		return b
	}
	return make([]byte, requestSize)
}

// release takes the buffer back.
func (w *worker) release(c *client) {
	if c.buf != nil && len(w.free) < keepFree {
		w.free = append(w.free, c.buf)
	}
	c.buf = nil
}

// pipe returns an empty pipe, or nil if the process cannot have more.
func (w *worker) pipe() *epoll.Pipe {
	if n := len(w.pipes); n > 0 {
		p := w.pipes[n-1]
		w.pipes = w.pipes[:n-1]
		return p
	}
	p, err := epoll.NewPipe()
	if err != nil {
		return nil
	}
	return p
}

func (w *worker) putPipe(p *epoll.Pipe) {
	if p.Empty() && len(w.pipes) < keepFree {
		w.pipes = append(w.pipes, p)
	} else {
		p.Close()
	}
}

// connect returns an idle connection to a target, or a new one, which may still be
// opening. See target.connect for once.
func (w *worker) connect(t *target, once bool) (*backendConn, error) {
	home := w.idle[t]
	if home == nil {
		home = &idleConns{}
		w.idle[t] = home
	}
	for n, b := range slices.Backward(home.list) {
		if once && w.Now().Sub(b.since) > freshLimit {
			break
		}
		home.list = home.list[:n]
		if !once || b.Quiet() {
			b.reused = true
			b.SetDeadline(0)
			return b, nil
		}
		b.Close()
	}
	addr, err := netip.ParseAddrPort(t.addr) // NewTable has checked it
	if err != nil {
		return nil, err
	}
	b := &backendConn{w: w, t: t, home: home}
	return b, w.Connect(&b.Socket, addr, backendOptions, b)
}

// backendOptions does what dial does.
func backendOptions(fd int) error {
	for _, o := range [...]struct{ level, name, value int }{
		{unix.IPPROTO_TCP, unix.TCP_NODELAY, 1},
		{unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1},
		{unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 1},
		{unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 1},
		{unix.IPPROTO_TCP, unix.TCP_KEEPCNT, 2},
		{unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(unackedTimeout.Milliseconds())},
	} {
		if err := unix.SetsockoptInt(fd, o.level, o.name, o.value); err != nil {
			return err
		}
	}
	return nil
}

// put keeps a connection for another request.
func (w *worker) put(b *backendConn) {
	if b.t.closed.Load() || len(b.home.list) >= maxIdle || w.stopping || b.Readable() && !b.Quiet() {
		b.Close()
		return
	}
	b.since, b.part, b.interim = w.Now(), nil, 0
	b.SetDeadline(idleLimit)
	b.home.list = append(b.home.list, b)
}

// reap closes the idle connections to targets that get no more requests.
func (w *worker) reap() {
	for t, home := range w.idle {
		if t.closed.Load() {
			for _, b := range home.list {
				b.Close()
			}
			delete(w.idle, t)
		}
	}
}

// Expired implements epoll.Handler: it has been idle for too long.
func (b *backendConn) Expired() { b.drop() }

// Ready implements epoll.Handler.
func (b *backendConn) Ready() {
	c := b.c
	switch {
	case c == nil:
		if b.Readable() { // closed, or data that nobody has asked for
			b.drop()
		}
	case c.phase == waiting:
		if b.Opening() {
			_, err := b.Read(nil)
			c.fail(err)
			return
		}
		if !b.reused && !b.opened {
			b.opened = true
			c.SetDeadline(c.limit)
		}
		if b.Readable() {
			c.answer()
		}
	case c.phase == streaming:
		c.pump()
	}
}

// drop closes an idle connection.
func (b *backendConn) drop() {
	if i := slices.Index(b.home.list, b); i >= 0 {
		b.home.list = slices.Delete(b.home.list, i, i+1)
	}
	b.Close()
}
