package vip

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The kernel removes a virtual address after lifetime unless it is refreshed,
// so that a holder that was killed or suspended does not keep it. The kernel
// counts in seconds.
const (
	lifetime = 3 * time.Second
	refresh  = time.Second
)

func putAddress(link netlink.Link, p netip.Prefix, life time.Duration) error {
	a := address(p)
	a.ValidLft = int(life / time.Second)
	a.PreferedLft = a.ValidLft
	if p.Addr().Is6() {
		a.PreferedLft = 0          // else it may be the source of this machine's connections, which a move would cut
		a.Flags = unix.IFA_F_NODAD // duplicate address detection would delay the takeover
		// The machine has a route to its network, which would get this lifetime. And one by way of the loopback interface would
		// outlast the address (findings/ipv6-address-lifetime-and-routes.sh).
		a.Flags |= unix.IFA_F_NOPREFIXROUTE
	}
	if err := netlink.AddrReplace(link, a); err != nil {
		return fmt.Errorf("add %v to %s: %w", p, link.Attrs().Name, err)
	}
	return nil
}

// dropAddress removes the address, if it is there.
func dropAddress(link netlink.Link, p netip.Prefix) error {
	err := netlink.AddrDel(link, address(p))
	if err != nil && !errors.Is(err, syscall.EADDRNOTAVAIL) && !errors.Is(err, syscall.ENODEV) {
		return fmt.Errorf("remove %v from %s: %w", p, link.Attrs().Name, err)
	}
	return nil
}

// dropRoute removes the route that the kernel has added together with an address of IPv6, if it is there.
func dropRoute(link netlink.Link, p netip.Prefix) error {
	if p.Addr().Is4() {
		return nil
	}
	err := netlink.RouteDel(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: address(p).IPNet, Protocol: unix.RTPROT_KERNEL})
	if err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("remove the route to %v from %s: %w", p, link.Attrs().Name, err)
	}
	return nil
}

func loopback() (netlink.Link, error) {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return nil, fmt.Errorf("loopback interface: %w", err)
	}
	return lo, nil
}

// single returns the address alone, without the network of its link.
func single(p netip.Prefix) netip.Prefix { return netip.PrefixFrom(p.Addr(), p.Addr().BitLen()) }

func address(p netip.Prefix) *netlink.Addr {
	return &netlink.Addr{IPNet: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}}
}

// sourceOf returns the interface's own address to send from: IPv4, or
// link-local IPv6 (RFC 9568 section 5.1.2).
func sourceOf(link netlink.Link, v4 bool, vips []netip.Prefix) (netip.Addr, error) {
	family := netlink.FAMILY_V6
	if v4 {
		family = netlink.FAMILY_V4
	}
	addrs, err := netlink.AddrList(link, family)
	if err != nil {
		return netip.Addr{}, err
	}
next:
	for _, a := range addrs {
		ip, _ := netip.AddrFromSlice(a.IP)
		ip = ip.Unmap()
		for _, p := range vips {
			if p.Addr() == ip {
				continue next
			}
		}
		if v4 || ip.IsLinkLocalUnicast() && a.Flags&unix.IFA_F_TENTATIVE == 0 {
			return ip, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("interface %s has no address of its own to send VRRP from", link.Attrs().Name)
}

// ownAddress reports whether the interface still has the address, true if the
// kernel returns an error.
func ownAddress(link netlink.Link, ip netip.Addr) bool {
	addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
	return err != nil || slices.ContainsFunc(addrs, func(a netlink.Addr) bool { return a.IP.Equal(ip.AsSlice()) })
}

// Permanent reports whether an interface has an address without a lifetime, which is never one that an Instance has added.
func Permanent(name string, ip netip.Addr) bool {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return false
	}
	addrs, _ := netlink.AddrList(link, netlink.FAMILY_ALL) // after an error Run fails, too
	return slices.ContainsFunc(addrs, func(a netlink.Addr) bool {
		return a.IP.Equal(ip.AsSlice()) && a.Flags&unix.IFA_F_PERMANENT != 0 && uint32(a.ValidLft) == math.MaxUint32
	})
}

func working(a *netlink.LinkAttrs) bool {
	return a.RawFlags&unix.IFF_UP != 0 && a.RawFlags&unix.IFF_RUNNING != 0
}
