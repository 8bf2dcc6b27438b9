package raft

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestContactTimeoutFollowsRecentGaps(t *testing.T) {
	const ms = time.Millisecond
	type message struct {
		after time.Duration // since the one before
		term  uint64
	}
	gaps := func(n int) []message { return slices.Repeat([]message{{4000 * ms, 1}}, n) }
	for name, c := range map[string]struct {
		messages []message
		check    time.Duration // how often this process gets to run
		silent   time.Duration // after the messages
		timeout  time.Duration
		overdue  bool
	}{
		"heartbeats in time":                      {[]message{{100 * ms, 1}, {140 * ms, 1}, {140 * ms, 1}}, contactCheck, contactTimeout + contactCheck, contactTimeout, true},
		"a short silence":                         {[]message{{100 * ms, 1}}, contactCheck, 400 * ms, contactTimeout, false},
		"one gap changes nothing":                 {[]message{{100 * ms, 1}, {3000 * ms, 1}}, contactCheck, contactTimeout + contactCheck, contactTimeout, true},
		"two gaps raise the timeout":              {[]message{{100 * ms, 1}, {400 * ms, 1}, {3000 * ms, 1}}, contactCheck, 1000 * ms, 1200 * ms, false},
		"the timeout is bounded":                  {gaps(7), contactCheck, maxContactTimeout + contactCheck, maxContactTimeout, true},
		"two outages":                             {gaps(2), contactCheck, 2600 * ms, gapWeight, true},
		"three outages":                           {gaps(3), contactCheck, 2600 * ms, 2 * gapWeight, false},
		"a new leader comes late, not heartbeats": {[]message{{100 * ms, 1}, {900 * ms, 2}, {900 * ms, 3}}, contactCheck, contactTimeout + contactCheck, contactTimeout, true},
		"gaps are forgotten":                      {[]message{{100 * ms, 1}, {900 * ms, 1}, {900 * ms, 1}, {gapMemory, 2}, {gapMemory, 3}}, contactCheck, 100 * ms, contactTimeout, false},
		"this process does not run":               {[]message{{100 * ms, 1}}, time.Second, 5 * time.Second, contactTimeout, false},
	} {
		t.Run(name, func(t *testing.T) {
			var m contact
			now, last, term := time.Unix(1000, 0), time.Unix(1000, 0), uint64(1)
			wait := func(d, check time.Duration) {
				for end := now.Add(d); now.Before(end); {
					now = now.Add(min(check, end.Sub(now)))
					m.observe(now, last, term, false)
				}
			}
			m.observe(now, last, term, false)
			for _, s := range c.messages {
				wait(s.after, contactCheck)
				last, term = now, s.term
				m.observe(now, last, term, false)
			}
			wait(c.silent, c.check)
			if got := m.timeout(); (got - c.timeout).Abs() > 10*contactCheck {
				t.Errorf("the timeout is %v, want %v", got, c.timeout)
			}
			if got := m.overdue() >= 0; got != c.overdue {
				t.Errorf("overdue after %v: %v, want %v", c.silent, got, c.overdue)
			}
		})
	}
}

// A leader without contact steps down. That is no end of the silence: it must not wait longer for later leaders.
func TestStepDownIsNoContact(t *testing.T) {
	var m contact
	now := time.Unix(1000, 0)
	for term := uint64(1); term < 8; term += 2 {
		last := now
		for range 20 { // it leads, and is cut off
			now = now.Add(contactCheck)
			m.observe(now, last, term, true)
		}
		for range 2 { // raft names an older contact at first, and then the present time
			last = last.Add(contactCheck)
			m.observe(now, last, term, false)
			now = now.Add(contactTimeout)
			last = now
			m.observe(now, last, term, false)
		}
		now = now.Add(time.Second)
		m.observe(now, now, term+1, false) // the new leader
	}
	if got := m.timeout(); got != contactTimeout {
		t.Errorf("the timeout is %v, want %v; gaps %v", got, contactTimeout, m.gaps)
	}
}

// After an outage, several late answers arrive one after the other.
func TestOneOutageIsOneGap(t *testing.T) {
	var m contact
	now := time.Unix(1000, 0)
	last := now
	m.observe(now, last, 1, true)
	for range 60 {
		now = now.Add(contactCheck)
		m.observe(now, last, 1, true)
	}
	for range 3 {
		now, last = now.Add(contactCheck), last.Add(time.Millisecond)
		m.observe(now, last, 1, true)
	}
	if got := m.timeout(); got != contactTimeout {
		t.Errorf("the timeout is %v, want %v; gaps %v", got, contactTimeout, m.gaps)
	}
}

// While the cable of this machine is out, all messages are late.
func TestLossOfTheOwnLinkIsNoGap(t *testing.T) {
	losses := "1"
	c := contact{linkLosses: func() string { return losses }, losses: "1"}
	now := time.Unix(1000, 0)
	outage := func(took time.Duration) {
		for range 2 {
			c.addGap(gap{duration: duration{now, took}})
			now = now.Add(10 * time.Millisecond)
		}
		now = now.Add(5 * time.Second)
	}
	for range 4 {
		losses += "1"
		outage(time.Second)
	}
	if got := c.timeout(); got != contactTimeout {
		t.Errorf("the timeout is %v after losses of the link, want %v", got, contactTimeout)
	}
	const late = 800 * time.Millisecond
	outage(late)
	outage(late)
	if got := c.timeout(); got != gapFactor*late {
		t.Errorf("the timeout is %v after late messages, want %v", got, gapFactor*late)
	}
}

// Votes are late where disks are slow: they must not raise the limit from which on a disk counts as slow.
func TestLateVotesExcuseNoDisk(t *testing.T) {
	var c contact
	c.addVote(time.Now().Add(-600 * time.Millisecond))
	c.addVote(time.Now().Add(-400 * time.Millisecond))
	if c.timeout() < gapFactor*400*time.Millisecond || c.heartbeatDelay() != 0 {
		t.Errorf("after two late votes: timeout %s, delay of heartbeats %s", c.timeout(), c.heartbeatDelay())
	}
	for _, took := range []time.Duration{300 * time.Millisecond, 500 * time.Millisecond} {
		c.addGap(gap{duration: duration{time.Now(), took}})
	}
	if got := c.heartbeatDelay(); got != 300*time.Millisecond {
		t.Errorf("after two gaps heartbeats are late by %s", got)
	}
}

// A vote request that was sent during an outage may be answered before the next heartbeat comes, or after it.
func TestVotesDuringAnOutageAreForgotten(t *testing.T) {
	for _, vote := range []time.Duration{3 * time.Second, 5 * time.Second} {
		var c contact
		now := time.Unix(1000, 0)
		c.addGap(gap{duration: duration{now, 4 * time.Second}})
		c.addGap(gap{duration: duration{now, vote}, vote: true})
		c.forget(now.Add(overlapMemory + contactCheck))
		if got := c.timeout(); got != contactTimeout {
			t.Errorf("the timeout is %v after a vote of %v, want %v", got, vote, contactTimeout)
		}
	}
}

// When the link of a lost leader works again, it answers the vote requests of those who have replaced it.
func TestAnswersAfterTheElectionAreNoGaps(t *testing.T) {
	for _, decided := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			trans := &transport{contact: new(contact)}
			trans.leaderInTime.Store(decided)
			for range 2 {
				if err := trans.vote(func() error { time.Sleep(time.Second); return nil }); err != nil {
					t.Fatal(err)
				}
			}
			if late := trans.contact.timeout() > contactTimeout; late == decided {
				t.Errorf("with a leader %v, messages count as late: %v", decided, late)
			}
		})
	}
}

// While heartbeats come in time, the measurement hardly wakes the process. A silence is noticed as soon as with constant checks.
func TestContactIsCheckedWhenItIsMissing(t *testing.T) {
	var c contact
	now, checks := time.Unix(1000, 0), 0
	last := now
	run := func(d time.Duration, every time.Duration) {
		for end := now.Add(d); now.Before(end) && c.overdue() < 0; checks++ {
			now = now.Add(c.next(now))
			for every > 0 && now.Sub(last) >= every {
				last = last.Add(every)
			}
			c.observe(now, last, 1, false)
		}
	}
	c.observe(now, last, 1, false)
	run(10*time.Second, 105*time.Millisecond)
	if checks > 120 {
		t.Errorf("%d checks in ten seconds with heartbeats", checks)
	}
	run(time.Minute, 0)
	if late := now.Sub(last) - contactTimeout; late < 0 || late > contactCheck || c.timeout() != contactTimeout {
		t.Errorf("a silence was noticed %s after the timeout of %s", late, c.timeout())
	}
}
