package probe

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/sleep"
	"appliance/sched"
)

func TestConnect(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0") // no process accepts; the kernel does
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	open := ln.Addr().(*net.TCPAddr).Port
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	closed := free.Addr().(*net.TCPAddr).Port
	free.Close()
	for _, c := range []struct {
		name  string
		addr  string
		ports []int
		want  sched.ProbeResult
	}{
		{"a process that does not answer", "127.0.0.1", []int{open, closed}, sched.ProcessUnresponsive},
		{"no process", "127.0.0.1", []int{closed, open}, sched.ProcessStopped},
		{"no address", "", []int{open}, sched.NotProbed},
	} {
		if got := Connect(t.Context(), c.addr, c.ports...); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
	home := netip.MustParseAddr("127.0.0.1")
	if gone, known := Gone(t.Context(), home, closed); !gone || !known {
		t.Error("a process whose ports are closed is gone")
	}
	if gone, known := Gone(t.Context(), home, closed, open); gone || !known {
		t.Error("a process with an open port is not gone")
	}
}

// The ports of a killed process accept connections until its memory is free. One that only closes connections is not gone.
func TestGoneWhileItEnds(t *testing.T) {
	for _, c := range []struct{ accepts, ends bool }{{false, true}, {true, true}, {true, false}} {
		var listeners []net.Listener
		var ports []int
		var process sync.WaitGroup
		for i := range 2 {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			listeners, ports = append(listeners, ln), append(ports, ln.Addr().(*net.TCPAddr).Port)
			closed := make(chan struct{})
			process.Go(func() {
				for c.accepts {
					conn, err := ln.Accept()
					if err != nil {
						if c.ends {
							<-closed // Accept fails before the port is closed
						}
						return
					}
					if c.ends {
						defer conn.Close()
					} else {
						conn.Close()
					}
				}
			})
			if c.ends {
				time.AfterFunc(time.Duration(1+i)*30*time.Millisecond, func() { ln.Close(); close(closed) })
			}
		}
		if gone, known := goneBy(t.Context(), time.Now().Add(time.Minute), netip.MustParseAddr("127.0.0.1"), ports); gone != c.ends || !known {
			t.Errorf("%+v: gone %t, known %t", c, gone, known)
		}
		for _, ln := range listeners {
			ln.Close()
		}
		process.Wait()
	}
}

// fakeGossip is a fake Gossip.
type fakeGossip struct {
	mu      sync.Mutex
	dead    map[string]bool
	last    time.Time // last datagram of any node; the next one is late after 1.5 s
	changed chan struct{}
}

func (h *fakeGossip) Overdue(string) (time.Time, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.last, !h.last.IsZero() && time.Since(h.last) > 1500*time.Millisecond
}

func (h *fakeGossip) Alive(n string) (bool, time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.dead[n], time.Time{}
}
func (h *fakeGossip) Met(string) bool { return true }
func (h *fakeGossip) Changed() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.changed
}

func (h *fakeGossip) set(node string, dead bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dead[node] = dead
	close(h.changed)
	h.changed = make(chan struct{})
}

func TestOnlySilentMachinesAreProbed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &fakeGossip{dead: map[string]bool{}, changed: make(chan struct{})}
		var mu sync.Mutex
		sign, attempts := sched.ProcessUnresponsive, 0
		set := func(s sched.ProbeResult) { mu.Lock(); defer mu.Unlock(); sign = s }
		p := &Prober{Gossip: h, Nodes: func() map[string]string { return map[string]string{"a": "1", "b": "2"} },
			Connect: func(_ context.Context, addr string) sched.ProbeResult {
				mu.Lock()
				defer mu.Unlock()
				if attempts++; addr != "1" {
					t.Errorf("%s was probed, though gossip hears it", addr)
				}
				return sign
			}}
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { p.Run(ctx) })
		time.Sleep(10 * time.Second)
		if attempts > 0 {
			t.Errorf("%d attempts while gossip hears all", attempts)
		}
		h.set("a", true)
		synctest.Wait()
		if e := p.Examine("a"); e.Probe != sched.ProcessUnresponsive || !e.Answered.Equal(time.Now()) {
			t.Errorf("%+v", e)
		}
		changed := p.Changed()
		set(sched.HostUnreachable)
		time.Sleep(1500 * time.Millisecond)
		select {
		case <-changed:
		default:
			t.Error("a new sign was not announced")
		}
		if e := p.Examine("a"); e.Probe != sched.HostUnreachable || time.Since(e.Since) != 500*time.Millisecond || time.Since(e.Answered) != 1500*time.Millisecond {
			t.Errorf("%+v", e)
		}
		h.set("a", false)
		synctest.Sleep(2 * time.Second)
		if e := p.Examine("a"); e != (sched.Evidence{}) {
			t.Errorf("of a node that is heard again: %+v", e)
		}
		cancel()
		wg.Wait()
	})
}

// Gossip needs two seconds to declare a node dead; by then there is evidence.
func TestLateMachinesAreProbedBeforeGossipDecides(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		h := &fakeGossip{dead: map[string]bool{}, last: begin, changed: make(chan struct{})}
		p := &Prober{Gossip: h, Nodes: func() map[string]string { return map[string]string{"a": "1"} },
			Connect: func(context.Context, string) sched.ProbeResult { time.Sleep(time.Second); return sched.HostUnreachable }}
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { p.Run(ctx) })
		time.Sleep(3 * time.Second)
		if e := p.Examine("a"); e.Probe != sched.HostUnreachable || e.Since.Sub(begin) > 2*time.Second || !e.Answered.Equal(begin) {
			t.Errorf("%+v", e)
		}
		cancel()
		wg.Wait()
	})
}

// The timers of gossip and of the checks end at the same times. The scheduler must hear of a death all the same.
func TestChangeAtTheTimeOfACheckIsAnnounced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &fakeGossip{dead: map[string]bool{}, changed: make(chan struct{})}
		p := &Prober{Gossip: h, Nodes: func() map[string]string { return nil }}
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		wg.Go(func() { p.Run(ctx) })
		for i := range 1000 {
			synctest.Wait()
			changed := p.Changed()
			time.Sleep(sleep.Next(checkEvery))
			h.set("a", i%2 == 0)
			synctest.Wait()
			select {
			case <-changed:
			default:
				t.Fatalf("change %d was not announced", i)
			}
		}
	})
}
