package lb

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"
)

// udpEcho returns each datagram with its name prepended.
func udpEcho(t *testing.T, name string) *net.UDPConn {
	t.Helper()
	c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	go func() {
		b := make([]byte, maxDatagram)
		for n, from, err := c.ReadFromUDP(b); err == nil; n, from, err = c.ReadFromUDP(b) {
			_, _ = c.WriteToUDP(append([]byte(name), b[:n]...), from)
		}
	}()
	return c
}

func TestUDPService(t *testing.T) {
	one, two := udpEcho(t, "1"), udpEcho(t, "2")
	in := startIngress(t, Server{})
	backends := []Backend{{ID: "one", Addr: one.LocalAddr().String()}, {ID: "two", Addr: two.LocalAddr().String()}}
	in.route(t, Options{}, backends...)
	l, err := new(Sockets).ListenUDP(":0")
	if err != nil {
		t.Fatal(err)
	}
	port := l.LocalAddr().(*net.UDPAddr).Port
	ctx, cancel := context.WithCancel(t.Context())
	s := &UDPServer{Proxy: in.Proxy, Conn: l, Service: "svc", Idle: 300 * time.Millisecond}
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := s.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	defer wg.Wait()
	defer cancel()
	ask := func(c *net.UDPConn, text string) string {
		t.Helper()
		b := make([]byte, maxDatagram)
		for range 20 {
			if _, err := c.Write([]byte(text)); err != nil {
				t.Fatal(err)
			}
			_ = c.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
			if n, err := c.Read(b); err == nil {
				return string(b[:n])
			}
		}
		t.Fatal("no answer")
		return ""
	}
	client := func(to net.IP) *net.UDPConn {
		t.Helper()
		c, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: to, Port: port})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	// A connected socket accepts replies only from the address that it writes to,
	// here one that the kernel would not choose as source.
	a := client(net.IPv4(127, 0, 0, 5))
	first := ask(a, "x")
	for range 5 {
		if got := ask(a, "x"); got != first {
			t.Errorf("a client went from backend %s to %s", first, got)
		}
	}
	seen := map[string]bool{}
	for range 8 {
		seen[ask(client(net.IPv4(127, 0, 0, 1)), "x")] = true
	}
	if len(seen) != 2 {
		t.Errorf("new clients reached only %v", seen)
	}
	ask(client(net.IPv6loopback), "x")
	big := make([]byte, 60000)
	if got := ask(a, string(big)); len(got) != len(big)+1 {
		t.Errorf("a large datagram came back with %d bytes", len(got))
	}
	for i := range backends {
		backends[i].Draining = string(first[0]) == []string{"1", "2"}[i]
	}
	in.route(t, Options{}, backends...)
	if got := ask(a, "x"); got == first {
		t.Error("a client stayed with a draining backend")
	}
	deadline := time.Now().Add(5 * time.Second)
	for {
		s.mu.Lock()
		left := len(s.sessions)
		s.mu.Unlock()
		if left == 0 {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d idle sessions remain", left)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func TestUDPPortThatIsTakenForIPv6Only(t *testing.T) {
	other, err := net.ListenUDP("udp6", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	addr := net.UDPAddr{Port: other.LocalAddr().(*net.UDPAddr).Port}
	c, err := new(Sockets).ListenUDP(addr.String())
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}

func TestNewUDPClientsTakeThePlaceOfQuietOnes(t *testing.T) {
	in := startIngress(t, Server{})
	in.route(t, Options{}, Backend{ID: "one", Addr: udpEcho(t, "1").LocalAddr().String()})
	l, err := new(Sockets).ListenUDP("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &UDPServer{Proxy: in.Proxy, Conn: l, Service: "svc", limit: 4}
	var wg sync.WaitGroup
	wg.Go(func() { _ = s.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	var steady udpClient
	for i := range 20 {
		c, err := net.Dial("udp", l.LocalAddr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(10 * time.Second))
		if c.Write([]byte("question")); i == 0 {
			c.Read(make([]byte, 100))
			time.Sleep(time.Second + 10*time.Millisecond)
			c.Write([]byte("and another"))
			steady.addr = c.LocalAddr().(*net.UDPAddr).AddrPort()
		}
		if _, err := c.Read(make([]byte, 100)); err != nil {
			t.Fatalf("client %d: %v", i, err)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.sessions) > s.limit {
		t.Error(len(s.sessions), "sessions")
	}
	for client := range s.sessions {
		if client.addr.Port() == steady.addr.Port() {
			return
		}
	}
	t.Error("a session that is in use has ended")
}
