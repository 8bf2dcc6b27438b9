package lb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"appliance/raft/shortage"
)

// ErrNoBackend means that no backend of a service could be reached.
var ErrNoBackend = errors.New("no healthy instance")

// dialService connects to a backend of a service and tries others if that
// fails. A TCP connection counts as a request in flight until done is called. One
// for datagrams does not, since it has no end: their client moves to another backend
// with the next one. b is what the engine has tried before, or nil.
func (p *Proxy) dialService(ctx context.Context, network, service string, b *begun) (conn net.Conn, to *target, done func(failed bool), err error) {
	x := exchange{p: p, start: time.Now(), route: Route{Service: service}}
	finish := func(failed bool) {
		x.out.failed = failed
		if !failed {
			x.out.status = http.StatusOK
		}
		x.counter().observe(&x.out, time.Now())
	}
	if x.pool = p.live.Load().pools[service]; x.pool == nil {
		finish(true)
		return nil, nil, nil, fmt.Errorf("service %s: %w", service, ErrNoBackend)
	}
	var tried []*target // in this round
	timeout, begun := connectTimeout, time.Now()
	if b != nil {
		x.start, x.out.retries, tried = b.start, 1, append(tried, b.target)
		x.fault(b.target, b.failure.err)
	}
	for x.out.retries < maxAttempts && time.Since(begun) < retryWindow && ctx.Err() == nil {
		t := x.pool.pick(tried, time.Now(), random)
		if t == nil && len(tried) == 0 {
			break
		}
		if t == nil { // another round
			time.Sleep(roundPause)
			tried, timeout = tried[:0], 2*timeout
			x.refresh()
			continue
		}
		if !t.begin() {
			x.refresh()
			continue
		}
		x.target = t
		c, derr := dial(ctx, network, t.addr, timeout)
		if derr == nil {
			t.healthy()
			x.out.headAfter = time.Since(x.start)
			end := t.end
			if network == "udp" {
				t.end()
				end = func() {}
			}
			var once sync.Once
			return c, t, func(failed bool) { once.Do(func() { end(); finish(failed) }) }, nil
		}
		t.end()
		err = derr
		x.fault(t, derr)
		if shortage.Is(derr) {
			x.target = nil // not a failure of the release
			break
		}
		x.out.retries++
		tried = append(tried, t)
		x.refresh()
	}
	finish(true)
	return nil, nil, nil, fmt.Errorf("service %s: %w", service, errors.Join(ErrNoBackend, err))
}

// A TCPServer forwards connections of one listener to a service. The engine does that, if they
// need nothing but bytes.
type TCPServer struct {
	Proxy    *Proxy
	Listener net.Listener // closed by Run
	Service  string

	drain   time.Duration // for tests; 0 is drainLimit
	crowded int           // for tests; 0 is crowded
}

// Run serves until ctx ends, then waits for connections to end, as long as Server does,
// and closes the rest.
func (s *TCPServer) Run(ctx context.Context) error {
	cut, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	limited := limit(s.Listener, s.Proxy)
	l := net.Listener(limited)
	e := &engine{proxy: s.Proxy, service: s.Service, crowded: cmp.Or(s.crowded, crowded)}
	if e = e.start(limited, portWorkers); e != nil {
		l = e
	}
	failed := make(chan error)
	var conns sync.WaitGroup
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				failed <- err
				return
			}
			conns.Go(func() { s.serve(cut, c) })
		}
	}()
	var err error
	select {
	case err = <-failed:
		err = fmt.Errorf("accept for service %s: %w", s.Service, err)
	case <-ctx.Done():
	}
	grace := time.AfterFunc(s.Proxy.patience(cmp.Or(s.drain, drainLimit)), cancel)
	defer grace.Stop()
	if e != nil {
		e.drain(cut) // it may still hand connections over
	}
	l.Close()
	if err == nil {
		<-failed
	}
	conns.Wait()
	return err
}

func (s *TCPServer) serve(ctx context.Context, c net.Conn) {
	defer c.Close()
	var b *begun
	if slot := slotOf(c); slot != nil {
		b = slot.begun
	}
	up, to, done, err := s.Proxy.dialService(ctx, "tcp", s.Service, b)
	if err != nil {
		return // counted; plain TCP has no error response
	}
	defer up.Close()
	stop := context.AfterFunc(ctx, func() { abort(c); abort(up) })
	defer stop()
	if to.proxyProtocol > 0 {
		if err := writeProxyHeader(up, to.proxyProtocol, c.RemoteAddr(), c.LocalAddr()); err != nil {
			done(true)
			return
		}
	}
	relay(c, up)
	done(false)
}
