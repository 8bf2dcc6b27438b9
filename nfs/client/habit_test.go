package client

import (
	"testing"

	"pgregory.net/rapid"
)

func TestHabit(t *testing.T) {
	var kept steps
	run := func(h *habit, syncs ...int) (early []int) {
		for i, n := range syncs {
			for w := range n {
				if h.wrote() {
					early = append(early, 10*i+w+1)
				}
			}
			h.synced()
		}
		return early
	}
	journal := func(syncs ...int) []int {
		h := habit{steps: kept}
		defer func() { kept = h.steps }()
		return run(&h, syncs...)
	}
	for range habitTimes {
		if early := journal(5, 1); early != nil {
			t.Errorf("predicts too early: %v", early)
		}
	}
	if early := journal(5, 1); len(early) != 2 || early[0] != 5 || early[1] != 11 {
		t.Errorf("of a journal with 5 writes, fsync, a write and fsync: %v", early)
	}
	journal(7, 1)
	if early := journal(7, 1); len(early) != 0 {
		t.Errorf("predicts what has changed: %v", early)
	}
	if early := run(&habit{}, 1, 1, 1, 1, 1, 1); len(early) != 2 {
		t.Errorf("of a file with an fsync after each write: %v", early)
	}
}

// Whatever a program did before, what it does now is predicted after a few times.
func TestHabitIsLearnedAfterAnyOther(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		var kept steps
		for _, n := range rapid.SliceOfN(rapid.IntRange(2, 9), 1, 10).Draw(r, "writes") {
			for i := range habitTimes + 1 {
				h := habit{steps: kept}
				for _, writes := range []int{n, 1} {
					for range writes - 1 {
						h.wrote()
					}
					if !h.wrote() && i == habitTimes {
						r.Fatalf("the fsync after %d writes is not predicted: %v", writes, kept)
					}
					h.synced()
				}
				kept = h.steps
			}
		}
	})
}
