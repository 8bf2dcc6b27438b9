package epoll

import (
	"testing"
	"time"
)

func TestLoopsPauseOnlyForManyEventsOfManySockets(t *testing.T) {
	var m moderation
	var now time.Duration
	for _, c := range []struct {
		name           string
		sockets, round int
		gap            time.Duration
		want           bool
	}{
		{"a crowd", 100, 1, 10 * time.Microsecond, true},
		{"a few fast clients", 24, 1, 10 * time.Microsecond, false},
		{"new connections", 100000, 1, 10 * time.Microsecond, false},
		{"many slow clients", 100, 1, 50 * time.Microsecond, false},
		{"a loop that is behind", 100, 100, 10 * time.Microsecond, false},
		{"the first event after a rest", 1000, 1, time.Second, false},
	} {
		last, i := make([]time.Duration, c.sockets), 0
		for range 3 {
			for ; now-m.began <= share; i++ {
				now += c.gap
				m.count(&last[i%c.sockets], now)
			}
			m.next(now)
		}
		if m.pauses(c.round) != c.want {
			t.Errorf("%s: pauses is %v", c.name, !c.want)
		}
	}
}
