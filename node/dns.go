package node

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"appliance/discovery/dns"
	"appliance/raft/model"
	"appliance/raft/state"
)

// portDNS is the port of DNS on every node. Port 53 is used as well if it is free.
const portDNS = "8600"

func (n *Node) newDNS(addrs ...string) (*dns.Server, error) {
	return dns.New(dns.Config{Addrs: addrs, Catalog: n.catalog, Known: n.ready.Ready(), Hosts: n.routeAddrs,
		Partly: n.partly, Ask: n.asker.ask, Resolved: n.asker.resolved, Recursors: recursors(), Log: n.log})
}

// listeners returns a port of this node's address, and of loopback.
func (n *Node) listeners(port string) []string {
	return slices.Compact([]string{net.JoinHostPort(n.cfg.Advertise, port), net.JoinHostPort("127.0.0.1", port)})
}

func (n *Node) openDNS(context.Context) error {
	n.asker.n = n
	srv, err := n.newDNS(n.listeners(portDNS)...)
	if err != nil {
		return err
	}
	n.dns = srv
	n.lastPart("DNS", srv.Run)
	if !n.cfg.DNS53 {
		return nil
	}
	low, err := n.newDNS(n.listeners("53")...)
	if err != nil {
		n.log.Info("DNS answers on port 8600 only", "err", err)
		n.watchdogs.Down("DNS on port 53", err.Error(),
			"stop what uses the port (ss -lunp shows it) and restart this node, or join with --dns=false")
		return nil
	}
	n.lastPart("DNS on 53", low.Run)
	return nil
}

// routeAddrs resolves the host name of a route to the VIP, or to a proxy if there is no VIP:
// this node's own, if it has one.
func (n *Node) routeAddrs(name string) ([]netip.Addr, bool) {
	table := n.proxy.Table()
	if table == nil {
		return nil, false
	}
	if r, ok := table.Match(name, "/"); !ok || r.Host == "*" {
		return nil, false
	}
	own := n.cfg.Advertise
	if !n.cfg.Ingress { // its port 80 may be that of another program
		own = ""
		for other := range state.Nodes.All(n.store.Snapshot()) {
			if other.Ingress && n.members.Answers(other.ID) {
				own = other.Addr
				break
			}
		}
	}
	return frontAddrs(n.members.Cluster().VIP, own), true
}

// frontAddrs returns the VIP, and a node's address unless the VIP is of IPv4: containers have no IPv6. Either may be empty.
func frontAddrs(vip, own string) (out []netip.Addr) {
	for _, addr := range []string{vip, own} {
		if ip, err := netip.ParseAddr(addr); err == nil {
			if out = append(out, ip); ip.Is4() {
				break
			}
		}
	}
	return out
}

// nameservers returns those of this node's containers. Without cluster IPs that is
// the node itself, if it answers on port 53 and containers can reach it.
func (n *Node) nameservers(clusterIPs bool) []string {
	switch {
	case clusterIPs:
		return []string{model.Nameservers[0].String(), model.Nameservers[1].String()}
	case n.cfg.DNS53 && !n.cfg.Alone():
		return []string{n.cfg.Advertise}
	}
	return nil
}

// recursors returns the name servers in resolv.conf(5), without those at a loopback
// address: they may be this node.
func recursors() (out []string) {
	raw, _ := os.ReadFile("/etc/resolv.conf") // without the file there are none
	for line := range strings.Lines(string(raw)) {
		fields := strings.Fields(line)
		if len(fields) < 2 || fields[0] != "nameserver" {
			continue
		}
		if ip := net.ParseIP(fields[1]); ip != nil && !ip.IsLoopback() {
			out = append(out, fields[1])
		}
	}
	return out
}
