package raft

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"appliance/raft/sleep"
)

const (
	// normalGap is the longest interval between two heartbeats when all is well.
	normalGap = 150 * time.Millisecond
	// gapMemory is how long a gap counts. The contact timeout is up to gapFactor times the second longest of these gaps:
	// one gap alone means nothing, since a cable was pulled or a machine stood still.
	gapMemory = 30 * time.Second
	gapFactor = 3
	gapsKept  = 8
	// gapWeight is how much each gap after the first can add to the timeout. An overload causes many gaps. A few long ones
	// are outages, which must not delay the end of the next one much.
	gapWeight = 2500 * time.Millisecond
	// overlapMemory is how long a gap counts that overlaps a longer one, if either is a vote. A node that is cut off asks for votes
	// again and again, and gets all answers when it is back. Overload begins like that, too, but has caused more gaps by then.
	overlapMemory = 2 * time.Second
	// maxContactTimeout bounds the contact timeout.
	maxContactTimeout = 10 * time.Second
)

// contact measures how long this node has been without contact: a follower with its leader, a leader with a majority.
// Time in which this process did not run does not count, and the timeout follows from gaps that ended by themselves.
// Safe for concurrent use.
type contact struct {
	mu        sync.Mutex
	checked   time.Time     // last call of observe
	pause     time.Duration // until the next one, see next
	last      time.Time     // last contact, as of then
	lastTerm  uint64        // term of the last contact
	ledTerm   uint64        // last term in which this node led
	endedTerm uint64        // last term whose leader is known to have ended
	silent    time.Duration // time without contact, as far as this process ran
	gaps      []gap         // the longest recent ones that ended in the term in which they began
	term      uint64        // current term
	termBegan time.Time
	pace      pace // has its own lock

	linkLosses func() string // see there; nil: unknown
	losses     string        // its last result
	cutUntil   time.Time     // the last loss of this machine's link was before this
}

// gap is a time without contact.
type gap struct {
	duration
	vote bool // from a vote request to its response, which waits for the voter's disk
}

func (g gap) began() time.Time { return g.end.Add(-g.took) }

// repeats reports whether two gaps may have one cause.
func (g gap) repeats(o gap) bool {
	return (g.vote || o.vote) && g.began().Before(o.end) && o.began().Before(g.end)
}

// next returns how long to wait before the next call of observe: until the present silence would be a gap, at a time at
// which other timers fire, too, and then contactCheck. Usually a heartbeat comes before that.
func (c *contact) next(now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pause = contactCheck
	if c.silent < normalGap {
		c.pause = normalGap - c.silent
		c.pause += sleep.NextAfter(now.Add(c.pause), 2*contactCheck)
	}
	return c.pause
}

// observe updates the measurement. It is called when next says so, or as soon as this process gets to run. When a leader
// steps down, raft gives that time as its last contact (runLeader in hashicorp/raft): in the same term it had none.
func (c *contact) observe(now, last time.Time, term uint64, leads bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ran := min(now.Sub(c.checked), max(c.pause, contactCheck)+contactCheck)
	c.checked = now
	c.forget(now)
	if c.term != term {
		c.term, c.termBegan = term, now
	}
	if leads {
		c.ledTerm = term
	}
	if last.Equal(c.last) {
		c.silent += ran
		return
	}
	if c.lastTerm == term && (leads || c.ledTerm != term) {
		c.addGap(gap{duration: duration{now, c.silent}})
	}
	c.last, c.lastTerm, c.silent = last, term, min(c.silent+ran, now.Sub(last))
}

// forget removes the gaps that count no longer. It is called under the lock.
func (c *contact) forget(now time.Time) {
	for i, g := range slices.Backward(c.gaps) {
		if age := now.Sub(g.end); age > gapMemory || age > overlapMemory && slices.ContainsFunc(c.gaps[:i], g.repeats) {
			c.gaps = slices.Delete(c.gaps, i, i+1)
		}
	}
}

// addGap keeps the longest gaps. It is called under the lock. When a link works again, several messages end the same
// silence: that is one gap; and none if it was the link of this machine, since that says nothing about the others.
func (c *contact) addGap(g gap) {
	if g.took > normalGap && c.linkLosses != nil {
		if losses := c.linkLosses(); losses != c.losses {
			c.losses, c.cutUntil = losses, g.end
		}
	}
	if g.began().Before(c.cutUntil) {
		return
	}
	same := slices.IndexFunc(c.gaps, func(o gap) bool { return o.vote == g.vote && o.began().Sub(g.began()).Abs() < normalGap })
	switch {
	case g.took <= normalGap:
	case same < 0:
		c.gaps = append(c.gaps, g)
	case c.gaps[same].took < g.took:
		c.gaps[same] = g
	}
	slices.SortFunc(c.gaps, func(a, b gap) int { return cmp.Compare(b.took, a.took) })
	c.gaps = c.gaps[:min(len(c.gaps), gapsKept)]
}

// addVote notes how long a vote took. Without a leader nothing else shows that messages are late.
func (c *contact) addVote(began time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.addGap(gap{duration{now, now.Sub(began)}, true})
}

// heartbeatDelay is how late messages are that wait for no disk: their second longest gap, 0 if there is only one.
func (c *contact) heartbeatDelay() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	seen := 0
	for _, g := range c.gaps {
		if !g.vote {
			seen++
		}
		if seen == 2 {
			return g.took
		}
	}
	return 0
}

// timeout is how long this node may be without contact now.
func (c *contact) timeout() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	timeout := contactTimeout
	for longer, g := range c.gaps {
		timeout = max(timeout, min(gapFactor*g.took, time.Duration(longer)*gapWeight))
	}
	return min(timeout, maxContactTimeout)
}

// endTerm notes that the leader of a term has ended. Its messages are not late, so the timeout is the usual one until there
// is contact in a later term.
func (c *contact) endTerm(term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endedTerm = term
}

// overdue is by how much the time without contact exceeds the timeout; negative before that.
func (c *contact) overdue() time.Duration {
	timeout := c.timeout()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.endedTerm > 0 && c.lastTerm <= c.endedTerm {
		timeout = contactTimeout
	}
	return c.silent - timeout
}

// extraTime is what a call between masters gets on top of its usual timeout.
func (c *contact) extraTime() time.Duration { return (c.slowdown() - 1) * time.Second }

// termAge is how long ago the current term began.
func (c *contact) termAge(now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return now.Sub(c.termBegan)
}

// maxSlowdown bounds how much longer elections may take: who has lost one waits for the next.
const maxSlowdown = 4

// slowdown is the factor by which election timeouts are longer than usual: where heartbeats are late, votes are, too.
func (c *contact) slowdown() time.Duration {
	for f := time.Duration(1); ; f *= 2 {
		if f == maxSlowdown || f*contactTimeout >= c.timeout() {
			return f
		}
	}
}

// patience is the factor for all that waits for votes: those are late with messages, and with disks.
func (c *contact) patience() time.Duration { return max(c.slowdown(), c.pace.get()) }

// Strained reports whether messages between the masters are late: their machines or links are overloaded. Moves of
// leadership that can wait should wait until it is over.
func (n *Node) Strained() bool { return n.contact.timeout() > contactTimeout }

// watchContact updates n.contact, and raft's own timeouts by it.
func (n *Node) watchContact(ctx context.Context) {
	for sleep.For(ctx, n.contact.next(time.Now())) == nil {
		leads, last, term := n.IsLeader(), n.raft.LastContact(), n.raft.CurrentTerm()
		if leads {
			last = n.confirmedAt("")
		}
		n.contact.observe(time.Now(), last, term, leads)
		overdue := n.contact.overdue() >= 0
		n.trans.leaderInTime.Store(!overdue)
		n.trans.grace.Store(int64(n.contact.timeout() - contactTimeout))
		n.setTimeouts(leads)
		if overdue && !leads {
			select {
			case n.leaderSilent <- struct{}{}:
			default:
			}
		}
	}
}

// setTimeouts sets raft's own timeouts. The interval of a leader's heartbeats follows from HeartbeatTimeout.
func (n *Node) setTimeouts(leads bool) {
	conf := n.raft.ReloadableConfig()
	wanted := conf
	wanted.ElectionTimeout = n.contact.patience() * electionTimeout
	wanted.HeartbeatTimeout = wanted.ElectionTimeout
	if leads { // without the pace: raft refuses proposals for its ElectionTimeout if a transfer of leadership fails
		wanted.ElectionTimeout, wanted.HeartbeatTimeout = n.contact.slowdown()*electionTimeout, electionTimeout
	}
	if wanted == conf {
		return
	}
	if err := n.raft.ReloadConfig(wanted); err != nil {
		n.log.Warn("raft refuses its new timeouts", "err", err)
	}
}

// confirmedAt returns the latest time at which a majority of the voters, this node included, is known to have accepted
// this node as leader: when the requests were sent that they have answered. follower is one that accepts it now.
func (n *Node) confirmedAt(follower string) time.Time {
	now := time.Now()
	voters, err := n.voters()
	if err != nil || len(voters) == 0 {
		return time.Time{}
	}
	var at []time.Time
	for _, s := range voters {
		if s.ID == n.conf.ID || s.ID == follower {
			at = append(at, now)
		} else {
			at = append(at, n.trans.lastAnswered(hraft.ServerID(s.ID)))
		}
	}
	slices.SortFunc(at, func(a, b time.Time) int { return b.Compare(a) })
	return at[len(at)/2]
}
