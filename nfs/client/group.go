package client

import "sync"

// group is a sync.WaitGroup whose Go may be called at any time: callers of a client do not wait for its Close.
type group struct {
	mu      sync.Mutex
	running int
	idle    chan struct{} // closed when running falls to zero
}

// Go calls f in a new goroutine, also after Wait: f may have to release something. It ends at once then, since the client
// is closed.
func (g *group) Go(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running++; g.running == 1 {
		g.idle = make(chan struct{})
	}
	go func() {
		defer g.done()
		f()
	}()
}

func (g *group) done() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running--; g.running == 0 {
		close(g.idle)
	}
}

// Wait waits for the goroutines that were started before it, and for those that are started while any of them runs.
func (g *group) Wait() {
	g.mu.Lock()
	idle := g.idle
	g.mu.Unlock()
	if idle != nil {
		<-idle
	}
}
