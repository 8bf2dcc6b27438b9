package vip

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netns"
)

// enter moves this goroutine into the network of the host, until it calls leave.
func (h *host) enter() (leave func()) {
	h.l.t.Helper()
	runtime.LockOSThread()
	home, err := netns.Get()
	there, err2 := netns.GetFromName(h.ns)
	leave = func() {
		netns.Set(home)
		home.Close()
		there.Close()
		runtime.UnlockOSThread() // with the thread would end the processes that it has started
	}
	if err := errors.Join(err, err2, netns.Set(there)); err != nil {
		leave()
		h.l.t.Fatal(err)
	}
	return leave
}

// dialFrom connects from a port of the host to an address. It waits while an earlier connection has the port.
func (h *host) dialFrom(port int, vip string) (c net.Conn) {
	t := h.l.t
	t.Helper()
	defer h.enter()()
	var err error
	wait(t, "a connection", 10*time.Second, func() bool {
		d := net.Dialer{LocalAddr: &net.TCPAddr{Port: port}, Timeout: 5 * time.Second}
		c, err = d.Dial("tcp", netip.AddrPortFrom(netip.MustParsePrefix(vip).Addr(), 80).String())
		if err != nil && !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatal(err)
		}
		return err == nil
	})
	t.Cleanup(func() { c.Close() })
	return c
}

// exchange sends text and waits for the first byte of the answer.
func exchange(c net.Conn, text string) error {
	c.SetDeadline(time.Now().Add(10 * time.Second))
	_, err := io.WriteString(c, text)
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	return err
}

// Visitors use their ports again, above all those behind NAT. A node that gets the address back must not take the segments
// of a connection to another node for those of one of its own that has ended.
func TestPortThatIsUsedAgain(t *testing.T) {
	const port = 40000
	for _, tt := range []struct {
		name, vip string
		crash     bool // a's process, while the visitor has not closed its side
		unheard   bool // a gets no answer to its FIN
		lost      bool // b, instead of a planned move
	}{
		{name: "move", vip: vip4},
		{name: "move with IPv6", vip: vip6},
		{name: "loss", vip: vip4, lost: true},
		{name: "move after a crash", vip: vip4, crash: true},
		{name: "move after a crash that nobody heard of", vip: vip4, crash: true, unheard: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := newLink(t, "a", "b", "client")
			a, b, client := l.hosts["a"], l.hosts["b"], l.hosts["client"]
			first := wireConfig{Priority: 200, Addr: tt.vip, NoPreempt: true}
			a.node(first)
			wait(t, "first election", 5*time.Second, func() bool { return a.holds(tt.vip) })
			b.node(wireConfig{Priority: 100, Addr: tt.vip, NoPreempt: true})
			old := client.dialFrom(port, tt.vip)
			if tt.unheard {
				if err := exchange(old, "x"); err != nil {
					t.Fatal(err)
				}
				l.ip(l.hub, "link set "+a.port+" nomaster")
			} else if err := exchange(old, bye); err != io.EOF {
				t.Fatal(err)
			}
			if tt.crash {
				a.signal(syscall.SIGKILL)
			} else {
				old.Close()
				a.signal(syscall.SIGUSR1) // its proxy does not serve
			}
			wait(t, "a move", 10*time.Second, func() bool { return b.holds(tt.vip) && !a.holds(tt.vip) })
			if tt.crash {
				l.ip(l.hub, "link set "+a.port+" master br0")
				a.node(first)
			} else {
				a.signal(syscall.SIGUSR1)
			}
			time.Sleep(servingEvery) // until the visitor knows
			old.Close()

			c := client.dialFrom(port, tt.vip)
			if err := exchange(c, "x"); err != nil {
				t.Fatal(err)
			}
			wait(t, "a packet filter", 20*time.Second, a.filters)
			var want error
			if tt.lost {
				b.plug(false)
				want = syscall.ECONNRESET
			} else {
				b.signal(syscall.SIGUSR1)
			}
			wait(t, "the move back", 10*time.Second, func() bool { return a.holds(tt.vip) && !b.holds(tt.vip) })
			time.Sleep(servingEvery)
			if err := exchange(c, "x"); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		})
	}
}

// talks fails the test unless a connection returns more than fits into a packet.
func talks(t *testing.T, c net.Conn) {
	t.Helper()
	sent := make([]byte, 20000)
	c.SetDeadline(time.Now().Add(10 * time.Second))
	_, err := c.Write(sent)
	if err == nil {
		_, err = io.ReadFull(c, sent)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// A router tells the holder that a packet was too big, but another node has sent it.
func TestPathBecomesNarrowAfterAMove(t *testing.T) {
	for vip, visitor := range map[string]string{vip4: "172.31.0.2/32", vip6: "fd78::2/128"} {
		t.Run(vip, func(t *testing.T) {
			l := newLink(t, "a", "b", "router")
			a, b, router := l.hosts["a"], l.hosts["b"], l.hosts["router"]
			a.lead(vip)
			b.node(wireConfig{Priority: 100, Addr: vip, NoPreempt: true})
			c := router.container().dialFrom(0, vip)
			talks(t, c)
			wait(t, "a packet filter", 20*time.Second, b.filters)
			a.move(b, vip, syscall.SIGUSR1)
			l.ip(router.ns, "route add "+visitor+" dev c0 mtu lock 1280")
			talks(t, c)
		})
	}
}

// lead starts the first node, which keeps the address against later ones, and waits until it holds it.
func (h *host) lead(vip string) {
	h.l.t.Helper()
	h.node(wireConfig{Priority: 200, Addr: vip, NoPreempt: true})
	wait(h.l.t, "first election", 5*time.Second, func() bool { return h.holds(vip) })
}

// move sends the holder a signal, and waits until another host has the address and visitors know it.
func (h *host) move(to *host, vip string, by syscall.Signal) {
	h.l.t.Helper()
	h.signal(by)
	wait(h.l.t, "a move", 10*time.Second, func() bool { return to.holds(vip) && !h.holds(vip) })
	time.Sleep(servingEvery)
}

// A node that stops has no listeners and reads no reports, but gets the segments for all previous holders.
func TestNodeThatStopsResetsNoConnectionOfAnother(t *testing.T) {
	l := newLink(t, "a", "b", "c", "client")
	a, b, c, client := l.hosts["a"], l.hosts["b"], l.hosts["c"], l.hosts["client"]
	a.lead(vip4)
	b.node(wireConfig{Priority: 150, Addr: vip4, NoPreempt: true})
	c.node(wireConfig{Priority: 50, Addr: vip4, NoPreempt: true})
	toA := client.dialFrom(0, vip4)
	talks(t, toA)
	wait(t, "a packet filter", 20*time.Second, b.filters)
	a.move(b, vip4, syscall.SIGTERM)
	toB := client.dialFrom(0, vip4)
	talks(t, toB)
	time.Sleep(servingEvery)
	b.move(c, vip4, syscall.SIGUSR1)
	for end := time.Now().Add(servingFor); time.Now().Before(end); time.Sleep(servingEvery / 10) {
		talks(t, toA)
		talks(t, toB)
	}
}

// A process that another one has replaced may serve its connections for long. The packet filter is no longer its own.
func TestReplacedProcessLeavesTheFilterAlone(t *testing.T) {
	l := newLink(t, "a", "b", "client")
	a, b := l.hosts["a"], l.hosts["b"]
	a.lead(vip4)
	b.node(wireConfig{Priority: 100, Addr: vip4, NoPreempt: true})
	c := l.hosts["client"].dialFrom(0, vip4)
	talks(t, c)
	wait(t, "a packet filter", 20*time.Second, b.filters)
	a.move(b, vip4, syscall.SIGUSR1)
	wait(t, "a packet filter", 20*time.Second, a.filters)
	a.signal(syscall.SIGHUP)
	a.node(wireConfig{Priority: 200, Addr: vip4, NoPreempt: true, Previous: Backup})
	time.Sleep(servingFor + 2*servingEvery)
	if talks(t, c); !a.filters() {
		t.Error("the packet filter is gone")
	}
}
