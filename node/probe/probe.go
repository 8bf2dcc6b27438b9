// Package probe distinguishes dead machines from slow ones. Gossip, and every
// call between nodes, needs an answer of a process, which may be late while
// others use the processors. A kernel with power and a network always answers:
// it accepts a connection, or refuses it if no process listens. So Prober tries
// to connect to the machines of nodes that gossip does not hear.
package probe

import (
	"context"
	"sync"
	"time"

	"appliance/raft/sleep"
	"appliance/sched"
)

const (
	// every is how often it tries each silent node's machine.
	every = time.Second
	// maxAttempts limits concurrent attempts: to a node without a network, all
	// others are silent.
	maxAttempts = 64
	// checkEvery is how often the nodes are checked, beside every change in
	// gossip.
	checkEvery = 250 * time.Millisecond
)

// Gossip knows which nodes it hears.
type Gossip interface {
	sched.Liveness
	sched.Meeter
	// Overdue returns when a node was last heard, and whether its next message
	// is late. That is known sooner than that it is not Alive.
	Overdue(node string) (last time.Time, late bool)
}

// Prober adds evidence to gossip's result: it implements sched.Liveness and
// sched.Examiner for the leader's scheduler. Set its fields before Run.
type Prober struct {
	Gossip
	// Nodes returns the addresses of the nodes to watch, by id.
	Nodes func() map[string]string
	// Connect tries to connect to a machine, see the function of that name.
	Connect func(ctx context.Context, addr string) sched.ProbeResult
	// Strain returns how much longer than usual the node may take to answer,
	// because it or this node lacks processor time.
	Strain func(node string) time.Duration

	mu      sync.Mutex
	silent  map[string]string         // addresses of the nodes that are silent now
	found   map[string]sched.Evidence // by id, for the nodes that are being watched
	changed chan struct{}
}

// Run watches silent nodes until ctx ends.
func (p *Prober) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	slots := make(chan struct{}, maxAttempts)
	gossipChanged := p.Gossip.Changed() // kept until it is closed: gossip often changes at the very time of a check
	for ctx.Err() == nil {
		for id, addr := range p.check() {
			if p.begin(id) {
				wg.Go(func() { p.watch(ctx, id, addr, slots) })
			}
		}
		select {
		case <-ctx.Done():
		case <-gossipChanged:
			gossipChanged = p.Gossip.Changed()
			p.notify()
		case <-time.After(sleep.Next(checkEvery)):
		}
	}
}

// check returns the nodes that are silent now.
func (p *Prober) check() map[string]string {
	nodes := p.Nodes()
	for id := range nodes {
		alive, _ := p.Alive(id)
		if _, late := p.Overdue(id); alive && !late && p.Met(id) {
			delete(nodes, id)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.silent = nodes
	return nodes
}

func (p *Prober) isSilent(id, addr string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.silent[id] == addr
}

// begin marks the node as watched; it returns false if it was already.
func (p *Prober) begin(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, known := p.found[id]; known {
		return false
	}
	if p.found == nil {
		p.found = map[string]sched.Evidence{}
	}
	p.found[id] = sched.Evidence{}
	return true
}

// watch repeats attempts to connect to one machine until its node is heard
// again or not watched any more.
func (p *Prober) watch(ctx context.Context, id, addr string, slots chan struct{}) {
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.found, id)
	}()
	for ctx.Err() == nil && p.isSilent(id, addr) {
		slots <- struct{}{}
		begin := time.Now()
		sign := p.Connect(ctx, addr)
		<-slots
		p.note(id, sign, begin)
		select {
		case <-ctx.Done():
		case <-time.After(every - time.Since(begin)):
		}
	}
}

// note records the result of an attempt and when it began.
func (p *Prober) note(id string, sign sched.ProbeResult, began time.Time) {
	p.mu.Lock()
	old := p.found[id]
	next := sched.Evidence{Probe: sign, Since: old.Since, Answered: old.Answered}
	if sign != old.Probe {
		next.Since = began
	}
	if sign == sched.ProcessUnresponsive || sign == sched.ProcessStopped {
		next.Answered = began
	}
	p.found[id] = next
	p.mu.Unlock()
	if sign != old.Probe {
		p.notify()
	}
}

// Examine implements sched.Examiner.
func (p *Prober) Examine(node string) sched.Evidence {
	p.mu.Lock()
	e := p.found[node]
	p.mu.Unlock()
	if last, _ := p.Overdue(node); last.After(e.Answered) {
		e.Answered = last
	}
	if p.Strain != nil {
		e.ExtraDelay = p.Strain(node)
	}
	return e
}

// Changed implements sched.Liveness. It is also closed when gossip changes.
func (p *Prober) Changed() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.changed == nil {
		p.changed = make(chan struct{})
	}
	return p.changed
}

func (p *Prober) notify() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.changed != nil {
		close(p.changed)
	}
	p.changed = make(chan struct{})
}
