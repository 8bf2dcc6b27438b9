package epoll

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// pause is how long a loop lets events collect. The kernel adds up to 50 µs, see PR_SET_TIMERSLACK(2const).
	pause = 80 * time.Microsecond
	// A loop pauses after a round with fewer than smallRound events, if in the last period they came
	// with denseGap between them or less, and from manySockets or more.
	smallRound  = 32
	denseGap    = 25 * time.Microsecond
	manySockets = 64
)

// moderation does for a loop what interrupt moderation does for a network card: being woken for
// each event costs as much as handling it. With few events a pause would collect nothing, and a few
// clients that wait for each answer would spend most of their time in it.
type moderation struct {
	began           time.Duration // the present period
	events, sockets int           // in it
	dense           bool          // the last one
}

// count notes an event of a socket, whose last one is at *last. New sockets do not count, since one client
// may open many in a period.
func (m *moderation) count(last *time.Duration, now time.Duration) {
	if m.events++; *last != 0 && *last <= m.began {
		m.sockets++
	}
	*last = now
}

// next begins another period.
func (m *moderation) next(now time.Duration) {
	*m = moderation{began: now, dense: m.sockets >= manySockets && now-m.began <= time.Duration(m.events)*denseGap}
}

// pauses reports whether the loop should wait after a round with so many events.
func (m *moderation) pauses(events int) bool { return m.dense && events < smallRound }

// sleep does not tell the scheduler, which would wake other threads, and whose timers take a millisecond.
func sleep(d time.Duration) {
	ts := unix.NsecToTimespec(int64(d))
	_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&ts)), 0, 0) // a signal may end it
}
