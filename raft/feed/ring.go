package feed

import (
	"sort"
	"sync"

	"appliance/raft"
)

const (
	// ringEntries and ringBytes bound the memory of a master. At 10,000 entries a second a follower
	// may stop reading for 1.6 s before it needs a snapshot.
	ringEntries = 16 << 10
	ringBytes   = 16 << 20
)

// ring has the last applied entries. It is the observer of a replica; the streams of the followers read from it. Safe for
// concurrent use.
type ring struct {
	maxEntries, maxBytes int

	mu       sync.Mutex
	items    []item // contiguous: prev is the index of the item before
	bytes    int
	base     uint64 // index applied before the first item
	baseTerm uint64 // 0 if unknown
	wake     chan struct{}
}

func newRing(entries, bytes int) *ring {
	return &ring{maxEntries: entries, maxBytes: bytes, wake: make(chan struct{})}
}

// Applied implements raft.Observer.
func (r *ring) Applied(prev uint64, entries []raft.Entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range entries {
		r.items = append(r.items, item{prev, e})
		r.bytes += len(e.Data)
		prev = e.Index
	}
	r.trim()
	r.notify()
}

// trim removes the oldest items above the limits. It only moves the start of the slice; append reallocates it now and
// then.
func (r *ring) trim() {
	n := 0
	for len(r.items)-n > r.maxEntries || r.bytes > r.maxBytes && n < len(r.items) {
		r.bytes -= len(r.items[n].Data)
		r.base, r.baseTerm = r.items[n].Index, r.items[n].Term
		r.items[n] = item{}
		n++
	}
	r.items = r.items[n:]
}

// Restored implements raft.Observer.
func (r *ring) Restored(index, term uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.items, r.bytes, r.base, r.baseTerm = nil, 0, index, term
	r.notify()
}

func (r *ring) notify() {
	close(r.wake)
	r.wake = make(chan struct{})
}

// place is a follower's position relative to the ring.
type place int

const (
	within place = iota // the next entry is in the ring, or does not exist yet
	ahead               // the master has not applied that index yet
	gone                // the next entry is no longer in the ring, or the position is not one of this log
)

// locate returns the place of a follower that has applied index in term. Term 0 is not compared.
func (r *ring) locate(index, term uint64) place {
	r.mu.Lock()
	defer r.mu.Unlock()
	at, atTerm := r.base, r.baseTerm
	if i := r.after(index); i > 0 {
		at, atTerm = r.items[i-1].Index, r.items[i-1].Term
	}
	switch {
	case index > r.last():
		return ahead
	case index != at, term != 0 && atTerm != 0 && term != atTerm:
		return gone
	}
	return within
}

// changed returns a channel that is closed when the next entry is applied.
func (r *ring) changed() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.wake
}

// next returns up to max entries after index, and a channel that is closed when there may be more.
func (r *ring) next(index uint64, max int) (items []item, where place, wake <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := r.after(index)
	switch {
	case index > r.last():
		return nil, ahead, r.wake
	case index == r.last():
		return nil, within, r.wake
	case i == len(r.items) || r.items[i].prev != index:
		return nil, gone, r.wake
	}
	end := min(i+max, len(r.items))
	return append([]item(nil), r.items[i:end]...), within, r.wake
}

func (r *ring) last() uint64 {
	if n := len(r.items); n > 0 {
		return r.items[n-1].Index
	}
	return r.base
}

// after returns the position in items of the first entry after index.
func (r *ring) after(index uint64) int {
	return sort.Search(len(r.items), func(i int) bool { return r.items[i].Index > index })
}
