// Package rawio reads and writes sockets, and other files that can be polled, by system calls of which Go's scheduler does
// not know.
//
// During all others the scheduler watches whether they block, with a thread that it wakes for that. In a process that
// wakes up to handle a small message, this takes as long as the message: to receive a packet 20 times a second takes 49
// instead of 107 µs for each (Go 1.26). The calls here never block. What must wait does so in Go's poller, so deadlines
// and Close work as usual.
package rawio

import (
	"io"
	"net"
	"os"
	"syscall"
	"time"
	"unsafe"
)

// File is a file that can be polled. Its methods return errors of the system call as they are.
type File struct{ syscall.RawConn }

// Read reads once. At the end of the file the length is 0, without an error.
func (f File) Read(b []byte) (n int, err error) {
	var errno syscall.Errno
	if err := f.RawConn.Read(func(fd uintptr) bool {
		n, errno = call(syscall.SYS_READ, fd, b)
		return errno != syscall.EAGAIN
	}); err != nil {
		return 0, err
	}
	return n, failure(errno)
}

// triesPerYield take about 15 µs. To yield after each would double the time until data is noticed.
const triesPerYield = 16

// Try is Read, but does not sleep: it tries again until a time, and then returns EAGAIN. Other threads may run
// between the attempts, but no goroutine gets its processor.
func (f File) Try(b []byte, until time.Time) (n int, err error) {
	var errno syscall.Errno
	if err := f.Control(func(fd uintptr) { // only once, since it allocates memory
		for try := 0; ; try++ {
			if n, errno = call(syscall.SYS_READ, fd, b); errno != syscall.EAGAIN || !time.Now().Before(until) {
				return
			}
			if try%triesPerYield == 0 { // the writer may be waiting for this processor
				syscall.RawSyscall(syscall.SYS_SCHED_YIELD, 0, 0, 0)
			}
		}
	}); err != nil {
		return 0, err
	}
	return n, failure(errno)
}

// Write writes all of b.
func (f File) Write(b []byte) (n int, err error) {
	var errno syscall.Errno
	if err := f.RawConn.Write(func(fd uintptr) bool {
		for n < len(b) {
			var m int
			if m, errno = call(syscall.SYS_WRITE, fd, b[n:]); errno != 0 {
				return errno != syscall.EAGAIN
			}
			n += m
		}
		return true
	}); err != nil {
		return n, err
	}
	return n, failure(errno)
}

// WriteAll writes all buffers, and may modify the list.
func (f File) WriteAll(bufs net.Buffers) error {
	const most = 64
	for len(bufs) > 0 {
		iov := make([]syscall.Iovec, 0, min(len(bufs), most))
		for _, b := range bufs[:cap(iov)] {
			if len(b) > 0 {
				iov = append(iov, syscall.Iovec{Base: &b[0], Len: uint64(len(b))})
			}
		}
		var n uintptr
		var errno syscall.Errno
		if len(iov) > 0 {
			if err := f.RawConn.Write(func(fd uintptr) bool {
				n, _, errno = syscall.RawSyscall(syscall.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&iov[0])), uintptr(len(iov)))
				return errno != syscall.EAGAIN
			}); err != nil {
				return err
			}
		}
		switch {
		case errno == syscall.EINTR:
			continue
		case errno != 0:
			return errno
		}
		for len(bufs) > 0 && int(n) >= len(bufs[0]) {
			n -= uintptr(len(bufs[0]))
			bufs = bufs[1:]
		}
		if n > 0 {
			bufs[0] = bufs[0][n:]
		}
	}
	return nil
}

// call reads or writes, again after a signal.
func call(number, fd uintptr, b []byte) (int, syscall.Errno) {
	for {
		n, _, errno := syscall.RawSyscall(number, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
		switch errno {
		case 0:
			return int(n), 0
		case syscall.EINTR:
		default:
			return 0, errno
		}
	}
}

func failure(errno syscall.Errno) error {
	if errno == 0 {
		return nil
	}
	return errno
}

// Conn is a connection that is read and written in this way if that is possible.
type Conn struct {
	net.Conn
	file File // its RawConn is nil if it is not possible
}

// NewConn returns the Conn of a connection.
func NewConn(c net.Conn) *Conn {
	if s, ok := c.(*Conn); ok {
		return s
	}
	s := &Conn{Conn: c}
	if sc, ok := c.(syscall.Conn); ok {
		if raw, err := sc.SyscallConn(); err == nil {
			s.file.RawConn = raw
		}
	}
	return s
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	if c.file.RawConn == nil || len(b) == 0 {
		return c.Conn.Read(b)
	}
	n, err := c.file.Read(b)
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, c.explain("read", err)
}

// Write implements net.Conn.
func (c *Conn) Write(b []byte) (int, error) {
	if c.file.RawConn == nil || len(b) == 0 {
		return c.Conn.Write(b)
	}
	n, err := c.file.Write(b)
	return n, c.explain("write", err)
}

// WriteAll writes all buffers, and may modify the list.
func (c *Conn) WriteAll(bufs net.Buffers) error {
	if c.file.RawConn == nil {
		_, err := bufs.WriteTo(c.Conn)
		return err
	}
	return c.explain("write", c.file.WriteAll(bufs))
}

// explain returns an error as package net does.
func (c *Conn) explain(op string, err error) error {
	if errno, ok := err.(syscall.Errno); ok {
		return &net.OpError{Op: op, Net: c.LocalAddr().Network(), Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: os.NewSyscallError(op, errno)}
	}
	return err
}
