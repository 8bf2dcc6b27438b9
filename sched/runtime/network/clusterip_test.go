package network

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"appliance/sched/runtime"
	"appliance/sched/runtime/runtimetest"
)

func inside(t testing.TB, path string, fn func() error) {
	t.Helper()
	if err := inNetns(path, fn); err != nil {
		t.Fatal(err)
	}
}

// serve answers with its name: a TCP connection at once and to every byte, a
// datagram too.
func serve(t testing.TB, name, addr string) func() error {
	return func() error {
		l, err := net.Listen("tcp4", addr)
		if err != nil {
			return err
		}
		u, err := net.ListenPacket("udp4", addr)
		if err != nil {
			return err
		}
		t.Cleanup(func() { l.Close(); u.Close() })
		go func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				go func() {
					defer c.Close()
					for b := make([]byte, 1); ; {
						if _, err := c.Write([]byte(name)); err != nil {
							return
						}
						if _, err := c.Read(b); err != nil {
							return
						}
					}
				}()
			}
		}()
		go func() {
			b := make([]byte, 1)
			for _, from, err := u.ReadFrom(b); err == nil; _, from, err = u.ReadFrom(b) {
				_, _ = u.WriteTo([]byte(name), from)
			}
		}()
		return nil
	}
}

const replyLimit = 5 * time.Second

// ask returns the next answer on a connection, which has one byte.
func ask(c net.Conn, write bool) (string, error) {
	_ = c.SetDeadline(time.Now().Add(replyLimit))
	if write {
		if _, err := c.Write([]byte("?")); err != nil {
			return "", err
		}
	}
	b := make([]byte, 1)
	_, err := io.ReadFull(c, b)
	return string(b), err
}

// world is a node with two containers, a and b, and a program outside of them, n;
// and a second node, c.
type world struct {
	t       testing.TB
	network *Network
	other   *runtimetest.Outside // the second node
	places  map[string]string    // namespaces of the containers
	cluster ClusterIPs
	db      ClusterPort
	at      map[string]netip.AddrPort // servers, as the node reaches them
}

func newWorld(t testing.TB) *world {
	here := netip.MustParsePrefix("10.99.11.1/24")
	other := runtimetest.NewOutside(t, here, netip.MustParsePrefix("10.99.11.2/24"))
	n := open(t, t.TempDir())
	w := &world{t: t, network: n, other: other, places: map[string]string{}, at: map[string]netip.AddrPort{"c": netip.MustParseAddrPort("10.99.11.2:31999"), "n": netip.MustParseAddrPort("10.99.11.1:31998")},
		cluster: ClusterIPs{Network: netip.MustParsePrefix("198.18.0.0/16"), Node: here.Addr(), Ports: map[ClusterPort]Instances{}},
		db:      ClusterPort{AddrPort: netip.MustParseAddrPort("198.18.7.7:5432")}}
	t.Cleanup(func() {
		if err := RemoveClusterIPs(); err != nil {
			t.Error(err)
		}
	})
	published := map[string][]runtime.PortMapping{"b": {{HostPort: 31996, ContainerPort: 5432}}}
	for _, id := range []string{"a", "b"} {
		att, err := n.Attach(id, published[id])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := n.Detach(id); err != nil {
				t.Error(err)
			}
		})
		w.places[id] = att.Netns
		w.at[id] = netip.AddrPortFrom(netip.MustParseAddr(att.IP), 5432)
		inside(t, att.Netns, serve(t, id, ":5432"))
	}
	if err := errors.Join(other.Do(serve(t, "c", ":31999")), serve(t, "n", w.at["n"].String())()); err != nil {
		t.Fatal(err)
	}
	return w
}

// lead opens the cluster IP's port to the named servers; those after "old" keep
// their connections.
func (w *world) lead(names ...string) {
	w.t.Helper()
	var i Instances
	to := &i.Open
	for _, n := range names {
		if n == "old" {
			to = &i.Old
			continue
		}
		*to = append(*to, w.at[n])
	}
	udp := w.db
	udp.UDP = true
	w.cluster.Ports[w.db], w.cluster.Ports[udp] = i, i
	if err := errors.Join(w.cluster.Apply(), w.cluster.EndFlows()); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) dial(from, network string) (c net.Conn, err error) {
	dial := func() error { c, err = net.DialTimeout(network, w.db.String(), replyLimit); return nil }
	if from == "" {
		_ = dial()
	} else {
		inside(w.t, w.places[from], dial)
	}
	if err == nil {
		w.t.Cleanup(func() { c.Close() })
	}
	return c, err
}

func TestClusterIPLeadsToInstances(t *testing.T) {
	w := newWorld(t)
	for _, network := range []string{"tcp4", "udp4"} {
		for _, from := range []string{"", "a", "b"} { // b reaches itself, too
			for _, to := range []string{"b", "c", "n"} {
				w.lead(to)
				c, err := w.dial(from, network)
				if err != nil {
					t.Errorf("%s from %q to %s: %v", network, from, to, err)
					continue
				}
				if got, err := ask(c, network == "udp4"); got != to {
					t.Errorf("%s from %q to %s: answer of %q, %v", network, from, to, got, err)
				}
			}
		}
	}
	w.lead("a", "b", "c")
	seen := map[string]bool{}
	for range 100 {
		c, err := w.dial("a", "tcp4")
		if err != nil {
			t.Fatal(err)
		}
		name, _ := ask(c, false)
		seen[name] = true
		c.Close()
	}
	if len(seen) != 3 {
		t.Errorf("a hundred connections went to %v", seen)
	}
}

// Rules that are updated again and again must be the same as new ones, also with more instances than fit into a usual message
// to the kernel.
func TestUpdatesOfClusterIPs(t *testing.T) {
	w := newWorld(t)
	present := func() string {
		t.Helper()
		conn, err := nftables.New()
		if err != nil {
			t.Fatal(err)
		}
		var out []string
		ports, instances := clusterSets(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: clusterIPTable})
		for _, set := range []*nftables.Set{ports, instances} {
			elements, err := conn.GetSetElements(set)
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range elements {
				text := fmt.Sprintf("%s %x %x", set.Name, e.Key, e.Val)
				if v := e.VerdictData; v != nil {
					rules, err := conn.GetRules(set.Table, &nftables.Chain{Name: v.Chain})
					text += fmt.Sprintf("%s with %d rules, %v", v.Chain, len(rules), err)
				}
				out = append(out, text)
			}
		}
		slices.Sort(out)
		return strings.Join(out, "\n")
	}
	random := rand.New(rand.NewPCG(1, 2))
	next := func(ports, most int) *ClusterIPs {
		c := w.cluster
		c.Ports = map[ClusterPort]Instances{}
		for i := range ports {
			var open []netip.AddrPort
			for range random.IntN(most + 1) {
				open = append(open, netip.AddrPortFrom(w.at["c"].Addr(), uint16(1+random.IntN(3))))
			}
			if random.IntN(4) > 0 {
				c.Ports[ClusterPort{AddrPort: netip.AddrPortFrom(w.db.Addr(), uint16(1+i/2)), UDP: i%2 == 0}] = Instances{Open: open}
			}
		}
		return &c
	}
	last := next(0, 0)
	if err := last.Apply(); err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		now := next(6, 3)
		if i == 10 {
			now = next(1000, 50)
		}
		if err := now.Update(last); err != nil {
			t.Fatal(err)
		}
		updated := present()
		if err := now.Apply(); err != nil {
			t.Fatal(err)
		}
		if applied := present(); updated != applied {
			t.Fatalf("after update %d the kernel has\n%.2000s\nwant\n%.2000s", i, updated, applied)
		}
		last = now
	}
}

func TestClusterIPWithoutInstancesRefuses(t *testing.T) {
	w := newWorld(t)
	w.lead()
	for _, from := range []string{"", "a"} {
		if _, err := w.dial(from, "tcp4"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("TCP from %q: %v, want a refusal", from, err)
		}
		c, err := w.dial(from, "udp4")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := ask(c, true); !errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, syscall.EPERM) { // EPERM: on the node itself
			t.Errorf("UDP from %q: %v, want a refusal", from, err)
		}
	}
}

func TestConnectionsToOldInstances(t *testing.T) {
	w := newWorld(t)
	for _, from := range []string{"", "a"} {
		for _, old := range []string{"b", "c"} {
			w.lead(old)
			tcp, err := w.dial(from, "tcp4")
			if err != nil {
				t.Fatal(err)
			}
			udp, err := w.dial(from, "udp4")
			if err != nil {
				t.Fatal(err)
			}
			for _, first := range []func() (string, error){func() (string, error) { return ask(tcp, false) }, func() (string, error) { return ask(udp, true) }} {
				if got, err := first(); got != old {
					t.Fatalf("%q, %v", got, err)
				}
			}
			w.lead("a", "old", old)
			if got, err := ask(tcp, true); got != old {
				t.Errorf("from %q: a connection to %s, which stops, got %q, %v", from, old, got, err)
			}
			if got, err := ask(udp, true); got != "a" {
				t.Errorf("from %q: a datagram after %s stops got %q, %v", from, old, got, err)
			}
			w.lead("a")
			if got, err := ask(tcp, true); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("from %q: a connection to %s, which is gone, got %q, %v, want a reset", from, old, got, err)
			}
		}
	}
}

func TestClusterNetworkInUse(t *testing.T) {
	w := newWorld(t)
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		t.Fatal(err)
	}
	taken := &netlink.Route{LinkIndex: lo.Attrs().Index, Dst: toIPNet(netip.MustParsePrefix("198.18.64.0/20"))}
	if err := netlink.RouteAdd(taken); err != nil {
		t.Fatal(err)
	}
	if err := w.cluster.Apply(); err == nil {
		t.Error("apps got a network that is in use")
	}
	if err := netlink.RouteDel(taken); err != nil {
		t.Fatal(err)
	}
	if err := w.cluster.Apply(); err != nil {
		t.Error(err)
	}
}

// Without rules a route would lead nowhere, and stay when the machine leaves.
func TestRefusedClusterIPsMakeNoRoute(t *testing.T) {
	w := newWorld(t)
	w.cluster.Ports[ClusterPort{AddrPort: netip.MustParseAddrPort("[::1]:80")}] = Instances{Open: []netip.AddrPort{w.at["a"]}}
	if err := w.cluster.Apply(); err == nil {
		t.Fatal("the kernel takes an address of another family")
	}
	if rules, route, err := ClusterIPsApplied(); rules || route || err != nil {
		t.Errorf("there are rules %t, a route %t, %v", rules, route, err)
	}
}

// Every machine of the same network can route packets for any address to the node.
func TestNeighboursReachPublishedPortsOnly(t *testing.T) {
	w := newWorld(t)
	w.lead("b")
	node := w.cluster.Node.AsSlice()
	for _, to := range []netip.Prefix{w.cluster.Network, netip.PrefixFrom(w.at["b"].Addr(), 24).Masked()} {
		route := &netlink.Route{Dst: toIPNet(to), Gw: node}
		if err := w.other.Do(func() error { return netlink.RouteAdd(route) }); err != nil {
			t.Fatal(err)
		}
	}
	for addr, open := range map[string]bool{"10.99.11.1:31996": true, w.at["a"].String(): false, w.at["b"].String(): false, w.db.String(): false} {
		c, err := w.other.Dial("tcp4", addr)
		if err == nil {
			c.Close()
		}
		if (err == nil) != open {
			t.Errorf("%s: %v", addr, err)
		}
	}
}

// A machine that has left its cluster may have another use for the network.
func TestClusterIPsLeaveNothing(t *testing.T) {
	w := newWorld(t)
	w.lead("a")
	for range 2 { // it can be repeated
		if err := RemoveClusterIPs(); err != nil {
			t.Fatal(err)
		}
	}
	if rules, route, err := ClusterIPsApplied(); rules || route || err != nil {
		t.Errorf("left: rules %t, route %t, %v", rules, route, err)
	}
}

// A cluster of one machine may have the address 127.0.0.1.
func TestClusterIPOnLoopback(t *testing.T) {
	w := newWorld(t)
	w.cluster.Node, w.at["l"] = netip.MustParseAddr("127.0.0.1"), netip.MustParseAddrPort("127.0.0.1:31997")
	if err := serve(t, "l", w.at["l"].String())(); err != nil {
		t.Fatal(err)
	}
	for _, to := range []string{"b", "l"} {
		w.lead(to)
		for _, from := range []string{"", "a"} {
			for _, network := range []string{"tcp4", "udp4"} {
				c, err := w.dial(from, network)
				if err != nil {
					t.Errorf("%s from %q to %s: %v", network, from, to, err)
				} else if got, err := ask(c, network == "udp4"); got != to {
					t.Errorf("%s from %q to %s: answer of %q, %v", network, from, to, got, err)
				}
			}
		}
	}
}

// BenchmarkConnect opens connections from one container to another by a published
// port, as with Docker's bridge, and by a cluster IP. Only the first packet of a
// connection differs.
func BenchmarkConnect(b *testing.B) {
	w := newWorld(b)
	w.lead("b")
	for _, way := range []struct{ name, addr string }{{"published port", "10.99.11.1:31996"}, {"cluster IP", w.db.String()}} {
		b.Run(way.name, func(b *testing.B) {
			inside(b, w.places["a"], func() error {
				for b.Loop() {
					c, err := net.DialTimeout("tcp4", way.addr, replyLimit)
					if err != nil {
						return err
					}
					_ = c.(*net.TCPConn).SetLinger(0) // a reset leaves nothing behind
					c.Close()
				}
				return nil
			})
		})
	}
}
