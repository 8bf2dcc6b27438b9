package rawio_test

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"appliance/raft/rawio"

	"golang.org/x/net/nettest"
)

// A Conn behaves like the connection that it uses, also with deadlines and when it is closed.
func TestConnIsAConnection(t *testing.T) {
	nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, nil, nil, err
		}
		defer ln.Close()
		a, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			return nil, nil, nil, err
		}
		b, err := ln.Accept()
		if err != nil {
			return nil, nil, nil, err
		}
		return rawio.NewConn(a), rawio.NewConn(b), func() { a.Close(); b.Close() }, nil
	})
}

// What the other side did not take at once follows, in any number of pieces.
func TestWritesAreComplete(t *testing.T) {
	a, b := pair(t)
	data := bytes.Repeat([]byte("0123456789abcdef"), 1<<18)
	var pieces net.Buffers
	for i := 0; i < len(data); i += 40_000 {
		pieces = append(pieces, data[i:min(i+40_000, len(data))], nil)
	}
	go func() {
		_, _ = a.Write(data)
		_ = a.WriteAll(pieces)
		a.Close()
	}()
	got, err := io.ReadAll(b)
	if err != nil || !bytes.Equal(got, append(data, data...)) {
		t.Errorf("%d bytes arrived, of %d: %v", len(got), 2*len(data), err)
	}
}

// Callers recognize errors as those of package net.
func TestErrorsAreThoseOfNet(t *testing.T) {
	a, b := pair(t)
	if err := a.Conn.(*net.TCPConn).SetLinger(0); err != nil {
		t.Fatal(err)
	}
	a.Close()
	_, err := b.Read(make([]byte, 1))
	var op *net.OpError
	if !errors.As(err, &op) || !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("a reset is reported as %v", err)
	}
	if _, err = a.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a closed connection: %v", err)
	}
}

func pair(t *testing.T) (a, b *rawio.Conn) {
	c, d := connect(t, "tcp", "127.0.0.1:0")
	return rawio.NewConn(c), rawio.NewConn(d)
}

func connect(t *testing.T, network, address string) (a, b net.Conn) {
	ln, err := net.Listen(network, address)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c, err := net.Dial(network, ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	d, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close(); d.Close() })
	return c, d
}

// Packets go between all kinds of sockets, and the sender's address is one to which an answer can be sent.
func TestPackets(t *testing.T) {
	for _, tc := range []struct{ listen, to string }{
		{"127.0.0.1", "127.0.0.1"},
		{"0.0.0.0", "127.0.0.1"},
		{"::", "127.0.0.1"},
		{"::1", "::1"},
	} {
		t.Run(tc.listen+" "+tc.to, func(t *testing.T) {
			open := func(ip string) (*rawio.Packets, netip.AddrPort) {
				c, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(ip)})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { c.Close() })
				_ = c.SetReadDeadline(time.Now().Add(10 * time.Second))
				p, err := rawio.NewPackets(c)
				if err != nil {
					t.Fatal(err)
				}
				return p, netip.AddrPortFrom(netip.MustParseAddr(tc.to), c.LocalAddr().(*net.UDPAddr).AddrPort().Port())
			}
			server, addr := open(tc.listen)
			client, own := open(tc.to)
			buf := make([]byte, 100)
			if err := client.Send([]byte("question"), addr); err != nil {
				t.Fatal(err)
			}
			n, _, from, err := server.Receive(buf, nil)
			if err != nil || string(buf[:n]) != "question" || from != own {
				t.Fatalf("%q from %v, not %v: %v", buf[:n], from, own, err)
			}
			if err := server.Send(nil, from); err != nil {
				t.Fatal(err)
			}
			if n, _, from, err = client.Receive(buf, nil); err != nil || n != 0 || from != addr {
				t.Errorf("%q from %v, not %v: %v", buf[:n], from, addr, err)
			}
		})
	}
}

func TestReceiveEndsAtTheDeadline(t *testing.T) {
	c, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	p, err := rawio.NewPackets(c)
	if err != nil {
		t.Fatal(err)
	}
	_ = c.SetReadDeadline(time.Now())
	if _, _, _, err := p.Receive(make([]byte, 1), nil); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error(err)
	}
}

// A timer fires at its last deadline, again and again, and not at one that was taken back.
func TestTimer(t *testing.T) {
	timer, err := rawio.NewTimer()
	if err != nil {
		t.Fatal(err)
	}
	defer timer.Close()
	set := func(at time.Time) {
		t.Helper()
		if err := timer.Set(at); err != nil {
			t.Fatal(err)
		}
	}
	for range 3 {
		began := time.Now()
		set(began.Add(10 * time.Millisecond))
		set(began.Add(50 * time.Millisecond))
		if <-timer.C; time.Since(began) < 50*time.Millisecond {
			t.Errorf("after %s instead of 50 ms", time.Since(began))
		}
	}
	set(time.Now().Add(-time.Hour))
	<-timer.C
	set(time.Now().Add(20 * time.Millisecond))
	set(time.Time{})
	select {
	case <-timer.C:
		t.Error("it fires without a deadline")
	case <-time.After(50 * time.Millisecond):
	}
}

// BenchmarkWakeUp measures the least that a node at rest pays for a message: the processor time of a process that does nothing
// but sleep for 50 ms, send a packet and receive it.
func BenchmarkWakeUp(b *testing.B) {
	c, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	p, err := rawio.NewPackets(c)
	if err != nil {
		b.Fatal(err)
	}
	used := func() time.Duration {
		var u syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails for no valid argument
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	self, packet, before := c.LocalAddr().(*net.UDPAddr).AddrPort(), make([]byte, 64), used()
	for b.Loop() {
		time.Sleep(50 * time.Millisecond)
		if err := p.Send(packet, self); err != nil {
			b.Fatal(err)
		}
		if _, _, _, err := p.Receive(packet, nil); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64((used()-before).Microseconds())/float64(b.N), "cpu-µs/op")
}

func TestTryEndsAtItsTimeOrWithData(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	raw, err := r.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	f, b, until := rawio.File{RawConn: raw}, make([]byte, 4), time.Now().Add(5*time.Millisecond)
	if _, err := f.Try(b, until); err != syscall.EAGAIN || time.Now().Before(until) {
		t.Errorf("without data: %v, %v before the end", err, time.Until(until))
	}
	time.AfterFunc(5*time.Millisecond, func() { w.WriteString("x") })
	if n, err := f.Try(b, time.Now().Add(time.Minute)); n != 1 || err != nil {
		t.Errorf("with data: %d bytes, %v", n, err)
	}
}
