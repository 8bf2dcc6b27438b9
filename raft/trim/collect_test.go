package trim

import (
	"context"
	"runtime"
	"runtime/metrics"
	"testing"
	"testing/synctest"
	"time"
)

func gcPercent() uint64 {
	s := []metrics.Sample{{Name: "/gc/gogc:percent"}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}

var garbage []byte

func TestGarbageIsCollectedEarlierWhileIdle(t *testing.T) {
	runtime.GC() // also below: one in the background would change the live heap between adapt and expect
	before := gcPercent()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { adapt(ctx); close(ended) }()
		expect := func(when string, want uint64) {
			t.Helper()
			synctest.Wait()
			if got := gcPercent(); got != want {
				t.Errorf("%s: GC at %d %%, not %d", when, got, want)
			}
		}
		expect("at the start", uint64(idlePercentNow()))
		garbage = make([]byte, 2*idleRate)
		runtime.GC()
		time.Sleep(adaptEvery)
		expect("under load", before)
		time.Sleep(adaptEvery)
		expect("after the load", uint64(idlePercentNow()))
		cancel()
		<-ended
		expect("after the end", before)
	})
}
