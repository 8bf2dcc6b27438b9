package rawio

import (
	"cmp"
	"errors"
	"net"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Adopt is NewConn for a connection that nobody else uses or closes from now on. Its deadlines must be set again.
//
// A unix socket then wakes this process only if a goroutine waits for it. In Go's poller it does so each time the peer has
// read a message, since there is more room to write. That needs three more file descriptors; without them it stays there.
func Adopt(c net.Conn) *Conn {
	if _, ok := c.(*net.UnixConn); !ok {
		return NewConn(c)
	}
	return adopt(NewConn(c), nil)
}

func adopt(plain *Conn, reads *lingerer) *Conn {
	if plain.file.RawConn == nil {
		return plain
	}
	s := &socket{Conn: plain.Conn, reads: reads}
	if s.open(plain.file) != nil {
		s.Close()
		return plain
	}
	plain.Close()
	return &Conn{Conn: s, file: File{rawSocket{s}}}
}

// socket is outside of Go's poller. Only its Conn reads and writes it.
type socket struct {
	net.Conn      // closed; it has the addresses
	file          *os.File
	raw           syscall.RawConn // of file
	in, out, next watch           // for Read, Write and Serve
	reads         *lingerer       // nil: Read waits in Go's poller at once
}

func (s *socket) open(from File) (err error) {
	if closed := from.Control(func(fd uintptr) { s.file, err = unpolled(fd) }); closed != nil || err != nil {
		return cmp.Or(closed, err)
	}
	if s.raw, err = s.file.SyscallConn(); err != nil {
		return err
	}
	return errors.Join(s.in.open(s.raw, unix.EPOLLIN), s.out.open(s.raw, unix.EPOLLOUT), s.next.open(s.raw, unix.EPOLLIN))
}

// unpolled duplicates a descriptor that does not block. os.NewFile would add it to the poller if it saw that.
func unpolled(fd uintptr) (*os.File, error) {
	dup, err := unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	err = unix.SetNonblock(dup, false)
	f := os.NewFile(uintptr(dup), "socket")
	return f, errors.Join(err, unix.SetNonblock(dup, true))
}

func (s *socket) Close() error {
	err := s.file.Close()
	if !errors.Is(err, os.ErrClosed) { // otherwise each of two calls at once could fail
		err = errors.Join(err, s.in.file.Close(), s.out.file.Close(), s.next.file.Close())
	}
	return asNet(err)
}

func (s *socket) SetDeadline(t time.Time) error {
	return cmp.Or(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

func (s *socket) SetReadDeadline(t time.Time) error  { return asNet(s.in.file.SetReadDeadline(t)) }
func (s *socket) SetWriteDeadline(t time.Time) error { return asNet(s.out.file.SetReadDeadline(t)) }

// rawSocket implements syscall.RawConn.
type rawSocket struct{ *socket }

func (s rawSocket) Control(f func(uintptr)) error    { return asNet(s.raw.Control(f)) }
func (s rawSocket) Write(f func(uintptr) bool) error { return s.out.until(f, true) }

func (s rawSocket) Read(f func(uintptr) bool) error {
	if s.reads != nil {
		return s.in.until(s.reads.around(f), true)
	}
	return s.in.until(f, false)
}

// asNet returns an error of a file's poller as package net has it.
func asNet(err error) error {
	if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	return net.ErrClosed
}

// watch is an epoll instance that passes on events of a socket to Go's poller while it is on. See epoll(7) for nesting.
type watch struct {
	file        *os.File
	raw, socket syscall.RawConn
	events      uint32
	on          bool // guarded by the user
}

func (w *watch) open(socket syscall.RawConn, events uint32) error {
	ep, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return err
	}
	closed := socket.Control(func(fd uintptr) {
		err = unix.EpollCtl(ep, unix.EPOLL_CTL_ADD, int(fd), &unix.EpollEvent{Events: unix.EPOLLET})
	})
	err = errors.Join(closed, err, unix.SetNonblock(ep, true))
	w.file, w.socket, w.events = os.NewFile(uintptr(ep), "epoll"), socket, events
	w.raw, closed = w.file.SyscallConn()
	return errors.Join(closed, err, w.file.SetDeadline(time.Time{})) // which fails if the poller has not taken it
}

// turn turns the watch on or off. An event that came while it was off is passed on only if the last one has been taken.
func (w *watch) turn(on bool) {
	if w.on == on {
		return
	}
	e := &unix.EpollEvent{Events: unix.EPOLLET}
	if w.on = on; on {
		e.Events |= w.events
	}
	_ = w.raw.Control(func(ep uintptr) { // all three fail only after Close
		_ = w.socket.Control(func(fd uintptr) {
			syscall.RawSyscall6(unix.SYS_EPOLL_CTL, ep, unix.EPOLL_CTL_MOD, fd, uintptr(unsafe.Pointer(e)), 0, 0)
		})
	})
}

// take removes the event of a watch.
func take(ep uintptr) {
	var e unix.EpollEvent
	syscall.RawSyscall6(unix.SYS_EPOLL_PWAIT, ep, uintptr(unsafe.Pointer(&e)), 1, 0, 0, 0)
}

// until calls done with the socket, now and after each event, until that returns true. off turns the watch off then.
// Callers take turns.
func (w *watch) until(done func(fd uintptr) bool, off bool) (err error) {
	closed := w.socket.Control(func(fd uintptr) {
		err = w.raw.Read(func(uintptr) bool {
			for !done(fd) {
				if w.on {
					return false
				}
				w.turn(true)
			}
			if off {
				w.turn(false)
			}
			return true
		})
	})
	return asNet(cmp.Or(closed, err))
}
