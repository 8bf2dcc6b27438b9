package client

import (
	"syscall"
	"time"
)

// When a caller that has got a signal is asked whether it is being killed. That takes as long as an fsync, and most
// signals are harmless: the runtime of Go sends one every 10 ms. A later one that kills is not announced.
const (
	firstPoll = 2 * time.Millisecond
	fatalPoll = 100 * time.Millisecond
)

// Caller describes the caller of a request. The zero value waits for ever and holds no locks.
type Caller struct {
	C     <-chan struct{} // closed when the caller gets a signal. A request that was already sent is still executed
	Fatal func() bool     // called after that: whether the signal kills the caller; nil means it does
	// Owners are the lock owners under which the caller may have locked the file.
	Owners []string
	// Holds reports whether the caller has the locks of another owner, too. It is asked only about those that are lost, also
	// if that happens while the request waits; nil: it has none.
	Holds func(owner string) bool
	// Opener is the open(2) that the caller uses; nil: it hears of lost data only if nobody else has.
	Opener *Opener
}

// watch observes a caller during one wait.
type watch struct {
	C         <-chan struct{} // closed when it is time to call killed
	fatal     func() bool
	signalled bool
}

func (by Caller) watch() watch { return watch{C: by.C, fatal: by.Fatal} }

// killed reports whether the caller must not wait any longer. Otherwise it replaces C.
func (w *watch) killed() bool {
	if w.fatal == nil || w.signalled && w.fatal() {
		return true
	}
	next, after := make(chan struct{}), firstPoll
	if w.signalled {
		after = fatalPoll
	}
	time.AfterFunc(after, func() { close(next) })
	w.C, w.signalled = next, true
	return false
}

// receive waits for a channel. It returns EINTR if the caller is killed before, and ErrClosed if stop is closed.
func receive[T any](by Caller, from <-chan T, stop <-chan struct{}) (v T, err error) {
	for w := by.watch(); ; {
		select {
		case v = <-from:
			return v, nil
		case <-stop:
			return v, ErrClosed
		case <-w.C:
			if w.killed() {
				return v, syscall.EINTR
			}
		}
	}
}
