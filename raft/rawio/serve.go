package rawio

import (
	"cmp"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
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

const (
	// lingerTime is how long the leader's thread sleeps in poll(2) for the next request.
	lingerTime = 2 * time.Millisecond
	// yieldEvery is half of the time slice of a goroutine. After that, Go 1.26 wakes other threads during its system calls.
	yieldEvery = 5 * time.Millisecond
)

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

// lingering counts threads in linger. Each keeps one of Go's processors for a while, so at most half of those are used for it.
var lingering atomic.Int32

// linger reports whether there is something to read, now or soon.
func (s *socket) linger() (readable bool) {
	var limit time.Duration
	defer lingering.Add(-1)
	if int(lingering.Add(1)) <= runtime.GOMAXPROCS(0)/2 {
		limit = lingerTime
	}
	_ = s.raw.Control(func(fd uintptr) { // after an error, follow waits or ends
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, int(limit.Milliseconds()))
		readable = n > 0
	})
	return readable
}
