// Package lockrange implements the set of byte-range locks of one owner: sorted, disjoint, with
// adjacent equal ranges merged. Server and client share it, so that they agree on what is held.
package lockrange

import (
	"slices"
	"sort"
)

// Range is the bytes from Start to End inclusive. End is ^uint64(0) for "to the end".
type Range struct {
	Start, End uint64
	Write      bool
}

// Overlaps reports whether the two ranges share a byte.
func (r Range) Overlaps(o Range) bool { return r.Start <= o.End && o.Start <= r.End }

// Conflicts reports whether two owners cannot hold both ranges.
func (r Range) Conflicts(o Range) bool { return r.Overlaps(o) && (r.Write || o.Write) }

// Of makes a range from an NFS offset and length. ok is false for a zero length or an overflow
// (RFC 8881 section 18.10.3); a length of all ones means to the end.
func Of(offset, length uint64, write bool) (r Range, ok bool) {
	if length == 0 {
		return r, false
	}
	if length == ^uint64(0) {
		return Range{offset, ^uint64(0), write}, true
	}
	if offset+length-1 < offset {
		return r, false
	}
	return Range{offset, offset + length - 1, write}, true
}

// Length is the NFS length of the range.
func (r Range) Length() uint64 {
	if r.End == ^uint64(0) {
		return ^uint64(0)
	}
	return r.End - r.Start + 1
}

// Set is an owner's ranges. The zero value is empty. Not safe for concurrent use.
type Set struct{ rs []Range }

// Empty reports whether the owner holds no lock.
func (s *Set) Empty() bool { return len(s.rs) == 0 }

// Len is the number of ranges.
func (s *Set) Len() int { return len(s.rs) }

// Ranges returns a copy of the held ranges, in order.
func (s *Set) Ranges() []Range { return append([]Range(nil), s.rs...) }

// index returns that of the first range which does not end before a byte.
func (s *Set) index(at uint64) int {
	return sort.Search(len(s.rs), func(i int) bool { return s.rs[i].End >= at })
}

// Conflict returns a held range that conflicts with r.
func (s *Set) Conflict(r Range) (Range, bool) {
	for _, h := range s.rs[s.index(r.Start):] {
		if h.Conflicts(r) {
			return h, true
		}
	}
	return Range{}, false
}

// Covers reports whether each byte of r is locked, for reading or writing.
func (s *Set) Covers(r Range) bool {
	for _, h := range s.rs[s.index(r.Start):] {
		if h.Start <= r.Start && r.Start <= h.End {
			if r.End <= h.End {
				return true
			}
			r.Start = h.End + 1
		}
	}
	return false
}

// Max is how many ranges an owner may have on a file. Servers of earlier releases wait at 4,096.
const Max = 4000

// Fits reports whether a change, which is Set.Lock or Set.Unlock, stays within Max. Both can split a range.
func (s *Set) Fits(change func(*Set, Range), r Range) bool {
	if s.Len()+2 <= Max {
		return true
	}
	next := Set{s.Ranges()}
	change(&next, r)
	return next.Len() <= Max
}

// Lock adds r, which replaces (upgrades or downgrades) the owner's locks in that range.
func (s *Set) Lock(r Range) {
	s.Unlock(r)
	from := s.index(r.Start)
	to := from
	if from > 0 && s.rs[from-1].End+1 == r.Start && s.rs[from-1].Write == r.Write {
		from--
		r.Start = s.rs[from].Start
	}
	if to < len(s.rs) && s.rs[to].Start-1 == r.End && s.rs[to].Write == r.Write {
		r.End = s.rs[to].End
		to++
	}
	s.rs = slices.Replace(s.rs, from, to, r)
}

// Unlock removes the bytes of r. It splits a range that extends beyond r on both sides.
func (s *Set) Unlock(r Range) {
	from := s.index(r.Start)
	to := sort.Search(len(s.rs), func(i int) bool { return s.rs[i].Start > r.End })
	if from >= to {
		return
	}
	rest := make([]Range, 0, 2)
	if h := s.rs[from]; h.Start < r.Start {
		rest = append(rest, Range{h.Start, r.Start - 1, h.Write})
	}
	if h := s.rs[to-1]; h.End > r.End {
		rest = append(rest, Range{r.End + 1, h.End, h.Write})
	}
	s.rs = slices.Replace(s.rs, from, to, rest...)
}
