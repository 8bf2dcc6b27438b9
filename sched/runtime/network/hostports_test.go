package network

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"pgregory.net/rapid"

	"appliance/sched/runtime/runtimetest"
)

// listenAll listens on a port of this machine by TCP and UDP.
func listenAll(t *testing.T) (port uint16) {
	t.Helper()
	l, err := net.Listen("tcp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	port = uint16(l.Addr().(*net.TCPAddr).Port)
	u, err := net.ListenUDP("udp", &net.UDPAddr{Port: int(port)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { u.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				b := make([]byte, 16)
				for n, err := c.Read(b); err == nil; n, err = c.Read(b) {
					_, _ = c.Write(b[:n])
				}
			}()
		}
	}()
	go func() {
		b := make([]byte, 16)
		for n, from, err := u.ReadFromUDP(b); err == nil; n, from, err = u.ReadFromUDP(b) {
			_, _ = u.WriteToUDP(b[:n], from)
		}
	}()
	return port
}

func echoes(c net.Conn) error {
	_ = c.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err := c.Write([]byte("x")); err != nil {
		return err
	}
	_, err := c.Read(make([]byte, 16))
	return err
}

func TestHostPortsAreOpenOnlyToAllowedNetworks(t *testing.T) {
	here := netip.MustParsePrefix("10.99.8.1/24")
	node := runtimetest.NewOutside(t, here, netip.MustParsePrefix("10.99.8.2/24"))
	stranger := runtimetest.NewOutside(t, netip.MustParsePrefix("10.99.9.1/24"), netip.MustParsePrefix("10.99.9.2/24"))
	// In this namespace. The kernel would refuse only six datagrams of an address, and then one a second.
	if err := os.WriteFile("/proc/sys/net/ipv4/icmp_ratemask", []byte("0"), 0); err != nil {
		t.Fatal(err)
	}
	port, other := listenAll(t), listenAll(t)
	at := func(p uint16) string { return netip.AddrPortFrom(here.Addr(), p).String() }
	try := func(o *runtimetest.Outside, network string, p uint16) error {
		addr := at(p)
		if o == stranger {
			addr = netip.AddrPortFrom(netip.MustParseAddr("10.99.9.1"), p).String()
		}
		c, err := o.Dial(network, addr)
		if err != nil {
			return err
		}
		defer c.Close()
		return echoes(c)
	}
	own, err := net.Dial("tcp4", at(port))
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close()

	closed := HostPorts{Ports: []PortRange{{31000, 32000}, {port, port}, {port, port}}, From: []netip.Prefix{netip.MustParsePrefix("10.99.8.2/32")}}
	for range 2 { // the second time like an agent that has restarted
		if err := closed.Filter(); err != nil {
			t.Fatal(err)
		}
		for _, network := range []string{"tcp4", "udp4"} {
			if err := try(node, network, port); err != nil {
				t.Errorf("%s from a node: %v", network, err)
			}
			if err := try(stranger, network, port); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("%s from a stranger: %v, want a refusal", network, err)
			}
			if err := try(stranger, network, other); err != nil {
				t.Errorf("%s to a port that belongs to no container: %v", network, err)
			}
		}
		if err := echoes(own); err != nil {
			t.Errorf("a connection of the node itself was cut: %v", err)
		}
	}
	open := closed
	open.From = append(open.From, netip.MustParsePrefix("10.99.9.0/24"))
	if err := open.Filter(); err != nil {
		t.Fatal(err)
	}
	if err := try(stranger, "tcp4", port); err != nil {
		t.Errorf("from an allowed network: %v", err)
	}
	late, err := stranger.Dial("tcp4", netip.AddrPortFrom(netip.MustParseAddr("10.99.9.1"), port).String())
	if err != nil {
		t.Fatal(err)
	}
	defer late.Close()
	if err := errors.Join(closed.Filter(), echoes(late)); err != nil {
		t.Errorf("closing the ports cut a connection: %v", err)
	}
	for range 2 {
		if err := RemoveHostPortFilter(); err != nil {
			t.Fatal(err)
		}
	}
	if there, err := HostPortsFiltered(); there || err != nil {
		t.Errorf("after removal: %v, %v", there, err)
	}
	if err := try(stranger, "tcp4", port); err != nil {
		t.Errorf("after removal: %v", err)
	}
}

// A container in the node's network opens ports at any time, and declares none.
func TestUndeclaredPortsOfContainersAreClosed(t *testing.T) {
	outside := map[string]*runtimetest.Outside{}
	here := map[string]string{"4": "10.99.10.1", "6": "fd99:10::1"}
	outside["4"] = runtimetest.NewOutside(t, netip.MustParsePrefix("10.99.10.1/24"), netip.MustParsePrefix("10.99.10.2/24"))
	outside["6"] = runtimetest.NewOutside(t, netip.MustParsePrefix("fd99:10::1/64"), netip.MustParsePrefix("fd99:10::2/64"))
	const node = runtimetest.CgroupPrefix + "sockets"
	groups, err := ContainerCgroups(node)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := ContainerCgroups(node); !slices.Equal(groups, again) || err != nil {
		t.Errorf("%v became %v, %v", groups, again, err)
	}
	if err := (HostPorts{Groups: groups}).Filter(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = RemoveHostPortFilter() })
	ports := map[string]uint16{"": listenAll(t)}
	for _, parent := range []string{ContainerCgroup(node), DockerSlice} {
		inCgroup(t, filepath.Join(parent, "container"), func() { ports[parent] = listenAll(t) })
	}
	for parent, port := range ports {
		for version, addr := range here {
			for _, transport := range []string{"tcp", "udp"} {
				at := netip.AddrPortFrom(netip.MustParseAddr(addr), port).String()
				c, err := outside[version].Dial(transport+version, at)
				if err == nil {
					err = errors.Join(echoes(c), c.Close())
				}
				if closed := errors.Is(err, syscall.ECONNREFUSED); closed != (parent != "") || !closed && err != nil {
					t.Errorf("%s%s to a socket of cgroup %q: %v", transport, version, parent, err)
				}
				if c, err = net.Dial(transport+version, at); err == nil {
					err = errors.Join(echoes(c), c.Close())
				}
				if err != nil {
					t.Errorf("%s%s from the node itself to a socket of cgroup %q: %v", transport, version, parent, err)
				}
			}
		}
	}
}

// inCgroup runs fn with this process in a cgroup. Sockets that fn creates keep it.
func inCgroup(t *testing.T, path string, fn func()) {
	t.Helper()
	root, err := cgroupRoot()
	if err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		t.Fatal(err)
	}
	_, own, _ := strings.Cut("\n"+string(b), "\n0::")
	own, _, _ = strings.Cut(own, "\n")
	move := func(path string) {
		if err := os.WriteFile(filepath.Join(root, path, "cgroup.procs"), []byte("0"), 0); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.MkdirAll(filepath.Join(root, path), 0o755); err != nil {
		t.Fatal(err)
	}
	move(path)
	fn()
	move(own)
	if err := os.Remove(filepath.Join(root, path)); err != nil {
		t.Error(err)
	}
}

// The kernel refuses overlapping intervals, and many nodes need several
// messages.
func TestFilterWithManyNetworks(t *testing.T) {
	runtimetest.NeedsRoot(t)
	h := HostPorts{Ports: []PortRange{{0, 65535}}}
	for s := range strings.FieldsSeq("0.0.0.0/0 10.0.0.0/8 10.1.0.0/16 255.255.255.255/32 ::/0 fd00::/8") {
		h.From = append(h.From, netip.MustParsePrefix(s))
	}
	many := HostPorts{}
	for i := range 20_000 {
		many.From = append(many.From, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 9, byte(i / 100), byte(i % 100 * 2)}), 32))
	}
	for _, h := range []HostPorts{h, many, {}} {
		if err := h.Filter(); err != nil {
			t.Errorf("%d networks: %v", len(h.From), err)
		}
	}
	if err := RemoveHostPortFilter(); err != nil {
		t.Error(err)
	}
}

func TestElementsCoverTheirIntervals(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var ranges []PortRange
		want := [65536]bool{}
		for range rapid.IntRange(0, 5).Draw(t, "ranges") {
			first := rapid.Uint16().Draw(t, "first")
			last := rapid.Uint16Range(first, 65535).Draw(t, "last")
			ranges = append(ranges, PortRange{first, last})
			for p := int(first); p <= int(last); p++ {
				want[p] = true
			}
		}
		inside, at := false, 0
		for _, e := range portElements(ranges) {
			edge := int(e.Key[0])<<8 | int(e.Key[1])
			if inside != e.IntervalEnd || edge <= at && at > 0 {
				t.Fatalf("elements of %v are out of order", ranges)
			}
			for ; at < edge; at++ {
				if want[at] != inside {
					t.Fatalf("%v: port %d is wrong", ranges, at)
				}
			}
			inside = !e.IntervalEnd
		}
		for ; at < len(want); at++ {
			if want[at] != inside {
				t.Fatalf("%v: port %d is wrong", ranges, at)
			}
		}
	})
}
