package lb

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"syscall"

	"appliance/lb/epoll"
	"appliance/raft/shortage"

	"golang.org/x/sys/unix"
)

// acceptor is the listener of one worker. All of it runs in the loop of that worker.
type acceptor struct {
	epoll.Socket
	w *worker
}

// listen has the worker accept the connections of a listener, whose descriptor it gets.
func (w *worker) listen(fd int) error {
	a := &acceptor{w: w}
	w.acceptors = append(w.acceptors, a)
	return w.Add(&a.Socket, fd, a)
}

// acceptTurn is how many connections are accepted before others have their turn.
const acceptTurn = 64

// Ready implements epoll.Handler.
func (a *acceptor) Ready() {
	e := a.w.e
	if a.w == e.workers[0] && a.w.Load() >= e.crowded {
		e.spread()
	}
	for range acceptTurn {
		fd, from, err := a.Accept()
		switch {
		case err == nil:
			e.admit(a.w, fd, from)
		case err == epoll.ErrWait:
			return
		case shortage.Is(err):
			a.SetDeadline(acceptPause) // connections that end make room
			return
		case errors.Is(err, unix.EINVAL), errors.Is(err, unix.EBADF):
			e.end(err)
			return
		} // others concern one connection
	}
	a.Again()
}

// Expired accepts again after a shortage.
func (a *acceptor) Expired() { a.Ready() }

// spread gives each worker a listener of its own, as far as that is possible at the moment. The kernel
// divides new connections among them. It runs in the first loop.
func (e *engine) spread() {
	for e.listeners < len(e.workers) {
		fd, err := e.port.another()
		if err != nil {
			return
		}
		e.give(fd)
	}
}

// give has the next worker accept the connections of a listener. It runs in the first loop, or before it.
func (e *engine) give(fd int) {
	i := e.listeners
	e.listeners++
	w := e.workers[i%len(e.workers)]
	if !w.Do(func() {
		if err := w.listen(fd); err != nil && i == 0 {
			e.end(err)
		} else if err != nil { // its connections would wait for ever
			e.port.drop(i - 1)
		}
	}) {
		unix.Close(fd)
	}
}

// refuse returns when no more connections are accepted. Other processes may have the
// listeners, too, so that closing one does not take it off its loop.
func (e *engine) refuse() {
	for _, w := range e.workers { // the first one before those to which it gives listeners
		done := make(chan struct{})
		if w.Do(func() {
			defer close(done)
			for _, a := range w.acceptors {
				if a.Open() {
					unix.Close(a.Detach())
				}
			}
		}) {
			<-done
		}
	}
}

// port is a listener that can be released: then Accept waits until it is closed.
type port struct {
	*net.TCPListener
	closed chan struct{}

	mu       sync.Mutex
	more     []*net.TCPListener // of the same address, for the workers of an engine
	released bool
	ended    bool
	refuse   func() // of the engine that accepts in its place
}

func newPort(l *net.TCPListener) *port { return &port{TCPListener: l, closed: make(chan struct{})} }

// acceptedBy names the function that ends accepting by an engine. It returns false if the
// port is released already.
func (p *port) acceptedBy(refuse func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refuse = refuse
	return !p.released
}

// release returns copies of the listeners besides the first.
func (p *port) release() (more []*os.File) {
	p.mu.Lock()
	p.released = true
	refuse := p.refuse
	for _, l := range p.more {
		if f, err := duplicate(l, "listener"); err == nil {
			more = append(more, f)
		}
	}
	p.closeMore()
	p.mu.Unlock()
	if refuse != nil {
		refuse()
	}
	p.TCPListener.Close()
	return more
}

// closeMore is called with mu held.
func (p *port) closeMore() {
	for _, l := range p.more {
		l.Close()
	}
	p.more = nil
}

func (p *port) Accept() (net.Conn, error) {
	p.mu.Lock()
	p.closeMore() // without an engine nobody would accept their connections
	p.mu.Unlock()
	c, err := p.TCPListener.Accept()
	p.mu.Lock()
	released := p.released
	p.mu.Unlock()
	if err != nil && released {
		<-p.closed
	}
	return c, err
}

// Close returns when the port is free.
func (p *port) Close() error {
	p.mu.Lock()
	if !p.ended {
		p.ended = true
		close(p.closed)
	}
	p.closeMore()
	refuse := p.refuse
	p.mu.Unlock()
	if refuse != nil {
		refuse()
	}
	return p.TCPListener.Close()
}

// another opens one more listener of the port, and returns what ownListener does for it.
func (p *port) another() (fd int, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.released || p.ended {
		return 0, net.ErrClosed
	}
	first, err := p.SyscallConn()
	if err != nil {
		return 0, err
	}
	if err := reusePort("", "", first); err != nil { // not before: a port that another program has must be refused
		return 0, err
	}
	l, err := (&net.ListenConfig{Control: reusePort}).Listen(context.Background(), "tcp", p.Addr().String())
	if err != nil {
		return 0, err
	}
	if fd, err = ownListener(l.(*net.TCPListener)); err != nil {
		l.Close()
		return 0, err
	}
	p.more = append(p.more, l.(*net.TCPListener))
	return fd, nil
}

// drop closes one of the listeners besides the first.
func (p *port) drop(i int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i < len(p.more) {
		p.more[i].Close()
	}
}

func reusePort(_, _ string, c syscall.RawConn) (err error) {
	cerr := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
	return errors.Join(cerr, err)
}

// own returns what ownListener does for each listener of the port, or none.
func (p *port) own() (fds []int, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range append([]*net.TCPListener{p.TCPListener}, p.more...) {
		fd, err := ownListener(l)
		if err != nil {
			closeAll(fds)
			return nil, err
		}
		fds = append(fds, fd)
	}
	return fds, nil
}

func closeAll(fds []int) {
	for _, fd := range fds {
		unix.Close(fd)
	}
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
		} {
			_ = unix.SetsockoptInt(int(from), o.level, o.name, o.value) // optional
		}
	})
	return fd, errors.Join(cerr, err)
}
