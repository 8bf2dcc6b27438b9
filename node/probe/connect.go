package probe

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"appliance/sched"
)

const (
	// A kernel has this many ticks of one length to answer: about a second, in
	// which TCP sends its request twice (tcp(7) repeats it after a second).
	// Ticks are counted, not measured, so that others get more time if this
	// node gets no processor time.
	ticks = 22
	tick  = 50 * time.Millisecond
)

// Connect tries to connect to ports of a machine, the node's port first, and
// returns what the answer of the kernel there means. It does not use the Go
// runtime's poller, which treats an answer that it reads too late as none.
func Connect(ctx context.Context, ip string, ports ...int) sched.ProbeResult {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		return sched.NotProbed
	}
	conns := make([]unix.PollFd, 0, len(ports))
	defer func() {
		for _, c := range conns {
			_ = unix.Close(int(c.Fd)) // nothing was written
		}
	}()
	for _, port := range ports {
		fd, err := dial(addr, port)
		if err != nil {
			return refusal(err)
		}
		conns = append(conns, unix.PollFd{Fd: int32(fd), Events: unix.POLLOUT})
	}
	there := false // some port has answered
	for range ticks {
		if n, err := unix.Poll(conns, 0); n > 0 && err == nil {
			for i, c := range conns {
				if c.Revents == 0 {
					continue
				}
				sign := outcome(int(c.Fd))
				if i == 0 && sign != sched.HostUnreachable {
					return sign
				}
				there = there || sign == sched.ProcessUnresponsive || sign == sched.ProcessStopped
			}
		}
		select {
		case <-ctx.Done():
			return sched.NotProbed
		case <-time.After(tick):
		}
	}
	if there {
		return sched.ProcessUnresponsive // the queue of the node's port is full, or a firewall drops its packets
	}
	return sched.HostUnreachable
}

// dial starts a connection without waiting for it.
func dial(addr netip.Addr, port int) (fd int, err error) {
	family, to := unix.AF_INET, unix.Sockaddr(&unix.SockaddrInet4{Port: port})
	if addr.Is4() {
		to.(*unix.SockaddrInet4).Addr = addr.As4()
	} else {
		six := &unix.SockaddrInet6{Port: port, Addr: addr.As16()}
		if addr.Zone() != "" {
			link, err := net.InterfaceByName(addr.Zone())
			if err != nil {
				return -1, err
			}
			six.ZoneId = uint32(link.Index)
		}
		family, to = unix.AF_INET6, six
	}
	if fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0); err != nil {
		return -1, err
	}
	if err = unix.Connect(fd, to); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// outcome returns the result of a finished attempt.
func outcome(fd int) sched.ProbeResult {
	code, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
	switch {
	case err != nil:
		return sched.NotProbed
	case code == 0:
		return sched.ProcessUnresponsive
	}
	return refusal(unix.Errno(code))
}

func refusal(err error) sched.ProbeResult {
	switch {
	case errors.Is(err, unix.ECONNREFUSED), errors.Is(err, unix.ECONNRESET):
		return sched.ProcessStopped
	case errors.Is(err, unix.EHOSTUNREACH), errors.Is(err, unix.ETIMEDOUT): // no machine has the address (ARP)
		return sched.HostUnreachable
	}
	return sched.NotProbed // an error of this machine: no route, no descriptor
}
