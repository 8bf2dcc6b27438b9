package epoll

import "golang.org/x/sys/unix"

const (
	// pipeSize is how much a Pipe can hold. The kernel needs memory only for what is in it.
	pipeSize = 1 << 20
	// slowSize is how much it gets for a receiver that has not just taken as much without waiting.
	slowSize = 256 << 10
)

// A Pipe moves data from one socket to another within the kernel.
type Pipe struct{ r, w, in int }

// NewPipe makes a pipe, which Close releases.
func NewPipe() (*Pipe, error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_NONBLOCK|unix.O_CLOEXEC); err != nil {
		return nil, err
	}
	_, _ = unix.FcntlInt(uintptr(fds[0]), unix.F_SETPIPE_SZ, pipeSize) // the default does, too
	return &Pipe{r: fds[0], w: fds[1]}, nil
}

// Close releases the pipe, and what is in it.
func (p *Pipe) Close() {
	unix.Close(p.r)
	unix.Close(p.w)
}

// Empty reports whether all that was read has been written.
func (p *Pipe) Empty() bool { return p.in == 0 }

// splice does not tell the scheduler, since it does not block. Otherwise each long call would cost the loop its processor.
func splice(from, to, n int) (int, unix.Errno) {
	moved, _, err := unix.RawSyscall6(unix.SYS_SPLICE, uintptr(from), 0, uintptr(to), 0, uintptr(n), unix.SPLICE_F_MOVE|unix.SPLICE_F_NONBLOCK)
	return int(moved), err
}

// Read takes up to limit bytes from s into the empty pipe, fewer if their receiver may be slow. Its errors are those
// of Socket.Read.
func (p *Pipe) Read(s, receiver *Socket, limit int64) (int64, error) {
	if s.err != nil {
		return 0, s.err
	}
	if !receiver.fast {
		limit = min(limit, slowSize)
	}
	n, e := splice(s.fd, p.w, int(min(limit, pipeSize)))
	n, err := s.got(n, 0, e) // less than was asked for may be a full pipe
	p.in = n
	return int64(n), err
}

// Write moves what is in the pipe to s. After ErrWait it must be called again when s is ready.
func (p *Pipe) Write(s *Socket) error {
	for p.in > 0 {
		n, err := splice(p.r, s.fd, p.in)
		if err != 0 {
			if s.fast = false; err != ErrWait {
				s.fail(err)
			}
			return err
		}
		p.in -= n
		s.fast = s.fast || n >= slowSize
	}
	return nil
}
