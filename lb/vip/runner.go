package vip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"appliance/raft/rawio"
	"appliance/raft/sleep"
)

// runner is the event loop of one Instance. All fields belong to the loop's
// goroutine; others send to events.
type runner struct {
	*Instance
	set        Settings
	state      State
	link       netlink.Link
	sock       *socket
	events     chan Event
	serving    *serving
	holder     netip.Addr
	tasks      sync.WaitGroup
	ctx        context.Context // of background tasks; ends after the loop
	acquiring  chan struct{}   // semaphore: one call to Lease.Acquire at a time
	asking     chan struct{}   // the same for Gone
	refreshed  time.Time       // when the addresses were last refreshed
	previous   Phase           // see Instance
	yields     bool            // an event of yield is on its way
	cannotSend error           // set if this node can no longer send adverts
}

func (r *runner) run(ctx context.Context) error {
	helpers, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r.ctx, r.acquiring, r.asking = helpers, make(chan struct{}, 1), make(chan struct{}, 1)
	defer r.tasks.Wait()
	defer r.sock.close() // ends receive
	defer cancel()

	links := make(chan netlink.LinkUpdate, 16)
	done := make(chan struct{})
	defer close(done)
	opts := netlink.LinkSubscribeOptions{ListExisting: true, ErrorCallback: func(error) {}}
	if err := netlink.LinkSubscribeWithOptions(links, done, opts); err != nil {
		return err
	}
	broken := make(chan error, 1)
	r.tasks.Go(func() { broken <- r.receive() })
	r.tasks.Go(func() { r.serving.filterRun(helpers) })
	r.tasks.Go(func() { r.serving.forgetRun(helpers) })
	health := time.NewTimer(sleep.Next(r.Interval))
	defer health.Stop()
	reports := time.NewTimer(sleep.Next(servingEvery))
	defer reports.Stop()
	wake, err := rawio.NewTimer()
	if err != nil {
		return err
	}
	defer wake.Close()
	if now, err := netlink.LinkByIndex(r.link.Attrs().Index); err == nil && working(now.Attrs()) {
		r.step(Event{Kind: LinkUp})
	}
	switch r.previous {
	case Active:
		r.step(Event{Kind: Resume})
	case Backup:
		r.serving.resume()
	}
	r.serving.forgetSoon() // the connections of the previous process
	stop := ctx.Done()
	for r.state.Phase != Stopped {
		if err := wake.Set(r.state.Wake); err != nil {
			return err
		}
		select {
		case <-stop:
			stop = nil
			if errors.Is(context.Cause(ctx), ErrLeave) {
				r.serving.replaced = true
				r.step(Event{Kind: Leave})
			} else {
				r.yield(Stop)
			}
		case <-wake.C:
			r.step(Event{Kind: Tick})
		case e := <-r.events:
			r.yields = r.yields && e.Kind != Unhealthy && e.Kind != Limited
			r.step(e)
		case u, ok := <-links:
			if !ok {
				r.step(Event{Kind: LinkDown})
				return errors.New("lost the kernel's link events")
			}
			if err := r.linkChanged(u); err != nil {
				return err
			}
		case now := <-reports.C:
			reports.Reset(sleep.Next(servingEvery))
			if r.serving.continues(now) {
				r.serving.report(r.sock)
			}
		case <-health.C:
			health.Reset(sleep.Next(r.Interval))
			r.checkHealth()
		case err := <-broken:
			r.step(Event{Kind: LinkDown}) // without adverts it must not hold the addresses
			return err
		}
		if r.cannotSend != nil {
			r.step(Event{Kind: LinkDown}) // other nodes take over
			return r.cannotSend
		}
	}
	return nil
}

// linkChanged returns an error if the interface was deleted. One that gets its name later is
// another one, for which Run must be called again.
func (r *runner) linkChanged(u netlink.LinkUpdate) error {
	if u.Link.Attrs().Index != r.link.Attrs().Index {
		return nil
	}
	if u.Header.Type == unix.RTM_DELLINK {
		r.step(Event{Kind: LinkDown})
		return r.deleted()
	}
	kind := LinkDown
	if working(u.Link.Attrs()) {
		kind = LinkUp
	}
	r.step(Event{Kind: kind})
	return nil
}

func (r *runner) deleted() error { return fmt.Errorf("interface %s was deleted", r.Interface) }

// checkHealth calls Health and refreshes the addresses' lifetime in the kernel.
func (r *runner) checkHealth() {
	if r.Health != nil {
		kinds := [...]Kind{Serves: Healthy, ServesPart: Limited, Fails: Unhealthy}
		switch h := r.Health(); {
		case h < r.state.Health:
			r.step(Event{Kind: kinds[h]})
		case h > r.state.Health && !r.yields:
			r.yield(kinds[h])
		}
	}
	// Step must detect a stall before an address is refreshed.
	r.step(Event{Kind: Tick})
	if r.state.Phase.Holds() && time.Since(r.refreshed) >= refresh {
		if err := r.addAddresses(); err != nil {
			r.Log.Error("vip: cannot keep address", "vip", r.Name, "err", err)
			r.step(Event{Kind: Fault})
		}
	}
}

// yield passes on an event that makes a holder ask to be replaced, when it is ready for that.
func (r *runner) yield(kind Kind) {
	if r.state.Phase != Active {
		r.step(Event{Kind: kind})
		return
	}
	r.yields = true
	ready, done := context.WithTimeout(r.ctx, silentWait)
	r.serving.silence(time.Now(), done)
	r.tasks.Go(func() {
		defer done()
		<-ready.Done()
		select {
		case r.events <- Event{Kind: kind}:
		case <-r.ctx.Done():
		}
	})
}

// step runs the state machine and carries out its actions. A failed action is
// passed to it as an event.
func (r *runner) step(e Event) {
	was := r.state.Phase
	now := time.Now()
	if e.Kind == Received && e.Advert.Serving {
		r.serving.heard(e.From, now)
		return
	}
	var acts []Action
	if e.Kind == Received && e.Advert.Priority > 0 {
		r.holder = e.From
	}
	r.state, acts = Step(r.set, r.state, e, now)
	var failed error
	for _, a := range acts {
		if err := r.act(a); err != nil {
			failed = err
			break
		}
	}
	r.publish(was, e, failed)
	if failed != nil && r.state.Phase.Holds() && e.Kind != Fault {
		r.step(Event{Kind: Fault})
	}
}

func (r *runner) act(a Action) error {
	switch a {
	case AddAddress:
		r.serving.reached.Store(true) // before the first connection, see forget
		if err := r.addAddresses(); err != nil {
			return err
		}
		r.serving.take(r.holder, r.state.Succeeds)
		r.serving.report(r.sock)
	case RemoveAddress:
		r.serving.leave()
		r.serving.report(r.sock)
		var failed error
		for _, p := range r.Addresses {
			failed = errors.Join(failed, dropAddress(r.link, p))
		}
		return failed
	case SendAdvert:
		err := r.sock.send(r.advert(r.set.priority(r.state)))
		if err != nil && !ownAddress(r.link, r.set.Source) { // other errors are temporary: the next advert follows
			r.cannotSend = fmt.Errorf("this machine has lost the address %v, from which it sends adverts: %w", r.set.Source, err)
			if _, err := netlink.LinkByIndex(r.link.Attrs().Index); errors.As(err, new(netlink.LinkNotFoundError)) {
				r.cannotSend = r.deleted() // the kernel's event comes later
			}
			return r.cannotSend
		}
	case SendLeave:
		_ = r.sock.send(r.advert(0))
	case Announce:
		for _, p := range r.Addresses {
			_ = sendFrames(r.link.Attrs().Index, gratuitous(p.Addr(), r.link.Attrs().HardwareAddr)) // repeated
		}
	case Ask:
		r.ask()
	case Acquire:
		r.acquire()
	case Release:
		r.release()
	}
	return nil
}

func (r *runner) addAddresses() error {
	for _, p := range r.Addresses {
		if err := putAddress(r.link, p, lifetime); err != nil {
			return err
		}
	}
	r.refreshed = time.Now()
	return nil
}

func (r *runner) advert(priority uint8) Advert {
	return Advert{VRID: r.VRID, Priority: priority, Interval: r.set.advertInterval(r.state), Addrs: r.addrs()}
}

func (i *Instance) addrs() (out []netip.Addr) {
	for _, p := range i.Addresses {
		out = append(out, p.Addr())
	}
	return out
}

// ask finds out in the background whether the holder is gone.
func (r *runner) ask() {
	select {
	case r.asking <- struct{}{}:
	default:
		return
	}
	holder := r.holder
	r.tasks.Go(func() {
		defer func() { <-r.asking }()
		gone, known := r.Gone(r.ctx, holder)
		e := Event{Kind: Late, From: holder}
		if gone {
			e.Kind = Gone
		}
		if !known {
			return
		}
		select {
		case r.events <- e:
		case <-r.ctx.Done():
		}
	})
}

// acquire requests the lease in the background, one request at a time.
func (r *runner) acquire() {
	select {
	case r.acquiring <- struct{}{}:
	default:
		return // the pending request is enough
	}
	r.tasks.Go(func() {
		defer func() { <-r.acquiring }()
		ctx, cancel := context.WithTimeout(r.ctx, 4*r.Interval+time.Second)
		defer cancel()
		ok, until, err := r.Lease.Acquire(ctx, r.Name)
		e := Event{Kind: Denied}
		switch {
		case err != nil:
			e.Kind = LeaseError
		case ok:
			e = Event{Kind: Granted, Until: until}
		}
		select {
		case r.events <- e:
		case <-r.ctx.Done():
		}
	})
}

// releaseLimit is the timeout for releasing a lease; it expires by itself
// anyway.
const releaseLimit = time.Second

func (r *runner) release() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), releaseLimit)
	r.tasks.Go(func() {
		defer cancel()
		_ = r.Lease.Release(ctx, r.Name)
	})
}

// receive converts adverts of this virtual router into events until the socket is
// closed. Its VRID alone does not tell: another cluster on the link has the same, with
// other addresses.
func (r *runner) receive() error {
	for {
		from, a, err := r.sock.receive()
		switch {
		case errors.Is(err, ErrVersion2) && r.shares(a.Addrs):
			r.mu.Lock()
			known := r.status.Outdated == from
			r.status.Outdated, r.status.OutdatedAt = from, time.Now()
			r.mu.Unlock()
			if !known {
				r.Log.Warn("vip: a neighbour announces the address with VRRP version 2", "vip", r.Name, "neighbour", from)
			}
			continue
		case errors.Is(err, ErrPacket):
			continue
		case err != nil:
			return err
		case a.VRID != r.VRID || !r.shares(a.Addrs) || from == r.set.Source:
			continue
		}
		select {
		case r.events <- Event{Kind: Received, From: from, Advert: a}:
		case <-r.ctx.Done():
			return nil
		}
	}
}

// shares reports whether one of the addresses is of this virtual router.
func (i *Instance) shares(addrs []netip.Addr) bool {
	return slices.ContainsFunc(i.Addresses, func(p netip.Prefix) bool { return slices.Contains(addrs, p.Addr()) })
}

func (r *runner) publish(was Phase, e Event, failed error) {
	r.mu.Lock()
	r.status.Name, r.status.Impaired = r.Name, r.state.Health != Serves
	r.status.Holder = r.holder
	if r.state.Phase.Holds() {
		r.status.Holder = r.set.Source
	}
	changed := was != r.state.Phase
	if e.Kind == Received && was == Active && !changed {
		r.status.Contests++
	}
	if changed {
		r.status.Phase, r.status.Since = r.state.Phase, time.Now()
	}
	status := r.status
	r.mu.Unlock()
	if failed != nil {
		r.Log.Error("vip: action failed", "vip", r.Name, "phase", r.state.Phase, "err", failed)
	}
	if !changed {
		return
	}
	r.Log.Info("vip: phase changed", "vip", r.Name, "from", was, "to", r.state.Phase, "because", e.Kind, "interface", r.Interface)
	if r.Changed != nil {
		r.Changed(status)
	}
}
