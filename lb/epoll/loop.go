// Package epoll runs sockets on event loops. A [Loop] is one goroutine for any number
// of connections, without a goroutine, a timer or an allocation for each of them. It
// is meant for code that passes bytes on and never blocks; everything else is easier
// with package net.
//
// Only [Loop.Do] and [Loop.Load] may be called from other goroutines.
package epoll

import (
	"encoding/binary"
	"iter"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// A Handler gets the events of a socket.
type Handler interface {
	// Ready is called when something has changed: there are data to read, the peer has
	// closed, or what waited to be written is on its way. It may be called without need.
	Ready()
	// Expired is called after the deadline.
	Expired()
}

const (
	// tick is how exact deadlines are, so that many of them cost little.
	tick = 10 * time.Millisecond
	// share is how long a loop runs before the other goroutines of its processor do.
	share = 4 * time.Millisecond

	never = time.Duration(math.MaxInt64)
)

// A Loop handles the events of its sockets, one at a time.
type Loop struct {
	fd      int
	wake    Socket    // an eventfd
	sockets []*Socket // by descriptor
	turns   int32     // sockets so far
	round   uint64    // counts the waits for events
	busy    []*Socket // have more to do, but let others go first
	resumed []*Socket // the last such list, to use its memory again
	events  [256]unix.EpollEvent
	stopped bool

	// After is called after the events of a turn, unless it is nil.
	After func()
	ring  *ring       // see Transfer; nil where it is not permitted
	asked bool        // for the ring
	rooms [][]byte    // what Transfer has read
	ops   []operation // the last ones, to use their memory again

	load atomic.Int32 // see Load, times loadSpan

	began, wall time.Time
	now, next   time.Duration // since began; no deadline is before next
	period      moderation    // lasts for share

	mu    sync.Mutex
	calls []func()
	ended bool
}

// New makes a loop; Run must be called to release its resources.
func New() (*Loop, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	l := &Loop{fd: fd, began: time.Now(), next: never, round: 1}
	l.wall = l.began
	wake, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err == nil {
		err = l.Add(&l.wake, wake, (*waker)(l))
	}
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	return l, nil
}

// Run handles events until Stop is called, and closes the sockets that are left.
func (l *Loop) Run() {
	for !l.stopped {
		n, err := unix.EpollWait(l.fd, l.events[:], l.timeout())
		if err != nil {
			n = 0 // EINTR
		}
		l.now = time.Since(l.began)
		l.wall = l.began.Add(l.now)
		l.round++
		if load, now := l.load.Load(), int32((n+len(l.busy))*loadSpan); load != now {
			l.load.Store(load + (now-load)/loadSpan)
		}
		for i := range l.events[:n] {
			l.dispatch(&l.events[i])
		}
		l.resume()
		if l.After != nil {
			l.After()
		}
		if l.now >= l.next {
			l.expire()
		}
		if l.now-l.period.began > share {
			l.period.next(l.now)
			runtime.Gosched()
		} else if len(l.busy) == 0 && l.period.pauses(n) {
			sleep(pause)
		}
	}
	l.mu.Lock()
	l.ended = true
	l.mu.Unlock()
	(*waker)(l).Ready() // a call may bring a socket that must be closed
	for _, s := range l.sockets {
		if s != nil {
			s.Close()
		}
	}
	if l.ring != nil {
		l.ring.close()
	}
	unix.Close(l.fd)
}

// Stop ends Run after the current events.
func (l *Loop) Stop() { l.stopped = true }

// Now is the time at which the current events were received.
func (l *Loop) Now() time.Time { return l.wall }

// Handlers returns those of the open sockets. They may be closed meanwhile.
func (l *Loop) Handlers() iter.Seq[Handler] {
	return func(yield func(Handler) bool) {
		for _, s := range l.sockets {
			if s != nil && s.loop != nil && !yield(s.handler) {
				return
			}
		}
	}
}

// Load is how many sockets had something to do at a time, on average of the last times: one if
// the loop waits for events, many if they wait for it. It may be called from everywhere.
func (l *Loop) Load() int { return int(l.load.Load() / loadSpan) }

// loadSpan is the weight of the past in Load.
const loadSpan = 16

// Do calls f in the loop. It returns false if that has ended.
func (l *Loop) Do(f func()) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return false
	}
	l.calls = append(l.calls, f)
	if len(l.calls) == 1 {
		var one [8]byte
		binary.NativeEndian.PutUint64(one[:], 1)
		_, _ = unix.Write(l.wake.fd, one[:]) // fails only if it is signaled already
	}
	return true
}

// waker handles the event of Do.
type waker Loop

func (w *waker) Expired() {}
func (w *waker) Ready() {
	var count [8]byte
	_, _ = w.wake.Read(count[:])
	w.mu.Lock()
	calls := w.calls
	w.calls = nil
	w.mu.Unlock()
	for _, f := range calls {
		f()
	}
}

func (l *Loop) timeout() int {
	switch {
	case len(l.busy) > 0:
		return 0
	case l.next == never:
		return -1
	}
	return int(max(0, l.next-l.now)/time.Millisecond) + 1
}

func (l *Loop) dispatch(e *unix.EpollEvent) {
	s := l.sockets[e.Fd]
	if s == nil || s.turn != e.Pad { // closed by an event before this one
		return
	}
	l.period.count(&s.event, l.now)
	const ends = unix.EPOLLHUP | unix.EPOLLERR
	s.readable = s.readable || e.Events&(unix.EPOLLIN|unix.EPOLLRDHUP|ends) != 0
	s.half = s.half || e.Events&(unix.EPOLLRDHUP|ends) != 0
	s.dead = s.dead || e.Events&ends != 0
	if s.opening {
		s.opened()
	}
	if len(s.out) > 0 && !s.dead {
		s.flush()
	}
	s.handler.Ready()
}

// resume continues with the sockets that have let others go first.
func (l *Loop) resume() {
	l.busy, l.resumed = l.resumed[:0], l.busy
	for _, s := range l.resumed {
		if s != nil {
			s.queued = false
			s.handler.Ready()
		}
	}
}

func (l *Loop) expire() {
	l.next = never
	for _, s := range l.sockets {
		switch {
		case s == nil || s.deadline == 0:
		case s.deadline <= l.now:
			s.deadline = 0
			s.handler.Expired()
		default:
			l.next = min(l.next, s.deadline)
		}
	}
	l.next = max(l.next, l.now+tick)
}
