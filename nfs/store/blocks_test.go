package store

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestBlocksAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all, want := noBlocks(), map[uint64]bool{}
		for range rapid.IntRange(0, 5).Draw(t, "runs") {
			more, first := noBlocks(), rapid.Uint64Range(0, 3*sumBlocks).Draw(t, "first")
			for i := range rapid.Uint64Range(1, 2*sumBlocks+1).Draw(t, "length") {
				more.add(first + i)
				want[first+i] = true
			}
			all.merge(more)
		}
		for i := range uint64(6 * sumBlocks) {
			if all.has(i) != want[i] {
				t.Fatalf("has(%d) is %t", i, all.has(i))
			}
		}
		var got []uint64
		for first, n := range all.runs() {
			if n < 1 || n > sumBlocks {
				t.Fatalf("a run of %d blocks", n)
			}
			for i := range uint64(n) {
				got = append(got, first+i)
			}
		}
		if !slices.Equal(got, slices.Sorted(maps.Keys(want))) || all.empty() != (len(want) == 0) {
			t.Fatalf("the runs have %v", got)
		}
	})
}
