package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/netutil"
	"golang.org/x/sync/errgroup"
)

// Server answers DNS queries by UDP and TCP.
type Server struct {
	cfg      Config
	servers  []*dns.Server
	addrs    []string
	views    atomic.Pointer[view]
	forwards chan struct{}
	waiting  chan struct{} // queries that wait for the catalog to be complete
}

// New binds all addresses, or none if it returns an error. The caller must call
// Run or Close.
func New(cfg Config) (*Server, error) {
	cfg.defaults()
	s := &Server{cfg: cfg, forwards: make(chan struct{}, maxForwards), waiting: make(chan struct{}, maxUnknown)}
	for _, addr := range cfg.Addrs {
		if err := s.bind(addr); err != nil {
			s.Close()
			return nil, fmt.Errorf("DNS cannot listen on %s: %w", addr, err)
		}
	}
	s.cfg.Recursors = others(cfg.Recursors, s.addrs)
	return s, nil
}

// others returns the recursors except this server itself: if resolv.conf names
// this server, queries would loop.
func others(recursors, own []string) []string {
	var out []string
	for _, r := range recursors {
		if addr := withPort(r); !slices.Contains(own, addr) {
			out = append(out, addr)
		}
	}
	return out
}

// bind opens the TCP port first: if it is 0 the kernel chooses it there.
func (s *Server) bind(addr string) error {
	tcp, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	udp, err := net.ListenPacket("udp", tcp.Addr().String())
	if err != nil {
		tcp.Close()
		return err
	}
	s.addrs = append(s.addrs, tcp.Addr().String())
	s.servers = append(s.servers,
		&dns.Server{PacketConn: s.packetConn(udp.(*net.UDPConn)), Handler: s.handler(true), UDPSize: maxUDP,
			ReadTimeout: time.Hour}, // it only wakes the reader, by default every 2 s
		&dns.Server{
			Listener: netutil.LimitListener(tcp, maxTCPConns), Handler: s.handler(false),
			ReadTimeout: tcpReadTimeout, IdleTimeout: func() time.Duration { return tcpIdleTimeout },
		})
	return nil
}

// packetConn adds the reply cache to udp, except for wildcard addresses: there
// replies must come from the address that was queried, which only the DNS
// library handles.
func (s *Server) packetConn(udp *net.UDPConn) net.PacketConn {
	if udp.LocalAddr().(*net.UDPAddr).IP.IsUnspecified() {
		return udp
	}
	return s.batched(udp)
}

func (s *Server) handler(udp bool) dns.Handler {
	return dns.HandlerFunc(func(w dns.ResponseWriter, req *dns.Msg) {
		if err := w.WriteMsg(s.reply(w.RemoteAddr(), req, udp)); err != nil {
			s.cfg.Log.Debug("DNS answer was not sent", "to", w.RemoteAddr(), "err", err)
		}
	})
}

// reply is Answer for a client. Strangers get names of the cluster only: a server that resolves all
// names for everybody is used to flood others.
func (s *Server) reply(client net.Addr, req *dns.Msg, udp bool) *dns.Msg {
	if s.inside(client) {
		return s.Answer(req, udp)
	}
	asked := *req
	asked.RecursionDesired = false
	m := s.Answer(&asked, udp)
	m.RecursionDesired = req.RecursionDesired
	return m
}

// inside reports whether a client is a node, or in a network that the internet does not reach.
func (s *Server) inside(client net.Addr) bool {
	at, err := netip.ParseAddrPort(client.String())
	if err != nil {
		return false
	}
	ip := at.Addr().Unmap().WithZone("")
	return ip.IsLoopback() || ip.IsPrivate() || ip.IsLinkLocalUnicast() || carriers.Contains(ip) || s.view(s.cfg.Catalog.Current()).byAddr[ip].node != ""
}

// carriers is the network behind carriers' NAT (RFC 6598), which VPNs use, too.
var carriers = netip.MustParsePrefix("100.64.0.0/10")

// Addrs returns the addresses on which the server listens.
func (s *Server) Addrs() []string { return s.addrs }

// Run serves until ctx ends.
func (s *Server) Run(ctx context.Context) error {
	group, inner := errgroup.WithContext(ctx)
	for _, server := range s.servers {
		started := make(chan struct{})
		server.NotifyStartedFunc = func() { close(started) }
		ended := make(chan struct{})
		group.Go(func() error {
			defer close(ended)
			return server.ActivateAndServe()
		})
		group.Go(func() error {
			<-inner.Done()
			select {
			case <-started: // a server that has not started yet cannot be stopped
			case <-ended:
				return nil
			}
			stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
			defer cancel()
			return server.ShutdownContext(stop)
		})
	}
	if err := group.Wait(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("DNS server: %w", err)
	}
	return ctx.Err()
}

// Close closes the listeners of a server that does not run.
func (s *Server) Close() error {
	var errs []error
	for _, server := range s.servers {
		if server.Listener != nil {
			errs = append(errs, server.Listener.Close())
		}
		if server.PacketConn != nil {
			errs = append(errs, server.PacketConn.Close())
		}
	}
	return errors.Join(errs...)
}
