package mount

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestProcessLooksOnlyWhereThatHelps(t *testing.T) {
	for _, tc := range []struct {
		name                    string
		pause                   time.Duration
		large, crowded, waiting bool
	}{
		{name: "slow program", pause: lookTime},
		{name: "large requests", large: true},
		{name: "busy machine", crowded: true},
		{name: "a request waits for the server", waiting: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := pace{crowded: func() bool { return tc.crowded }}
			looks := func() (ok bool) {
				for range 10 * sampleEvery {
					time.Sleep(tc.pause)
					p.arrived(tc.large)
					p.answered()
					_, ok = p.look()
				}
				return ok
			}
			if tc.waiting {
				p.arrived(false)
			}
			if looks() {
				t.Errorf("%s: it looks", tc.name)
			}
			if tc.pause, tc.large, tc.crowded = 0, false, false; tc.waiting {
				p.answered()
			}
			if !looks() {
				t.Errorf("%s: it does not look again when that is over", tc.name)
			}
		})
	}
}

func TestRunnableThreadsAreCounted(t *testing.T) {
	if n := runnable(); n < 1 {
		t.Errorf("%d threads are runnable, although this one runs", n)
	}
}
