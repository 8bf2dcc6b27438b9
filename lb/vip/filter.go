package vip

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// filterTable is the name of a filter's table.
const filterTable = "appliance-vip"

// filter sends unknown segments to the nodes that it lists: those of TCP connections that
// this node does not have, at ports where it listens. They are marked, so that nobody
// forwards them again. These nodes also get the messages of routers that a packet was too big.
type filter struct {
	nodes []netip.Addr
	// silent: a node that is not listed may have such a connection, so nobody resets it.
	silent bool
	// applied is called when the filter is in force, or the kernel has refused it. May be nil.
	applied func()
}

// RemoveFilter removes the packet filter that a process has left on this machine when it was killed. No Instance may run.
// If there is none, it does nothing; it fails if the kernel refuses the removal.
func RemoveFilter() error {
	var c nftables.Conn
	tables, _ := c.ListTables() // a kernel without nftables has none
	for _, t := range tables {
		if t.Name == filterTable {
			c.DelTable(t)
		}
	}
	if err := c.Flush(); err != nil {
		return fmt.Errorf("remove the table %s of nftables: %w", filterTable, err)
	}
	return nil
}

// apply replaces the filter in force. Under load the kernel may take a second for that.
func (f filter) apply(link netlink.Link, addrs []netip.Prefix) error {
	if f.applied != nil {
		defer f.applied()
	}
	c, err := nftables.New()
	if err != nil {
		return fmt.Errorf("nftables: %w", err)
	}
	family := nftables.TableFamilyIPv6
	if addrs[0].Addr().Is4() {
		family = nftables.TableFamilyIPv4
	}
	t := &nftables.Table{Family: family, Name: filterTable}
	c.AddTable(t) // so that the deletion cannot fail
	c.DelTable(t)
	if len(f.nodes) > 0 || f.silent {
		chain := c.AddChain(&nftables.Chain{Name: "unknown", Table: c.AddTable(t), Type: nftables.ChainTypeFilter,
			// Not before routing: connections that this machine only forwards, as those of its
			// containers, have no socket here either.
			Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityMangle})
		rule := func(parts ...[]expr.Any) {
			c.AddRule(&nftables.Rule{Table: t, Chain: chain, Exprs: slices.Concat(parts...)})
		}
		to, spared := toOne, []uint16{toSeveral}
		if f.silent {
			spared = append(spared, toOne)
		}
		if len(f.nodes) > 1 || f.silent {
			to = toSeveral
		}
		for _, p := range addrs {
			ip := p.Addr()
			accept, drop := []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}}, []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}
			// Only a packet with a socket gets past this, whatever it loads. A node that stops has closed its listeners.
			hasSocket := []expr.Any{&expr.Socket{Key: expr.SocketKeyTransparent, Register: 1}}
			for _, m := range spared {
				rule(unknown(ip), marked(ip, m), drop)
				rule(addressed(ip, unix.IPPROTO_TCP), marked(ip, m), hasSocket, accept)
				rule(addressed(ip, unix.IPPROTO_TCP), marked(ip, m), drop)
			}
			rule(unknown(ip), marked(ip, toOne), accept)
			rule(unknown(ip), mark(ip, to), f.send(link), drop)
			rule(tooBig(ip), marked(ip, toSeveral), accept)
			rule(tooBig(ip), mark(ip, toSeveral), f.send(link))
		}
	}
	if err := c.Flush(); err != nil {
		return fmt.Errorf("nftables: %w (it needs the kernel modules nft_socket, nft_dup_ipv4 and nft_dup_ipv6)", err)
	}
	return nil
}

func (f filter) send(link netlink.Link) (out []expr.Any) {
	for _, to := range f.nodes {
		out = append(out,
			&expr.Immediate{Register: 1, Data: to.AsSlice()},
			&expr.Immediate{Register: 2, Data: binaryutil.NativeEndian.PutUint32(uint32(link.Attrs().Index))},
			&expr.Dup{RegAddr: 1, RegDev: 2, IsRegDevSet: true})
	}
	return out
}

// The marks are DSCPs for local use (RFC 2474 section 6, pool 2). They say whether another node
// may have the connection. Only the sender knows: the filter of a receiver may be older.
const (
	toOne     uint16 = 59 // no: the kernel resets it
	toSeveral uint16 = 63
)

// dscpBits returns a mark as it is in the first two bytes of the header, and the other bits there.
func dscpBits(ip netip.Addr, mark uint16) (dscp, others []byte) {
	shift := 6
	if ip.Is4() {
		shift = 2
	}
	return binaryutil.BigEndian.PutUint16(mark << shift), binaryutil.BigEndian.PutUint16(^(uint16(63) << shift))
}

// marked matches packets with a mark.
func marked(ip netip.Addr, mark uint16) []expr.Any {
	dscp, others := dscpBits(ip, mark)
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 0, Len: 2},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 2, Mask: []byte{^others[0], ^others[1]}, Xor: []byte{0, 0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: dscp},
	}
}

// mark sets a mark.
func mark(ip netip.Addr, to uint16) []expr.Any {
	dscp, mask := dscpBits(ip, to)
	write := &expr.Payload{OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 0, Len: 2}
	if ip.Is4() {
		write.CsumType, write.CsumOffset = expr.CsumTypeInet, 10
	}
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 0, Len: 2},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 2, Mask: mask, Xor: dscp},
		write,
	}
}

// addressed matches packets of a protocol to ip.
func addressed(ip netip.Addr, protocol byte) []expr.Any {
	offset := uint32(16) // of the destination in the header
	if ip.Is6() {
		offset = 24
	}
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(ip.BitLen() / 8)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: ip.AsSlice()},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{protocol}},
	}
}

// unknown matches segments to ip of connections that this node does not have. The kernel
// finds the socket that listens for them, which is bound to all addresses.
func unknown(ip netip.Addr) []expr.Any {
	const syn = 0x02
	return append(addressed(ip, unix.IPPROTO_TCP),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 13, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{syn}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{0}},
		&expr.Socket{Key: expr.SocketKeyWildcard, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{1}})
}

// tooBig matches "fragmentation needed" (RFC 1191) or "packet too big" (RFC 8201) to ip. Without it, the node that
// sent the packet would repeat it at the same size.
func tooBig(ip netip.Addr) []expr.Any {
	protocol, typeAndCode := byte(unix.IPPROTO_ICMP), []byte{3, 4}
	if ip.Is6() {
		protocol, typeAndCode = unix.IPPROTO_ICMPV6, []byte{2, 0}
	}
	return append(addressed(ip, protocol),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: typeAndCode})
}
