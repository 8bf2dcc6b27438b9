package lb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// udpIdle ends a session without datagrams; it is Linux's conntrack timeout
	// for two-way flows.
	udpIdle = 2 * time.Minute
	// maxUDPSessions limits the file descriptors of one port. Further clients take the place
	// of quiet ones: those of DNS have a new port for each question.
	maxUDPSessions = 8192
	// udpInUse is how long a client that has returned keeps its place: longer than the pauses of WireGuard.
	udpInUse    = 30 * time.Second
	maxDatagram = 64 << 10
)

// A UDPServer forwards the datagrams of one port to a service. Those of one
// client go to the same backend as long as that accepts new requests.
type UDPServer struct {
	Proxy   *Proxy
	Conn    *net.UDPConn // closed by Run
	Service string
	Idle    time.Duration // 0 is udpIdle

	limit    int // for tests; 0 is maxUDPSessions
	mu       sync.Mutex
	sessions map[udpClient]*udpSession
}

// udpClient is a client and the local address that it writes to. Replies must
// come from that address; if it is a virtual one, the kernel would choose
// another.
type udpClient struct {
	addr  netip.AddrPort
	local netip.Addr
}

type udpSession struct {
	up    *net.UDPConn
	to    *target
	done  func(failed bool)
	seen  atomic.Int64 // last datagram either way, Unix nanoseconds
	used  bool         // the client has returned after a second, unlike one of DNS; guarded by UDPServer.mu
	began time.Time
}

var datagrams = sync.Pool{New: func() any { b := make([]byte, maxDatagram); return &b }}

// Run serves until ctx ends.
func (s *UDPServer) Run(ctx context.Context) error {
	defer s.Conn.Close()
	raw, err := s.Conn.SyscallConn()
	if err != nil {
		return err
	}
	var serr error
	if err := raw.Control(func(fd uintptr) { serr = wantLocalAddr(int(fd)) }); err != nil || serr != nil {
		return errors.Join(err, serr)
	}
	s.sessions = map[udpClient]*udpSession{}
	var answers sync.WaitGroup
	defer answers.Wait()
	defer s.endAll()
	stop := context.AfterFunc(ctx, func() { s.Conn.Close() })
	defer stop()
	buf, oob := make([]byte, maxDatagram), make([]byte, 256)
	for {
		n, noob, _, from, err := s.Conn.ReadMsgUDPAddrPort(buf, oob)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("datagrams for service %s: %w", s.Service, err)
		case errors.Is(err, os.ErrDeadlineExceeded): // another process reads from now on, see Sockets.Release
			<-ctx.Done()
			return nil
		case err != nil:
			continue // an ICMP error for an earlier reply
		}
		client := udpClient{addr: from, local: localAddr(oob[:noob])}
		if session := s.session(ctx, client, &answers); session != nil {
			session.seen.Store(time.Now().UnixNano())
			_, _ = session.up.Write(buf[:n]) // answer gets the error
		}
	}
}

// session returns the session of a client, a new one if necessary, or nil if
// there is no backend or no room.
func (s *UDPServer) session(ctx context.Context, client udpClient, answers *sync.WaitGroup) *udpSession {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.sessions[client]
	if old != nil && !old.to.closed.Load() {
		old.used = time.Since(old.began) > time.Second
		return old
	}
	if old != nil {
		old.up.Close() // this ends its answer goroutine
	} else if len(s.sessions) >= cmp.Or(s.limit, maxUDPSessions) && !s.evict() {
		return nil
	}
	up, to, done, err := s.Proxy.dialService(ctx, "udp", s.Service, nil)
	if err != nil {
		return nil // counted
	}
	session := &udpSession{up: up.(*net.UDPConn), to: to, done: done, began: time.Now()}
	session.seen.Store(time.Now().UnixNano())
	s.sessions[client] = session
	answers.Go(func() {
		err := s.answer(client, session)
		session.done(errors.Is(err, unix.ECONNREFUSED))
		session.up.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.sessions[client] == session {
			delete(s.sessions, client)
		}
	})
	return session
}

// evict ends the quietest of some sessions, and reports whether there was one that is not in use. Called with mu held.
func (s *UDPServer) evict() bool {
	var quietest udpClient
	since, sample := int64(math.MaxInt64), 32
	for client, session := range s.sessions { // from a random place
		if seen := session.seen.Load(); seen < since && (!session.used || time.Since(time.Unix(0, seen)) > udpInUse) {
			quietest, since = client, seen
		}
		if sample--; sample == 0 {
			break
		}
	}
	session := s.sessions[quietest]
	if session != nil {
		session.up.Close()
		delete(s.sessions, quietest)
	}
	return session != nil
}

func (s *UDPServer) endAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, session := range s.sessions {
		session.up.Close()
	}
}

// answer forwards the backend's datagrams until the session is idle or fails.
func (s *UDPServer) answer(client udpClient, session *udpSession) error {
	raw, err := session.up.SyscallConn()
	if err != nil {
		return err
	}
	idle := cmp.Or(s.Idle, udpIdle)
	from := localInfo(client.local)
	for {
		left := idle - time.Since(time.Unix(0, session.seen.Load()))
		if left <= 0 {
			return nil
		}
		if err := session.up.SetReadDeadline(time.Now().Add(left)); err != nil {
			return err
		}
		// Take a buffer only when there is something to read: most sessions are idle.
		err := readReady(raw, func(b []byte) {
			session.seen.Store(time.Now().UnixNano())
			_, _, _ = s.Conn.WriteMsgUDPAddrPort(b, from, client.addr) // datagrams may be lost
		})
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
}

// readReady waits for a datagram and passes it to fn.
func readReady(raw interface {
	Read(func(fd uintptr) bool) error
}, fn func([]byte)) error {
	var rerr error
	err := raw.Read(func(fd uintptr) bool {
		b := datagrams.Get().(*[]byte)
		defer datagrams.Put(b)
		n, err := unix.Read(int(fd), *b)
		if err == unix.EAGAIN || err == unix.EINTR {
			return false
		}
		if rerr = err; err == nil {
			fn((*b)[:n])
		}
		return true
	})
	return errors.Join(err, rerr)
}

// wantLocalAddr has the kernel tell to which address each datagram was sent. A socket of IPv6
// also tells that for datagrams of IPv4.
func wantLocalAddr(fd int) error {
	if family, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); family == unix.AF_INET6 {
		return unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
	}
	return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
}

// localAddr returns the address that a datagram was sent to (IP_PKTINFO in ip(7), RFC 3542
// section 6), the zero Addr if it is not known.
func localAddr(oob []byte) netip.Addr {
	list, _ := unix.ParseSocketControlMessage(oob) // none after an error
	for _, m := range list {
		switch h := m.Header; {
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(m.Data) >= unix.SizeofInet4Pktinfo:
			return netip.AddrFrom4([4]byte(m.Data[8:])) // after the interface index and ipi_spec_dst
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(m.Data) >= unix.SizeofInet6Pktinfo:
			return netip.AddrFrom16([16]byte(m.Data)).Unmap()
		}
	}
	return netip.Addr{}
}

// localInfo is the control message that sets the source address of a datagram.
func localInfo(addr netip.Addr) []byte {
	switch {
	case addr.Is4():
		return unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: addr.As4()})
	case addr.Is6():
		return unix.PktInfo6(&unix.Inet6Pktinfo{Addr: addr.As16()})
	}
	return nil
}
