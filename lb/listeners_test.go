package lb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// listening returns how many sockets listen on the port of an address of IPv4.
func listening(t *testing.T, addr net.Addr) int {
	table, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		t.Fatal(err)
	}
	return strings.Count(string(table), fmt.Sprintf(":%04X 00000000:0000 0A ", addr.(*net.TCPAddr).Port))
}

// Each worker of a crowded engine has a listener, and no connection fails when processes with more or fewer workers take over.
func TestListenersOfAllWorkersAreHandedOver(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	const name = "127.0.0.1:0"
	quiet := slog.New(slog.DiscardHandler)
	b, _ := backend(t, "a", named("a"))
	table, err := NewTable([]Route{{Host: "*", Service: "s"}}, []Service{{Name: "s", Backends: []Backend{b}}})
	if err != nil {
		t.Fatal(err)
	}
	sockets, stopLast := new(Sockets), func() {}
	var addr net.Addr
	takeOver := func(workers int, direct func() bool) {
		runtime.GOMAXPROCS(workers)
		next, p := new(Sockets), New(Config{Log: quiet})
		next.Adopt(sockets.Release())
		l, err := next.Listen(name)
		if err != nil {
			t.Fatal(err)
		}
		p.Swap(table)
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() {
			if err := (&Server{Handler: p, Proxy: p, HTTP: l, Direct: direct, Log: quiet, crowded: 1}).Run(ctx); err != nil {
				t.Error(err)
			}
		})
		stopLast()
		sockets, addr, stopLast = next, l.Addr(), func() { cancel(); running.Wait() }
	}
	always := func() bool { return true }
	takeOver(3, always)
	defer func() { stopLast() }()
	url, web := "http://"+addr.String(), &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: drainLimit}
	get := func() {
		resp, err := web.Get(url)
		if err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
		}
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Error(resp, err)
		}
	}
	if n := listening(t, addr); n != 1 {
		t.Errorf("%d listeners before there is a need", n)
	}
	var served atomic.Int64
	var clients sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer clients.Wait()
	defer stop()
	for range 16 {
		clients.Go(func() {
			for ; ctx.Err() == nil && !t.Failed(); served.Add(1) {
				get()
			}
		})
	}
	expect := func(listeners int) {
		before := served.Load()
		wait(t, fmt.Sprint("requests with ", listeners, " listeners"), func() bool { return served.Load() > before+100 && listening(t, addr) == listeners })
	}
	expect(3)
	takeOver(2, always)
	expect(3)
	takeOver(4, always)
	expect(4)
	if l, err := new(Sockets).Listen(addr.String()); !errors.Is(err, unix.EADDRINUSE) {
		t.Errorf("another process gets the port, too: %v %v", l, err)
	}
	stop()
	clients.Wait()

	takeOver(2, nil) // net/http accepts at one listener only
	wait(t, "one listener", func() bool { return listening(t, addr) == 1 })
	get()
}

// Otherwise a visitor that takes no more data keeps its connections, and the memory in them, for ever.
func TestUnacknowledgedDataHasATimeLimit(t *testing.T) {
	plain, err := new(Sockets).Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	raw, err := plain.(*port).SyscallConn()
	if err == nil {
		err = userTimeout(raw, clientUnacked)
	}
	if err != nil {
		t.Errorf("a port offers connections that cannot have the limit: %v", err)
	}
	for _, multipath := range []bool{false, true} {
		var config net.ListenConfig
		config.SetMultipathTCP(multipath)
		l, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		p := New(Config{})
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = (&Server{Handler: p, Proxy: p, HTTP: l, Direct: func() bool { return true }}).Run(ctx) })
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		wait(t, fmt.Sprint("the limit with multipath=", multipath), func() bool {
			for fd := range 4096 {
				peer, _ := unix.Getpeername(fd)
				if peer, ok := peer.(*unix.SockaddrInet4); ok && peer.Port == c.LocalAddr().(*net.TCPAddr).Port {
					ms, _ := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT)
					return int64(ms) == clientUnacked.Milliseconds()
				}
			}
			return false
		})
		c.Close()
		cancel()
		running.Wait()
	}
}

// A public port may go from one app to another.
func TestClosedPortIsFreeAtOnce(t *testing.T) {
	var sockets Sockets
	l, err := sockets.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	e := (&engine{proxy: New(Config{}), service: "s", crowded: crowded}).start(limit(l, nil), portWorkers)
	defer e.drain(t.Context())
	l.Close()
	if l, err = sockets.Listen(l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	l.Close()
}
