package clusterip

import (
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"appliance/discovery"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched/runtime/network"
	"appliance/sched/runtime/runtimetest"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
)

func TestMain(m *testing.M) { os.Exit(runtimetest.Isolate(m)) }

// server accepts connections at addr and says its name.
func server(t *testing.T, name string) (port int) {
	t.Helper()
	l, err := net.Listen("tcp4", ":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			_, _ = io.WriteString(c, name)
			c.Close()
		}
	}()
	return l.Addr().(*net.TCPAddr).Port
}

func TestConnectionsFollowTheState(t *testing.T) {
	here := netip.MustParsePrefix("10.99.12.1/24")
	runtimetest.NewOutside(t, here, netip.MustParsePrefix("10.99.12.2/24"))
	c := commandtest.New()
	c.Node("ms1", here.Addr().String(), model.RoleAgent)
	c.Raise()
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Network: model.NetworkHost, Ports: []model.Port{{ContainerPort: 5432}}})
	c.Run("one", "/test/db", "ms1", server(t, "one"))

	t.Cleanup(func() { _ = network.RemoveClusterIPs() }) // Open keeps rules that it finds
	known, learn := context.WithCancel(t.Context())
	rules := &Rules{Node: "id-ms1", Addr: here.Addr().String(), DNS: "8600", Catalog: discovery.Watch(t.Context(), c.Store, nil),
		Known: func(context.Context) { <-known.Done() }, Report: func(part, why, fix string) {
			if why != "" {
				t.Errorf("%s: %s", part, why)
			}
		}}
	if err := rules.Open(); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- rules.Run(ctx) }()
	defer func() { stop(); learn(); <-ended }()

	at := net.JoinHostPort(state.Apps.Get(c.Store.Snapshot(), "/test/db").ClusterIP, "5432")
	reaches := func() string {
		conn, err := net.DialTimeout("tcp4", at, time.Second)
		if err != nil {
			return err.Error()
		}
		defer conn.Close()
		name, _ := io.ReadAll(conn)
		return string(name)
	}
	eventually := func(when, want string) {
		t.Helper()
		runtimetest.Eventually(t, when, func() bool { return reaches() == want })
	}
	eventually("there are rules from the start", "one")
	c.Run("two", "/test/db", "ms1", server(t, "two"))
	c.Stop("one")
	if got := reaches(); got != "one" {
		t.Errorf("before the state is known, the rules have changed: %s", got)
	}
	learn()
	eventually("the new instance gets the connections", "two")

	conn, err := nftables.New()
	if err != nil {
		t.Fatal(err)
	}
	conn.FlushRuleset() // as a firewall does when it starts
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
	eventually("the rules come back", "two")
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_V4)
	if err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(addrs, func(a netlink.Addr) bool { return a.IP.Equal(here.Addr().AsSlice()) })
	link, err := netlink.LinkByIndex(addrs[i].LinkIndex)
	if err != nil {
		t.Fatal(err)
	}
	for _, change := range []func(netlink.Link) error{netlink.LinkSetDown, netlink.LinkSetUp} {
		if err := change(link); err != nil {
			t.Fatal(err)
		}
	}
	eventually("the route comes back", "two")
	stop()
	if there, _, err := network.ClusterIPsApplied(); !there || err != nil {
		t.Errorf("the rules end with the process: %v", err)
	}
}
