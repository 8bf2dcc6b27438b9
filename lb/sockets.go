package lb

import (
	"errors"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Sockets are the open ports for visitors. Another process can take them over, so
// that they are never closed: the kernel keeps the connections that nobody has
// accepted yet. The zero value has none; methods may be called concurrently.
type Sockets struct {
	mu      sync.Mutex
	open    map[string]syscall.Conn // by network and address; some may be closed
	adopted map[string]*os.File     // of a previous process, not in use yet
	gone    bool                    // released
}

// Listen returns a listener of a TCP address such as ":80".
func (s *Sockets) Listen(addr string) (net.Listener, error) {
	f, name, err := s.take("tcp", addr)
	if err != nil {
		return nil, err
	}
	var l net.Listener
	if f != nil {
		l, err = net.FileListener(f)
		f.Close()
	} else {
		l, err = net.Listen("tcp", addr)
	}
	if err != nil {
		return nil, err
	}
	p := newPort(l.(*net.TCPListener))
	for i := 0; ; i++ {
		if f, _, _ = s.take("tcp", further(addr, i)); f == nil {
			break
		}
		if l, err := net.FileListener(f); err == nil { // else its connections are reset, and later ones go to the others
			p.more = append(p.more, l.(*net.TCPListener))
		}
		f.Close()
	}
	s.keep(name, p)
	return p, nil
}

// further returns the name of one of the listeners that a port has besides its first.
func further(name string, i int) string { return name + " " + strconv.Itoa(i) }

// ListenUDP returns a socket for the datagrams of an address such as ":53".
func (s *Sockets) ListenUDP(addr string) (*net.UDPConn, error) {
	f, name, err := s.take("udp", addr)
	if err != nil {
		return nil, err
	}
	var c net.PacketConn
	if f != nil {
		c, err = net.FilePacketConn(f)
		f.Close()
	} else if c, err = net.ListenPacket("udp", addr); errors.Is(err, syscall.EADDRINUSE) {
		c, err = net.ListenPacket("udp4", addr) // another program may have the port for IPv6 only
	}
	if err != nil {
		return nil, err
	}
	s.keep(name, c.(*net.UDPConn))
	return c.(*net.UDPConn), nil
}

func (s *Sockets) take(network, addr string) (adopted *os.File, name string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gone {
		return nil, "", errors.New("another process has the ports now")
	}
	name = network + " " + addr
	adopted = s.adopted[name]
	delete(s.adopted, name)
	return adopted, name, nil
}

func (s *Sockets) keep(name string, c syscall.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		s.open = map[string]syscall.Conn{}
	}
	s.open[name] = c
}

// Adopt has Listen and ListenUDP use the sockets of a previous process, which its
// Release has returned.
func (s *Sockets) Adopt(files map[string]*os.File) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.adopted = files
}

// Forget closes the adopted sockets that nobody has asked for.
func (s *Sockets) Forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.adopted {
		f.Close()
	}
	s.adopted = nil
}

// Release ends accepting and reading on all ports, and returns their sockets for
// another process. Servers of the ports continue to serve the connections that they have.
func (s *Sockets) Release() map[string]*os.File {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[string]*os.File{}
	for name, c := range s.open {
		if f, err := duplicate(c, name); err == nil { // else it is closed
			out[name] = f
		}
		switch c := c.(type) {
		case *port:
			for i, f := range c.release() {
				if out[name] == nil { // the next process could not open the port
					f.Close()
				} else {
					out[further(name, i)] = f
				}
			}
		case *net.UDPConn:
			_ = c.SetReadDeadline(time.Unix(1, 0)) // answers can still be sent
		}
	}
	s.open, s.gone = nil, true
	return out
}

// duplicate leaves the socket non-blocking, as its users in both processes need it.
func duplicate(c syscall.Conn, name string) (*os.File, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, err
	}
	var fd int
	var derr error
	err = raw.Control(func(s uintptr) { fd, derr = unix.FcntlInt(s, unix.F_DUPFD_CLOEXEC, 0) })
	if err = errors.Join(err, derr); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}
