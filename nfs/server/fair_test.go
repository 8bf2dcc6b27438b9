package server

import (
	"fmt"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/lockrange"
)

// use takes a lock, keeps it for a moment, and releases it. It returns EAGAIN if it does not get it.
type use func(f *nfsclient.File, owner string) error

const useTime = 23 * time.Millisecond

func blocking(f *nfsclient.File, owner string) error {
	if err := f.LockWait(never, owner, whole); err != nil {
		return err
	}
	time.Sleep(useTime)
	return f.Unlock(never, owner, whole)
}

// transaction locks as SQLite does for a write, and takes some time for each step.
func transaction(step time.Duration) use {
	at := func(i uint64, write bool) lockrange.Range { return lockrange.Range{Start: i, End: i, Write: write} }
	const pending, reserved, shared = 0, 1, 2
	return func(f *nfsclient.File, owner string) (err error) {
		defer f.Unlock(never, owner, whole)
		for i, r := range []lockrange.Range{at(pending, false), at(shared, false), at(reserved, true), at(pending, true), at(shared, true)} {
			for err = f.Lock(never, owner, r); err == syscall.EAGAIN && i > 2; err = f.Lock(never, owner, r) {
				time.Sleep(time.Millisecond) // for readers to leave
			}
			if err == nil && i == 1 {
				err = f.Unlock(never, owner, at(pending, false))
			}
			if err != nil {
				return err
			}
			time.Sleep(step)
		}
		time.Sleep(useTime)
		return nil
	}
}

// repeat uses the file again and again, and polls as SQLite does. It returns how often, and its longest wait.
func repeat(t *testing.T, f *nfsclient.File, owner string, do use, lasts time.Duration) (n int, longest time.Duration) {
	for end := time.Now().Add(lasts); time.Now().Before(end); n++ {
		began, err := time.Now(), do(f, owner)
		for pause := time.Millisecond; err == syscall.EAGAIN; pause = min(2*pause, 100*time.Millisecond) {
			time.Sleep(pause)
			err = do(f, owner)
		}
		if err != nil {
			t.Error(err)
			return n, longest
		}
		longest = max(longest, time.Since(began))
	}
	return n, longest
}

// No host starves beside others that take a lock again as soon as they have released it, and turns cost little.
func TestHostsTakeTurns(t *testing.T) {
	fast, slow := transaction(50*time.Microsecond), transaction(20*time.Millisecond)
	for name, c := range map[string]struct {
		hosts []use
		least float64 // part of the time in which the lock is used
	}{
		"blocking":     {[]use{blocking, blocking}, 0.7},
		"SQLite":       {[]use{fast, fast}, 0.7},
		"seven hosts":  {[]use{fast, fast, fast, fast, fast, fast, fast}, 0.7},
		"slower hosts": {[]use{fast, slow, slow}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			shared(t, func(r *rig, _ *host, _ *nfsclient.File) {
				const lasts = 12 * time.Second
				var hosts sync.WaitGroup
				counts := make([]int, len(c.hosts))
				for i, do := range c.hosts {
					f := r.file(r.client(fmt.Sprint(i)), "f")
					hosts.Go(func() {
						var longest time.Duration
						counts[i], longest = repeat(t, f, "o", do, lasts)
						t.Logf("host %d: %d times, waited %v", i, counts[i], longest)
						if longest > time.Duration(len(c.hosts))*(patience+turnTime) {
							t.Errorf("host %d has waited %v", i, longest)
						}
					})
				}
				hosts.Wait()
				var used time.Duration
				for _, n := range counts {
					used += time.Duration(n) * useTime
				}
				if part := used.Seconds() / lasts.Seconds(); part < c.least {
					t.Errorf("the lock was used for %.2f of the time", part)
				}
			})
		})
	}
}

// A lock that is free is granted whoever has asked for it, and only a host that has polled and could have it now delays that.
func TestWhoDelaysALock(t *testing.T) {
	first, second := lockrange.Range{Write: true}, lockrange.Range{Start: 1, End: 1, Write: true}
	for name, c := range map[string]struct {
		polls, silent time.Duration
		kept          bool // the lock that it wants
		want          time.Duration
	}{
		"asked once":          {},
		"gave up":             {polls: time.Second, want: turnTime},
		"gave up long ago":    {polls: time.Second, silent: 2 * waiterTime},
		"wants a lock in use": {polls: time.Second, kept: true},
	} {
		t.Run(name, func(t *testing.T) {
			shared(t, func(r *rig, _ *host, f *nfsclient.File) {
				other := r.file(r.client("b"), "f")
				must(t, f.Lock(never, "keeper", first))
				for end := time.Now().Add(c.polls); !time.Now().After(end); time.Sleep(100 * time.Millisecond) {
					if err := other.Lock(never, "o", first); err != syscall.EAGAIN {
						t.Fatal(err)
					}
				}
				if time.Sleep(c.silent); !c.kept {
					must(t, f.Unlock(never, "keeper", first))
				}
				var waited time.Duration
				for range 20 {
					began := time.Now()
					must(t, f.Lock(never, "o", second))
					waited += time.Since(began)
					must(t, f.Unlock(never, "o", second))
					time.Sleep(50 * time.Millisecond)
				}
				if waited < c.want || waited > 3*c.want/2 { // a client repeats its request after pauses
					t.Errorf("waited %v, want %v", waited, c.want)
				}
			})
		})
	}
}

// The turn of a host is for its process that waits, and costs the others nothing but their locks of that file.
func TestDuringATurn(t *testing.T) {
	shared(t, func(r *rig, a *host, f *nfsclient.File) {
		wanted, read := lockrange.Range{Write: true}, lockrange.Range{Start: 1, End: 1}
		waiting := r.file(r.client("b"), "f")
		must(t, f.Lock(never, "o", wanted))
		for range 4 {
			r.lock(waiting, syscall.EAGAIN)
			time.Sleep(patience / 2)
		}
		must(t, f.Unlock(never, "o", wanted))
		var others sync.WaitGroup
		defer others.Wait()
		for i := range 100 { // more than a session has slots
			others.Go(func() {
				if err := f.Lock(never, fmt.Sprint(i), lockrange.Range{}); err != syscall.EAGAIN {
					t.Errorf("the lock that the other host has waited for: %v", err)
				}
			})
		}
		synctest.Wait()
		began := time.Now()
		if r.file(a.Client, "another"); time.Since(began) != 0 {
			t.Errorf("another file has waited %v", time.Since(began))
		}
		must(t, waiting.Lock(never, "reader", read))
		must(t, waiting.Unlock(never, "reader", read))
		time.Sleep(turnTime / 2)
		r.lock(waiting, nil)
	})
}

// Processes of one host get a lock in the order in which they have come, as soon as it is free; readers together.
func TestWaitersOfOneHostAreWoken(t *testing.T) {
	test := func(f *nfsclient.File) {
		must(t, f.Lock(never, "first", whole))
		const hold = time.Second + 33*time.Millisecond // not when they poll
		began := time.Now()
		var waiters sync.WaitGroup
		for i, c := range []struct {
			write bool
			at    time.Duration
		}{{true, hold}, {false, 2 * hold}, {false, 2 * hold}, {true, 3 * hold}} {
			time.Sleep(time.Millisecond)
			waiters.Go(func() {
				owner := fmt.Sprint(i)
				if err := f.LockWait(never, owner, lockrange.Range{Write: c.write}); err != nil || time.Since(began) != c.at {
					t.Errorf("waiter %d: %v after %v, want %v", i, err, time.Since(began), c.at)
				}
				time.Sleep(hold)
				f.Release(never, owner)
			})
		}
		time.Sleep(hold - time.Since(began))
		must(t, f.Unlock(never, "first", whole))
		waiters.Wait()
	}
	alone(t, func(r *rig, a *host) { test(r.file(a.Client, "f")) })
	shared(t, func(_ *rig, _ *host, f *nfsclient.File) { test(f) })
}
