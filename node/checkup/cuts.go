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
)

// Cuts has the pairs of running nodes that cannot call each other. Gossip counts both as alive as long as a third node reaches
// them. Nodes are given by id. Safe for concurrent use; the zero value has none.
type Cuts struct {
	mu       sync.Mutex
	seen     map[call]time.Time  // since when each has failed in every sample
	callers  map[string][]string // see From
	isolated map[string]bool
}

type call struct{ from, to string }

// note takes the faults of a sample.
func (c *Cuts) note(faults []gossip.Fault, voters []string, answers func(id string) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.seen
	c.seen, c.callers, c.isolated = map[call]time.Time{}, map[string][]string{}, map[string]bool{}
	cut := map[call]bool{}
	fails := func(k call, hold time.Duration) {
		if c.seen[k] = cmp.Or(before[k], time.Now()); time.Since(c.seen[k]) >= hold {
			cut[k], c.callers[k.to] = true, append(c.callers[k.to], k.from)
		}
	}
	for _, f := range faults {
		switch {
		case f.Kind == gossip.FaultDatagrams, !answers(f.From), !answers(f.To):
		case f.Kind == gossip.FaultCut, f.Kind == gossip.FaultOneWay: // a call needs both directions
			fails(call{f.From, f.To}, cutTime)
			fails(call{f.To, f.From}, cutTime)
		default:
			fails(call{f.From, f.To}, callsCutTime)
		}
	}
	for k := range cut {
		for _, id := range []string{k.from, k.to} {
			votes, reached := slices.Contains(voters, id), 0
			for _, v := range voters {
				if answers(v) && !cut[call{id, v}] && !(votes && cut[call{v, id}]) { // agents fetch the state themselves
					reached++
				}
			}
			c.isolated[id] = reached == 0 || votes && reached <= len(voters)/2
		}
	}
}

// From returns the nodes that cannot call one. The caller must not modify the result.
func (c *Cuts) From(id string) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.callers[id]
}

// Isolated reports whether cuts leave a master that votes without a majority, or another node without any such master.
func (c *Cuts) Isolated(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.isolated[id]
}
