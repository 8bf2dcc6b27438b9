package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/copies"
)

// outage returns a server that answers nobody from begin to end. The host a returns a second after b.
type outage func(t *testing.T) (r *rig, a, b *host, begin, end func())

func unplugged(t *testing.T) (r *rig, a, b *host, begin, end func()) {
	r = newTimelessRig(t)
	a, b = r.host("a"), r.host("b")
	return r, a, b, func() { a.cut(); b.cut() }, func() { b.heal(); time.Sleep(time.Second); a.heal() }
}

func withoutMajority(t *testing.T) (r *rig, a, b *host, begin, end func()) {
	r, begin, heal := newRigWithACopy(t)
	a, b = r.host("a"), r.host("b")
	return r, a, b, begin, func() {
		back := time.Now().Add(time.Second)
		a.intercept(func([]byte) { time.Sleep(time.Until(back)) })
		heal()
	}
}

// newRigWithACopy returns a server that holds its replies from cut to heal: its copy is silent then, and goes on counting.
func newRigWithACopy(t *testing.T) (r *rig, cut, heal func()) {
	other, err := Open(t.TempDir(), Options{Reserve: 1 << 20, Alive: func(node string) bool { return r.o.Alive(node) }, Copies: func(string) copies.Config { return copies.Config{} }})
	must(t, err)
	t.Cleanup(func() { other.Close() })
	network := &host{up: make(chan struct{})}
	network.heal()
	c := copies.Config{
		Late: time.Hour,
		Dial: func(context.Context, string) (net.Conn, error) {
			out, in := net.Pipe()
			go other.Receive(in, "primary", "v")
			return heldConn{out, network}, nil
		},
		Record: func(context.Context, []string) error { return nil },
	}
	r = &rig{t: t, spare: other}
	r.s, err = Open(t.TempDir(), Options{Log: slog.New(slog.NewTextHandler(t.Output(), nil)), Lease: 10 * time.Second,
		Reserve: 1 << 20, Copies: func(string) copies.Config { return c }})
	must(t, err)
	t.Cleanup(func() { r.s.Close() })
	must(t, errors.Join(r.s.CreateVolume("v", VolumeOptions{Mode: 0o777}), r.s.Lead("v", Term{Wanted: []string{"other"}})))
	synctest.Wait()
	return r, network.cut, network.heal
}

// heldConn receives nothing while a host is cut off.
type heldConn struct {
	net.Conn
	*host
}

func (c heldConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.wait(nil)
	return n, err
}

func (c heldConn) Close() error { return c.Conn.Close() }

// try runs a test for several lengths of the outage. Its function during makes one, and returns when that and meanwhile have ended.
func (o outage) try(t *testing.T, test func(r *rig, a, b *host, during func(meanwhile func()))) {
	for _, lasts := range []time.Duration{9 * time.Second, 11 * time.Second, 45 * time.Second, 70 * time.Second, 4 * time.Minute} {
		t.Run(lasts.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, a, b, begin, end := o(t)
				test(r, a, b, func(meanwhile func()) {
					var waiting sync.WaitGroup
					defer waiting.Wait()
					begin()
					time.Sleep(2 * time.Second) // until then a copy has promised to follow no other primary
					waiting.Go(meanwhile)
					time.Sleep(lasts - 2*time.Second)
					end()
				})
			})
		})
	}
}

func TestOutageOfTheServerTakesNoLocks(t *testing.T) {
	test := func(r *rig, a, b *host, during func(func())) {
		fa, fb := r.file(a.Client, "f"), r.file(b.Client, "f")
		r.lock(fa, nil)
		time.Sleep(3 * time.Second) // just before the next renewal
		during(func() {
			for range 30 {
				if err := fb.Lock(never, "o", whole); err != syscall.EAGAIN {
					r.t.Errorf("the lock of a host that was there all the time: %v", err)
					return
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
		must(r.t, errors.Join(fa.Write(holder, 0, []byte("x")), fa.Commit(holder)))
	}
	t.Run("unplugged", func(t *testing.T) { outage(unplugged).try(t, test) })
	t.Run("without a majority", func(t *testing.T) { outage(withoutMajority).try(t, test) })
}

// The outage begins when the server has restarted, and one of the hosts has reclaimed.
func TestOutageInTheGracePeriodTakesNoLocks(t *testing.T) {
	test := func(r *rig, a, b *host, during func(func())) {
		fa, fb := r.file(a.Client, "f"), r.file(b.Client, "f")
		r.lock(fa, nil)
		a.intercept(func([]byte) { time.Sleep(time.Second) })
		r.restart()
		time.Sleep(500 * time.Millisecond)
		a.intercept(nil)
		during(func() {
			if err := fb.Lock(never, "o", whole); err != syscall.EAGAIN {
				r.t.Errorf("the lock of a host that had no chance to reclaim it: %v", err)
			}
		})
		must(r.t, errors.Join(fa.Write(holder, 0, []byte("x")), fa.Commit(holder)))
	}
	outage(unplugged).try(t, test)
}

// A host has waited for more than a lease, but is gone before the end of the grace period.
func TestGraceGoesOnWhenNobodyWaitsAnyMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, a, b, _, _ := unplugged(t)
		f := r.file(a.Client, "f")
		r.file(b.Client, "f")
		r.lock(f, nil)
		a.cut()
		r.crash()
		time.Sleep(r.server().o.Lease * 3 / 2)
		b.cut()
		defer b.heal()
		time.Sleep(time.Minute)
		a.heal()
		must(t, errors.Join(f.Write(holder, 0, []byte("x")), f.Commit(holder)))
	})
}

// The network of a master works only minutes after its start.
func TestOutageInTheGracePeriodTakesNoDelegation(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		r.lock(f, nil)
		a.cut()
		must(r.t, f.Write(holder, 0, []byte("mine")))
		r.crash()
		time.Sleep(originMemory - time.Minute)
		a.heal()
		must(r.t, f.Commit(holder))
		r.wantData(r.file(r.host("b").Client, "f"), "mine")
	})
}

// A new host, or "appliance volumes ls", is heard first, and the sweep runs before the others are back.
func TestVisitorAfterAnOutageTakesNoLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, a, b, begin, _ := unplugged(t)
		fa, fb := r.file(a.Client, "f"), r.file(b.Client, "f")
		r.lock(fa, nil)
		begin()
		time.Sleep(2 * courtesy * r.server().o.Lease)
		r.file(r.host("visitor").Client, "other")
		time.Sleep(1100 * time.Millisecond)
		b.heal()
		r.lock(fb, syscall.EAGAIN)
		a.heal()
		must(t, errors.Join(fa.Write(holder, 0, []byte("x")), fa.Commit(holder)))
	})
}

func TestOutageOfTheServerTakesNoDelegation(t *testing.T) {
	outage(withoutMajority).try(t, func(r *rig, a, b *host, during func(func())) {
		f := r.file(a.Client, "f")
		a.take()
		r.lock(f, nil)
		must(r.t, f.Write(holder, 0, []byte("mine")))
		during(func() {
			if _, err := b.Lookup(never, nil, "f"); err != nil {
				r.t.Error(err)
			}
		})
		must(r.t, f.Commit(holder))
		r.wantData(r.file(b.Client, "f"), "mine")
	})
}

func TestLongOutageDuringARecall(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f, b := r.file(a.Client, "f"), r.host("b")
		r.lock(f, nil)
		a.cut()
		must(r.t, f.Write(holder, 0, []byte("mine")))
		var asking sync.WaitGroup
		asking.Go(func() { b.Lookup(never, nil, "f") })
		time.Sleep(time.Second)
		b.cut()
		time.Sleep(2 * courtesy * r.server().o.Lease)
		b.heal()
		time.Sleep(time.Second)
		a.heal()
		asking.Wait()
		must(r.t, f.Commit(holder))
	})
}

// A host that has died in an outage keeps its locks only for a moment after it, and not at all for a new host.
func TestLocksOfAHostThatDiedInAnOutage(t *testing.T) {
	for name, within := range map[string]time.Duration{"b": 3 * time.Second, "new": 0} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTimelessRig(t)
				a, b := r.host("a"), r.host("b")
				r.lock(r.file(a.Client, "f"), nil)
				f := r.file(b.Client, "f")
				a.cut()
				defer a.heal()
				b.cut()
				time.Sleep(time.Minute)
				if name == "b" {
					b.heal()
				} else {
					defer b.heal()
					f = r.file(r.host(name).Client, "f")
				}
				began := time.Now()
				must(t, f.LockWait(never, "o", whole))
				if took := time.Since(began); took > within {
					t.Errorf("it took %s", took)
				}
			})
		})
	}
}
