package vip

import (
	"net/netip"
	"time"

	"appliance/raft/sleep"
)

// A Phase of an instance: those of RFC 9568 section 6.4, and three more.
type Phase string

const (
	Down     Phase = "down"     // no link, or not started
	Backup   Phase = "backup"   // another node holds the addresses, or will
	Claiming Phase = "claiming" // waiting for the lease; holds nothing
	Active   Phase = "active"   // holds the addresses
	Leaving  Phase = "leaving"  // stopping: holds them until the successor's first advert
	Stopped  Phase = "stopped"
)

// Holds reports whether this node has the addresses in the phase.
func (p Phase) Holds() bool { return p == Active || p == Leaving }

// impaired is the highest priority of a node whose proxy does not serve. A
// healthy backup takes over from such a node even where preemption is off. Nodes
// that serve a part have exactly this one, and take over from lower ones.
const impaired = 10

// Settings of the state machine.
type Settings struct {
	Source   netip.Addr    // decides between equal priorities
	Priority uint8         // 11..254, or 255 for an owner
	Interval time.Duration // between adverts, as they say
	Every    time.Duration // between adverts, in fact: Interval or less
	Preempt  bool
	Asks     bool // the caller can find out whether a silent holder is gone
	Fenced   bool // only the owner of the lease may hold the addresses
}

// Health is how well a node's proxy serves. The addresses go to a node with the best one.
type Health int

// The degrees of health, from the best one.
const (
	Serves     Health = iota // at all its ports
	ServesPart               // at some of them
	Fails                    // at none, or the node is drained
)

// State of an instance. Step returns the next one.
type State struct {
	Phase          Phase
	Health         Health        // of the node's proxy
	Wake           time.Time     // when to call Step with Tick
	HolderInterval time.Duration // advert interval of the current holder
	LastStep       time.Time     // time of the latest Step
	Until          time.Time     // end of the lease, when fenced
	Succeeds       bool          // the previous holder lives: it has handed over, or will step down
	heardAt        time.Time     // last advert of another node
	pace           time.Duration // time between the last two
	downAt         time.Time     // when a backup takes over
	askAt          time.Time     // when a backup asks whether the holder is gone
	gone           bool          // it is
	announced      int           // announcements made since the takeover
	announceAt     time.Time     // when the next announcement is due
	advertAt       time.Time     // when the next advert is due
	renewAt        time.Time     // when to renew the lease
	claimedAt      time.Time     // when Claiming began
	lowerAt        time.Time     // last advert of a holder with a lower priority, which should yield
	lateness       time.Duration // worst recent delay of this node's timers while it held the addresses
	lateAt         time.Time     // time of that delay
	rechecked      bool          // a late timer has already been given another interval
}

// An Event is what happened.
type Event struct {
	Kind   Kind
	From   netip.Addr // of Received
	Advert Advert     // of Received
	Until  time.Time  // of Granted
}

// Kind of an event.
type Kind int

const (
	Tick       Kind = iota // Wake was reached
	LinkUp                 // the interface works; also the first event
	LinkDown               // the interface does not work
	Received               // a peer's advert, of our VRID
	Unhealthy              // the proxy stopped serving
	Healthy                // the proxy serves again
	Limited                // the proxy serves a part
	Granted                // this node has the lease until Until
	Denied                 // another node has the lease
	LeaseError             // the lease service did not answer
	Gone                   // the silent holder's process or machine has ended
	Late                   // the silent holder's process exists
	Fault                  // an action failed
	Stop                   // hand over and stop
	Resume                 // this machine has the addresses already, from a previous process
	Leave                  // another process of this machine continues
)

func (k Kind) String() string {
	return [...]string{"tick", "link up", "link down", "advert received", "proxy unhealthy", "proxy healthy", "proxy limited", "lease granted", "lease denied", "lease error", "holder gone", "holder late", "fault", "stop", "previous process held it", "another process continues"}[k]
}

// An Action is to be carried out by the caller of Step, in order.
type Action int

const (
	AddAddress Action = iota
	RemoveAddress
	SendAdvert
	SendLeave // an advert of priority 0
	Announce  // gratuitous ARP or unsolicited NA
	Ask       // find out whether the silent holder is gone; Gone or Late follows
	Acquire   // acquire or renew the lease; Granted, Denied or LeaseError follows
	Release   // release the lease
)

// announceAfter are the delays of announcements, counted from the takeover.
// They are repeated because a switch or host may miss one, and the previous
// holder's kernel may have answered a late ARP request.
var announceAfter = []time.Duration{0, 100 * time.Millisecond, 400 * time.Millisecond, time.Second, 2 * time.Second, 4 * time.Second}

// announceWait is how long the one of two holders that stays leaves the visitors to the other one, which goes on
// serving them (lateVisitors). Until its packet filter has changed, it would reset their connections.
const announceWait = 500 * time.Millisecond

// announceEvery is the interval of announcements after that. They correct the
// caches of hosts and switches after a replaced switch, or after a conflict
// with another holder that was noticed on one side only.
const announceEvery = 10 * time.Second

// priority is the node's current priority, reduced while its proxy does not
// serve.
func (c Settings) priority(s State) uint8 {
	switch s.Health {
	case Fails:
		return min(max(1, c.Priority/25), impaired-1)
	case ServesPart:
		return impaired
	}
	return c.Priority
}

func (c Settings) skew(s State) time.Duration {
	return time.Duration(256-int(c.priority(s))) * s.HolderInterval / 256
}

// stagger separates the takeovers of backups with equal priority, which all
// receive the holder's last advert at once: two simultaneous takeovers would
// briefly send visitors to both. The leaving holder keeps the addresses
// meanwhile.
func (c Settings) stagger(interval time.Duration) time.Duration {
	const places = 8
	host := c.Source.As16()
	return time.Duration(host[15]%places) * interval / (2 * places)
}

// suspicion is how long a holder may be silent before a backup asks whether it is gone.
// Older versions send adverts less often.
func (c Settings) suspicion(s State) time.Duration {
	return 4 * min(max(s.pace, c.Every), s.HolderInterval) / 3
}

// patience is how long a holder may be silent whose process exists: on an overloaded
// machine it is late. If it hangs, its kernel removes the addresses after lifetime.
const patience = 2500 * time.Millisecond

// stall is how long a holder may not have been scheduled without stepping down.
func (c Settings) stall(s State) time.Duration {
	if c.Asks && !c.Fenced {
		return max(patience, c.MasterDown(s))
	}
	return c.MasterDown(s)
}

// wait sets when a backup takes over, and Wake.
func (c Settings) wait(s State, until time.Time) State {
	s.downAt, s.Wake = until, until
	if c.Asks && s.askAt.Before(until) && !s.askAt.IsZero() && !s.gone {
		s.Wake = s.askAt
	}
	return s
}

const (
	// lateMemory is how long a delay is taken into account.
	lateMemory = 10 * time.Second
	// slowest limits the advert interval of a delayed node, as a multiple of the
	// configured one.
	slowest = 10
)

// recordLateness records how late the holder's timer ran.
func (s State) recordLateness(now time.Time) State {
	if late := now.Sub(s.Wake); late >= s.lateness || now.Sub(s.lateAt) > lateMemory {
		s.lateness, s.lateAt = max(0, late), now
	}
	return s
}

// advertInterval is the interval that a holder announces in its adverts. If its
// timers run late it announces a longer one, so that backups wait longer for
// it.
func (c Settings) advertInterval(s State) time.Duration {
	if s.lateness < c.Interval/2 {
		return c.Interval
	}
	return min(c.Interval+s.lateness, slowest*c.Interval, maxAdvert).Truncate(centisecond)
}

// MasterDown is the time without adverts after which a backup takes over
// (Active_Down_Interval).
func (c Settings) MasterDown(s State) time.Duration { return 3*s.HolderInterval + c.skew(s) }

// Step is the state machine. It is a pure function; an event that has no
// meaning in a phase changes nothing.
func Step(c Settings, s State, e Event, now time.Time) (State, []Action) {
	if s.Phase == "" {
		s.Phase = Down
	}
	if s.HolderInterval == 0 {
		s.HolderInterval = c.Interval
	}
	if s.Phase == Active && e.Kind == Tick && !s.Wake.IsZero() {
		s = s.recordLateness(now)
	}
	stalled := s.Phase.Holds() && !s.LastStep.IsZero() && now.Sub(s.LastStep) > c.stall(s)
	expired := s.Phase.Holds() && c.Fenced && !now.Before(s.Until)
	s.LastStep = now
	var acts []Action
	if stalled || expired {
		// Other nodes may have taken over: release the addresses first, then handle
		// the event.
		s, acts = c.stepDown(s, now)
	}
	s, more := c.step(s, e, now)
	acts = append(acts, more...)
	return s, acts
}

func (c Settings) step(s State, e Event, now time.Time) (State, []Action) {
	switch e.Kind {
	case Healthy:
		s.Health = Serves
	case Limited:
		s.Health = ServesPart
	case Unhealthy:
		s.Health = Fails
	case LinkUp:
		if s.Phase == Down {
			return c.backup(s, now), nil
		}
	case LinkDown:
		if s.Phase != Stopped {
			held := s.Phase
			s, acts := c.stepDown(s, now)
			s.Phase, s.Wake = Down, time.Time{}
			if held == Leaving {
				s.Phase = Stopped
			}
			return s, acts
		}
	case Stop:
		return c.stop(s, now)
	case Resume:
		if s.Phase == Backup && !c.Fenced {
			return c.takeOver(s, now)
		}
	case Leave: // other nodes notice nothing
		s.Phase = Stopped
	case Fault:
		if s.Phase.Holds() {
			return c.stepDown(s, now)
		}
	case Received:
		return c.received(s, e, now)
	case Granted:
		return c.granted(s, e, now)
	case Denied:
		return c.denied(s, now)
	case Gone:
		if s.Phase == Backup && !s.gone && now.Sub(s.heardAt) >= c.suspicion(s) {
			s.gone = true
			return c.wait(s, now.Add(c.stagger(c.Every))), nil
		}
	case Late:
		if until := s.heardAt.Add(patience); s.Phase == Backup && !s.gone && !s.askAt.IsZero() && until.After(s.downAt) {
			return c.wait(s, until), nil
		}
	case LeaseError:
		if s.Phase == Claiming {
			return c.abandonClaim(s, now), nil
		}
		// A holder whose renewal failed keeps the addresses until its lease expires.
	case Tick:
		return c.tick(s, now)
	}
	return s, nil
}

func (c Settings) backup(s State, now time.Time) State {
	s.Phase, s.HolderInterval, s.rechecked, s.gone, s.askAt = Backup, c.Interval, false, false, time.Time{}
	if c.Priority == 255 && s.Health == Serves {
		return c.wait(s, now)
	}
	return c.wait(s, now.Add(c.MasterDown(s)))
}

// stepDown releases addresses and lease and makes the node a backup.
func (c Settings) stepDown(s State, now time.Time) (State, []Action) {
	var acts []Action
	if s.Phase.Holds() {
		acts = append(acts, RemoveAddress)
	}
	if c.Fenced && (s.Phase.Holds() || s.Phase == Claiming) {
		acts = append(acts, Release)
	}
	if s.Phase == Leaving {
		s.Phase = Stopped
		return s, acts
	}
	return c.backup(s, now), acts
}

func (c Settings) stop(s State, now time.Time) (State, []Action) {
	switch {
	case s.Phase == Active && c.Fenced: // the successor cannot get the lease before it is released
		s.Phase = Stopped
		return s, []Action{RemoveAddress, Release, SendLeave}
	case s.Phase == Active:
		s.Phase, s.advertAt = Leaving, now.Add(c.Interval)
		s.Wake = now.Add(c.MasterDown(s))
		return s, []Action{SendLeave}
	case s.Phase == Claiming:
		s.Phase = Stopped
		return s, []Action{Release}
	case s.Phase == Leaving:
		return s, nil
	}
	s.Phase = Stopped
	return s, nil
}

func (c Settings) takeOver(s State, now time.Time) (State, []Action) {
	s.Succeeds = !s.gone && now.Sub(s.heardAt) < c.MasterDown(s)
	s.Phase, s.announced = Active, 1
	s.announceAt = now.Add(announceAfter[1])
	s.advertAt = now.Add(c.Every)
	s.HolderInterval = c.advertInterval(s)
	return c.setWake(s, now), []Action{AddAddress, SendAdvert, Announce}
}

// scheduleAnnounce sets the time of the next announcement.
func (s State) scheduleAnnounce() State {
	pause := announceEvery
	if s.announced++; s.announced < len(announceAfter) {
		pause = announceAfter[s.announced] - announceAfter[s.announced-1]
	}
	s.announceAt = s.announceAt.Add(pause)
	return s
}

// setWake sets Wake of a holder to the earliest time at which something is due.
func (c Settings) setWake(s State, now time.Time) State {
	s.Wake = s.advertAt
	if s.announceAt.Before(s.Wake) {
		s.Wake = s.announceAt
	}
	if c.Fenced && s.renewAt.Before(s.Wake) {
		s.Wake = s.renewAt
	}
	if c.Fenced && s.Until.Before(s.Wake) {
		s.Wake = s.Until
	}
	return s
}

// renewal returns when to renew a lease: after a third of its remaining time,
// which leaves time for retries.
func renewal(until, now time.Time) time.Time {
	return now.Add(max(until.Sub(now)/3, 10*time.Millisecond))
}

func (c Settings) granted(s State, e Event, now time.Time) (State, []Action) {
	if !now.Before(e.Until) { // already expired
		if s.Phase == Claiming {
			return c.backup(s, now), []Action{Release}
		}
		return s, nil
	}
	switch s.Phase {
	case Claiming:
		s.Until, s.renewAt = e.Until, renewal(e.Until, now)
		return c.takeOver(s, now)
	case Active:
		s.Until, s.renewAt = e.Until, renewal(e.Until, now)
		return c.setWake(s, now), nil
	}
	return s, []Action{Release} // no longer needed
}

// denied handles that another node has the lease. That node may be dead, so
// retry until the claim times out. If it is alive with a lower priority, an
// advert makes it yield; with equal priorities that would never end.
func (c Settings) denied(s State, now time.Time) (State, []Action) {
	switch s.Phase {
	case Claiming:
		s.Wake = now.Add(c.Interval / 4)
		if !s.lowerAt.IsZero() && now.Sub(s.lowerAt) < c.MasterDown(s) {
			return s, []Action{SendAdvert}
		}
	case Active: // renewal refused: another node has the lease
		return c.stepDown(s, now)
	}
	return s, nil
}

// abandonClaim returns to Backup and waits twice as long as usual, so that a
// node that can get the lease comes first.
func (c Settings) abandonClaim(s State, now time.Time) State {
	s = c.backup(s, now)
	return c.wait(s, now.Add(2*c.MasterDown(s)))
}

func (c Settings) tick(s State, now time.Time) (State, []Action) {
	if now.Before(s.Wake) {
		return s, nil
	}
	switch s.Phase {
	case Backup:
		if now.Before(s.downAt) {
			if s.askAt.IsZero() || now.Before(s.askAt) {
				return c.wait(s, s.downAt), nil
			}
			s.askAt = now.Add(c.Interval) // if it is only late, so are its next adverts
			return c.wait(s, s.downAt), []Action{Ask}
		}
		if !s.rechecked && now.Sub(s.downAt) >= c.Interval/4 {
			// This node was late itself: adverts may be waiting in the socket.
			s.rechecked = true
			return c.wait(s, now.Add(c.Interval)), nil
		}
		if !c.Fenced {
			return c.takeOver(s, now)
		}
		s.Phase, s.claimedAt = Claiming, now
		s.Wake = now.Add(c.MasterDown(s))
		return s, []Action{Acquire}
	case Claiming:
		if now.Sub(s.claimedAt) >= c.MasterDown(s) {
			return c.abandonClaim(s, now), []Action{Release}
		}
		s.Wake = s.claimedAt.Add(c.MasterDown(s))
		return s, []Action{Acquire}
	case Leaving:
		s.Phase = Stopped
		return s, []Action{RemoveAddress}
	case Active:
		var acts []Action
		if !now.Before(s.advertAt) {
			acts = append(acts, SendAdvert)
			s.advertAt, s.HolderInterval = now.Add(sleep.NextAfter(now, c.Every)), c.advertInterval(s)
		}
		if c.Fenced && !now.Before(s.renewAt) {
			acts = append(acts, Acquire)
			s.renewAt = renewal(s.Until, now)
		}
		if !now.Before(s.announceAt) {
			acts = append(acts, Announce)
			s = s.scheduleAnnounce()
		}
		return c.setWake(s, now), acts
	}
	return s, nil
}

func (c Settings) received(s State, e Event, now time.Time) (State, []Action) {
	theirs, mine := e.Advert.Priority, c.priority(s)
	s.pace, s.heardAt, s.gone = now.Sub(s.heardAt), now, false
	switch s.Phase {
	case Backup, Claiming:
		s.HolderInterval, s.rechecked, s.askAt = e.Advert.Interval, false, now.Add(c.suspicion(s))
		switch {
		case theirs == 0, theirs <= impaired && mine >= impaired && mine > theirs:
			s.askAt = time.Time{} // it wants to be replaced
			if soon := now.Add(c.skew(s) + c.stagger(c.Interval)); s.Phase == Backup && soon.Before(s.downAt) {
				return c.wait(s, soon), nil
			}
			return s, nil
		case c.Preempt && theirs < mine:
			s.lowerAt = now
			return s, nil // let this node's timer expire
		case s.Phase == Claiming && theirs == mine && e.From.Compare(c.Source) < 0:
			return s, nil // of two claimants the one with the higher address continues
		}
		claims := s.Phase == Claiming
		s.Phase = Backup
		s = c.wait(s, now.Add(c.MasterDown(s)))
		if claims { // there is a holder
			return s, []Action{Release}
		}
	case Leaving:
		if theirs > 0 {
			s.Phase = Stopped
			return s, []Action{RemoveAddress}
		}
	case Active:
		switch {
		case theirs == 0:
			return s, []Action{SendAdvert}
		case theirs > mine || theirs == mine && e.From.Compare(c.Source) > 0:
			s, acts := c.stepDown(s, now)
			s.HolderInterval = e.Advert.Interval
			s = c.wait(s, now.Add(c.MasterDown(s)))
			// The other node must learn that there were two holders, and announce itself
			// to correct ARP caches.
			return s, append([]Action{SendAdvert}, acts...)
		default: // two holders: the other one steps down; correct ARP caches
			if s.announced > 0 {
				s.announced, s.announceAt = 0, now.Add(announceWait)
			}
			s.advertAt = now.Add(c.Every)
			return c.setWake(s, now), []Action{SendAdvert}
		}
	}
	return s, nil
}
