package vip

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"appliance/raft/needs"
)

// bye makes echo close the connection first, so that its kernel remembers it.
const bye = "bye\n"

// echo returns what visitors send. It takes no new ones soon after the end of ctx, as a proxy that stops.
func echo(ctx context.Context) {
	l, err := net.Listen("tcp", ":80")
	if err != nil {
		panic(err)
	}
	context.AfterFunc(ctx, func() { time.Sleep(lateVisitors); l.Close() })
	for {
		c, err := l.Accept()
		if ctx.Err() != nil && err != nil {
			return
		} else if err != nil {
			panic(err)
		}
		go func() {
			defer c.Close()
			in := bufio.NewReader(c)
			if first, _ := in.Peek(1); string(first) == bye[:1] {
				in.ReadString('\n')
				return
			}
			io.Copy(c, in)
		}()
	}
}

// gone reports whether no process of a host listens for visitors.
func gone(_ context.Context, holder netip.Addr) (gone, known bool) {
	c, err := net.DialTimeout("tcp", netip.AddrPortFrom(holder, 80).String(), 40*time.Millisecond)
	if err == nil {
		c.Close()
	}
	return err != nil, true
}

// runVisits opens connections to an address, and prints for each how it ended.
func runVisits() {
	addr := net.JoinHostPort(os.Getenv("VIP_TEST_CONFIG"), "80")
	var mu sync.Mutex
	for i := range 8 {
		go func() {
			for {
				length := time.Duration(rand.IntN(2000)) * time.Millisecond
				if i == 0 {
					length = 6 * time.Second // over several moves
				}
				err := visit(addr, length)
				mu.Lock()
				fmt.Println("visit:", err)
				mu.Unlock()
			}
		}()
	}
	select {}
}

// visit exchanges data by one connection, with pauses.
func visit(addr string, length time.Duration) error {
	began := time.Now()
	c, err := net.DialTimeout("tcp", addr, 5*time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	sent, got := []byte(strings.Repeat("x", 20000)), make([]byte, 20000)
	for time.Since(began) < length {
		c.SetDeadline(time.Now().Add(5 * time.Second))
		if _, err = c.Write(sent); err == nil {
			_, err = io.ReadFull(c, got)
		}
		if err != nil {
			return fmt.Errorf("after %v: %w", time.Since(began), err)
		}
		time.Sleep(time.Duration(rand.IntN(50)) * time.Millisecond)
	}
	return nil
}

// visits counts the connections of a host to an address.
type visits struct {
	ended atomic.Int32
	mu    sync.Mutex
	cut   []string
}

func (h *host) visits(vip string) *visits {
	cmd := h.self("visit", netip.MustParsePrefix(vip).Addr().String())
	out, err := cmd.StdoutPipe()
	if err != nil {
		h.l.t.Fatal(err)
	}
	h.start(cmd)
	v := &visits{}
	go func() {
		for s := bufio.NewScanner(out); s.Scan(); v.ended.Add(1) {
			if s.Text() != "visit: <nil>" {
				v.mu.Lock()
				v.cut = append(v.cut, s.Text())
				v.mu.Unlock()
			}
		}
	}()
	return v
}

// more waits for some more visits, and until the nodes have changed their packet filters:
// an overloaded kernel needs long for that.
func (v *visits) more(t *testing.T) {
	t.Helper()
	time.Sleep(2 * servingEvery)
	begin := v.ended.Load()
	wait(t, "visits", 20*time.Second, func() bool { return v.ended.Load() >= begin+5 })
}

// noneCut fails the test if a visit has ended with an error.
func noneCut(t *testing.T, all ...*visits) {
	t.Helper()
	for _, v := range all {
		v.mu.Lock()
		if len(v.cut) > 0 {
			t.Errorf("%d of %d connections: %v", len(v.cut), v.ended.Load(), v.cut)
		}
		v.mu.Unlock()
	}
}

// A planned move of the addresses cuts no connection, however long it lasts: neither if
// the holder's proxy does not serve, nor if its process stops.
func TestMovesCutNoConnection(t *testing.T) {
	for _, vip := range []string{vip4, vip6} {
		t.Run(vip, func(t *testing.T) {
			l := newLink(t, "a", "b", "client")
			a, b := l.hosts["a"], l.hosts["b"]
			a.lead(vip)
			b.node(wireConfig{Priority: 100, Addr: vip, NoPreempt: true})
			time.Sleep(servingEvery)
			v := l.hosts["client"].visits(vip)
			v.more(t)
			for range 2 {
				a.signal(syscall.SIGUSR1) // its proxy does not serve
				wait(t, "a move", 5*time.Second, func() bool { return b.holds(vip) && !a.holds(vip) })
				v.more(t)
				a.signal(syscall.SIGUSR1)
				b.signal(syscall.SIGTERM)
				wait(t, "the move back", 5*time.Second, func() bool { return a.holds(vip) && !b.holds(vip) })
				v.more(t)
				if err := b.cmd.Wait(); err != nil {
					t.Error(err)
				}
				b.node(wireConfig{Priority: 100, Addr: vip, NoPreempt: true})
				time.Sleep(servingEvery)
			}
			noneCut(t, v)
		})
	}
}

// Anybody on the link can send reports. The table of those who do stays small.
func TestReportsAreLimited(t *testing.T) {
	s := newServing(&Instance{Addresses: []netip.Prefix{netip.MustParsePrefix(vip4)}}, nil, netip.Addr{})
	now, from := time.Now(), netip.MustParseAddr("10.77.0.2")
	for range 1000 {
		s.heard(from, now)
		from = from.Next()
	}
	if n := len((<-s.filters).nodes); n != maxServing {
		t.Errorf("the packet filter has %d nodes", n)
	}
	now = now.Add(2 * servingFor)
	s.continues(now)
	<-s.filters
	s.heard(from, now)
	if f := <-s.filters; !slices.Equal(f.nodes, []netip.Addr{from}) {
		t.Errorf("after that it has %v", f)
	}
}

// A process that continues for another one does not know which packet filter that has left.
// It keeps it while the other nodes may not have reported yet, and no longer: segments would
// be sent to nodes that have died, and their visitors would wait for an answer.
func TestFilterOfThePreviousProcessIsReplaced(t *testing.T) {
	l := newLink(t, "a", "b")
	a, b := l.hosts["a"], l.hosts["b"]
	a.node(wireConfig{Priority: 200, Addr: vip4})
	wait(t, "first election", 5*time.Second, func() bool { return a.holds(vip4) })
	b.node(wireConfig{Priority: 100, Addr: vip4})
	wait(t, "a packet filter", 20*time.Second, b.filters)
	before := b.cmd
	a.signal(syscall.SIGKILL)
	a.plug(false)
	b.node(wireConfig{Priority: 100, Addr: vip4, Previous: Backup})
	if err := before.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	if err := before.Wait(); err != nil {
		t.Error(err)
	}
	wait(t, "the end of the packet filter", 40*time.Second, func() bool { return !b.filters() })
}

// With the first report it would send the segments of all previous holders to one, which resets the others.
func TestFilterOfThePreviousProcessStaysUntilAllHaveReported(t *testing.T) {
	s := newServing(&Instance{Addresses: []netip.Prefix{netip.MustParsePrefix(vip4)}}, nil, netip.Addr{})
	now, a, b := time.Now(), netip.MustParseAddr("10.77.0.1"), netip.MustParseAddr("10.77.0.2")
	s.inherited = now.Add(inheritFor)
	s.heard(a, now)
	if len(s.filters) > 0 {
		t.Fatal("the packet filter is", <-s.filters)
	}
	s.heard(b, now.Add(servingEvery))
	s.continues(now.Add(inheritFor))
	if f := <-s.filters; !slices.Equal(f.nodes, []netip.Addr{a, b}) {
		t.Error("the packet filter is", f)
	}
}

// filteringBackup starts a holder of the address and a backup, which it returns when that has a packet filter.
func filteringBackup(t *testing.T, vip string) *host {
	t.Helper()
	l := newLink(t, "a", "b")
	a, b := l.hosts["a"], l.hosts["b"]
	a.node(wireConfig{Priority: 200, Addr: vip})
	wait(t, "first election", 5*time.Second, func() bool { return a.holds(vip) })
	b.node(wireConfig{Priority: 100, Addr: vip})
	wait(t, "a packet filter", 20*time.Second, b.filters)
	return b
}

// A node that was stopped leaves no packet filter behind.
func TestStoppedNodeHasNoFilter(t *testing.T) {
	b := filteringBackup(t, vip4)
	b.signal(syscall.SIGTERM)
	if err := b.cmd.Wait(); err != nil {
		t.Error(err)
	}
	if b.filters() {
		t.Error("it has left its packet filter")
	}
}

func TestFilterOfAKilledNodeIsRemoved(t *testing.T) {
	for _, vip := range []string{vip4, vip6} {
		t.Run(vip, func(t *testing.T) {
			b := filteringBackup(t, vip)
			b.signal(syscall.SIGKILL)
			_ = b.cmd.Wait() // killed
			// The second time there is none.
			leave := b.enter()
			first, second := RemoveFilter(), RemoveFilter()
			leave()
			if first != nil || second != nil || b.filters() {
				t.Errorf("errors %v, %v; the packet filter is left: %v", first, second, b.filters())
			}
		})
	}
}

// filters reports whether the host has a packet filter of ours.
func (h *host) filters() bool {
	h.l.t.Helper()
	out, err := exec.Command("ip", "netns", "exec", h.ns, needs.Tool(h.l.t, "nft", "nftables"), "list", "tables").CombinedOutput()
	if err != nil {
		h.l.t.Fatalf("nft: %v: %s", err, out)
	}
	return strings.Contains(string(out), filterTable)
}

// A backup passes on what its containers send to the address: the holder has these
// connections.
func TestContainersOfABackupReachTheHolder(t *testing.T) {
	for _, vip := range []string{vip4, vip6} {
		t.Run(vip, func(t *testing.T) {
			v := filteringBackup(t, vip).container().visits(vip)
			wait(t, "visits", 20*time.Second, func() bool { return v.ended.Load() >= 5 })
			noneCut(t, v)
		})
	}
}

// container returns a network namespace that reaches others by way of the host, with its
// addresses.
func (h *host) container() *host {
	l := h.l
	l.t.Helper()
	c := &host{l: l, ns: h.ns + "-c"}
	l.namespace(c.ns)
	l.ip(h.ns, "link add c0 type veth peer name eth0 netns "+c.ns)
	for _, at := range []struct{ ns, dev, v4, v6 string }{{h.ns, "c0", "172.31.0.1", "fd78::1"}, {c.ns, "eth0", "172.31.0.2", "fd78::2"}} {
		l.ip(at.ns, "addr add "+at.v4+"/24 dev "+at.dev)
		l.ip(at.ns, "addr add "+at.v6+"/64 nodad dev "+at.dev)
		l.ip(at.ns, "link set "+at.dev+" up")
	}
	l.ip(c.ns, "route add default via 172.31.0.1")
	l.ip(c.ns, "-6 route add default via fd78::1")
	l.run("ip", "netns", "exec", h.ns, "sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
	l.run("ip", "netns", "exec", h.ns, needs.Tool(l.t, "nft", "nftables"),
		"add table inet guests; add chain inet guests out { type nat hook postrouting priority srcnat; }; add rule inet guests out oifname eth0 masquerade")
	return c
}

// A third holder forwards segments to both previous ones at once, before these know of it.
// Neither may reset the connections of the other.
func TestMoveToAThirdNodeCutsNoConnection(t *testing.T) {
	l := newLink(t, "a", "b", "c", "client")
	a, b, c := l.hosts["a"], l.hosts["b"], l.hosts["c"]
	a.lead(vip4)
	b.node(wireConfig{Priority: 150, Addr: vip4, NoPreempt: true})
	c.node(wireConfig{Priority: 50, Addr: vip4, NoPreempt: true})
	time.Sleep(2 * servingEvery)
	var all []*visits
	for range 8 {
		all = append(all, l.hosts["client"].visits(vip4))
	}
	for _, move := range [][2]*host{{a, b}, {b, c}} {
		all[0].more(t)
		move[0].signal(syscall.SIGUSR1) // its proxy does not serve
		wait(t, "a move", 5*time.Second, func() bool { return move[1].holds(vip4) && !move[0].holds(vip4) })
	}
	all[0].more(t)
	noneCut(t, all...)
}

// Two backups take over before they hear of each other, and visitors go to one and the other in turn. Each forwards the
// connections of the other to the previous holder only, which must not reset them.
func TestTwoSuccessorsCutNoConnection(t *testing.T) {
	for _, by := range []syscall.Signal{syscall.SIGUSR1, syscall.SIGTERM} {
		t.Run(by.String(), func(t *testing.T) {
			l := newLink(t, "a", "b", "c", "client")
			a, b, c := l.hosts["a"], l.hosts["b"], l.hosts["c"]
			isolate := func(state string) {
				l.ip(l.hub, "link set "+b.port+" type bridge_slave isolated "+state)
				l.ip(l.hub, "link set "+c.port+" type bridge_slave isolated "+state)
			}
			a.lead(vip4)
			b.node(wireConfig{Priority: 150, Addr: vip4, NoPreempt: true})
			c.node(wireConfig{Priority: 50, Addr: vip4, NoPreempt: true})
			var all []*visits
			for range 8 {
				all = append(all, l.hosts["client"].visits(vip4))
			}
			all[0].more(t)
			isolate("on")
			a.signal(by)
			wait(t, "two holders", 5*time.Second, func() bool { return b.holds(vip4) && c.holds(vip4) })
			time.Sleep(time.Second)
			isolate("off")
			wait(t, "one holder", 5*time.Second, func() bool { return b.holds(vip4) && !c.holds(vip4) })
			all[0].more(t)
			noneCut(t, all...)
		})
	}
}

// Visitors whose connections no node has get their resets again soon after a move.
func TestSilenceEnds(t *testing.T) {
	s := newServing(&Instance{Addresses: []netip.Prefix{netip.MustParsePrefix(vip4)}}, nil, netip.Addr{})
	now := time.Now()
	s.holds, s.inherited = true, now.Add(inheritFor)
	for range 2 {
		if s.silence(now, func() {}); len(s.filters) == 0 || !(<-s.filters).silent {
			t.Fatal("it wants no silent packet filter")
		}
	}
	if s.continues(now.Add(silentFor)); len(s.filters) == 0 || (<-s.filters).silent {
		t.Error("it stays silent")
	}
}

// A holder that was cut off does not know it, and still has the address when it is back.
func TestHolderThatReturnsCutsNoConnection(t *testing.T) {
	l := newLink(t, "a", "b", "client")
	a, b := l.hosts["a"], l.hosts["b"]
	a.lead(vip4)
	b.node(wireConfig{Priority: 100, Addr: vip4, NoPreempt: true})
	// It must not return at the moment of an announcement: then it takes the visitors before it can know of b.
	time.Sleep(announceAfter[len(announceAfter)-1])
	l.ip(l.hub, "link set "+a.port+" nomaster")
	wait(t, "a takeover", 5*time.Second, func() bool { return b.holds(vip4) })
	var all []*visits
	for range 8 {
		all = append(all, l.hosts["client"].visits(vip4))
	}
	all[0].more(t)
	l.ip(l.hub, "link set "+a.port+" master br0")
	wait(t, "one holder", 5*time.Second, func() bool { return a.holds(vip4) && !b.holds(vip4) })
	all[0].more(t)
	noneCut(t, all...)
}
