package lb

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// sends writes size bytes of a sequence in random pieces, with pauses, and closes that side.
func sends(c net.Conn, seed uint64, size int) error {
	r := rand.New(rand.NewPCG(seed, 0))
	src := rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)})
	for size > 0 {
		piece := make([]byte, min(size, 1<<r.IntN(21)))
		_, _ = src.Read(piece)
		if _, err := c.Write(piece); err != nil {
			return err
		}
		if size -= len(piece); r.IntN(4) == 0 {
			time.Sleep(time.Duration(r.IntN(3)) * time.Millisecond)
		}
	}
	return c.(*net.TCPConn).CloseWrite()
}

// gets reads to the end, and compares that with what sends has sent.
func gets(c net.Conn, seed uint64, size int) error {
	want := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(want)
	got, err := io.ReadAll(c)
	if err == nil && !bytes.Equal(got, want) {
		err = fmt.Errorf("%d bytes differ from the %d that were sent", len(got), size)
	}
	return err
}

// All bytes arrive, in order, whichever side speaks first, pauses or ends first.
func TestTunnelsPassAllBytes(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	both := func(c net.Conn, mine, theirs uint64, out, in int) error {
		defer c.Close()
		sent := make(chan error, 1)
		go func() { sent <- sends(c, mine, out) }()
		err := gets(c, theirs, in)
		if serr := <-sent; err == nil {
			err = serr
		}
		return err
	}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				var head [24]byte // seed, and how much to get and to send
				if _, err := io.ReadFull(c, head[:]); err != nil {
					c.Close() // the proxy found that connecting took too long, and has tried again
					return
				}
				seed, in, out := binary.LittleEndian.Uint64(head[:]), binary.LittleEndian.Uint64(head[8:]), binary.LittleEndian.Uint64(head[16:])
				if err := both(c, seed+1, seed, int(out), int(in)); err != nil {
					t.Errorf("app: %v", err)
				}
			}()
		}
	}()
	in := startIngress(t, Server{})
	in.route(t, Options{}, Backend{ID: "a", Addr: l.Addr().String()})
	addr := serveTCP(t, &TCPServer{Proxy: in.Proxy, Service: "svc"}).String()
	var clients sync.WaitGroup
	for i := range 150 {
		clients.Go(func() {
			c, err := net.Dial("tcp", addr)
			if err != nil {
				t.Error(err)
				return
			}
			seed, out, back := uint64(2*i), rand.IntN(1<<rand.IntN(23)), rand.IntN(1<<rand.IntN(23))
			head := binary.LittleEndian.AppendUint64(nil, seed)
			head = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(head, uint64(out)), uint64(back))
			if _, err := c.Write(head); err != nil {
				t.Error(err)
			}
			if err := both(c, seed, seed+1, out, back); err != nil {
				t.Errorf("client: %v", err)
			}
		})
	}
	clients.Wait()
	wait(t, "the end of all connections", func() bool { return in.InFlight("a") == 0 })
	if c := in.Counts().Services["svc"].Total(); c.Requests != 150 || c.Failed+c.Canceled != 0 {
		t.Errorf("%+v", c)
	}
}

// Connections of a crowded worker move to one that had none before.
func TestTunnelsMoveToAnotherWorker(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { defer c.Close(); _, _ = io.Copy(c, c) }()
		}
	}()
	in := startIngress(t, Server{})
	in.route(t, Options{}, Backend{ID: "a", Addr: l.Addr().String()})
	addr := serveTCP(t, &TCPServer{Proxy: in.Proxy, Service: "svc", crowded: 1}).String()
	var clients sync.WaitGroup
	for range 8 {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		clients.Go(func() {
			for i := range 300 {
				want := bytes.Repeat([]byte{byte(i)}, 1+i)
				got := make([]byte, len(want))
				_, _ = c.Write(want)
				if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, want) {
					t.Errorf("round %d: other bytes, %v", i, err)
					return
				}
			}
		})
	}
	clients.Wait()
}

// startTunnel returns an ingress, the address of its public port for "svc", and a listener for a backend.
func startTunnel(t *testing.T) (in *ingress, addr string, app net.Listener) {
	app, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { app.Close() })
	in = startIngress(t, Server{})
	return in, serveTCP(t, &TCPServer{Proxy: in.Proxy, Service: "svc"}).String(), app
}

// What breaks off on one side does not look complete on the other, whoever serves it: with a
// PROXY header that is not the engine.
func TestTunnelPassesResets(t *testing.T) {
	in, addr, l := startTunnel(t)
	for _, header := range []int{0, 1} {
		in.route(t, Options{}, Backend{ID: fmt.Sprint(header), Addr: l.Addr().String(), ProxyProtocol: header})
		for _, byClient := range []bool{false, true} {
			from, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			to, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			for last := make([]byte, 1); header > 0 && last[0] != '\n'; {
				if _, err := to.Read(last); err != nil {
					t.Fatal(err)
				}
			}
			if !byClient {
				from, to = to, from
			}
			_, _ = io.WriteString(from, "half of i")
			if _, err := io.ReadFull(to, make([]byte, 9)); err != nil {
				t.Fatal(err)
			}
			_ = from.(*net.TCPConn).SetLinger(0)
			from.Close()
			_ = to.SetReadDeadline(time.Now().Add(5 * time.Second))
			if _, err := to.Read(make([]byte, 1)); err == nil || err == io.EOF || isTimeout(err) {
				t.Errorf("PROXY header %d, by the client: %v: %v", header, byClient, err)
			}
			to.Close()
		}
	}
}

// Ready may be called without need. An end that is in a transfer twice could be used after its close.
func TestTunnelIsTransferredOnceInARound(t *testing.T) {
	w, err := newWorker(&engine{service: "svc"})
	if err != nil {
		t.Fatal(err)
	}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fds[1])
	tun := &tunnel{w: w, opened: true}
	tun.client.t, tun.client.to = tun, &tun.backend
	if _, err := unix.Write(fds[1], []byte("hello")); err != nil {
		t.Fatal(err)
	}
	if err := w.Add(&tun.client.Socket, fds[0], &tun.client); err != nil {
		t.Fatal(err)
	}
	tun.client.Again()
	w.After = w.Stop
	if w.run(); len(w.small) != 1 {
		t.Errorf("%d transfers after an event and another call", len(w.small))
	}
}
