package copies

import (
	"slices"
	"time"
)

// A pace lets writers add half as much to the log as is sent of it to a copy that catches up, and maxQueued more. To read
// and send the log is slower than to write it, so that copy would otherwise fall further behind.
type pace struct {
	of *Primary // whose mu guards the rest

	credit int       // bytes that may be written without waiting
	moved  time.Time // when the copy has last taken some
}

func (p *Primary) beginPace() *pace {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := &pace{of: p, credit: maxQueued}
	p.paces = append(p.paces, c)
	return c
}

func (c *pace) sent(bytes int) {
	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	if c.credit < 0 && c.credit+bytes/2 >= 0 {
		c.of.change.Broadcast()
	}
	c.credit, c.moved = c.credit+bytes/2, time.Now()
}

// end may be called again.
func (c *pace) end() {
	p := c.of
	p.mu.Lock()
	defer p.mu.Unlock()
	p.paces = slices.DeleteFunc(p.paces, func(other *pace) bool { return other == c })
	p.change.Broadcast()
}

// progress is a writer that only tells how many bytes it gets.
type progress func(bytes int)

func (f progress) Write(b []byte) (int, error) {
	f(len(b))
	return len(b), nil
}

// Pacing implements store.Shipper.
func (p *Primary) Pacing() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for node := range p.links {
		if !p.counted[node] && time.Since(p.heard[node]) < p.patience() {
			return true
		}
	}
	return slices.ContainsFunc(p.paces, func(c *pace) bool { return time.Since(c.moved) < p.patience() })
}

// keepPace holds up a batch that was sent at a time while it exceeds a credit, unless that copy takes no log
// at present. Called with mu held.
func (p *Primary) keepPace(sent time.Time, bytes int) {
	for _, c := range p.paces {
		c.credit -= bytes
	}
	p.waitWhile(sent, func() bool {
		return slices.ContainsFunc(p.paces, func(c *pace) bool { return c.credit < 0 && sent.Sub(c.moved) < p.patience() })
	})
	for _, c := range p.paces {
		c.credit = max(c.credit, 0) // later batches do not wait for this one
	}
}
