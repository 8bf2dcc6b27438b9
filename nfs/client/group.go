package client

import "sync"

// group is a sync.WaitGroup whose Go may be called at any time: callers of a client do not wait for its Close.
type group struct {
	mu     sync.Mutex
	ending bool
	wg     sync.WaitGroup
}

// Go calls f in a new goroutine, also after Wait: f may have to release something.
func (g *group) Go(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ending {
		go f() // ends at once, since the client is closed
		return
	}
	g.wg.Go(f)
}

// Wait waits for the goroutines that were started before it.
func (g *group) Wait() {
	g.mu.Lock()
	g.ending = true
	g.mu.Unlock()
	g.wg.Wait()
}
