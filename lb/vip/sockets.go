package vip

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// sockets lists the TCP connections to the addresses, of any process, and those that have ended
// but that the kernel still remembers.
func (i *Instance) sockets() (list []*netlink.Socket, err error) {
	for _, family := range []uint8{netlink.FAMILY_V4, netlink.FAMILY_V6} { // servers for both have sockets of IPv6
		all, err := netlink.SocketDiagTCP(family)
		if err != nil {
			return nil, fmt.Errorf("list connections: %w", err)
		}
		for _, c := range all {
			local, _ := netip.AddrFromSlice(c.ID.Source)
			if c.State != netlink.TCP_LISTEN && c.State != netlink.TCP_CLOSE && i.shares([]netip.Addr{local.Unmap()}) {
				list = append(list, c)
			}
		}
	}
	return list, nil
}

// connections reports whether there are TCP connections to the addresses that have not ended.
func (i *Instance) connections() (bool, error) {
	list, err := i.sockets()
	return slices.ContainsFunc(list, func(c *netlink.Socket) bool { return !ended(c) }), err
}

// ended reports whether no process has the connection, and the visitor has received everything.
func ended(c *netlink.Socket) bool {
	return c.State == netlink.TCP_TIME_WAIT || c.State == netlink.TCP_FIN_WAIT2 && c.INode == 0
}

// forgetRun calls forget when asked to, until ctx ends.
func (s *serving) forgetRun(ctx context.Context) {
	for warned := false; ; {
		select {
		case <-s.forgets:
			if err := s.forget(ctx); err != nil && !warned {
				warned = true
				s.Log.Warn("vip: some connections may hang when the address returns here within a minute", "vip", s.Name, "err", err)
			}
		case <-ctx.Done():
			return
		}
	}
}

// forgetSoon does not wait: a busy proxy leaves a hundred thousand connections.
func (s *serving) forgetSoon() {
	select {
	case s.forgets <- struct{}{}:
	default:
	}
}

// forget removes what the kernel remembers, for a minute, of connections that have ended. A visitor may have used the same
// port again for a connection to another node. Its segments would be neither forwarded nor reset here, but answered as
// strays of the old connection, and each of them starts the minute anew.
func (s *serving) forget(ctx context.Context) error {
	list, err := s.sockets()
	if err != nil {
		return err
	}
	reached := s.reached.Load() // after the list was made
	list = slices.DeleteFunc(list, func(c *netlink.Socket) bool {
		// One that no process has, with at most a FIN to send, waits for its visitor. That is in vain if no segments arrive.
		forsaken := !reached && c.INode == 0 && c.WQueue <= 1
		return c.State != netlink.TCP_TIME_WAIT && !forsaken
	})
	if len(list) == 0 {
		return nil
	}
	diag, err := nl.Subscribe(unix.NETLINK_INET_DIAG) // to no group
	if err != nil {
		return fmt.Errorf("remove connections that have ended: %w", err)
	}
	defer diag.Close()
	shared := map[int]*nl.SocketHandle{unix.NETLINK_INET_DIAG: {Socket: diag}}
	for _, c := range list {
		if ctx.Err() != nil {
			break
		}
		req := nl.NewNetlinkRequest(nl.SOCK_DESTROY, unix.NLM_F_ACK)
		req.Sockets, req.RawData = shared, socketID(c)
		if _, err := req.Execute(unix.NETLINK_INET_DIAG, 0); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("remove connections that have ended: %w (it needs Linux 6.0 with CONFIG_INET_DIAG_DESTROY)", err)
		}
	}
	return nil
}

// socketID returns the struct inet_diag_req_v2 (sock_diag(7)) that names a socket. Unlike with netlink.SocketDestroy it may be
// of IPv6, and its cookie spares a new connection with the same ports.
func socketID(c *netlink.Socket) []byte {
	b := append(make([]byte, 0, 56), c.Family, unix.IPPROTO_TCP, 0, 0, 0, 0, 0, 0) // no extensions, any state
	b = binary.BigEndian.AppendUint16(b, c.ID.SourcePort)
	b = binary.BigEndian.AppendUint16(b, c.ID.DestinationPort)
	for _, ip := range [][]byte{c.ID.Source, c.ID.Destination} {
		if c.Family == unix.AF_INET {
			ip = slices.Concat(ip[12:], make([]byte, 12))
		}
		b = append(b, ip...)
	}
	for _, n := range []uint32{c.ID.Interface, c.ID.Cookie[0], c.ID.Cookie[1]} {
		b = binary.NativeEndian.AppendUint32(b, n)
	}
	return b
}
