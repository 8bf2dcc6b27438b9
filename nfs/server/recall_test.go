package server

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
)

// atEachRequest runs a test several times. Its fault happens at the host's first request after arm, then at the second, and so
// on: once before the server gets the request, and once instead of the reply.
func atEachRequest(t *testing.T, test func(r *rig, a *host, arm func(fault func()))) {
	for n, reached := int64(0), true; reached; n++ {
		reached = false
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTimelessRig(t)
				a, done := r.host("a"), make(chan struct{})
				var left atomic.Int64
				left.Store(n/2 + 1)
				test(r, a, func(fault func()) {
					a.mu.Lock()
					defer a.mu.Unlock()
					a.before = func([]byte) {
						if left.Add(-1) != 0 {
							return
						}
						a.deaf.Store(n%2 == 1)
						time.AfterFunc(time.Millisecond, func() {
							defer close(done)
							a.deaf.Store(false)
							fault()
						})
						if n%2 == 0 {
							time.Sleep(2 * time.Millisecond)
						}
					}
				})
				if reached = left.Swap(0) <= 0; reached {
					<-done
				}
			})
		})
	}
}

// A database keeps its files open and locked while its host gets the volume for itself and gives it back.
func TestCrashWhileTheVolumeChangesHands(t *testing.T) {
	atEachRequest(t, func(r *rig, a *host, arm func(func())) {
		files := []*nfsclient.File{r.file(a.Client, "f"), r.file(a.Client, "removed")}
		write := func(off uint64, s string) {
			for _, f := range files {
				r.lock(f, nil)
				must(r.t, f.Write(holder, off, []byte(s)))
			}
		}
		write(0, "aa")
		must(r.t, a.Remove(never, nil, "removed"))
		arm(r.crash)
		a.take()
		write(1, "b")
		other := r.file(r.host("b").Client, "f")
		r.lock(other, syscall.EAGAIN)
		for _, f := range files {
			got := make([]byte, 3)
			if n, err := f.Read(holder, 0, got); string(got[:n]) != "ab" {
				r.t.Errorf("the file has %q, %v", got[:n], err)
			}
			must(r.t, f.Commit(holder))
		}
		must(r.t, files[0].Unlock(holder, "o", whole))
		r.lock(other, nil)
	})
}

// A host is unmounted while it asks for the volume.
func TestCloseWhileTakingTheVolume(t *testing.T) {
	atEachRequest(t, func(r *rig, a *host, arm func(func())) {
		r.file(a.Client, "f")
		arm(func() {
			hangs := time.AfterFunc(time.Minute, func() { panic("Close hangs") })
			defer hangs.Stop()
			a.Close()
		})
		a.Take()
		time.Sleep(time.Second)
	})
}

// `appliance volumes ls` is such a visitor. Databases that map their files hardly work until their host has the volume again.
func TestAloneSoonAfterAVisitor(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		visitor := r.host("b")
		_, _, err := visitor.Readdir(never, nil, 0)
		must(r.t, err)
		visitor.Close()
		if time.Sleep(2 * time.Second); a.Exclusive() == 0 {
			r.t.Error("the volume is still shared")
		}
	})
}

// A host loses a lock while it asks for the volume. With a delegation nothing would stop the writes of its owner.
func TestLockLostWhileTakingTheVolume(t *testing.T) {
	for range 5 { // recovery and the request for the volume go on at the same moment
		synctest.Test(t, func(t *testing.T) {
			r := newTimelessRig(t)
			a := r.host("a")
			f := r.file(a.Client, "f")
			r.lock(f, nil)
			for i := range 100 { // to look at them takes a moment
				r.file(a.Client, fmt.Sprint(i))
			}
			var once sync.Once
			a.intercept(func([]byte) { once.Do(a.cut) }) // the reply is late
			a.Take()
			time.Sleep(11 * time.Second)
			b := r.host("b")
			next := r.file(b.Client, "f")
			r.lock(next, nil)
			must(t, next.Close(never))
			b.Close()
			a.heal()
			time.Sleep(time.Second)
			if err := f.Write(holder, 0, []byte("late")); err != syscall.EIO {
				t.Errorf("a write under a lost lock: %v", err)
			}
		})
	}
}

// The server crashes just after it has sent the table. The host reclaims its state while it decodes that.
func TestCrashAfterTheTableKeepsLocks(t *testing.T) {
	alone(t, func(r *rig, filler *host) {
		for i := range 10000 { // to decode them takes a moment
			must(t, r.file(filler.Client, fmt.Sprint(i)).Close(never))
		}
		filler.Close()
		a := r.host("a")
		f := r.file(a.Client, "f")
		r.lock(f, nil)
		asked := 0
		a.intercept(func([]byte) {
			if d := mustExport(r).delegation.Load(); d != nil && asked >= 0 {
				if asked += proto.MaxTablePart; asked >= len(d.table) {
					asked = -1
					a.cut() // the reply is late
				}
			}
		})
		a.Take()
		synctest.Wait()
		r.crash()
		a.heal()
		time.Sleep(time.Second)
		must(t, f.Write(holder, 0, []byte("x")))
		r.lock(r.file(r.host("b").Client, "f"), syscall.EAGAIN)
	})
}

// A host loses the volume while it is unmounted. A request that comes meanwhile gets an error, and does not spin.
func TestRequestAfterTheVolumeWasLostInClose(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		a.cut()
		must(t, f.Write(never, 0, []byte("data")))
		var closing sync.WaitGroup
		closing.Go(a.Close)
		synctest.Wait()
		x := mustExport(r)
		x.mu.Lock()
		x.endDelegation(x.delegation.Load(), true)
		x.mu.Unlock()
		a.intercept(func([]byte) { time.Sleep(time.Millisecond) })
		a.heal()
		if err := f.Commit(never); err == nil {
			t.Error("data that no server has was committed")
		}
		closing.Wait()
		time.Sleep(time.Second) // for requests on their way
	})
}

// A host whose locks the server would refuse could neither return the volume nor recover.
func TestTooManyLocks(t *testing.T) {
	for _, alone := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newTimelessRig(t)
			a := r.host("a")
			f := r.file(a.Client, "f")
			if alone {
				a.take()
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			by := nfsclient.Caller{C: ctx.Done()}
			at := func(i uint64) lockrange.Range { return lockrange.Range{Start: 4 * i, End: 4*i + 2, Write: true} }
			for i := range uint64(lockrange.Max) {
				must(t, f.Lock(by, "o", at(i)))
			}
			middle := lockrange.Range{Start: 1, End: 1}
			for i, err := range []error{f.Lock(by, "o", at(lockrange.Max)), f.Lock(by, "o", middle), f.Unlock(by, "o", middle)} {
				if err != syscall.ENOLCK {
					t.Fatalf("alone %t, change %d: %v", alone, i, err)
				}
			}
			must(t, f.Lock(by, "o", at(0)))
			other := r.file(r.host("b").Client, "f")
			r.crash()
			for _, held := range []lockrange.Range{middle, at(lockrange.Max - 1)} {
				if err := other.Lock(by, "o", held); err != syscall.EAGAIN {
					t.Errorf("alone %t, the other host: %v", alone, err)
				}
			}
			must(t, f.Unlock(by, "o", at(0)))
			must(t, f.Lock(by, "o", at(lockrange.Max)))
		})
	}
}

// Only the number of a delegated volume's files limits how many its host has open.
func TestHostCanReopenAllFilesOfADelegation(t *testing.T) {
	if maxOpens <= proto.MaxDelegatedFiles {
		t.Errorf("a host may open %d of %d files", maxOpens, proto.MaxDelegatedFiles)
	}
}
