package raft

import (
	"testing"
	"time"
)

func TestSlowDisk(t *testing.T) {
	now := time.Unix(1000, 0)
	ago := func(ms int) time.Time { return now.Add(-time.Duration(ms) * time.Millisecond) }
	type write struct{ endedAgo, took int } // ms
	for name, c := range map[string]struct {
		writes  []write
		running int // ms
		slow    bool
	}{
		"idle":                        {nil, 0, false},
		"fast":                        {[]write{{300, 1}, {200, 2}, {100, 1}}, 0, false},
		"one stall":                   {[]write{{3000, 1}}, 1500, false},
		"log and probe in one stall":  {[]write{{101, 1500}, {100, 800}}, 0, false},
		"the probe of it still runs":  {[]write{{1, 1500}}, 800, false},
		"stall among fast ones":       {[]write{{400, 1}, {300, 900}, {100, 1}}, 0, false},
		"slow":                        {[]write{{1500, 300}, {1200, 300}, {900, 300}}, 0, true},
		"slow long ago":               {[]write{{9500, 300}, {9200, 300}, {8900, 300}}, 0, false},
		"each write lasts long":       {[]write{{1500, 1500}}, 1500, true},
		"slow and then a fast one":    {[]write{{1500, 300}, {1200, 300}, {10, 1}}, 0, true},
		"as many fast ones as slow":   {[]write{{1500, 300}, {1200, 300}, {10, 1}, {5, 1}}, 0, false},
		"the first write of all runs": {nil, 3000, false},
	} {
		t.Run(name, func(t *testing.T) {
			l := &diskLog{}
			for _, w := range c.writes {
				l.recent.add(ago(w.endedAgo), time.Duration(w.took)*time.Millisecond)
			}
			if c.running > 0 {
				l.since.Store(ago(c.running).UnixNano())
			}
			if got := l.slow(now, slowWrite); got != c.slow {
				t.Errorf("slow %v", got)
			}
		})
	}
}

func TestOneStallIsNotUsual(t *testing.T) {
	const ms = time.Millisecond
	now := time.Unix(1000, 0)
	type write struct{ endedAgo, took time.Duration }
	for name, c := range map[string]struct {
		writes        []write
		running, want time.Duration
	}{
		"none":                       {nil, 0, 0},
		"one after the other":        {[]write{{600 * ms, 300 * ms}, {300 * ms, 300 * ms}}, 0, 300 * ms},
		"one, and another that runs": {[]write{{900 * ms, 300 * ms}}, 400 * ms, 300 * ms},
		"log and probe in one stall": {[]write{{101 * ms, 8000 * ms}, {100 * ms, 7000 * ms}}, 0, 0},
		"one of them still runs":     {[]write{{ms, 8000 * ms}}, 7000 * ms, 0},
		"a fast one after them":      {[]write{{101 * ms, 8000 * ms}, {100 * ms, 7000 * ms}, {0, ms}}, 0, ms},
		"long ago":                   {[]write{{9000 * ms, 300 * ms}, {8000 * ms, 300 * ms}}, 0, 0},
	} {
		var d durations
		for _, w := range c.writes {
			d.add(now.Add(-w.endedAgo), w.took)
		}
		if got := d.usual(now.Add(-writeWindow), now, c.running); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
