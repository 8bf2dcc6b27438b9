package virtualip

import (
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/lb"
	"appliance/lb/vip"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
)

func TestAddressOutsideTheNetworksNeedsACloud(t *testing.T) {
	networks := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24"), netip.MustParsePrefix("2001:db8::/64")}
	for _, c := range []struct {
		addr  string
		cloud bool
		want  string
	}{{"10.0.0.9", false, "10.0.0.9/24"}, {"10.0.0.9", true, "10.0.0.9/24"}, {"2001:db8::9", false, "2001:db8::9/64"}, {"192.0.2.7", false, ""}, {"192.0.2.7", true, "192.0.2.7/32"}} {
		got, ok := placeOf(netip.MustParseAddr(c.addr), networks, c.cloud)
		if ok != (c.want != "") || ok && got.String() != c.want {
			t.Errorf("%+v: %v, %v", c, got, ok)
		}
	}
}

// Adverts for an address of IPv6 come from a link-local one, which the state does not have.
// The holder that it has may be an earlier one.
func TestSenderOfIPv6AdvertsIsAsked(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip6, "")
	n.cluster.Must(&command.SetVIPHolder{Node: "other", At: commandtest.Start})
	gone := func() bool {
		gone, known := n.own.Load().Gone(t.Context(), netip.MustParseAddr("fe80::2"))
		return gone && known
	}
	for network, who := range map[string]string{"tcp6": "the sender", "tcp4": "the node in the state"} {
		port, err := net.Listen(network, ":80")
		if err != nil {
			t.Fatal(err)
		}
		if gone() {
			t.Errorf("the holder is gone although %s lives", who)
		}
		port.Close()
	}
	if !gone() {
		t.Error("a holder without open ports is not gone")
	}
}

// Connections from it would break when it moves.
func TestIPv6AddressIsNoSource(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip6, "").start()
	n.until("it holds the address", func() bool { return n.Holds(0) })
	c, err := net.Dial("udp6", "[fd77::101]:53") // more like the VIP than like the node's own
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if from := c.LocalAddr().(*net.UDPAddr).IP.String(); from != "fd77::1" {
		t.Errorf("it sends from %s", from)
	}
}

// Visitors accept replies only from the address that they write to.
func TestDatagramsToIPv6Address(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip6, "").start()
	n.until("it holds the address", func() bool { return n.Holds(0) })
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	app, err := net.ListenPacket("udp", ownAddr+":0")
	must(err)
	defer app.Close()
	table, err := lb.NewTable(nil, []lb.Service{{Name: "app", Backends: []lb.Backend{{ID: "a", Addr: app.LocalAddr().String()}}}})
	must(err)
	proxy := lb.New(lb.Config{Log: n.Log})
	proxy.Swap(table)
	port, err := new(lb.Sockets).ListenUDP(":53")
	must(err)
	var parts sync.WaitGroup
	t.Cleanup(parts.Wait)
	parts.Go(func() { _ = (&lb.UDPServer{Proxy: proxy, Conn: port, Service: "app"}).Run(t.Context()) })
	parts.Go(func() {
		b := make([]byte, 1)
		for _, from, err := app.ReadFrom(b); err == nil; _, from, err = app.ReadFrom(b) {
			_, _ = app.WriteTo(b, from)
		}
	})
	visitor, err := net.DialUDP("udp6", &net.UDPAddr{IP: net.ParseIP("fd77::1")}, &net.UDPAddr{IP: net.ParseIP(vip6), Port: 53})
	must(err)
	defer visitor.Close()
	n.until("a reply", func() bool {
		_, _ = visitor.Write([]byte("x"))
		_ = visitor.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		_, err := visitor.Read(make([]byte, 1))
		return err == nil
	})
}

// says reports whether the doctor is told that about a part; with "", that it works.
func (n *node) says(part, text string) func() bool {
	return func() bool {
		why, ok := n.broken.Load(part)
		return ok && strings.Contains(why.(string), text) && (text != "" || why == "")
	}
}

// A master that did not start could not be given a better address.
func TestAddressThatDoesNotFitStopsNoMaster(t *testing.T) {
	for address, why := range map[string]string{"203.0.113.7": "is in no network", ownAddr: "as its own", "fd77::1": "as its own"} {
		t.Run(address, func(t *testing.T) {
			n := newNode(t, model.RoleMaster, address, "").start()
			n.until("the doctor is told", n.says("election for the virtual address", why))
			if err := Check(n.Node, address); err == nil || why == "as its own" && !vip.Permanent("eth0", netip.MustParseAddr(address)) {
				t.Error("it is accepted, or was taken from the machine:", err)
			}
			n.cluster.Must(&command.SetVIP{VIP: vip4, At: commandtest.Start})
			n.until("it holds the next", func() bool { return n.Holds(0) && n.says("election for the virtual address", "")() })
			if err := Check(n.Node, vip4); err != nil {
				t.Error("the address that it holds:", err)
			}
			n.cluster.Must(&command.SetVIP{VIP: vip6, At: commandtest.Start})
			if holder := n.Holder(); holder != "" {
				t.Errorf("%s holds an address that has just been set", holder)
			}
			n.until("it holds that", func() bool { return n.Held() == vip6 })
			if err := Check(n.Node, vip6); err != nil {
				t.Error("the address that it holds:", err)
			}
		})
	}
}

// As behind a firewall that drops adverts.
func TestHolderThatIsNotHeardIsReported(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip4, "").start()
	recorded := func() bool { return n.Members.Cluster().VIPHolder == "own" }
	for range rivalAfter {
		if n.Rivaled() {
			t.Fatal("too early")
		}
		n.until("it is recorded", recorded)
		n.cluster.Must(&command.SetVIPHolder{Node: "other", At: commandtest.Start})
	}
	n.until("the doctor is told", n.says("VRRP", "none of its adverts"))
	if time.Sleep(2 * settledAfter); recorded() || !n.Rivaled() {
		t.Error("both go on writing to the log")
	}
	n.cluster.Must(&command.SetVIP{At: commandtest.Start})
	n.until("that ends", n.says("VRRP", ""))
}
