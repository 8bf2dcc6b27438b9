package lb

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Passive ejection: a target that could not be reached gets no requests for
// this long. The time doubles with each further failure. After it, a single
// trial request decides.
const (
	ejectBase = time.Second
	ejectMax  = 30 * time.Second
	probeHold = time.Second // how long other requests wait for the result of the trial
)

// target is the state of a backend that persists when the table is replaced:
// requests in flight, health as seen by traffic, and pooled connections.
type target struct {
	id, addr, service, release string
	proxyProtocol              int // see Backend
	mark                       string

	inflight atomic.Int64
	closed   atomic.Bool // draining or removed: accepts no new requests
	quiet    func()      // called when a closed target has nothing in flight any more
	count    *releaseCount

	until atomic.Int64 // ejected until, Unix nanoseconds; 0 is not ejected
	trial atomic.Bool  // the trial request is in progress
	mu    sync.Mutex
	fails int
	idle  []*upstream // newest last
	gone  bool        // not in the table: keep no idle connections
}

// begin counts a request as in flight, unless the target is closed. It
// increments first and checks second, while Swap closes first and its caller
// reads the count second: a count of zero after Swap is final.
func (t *target) begin() bool {
	t.inflight.Add(1)
	if t.closed.Load() {
		t.end()
		return false
	}
	return true
}

func (t *target) end() {
	if t.inflight.Add(-1) == 0 && t.closed.Load() {
		t.quiet()
	}
}

// available reports whether the target may get a request now. When an ejection
// has expired, it returns true to one caller, whose request is the trial.
func (t *target) available(now time.Time) bool {
	u := t.until.Load()
	if u == 0 {
		return true
	}
	if now.UnixNano() < u {
		return false
	}
	if !t.until.CompareAndSwap(u, now.Add(probeHold).UnixNano()) {
		return false
	}
	t.trial.Store(true)
	return true
}

// failedOnce reports whether the target has failed only once since it answered. That may have been one request, and is
// no reason to take their sessions from other visitors.
func (t *target) failedOnce() bool {
	if t.until.Load() == 0 {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.fails == 1
}

// fault records that the target could not be reached, and reports whether it
// was healthy until then.
func (t *target) fault(now time.Time) (first bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.UnixNano() < t.until.Load() && !t.trial.Swap(false) {
		return false // the request began before the ejection
	}
	hold := min(ejectBase<<min(t.fails, 10), ejectMax)
	t.fails++
	t.until.Store(now.Add(hold).UnixNano())
	return t.fails == 1
}

// healthy records a response, and reports whether that ended an ejection.
func (t *target) healthy() (back bool) {
	if t.until.Load() == 0 {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.until.Store(0)
	t.trial.Store(false)
	t.fails = 0
	return true
}

// tally is what successive tables share of a service.
type tally struct {
	next     atomic.Uint64 // so that Swap does not restart the round-robin
	admitted atomic.Int64  // requests that may reach a backend, see Proxy.admit
}

// pool is the set of one service's targets in one table.
type pool struct {
	service  Service
	targets  []*target
	weights  []int
	schedule []int
	*tally
	none  *releaseCount // counts requests for which there was no backend
	plain bool          // no target needs more than the request
}

// pick chooses a target that is not in tried: the next one in round-robin
// order, unless another one, chosen at random, has fewer requests in flight
// (power of two choices). Ejected targets are skipped unless no other is left.
func (p *pool) pick(tried []*target, now time.Time, random func(n int) int) *target {
	if len(p.schedule) == 0 {
		return nil
	}
	n := len(p.schedule)
	start := int((p.next.Add(1) - 1) % uint64(n))
	first := p.scan(start, tried, now)
	if first < 0 {
		return p.leastEjected(tried)
	}
	if len(p.targets) > 1 && p.targets[first].until.Load() == 0 {
		second := p.schedule[random(n)]
		t := p.targets[second]
		if second != first && t.until.Load() == 0 && !contains(tried, t) &&
			t.inflight.Load()*int64(p.weights[first]) < p.targets[first].inflight.Load()*int64(p.weights[second]) {
			first = second
		}
	}
	return p.targets[first]
}

func (p *pool) scan(start int, tried []*target, now time.Time) int {
	for i := range p.schedule {
		at := p.schedule[(start+i)%len(p.schedule)]
		if t := p.targets[at]; !contains(tried, t) && t.available(now) {
			return at
		}
	}
	return -1
}

// leastEjected returns the ejected target whose ejection ends first, so that
// ejections never leave a service without a target.
func (p *pool) leastEjected(tried []*target) *target {
	var best *target
	for _, t := range p.targets {
		if !contains(tried, t) && (best == nil || t.until.Load() < best.until.Load()) {
			best = t
		}
	}
	return best
}

func contains(ts []*target, t *target) bool {
	return slices.Contains(ts, t)
}
