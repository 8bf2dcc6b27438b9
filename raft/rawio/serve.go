package rawio

import (
	"cmp"
	"runtime"
	"sync"
	"time"
)

// ReadRequest reads a request from a connection, and returns the function that answers it, which may take any time. more
// says that it has read beyond the end of the request.
type ReadRequest func() (answer func(), more bool, err error)

// Serve answers requests concurrently, until read returns an error or the connection is closed. It calls read from one
// goroutine at a time. Nobody else may read, and there must be no read deadline. Calls of both functions may go on after it
// has returned: work has their goroutines.
//
// On a unix socket from Adopt, requests that come one after the other are read and answered by one thread. Another one wakes
// up only if a request arrives during an answer (the leader/followers pattern).
func (c *Conn) Serve(work *sync.WaitGroup, read ReadRequest) error {
	if s, ok := c.Conn.(*socket); ok {
		return (&server{socket: s, work: work, read: read}).follow()
	}
	for {
		answer, _, err := read()
		if err != nil {
			return err
		}
		work.Go(answer)
	}
}

// server has at most one leader, who reads. While there is none, the watch next is on.
type server struct {
	*socket
	work *sync.WaitGroup
	read ReadRequest

	mu  sync.Mutex // also guards next
	led bool
	err error // of read
}

// follow starts a leader whenever a request finds none. To start a goroutine also wakes a thread for Go's poller, so the
// other connections of the process do not wait while the leader's thread is blocked.
func (s *server) follow() error {
	closed := s.next.raw.Read(func(ep uintptr) bool {
		if take(ep); s.setLed(true) {
			s.work.Go(s.lead)
		}
		return false
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.err, asNet(closed))
}

// setLed reports whether that was a change.
func (s *server) setLed(led bool) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	changed, s.led = s.led != led, led
	s.next.turn(!led)
	return changed
}

// lead answers requests until there is none, or another leader.
func (s *server) lead() {
	for yielded := time.Now(); s.linger(); {
		answer, more, err := s.read()
		for ; err == nil && more; answer, more, err = s.read() {
			s.work.Go(answer)
		}
		if err != nil {
			s.mu.Lock()
			s.err = err
			s.mu.Unlock()
			s.next.file.Close() // ends follow
			return
		}
		s.in.turn(false)
		s.setLed(false)
		answer()
		if !s.setLed(true) {
			return
		}
		if time.Since(yielded) > yieldEvery {
			runtime.Gosched()
			yielded = time.Now()
		}
	}
	s.setLed(false)
}

// linger reports whether there is something to read, now or soon.
func (s *socket) linger() (readable bool) {
	_ = s.raw.Control(func(fd uintptr) { readable = linger(fd) }) // after an error, follow waits or ends
	return readable
}
