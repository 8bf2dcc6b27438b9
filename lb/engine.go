package lb

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"

	"appliance/lb/epoll"
	"appliance/raft/shortage"

	"golang.org/x/sys/unix"
)

// engine serves plain requests on event loops, see DESIGN.md, or passes on what comes for
// a service. It is the listener for all other connections.
type engine struct {
	handovers
	proxy    *Proxy
	service  string // of a TCP port; empty: requests say where they go
	direct   func() bool
	moved    func() netip.Addr
	patience time.Duration // for a complete request head
	crowded  int           // the load from which on a worker gives clients away
	slots    chan struct{} // one for each connection, also after a handover
	listener net.Listener  // of which accept has a copy
	workers  []*worker
	running  sync.WaitGroup
	accept   epoll.Socket // on the first worker
	err      error        // of the listener; before closed
	close    func()
}

// maxWorkers are enough for any network card. Each has connections of its own to the backends.
// Public ports have an engine each, and there may be many.
const (
	maxWorkers  = 8
	portWorkers = 2
)

// start accepts the connections of l, with up to so many workers. It returns nil if that is
// impossible.
func (e *engine) start(l *limited, workers int) *engine {
	tcp, _ := l.Listener.(*net.TCPListener)
	p, _ := l.Listener.(*port)
	if p != nil {
		tcp = p.TCPListener
	}
	if tcp == nil {
		return nil
	}
	e.slots, e.listener = l.slots, l.Listener
	e.more, e.closed = make(chan struct{}, 1), make(chan struct{})
	e.close = sync.OnceFunc(func() { close(e.closed) })
	fd, err := ownListener(tcp)
	if err != nil {
		return nil
	}
	for range min(runtime.GOMAXPROCS(0), workers) {
		w, err := newWorker(e)
		if err != nil {
			break
		}
		e.workers = append(e.workers, w)
	}
	if len(e.workers) == 0 || e.workers[0].Add(&e.accept, fd, e) != nil {
		unix.Close(fd)
		return nil
	}
	e.proxy.mu.Lock()
	e.proxy.engines = append(e.proxy.engines, e)
	e.proxy.mu.Unlock()
	for _, w := range e.workers {
		e.running.Go(w.run)
	}
	if p != nil && !p.acceptedBy(e.refuse) {
		e.refuse()
	}
	return e
}

// ownListener returns a copy of the listener that the Go runtime does not watch. Its
// connections inherit the options.
func ownListener(l *net.TCPListener) (fd int, err error) {
	rc, err := l.SyscallConn()
	if err != nil {
		return 0, err
	}
	cerr := rc.Control(func(from uintptr) {
		fd, err = unix.FcntlInt(from, unix.F_DUPFD_CLOEXEC, 0)
		for _, o := range [...]struct{ level, name, value int }{
			{unix.IPPROTO_TCP, unix.TCP_NODELAY, 1},
			{unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1},
			{unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 15},
			{unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 15},
			{unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(clientUnacked.Milliseconds())},
		} {
			_ = unix.SetsockoptInt(int(from), o.level, o.name, o.value) // optional
		}
	})
	return fd, errors.Join(cerr, err)
}

// Ready accepts connections. It implements epoll.Handler.
func (e *engine) Ready() {
	for range acceptTurn {
		fd, from, err := e.accept.Accept()
		switch {
		case err == nil:
			e.admit(fd, from)
		case err == epoll.ErrWait:
			return
		case shortage.Is(err):
			e.accept.SetDeadline(acceptPause) // connections that end make room
			return
		case errors.Is(err, unix.EINVAL), errors.Is(err, unix.EBADF):
			e.err = err
			e.close()
			return
		} // others concern one connection
	}
	e.accept.Again()
}

// acceptTurn is how many connections are accepted before others have their turn.
const acceptTurn = 64

// Expired accepts again after a shortage.
func (e *engine) Expired() { e.Ready() }

// crowded is the load at which clients wait for half a millisecond. Below, one worker
// needs less processor time for a request than several.
const crowded = 64

// relief returns another worker that has less to do than w, or nil.
func (e *engine) relief(w *worker) *worker {
	for _, o := range e.workers {
		if o != w && (o.Load() <= e.crowded/2 || o.clients.Load() == 0) { // without events, the load is an old one
			return o
		}
	}
	return nil
}

// admit gives a connection to the first worker that is not crowded.
func (e *engine) admit(fd int, from netip.AddrPort) {
	select {
	case e.slots <- struct{}{}:
	default: // full: reset it at once instead of letting the client wait
		_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		unix.Close(fd)
		return
	}
	e.proxy.visitors.Add(1)
	if e.proxy.trusts(from.Addr()) { // it may begin with a PROXY header, and says who the visitor is
		e.pass(handover{fd: fd})
		return
	}
	var g guest
	if e.service == "" {
		g = &client{addr: from, from: from.Addr().String()}
	} else {
		g = new(tunnel)
	}
	first := e.workers[0]
	w := first
	if w.Load() >= e.crowded {
		w = cmp.Or(e.relief(w), e.workers[rand.IntN(len(e.workers))])
	}
	if w.clients.Add(1); w == first { // this is its loop
		w.begin(g, fd, e.patience)
	} else {
		w.take(g, fd, e.patience)
	}
}

// Accept returns the next connection that is not served here.
func (e *engine) Accept() (net.Conn, error) {
	for {
		h, err := e.next()
		if err != nil {
			return nil, cmp.Or(e.err, err)
		}
		free := sync.OnceFunc(e.free)
		c, err := h.conn()
		if err != nil {
			free()
			continue
		}
		slot := &slotConn{TCPConn: c, free: free, early: h.early, begun: h.begun}
		if len(h.early) == 0 {
			return e.proxy.received(slot), nil
		}
		return slot, nil
	}
}

// Close ends Accept.
func (e *engine) Close() error {
	e.close()
	return nil
}

func (e *engine) Addr() net.Addr { return e.listener.Addr() }

// free counts a connection that has ended, wherever it was served.
func (e *engine) free() {
	<-e.slots
	e.proxy.visitors.Add(-1)
}

// refuse returns when no more connections are accepted. Other processes may have the
// listener, too, so that closing it does not take it off the loop.
func (e *engine) refuse() {
	done := make(chan struct{})
	if e.workers[0].Do(func() {
		defer close(done)
		if e.accept.Open() {
			unix.Close(e.accept.Detach())
		}
	}) {
		<-done
	}
}

// reap closes idle connections to targets that get no more requests.
func (e *engine) reap() {
	for _, w := range e.workers {
		w.Do(w.reap)
	}
}

// drain stops accepting connections, and waits for the requests in progress until ctx ends.
func (e *engine) drain(ctx context.Context) {
	e.proxy.mu.Lock()
	e.proxy.engines = slices.DeleteFunc(e.proxy.engines, func(o *engine) bool { return o == e })
	e.proxy.mu.Unlock()
	e.refuse()
	e.listener.Close()
	for _, w := range e.workers { // after the last connection that it gets
		w.Do(w.stop)
	}
	late := context.AfterFunc(ctx, func() {
		for _, w := range e.workers {
			w.Do(w.abandon)
		}
	})
	e.running.Wait()
	late()
}
