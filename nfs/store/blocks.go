package store

import (
	"iter"
	"maps"
	"math"
	"math/bits"
	"slices"
)

// blocks is a set of block numbers: single ones, and all from one on.
type blocks struct {
	from   uint64
	single map[uint64]uint64 // a bit for each block, by its number divided by sumBlocks
}

// sumBlocks is the number of blocks in a word of blocks.single. A checkpoint writes as many checksums at once.
const sumBlocks = 64

func noBlocks() blocks { return blocks{from: math.MaxUint64, single: map[uint64]uint64{}} }

func (b blocks) has(i uint64) bool { return i >= b.from || b.single[i/sumBlocks]>>(i%sumBlocks)&1 != 0 }
func (b blocks) empty() bool       { return b.from == math.MaxUint64 && len(b.single) == 0 }
func (b blocks) add(i uint64)      { b.single[i/sumBlocks] |= 1 << (i % sumBlocks) }

func (b *blocks) merge(o blocks) {
	b.from = min(b.from, o.from)
	for at, word := range o.single {
		b.single[at] |= word
	}
}

// runs returns the single blocks in order: the first of consecutive ones, and their number, at most sumBlocks.
func (b blocks) runs() iter.Seq2[uint64, int] {
	return func(yield func(uint64, int) bool) {
		for _, at := range slices.Sorted(maps.Keys(b.single)) {
			for word := b.single[at]; word != 0; {
				first := bits.TrailingZeros64(word)
				n := bits.TrailingZeros64(^(word >> first))
				if !yield(at*sumBlocks+uint64(first), n) {
					return
				}
				word = word >> (first + n) << (first + n)
			}
		}
	}
}
