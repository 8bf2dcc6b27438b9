package mount

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestProcessPollsOnlyWhereThatHelps(t *testing.T) {
	for _, tc := range []struct {
		name                    string
		pause                   time.Duration
		large, crowded, waiting bool
	}{
		{name: "slow program", pause: pollTime},
		{name: "large requests", large: true},
		{name: "busy machine", crowded: true},
		{name: "a request waits for the server", waiting: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := busyPoll{crowded: func() bool { return tc.crowded }}
			polls := func() (ok bool) {
				for range 10 * sampleEvery {
					time.Sleep(tc.pause)
					p.arrived(tc.large)
					p.answered()
					_, ok = p.poll()
				}
				return ok
			}
			if tc.waiting {
				p.arrived(false)
			}
			if polls() {
				t.Errorf("%s: it polls", tc.name)
			}
			if tc.pause, tc.large, tc.crowded = 0, false, false; tc.waiting {
				p.answered()
			}
			if !polls() {
				t.Errorf("%s: it does not poll again when that is over", tc.name)
			}
		})
	}
}

func TestRunnableThreadsAreCounted(t *testing.T) {
	if n := runnable(); n < 1 {
		t.Errorf("%d threads are runnable, although this one runs", n)
	}
}
