package epoll

import (
	"errors"
	"io"
	"net/netip"
	"slices"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ErrWait means that there is nothing to read, or no room to write, at the moment.
// Ready is called when that changes.
const ErrWait = unix.EAGAIN

// A Socket is a connection or a listener on a Loop. The zero value can be added to one.
type Socket struct {
	loop     *Loop // nil when closed
	fd       int
	turn     int32 // tells it from earlier sockets with the same descriptor
	handler  Handler
	opening  bool // by Connect
	readable bool
	half     bool // the peer sends no more
	dead     bool // and takes no more
	err      error
	queued   bool   // by Again
	out      []byte // not written yet
	deadline time.Duration
	event    time.Duration // when the last one came

	taken      int    // bytes from a Pipe since it has made one wait, up to slowSize
	wrote      uint64 // the round of the loop in which it last took something
	congestion string // control of TCP, once a Pipe has needed it
}

// Add puts a non-blocking descriptor on the loop, which owns it from now on, also
// after an error.
func (l *Loop) Add(s *Socket, fd int, h Handler) error {
	l.turns++
	*s = Socket{loop: l, fd: fd, turn: l.turns, handler: h}
	for len(l.sockets) <= fd {
		l.sockets = append(l.sockets, nil)
	}
	l.sockets[fd] = s
	// Edge-triggered, for reading and writing, so that no request needs a call to change it.
	err := unix.EpollCtl(l.fd, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{
		Events: unix.EPOLLIN | unix.EPOLLOUT | unix.EPOLLRDHUP | unix.EPOLLET, Fd: int32(fd), Pad: s.turn})
	if err != nil {
		s.Close()
	}
	return err
}

// Connect begins a connection. What is written before it is open is sent then. Set
// changes the options of the new descriptor.
func (l *Loop) Connect(s *Socket, to netip.AddrPort, set func(fd int) error, h Handler) error {
	family, addr := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Port: int(to.Port()), Addr: to.Addr().As16()})
	if to.Addr().Unmap().Is4() {
		family, addr = unix.AF_INET, &unix.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().Unmap().As4()}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err = set(fd); err == nil {
		err = unix.Connect(fd, addr)
	}
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		unix.Close(fd)
		return err
	}
	if err := l.Add(s, fd, h); err != nil {
		return err
	}
	s.opening = true
	return nil
}

// opened handles the first event after Connect.
func (s *Socket) opened() {
	if !s.dead {
		s.opening = false
		return
	}
	if e, err := unix.GetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_ERROR); err == nil && e != 0 {
		s.fail(syscall.Errno(e))
	} else {
		s.fail(unix.ECONNRESET)
	}
}

// Opening reports whether Connect has not succeeded yet, or has failed: the peer has got nothing.
func (s *Socket) Opening() bool { return s.opening }

// Accept returns a connection of a listener, or ErrWait.
func (s *Socket) Accept() (fd int, from netip.AddrPort, err error) {
	fd, sa, err := unix.Accept4(s.fd, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
	switch a := sa.(type) {
	case *unix.SockaddrInet4:
		from = netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		from = netip.AddrPortFrom(netip.AddrFrom16(a.Addr).Unmap(), uint16(a.Port))
	}
	return fd, from, err
}

// Close closes the socket. What is not written yet is lost. It may be called again.
func (s *Socket) Close() {
	if s.loop != nil {
		fd := s.fd
		s.leave()
		unix.Close(fd) // also removes it from epoll
	}
}

// Abort closes the connection in a way that the peer notices as an error.
func (s *Socket) Abort() {
	if s.loop != nil {
		_ = unix.SetsockoptLinger(s.fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // best effort
	}
	s.Close()
}

// CloseWrite tells the peer that nothing follows. All that was written must be on its way.
func (s *Socket) CloseWrite() {
	_ = unix.Shutdown(s.fd, unix.SHUT_WR) // fails only if the connection has ended
}

// Info returns what the kernel knows about a TCP connection.
func (s *Socket) Info() (*unix.TCPInfo, error) {
	return unix.GetsockoptTCPInfo(s.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
}

// Local returns the address of this end, the zero Addr after an error.
func (s *Socket) Local() netip.Addr {
	switch a, _ := unix.Getsockname(s.fd); a := a.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrFrom4(a.Addr)
	case *unix.SockaddrInet6:
		return netip.AddrFrom16(a.Addr).Unmap()
	}
	return netip.Addr{}
}

// Detach takes the descriptor off the loop and returns it to the caller.
func (s *Socket) Detach() int {
	_ = unix.EpollCtl(s.loop.fd, unix.EPOLL_CTL_DEL, s.fd, nil) // it is there
	s.leave()
	return s.fd
}

func (s *Socket) leave() {
	if s.queued { // another loop may have it soon
		for _, list := range [][]*Socket{s.loop.busy, s.loop.resumed} {
			if i := slices.Index(list, s); i >= 0 {
				list[i] = nil
			}
		}
		s.queued = false
	}
	s.loop.sockets[s.fd] = nil
	s.loop, s.deadline, s.out = nil, 0, nil
}

// Open reports whether the socket is on its loop.
func (s *Socket) Open() bool { return s.loop != nil }

// Readable reports whether Read is worth a try.
func (s *Socket) Readable() bool { return s.readable }

// Half reports whether the peer has closed its side. There may still be data to read.
func (s *Socket) Half() bool { return s.half }

// Dead reports whether the connection is broken.
func (s *Socket) Dead() bool { return s.dead }

// SetDeadline calls Expired after d, once; 0 is never. A new deadline replaces the last.
func (s *Socket) SetDeadline(d time.Duration) {
	if s.deadline = 0; d > 0 {
		s.deadline = s.loop.now + d
		s.loop.next = min(s.loop.next, s.deadline)
	}
}

// Again calls Ready after the events of other sockets.
func (s *Socket) Again() {
	if !s.queued {
		s.queued = true
		s.loop.busy = append(s.loop.busy, s)
	}
}

// Read returns what has arrived, ErrWait or io.EOF.
func (s *Socket) Read(b []byte) (int, error) {
	if s.err != nil {
		return 0, s.err
	}
	// Without telling the scheduler, since it does not block. That saves much of its cost.
	n, _, e := syscall.RawSyscall(syscall.SYS_READ, uintptr(s.fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
	return s.got(int(n), len(b), e)
}

// got notes the result of reading up to size bytes, and returns that of Read.
func (s *Socket) got(n, size int, e syscall.Errno) (int, error) {
	switch {
	case e == unix.EAGAIN:
		s.readable = false
		return 0, ErrWait
	case e != 0:
		s.fail(e)
		return 0, e
	case n == 0:
		return 0, io.EOF
	}
	if n < size && !s.half {
		s.readable = false // epoll(7): that was all, and there will be an event for more
	}
	return n, nil
}

// Write writes b. What the kernel does not take is copied, and written later; Pending
// is true until then.
func (s *Socket) Write(b []byte) (err error) {
	n := 0
	if !s.opening && len(s.out) == 0 {
		n, err = s.write(b)
	}
	if n < len(b) && err == nil {
		s.out = append(s.out, b[n:]...)
	}
	return err
}

// Pending reports whether a Write is not complete.
func (s *Socket) Pending() bool { return len(s.out) > 0 }

// Trim releases the memory of Write.
func (s *Socket) Trim() { s.out = nil }

func (s *Socket) write(b []byte) (int, error) {
	if s.err != nil {
		return 0, s.err
	}
	n, _, e := syscall.RawSyscall(syscall.SYS_WRITE, uintptr(s.fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
	return s.put(int(n), e)
}

// put notes the result of a write, and returns how much the kernel took.
func (s *Socket) put(n int, e syscall.Errno) (int, error) {
	switch e {
	case 0:
		s.wrote = s.loop.round
		return n, nil
	case unix.EAGAIN:
		return 0, nil
	}
	s.fail(e)
	return 0, e
}

func (s *Socket) flush() {
	for len(s.out) > 0 {
		n, err := s.write(s.out)
		s.out = s.out[:copy(s.out, s.out[n:])]
		if n == 0 || err != nil {
			return
		}
	}
}

func (s *Socket) fail(err error) {
	s.err, s.readable, s.half, s.dead = err, true, true, true
}

// ReadRest reads what had arrived before the connection broke, which Read does not after a failed Write. It returns
// the number of bytes: 0 if there are none, or after an error.
func (s *Socket) ReadRest(b []byte) int {
	if s.loop == nil {
		return 0
	}
	n, _ := unix.Read(s.fd, b)
	return max(n, 0)
}

// Quiet reports whether the connection is open and has nothing to read.
func (s *Socket) Quiet() bool {
	var one [1]byte
	_, _, err := unix.Recvfrom(s.fd, one[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return errors.Is(err, unix.EAGAIN)
}
