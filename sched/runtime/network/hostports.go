package network

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// hostPortTable has the filter for host ports. It is separate from the table of
// the container network, because it exists for every engine including Docker,
// and for tasks in the node's network, and stays when no container runs.
const hostPortTable = "appliance_host_ports"

// HostPorts decides who may connect to containers by ports of this node: to the
// ports in Ports, and to any port on which a process in Groups listens. Others
// are not filtered. The node itself and its containers always have access.
type HostPorts struct {
	Ports  []PortRange    // TCP and UDP
	Groups []Cgroup       // of containers in the node's network, which may listen on ports that nobody has declared
	From   []netip.Prefix // the cluster's nodes, and networks that the operator has opened the ports to
}

// PortRange includes both ends.
type PortRange struct{ First, Last uint16 }

// ErrCgroups means that only declared ports are filtered, because this machine
// cannot tell which cgroup a socket belongs to.
var ErrCgroups = errors.New("filtering by cgroup needs cgroup v2 and Linux 5.13")

// Filter replaces the present filter by h in one transaction. Existing
// connections continue; new ones from other addresses are refused, so that
// clients notice at once. With ErrCgroups the rest of h takes effect.
//
// It applies before any rule of Docker or of this package redirects packets to
// a container.
func (h HostPorts) Filter() error {
	err := h.apply()
	if err == nil || len(h.Groups) == 0 {
		return err
	}
	h.Groups = nil
	if err := h.apply(); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", ErrCgroups, err)
}

func (h HostPorts) apply() error {
	err := transact(func(c *nftables.Conn) error { return h.write(c, true) })
	if errors.Is(err, unix.EOPNOTSUPP) { // before Linux 5.9 refusing is not possible at this hook
		err = transact(func(c *nftables.Conn) error { return h.write(c, false) })
	}
	return err
}

// RemoveHostPortFilter opens host ports to all addresses.
func RemoveHostPortFilter() error { return deleteTable(nftables.TableFamilyINet, hostPortTable) }

// HostPortsFiltered reports whether there is a filter.
func HostPortsFiltered() (bool, error) { return hasTable(nftables.TableFamilyINet, hostPortTable) }

func (h HostPorts) write(c *nftables.Conn, refuse bool) error {
	t := replaceTable(c, nftables.TableFamilyINet, hostPortTable)
	ports := &nftables.Set{Table: t, Name: "ports", KeyType: nftables.TypeInetService, Interval: true}
	v4 := &nftables.Set{Table: t, Name: "from4", KeyType: nftables.TypeIPAddr, Interval: true}
	v6 := &nftables.Set{Table: t, Name: "from6", KeyType: nftables.TypeIP6Addr, Interval: true}
	for set, elements := range map[*nftables.Set][]nftables.SetElement{ports: portElements(h.Ports), v4: addressElements(h.From, 32), v6: addressElements(h.From, 128)} {
		if err := c.AddSet(set, elements); err != nil {
			return err
		}
	}
	ch := c.AddChain(&nftables.Chain{Table: t, Name: "prerouting", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookPrerouting,
		Priority: nftables.ChainPriorityMangle, Policy: &accept}) // after connection tracking, before destination NAT
	rule := func(parts ...[]expr.Any) {
		c.AddRule(&nftables.Rule{Table: t, Chain: ch, Exprs: slices.Concat(parts...)})
	}
	pass := verdict(expr.VerdictAccept)
	rule(ctEstablished(), pass)
	for _, inside := range []string{"lo", DefaultBridge, dockerBridge} {
		rule(iif(inside), pass)
	}
	rule(family(unix.NFPROTO_IPV4), payload(expr.PayloadBaseNetworkHeader, 12, 4), in(v4), pass)
	rule(family(unix.NFPROTO_IPV6), payload(expr.PayloadBaseNetworkHeader, 8, 16), in(v6), pass)
	for proto, refusal := range map[byte]*expr.Reject{
		unix.IPPROTO_TCP: {Type: unix.NFT_REJECT_TCP_RST},
		unix.IPPROTO_UDP: {Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH},
	} {
		end := verdict(expr.VerdictDrop)
		if refuse {
			end = []expr.Any{refusal}
		}
		rule(toNode(""), protocol(proto), payload(expr.PayloadBaseTransportHeader, 2, 2), in(ports), end)
		for _, g := range h.Groups {
			rule(toNode(""), protocol(proto), listenerIn(g), end)
		}
	}
	return nil
}

func family(nfproto byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{nfproto}}}
}

func in(s *nftables.Set) []expr.Any {
	return []expr.Any{&expr.Lookup{SourceRegister: 1, SetName: s.Name, SetID: s.ID}}
}

// interval is a closed interval of keys in byte order.
type interval struct{ first, last []byte }

// elements converts intervals to the kernel's form: without overlap, each with
// its first key and the one after its last.
func elements(all []interval) []nftables.SetElement {
	slices.SortFunc(all, func(a, b interval) int { return slices.Compare(a.first, b.first) })
	var joined []interval
	for _, i := range all {
		if n := len(joined) - 1; n >= 0 {
			end, more := next(joined[n].last)
			if !more || slices.Compare(i.first, end) <= 0 {
				if slices.Compare(i.last, joined[n].last) > 0 {
					joined[n].last = i.last
				}
				continue
			}
		}
		joined = append(joined, i)
	}
	var out []nftables.SetElement
	for _, i := range joined {
		out = append(out, nftables.SetElement{Key: i.first})
		if end, more := next(i.last); more {
			out = append(out, nftables.SetElement{Key: end, IntervalEnd: true})
		}
	}
	return out
}

// next returns the key after k, false if k is the last one.
func next(k []byte) ([]byte, bool) {
	out := slices.Clone(k)
	for i := len(out) - 1; i >= 0; i-- {
		if out[i]++; out[i] != 0 {
			return out, true
		}
	}
	return nil, false
}

func portElements(ranges []PortRange) []nftables.SetElement {
	var all []interval
	for _, r := range ranges {
		all = append(all, interval{binaryutil.BigEndian.PutUint16(r.First), binaryutil.BigEndian.PutUint16(r.Last)})
	}
	return elements(all)
}

// addressElements returns the elements for the networks with addresses of that
// many bits.
func addressElements(networks []netip.Prefix, bits int) []nftables.SetElement {
	var all []interval
	for _, p := range networks {
		if p.Addr().BitLen() != bits {
			continue
		}
		first := p.Masked().Addr().AsSlice()
		last := slices.Clone(first)
		for i := p.Bits(); i < bits; i++ {
			last[i/8] |= 1 << (7 - i%8)
		}
		all = append(all, interval{first, last})
	}
	return elements(all)
}
