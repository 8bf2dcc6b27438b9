package checkup

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"appliance/discovery/gossip"
)

const (
	// cutTime is how long a fault of a link must be seen: when a node returns, the rows disagree for a moment.
	cutTime = 1500 * time.Millisecond
	// callsCutTime is cutTime if only calls are known to fail, as they also do under overload.
	callsCutTime = 15 * time.Second
	// settleTime is how much later the other links of a node may show the same fault, since working ones are probed in turns.
	settleTime = 5 * time.Second
	// handOverTime is how long a cut must have lasted before a leader that was to hand over because of it is expected to stay.
	handOverTime = 2 * settleTime
	// flapTime is how long a link between voters that was cut is expected to fail again.
	flapTime = 5 * time.Minute
)

// Cuts has the pairs of running nodes that cannot call each other. Gossip counts both as alive as long as a third node reaches
// them. Nodes are given by id. Safe for concurrent use; the zero value has none.
type Cuts struct {
	mu       sync.Mutex
	seen     map[call]time.Time  // since when each has failed in every sample
	callers  map[string][]string // see From
	isolated map[string]bool
	unfit    map[string]bool
	unfitAt  time.Time // of the last sample in which a voter was
	leader   string
	leaderAt time.Time // of the first sample with that leader
}

type call struct{ from, to string }

// cutAges says for how long calls have counted as cut.
type cutAges map[call]time.Duration

func (c cutAges) lasts(from, to string, least time.Duration) bool {
	age, cut := c[call{from, to}]
	return cut && age >= least
}

// roles are those of the nodes at the time of a sample.
type roles struct {
	leader  string // "": unknown
	voters  []string
	master  func(id string) bool
	answers func(id string) bool
}

// note takes the faults of a sample.
func (c *Cuts) note(faults []gossip.Fault, r roles) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.leader != c.leader {
		c.leader, c.leaderAt = r.leader, time.Now()
	}
	before, cut, stays := c.seen, cutAges{}, time.Since(c.leaderAt) >= handOverTime
	c.seen, c.callers, c.isolated = map[call]time.Time{}, map[string][]string{}, map[string]bool{}
	fails := func(k call, hold time.Duration) {
		c.seen[k] = cmp.Or(before[k], time.Now())
		if age := time.Since(c.seen[k]) - hold; age >= 0 {
			cut[k] = age
		}
	}
	for _, f := range faults {
		switch {
		case f.Kind == gossip.FaultDatagrams, !r.answers(f.From), !r.answers(f.To):
		case f.Kind == gossip.FaultCut, f.Kind == gossip.FaultOneWay: // a call needs both directions
			fails(call{f.From, f.To}, cutTime)
			fails(call{f.To, f.From}, cutTime)
		default:
			fails(call{f.From, f.To}, callsCutTime)
		}
	}
	for k, age := range cut {
		if age >= settleTime {
			c.callers[k.to] = append(c.callers[k.to], k.from)
		}
		c.isolated[k.from], c.isolated[k.to] = cut.isolates(k.from, r, stays), cut.isolates(k.to, r, stays)
	}
	if c.unfit = cut.unfit(r); len(c.unfit) > 0 {
		c.unfitAt = time.Now()
	}
}

// isolates implements Cuts.Isolated. stays says that the leader has had the time to hand over.
func (c cutAges) isolates(id string, r roles, stays bool) bool {
	if id == r.leader { // it would not lead without a majority
		return false
	}
	if stays && r.master(id) && c.lasts(r.leader, id, handOverTime) { // only the leader replicates the log
		return true
	}
	votes, reached := slices.Contains(r.voters, id), 0
	for _, v := range r.voters {
		if r.answers(v) && !c.lasts(id, v, 0) && !(votes && c.lasts(v, id, 0)) { // agents fetch the state themselves
			reached++
		}
	}
	return reached == 0 || votes && reached <= len(r.voters)/2
}

// unfit returns the voters for Cuts.Unfit.
func (c cutAges) unfit(r roles) map[string]bool {
	hasCut := func(id string, least time.Duration) bool {
		return slices.ContainsFunc(r.voters, func(v string) bool { return c.lasts(id, v, least) || c.lasts(v, id, least) })
	}
	if !slices.ContainsFunc(r.voters, func(v string) bool { return r.answers(v) && !hasCut(v, 0) }) {
		return nil
	}
	out := map[string]bool{}
	for _, v := range r.voters {
		if hasCut(v, settleTime) {
			out[v] = true
		}
	}
	return out
}

// From returns the nodes that have been unable to call one for settleTime. The caller must not modify the result.
func (c *Cuts) From(id string) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.callers[id]
}

// Isolated reports whether cuts leave a master without its leader, a voter without a majority, or another node without any voter.
func (c *Cuts) Isolated(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.isolated[id]
}

// Unfit reports whether a voter should not lead: it is cut off from another one, and a third one is connected to all.
func (c *Cuts) Unfit(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.unfit[id]
}

// Recent reports whether a voter was Unfit in the last five minutes, so that leadership should stay where it is.
func (c *Cuts) Recent() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.unfitAt) < flapTime
}
