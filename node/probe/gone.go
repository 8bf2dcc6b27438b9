package probe

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"appliance/sched"

	"golang.org/x/sys/unix"
)

const (
	// goneTicks is how often Gone tries each port. Packets may be lost, and TCP repeats
	// its first one only after a second.
	goneTicks = 4
	goneTick  = 10 * time.Millisecond
	// exitTime is how long the ports of a killed process may accept connections: the kernel closes them after it
	// has freed the memory, which took 43 ms for 250 MB.
	exitTime = 100 * time.Millisecond
)

// Gone reports whether the processes that listen at the ports of a machine have ended, or the
// machine itself. That takes 40 ms for a silent machine. A process that gets no processor time
// is not gone: its kernel accepts connections, which Gone watches for 100 ms. known is false if
// an error of this machine prevents the answer.
func Gone(ctx context.Context, addr netip.Addr, ports ...int) (gone, known bool) {
	return goneBy(ctx, time.Now().Add(exitTime), addr, ports)
}

// goneBy tries again if a connection ends before a time. Ports are closed one after the other.
func goneBy(ctx context.Context, until time.Time, addr netip.Addr, ports []int) (gone, known bool) {
	for range 1 + len(ports) {
		again := false
		gone, known = attempt(ctx, addr, ports, func(fd int32) { again = ends(ctx, fd, until) })
		if !again {
			break
		}
	}
	return gone, known
}

// ends reports whether the other side ends a connection before a time.
func ends(ctx context.Context, fd int32, until time.Time) bool {
	for ctx.Err() == nil && time.Now().Before(until) {
		if n, _ := unix.Poll([]unix.PollFd{{Fd: fd, Events: unix.POLLRDHUP}}, int(goneTick.Milliseconds())); n > 0 {
			return true
		}
	}
	return false
}

// attempt connects to the ports, and calls accepted with the first connection that it gets.
func attempt(ctx context.Context, addr netip.Addr, ports []int, accepted func(fd int32)) (gone, known bool) {
	var conns []unix.PollFd
	var to []int // their ports
	defer func() {
		for _, c := range conns {
			if c.Fd >= 0 {
				_ = unix.Close(int(c.Fd)) // nothing was written
			}
		}
	}()
	refused := map[int]bool{}
	for range goneTicks {
		for _, port := range ports {
			fd, err := dial(addr, port)
			switch {
			case err == nil:
				conns, to = append(conns, unix.PollFd{Fd: int32(fd), Events: unix.POLLOUT}), append(to, port)
			case refusal(err) == sched.NotProbed:
				return false, false
			}
		}
		for end, late := time.Now().Add(goneTick), false; !late; {
			left := time.Until(end)
			late = left <= 0 // even then the kernel shows what has arrived
			if _, err := unix.Poll(conns, int(max(0, left.Milliseconds()))); err != nil && !errors.Is(err, unix.EINTR) || ctx.Err() != nil {
				return false, false
			}
			for i, c := range conns {
				if c.Fd < 0 || c.Revents == 0 {
					continue
				}
				switch outcome(int(c.Fd)) {
				case sched.ProcessUnresponsive:
					accepted(c.Fd)
					return false, true
				case sched.NotProbed:
					return false, false
				case sched.ProcessStopped:
					refused[to[i]] = true
				}
				_ = unix.Close(int(c.Fd))
				conns[i].Fd = -1 // poll(2) ignores it
			}
			if len(refused) == len(ports) {
				return true, true
			}
		}
	}
	return true, true
}
