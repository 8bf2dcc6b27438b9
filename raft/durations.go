package raft

import (
	"slices"
	"sync"
	"time"
)

// durations keeps how long the last writes took. Safe for concurrent use.
type durations struct {
	mu   sync.Mutex
	ring [32]duration
	next int
	last time.Time
}

type duration struct {
	end  time.Time
	took time.Duration
}

func (d *durations) add(end time.Time, took time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ring[d.next%len(d.ring)] = duration{end, took}
	d.next++
	d.last = end
}

// newest returns when the last write ended.
func (d *durations) newest() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.last
}

// usual returns the median duration of the writes that ended after from and followed one another: one stall delays both the
// log and a probe. The write in progress counts with its age, running, unless that is 0. The result is 0 unless there are two.
func (d *durations) usual(from, now time.Time, running time.Duration) time.Duration {
	var all []time.Duration
	if running > 0 {
		all = append(all, running)
	}
	next := now.Add(-running) // when the following write began
	d.mu.Lock()
	for age := range len(d.ring) {
		if w := d.ring[(d.next+len(d.ring)-1-age)%len(d.ring)]; w.end.After(from) && !w.end.After(next) {
			all, next = append(all, w.took), w.end.Add(-w.took)
		}
	}
	d.mu.Unlock()
	if len(all) < 2 {
		return 0
	}
	slices.Sort(all)
	return all[(len(all)-1)/2]
}

// latest returns how long the last write took.
func (d *durations) latest() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.ring[(d.next+len(d.ring)-1)%len(d.ring)].took
}

// stopwatch keeps how long the last two writes took, and since when another runs. Safe for concurrent use; of writes that
// overlap, the first to end stops it.
type stopwatch struct {
	mu           sync.Mutex
	before, last duration
	since        time.Time // zero: none runs
}

// start begins to measure a write, and returns the function that ends it.
func (s *stopwatch) start() (stop func()) {
	began := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.since = began
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.before, s.last, s.since = s.last, duration{time.Now(), time.Since(began)}, time.Time{}
	}
}

// runs reports whether a write is being measured.
func (s *stopwatch) runs() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.since.IsZero()
}

// estimate returns how long a write takes, by the one that runs and those that ended after from. A single stall counts only
// until no write runs.
func (s *stopwatch) estimate(from time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	recent := func(d duration) time.Duration {
		if d.end.After(from) {
			return d.took
		}
		return 0
	}
	if s.since.IsZero() {
		return min(recent(s.before), recent(s.last))
	}
	return max(recent(s.last), time.Since(s.since))
}
