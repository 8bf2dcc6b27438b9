package raft

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// batches records the batches of a queue; each takes a while.
type batches struct {
	*batchQueue[int]
	began []time.Duration
	of    [][]int
}

func newBatches(takes time.Duration) *batches {
	b, start, mu := &batches{}, time.Now(), make(chan struct{}, 1)
	b.batchQueue = &batchQueue[int]{maxDelay: 10 * time.Millisecond, maxItems: 4, maxOpen: 3, size: func(x int) int { return x }, run: func(batch []int) {
		mu <- struct{}{}
		b.began, b.of = append(b.began, time.Since(start)), append(b.of, batch)
		<-mu
		time.Sleep(takes)
	}}
	return b
}

func (b *batches) check(t *testing.T, of [][]int, began ...time.Duration) {
	t.Helper()
	synctest.Sleep(time.Second)
	if !slices.EqualFunc(b.of, of, slices.Equal) || !slices.Equal(b.began, began) {
		t.Errorf("batches %v began at %v, want %v at %v", b.of, b.began, of, began)
	}
}

func TestBatches(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name  string
		takes time.Duration
		add   [][]int // what comes at each millisecond
		of    [][]int
		began []time.Duration
	}{
		{"a single item does not wait", 5 * ms, [][]int{{1}}, [][]int{{1}}, []time.Duration{0}},
		{"items that come meanwhile make the next batch", 5 * ms, [][]int{{1}, {2}, {3, 4}}, [][]int{{1}, {2, 3, 4}}, []time.Duration{0, 5 * ms}},
		{"a slow batch holds up the next one for maxDelay only", 50 * ms, [][]int{{1}, {2}, {3}}, [][]int{{1}, {2, 3}}, []time.Duration{0, 10 * ms}},
		{"the items of a batch are bounded", 5 * ms, [][]int{{1}, {2, 3, 4, 5, 6}}, [][]int{{1}, {2, 3, 4, 5}, {6}}, []time.Duration{0, 5 * ms, 10 * ms}},
		{"the bytes of a batch are bounded", 5 * ms, [][]int{{1}, {maxBatchBytes, 3}}, [][]int{{1}, {maxBatchBytes}, {3}}, []time.Duration{0, 5 * ms, 10 * ms}},
		{"open batches are bounded", 50 * ms, [][]int{{1}, {2, 2, 2, 2, 3, 3, 3, 3, 4}}, [][]int{{1}, {2, 2, 2, 2}, {3, 3, 3, 3}, {4}}, []time.Duration{0, 10 * ms, 20 * ms, 50 * ms}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBatches(c.takes)
				for _, now := range c.add {
					for _, x := range now {
						b.add(x)
					}
					synctest.Wait()
					time.Sleep(ms)
				}
				b.check(t, c.of, c.began...)
			})
		})
	}
}

// Clients whose items were in one batch send the next ones at about the same time. The first of them does not get a batch of
// its own, for which all others would wait.
func TestClientsShareBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients, each, ms = 20, 30, time.Millisecond
		var sizes []int
		q := &batchQueue[chan struct{}]{maxDelay: 20 * ms, maxItems: 100, maxOpen: 3, size: func(chan struct{}) int { return 1 }, run: func(batch []chan struct{}) {
			sizes = append(sizes, len(batch)) // one batch at a time, since none takes maxDelay
			time.Sleep(5 * ms)
			for _, done := range batch {
				close(done)
			}
		}}
		var all sync.WaitGroup
		for i := range clients {
			all.Go(func() {
				for range each {
					done := make(chan struct{})
					q.add(done)
					<-done
					time.Sleep(ms + time.Duration(i)*ms/20)
				}
			})
		}
		all.Wait()
		if small := slices.IndexFunc(sizes[2:], func(n int) bool { return n < clients/3 }); small >= 0 {
			t.Errorf("batches of %v items", sizes)
		}
		began := time.Now()
		done := make(chan struct{})
		time.Sleep(10 * ms)
		q.add(done) // much later, a single one
		if <-done; time.Since(began) != 15*ms {
			t.Errorf("a single item waited: %v", time.Since(began))
		}
	})
}

func TestRemoveWaitingItem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBatches(5 * time.Millisecond)
		for x := range 5 {
			b.add(x)
		}
		if b.remove(0) || !b.remove(2) || b.remove(2) || !b.remove(4) {
			t.Error("removed an item of a batch, or kept one that waits")
		}
		b.check(t, [][]int{{0}, {1, 3}}, 0, 5*time.Millisecond)
		b.add(6)
		b.add(7)
		b.remove(7) // the last that waited
		synctest.Sleep(time.Second)
		if len(b.of) != 3 || b.open != 0 {
			t.Errorf("batches %v, %d open", b.of, b.open)
		}
	})
}
