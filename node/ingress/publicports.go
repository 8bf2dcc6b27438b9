package ingress

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"appliance/lb"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// publicPortsEvery is how often a port that another program uses is tried again.
const publicPortsEvery = 5 * time.Second

// publicPort is a port that an app opens to visitors.
type publicPort struct {
	number    int
	transport string // tcp or udp
}

func (p publicPort) String() string { return fmt.Sprintf("public port %d/%s", p.number, p.transport) }

// Visitors reach all apps with routes at plain and https. The latter may belong to one
// app; otherwise routed stands for its service.
var (
	plain = publicPort{80, "tcp"}
	https = publicPort{443, "tcp"}
)

const routed = "routes"

// servicesBehind returns the public ports of the apps' present releases, with
// their services. Two apps with the same port are refused, except when a failed
// release is reverted; then the older app keeps the port.
func servicesBehind(s *state.Snapshot) map[publicPort]string {
	out := map[publicPort]string{}
	for _, a := range slices.Backward(publishedApps(s)) {
		for i, p := range a.release.Spec.Ports {
			if p.Public != 0 {
				out[publicPort{p.Public, cmp.Or(p.Protocol, "tcp")}] = serviceName(a.app.ID, i)
			}
		}
	}
	return out
}

// publicServer serves one public port.
type publicServer struct {
	service string
	stop    func()        // returns when the port is free; connections may continue for a while
	ended   chan struct{} // closed when all connections have ended
}

// PublicPorts forwards connections and datagrams from all public ports to their
// apps.
type PublicPorts struct {
	Store   *state.Store
	Proxy   *lb.Proxy
	Sockets *lb.Sockets
	// HTTPS serves all apps with routes by TLS until ctx ends; nil: nobody does.
	HTTPS  func(ctx context.Context, ln net.Listener) error
	Known  func(context.Context)       // waits until the proxy knows the backends, or ctx ends
	Report func(part, why, fix string) // reports a part that does not work; empty why: it works
	Log    *slog.Logger

	lacks atomic.Bool // a port cannot be opened
}

// Run serves until ctx ends.
func (srv *PublicPorts) Run(ctx context.Context) error {
	srv.Known(ctx) // until then the ports stay closed: clients retry that, but not a connection that is closed for lack of backends
	running, failed := map[publicPort]publicServer{}, map[publicPort]bool{}
	var all sync.WaitGroup
	defer all.Wait()
	for ctx.Err() == nil {
		snap := srv.Store.Snapshot()
		want := servicesBehind(snap)
		if srv.HTTPS != nil && want[https] == "" {
			want[https] = routed
		}
		for p, s := range running {
			select {
			case <-s.ended: // it has failed: open it again
				delete(running, p)
			default:
				if want[p] != s.service {
					s.stop()
					delete(running, p)
				}
			}
		}
		for p := range failed {
			if want[p] == "" {
				delete(failed, p)
				srv.Report(p.String(), "", "")
			}
		}
		for p, service := range want {
			if _, there := running[p]; there {
				continue
			}
			why, fix := "", "stop what uses the port on this node (ss -lntup shows it), or give the app another public port"
			if service == routed {
				fix = "stop what uses the port on this node (ss -lntup shows it), or leave it the port: appliance set --https=false; until then this node serves no HTTPS"
			}
			if s, err := srv.open(ctx, p, service, &all); err != nil {
				why = err.Error()
			} else {
				running[p] = s
			}
			failed[p] = why != ""
			srv.Report(p.String(), why, fix)
		}
		srv.lacks.Store(len(running) < len(want))
		srv.Sockets.Forget() // ports of apps that were removed while this process took over
		wait, cancel := context.WithTimeout(ctx, publicPortsEvery)
		_ = snap.Wait(wait, state.Apps.Name, state.Releases.Name)
		cancel()
	}
	return nil
}

// listenHTTP opens port 80, as soon as it is free. It fails when ctx ends.
func (srv *PublicPorts) listenHTTP(ctx context.Context) (net.Listener, error) {
	for {
		ln, err := srv.Sockets.Listen(fmt.Sprintf(":%d", plain.number))
		if err == nil {
			srv.Report(plain.String(), "", "")
			return ln, nil
		}
		srv.Report(plain.String(), err.Error(), "stop what uses the port on this node (ss -lntup shows it), or leave it both 80 and 443: appliance nodes set NAME --ingress=false; until then this node serves no visitors")
		if err := sleep.For(ctx, sleep.Next(publicPortsEvery)); err != nil {
			return nil, err
		}
	}
}

// open listens and serves until ctx ends.
func (srv *PublicPorts) open(ctx context.Context, p publicPort, service string, all *sync.WaitGroup) (publicServer, error) {
	var run func(context.Context) error
	var port io.Closer
	addr := fmt.Sprintf(":%d", p.number)
	if p.transport == "udp" {
		c, err := srv.Sockets.ListenUDP(addr)
		if err != nil {
			return publicServer{}, err
		}
		port, run = c, (&lb.UDPServer{Proxy: srv.Proxy, Conn: c, Service: service}).Run
	} else {
		l, err := srv.Sockets.Listen(addr)
		if err != nil {
			return publicServer{}, err
		}
		port, run = l, (&lb.TCPServer{Proxy: srv.Proxy, Listener: l, Service: service}).Run
		if service == routed {
			run = func(ctx context.Context) error { return srv.HTTPS(ctx, l) }
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	s := publicServer{service: service, stop: func() { cancel(); port.Close() }, ended: make(chan struct{})}
	all.Go(func() {
		defer close(s.ended)
		defer cancel()
		if err := run(ctx); err != nil {
			srv.Log.Warn("a public port has failed", "port", p.String(), "err", err)
		}
	})
	return s, nil
}
