package chaos

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// requests returns how many requests a client makes in its second minute on a host with one processor, if each costs that
// much of it.
func requests(t *testing.T, cost time.Duration, suspended bool) (n int, mean time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		l := &load{stats: newRecorder()}
		if resume := l.throttle.suspend(); !suspended {
			resume()
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		began := time.Now()
		spent := make(chan time.Duration, 1)
		spent <- 0
		go l.throttle.run(ctx, func() (busy, idle time.Duration) {
			busy = min(<-spent, time.Since(began))
			spent <- busy
			return busy, time.Since(began) - busy
		})
		l.repeat(ctx, "client", time.Second, 10*time.Millisecond, func(context.Context) error {
			spent <- cost + <-spent
			if time.Since(began)/time.Minute == 1 {
				n++
			}
			return nil
		})
		mean = l.throttle.mean()
	})
	return n, mean
}

func TestOnlySlowHostsGetLessLoad(t *testing.T) {
	const full = 6000
	for _, c := range []struct {
		host        string
		cost        time.Duration
		suspended   bool
		least, most int
	}{
		{"fast", 7 * time.Millisecond, false, full, full},
		{"slow", 30 * time.Millisecond, false, full / 6, full / 3}, // it can carry a third
		{"hopeless", time.Second, false, full / 11, full/11 + 1},
		{"overloaded on purpose", time.Second, true, full, full},
	} {
		n, mean := requests(t, c.cost, c.suspended)
		if n < c.least || n > c.most || (mean == 0) != (n == full) {
			t.Errorf("%s host: %d requests, want %d to %d; the report says that %s were added", c.host, n, c.least, c.most, mean)
		}
	}
}
