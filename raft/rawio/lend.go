package rawio

import (
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	minLent  = 64 << 10 // bytes; to copy less is faster than two more system calls
	pipeSize = 1 << 20
)

// WriteLending is WriteAll, but a unix socket may get the pages of large buffers instead of a copy, if lend returns true
// for their index (vmsplice(2)). Those must be outside of Go's heap, and must not change until the peer has read them, which
// it can do after Close, too. They may be unmapped, or dropped with MADV_DONTNEED, as soon as this has returned.
func (c *Conn) WriteLending(bufs net.Buffers, lend func(i int) bool) error {
	var pipe []int
	written := 0 // buffers
	for i, b := range bufs {
		if len(b) < minLent || !lend(i) {
			continue
		}
		if pipe == nil {
			pipe = make([]int, 2)
			if c.file.RawConn == nil || c.LocalAddr().Network() != "unix" || unix.Pipe2(pipe, unix.O_CLOEXEC|unix.O_NONBLOCK) != nil {
				break
			}
			defer unix.Close(pipe[0])
			defer unix.Close(pipe[1])
			_, _ = unix.FcntlInt(uintptr(pipe[1]), unix.F_SETPIPE_SZ, pipeSize) // a smaller one only needs more calls
		}
		if err := c.WriteAll(bufs[written:i]); err != nil {
			return err
		}
		n, err := c.file.lend(pipe, b)
		if err != nil {
			return c.explain("write", err)
		}
		bufs[i], written = b[n:], i
	}
	return c.WriteAll(bufs[written:])
}

// lend writes b through an empty pipe. It writes less, without an error, if the kernel does not take its pages.
func (f File) lend(pipe []int, b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		iov := syscall.Iovec{Base: &b[n]}
		iov.SetLen(len(b) - n)
		taken, _, errno := syscall.RawSyscall6(unix.SYS_VMSPLICE, uintptr(pipe[1]), uintptr(unsafe.Pointer(&iov)), 1, unix.SPLICE_F_NONBLOCK, 0, 0)
		if errno != 0 {
			break
		}
		n, err = n+int(taken), f.drain(pipe[0], taken)
	}
	return n, err
}

// drain writes n bytes from a pipe that has them.
func (f File) drain(pipe int, n uintptr) error {
	var errno syscall.Errno
	if err := f.RawConn.Write(func(fd uintptr) bool {
		for n > 0 {
			var moved uintptr
			if moved, _, errno = syscall.RawSyscall6(unix.SYS_SPLICE, uintptr(pipe), 0, fd, 0, n, unix.SPLICE_F_NONBLOCK); errno == 0 {
				n -= moved
			} else if errno != syscall.EINTR && (errno != syscall.EAGAIN || !hasRoom(fd)) {
				return errno != syscall.EAGAIN
			}
		}
		return true
	}); err != nil {
		return err
	}
	return failure(errno)
}

// hasRoom reports whether a socket can be written now. Before Linux 6.5 a signal can make splice(2) return EAGAIN then
// (unix_stream_sendpage), and no event would follow.
func hasRoom(fd uintptr) bool {
	socket := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}
	_, err := unix.Poll(socket, 0)
	return err == syscall.EINTR || socket[0].Revents&unix.POLLOUT != 0
}
