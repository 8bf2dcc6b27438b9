package gossip

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"appliance/raft/rawio"

	"github.com/hashicorp/memberlist"
)

// Transport carries packets and streams between members. The default uses UDP
// and TCP sockets.
type Transport = memberlist.Transport

// Packet is a packet received by a Transport.
type Packet = memberlist.Packet

// gated is a Transport that delivers nothing until open is closed. memberlist 0.7.0 listens before it has added the local
// node. A message about the node's previous process that arrives in between can leave it dead in its own list, for good.
type gated struct {
	Transport
	open <-chan struct{}
}

func (g gated) PacketCh() <-chan *Packet {
	<-g.open
	return g.Transport.PacketCh()
}

func (g gated) StreamCh() <-chan net.Conn {
	<-g.open
	return g.Transport.StreamCh()
}

const (
	packetMax     = 64 << 10 // bytes of the largest UDP packet
	receiveBuffer = 2 << 20  // bytes of packets that the kernel may keep for us
	acceptPause   = 50 * time.Millisecond
)

// sockets is the Transport of real nodes. memberlist's own one allocates 64 KiB
// for each packet, which was half of what an idle node allocated.
type sockets struct {
	tcp     *net.TCPListener
	udp     *net.UDPConn // read and written by direct
	direct  *rawio.Packets
	packets chan *Packet
	streams chan net.Conn
	close   func()
	closed  chan struct{}
	readers sync.WaitGroup
}

// listen opens both sockets of a port. With port 0 the kernel chooses one, which
// may be in use by the other protocol, so this is tried several times.
func listen(ip string, port int) (*sockets, error) {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		return nil, err
	}
	for tries := 1; ; tries++ {
		s, err := listenOnce(netip.AddrPortFrom(addr, uint16(port)))
		if err == nil || port != 0 || tries == 10 {
			return s, err
		}
	}
}

func listenOnce(addr netip.AddrPort) (*sockets, error) {
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(addr))
	if err != nil {
		return nil, err
	}
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(tcp.Addr().(*net.TCPAddr).AddrPort()))
	if err != nil {
		tcp.Close()
		return nil, err
	}
	udp.SetReadBuffer(receiveBuffer) // the kernel may allow less
	direct, err := rawio.NewPackets(udp)
	if err != nil {
		tcp.Close()
		udp.Close()
		return nil, err
	}
	s := &sockets{tcp: tcp, udp: udp, direct: direct, packets: make(chan *Packet), streams: make(chan net.Conn), closed: make(chan struct{})}
	s.close = sync.OnceFunc(func() {
		close(s.closed)
		tcp.Close()
		udp.Close()
	})
	s.readers.Go(s.receive)
	s.readers.Go(s.accept)
	return s, nil
}

// port returns the number of both sockets' port.
func (s *sockets) port() int { return s.tcp.Addr().(*net.TCPAddr).Port }

// receive passes packets on until the socket is closed.
func (s *sockets) receive() {
	buf := make([]byte, packetMax)
	for {
		n, _, from, err := s.direct.Receive(buf, nil)
		if err != nil && !s.pause() {
			return
		}
		if n == 0 {
			continue
		}
		select {
		case s.packets <- &Packet{Buf: bytes.Clone(buf[:n]), From: net.UDPAddrFromAddrPort(from), Timestamp: time.Now()}:
		case <-s.closed:
			return
		}
	}
}

// accept passes connections on until the socket is closed.
func (s *sockets) accept() {
	for {
		c, err := s.tcp.Accept()
		if err != nil {
			if !s.pause() {
				return
			}
			continue
		}
		select {
		case s.streams <- c:
		case <-s.closed:
			c.Close()
			return
		}
	}
}

// pause waits after an error, such as too many open files. It returns false if
// the sockets are closed.
func (s *sockets) pause() bool {
	select {
	case <-s.closed:
		return false
	case <-time.After(acceptPause):
		return true
	}
}

// FinalAdvertiseAddr returns the address that others use. It implements
// Transport, like the methods below.
func (s *sockets) FinalAdvertiseAddr(ip string, _ int) (net.IP, int, error) {
	if ip == "" {
		return s.tcp.Addr().(*net.TCPAddr).IP, s.port(), nil
	}
	addr := net.ParseIP(ip)
	if addr == nil {
		return nil, 0, fmt.Errorf("%q is not an IP address", ip)
	}
	if v4 := addr.To4(); v4 != nil {
		addr = v4
	}
	return addr, s.port(), nil
}

func (s *sockets) PacketCh() <-chan *Packet { return s.packets }

func (s *sockets) StreamCh() <-chan net.Conn { return s.streams }

func (s *sockets) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return time.Time{}, err
	}
	return time.Now(), s.direct.Send(b, to)
}

func (s *sockets) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return net.DialTimeout("tcp", addr, timeout)
}

// Shutdown closes the sockets and waits for their goroutines. It may be called again.
func (s *sockets) Shutdown() error {
	s.close()
	s.readers.Wait()
	return nil
}
