package vip

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

var epoch = time.Unix(1e9, 0)

func TestStalledHolderDropsFirst(t *testing.T) {
	c := Settings{Source: netip.MustParseAddr("10.0.0.1"), Priority: 200, Interval: 100 * time.Millisecond, Every: 100 * time.Millisecond, Preempt: true}
	s, _ := Step(c, State{}, Event{Kind: LinkUp}, epoch)
	s, acts := Step(c, s, Event{Kind: Tick}, s.Wake)
	if s.Phase != Active || acts[0] != AddAddress {
		t.Fatalf("%v %v", s.Phase, acts)
	}
	late := s.LastStep.Add(c.MasterDown(s) + time.Millisecond)
	for _, e := range []Event{{Kind: Tick}, {Kind: Received, Advert: Advert{Priority: 1, Interval: c.Interval}}, {Kind: Healthy}} {
		if s, acts := Step(c, s, e, late); len(acts) == 0 || acts[0] != RemoveAddress || s.Phase.Holds() {
			t.Errorf("%v after a stall: %v, %v", e.Kind, s.Phase, acts)
		}
	}
}

// peer is a simulated node: the state machine and the effects of its actions.
type peer struct {
	c        Settings
	s        State
	holds    bool
	cut      bool                 // disconnected
	mute     bool                 // receives, but its adverts are lost
	dead     bool                 // its process is suspended
	lateness func() time.Duration // delay of its next timer; nil: none
	due      time.Time            // when the delayed timer fires
	heard    *peer                // sender of the last advert
}

// world is a simulated link with a lease.
type world struct {
	now    time.Time
	peers  []*peer
	holder *peer // of the lease
	until  time.Time
	cache  *peer // node in the visitors' ARP caches; they receive all announcements
	queue  []func()
	fence  func(format string, args ...any)
}

func (w *world) step(p *peer, e Event) {
	if p.dead {
		return
	}
	var acts []Action
	p.s, acts = Step(p.c, p.s, e, w.now)
	for _, a := range acts {
		w.act(p, a)
	}
	if p.c.Fenced {
		n := 0
		for _, q := range w.peers {
			// A suspended process is fenced by the kernel's address lifetime, not by the
			// state machine.
			if q.holds && !q.dead {
				n++
			}
		}
		if n > 1 {
			w.fence("%d holders at %v", n, w.now.Sub(epoch))
		}
	}
}

func (w *world) act(p *peer, a Action) {
	switch a {
	case AddAddress:
		p.holds = true
	case RemoveAddress:
		p.holds = false
	case Announce:
		w.cache = p
	case SendAdvert, SendLeave:
		adv := Advert{VRID: 1, Priority: p.c.priority(p.s), Interval: p.c.advertInterval(p.s)}
		if a == SendLeave {
			adv.Priority = 0
		}
		for _, q := range w.peers {
			if q != p && !p.cut && !p.mute && !q.cut {
				w.queue = append(w.queue, func() { q.heard = p; w.step(q, Event{Kind: Received, From: p.c.Source, Advert: adv}) })
			}
		}
	case Ask:
		e := Event{Kind: Late}
		if p.heard.cut || p.cut {
			e.Kind = Gone
		}
		w.queue = append(w.queue, func() { w.step(p, e) })
	case Acquire:
		e := Event{Kind: Denied}
		if w.holder == nil || w.holder == p || !w.now.Before(w.until) {
			w.holder, w.until = p, w.now.Add(500*time.Millisecond)
			e = Event{Kind: Granted, Until: w.until}
		}
		w.queue = append(w.queue, func() { w.step(p, e) })
	case Release:
		if w.holder == p {
			w.holder = nil
		}
	}
}

// run advances the time in steps of a millisecond.
func (w *world) run(d time.Duration) {
	for end := w.now.Add(d); w.now.Before(end); w.now = w.now.Add(time.Millisecond) {
		for _, p := range w.peers {
			if p.s.Wake.IsZero() {
				continue
			}
			if p.lateness != nil && p.due.Before(p.s.Wake) {
				p.due = p.s.Wake.Add(p.lateness())
			}
			if !w.now.Before(p.s.Wake) && !w.now.Before(p.due) {
				w.step(p, Event{Kind: Tick})
			}
		}
		for len(w.queue) > 0 {
			q := w.queue
			w.queue = nil
			for _, f := range q {
				f()
			}
		}
	}
}

// A holder that was disconnected from its peers, but not from its visitors,
// keeps the address. When the second holder has stepped down, visitors must
// reach the first one again.
func TestVisitorsReachTheRemainingHolder(t *testing.T) {
	for _, heals := range []string{"both ways", "one way"} {
		for after := range 100 {
			w := &world{now: epoch}
			for i, priority := range []uint8{200, 100} {
				w.peers = append(w.peers, &peer{c: Settings{Source: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), Interval: 100 * time.Millisecond, Every: 100 * time.Millisecond, Priority: priority}})
				w.step(w.peers[i], Event{Kind: LinkUp})
			}
			first := w.peers[0]
			w.run(time.Second)
			first.cut = true
			w.run(5*time.Second + time.Duration(after)*time.Millisecond)
			if w.cache != w.peers[1] || !first.holds {
				t.Fatal("the second node did not take over, or the first stepped down")
			}
			first.cut = false
			within := 200 * time.Millisecond
			if heals == "one way" {
				w.peers[1].mute, within = true, announceEvery
			}
			w.run(within)
			stays := w.peers[1].holds
			w.run(announceWait) // meanwhile the second one serves them with the address hidden
			if stays || w.peers[1].holds || w.cache != first {
				t.Fatalf("healed %s %d ms later: the second node holds: %v, visitors know the first: %v", heals, after, w.peers[1].holds, w.cache == first)
			}
		}
	}
}

// On overloaded nodes timers run late, independently of each other. The address
// must not move between such nodes.
func TestLateNodesKeepTheHolder(t *testing.T) {
	for seed := range uint64(20) {
		every, interval := 100*time.Millisecond, 100*time.Millisecond
		if seed%2 == 1 { // as nodes have it
			every, interval = 40*time.Millisecond, 200*time.Millisecond
		}
		r := rand.New(rand.NewPCG(seed, 1))
		w := &world{now: epoch}
		for i := range 3 {
			w.peers = append(w.peers, &peer{
				c:        Settings{Source: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), Interval: interval, Every: every, Asks: every < interval, Priority: 100},
				lateness: func() time.Duration { return time.Duration(r.IntN(600)) * time.Millisecond },
			})
			w.step(w.peers[i], Event{Kind: LinkUp})
		}
		w.run(20 * time.Second)
		holds := func() (out []int) {
			for i, p := range w.peers {
				if p.holds {
					out = append(out, i)
				}
			}
			return out
		}
		first, changes := holds(), 0
		for range 600 {
			w.run(100 * time.Millisecond)
			if now := holds(); !slices.Equal(now, first) {
				first, changes = now, changes+1
			}
		}
		if len(first) != 1 || changes > 2 {
			t.Errorf("seed %d: %d changes in a minute, in the end %v hold", seed, changes, first)
		}
	}
}

func TestElection(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		fenced := rapid.Bool().Draw(t, "fenced")
		preempt := rapid.Bool().Draw(t, "preempt")
		asks := rapid.Bool().Draw(t, "asks")
		w := &world{now: epoch, fence: t.Fatalf}
		for i := range rapid.IntRange(1, 4).Draw(t, "nodes") {
			w.peers = append(w.peers, &peer{c: Settings{
				Source: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), Interval: 100 * time.Millisecond, Every: 100 * time.Millisecond,
				Priority: uint8(rapid.IntRange(impaired+1, 254).Draw(t, "priority")), Preempt: preempt, Fenced: fenced, Asks: asks,
			}})
			w.step(w.peers[i], Event{Kind: LinkUp})
		}
		for range rapid.IntRange(0, 12).Draw(t, "faults") {
			p := w.peers[rapid.IntRange(0, len(w.peers)-1).Draw(t, "who")]
			switch rapid.IntRange(0, 7).Draw(t, "what") {
			case 0:
				p.cut = !p.cut
			case 1:
				w.step(p, Event{Kind: LinkDown})
			case 2:
				w.step(p, Event{Kind: LinkUp})
			case 3:
				w.step(p, Event{Kind: Unhealthy})
			case 4:
				w.step(p, Event{Kind: Healthy})
			case 5:
				p.dead = !p.dead
				w.step(p, Event{Kind: Tick}) // the first event of a resumed process
			case 6:
				w.step(p, Event{Kind: Fault})
			case 7:
				w.step(p, Event{Kind: Limited})
			}
			w.run(time.Duration(rapid.IntRange(0, 800).Draw(t, "ms")) * time.Millisecond)
		}
		for _, p := range w.peers { // all faults end
			p.cut, p.dead = false, false
			w.step(p, Event{Kind: LinkUp})
			w.step(p, Event{Kind: Healthy})
		}
		w.run(6 * time.Second)
		holders := slices.DeleteFunc(slices.Clone(w.peers), func(p *peer) bool { return !p.holds })
		if len(holders) != 1 || holders[0].s.Phase != Active {
			t.Fatalf("%d holders at the end", len(holders))
		}
		if preempt {
			for _, p := range w.peers {
				if p.c.Priority > holders[0].c.Priority {
					t.Fatalf("priority %d holds before %d", holders[0].c.Priority, p.c.Priority)
				}
			}
		}
		// The holder does not change without cause.
		at := holders[0].s
		w.run(2 * time.Second)
		if !holders[0].holds || holders[0].s.Phase != at.Phase {
			t.Fatal("the holder changed without cause")
		}
		// During a planned stop there is always a holder, unless a lease must be
		// transferred.
		if len(w.peers) > 1 {
			w.step(holders[0], Event{Kind: Stop})
			for range 1000 {
				w.run(time.Millisecond)
				if n := slices.IndexFunc(w.peers, func(p *peer) bool { return p.holds }); n < 0 && !fenced {
					t.Fatal("nobody held during a planned handover")
				}
			}
			if holders[0].s.Phase != Stopped || holders[0].holds {
				t.Fatalf("stopped node is %v, holds %v", holders[0].s.Phase, holders[0].holds)
			}
		}
	})
}

// A holder whose process is late, and not gone, keeps the address.
func TestSilentHolderIsNotGone(t *testing.T) {
	w := &world{now: epoch}
	for i := range 2 {
		w.peers = append(w.peers, &peer{c: Settings{Source: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), Priority: uint8(200 - i),
			Interval: 200 * time.Millisecond, Every: 40 * time.Millisecond, Asks: true}})
		w.step(w.peers[i], Event{Kind: LinkUp})
	}
	w.run(2 * time.Second)
	w.peers[0].dead = true
	w.run(2 * time.Second)
	w.peers[0].dead = false
	w.run(time.Second)
	if !w.peers[0].holds || w.peers[1].holds {
		t.Error("the address has moved")
	}
}

// A backup that can find out that the holder is gone does not wait for its silence.
func TestGoneHolderIsReplacedAtOnce(t *testing.T) {
	for after := range 40 {
		w := &world{now: epoch}
		for i := range 3 {
			w.peers = append(w.peers, &peer{c: Settings{Source: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), Priority: uint8(100 + i),
				Interval: 200 * time.Millisecond, Every: 40 * time.Millisecond, Asks: true}})
			w.step(w.peers[i], Event{Kind: LinkUp})
		}
		w.run(2*time.Second + time.Duration(after)*time.Millisecond)
		i := slices.IndexFunc(w.peers, func(p *peer) bool { return p.holds })
		w.peers[i].cut = true
		w.run(80 * time.Millisecond) // without the time that it takes to find out
		holders := 0
		for j, p := range w.peers {
			if j != i && p.holds {
				holders++
			}
			if j != i && p.holds && p.s.Succeeds {
				t.Error("the new holder thinks that the previous one is alive")
			}
		}
		if holders != 1 {
			t.Fatalf("%d new holders", holders)
		}
	}
}

// Without preemption the holder changes only for one that serves better.
func TestHealthierNodeTakesOver(t *testing.T) {
	kinds := []Kind{Healthy, Limited, Unhealthy}
	for holder, its := range kinds {
		for backup, other := range kinds {
			w := &world{now: epoch}
			for i := range 2 {
				w.peers = append(w.peers, &peer{c: Settings{Source: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), Interval: time.Second, Every: time.Second, Priority: uint8(100 + 154*i)}})
			}
			for _, p := range w.peers {
				w.step(p, Event{Kind: LinkUp})
				w.run(5 * time.Second)
			}
			w.step(w.peers[1], Event{Kind: other})
			w.step(w.peers[0], Event{Kind: its})
			w.run(5 * time.Second)
			if moves := backup < holder; w.peers[0].holds == moves || w.peers[1].holds != moves {
				t.Errorf("holder: %v, holds %v; backup: %v, holds %v", its, w.peers[0].holds, other, w.peers[1].holds)
			}
		}
	}
}

func TestUnhealthyHolderYields(t *testing.T) {
	for _, preempt := range []bool{true, false} {
		w := &world{now: epoch}
		for i := range 2 {
			w.peers = append(w.peers, &peer{c: Settings{
				Source: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), Interval: 100 * time.Millisecond, Every: 100 * time.Millisecond, Priority: uint8(200 - 50*i), Preempt: preempt,
			}})
			w.step(w.peers[i], Event{Kind: LinkUp})
		}
		w.run(time.Second)
		if !w.peers[0].holds {
			t.Fatal("the node of higher priority does not hold")
		}
		w.step(w.peers[0], Event{Kind: Unhealthy})
		w.run(600 * time.Millisecond)
		if w.peers[0].holds || !w.peers[1].holds {
			t.Errorf("preempt %v: the unhealthy node still holds", preempt)
		}
	}
}
