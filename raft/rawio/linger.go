package rawio

import (
	"net"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// lingerTime is how long a thread sleeps in poll(2) for the next message.
	lingerTime = 2 * time.Millisecond
	// yieldEvery is half of the time slice of a goroutine. After that, Go 1.27 wakes other threads during its system calls.
	yieldEvery = 5 * time.Millisecond
)

// lingering counts threads in linger. Each keeps one of Go's processors for a while, so at most half of those are used for it.
var lingering atomic.Int32

// linger reports whether there is something to read, now or soon.
func linger(fd uintptr) bool {
	var limit time.Duration
	defer lingering.Add(-1)
	if int(lingering.Add(1)) <= runtime.GOMAXPROCS(0)/2 {
		limit = lingerTime
	}
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, int(limit.Milliseconds()))
	return n > 0
}

// Linger is Adopt for a socket of any kind whose reader uses the disk between two messages. While these follow each other
// within 2 ms, its thread sleeps in poll(2) instead of leaving the socket to Go's poller. Read may so notice a deadline or
// Close that much later.
//
// Each time that all goroutines have waited, the next blocking system call makes Go's scheduler look at its threads every
// 20 µs (sysmon in Go 1.27). That takes a sixth of the time of a small write to two disks.
func Linger(c net.Conn) *Conn { return adopt(NewConn(c), &lingerer{}) }

// lingerer is the state of a socket from Linger, whose readers take turns.
type lingerer struct {
	quick   bool      // the last Read has waited for less than lingerTime
	yielded time.Time // when the reader has let the scheduler run; zero if it has waited in Go's poller since
}

// around returns read with a first attempt that lingers.
func (l *lingerer) around(read func(fd uintptr) (done bool)) func(uintptr) bool {
	began, first := time.Now(), true
	return func(fd uintptr) bool {
		done := read(fd)
		if !done && first && l.quick {
			l.yield()
			done = linger(fd) && read(fd)
		}
		first = false
		if !done {
			l.yielded = time.Time{}
		}
		l.quick = time.Since(began) < lingerTime
		return done
	}
}

// yield also wakes a thread for Go's poller: this one may have been it, and the other connections would have to wait.
func (l *lingerer) yield() {
	if time.Since(l.yielded) > yieldEvery {
		runtime.Gosched()
		l.yielded = time.Now()
	}
}
