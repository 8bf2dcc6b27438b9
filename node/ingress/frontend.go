package ingress

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"appliance/lb"
	"appliance/lb/vip"
	"appliance/raft/sleep"

	"golang.org/x/sync/errgroup"
)

// Candidate takes part in the election for the virtual address.
type Candidate interface {
	// Elect takes part until ctx ends, and returns when another node has taken over.
	Elect(ctx context.Context) error
	// Holds reports whether this node has held the address for at least a while.
	Holds(atLeast time.Duration) bool
	// Moved returns the address if another node has it now, while this one still serves the
	// connections that it accepted. Else it returns the zero Addr.
	Moved() netip.Addr
	// Linger makes that possible after Elect has returned, until ctx ends.
	Linger(ctx context.Context)
}

// Certs has the certificates of the hosts at which visitors reach apps.
type Certs interface {
	// GetCertificate chooses by the client's SNI, or answers a challenge (TLS-ALPN-01).
	GetCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error)
	// ServeChallenge reports whether a request was a challenge (HTTP-01), and answers it then.
	ServeChallenge(http.ResponseWriter, *http.Request) bool
	// Trusted reports whether visitors' browsers trust the certificate of a host.
	Trusted(host string) bool
}

// Frontend serves visitors: at ports 80 and 443, at the public ports, and at the virtual address.
// It stops in an order that fails no request: first its answers ask clients to close
// their connections, then another node takes over the address, then the ports close.
// If another process of this machine continues, nothing closes: see Release.
type Frontend struct {
	Proxy    *lb.Proxy
	Ports    *PublicPorts
	VIP      Candidate
	Certs    Certs                       // nil: no HTTPS
	NoHTTPS  bool                        // another program has port 443
	Ready    func(context.Context) error // waits until the proxy has its routes, for a few seconds
	Log      *slog.Logger
	ready    atomic.Bool // Ready has returned without an error
	draining atomic.Bool
	secure   atomic.Int32 // above 0: it serves HTTPS
	deaf     atomic.Bool  // see Health
}

const (
	// drainTime is how long clients have to close their connections.
	drainTime = 500 * time.Millisecond
	// handOverTime limits the wait for another node to take over.
	handOverTime = 3 * time.Second
	// idleTime is how long clients can use their idle connections after another process has
	// taken over. The next answer closes them.
	idleTime = 5 * time.Second
	// lateTime is how long the ports stay open after that, for visitors who do not know it yet.
	lateTime = 500 * time.Millisecond

	// checkEvery is how often the frontend asks itself whether it answers, and checkTime how
	// long that may take. After so many failures it does not serve. A node without the virtual
	// address begins with longer intervals.
	checkEvery    = time.Second
	standbyEvery  = 5 * time.Second
	checkTime     = 2 * time.Second
	checkFailures = 3
)

// ServeHTTP forwards a request to the proxy.
func (f *Frontend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if f.Certs != nil && f.Certs.ServeChallenge(w, r) {
		return
	}
	if err := f.Ready(r.Context()); err != nil {
		w.Header().Set("Retry-After", "1")
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	f.ready.Store(true)
	if f.draining.Load() {
		w.Header().Set("Connection", "close") // in HTTP/2 it becomes GOAWAY
	}
	f.Proxy.ServeHTTP(w, r)
}

// direct reports whether ServeHTTP would only forward requests that are no challenges.
func (f *Frontend) direct() bool {
	return f.ready.Load() && !f.draining.Load()
}

// Redirects reports whether visitors of a host should use https.
func (f *Frontend) Redirects(host string) bool {
	return f.secure.Load() > 0 && f.Certs.Trusted(host)
}

func (f *Frontend) serveTLS(ctx context.Context, ln net.Listener) error {
	f.secure.Add(1)
	ends := sync.OnceFunc(func() { f.secure.Add(-1) }) // at once when ctx ends, although requests in flight continue
	defer ends()
	defer context.AfterFunc(ctx, ends)()
	return (&lb.Server{Handler: f, Proxy: f.Proxy, TLS: ln, Moved: f.VIP.Moved, GetCertificate: f.Certs.GetCertificate, Log: f.Log}).Run(ctx)
}

// Health reports whether visitors get answers. Port 80 may be open without that, if the
// process has no file descriptors, or as many connections as it may have. A node that cannot
// open port 443 or a public port serves a part. f may be nil.
func (f *Frontend) Health() vip.Health {
	switch {
	case f == nil:
	case f.deaf.Load():
		return vip.Fails
	case f.Ports.lacks.Load():
		return vip.ServesPart
	}
	return vip.Serves
}

// check updates Health until ctx ends.
func (f *Frontend) check(ctx context.Context, port net.Addr) {
	for failed := 0; ctx.Err() == nil; {
		err := ask(ctx, port)
		if failed++; err == nil {
			failed = 0
		}
		if deaf := failed >= checkFailures; f.deaf.Swap(deaf) != deaf {
			f.Log.Warn("whether visitors get answers from this node has changed", "answers", !deaf, "err", err)
		}
		every := checkEvery
		if failed == 0 && !f.VIP.Holds(0) {
			every = standbyEvery
		}
		sleep.For(ctx, sleep.Next(every))
	}
}

// ask makes a request to a port on this machine that no app gets (RFC 9110 section 9.3.7).
func ask(ctx context.Context, port net.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	_, number, err := net.SplitHostPort(port.String())
	if err != nil {
		return err
	}
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", number))
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if _, err := io.WriteString(c, "OPTIONS * HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"); err != nil {
		return err
	}
	_, err = io.ReadFull(c, make([]byte, len("HTTP/1.1 200")))
	return err
}

// Run serves until ctx ends, and then stops gracefully. While another program has port 80,
// it waits, and reports that.
func (f *Frontend) Run(ctx context.Context) error {
	ln, err := f.Ports.listenHTTP(ctx)
	if err != nil {
		return nil // ctx has ended
	}
	return f.serve(ctx, ln)
}

func (f *Frontend) serve(ctx context.Context, ln net.Listener) error {
	server := &lb.Server{Handler: f, Proxy: f.Proxy, HTTP: ln, Direct: f.direct, Moved: f.VIP.Moved, Log: f.Log}
	if f.Certs != nil && !f.NoHTTPS {
		f.Ports.HTTPS = f.serveTLS
	}
	detached := context.WithoutCancel(ctx)
	group, both := errgroup.WithContext(detached)
	serving, stop := context.WithCancel(both)
	holding, handOver := context.WithCancelCause(both)
	handed := make(chan struct{})
	servers, ended := context.WithCancel(detached) // until the last connection has ended
	var open sync.WaitGroup
	open.Add(2)
	group.Go(func() error { open.Wait(); ended(); return nil })
	group.Go(func() error { <-handed; f.VIP.Linger(servers); return nil })
	group.Go(func() error { f.check(serving, ln.Addr()); return nil })
	group.Go(func() error {
		defer open.Done()
		f.ready.Store(f.Ready(serving) == nil) // until then it knows no trusted proxy, and would close connections that begin with a PROXY header
		return server.Run(serving)
	})
	group.Go(func() error { defer open.Done(); return f.Ports.Run(serving) })
	group.Go(func() error {
		defer close(handed)
		return f.VIP.Elect(holding)
	})
	group.Go(func() error {
		defer stop()
		select {
		case <-both.Done(): // something failed
		case <-ctx.Done():
		}
		another := errors.Is(context.Cause(ctx), vip.ErrLeave)
		switch {
		case another:
			f.draining.Store(true)
		case f.VIP.Holds(0) && both.Err() == nil:
			f.draining.Store(true)
			sleep.For(both, drainTime)
		}
		handOver(context.Cause(ctx))
		select {
		case <-handed:
		case <-time.After(handOverTime):
		}
		switch {
		case another:
			sleep.For(both, idleTime)
		case f.VIP.Moved().IsValid():
			sleep.For(both, lateTime)
		}
		return nil
	})
	return group.Wait()
}

// Release stops accepting connections, and returns the sockets of all ports for another
// process of this machine. The context of Run must end then, with the cause vip.ErrLeave.
// Connections may continue for as long as given.
func (f *Frontend) Release(linger time.Duration) map[string]*os.File {
	f.Proxy.Linger(linger)
	return f.Ports.Sockets.Release()
}
