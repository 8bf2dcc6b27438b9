package network

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// clusterIPTable has the rules for cluster IPs. It stays when no container runs,
// since processes of the node may use them, too.
const clusterIPTable = "appliance_cluster_ips"

// ClusterIPs lead connections that begin on this node, in a container or outside
// of one, to the instances of apps.
type ClusterIPs struct {
	Network netip.Prefix // has the cluster IPs; what leads to no instance is refused
	Node    netip.Addr   // the node's own address
	Ports   map[ClusterPort]Instances
}

// ClusterPort is a port of a cluster IP.
type ClusterPort struct {
	netip.AddrPort
	UDP bool
}

// Instances are the addresses behind a ClusterPort, as this node reaches them.
type Instances struct {
	Open []netip.AddrPort // get an equal share of new connections
	Old  []netip.AddrPort // get none; TCP connections that exist continue
}

// Apply replaces the present rules in one transaction. Connections that exist are
// not affected: see EndFlows.
func (c *ClusterIPs) Apply() error {
	route, err := c.route()
	if err != nil {
		return err
	}
	if err := transact(c.write); err != nil {
		return err
	}
	if err := netlink.RouteReplace(route); err != nil { // last: without rules it leads nowhere
		return fmt.Errorf("add a route to %s: %w", c.Network, err)
	}
	return nil
}

// Update is Apply if before are the present rules: it writes only what differs.
func (c *ClusterIPs) Update(before *ClusterIPs) error {
	gone, now := &ClusterIPs{Ports: map[ClusterPort]Instances{}}, &ClusterIPs{Ports: map[ClusterPort]Instances{}}
	for p, i := range before.Ports {
		if !slices.Equal(i.Open, c.Ports[p].Open) {
			gone.Ports[p] = i
		}
	}
	for p, i := range c.Ports {
		if !slices.Equal(i.Open, before.Ports[p].Open) {
			now.Ports[p] = i
		}
	}
	if len(gone.Ports)+len(now.Ports) == 0 {
		return nil
	}
	return transact(func(conn *nftables.Conn) error {
		t := &nftables.Table{Family: nftables.TableFamilyIPv4, Name: clusterIPTable}
		ports, instances := clusterSets(t)
		entries, targets := gone.elements()
		if err := errors.Join(conn.SetDeleteElements(ports, entries), conn.SetDeleteElements(instances, targets)); err != nil {
			return err
		}
		return now.add(conn, t, ports, instances)
	})
}

// ClusterIPsApplied reports whether there are rules, and whether there is a route to
// them: a link that was down has lost its routes.
func ClusterIPsApplied() (rules, route bool, err error) {
	if rules, err = hasTable(nftables.TableFamilyIPv4, clusterIPTable); err != nil {
		return false, false, err
	}
	routes, err := clusterRoutes()
	return rules, len(routes) > 0, err
}

// RemoveClusterIPs removes the rules and the route, for a machine that leaves its
// cluster.
func RemoveClusterIPs() error {
	if err := deleteTable(nftables.TableFamilyIPv4, clusterIPTable); err != nil {
		return err
	}
	routes, err := clusterRoutes()
	if err != nil {
		return err
	}
	for _, r := range routes {
		if err := netlink.RouteDel(&r); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("delete the route to %s: %w", r.Dst, err)
		}
	}
	return nil
}

func clusterRoutes() ([]netlink.Route, error) {
	routes, err := netlink.RouteListFiltered(unix.AF_INET, &netlink.Route{Protocol: routeProtocol}, netlink.RT_FILTER_PROTOCOL)
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	return routes, nil
}

const (
	portUnreachable = 3  // ICMP's code (RFC 792)
	routeProtocol   = 97 // marks our route; the kernel gives the number no meaning
	// leastBits is the length from which a route to a part of the network counts as
	// another use of it. VPNs split the default route into two halves.
	leastBits = 8
)

// route returns the route for the node's own processes, which without a default
// route could not connect, and with one might use an address that other nodes
// refuse. The rules redirect every packet before it follows the route. It fails if
// the network is in use.
func (c *ClusterIPs) route() (*netlink.Route, error) {
	routes, err := netlink.RouteList(nil, unix.AF_INET)
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		if r.Dst == nil || r.Protocol == routeProtocol {
			continue
		}
		if p := toPrefix(r.Dst); p.Bits() >= leastBits && p.Overlaps(c.Network) {
			return nil, fmt.Errorf("the network %s of apps is in use: this node has a route to %s", c.Network, p)
		}
	}
	addrs, err := netlink.AddrList(nil, unix.AF_INET)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addrs {
		if a.IP.Equal(c.Node.AsSlice()) {
			return &netlink.Route{Dst: toIPNet(c.Network), LinkIndex: a.LinkIndex, Src: a.IP, Scope: netlink.SCOPE_LINK, Protocol: routeProtocol}, nil
		}
	}
	return nil, fmt.Errorf("no interface has this node's address %s", c.Node)
}

// The maps of the table. The first has the chain for each port, by the number of
// its instances; the second has the instances, by port and position.
var (
	portKey     = nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeInetProto, nftables.TypeInetService)
	instanceKey = nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeInetProto, nftables.TypeInetService, nftables.TypeMark)
	target      = nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeInetService)
)

// write writes the table:
//
//	prerouting, output   to a cluster IP, from a container or this node: goto the chain for its port
//	one-of-N             dnat to a random one of the port's N instances
//	postrouting          to a cluster IP originally: masquerade, so that answers come back this way
//	forward, refuse      to a cluster IP still: refuse, also what a neighbour routes to this node
//
// It precedes the rules for published ports, which Docker has, too.
func (c *ClusterIPs) write(conn *nftables.Conn) error {
	t := replaceTable(conn, nftables.TableFamilyIPv4, clusterIPTable)
	ports, instances := clusterSets(t)
	if err := errors.Join(conn.AddSet(instances, nil), conn.AddSet(ports, nil), c.add(conn, t, ports, instances)); err != nil {
		return err
	}
	c.chains(conn, t, ports)
	return nil
}

func clusterSets(t *nftables.Table) (ports, instances *nftables.Set) {
	return &nftables.Set{Table: t, Name: "ports", IsMap: true, Concatenation: true, KeyType: portKey, DataType: nftables.TypeVerdict},
		&nftables.Set{Table: t, Name: "instances", IsMap: true, Concatenation: true, KeyType: instanceKey, DataType: target}
}

// elements returns those of the two maps.
func (c *ClusterIPs) elements() (entries, targets []nftables.SetElement) {
	for p, i := range c.Ports {
		n := len(i.Open)
		if n == 0 {
			continue
		}
		entries = append(entries, nftables.SetElement{Key: p.key(), VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: chainFor(n)}})
		for at, to := range i.Open {
			targets = append(targets, nftables.SetElement{Key: append(p.key(), binaryutil.NativeEndian.PutUint32(uint32(at))...), Val: addrPort(to)})
		}
	}
	return entries, targets
}

// add adds ports with their instances, and the chains that they need.
func (c *ClusterIPs) add(conn *nftables.Conn, t *nftables.Table, ports, instances *nftables.Set) error {
	entries, targets := c.elements()
	if err := conn.SetAddElements(instances, targets); err != nil {
		return err
	}
	sizes := map[int]bool{}
	for _, i := range c.Ports {
		if n := len(i.Open); n > 0 && !sizes[n] {
			sizes[n] = true
			ch := conn.AddChain(&nftables.Chain{Table: t, Name: chainFor(n)})
			conn.FlushChain(ch) // it may exist
			conn.AddRule(&nftables.Rule{Table: t, Chain: ch, Exprs: oneOf(n, instances)})
		}
	}
	return conn.SetAddElements(ports, entries)
}

// chainFor returns the name of the chain for ports with n instances.
func chainFor(n int) string { return fmt.Sprintf("one-of-%d", n) }

func (c *ClusterIPs) chains(conn *nftables.Conn, t *nftables.Table, ports *nftables.Set) {
	chain := func(name string, typ nftables.ChainType, hook *nftables.ChainHook, prio *nftables.ChainPriority) func(...[]expr.Any) {
		ch := conn.AddChain(&nftables.Chain{Table: t, Name: name, Type: typ, Hooknum: hook, Priority: prio, Policy: &accept})
		return func(parts ...[]expr.Any) {
			conn.AddRule(&nftables.Rule{Table: t, Chain: ch, Exprs: slices.Concat(parts...)})
		}
	}
	to := daddr(c.Network, true)
	before := nftables.ChainPriorityRef(*nftables.ChainPriorityNATDest - 1)
	lead := []expr.Any{&expr.Lookup{SourceRegister: unix.NFT_REG32_00, DestRegister: unix.NFT_REG_VERDICT, IsDestRegSet: true, SetName: ports.Name, SetID: ports.ID}}
	prerouting := chain("prerouting", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, before)
	for _, bridge := range []string{DefaultBridge, dockerBridge} {
		prerouting(iif(bridge), to, destination(), lead)
	}
	chain("output", nftables.ChainTypeNAT, nftables.ChainHookOutput, before)(to, destination(), lead)
	chain("postrouting", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityRef(*nftables.ChainPriorityNATSource-1))(
		originallyTo(c.Network), masquerade())
	for name, hook := range map[string]*nftables.ChainHook{"forward": nftables.ChainHookForward, "refuse": nftables.ChainHookOutput} {
		refuse := chain(name, nftables.ChainTypeFilter, hook, nftables.ChainPriorityFilter)
		refuse(to, protocol(unix.IPPROTO_TCP), []expr.Any{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}})
		refuse(to, []expr.Any{&expr.Reject{Type: unix.NFT_REJECT_ICMP_UNREACH, Code: portUnreachable}})
	}
}

// destination loads address, protocol and port of a packet's destination as in a
// portKey.
func destination() []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: unix.NFT_REG32_00, Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: unix.NFT_REG32_01},
		&expr.Payload{DestRegister: unix.NFT_REG32_02, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
	}
}

// oneOf redirects to a random one of n instances.
func oneOf(n int, instances *nftables.Set) []expr.Any {
	return append(destination(),
		&expr.Numgen{Register: unix.NFT_REG32_03, Modulus: uint32(n), Type: unix.NFT_NG_RANDOM},
		&expr.Lookup{SourceRegister: unix.NFT_REG32_00, DestRegister: unix.NFT_REG32_00, IsDestRegSet: true, SetName: instances.Name, SetID: instances.ID},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: unix.NFT_REG32_00, RegProtoMin: unix.NFT_REG32_01},
	)
}

// originallyTo matches packets of connections that were opened to an address in p.
func originallyTo(p netip.Prefix) []expr.Any {
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeyDST, Direction: expr.CtDirOriginal, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: toIPNet(p).Mask, Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: p.Masked().Addr().AsSlice()},
	}
}

// key returns p as a portKey: each part fills four bytes.
func (p ClusterPort) key() []byte {
	proto := byte(unix.IPPROTO_TCP)
	if p.UDP {
		proto = unix.IPPROTO_UDP
	}
	return slices.Concat(p.Addr().AsSlice(), []byte{proto, 0, 0, 0}, binaryutil.BigEndian.PutUint16(p.Port()), []byte{0, 0})
}

func addrPort(a netip.AddrPort) []byte {
	return slices.Concat(a.Addr().AsSlice(), binaryutil.BigEndian.PutUint16(a.Port()), []byte{0, 0})
}

// EndFlows makes the kernel forget the flows to instances that are gone. The next
// packet of a client then goes to another instance: a datagram arrives there, a
// TCP connection ends with a reset instead of a timeout, and one that was not
// accepted yet is.
func (c *ClusterIPs) EndFlows() error {
	_, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, c)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return fmt.Errorf("end connections to instances that are gone: %w", err)
	}
	return nil
}

// MatchConntrackFlow implements netlink.CustomConntrackFilter: it reports whether
// a flow must end.
func (c *ClusterIPs) MatchConntrackFlow(f *netlink.ConntrackFlow) bool {
	dst, ok := netip.AddrFromSlice(f.Forward.DstIP)
	if dst = dst.Unmap(); !ok || !c.Network.Contains(dst) {
		return false
	}
	src, _ := netip.AddrFromSlice(f.Reverse.SrcIP)
	to := netip.AddrPortFrom(src.Unmap(), f.Reverse.SrcPort)
	i := c.Ports[ClusterPort{AddrPort: netip.AddrPortFrom(dst, f.Forward.DstPort), UDP: f.Forward.Protocol == unix.IPPROTO_UDP}]
	return !slices.Contains(i.Open, to) && !(accepted(f) && slices.Contains(i.Old, to))
}

// accepted reports whether a flow is a TCP connection that its server has
// accepted.
func accepted(f *netlink.ConntrackFlow) bool {
	const synRecv = 2 // TCP_CONNTRACK_SYN_RECV
	tcp, ok := f.ProtoInfo.(*netlink.ProtoInfoTCP)
	return ok && tcp.State > synRecv
}

// ClusterFlows returns the cluster IPs to which connections exist.
func ClusterFlows(cluster netip.Prefix) (out []netip.Addr, err error) {
	flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_INET)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil, fmt.Errorf("list the kernel's connections: %w", err)
	}
	for _, f := range flows {
		if ip, ok := netip.AddrFromSlice(f.Forward.DstIP); ok && cluster.Contains(ip.Unmap()) && !slices.Contains(out, ip.Unmap()) {
			out = append(out, ip.Unmap())
		}
	}
	return out, nil
}
