package lb

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"appliance/raft/shortage"
	"appliance/raft/sleep"

	"golang.org/x/sys/unix"
)

// Limits on clients.
const (
	maxHeaderBytes = 64 << 10         // twice what the largest cookies need
	headerTimeout  = 10 * time.Second // for the complete request head, against slowloris attacks
	clientIdle     = 75 * time.Second // as nginx; above any upstream's idle limit
	clientUnacked  = time.Minute      // after this without an acknowledgement the client counts as gone
	maxConns       = 20000            // per listener; file descriptors are two per connection
	drainLimit     = 15 * time.Second // limit for requests and connections at shutdown
	discardLimit   = 30 * time.Second // for the rest of a body that nobody wants; as nginx's lingering_time
	discardPause   = 5 * time.Second  // within that rest; as its lingering_timeout
	drainPoll      = 20 * time.Millisecond
	acceptPause    = 50 * time.Millisecond
)

// A Server serves a handler on its listeners.
type Server struct {
	Handler http.Handler
	// Proxy knows who may send PROXY headers; nil is nobody.
	Proxy *Proxy
	// HTTP and TLS are the listeners, either may be nil. The server closes them.
	HTTP, TLS net.Listener
	// Direct reports whether plain requests may go to Proxy without Handler at the moment,
	// which is much cheaper; nil is never.
	Direct func() bool
	// Moved returns an address that another machine has taken over, or the zero Addr. Clients
	// that are connected to it are asked to connect again. It is called for each request;
	// may be nil.
	Moved func() netip.Addr
	// GetCertificate chooses by SNI; needed for TLS.
	GetCertificate func(*tls.ClientHelloInfo) (*tls.Certificate, error)
	Log            *slog.Logger // connection errors, at debug level; nil is slog.Default

	headerTimeout time.Duration // for tests; 0 is headerTimeout
	stall         time.Duration // for tests; 0 is stallLimit
	crowded       int           // for tests; 0 is crowded
}

// Run serves until ctx ends, then stops accepting connections and waits for
// requests in flight and upgraded connections. It returns the error of a listener that failed.
func (s *Server) Run(ctx context.Context) error {
	var servers []*http.Server
	var ports []*limited // of the servers
	fail := make(chan error, 2)
	var wg sync.WaitGroup
	var e *engine
	running, end := context.WithCancel(context.Background())
	defer end()
	base := context.WithValue(context.Background(), serverRuns{}, running)
	if s.HTTP != nil {
		srv, limited := s.server(base), limit(s.HTTP, s.Proxy)
		servers, ports = append(servers, srv), append(ports, limited)
		l := net.Listener(limited)
		if s.Direct != nil && s.Proxy != nil {
			e = &engine{proxy: s.Proxy, direct: s.Direct, moved: s.moved, patience: cmp.Or(s.headerTimeout, headerTimeout), crowded: cmp.Or(s.crowded, crowded)}
			if e = e.start(limited, maxWorkers); e != nil {
				l = e
			}
		}
		wg.Go(func() { fail <- srv.Serve(streams{l}) })
	}
	if s.TLS != nil {
		srv, limited := s.server(context.WithValue(base, overTLS{}, true)), limit(s.TLS, s.Proxy)
		servers, ports = append(servers, srv), append(ports, limited)
		c := &tls.Config{GetCertificate: s.GetCertificate, MinVersion: tls.VersionTLS12, NextProtos: protocolsTLS}
		wg.Go(func() { fail <- srv.Serve(streams{tls.NewListener(limited, c)}) })
	}
	var err error
	select {
	case err = <-fail:
	case <-ctx.Done():
	}
	stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.Proxy.patience(drainLimit))
	defer cancel()
	for i, srv := range servers {
		wg.Go(func() {
			if i == 0 && e != nil { // it may still hand requests over
				srv.SetKeepAlivesEnabled(false)
				e.drain(stop)
			}
			if srv.Shutdown(stop) != nil {
				srv.Close()
			}
			for len(ports[i].slots) > 0 && stop.Err() == nil { // Shutdown does not know upgraded connections
				sleep.For(stop, drainPoll)
			}
		})
	}
	wg.Wait()
	if errors.Is(err, http.ErrServerClosed) || ctx.Err() != nil {
		err = nil
	}
	return err
}

func (s *Server) moved() netip.Addr {
	if s.Moved == nil {
		return netip.Addr{}
	}
	return s.Moved()
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	if moved := s.moved(); moved.IsValid() && slotIn(r.Context()).local() == moved {
		w.Header().Set("Connection", "close") // in HTTP/2 it becomes GOAWAY
	}
	if r.ProtoMajor == 1 && r.ContentLength != 0 { // net/http waits for a body that the handler has not read
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(cmp.Or(s.stall, stallLimit))) // its end lifts this
	}
	if r.Method == http.MethodOptions && r.RequestURI == "*" { // about the server itself, RFC 9110 section 9.3.7
		return
	}
	s.Handler.ServeHTTP(w, r)
}

// server returns one whose requests have the values of base.
func (s *Server) server(base context.Context) *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true) // TLS ends before, see stream
	log := s.Log
	if log == nil {
		log = slog.Default()
	}
	return &http.Server{
		Handler:           http.HandlerFunc(s.serve),
		ReadHeaderTimeout: cmp.Or(s.headerTimeout, headerTimeout),
		IdleTimeout:       clientIdle,
		MaxHeaderBytes:    maxHeaderBytes,
		Protocols:         &protocols,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		HTTP2:             &http.HTTP2Config{MaxReadFrameSize: maxFrame},
		ConnContext:       withSlot,
		ConnState:         forgetRequest,
		BaseContext:       func(net.Listener) context.Context { return base },

		DisableGeneralOptionsHandler: true, // it has no time limit
	}
}

// acmeProtocol is for challenges. They end with the handshake: the certificate is
// the answer (RFC 8737).
const acmeProtocol = "acme-tls/1"

// protocolsTLS are offered by ALPN.
var protocolsTLS = []string{"h2", "http/1.1", acmeProtocol}

// overTLS is in the context of requests that came by TLS.
type overTLS struct{}

// serverRuns is the key of a context that ends with Server.Run, in that of requests.
type serverRuns struct{}

// limit bounds the number of connections of a listener and how long clients may
// leave data unacknowledged. With p, trusted proxies may say for whom a connection
// is.
func limit(l net.Listener, p *Proxy) *limited {
	return &limited{Listener: l, proxy: p, slots: make(chan struct{}, maxConns)}
}

type limited struct {
	net.Listener
	proxy *Proxy
	slots chan struct{}
}

func (l *limited) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if shortage.Is(err) {
			time.Sleep(acceptPause) // connections that end make room
			continue
		}
		if err != nil {
			return nil, err
		}
		tc, ok := c.(*net.TCPConn)
		if !ok {
			return c, nil
		}
		select {
		case l.slots <- struct{}{}:
		default: // full: reset it at once instead of letting the client wait
			_ = tc.SetLinger(0)
			tc.Close()
			continue
		}
		if rc, err := tc.SyscallConn(); err == nil {
			_ = userTimeout(rc, clientUnacked) // optional
		}
		if l.proxy == nil {
			return &slotConn{TCPConn: tc, free: sync.OnceFunc(func() { <-l.slots })}, nil
		}
		l.proxy.visitors.Add(1)
		counted := &slotConn{TCPConn: tc, free: sync.OnceFunc(func() { <-l.slots; l.proxy.visitors.Add(-1) })}
		return l.proxy.received(counted), nil
	}
}

// slotConn frees its slot when closed. It embeds the TCP connection so that
// net/http can still use splice.
type slotConn struct {
	*net.TCPConn
	free  func()
	early []byte // what the engine has read
	begun *begun
	// unread says that the client may still send the body of a request that was answered.
	unread atomic.Bool
}

// local returns the address of this machine that the peer is connected to, whatever a
// PROXY header says. c may be nil.
func (c *slotConn) local() netip.Addr {
	if c == nil {
		return netip.Addr{}
	}
	addr, _ := c.LocalAddr().(*net.TCPAddr)
	return addr.AddrPort().Addr().Unmap()
}

// hungUp reports whether the client has closed its side of the connection. c may be nil.
func (c *slotConn) hungUp() bool {
	if c == nil {
		return false
	}
	events := []unix.PollFd{{Events: unix.POLLRDHUP}}
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // after an error the request goes on, and writing its response tells
			events[0].Fd = int32(fd)
			_, _ = unix.Poll(events, 0)
		})
	}
	return events[0].Revents != 0
}

func (c *slotConn) Read(p []byte) (int, error) {
	if len(c.early) == 0 {
		return c.TCPConn.Read(p)
	}
	n := copy(p, c.early)
	c.early = c.early[n:]
	return n, nil
}

// WriteTo lets the kernel copy, after what the engine has read.
func (c *slotConn) WriteTo(w io.Writer) (int64, error) {
	early := c.early
	c.early = nil
	n, err := w.Write(early)
	if err != nil {
		return int64(n), err
	}
	m, err := c.TCPConn.WriteTo(w)
	return int64(n) + m, err
}

func (c *slotConn) Close() error {
	if c.unread.Swap(false) {
		go c.discard() // it keeps the slot, for which Server.Run waits
		return nil
	}
	c.free()
	return c.TCPConn.Close()
}

// discard closes the connection when the client has stopped sending (RFC 9112, 9.6). Before that the kernel would reset it,
// and a client that reads only after it has sent all, like Python's, would never see the response.
func (c *slotConn) discard() {
	defer c.Close()
	_ = c.CloseWrite() // if it fails, the read does
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	for end := time.Now().Add(discardLimit); time.Now().Before(end); {
		_ = c.SetReadDeadline(time.Now().Add(discardPause))
		if _, err := c.Read(*buf); err != nil {
			return
		}
	}
}
