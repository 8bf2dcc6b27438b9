package epoll

import (
	"cmp"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// pipeSize is how much a Pipe can hold. The kernel needs memory only for what is in it.
	pipeSize = 1 << 20
	// slowSize is how much it gets for a receiver that has not just taken as much without waiting.
	slowSize = 256 << 10
	// packetSize is the most that TCP hands to Ethernet at once: 45 segments.
	packetSize = 45 * 1448
	// roundSize is what a socket gets in one round, see Socket.spaced. Less needs more calls, and more needs more timers.
	roundSize = 2 * packetSize
)

// A Pipe moves data from one socket to another within the kernel.
type Pipe struct {
	r, w, in int
	spaced   bool // what is in it leaves in pieces of roundSize
}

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
	if receiver.taken < slowSize {
		limit = min(limit, slowSize)
	}
	n, e := splice(s.fd, p.w, int(min(limit, pipeSize)))
	n, err := s.got(n, 0, e) // less than was asked for may be a full pipe
	p.in, p.spaced = n, n > 0 && receiver.spaced()
	return int64(n), err
}

// Write moves what is in the pipe to s. After ErrWait it must be called again when s is ready.
func (p *Pipe) Write(s *Socket) error {
	for p.in > 0 {
		size := p.in
		if p.spaced {
			if s.wrote == s.loop.round {
				s.Again()
				return ErrWait
			}
			size = min(size, roundSize)
		}
		n, err := splice(p.r, s.fd, size)
		if err != 0 {
			if s.taken = 0; err != ErrWait {
				s.fail(err)
			}
			return err
		}
		p.in -= n
		s.taken, s.wrote = min(s.taken+n, slowSize), s.loop.round
	}
	return nil
}

// spaced reports whether it is cheaper to write two packets in each round of the loop than all at once.
//
// With BBR the kernel starts a timer for each packet that waits behind another, which on a virtual
// machine costs more than the packet. The work for other sockets is a pause that needs no timer.
// That does not help if packets wait already: then the network is slower than the loop.
func (s *Socket) spaced() bool {
	if s.congestion == "" {
		name, _ := unix.GetsockoptString(s.fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION) // fails if it is not TCP
		s.congestion = cmp.Or(name, "none")
	}
	if !strings.HasPrefix(s.congestion, "bbr") {
		return false
	}
	unsent, err := unix.IoctlGetUint32(s.fd, unix.SIOCOUTQNSD)
	return err == nil && unsent <= 2*packetSize
}
