package peer

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"appliance/registry/blob"
	"appliance/registry/ref"
)

// wants is an index that does not change.
func wants(digests ...ref.Digest) func() Wanted {
	return func() Wanted {
		return Wanted{Digests: slices.Values(digests), Await: func(ctx context.Context) { <-ctx.Done() }}
	}
}

// run runs a node's service until the test ends.
func (n *node) run(t *testing.T) {
	var running sync.WaitGroup
	running.Go(func() { _ = n.service.Run(t.Context()) })
	t.Cleanup(running.Wait)
}

// A master that is new or was away gets the index only after its start.
func TestRepairFollowsTheIndex(t *testing.T) {
	c := newCluster(t, 2)
	body, d := random(1000)
	c.masters[1].store.Put(d, bytes.NewReader(body))
	m, calls := c.masters[0], 0
	m.service.Wanted = func() Wanted {
		if calls++; calls > 1 {
			return wants(d)()
		}
		return Wanted{Digests: slices.Values([]ref.Digest{}), Await: func(context.Context) {}}
	}
	m.run(t)
	eventually(t, "the new master has the blob", func() bool { return c.holders(d) == 2 })
}

func TestRepairIsReportedAndRepeated(t *testing.T) {
	c := newCluster(t, 2)
	body, d := random(1000)
	c.masters[1].store.Put(d, bytes.NewReader(body))
	up, m := c.masters[1].down(), c.masters[0]
	var fails atomic.Bool
	m.service.Wanted, m.service.Report = wants(d), func(err error) { fails.Store(err != nil) }
	m.service.Masters = func(fixed []Master) func() []Master { return func() []Master { return fixed } }(m.service.Masters())
	m.run(t)
	eventually(t, "the missing blob is reported", fails.Load)
	up()
	eventually(t, "it is fetched", func() bool { return !fails.Load() && c.holders(d) == 2 })
}

func TestWhetherOtherMastersHaveTheBlobs(t *testing.T) {
	for name, want := range map[string]struct {
		holders          []int
		down             int // 0: none
		spare, available bool
	}{
		"only here":              {[]int{0}, 0, false, true},
		"here and elsewhere":     {[]int{0, 1}, 2, true, true},
		"here and on a lost one": {[]int{0, 2}, 2, false, true},
		"only elsewhere":         {[]int{1}, 2, true, true},
		"only on a lost one":     {[]int{2}, 2, true, false},
	} {
		c := newCluster(t, 3)
		var digests []ref.Digest
		for i := range 2 * maxSearches { // all have the others
			body, d := random(100)
			digests = append(digests, d)
			for j, m := range c.masters {
				if i != maxSearches || slices.Contains(want.holders, j) {
					m.store.Put(d, bytes.NewReader(body))
				}
			}
		}
		if want.down > 0 {
			c.masters[want.down].down()
		}
		s := c.masters[0].service
		s.Wanted = wants(digests...)
		if spare, available := s.CheckSpare(t.Context()), s.CheckAvailable(t.Context()); (spare == nil) != want.spare || (available == nil) != want.available {
			t.Errorf("%s: spare: %v; available: %v", name, spare, available)
		}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if s.CheckSpare(ended) == nil {
			t.Errorf("%s: confirmed without an answer", name)
		}
	}
}

// After a restore of the state alone, the index has blobs that nobody can bring back.
func TestLostBlobIsNoFaultOfAMaster(t *testing.T) {
	c := newCluster(t, 3)
	_, lost := random(100)
	body, kept := random(100)
	s := c.masters[0].service
	s.Wanted = wants(lost)
	for range 2 {
		if _, missing, err := s.repair(t.Context(), s.Wanted()); missing != 1 || err != nil || s.CheckAvailable(t.Context()) != nil {
			t.Error(missing, err, s.CheckAvailable(t.Context()))
		}
		c.masters[2].down()
	}
	c.masters[2].store.Put(kept, bytes.NewReader(body)) // a majority lacks it
	s.Wanted = wants(lost, kept)
	if _, missing, err := s.repair(t.Context(), s.Wanted()); missing != 2 || err == nil || s.CheckAvailable(t.Context()) == nil {
		t.Error(missing, err, s.CheckAvailable(t.Context()))
	}
}

func TestBlobThatWasPushedAgainIsNotLost(t *testing.T) {
	c := newCluster(t, 2)
	body, d := random(100)
	c.restart(c.masters[0], blob.Options{Reserve: func(blob.Space) int64 { return 1 << 62 }})
	s := c.masters[0].service
	if s.repair(t.Context(), wants(d)()); !s.Lost()[d] {
		t.Error("it is not lost at first")
	}
	c.masters[1].store.Put(d, bytes.NewReader(body))
	if _, _, err := s.repair(t.Context(), wants(d)()); s.Lost()[d] || !errors.Is(err, blob.ErrNoSpace) {
		t.Error(s.Lost(), err)
	}
}

// Otherwise nothing is reported, and the master with the only copy may be removed.
func TestBlobWhoseTransferFailsIsNotLost(t *testing.T) {
	c := newCluster(t, 2)
	body, d := random(100)
	c.masters[1].wrap = func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet {
				panic(http.ErrAbortHandler)
			}
			h.ServeHTTP(w, r)
		})
	}
	s := c.masters[0].service
	s.Wanted = wants(d)
	if s.repair(t.Context(), s.Wanted()); !s.Lost()[d] {
		t.Error("it is not lost at first")
	}
	c.masters[1].store.Put(d, bytes.NewReader(body))
	if _, _, err := s.repair(t.Context(), s.Wanted()); s.Lost()[d] || err == nil {
		t.Error(s.Lost(), err)
	}
	if c.masters[1].down(); s.CheckAvailable(t.Context()) == nil {
		t.Error("the master with the only copy is not needed")
	}
}
