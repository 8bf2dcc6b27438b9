package restic

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestSilenceIsReported(t *testing.T) {
	for _, c := range []struct {
		lasts []string // calls that begin 10 s after each other
		want  string
	}{
		{[]string{"14s", "14s", "14s"}, "[]"},
		{[]string{"70s"}, "[15s 30s 1m0s]"},
		{[]string{"35s", "25s"}, "[15s 30s]"},
		{[]string{"40s", "1s", "1s", "1s"}, "[]"},
		{[]string{"1s", "16s"}, "[15s]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var got []time.Duration
			s := ReportSlow(&calls{remove: func(_ context.Context, lasts string) error {
				d, err := time.ParseDuration(lasts)
				time.Sleep(d)
				return err
			}}, func(waited time.Duration) { got = append(got, waited) })
			var all sync.WaitGroup
			for _, lasts := range c.lasts {
				all.Go(func() { _ = s.Remove(t.Context(), lasts) })
				time.Sleep(10 * time.Second)
			}
			all.Wait()
			if time.Sleep(time.Hour); fmt.Sprint(got) != c.want {
				t.Errorf("calls of %v: reports after %v, want %s", c.lasts, got, c.want)
			}
		})
	}
}
