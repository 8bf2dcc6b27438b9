// Package virtualip takes part in the election of the node that holds the cluster's
// virtual address, the VIP. Its candidates are the masters with ingress, and, while no
// majority of the masters answers, the agents with ingress. The VIP is a setting of the
// cluster, which may change at any time.
package virtualip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"appliance/lb/vip"
	"appliance/node/config"
	"appliance/node/membership"
	"appliance/node/probe"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

const (
	// vrid is the virtual router id on the link. Clusters on the same link share it: the
	// VIP, which is in the packets, tells them apart.
	vrid = 77
	// With this interval older versions and other programs replace a silent holder after about
	// 0.7 s: a busy machine must not lose the address because of a short stall.
	interval = 200 * time.Millisecond
	// The holder sends several adverts in an interval. If some are missing, the others ask
	// its kernel, and replace it after about 0.1 s if it has ended.
	every = 50 * time.Millisecond
	// settledAfter is how long a node holds the VIP before it records that.
	settledAfter = 500 * time.Millisecond

	// standbyAfter is how long there must be no majority of masters before agents become
	// candidates. Masters need less to elect one of them.
	standbyAfter = 3 * time.Second
	standbyEvery = 500 * time.Millisecond // between two checks of the masters
	standbyRetry = 5 * time.Second        // pause after a failure
	// standbyLinger limits how long connections to an agent continue when a master holds the
	// VIP again.
	standbyLinger = time.Minute
)

// priorities of a group of nodes. Each node adds a part of its address, since an election
// is faster among different priorities. Preemption is off: the holder stays.
type priorities struct{ least, spread uint8 }

var (
	masters  = priorities{100, 100}
	standbys = priorities{11, 80} // lower than those of the masters
)

// Config is what a Candidate needs.
type Config struct {
	Node     config.Config
	Store    *state.Store
	Proposer command.Proposer
	Members  *membership.Members
	Ready    func(context.Context)       // returns when this node has the state of the cluster, or ctx ends
	Health   func() vip.Health           // reports whether visitors get answers from this node
	Report   func(part, why, fix string) // reports a broken part to the doctor, or with an empty why that it works
	// Continues: another process of this node may hold the VIP. It keeps it until Elect
	// is called, see Continue.
	Continues bool
	Log       *slog.Logger
}

// Candidate takes part in the election for one node.
type Candidate struct {
	Config
	own     atomic.Pointer[router] // of a master; nil while it can hold no VIP. Written by New and Elect
	held    string                 // see Continue
	standby atomic.Pointer[router] // set while this node is a candidate because there is no majority
	rivaled atomic.Bool            // see Rivaled
}

// router is a virtual router in the sense of VRRP.
type router struct {
	*vip.Instance
	addr netip.Addr
}

// New also removes the VIP from the interface if an earlier process has left it there.
// It must be called before anything listens; see vip.Instance.Clear.
func New(c Config) (*Candidate, error) {
	out := &Candidate{Config: c}
	if !out.leads() || c.Node.VIP == "" {
		return out, nil
	}
	r, err := out.router(c.Node.VIP, masters)
	if err != nil {
		return out, nil // Elect reports it; only a node that runs can be given another address
	}
	out.own.Store(r)
	out.reportHook(c.Node.VIP)
	if c.Continues {
		return out, nil
	}
	return out, r.Clear()
}

// Held returns the VIP if this node holds it, else "".
func (c *Candidate) Held() string {
	if r := c.own.Load(); r != nil && c.Holds(0) {
		return r.addr.String()
	}
	return ""
}

// Continue has Elect hold a VIP from the beginning, as the previous process did; address
// may be "". It must be called before Elect.
func (c *Candidate) Continue(address string) { c.held = address }

// leads reports whether this node is a candidate while there is a majority of masters.
func (c *Candidate) leads() bool { return c.Node.Ingress && c.Node.Role == model.RoleMaster }

// Check returns an error if a master on this machine could not hold an address.
func Check(node config.Config, address string) error {
	if err := checkHook(address); err != nil {
		return err
	}
	_, err := (&Candidate{Node: node}).router(address, masters)
	return err
}

func (c *Candidate) router(address string, p priorities) (*router, error) {
	addr, err := netip.ParseAddr(address)
	if err != nil {
		return nil, err
	}
	link, networks, err := linkOf(c.Node.Advertise, c.Node.Interface)
	if err != nil {
		return nil, model.Errorf(model.CodeInvalid, "cannot tell on which interface the virtual address %s belongs", addr).
			Because("%v", err).Try("name it with --interface")
	}
	prefix, ok := placeOf(addr, networks, hasHook())
	if !ok {
		return nil, model.Errorf(model.CodeInvalid, "the virtual address %s is in no network of %s, which has %v", addr, link, networks).
			Try("choose a free address of one of them with --vip")
	}
	// Some providers tell their customers to give a floating address to all machines for good.
	if model.SameAddr(address, c.Node.Advertise) || !hasHook() && vip.Permanent(link, addr) {
		return nil, model.Errorf(model.CodeConflict, "%s cannot be the virtual address", addr).Because("%s has it as its own on %s, and would lose it", c.Node.Name, link).
			Try("choose a free address with --vip, or take this one out of that machine's network settings")
	}
	own := net.ParseIP(c.Node.Advertise)
	r := &router{addr: addr, Instance: &vip.Instance{
		Name: addr.String(), Interface: link, VRID: vrid, Priority: p.least + own[len(own)-1]%p.spread, NoPreempt: true,
		Interval: interval, Every: every, Addresses: []netip.Prefix{prefix},
		Health: c.health, Log: c.Log,
		Gone: func(ctx context.Context, holder netip.Addr) (gone, known bool) { return c.gone(ctx, holder, link) },
	}}
	return r, c.useHook(r, p)
}

// placeOf returns an address with the prefix length of its network. Clouds may deliver packets
// for one that is in no network of the machine.
func placeOf(addr netip.Addr, networks []netip.Prefix, cloud bool) (p netip.Prefix, ok bool) {
	for _, n := range networks {
		if n.Contains(addr) {
			return netip.PrefixFrom(addr, n.Bits()), true
		}
	}
	return netip.PrefixFrom(addr, addr.BitLen()), cloud
}

// health reports whether this node should hold the VIP if others can, too.
func (c *Candidate) health() vip.Health {
	if self := state.Nodes.Get(c.Store.Snapshot(), c.Node.ID); self != nil && (self.Drain || self.Status == model.NodeLeft) {
		return vip.Fails
	}
	return c.Health()
}

// gone reports whether the holder of the VIP has ended, which sends adverts from an address
// at link.
func (c *Candidate) gone(ctx context.Context, holder netip.Addr, link string) (gone, known bool) {
	if !holder.Is6() {
		return c.nodeGone(ctx, holder)
	}
	// The node in the state may be an earlier holder, and at its link-local address the sender
	// has one port only, whose queue may be full. So both must be gone.
	var recorded sync.WaitGroup
	var agrees bool
	recorded.Go(func() { agrees, _ = c.nodeGone(ctx, holder) })
	gone, known = probe.Gone(ctx, holder.WithZone(link), webPort)
	recorded.Wait()
	return gone && agrees, known && (!gone || agrees)
}

// nodeGone knows only nodes of this cluster: another holder may have no open port.
func (c *Candidate) nodeGone(ctx context.Context, holder netip.Addr) (gone, known bool) {
	n := c.nodeWith(holder)
	if n == nil {
		return false, false
	}
	addr, err := netip.ParseAddr(n.Addr)
	if err != nil {
		return false, false
	}
	return probe.Gone(ctx, addr, webPort, wire.Port)
}

// nodeWith returns the node that sends adverts from an address, nil if it is not known.
func (c *Candidate) nodeWith(addr netip.Addr) *model.Node {
	now := c.Store.Snapshot()
	if addr.Is6() && addr.IsLinkLocalUnicast() { // as for every IPv6 VIP; the state has no such addresses
		return state.Nodes.Get(now, c.Members.Cluster().VIPHolder)
	}
	for n := range state.Nodes.All(now) {
		if model.SameAddr(n.Addr, addr.String()) {
			return n
		}
	}
	return nil
}

const webPort = 80 // of every node with ingress

// linkOf returns the named interface, or else the one that has the node's address, and its
// networks.
func linkOf(advertise, name string) (string, []netip.Prefix, error) {
	ifs, err := net.Interfaces()
	if err != nil {
		return "", nil, err
	}
	for _, i := range ifs {
		addrs, err := i.Addrs()
		if err != nil || name != "" && i.Name != name {
			continue
		}
		var networks []netip.Prefix
		found := name != ""
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			if err != nil || p.Addr().IsLinkLocalUnicast() {
				continue
			}
			if !slices.Contains(networks, p.Masked()) {
				networks = append(networks, p.Masked())
			}
			found = found || model.SameAddr(p.Addr().String(), advertise)
		}
		if found && len(networks) > 0 {
			return i.Name, networks, nil
		}
	}
	return "", nil, fmt.Errorf("no interface has the address %s", advertise)
}

// Elect takes part in the election until ctx ends, and returns when another node has
// taken over.
func (c *Candidate) Elect(ctx context.Context) error {
	if !c.leads() {
		<-ctx.Done()
		return nil
	}
	// A master that starts without a majority has an empty or a stale state. The agents
	// that hold the VIP then have a better one.
	c.Ready(ctx)
	for ctx.Err() == nil {
		c.electFor(ctx, c.Store.Snapshot())
	}
	return nil
}

// electFor takes part in the election for the VIP of a state, until ctx ends or there is
// another VIP. It returns after failures, too: the interface may appear after the node
// has started.
func (c *Candidate) electFor(ctx context.Context, now *state.Snapshot) {
	address := c.address(now)
	var watch sync.WaitGroup
	defer watch.Wait()
	term, end := context.WithCancel(ctx)
	defer end()
	watch.Go(func() {
		defer end()
		for c.address(now) == address && now.Wait(term, state.Clusters.Name) == nil {
			now = c.Store.Snapshot()
		}
	})
	err := c.follow(address)
	if r := c.own.Load(); err == nil && r != nil {
		if c.Continues {
			r.Previous = vip.Backup
			if c.held == address {
				r.Previous = vip.Active
			}
			c.Continues = false
		}
		if err = c.run(term, r); ctx.Err() == nil { // nobody holds this address any more, or the next Run removes it
			r.Abandon()
		}
	} else if err == nil {
		<-term.Done()
	}
	if term.Err() == nil {
		c.Log.Warn("this node cannot take part in the election for the VIP, trying again", "vip", address, "err", err)
		sleep.For(term, time.Second)
	}
}

// address returns the VIP of a state, "" if there is none.
func (c *Candidate) address(s *state.Snapshot) string {
	for cluster := range state.Clusters.All(s) {
		return cluster.VIP
	}
	return c.Node.VIP
}

// follow makes an address the one that this node may hold. The configuration gets it,
// too, for New after a crash.
func (c *Candidate) follow(address string) error {
	if old := c.own.Load(); old != nil && old.addr.String() == address {
		return nil
	}
	c.own.Store(nil)
	c.reportHook(address)
	if address != "" {
		r, err := c.router(address, masters)
		if c.reportUnfit(err); err != nil {
			return err
		}
		c.own.Store(r)
	} else {
		c.reportUnfit(nil)
	}
	stored, err := config.Load(c.Node.Data, c.Node.Run)
	if err != nil || stored.VIP == address {
		return err
	}
	stored.VIP = address
	return stored.Save()
}

// reportUnfit tells the doctor why this node cannot hold the VIP, or with nil that it can.
func (c *Candidate) reportUnfit(err error) {
	why := ""
	if err != nil {
		why = err.Error()
	}
	c.Report("election for the virtual address", why, "choose a free address of the masters' network with appliance set --vip; in a cloud, install "+hookFile)
}

// Holds reports whether this node has held the VIP for at least a while.
func (c *Candidate) Holds(atLeast time.Duration) bool {
	r := c.own.Load()
	if r == nil {
		return false
	}
	st := r.Status()
	return st.Phase == vip.Active && time.Since(st.Since) >= atLeast
}

// Moved returns the VIP if another node has it now, while this one still serves the
// connections that it accepted. Else it returns the zero Addr.
func (c *Candidate) Moved() netip.Addr {
	for _, r := range []*router{c.own.Load(), c.standby.Load()} {
		if r != nil && r.Lingers() {
			return r.addr
		}
	}
	return netip.Addr{}
}

// Linger makes that possible after Elect has returned, until ctx ends.
func (c *Candidate) Linger(ctx context.Context) {
	if r := c.own.Load(); r != nil {
		if err := r.Linger(ctx); err != nil {
			c.Log.Warn("connections that this node accepted at the VIP may be cut", "vip", r.addr, "err", err)
		}
	}
}

// Holder returns the id of the node that holds the VIP, "" if it is not known. A candidate
// knows it from VRRP, other nodes from the state.
func (c *Candidate) Holder() string {
	r := c.own.Load()
	if r == nil {
		r = c.standby.Load()
	}
	if r == nil || !model.SameAddr(r.addr.String(), c.address(c.Store.Snapshot())) { // an earlier VIP is held for a moment longer
		if holder := c.Members.Cluster().VIPHolder; c.Members.Answers(holder) {
			return holder
		}
		return ""
	}
	st := r.Status()
	if st.Phase.Holds() {
		return c.Node.ID
	}
	if n := c.nodeWith(st.Holder); n != nil {
		return n.ID
	}
	return ""
}

// Run records when this node becomes the holder, or makes an agent a candidate while
// there is no majority of masters, until ctx ends.
func (c *Candidate) Run(ctx context.Context) error {
	switch {
	case c.leads():
		c.record(ctx)
	case c.Node.Ingress && c.Node.Role == model.RoleAgent:
		c.Ready(ctx)
		c.standBy(ctx)
	}
	<-ctx.Done()
	return nil
}

// outdatedFor is how long a neighbour that speaks VRRP version 2 is reported after its last
// advert. Its interval is a second or more.
const outdatedFor = 10 * time.Second

// reportOutdated tells the doctor about another program that holds the VIP.
func (c *Candidate) reportOutdated() {
	why := ""
	if r := c.own.Load(); r != nil && time.Since(r.Status().OutdatedAt) < outdatedFor {
		why = fmt.Sprintf("%s announces %s, too, with the old version 2 of VRRP: visitors reach the one or the other", r.Status().Outdated, r.addr)
	}
	c.Report("virtual address", why, "stop keepalived (or what it is) on that machine, or set vrrp_version 3 and virtual_router_id 77 there")
}

// standBy makes an agent a candidate while there is no majority of masters: the others may
// have restarted and have no state (see Elect). A master that holds the VIP keeps it,
// since an agent's priority is lower.
func (c *Candidate) standBy(ctx context.Context) {
	var silent time.Time
	for ; ctx.Err() == nil; sleep.For(ctx, sleep.Next(standbyEvery)) {
		switch now := time.Now(); {
		case c.Members.HasMajority():
			silent = time.Time{}
		case silent.IsZero():
			silent = now
		case now.Sub(silent) >= standbyAfter:
			c.replaceMasters(ctx)
			silent = now.Add(standbyRetry) // if it failed
		}
	}
}

// replaceMasters takes part in the election until a majority of the masters answers.
func (c *Candidate) replaceMasters(ctx context.Context) {
	r, err := c.router(c.Members.Cluster().VIP, standbys)
	if err != nil {
		c.Log.Debug("this node cannot hold the VIP", "err", err)
		return
	}
	node := ctx
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lingering, stopLingering := context.WithCancel(node)
	defer stopLingering()
	ended := make(chan error, 1)
	go func() {
		err := c.run(ctx, r)
		last, cancel := context.WithTimeout(lingering, standbyLinger)
		defer cancel()
		ended <- errors.Join(err, r.Linger(last))
	}()
	c.standby.Store(r)
	defer c.standby.Store(nil)
	c.Log.Info("no majority of the masters answers: this node takes part in the election for the VIP", "vip", r.addr)
	for answered := time.Now(); ; {
		select {
		case err := <-ended:
			c.Log.Info("this node has left the election for the VIP", "vip", r.addr, "err", err)
			return
		case <-time.After(standbyEvery):
			if c.Members.HasMajority() {
				answered = time.Now()
				cancel() // hands over
			} else if ctx.Err() != nil && time.Since(answered) >= standbyAfter {
				stopLingering() // it is needed as a candidate again
			}
		}
	}
}
