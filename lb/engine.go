package lb

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"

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
	port     *port
	workers  []*worker
	running  sync.WaitGroup

	listeners int // that workers have got, see give

	ending sync.Once
	err    error // of a listener; before closed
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
	switch l := l.Listener.(type) {
	case *port:
		e.port = l
	case *net.TCPListener:
		e.port = newPort(l)
	default:
		return nil
	}
	e.slots = l.slots
	e.more, e.closed = make(chan struct{}, 1), make(chan struct{})
	fds, err := e.port.own()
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
	if len(e.workers) == 0 {
		closeAll(fds)
		return nil
	}
	for _, fd := range fds {
		e.give(fd)
	}
	e.proxy.mu.Lock()
	e.proxy.engines = append(e.proxy.engines, e)
	e.proxy.mu.Unlock()
	for _, w := range e.workers {
		e.running.Go(w.run)
	}
	if !e.port.acceptedBy(e.refuse) {
		e.refuse()
	}
	return e
}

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

// admit gives a connection that a worker has accepted to the first one, unless that is crowded.
func (e *engine) admit(here *worker, fd int, from netip.AddrPort) {
	select {
	case e.slots <- struct{}{}:
	default: // full: reset it at once instead of letting the client wait
		_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		unix.Close(fd)
		return
	}
	e.proxy.visitors.Add(1)
	// Not at the listener: one for Multipath TCP, as older releases hand over, refuses this option (Linux 7.3).
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(clientUnacked.Milliseconds()))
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
	w := e.workers[0]
	if w.Load() >= e.crowded {
		w = here
	}
	if w.Load() >= e.crowded {
		w = cmp.Or(e.relief(w), e.workers[rand.IntN(len(e.workers))])
	}
	if w.clients.Add(1); w == here {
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
	e.end(nil)
	return nil
}

// end makes Accept return an error.
func (e *engine) end(err error) {
	e.ending.Do(func() {
		e.err = err
		close(e.closed)
	})
}

func (e *engine) Addr() net.Addr { return e.port.Addr() }

// free counts a connection that has ended, wherever it was served.
func (e *engine) free() {
	<-e.slots
	e.proxy.visitors.Add(-1)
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
	e.port.Close()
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
