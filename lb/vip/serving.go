package vip

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"appliance/raft/sleep"

	"github.com/vishvananda/netlink"
)

const (
	// servingEvery is how often a node reports that it serves connections to the
	// addresses.
	servingEvery = time.Second
	// servingFor is how long such a report counts: an overloaded node may be late.
	servingFor = 5 * time.Second
	// maxServing limits the nodes whose reports count: anybody on the link can send some, and
	// the kernel refuses a rule with more than 128 expressions.
	maxServing = 16
	// hiddenLife is the lifetime of a hidden address, in the kernel. It is refreshed with
	// each report.
	hiddenLife = 10 * time.Second
	// inheritFor is how long a process leaves the packet filter of its predecessor alone: with the
	// first report it would know only one of the nodes there.
	inheritFor = 3 * servingEvery
	// silentFor is how long a holder that asks to be replaced resets no connection: until the
	// packet filters list whoever has taken over.
	silentFor = 4 * time.Second
	// silentWait limits how long it waits for its own packet filter before it asks.
	silentWait = time.Second
	// lateVisitors is the default of Instance.Late: how long a node that has lost the addresses accepts connections of
	// visitors who do not know it yet.
	lateVisitors = 2 * time.Second
)

// serving lets connections stay where they were accepted when the addresses move. That
// node hides the addresses: it keeps them on its loopback interface and answers no ARP
// request for them. Packets of its visitors arrive at the new holder, which forwards what
// belongs to none of its own connections. Responses take the direct way.
//
// It belongs to the goroutine of Run, and after that to the one of Linger.
type serving struct {
	*Instance
	link    netlink.Link
	source  netip.Addr               // of this node at the link
	peers   map[netip.Addr]time.Time // other nodes that serve connections, and until when their reports count
	hidden  time.Time                // when this node has hidden the addresses; zero: it has not
	quiet   map[string]string        // the settings that quieten has changed, with their old values
	holds   bool
	filter  filter        // the last one that was wanted
	silent  time.Time     // until when it must be silent
	filters chan filter   // for filterRun; the last one counts
	forgets chan struct{} // for forgetRun
	reached atomic.Bool   // segments of visitors arrive here: it holds or hides the addresses
	warned  atomic.Bool
	// inherited is until when the packet filter of a previous process may be in force, which
	// this one does not know; zero: it is not.
	inherited time.Time
	replaced  bool // another process of this machine continues
}

func newServing(i *Instance, link netlink.Link, source netip.Addr) *serving {
	return &serving{Instance: i, link: link, source: source, peers: map[netip.Addr]time.Time{}, filters: make(chan filter, 1), forgets: make(chan struct{}, 1)}
}

// report tells the other nodes that this one serves connections.
func (s *serving) report(sock *socket) {
	_ = sock.send(Advert{VRID: s.VRID, Interval: s.Interval, Addrs: s.addrs(), Serving: true}) // repeated
}

// heard records the report of another node.
func (s *serving) heard(from netip.Addr, now time.Time) {
	if _, known := s.peers[from]; !known && len(s.peers) >= maxServing {
		return
	}
	s.peers[from] = now.Add(servingFor)
	s.update(now)
}

// update has the packet filter changed if the reports call for it. That takes time. So the
// filter does not depend on who holds the addresses: a backup has what it needs when it
// takes over from a living holder.
func (s *serving) update(now time.Time) {
	s.lingers.Store(!s.hidden.IsZero())
	s.reached.Store(s.holds || !s.hidden.IsZero())
	maps.DeleteFunc(s.peers, func(_ netip.Addr, until time.Time) bool { return now.After(until) })
	want := filter{slices.SortedFunc(maps.Keys(s.peers), netip.Addr.Compare), now.Before(s.silent), s.filter.applied}
	if now.Before(s.inherited) || s.inherited.IsZero() && slices.Equal(want.nodes, s.filter.nodes) && want.silent == s.filter.silent {
		return
	}
	s.filter, s.inherited = want, time.Time{}
	select {
	case <-s.filters:
	default:
	}
	s.filters <- want
}

// silence has this node reset no connections for a while, and calls done, maybe several times, when that is so.
// Two backups may take over at the same time, and an announcement of this node may cross that of its successor. Then
// segments of a connection to one node arrive at another that does not forward to it yet, but only to this one.
// Dropped here, they are sent again.
func (s *serving) silence(now time.Time, done func()) {
	s.silent, s.filter.applied = now.Add(silentFor), done
	s.inherited = now // replaces any filter, also before all nodes have reported: no harm comes from that while it is silent
	s.update(now)
}

// filterRun changes the packet filter until ctx ends. A change that fails is repeated, unless none has ever succeeded.
func (s *serving) filterRun(ctx context.Context) {
	var f filter
	var again <-chan time.Time
	for works := false; ctx.Err() == nil; {
		select {
		case f = <-s.filters:
		case <-again:
		case <-ctx.Done():
			continue
		}
		err := f.apply(s.link, s.Addresses)
		s.warn(err)
		if works, again = works || err == nil, nil; works && err != nil {
			again = time.After(servingEvery)
		}
	}
	select {
	case f := <-s.filters:
		s.warn(f.apply(s.link, s.Addresses))
	default:
	}
}

// warn logs the first error only: a kernel without the means is asked again and again.
func (s *serving) warn(err error) {
	if err != nil && !s.warned.Swap(true) {
		s.Log.Warn("vip: connections end when the address moves", "vip", s.Name, "err", err)
	}
}

// take is called when this node has got the addresses. The previous holder continues to
// serve its connections if it is alive.
func (s *serving) take(previous netip.Addr, alive bool) {
	if !alive {
		delete(s.peers, previous)
	}
	s.holds = true
	s.unhide()
}

// leave hides the addresses before this node loses them.
func (s *serving) leave() {
	s.holds, s.hidden = false, time.Now()
	if err := s.hide(); err != nil { // others would find the addresses here
		s.warn(err)
		s.unhide()
	}
	s.update(s.hidden)
}

// resume continues to hide the addresses if another process of this machine did so, because
// it still has connections.
func (s *serving) resume() {
	open, err := s.connections()
	s.warn(err)
	if open {
		s.leave()
	}
}

// hide puts the addresses on the loopback interface, or refreshes them there.
func (s *serving) hide() error {
	lo, err := loopback()
	if err == nil {
		err = s.quieten()
	}
	for _, p := range s.Addresses {
		if err == nil {
			err = putAddress(lo, single(p), hiddenLife)
		}
	}
	return err
}

// unhide removes the addresses from the loopback interface.
func (s *serving) unhide() {
	s.warn(s.clearLoopback())
	for file, old := range s.quiet {
		s.warn(os.WriteFile(file, []byte(old), 0))
	}
	s.quiet, s.hidden = nil, time.Time{}
	s.update(time.Now())
	s.forgetSoon()
}

// quieten has the kernel answer ARP requests at the link for addresses of the link only, and
// name only these in its own requests (ip-sysctl.rst). It changes nothing if that is so.
func (s *serving) quieten() error {
	if s.quiet != nil || s.source.Is6() { // for IPv6 that is always so
		return nil
	}
	s.quiet = map[string]string{}
	for name, want := range map[string]string{"arp_ignore": "1", "arp_announce": "2"} {
		file := filepath.Join("/proc/sys/net/ipv4/conf", s.Interface, name)
		old, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		if strings.TrimSpace(string(old)) >= want { // each has one digit
			continue
		}
		if err := os.WriteFile(file, []byte(want), 0); err != nil {
			return err
		}
		s.quiet[file] = string(old)
	}
	return nil
}

// clearLoopback removes the addresses from the loopback interface, if they are there, and the routes that earlier versions
// have left with them.
func (i *Instance) clearLoopback() error {
	lo, err := loopback()
	if err != nil {
		return err
	}
	for _, p := range i.Addresses {
		if err := cmp.Or(dropAddress(lo, single(p)), dropRoute(lo, single(p))); err != nil {
			return err
		}
	}
	return nil
}

// continues reports whether this node must report that it serves connections. If not, it
// stops hiding the addresses. It must be called every servingEvery.
func (s *serving) continues(now time.Time) bool {
	s.update(now)
	if s.holds {
		return true
	}
	if s.hidden.IsZero() {
		return false
	}
	open, err := s.connections()
	s.warn(err)
	if open || now.Sub(s.hidden) < cmp.Or(s.Late, lateVisitors) {
		s.warn(s.hide())
		s.forgetSoon()
		return true
	}
	s.unhide()
	return false
}

// Abandon undoes what Run has changed on this machine, at once. It takes the place of Linger if nobody
// holds the addresses any more.
func (i *Instance) Abandon() {
	if s := i.served; s != nil {
		s.unhide()                              // first: without the filter it would reset the connections of other nodes
		_ = filter{}.apply(s.link, s.Addresses) // without nftables there is none
	}
}

// Linger lets connections continue that this node accepted as holder, after Run has
// returned because another node has taken over. It returns when they have ended, or soon
// after the end of ctx, with which the servers must end. Then it removes the packet filter and the
// hidden addresses, unless another process continues.
func (i *Instance) Linger(ctx context.Context) error {
	s := i.served
	if s == nil {
		return nil
	}
	if !s.replaced {
		defer i.Abandon()
	}
	if s.hidden.IsZero() {
		return nil
	}
	sock, err := openSocket(&net.Interface{Index: s.link.Attrs().Index, Name: i.Interface}, s.source)
	if err != nil {
		return err
	}
	defer sock.close()
	sock.peers = i.Peers
	// No more reports are read, so the packet filter stays as it is. But there must be one: without, the
	// kernel resets the connections of other nodes whose segments the holder sends to all.
	last := s.filter
	if holder := i.Status().Holder; !s.replaced && len(last.nodes) == 0 && holder.IsValid() {
		last.nodes = []netip.Addr{holder}
		s.warn(last.apply(s.link, s.Addresses))
	}
	var forgets sync.WaitGroup
	defer forgets.Wait()
	lasting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	forgets.Go(func() { s.forgetRun(lasting) })
	for ctx.Err() == nil && s.continues(time.Now()) {
		s.report(sock)
		if last.silent && !s.replaced && time.Now().After(s.silent) {
			last.silent = false
			s.warn(last.apply(s.link, s.Addresses))
		}
		sleep.For(ctx, servingEvery)
	}
	// The kernel still has to send what the servers have written. Visitors reach it while the last report counts.
	for began := time.Now(); time.Since(began) < servingFor-servingEvery; time.Sleep(servingEvery / 50) {
		list, err := s.sockets()
		if list = slices.DeleteFunc(list, ended); err != nil || len(list) == 0 {
			s.unhide()
			return err
		}
		if time.Since(began) > servingEvery && !slices.ContainsFunc(list, func(c *netlink.Socket) bool { return c.INode == 0 }) {
			break // they are of other programs
		}
	}
	return nil
}
