// Package hostports filters connections to an agent's containers by ports of the node, also
// to those that a container in the node's network opens without declaring them: only the
// cluster, and the networks that operators have named, may connect.
package hostports

import (
	"context"
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/sched"
	"appliance/sched/runtime/network"
)

const (
	// levelClosed is the protocol level from which host ports are filtered.
	levelClosed = 3
	// every is how often the filter is checked without a change of the state: nodes may
	// get another address, and a firewall that starts may remove all rules.
	every = 5 * time.Second
	// gap collects changes, since many tasks may start at once.
	gap = 20 * time.Millisecond

	part = "filter for host ports" // as the doctor names it
)

// Filter maintains the packet filter of one agent.
type Filter struct {
	Node   string // id
	Store  *state.Store
	Where  func(node string) string    // returns the address of a node from gossip, which may be newer than the state
	Fresh  func() bool                 // reports whether the state is current
	Report func(part, why, fix string) // reports a broken part to the doctor, or with an empty why that it works

	tried atomic.Bool // whether the present state was applied once, or could not be

	// Of Run:
	from     []netip.Prefix // see sources
	fromOf   state.Version
	fromTime time.Time
}

// awaitLimit is how long containers wait for a filter. A node without any state makes none.
const awaitLimit = 10 * time.Second

// Await returns when the filter is in effect, so that a container that listens in the node's
// network is never open to everybody. It returns as well if there can be none: the doctor
// knows then, and apps are worth more.
func (f *Filter) Await(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, awaitLimit)
	defer cancel()
	for !f.tried.Load() && sleep.For(ctx, gap) == nil {
	}
}

// Run updates the filter from the state until ctx ends. The filter stays when the node
// stops, since its containers go on running.
func (f *Filter) Run(ctx context.Context) error {
	var last *network.HostPorts
	for ctx.Err() == nil {
		snap := f.Store.Snapshot()
		if want, known := f.wanted(snap); known {
			var err error
			last, err = f.apply(want, last)
			f.tried.Store(true)
			f.report(err)
		}
		sleep.For(ctx, gap)
		wait, cancel := context.WithTimeout(ctx, every)
		_ = snap.Wait(wait, state.Clusters.Name, state.Nodes.Name, state.Tasks.Name)
		cancel()
	}
	return nil
}

// apply makes the packet filter equal to want. It returns what is in effect, nil if that is
// to be tried again.
func (f *Filter) apply(want, last *network.HostPorts) (*network.HostPorts, error) {
	there, err := network.HostPortsFiltered()
	if err != nil {
		return nil, err
	}
	if want == nil {
		if there {
			err = network.RemoveHostPortFilter()
		}
		return nil, err
	}
	var unknown error
	want.Groups, unknown = network.ContainerCgroups(f.Node)
	if last == nil && there && !f.Fresh() {
		return nil, unknown // the present filter may be newer than this node's state
	}
	if !there || !reflect.DeepEqual(want, last) {
		if err := want.Filter(); err != nil {
			return nil, err
		}
	}
	return want, unknown
}

// report tells the doctor whether the filter works. The node keeps running if it does
// not: its apps are worth more.
func (f *Filter) report(err error) {
	const open = "; every machine that reaches this one can connect to "
	switch {
	case err == nil:
		f.Report(part, "", "")
	case errors.Is(err, network.ErrCgroups):
		f.Report(part, err.Error()+open+"ports that its apps with network: host open without declaring them",
			"upgrade the kernel, mount cgroup v2, or protect the ports with another firewall")
	default:
		f.Report(part, err.Error()+open+"the host ports of its containers",
			"load the kernel modules nf_tables and nft_fib_inet, or protect the ports with another firewall; to list them: appliance ports")
	}
}

// wanted returns who may connect to which host ports, nil if everybody may. known is false
// if the state does not have this node yet.
func (f *Filter) wanted(s *state.Snapshot) (h *network.HostPorts, known bool) {
	self := state.Nodes.Get(s, f.Node)
	if self == nil {
		return nil, false
	}
	if command.ClusterLevel(s) < levelClosed {
		return nil, true
	}
	h = &network.HostPorts{From: f.sources(s)}
	r := sched.PortRange(self)
	h.Ports = append(h.Ports, network.PortRange{First: uint16(r[0]), Last: uint16(r[1])})
	for t := range state.Tasks.By(s, "node", f.Node) {
		for _, p := range t.Ports {
			outside := p < r[0] || p > r[1]
			if t.Live() && outside && !slices.Contains(sched.ReservedPorts, p) { // a node must not filter its own
				h.Ports = append(h.Ports, network.PortRange{First: uint16(p), Last: uint16(p)})
			}
		}
	}
	slices.SortFunc(h.Ports, func(a, b network.PortRange) int { return int(a.First) - int(b.First) })
	return h, true
}

// sources returns who may connect. A large cluster has thousands of addresses, so changes of tasks have them listed anew only
// once in a second.
func (f *Filter) sources(s *state.Snapshot) (out []netip.Prefix) {
	if !s.Changed(f.fromOf, state.Nodes.Name, state.Clusters.Name) && time.Since(f.fromTime) < time.Second {
		return f.from
	}
	add := func(addr string) {
		if ip, err := netip.ParseAddr(addr); err == nil {
			out = append(out, netip.PrefixFrom(ip, ip.BitLen()))
		}
	}
	for n := range state.Nodes.All(s) {
		if n.Status != model.NodeLeft {
			add(n.Addr)
			add(f.Where(n.ID))
		}
	}
	for c := range state.Clusters.All(s) {
		add(c.VIP)
		for _, open := range c.OpenTo {
			if p, err := netip.ParsePrefix(open); err == nil {
				out = append(out, p)
			}
		}
	}
	slices.SortFunc(out, netip.Prefix.Compare)
	f.from, f.fromOf, f.fromTime = slices.Compact(out), s.Version(), time.Now()
	return f.from
}
