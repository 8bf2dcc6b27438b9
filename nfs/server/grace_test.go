package server

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
)

// crashWithout is crash, after which a host returns a second later than the others.
func (r *rig) crashWithout(h *host) {
	h.cut()
	r.crash()
	time.Sleep(time.Second)
	h.heal()
}

// inBothOrders is atEachRequest with a second host. Its crash lets either of them return first.
func inBothOrders(t *testing.T, test func(r *rig, a, b *host, armCrash func())) {
	for i, name := range []string{"a is late", "b is late"} {
		t.Run(name, func(t *testing.T) {
			atEachRequest(t, func(r *rig, a *host, arm func(func())) {
				b := r.host("b")
				test(r, a, b, func() { arm(func() { r.crashWithout([]*host{a, b}[i]) }) })
			})
		})
	}
}

// The holder opens its files again before it returns the volume, so after the grace period. That must not wait for the host
// that waits for the volume.
func TestCrashDuringARecall(t *testing.T) {
	recall := func(r *rig, holds, asks *host, armCrash func()) {
		f := r.file(holds.Client, "f")
		holds.take()
		r.lock(f, nil)
		must(r.t, f.Write(holder, 0, []byte("a")))
		armCrash()
		began := time.Now()
		r.lock(r.file(asks.Client, "f"), syscall.EAGAIN)
		if took := time.Since(began); took > 3*time.Second {
			r.t.Errorf("the second host waited for %s", took)
		}
		must(r.t, f.Commit(holder))
	}
	t.Run("at requests of the holder", func(t *testing.T) { inBothOrders(t, recall) })
	t.Run("at requests of the other host", func(t *testing.T) {
		inBothOrders(t, func(r *rig, a, b *host, armCrash func()) { recall(r, b, a, armCrash) })
	})
}

// A host that has lost a lock returns, and the server crashes before the host has heard of its loss (RFC 8881 section 8.4.3).
func TestLostLockIsNotReclaimedAfterACrash(t *testing.T) {
	inBothOrders(t, func(r *rig, a, b *host, armCrash func()) {
		var lost []*nfsclient.File
		for _, name := range []string{"f", "g"} {
			lost = append(lost, r.file(a.Client, name))
			r.lock(lost[len(lost)-1], nil)
		}
		must(r.t, r.server().Fence("v", "a"))
		for _, name := range []string{"f", "g"} {
			f := r.file(b.Client, name)
			r.lock(f, nil)
			must(r.t, f.Write(holder, 0, []byte("next")))
			must(r.t, f.Unlock(holder, "o", whole))
		}
		armCrash()
		for _, f := range lost {
			if err := f.Write(holder, 0, []byte("late")); err != syscall.EIO {
				r.t.Errorf("a write under a lost lock: %v", err)
			}
		}
	})
}

// A host whose reclaim lasts longer than the grace period is a client like the others afterwards.
func TestLocksAfterASlowReclaimSurvive(t *testing.T) {
	atEachRequest(t, func(r *rig, a *host, arm func(func())) {
		r.file(a.Client, "f")
		r.file(r.host("b").Client, "f") // without another host it would last longer
		a.cut()
		r.crash()
		time.Sleep(r.server().o.Grace - time.Second)
		arm(func() {
			a.cut()
			time.Sleep(3 * time.Second)
			a.heal()
			r.disconnect() // the reply may be lost
		})
		a.heal()
		f := r.file(a.Client, "g")
		a.intercept(nil)
		time.Sleep(4 * time.Second)
		r.lock(f, nil)
		r.crash()
		must(r.t, f.Write(holder, 0, []byte("x")))
	})
}

// A host never returns, and a new one comes some time after the restart.
func TestGraceEndsInTime(t *testing.T) {
	for comes, waits := range map[time.Duration]time.Duration{0: 30 * time.Second, time.Minute: 10 * time.Second, originMemory: 0} {
		synctest.Test(t, func(t *testing.T) {
			r := newTimelessRig(t)
			gone := r.host("gone")
			r.lock(r.file(gone.Client, "f"), nil)
			gone.cut()
			defer gone.heal()
			r.crash()
			time.Sleep(comes)
			began := time.Now()
			r.lock(r.file(r.host("b").Client, "f"), nil)
			if took := time.Since(began); took < waits || took > waits+2*time.Second {
				t.Errorf("a host that came after %s waited for %s", comes, took)
			}
			if slices.Contains(mustExport(r).vol.Clients(), "gone") {
				t.Error("a client that missed the grace period may still reclaim")
			}
		})
	}
}

// A node's last task ends, or the server learns of that, after all others have connected again.
func TestGraceDoesNotWaitForFormerUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		var ended atomic.Bool
		r.o.Users = func(string) func(string) bool {
			return func(node string) bool { return node != "gone" || !ended.Load() }
		}
		a, gone := r.host("peer/v"), r.host("gone/v")
		f := r.file(a.Client, "f")
		r.file(gone.Client, "f")
		gone.cut()
		defer gone.heal()
		r.crash()
		began := time.Now()
		time.AfterFunc(3*time.Second, func() { ended.Store(true) })
		r.lock(f, nil)
		if took := time.Since(began); took < 3*time.Second || took > 5*time.Second {
			t.Errorf("the lock took %s", took)
		}
	})
}

// A host that was the first to connect after one crash may reclaim after the next. It still waits for the volume.
func TestTwoCrashesDuringARecall(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		r.lock(f, nil)
		a.cut()
		r.crash()
		b := r.host("b")
		_, err := b.Getattr(never, nil)
		must(t, err)
		a.heal()
		time.Sleep(time.Second)
		r.crashWithout(b)
		began := time.Now()
		r.lock(r.file(b.Client, "f"), syscall.EAGAIN)
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("the second host waited for %s", took)
		}
	})
}

// Others lock files once the grace period has ended without the delegation. So that must not return after a crash.
func TestAbandonedDelegationStaysSo(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		a.cut()
		r.crash()
		again := r.hostWith(nfsclient.Config{Owner: "a", Verifier: [8]byte{1}})
		_, err := again.Getattr(never, nil)
		must(t, err)
		again.cut()
		defer again.heal()
		if r.crash(); len(mustExport(r).vol.Delegations()) > 0 {
			t.Error("the delegation can be resumed")
		}
	})
}

// The server crashes while a host is unmounted.
func TestGraceDoesNotWaitForAClosedClient(t *testing.T) {
	atEachRequest(t, func(r *rig, a *host, arm func(func())) {
		_, err := a.Getattr(never, nil)
		must(r.t, err)
		arm(r.crash)
		a.Close()
		if time.Sleep(time.Second); mustExport(r).inGrace() {
			r.t.Error("the grace period goes on")
		}
	})
}

var readLock = lockrange.Range{End: 9}

// releases are the ways in which the owner of a write lock lets others have readLock.
var releases = map[string]func(*nfsclient.File) error{
	"unlock":    func(f *nfsclient.File) error { return f.Unlock(holder, "o", whole) },
	"close":     func(f *nfsclient.File) error { return f.Close(never) },
	"downgrade": func(f *nfsclient.File) error { return f.Lock(holder, "o", readLock) },
}

// The reply to a request that gives up a lock is lost, and the server crashes when another host has the range.
func TestReleasedLockIsNotReclaimed(t *testing.T) {
	for name, release := range releases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTimelessRig(t)
				a, b := r.host("a"), r.host("b")
				f, next := r.file(a.Client, "f"), r.file(b.Client, "f")
				r.lock(f, nil)
				released := a.withoutReply(func() error { return release(f) })
				must(t, next.Lock(never, "o", readLock))
				a.intercept(func([]byte) { time.Sleep(300 * time.Millisecond) }) // it has not repeated its request when b returns
				b.cut()
				r.crash()
				for st := (Stats{}); st.Opens == 0; st = mustExport(r).stats() {
					time.Sleep(time.Millisecond)
				}
				time.Sleep(400 * time.Millisecond)
				b.heal()
				must(t, next.Write(holder, 0, []byte("x")))
				must(t, <-released)
			})
		})
	}
}

// The next holder of a lock reads the same before and after a crash, also if the writer returns late.
func TestDataIsCommittedBeforeALockIsGivenUp(t *testing.T) {
	for name, release := range releases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTimelessRig(t)
				a := r.host("a")
				f, next := r.file(a.Client, "f"), r.file(r.host("b").Client, "f")
				r.lock(f, nil)
				must(t, errors.Join(f.Write(holder, 0, []byte("old")), f.Commit(holder), f.Write(holder, 0, []byte("new")), release(f)))
				must(t, next.Lock(never, "o", readLock))
				a.cut()
				r.crash()
				time.AfterFunc(2*time.Second, a.heal)
				got := make([]byte, 3)
				if _, err := next.Read(holder, 0, got); err != nil || string(got) != "new" {
					t.Errorf("%q, %v", got, err)
				}
				time.Sleep(3 * time.Second)
			})
		})
	}
}

// Writes that are sent again must not undo what followed them. The mount does not name a file that is being closed.
func TestSizeAndTimeAfterAWriteSurviveACrash(t *testing.T) {
	for name, set := range map[string]proto.SetAttr{
		"size": {Mask: proto.Bits(proto.AttrSize), Size: 1},
		"time": {Mask: proto.Bits(proto.AttrMtimeSet), Mtime: 1000},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTimelessRig(t)
				a := r.host("a")
				f := r.file(a.Client, "f")
				must(t, f.Write(never, 0, []byte("data")))
				want, err := a.Lookup(never, nil, "f")
				must(t, err)
				want, err = a.Setattr(never, want.FH, nil, set)
				must(t, err)
				time.Sleep(time.Millisecond)
				r.crash()
				must(t, f.Close(never))
				if got, err := a.Getattr(never, want.FH); err != nil || got.Size != want.Size || got.Mtime != want.Mtime {
					t.Errorf("size %d and time %d, were %d and %d: %v", got.Size, got.Mtime, want.Size, want.Mtime, err)
				}
			})
		})
	}
}

// A host sends only those writes again that a crash has lost. Another one may have overwritten the others, and synced that.
func TestWriteThatSurvivedACrashIsNotSentAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		first, next := r.file(r.host("a").Client, "f"), r.file(r.host("b").Client, "f")
		for range 100 { // in each slot more than one
			must(t, first.Write(never, 0, []byte("old")))
		}
		must(t, errors.Join(next.Write(never, 0, []byte("new")), next.Commit(never)))
		disk := r.copied()
		must(t, first.Write(never, 3, []byte("est")))
		r.disk()
		r.restartWith(disk)
		must(t, first.Commit(never))
		got := make([]byte, 6)
		if _, err := next.Read(never, 0, got); err != nil || string(got) != "newest" {
			t.Errorf("%q, %v", got, err)
		}
	})
}

// content fails unless a file has that data.
func (r *rig) content(f *nfsclient.File, want string) {
	r.t.Helper()
	got := make([]byte, len(want)+1)
	if n, err := f.Read(never, 0, got); err != nil || string(got[:n]) != want {
		r.t.Errorf("%q, not %q: %v", got[:n], want, err)
	}
}

// lose is a crash that loses a write.
func (r *rig) lose(f *nfsclient.File, data string) {
	disk := r.copied()
	must(r.t, f.Write(never, 0, []byte(data)))
	r.disk()
	r.restartWith(disk)
}

func TestWriteThatWasSentAgainSurvivesTheNextCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		first, next := r.file(r.host("a").Client, "f"), r.file(r.host("b").Client, "f")
		r.lose(first, "old")
		r.content(first, "old")
		must(t, errors.Join(next.Write(never, 0, []byte("new")), next.Commit(never)))
		r.crash()
		must(t, first.Commit(never))
		r.content(next, "new")
	})
}

// A server of an older release denies writes that it has. It crashes when it has the first one again, over the second.
func TestCrashBetweenWritesThatAreSentAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		f := r.file(a.Client, "f")
		must(t, errors.Join(f.Write(never, 0, []byte("older")), f.Write(never, 0, []byte("newer")), mustExport(r).vol.Sync()))
		sessions, crashed := mustExport(r).vol.Origins(), false
		a.intercept(func(request []byte) {
			if at := bytes.Index(request, sessions[0][:]); at >= 0 && !crashed {
				request[at]++
			}
			if bytes.Contains(request, []byte("newer")) && !crashed {
				crashed = true
				_ = mustExport(r).vol.Sync()
				r.crash()
			}
		})
		r.crash()
		must(t, f.Commit(never))
		r.content(f, "newer")
	})
}

// A recovery fails at its end, and begins again with the same server. That has the write, but not on its disk.
func TestWriteThatWasSentAgainIsKeptUntilItIsDurable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		f := r.file(a.Client, "f")
		disk, failed := r.copied(), false
		a.intercept(func(request []byte) {
			if bytes.HasSuffix(request, []byte{0, 0, 0, proto.OpReclaimComplete, 0, 0, 0, 0}) && !failed {
				failed, request[len(request)-5] = true, 0
			}
		})
		r.lose(f, "data")
		r.content(f, "data")
		r.disk()
		r.restartWith(disk)
		must(t, f.Commit(never))
		r.content(f, "data")
	})
}

// Three hosts change one file in turn, without locks. One of them syncs, and writes a little more before the server crashes.
func TestChangesOfSeveralHostsKeepTheirOrderInACrash(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			r, random := newTimelessRig(t), rand.New(rand.NewPCG(seed, 0))
			var hosts [3]*host
			var files [3]*nfsclient.File
			for i := range hosts {
				hosts[i] = r.host(fmt.Sprint(i))
				files[i] = r.file(hosts[i].Client, "f")
			}
			attr, err := hosts[0].Lookup(never, nil, "f")
			must(t, err)
			var want []byte
			grow := func(size int) { want = append(want, make([]byte, max(0, size-len(want)))...) }
			change := func(h, kind int) {
				off, data := random.IntN(40), bytes.Repeat([]byte{byte('a' + random.IntN(26))}, 1+random.IntN(10))
				switch kind {
				case 0:
					_, err = hosts[h].Setattr(never, attr.FH, nil, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: uint64(off)})
					grow(off)
					want = want[:off]
				case 1:
					err = files[h].Deallocate(never, uint64(off), uint64(len(data)))
					clear(want[min(off, len(want)):min(off+len(data), len(want))])
				case 2:
					err = files[h].Append(never, data)
					want = append(want, data...)
				default:
					err = files[h].Write(never, uint64(off), data)
					grow(off + len(data))
					copy(want[off:], data)
				}
				must(t, err)
			}
			for round := range 4 {
				for range 12 {
					change(random.IntN(3), random.IntN(8))
				}
				last := random.IntN(3)
				change(last, 3)
				must(t, files[last].Commit(never))
				for range random.IntN(3) {
					change(last, 3)
				}
				time.Sleep(time.Millisecond)
				r.crash()
				must(t, errors.Join(files[0].Commit(never), files[1].Commit(never), files[2].Commit(never)))
				got := make([]byte, len(want)+1)
				if n, err := files[0].Read(never, 0, got); err != nil || !bytes.Equal(got[:n], want) {
					t.Fatalf("seed %d, crash %d: %q, not %q: %v", seed, round, got[:n], want, err)
				}
			}
		})
	}
}

// withoutReply returns when the server has executed a request, whose reply is lost. The result comes on the next connection.
func (h *host) withoutReply(request func() error) <-chan error {
	h.deaf.Store(true)
	defer h.deaf.Store(false)
	result := make(chan error, 1)
	go func() { result <- request() }()
	synctest.Wait()
	return result
}

// A read lock that reaches beyond its owner's write lock can be denied. Then that remains one, also after a crash.
func TestDeniedDowngradeKeepsTheWriteLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		f, other := r.file(a.Client, "f"), r.file(r.host("b").Client, "f")
		must(t, f.Lock(never, "o", lockrange.Range{End: 9, Write: true}))
		must(t, other.Lock(never, "o", lockrange.Range{Start: 10, End: 19, Write: true}))
		denied := a.withoutReply(func() error { return f.Lock(holder, "o", lockrange.Range{End: 19}) })
		r.crash()
		for _, err := range []error{<-denied, other.Lock(never, "o", lockrange.Range{End: 9})} {
			if err != syscall.EAGAIN {
				t.Errorf("a read lock on the write lock of the other host: %v", err)
			}
		}
	})
}

// The last close of a removed file frees it. The retry after a crash finds no file, which is what it asks for.
func TestCloseOfARemovedFileCanBeRepeated(t *testing.T) {
	for _, locked := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newTimelessRig(t)
			a, b := r.host("a"), r.host("b")
			f, other := r.file(a.Client, "f"), r.file(b.Client, "other")
			if locked {
				must(t, f.Lock(never, "o", whole))
			}
			must(t, a.Remove(never, nil, "f"))
			closed := a.withoutReply(func() error { return f.Close(never) })
			must(t, errors.Join(other.Write(never, 0, []byte("makes the log durable")), other.Commit(never)))
			r.crash()
			if err := <-closed; err != nil {
				t.Errorf("with a lock %v: %v", locked, err)
			}
		})
	}
}

// A job ends while its host resumes the delegation. Nobody waits, so its changes are not given up.
func TestLastUserMayFinishItsRecovery(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		var ended atomic.Bool
		r.o.Users = func(string) func(string) bool { return func(string) bool { return !ended.Load() } }
		f := r.file(a.Client, "f")
		a.cut()
		must(t, f.Write(never, 0, []byte("data")))
		r.crash()
		a.intercept(func([]byte) { time.Sleep(300 * time.Millisecond) })
		a.heal()
		for mustExport(r).stats().Clients == 0 {
			time.Sleep(time.Millisecond)
		}
		ended.Store(true)
		must(t, f.Commit(never))
	})
}

// The server has crashed between the end of a client and that of its delegation.
func TestDelegationWithoutAClientEnds(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		a.cut()
		defer a.heal()
		vol := mustExport(r).vol
		_, err := vol.RemoveClient("a")
		must(t, errors.Join(err, vol.Sync()))
		if r.crash(); len(mustExport(r).vol.Delegations()) == 0 {
			t.Error("it was abandoned while the volume was opened, which must not wait for copies")
		}
		_, _, err = r.host("b").Create(r.within(2*time.Second), nil, "f", proto.SetAttr{}, false, [8]byte{})
		must(t, err)
	})
}

// Two hosts have a removed file open. One of them closes it before the other has returned.
func TestRemovedFileIsKeptInTheGracePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		f, other := r.file(a.Client, "f"), r.file(r.host("b").Client, "f")
		must(t, errors.Join(f.Write(never, 0, []byte("data")), f.Commit(never), a.Remove(never, nil, "f")))
		a.cut()
		r.crash()
		must(t, other.Close(never))
		a.heal()
		r.content(f, "data")
		must(t, f.Close(never))
		if st := mustExport(r).stats(); st.Bytes != 0 {
			t.Errorf("%d bytes are left", st.Bytes)
		}
	})
}

// A host is cut off in the middle of its recovery, until another one has opened the file and written to it.
func TestNoWriteIsSentAgainAfterTheGracePeriod(t *testing.T) {
	atEachRequest(t, func(r *rig, a *host, arm func(func())) {
		f, written := r.file(a.Client, "f"), make(chan *nfsclient.File, 1)
		disk := r.copied()
		must(r.t, f.Write(never, 0, []byte("old")))
		r.disk()
		var cut atomic.Bool
		arm(func() {
			cut.Store(true)
			a.cut()
			defer a.heal()
			r.disconnect()
			next := r.file(r.host("b").Client, "f")
			r.lock(next, nil)
			must(r.t, errors.Join(next.Write(holder, 0, []byte("new")), next.Commit(holder)))
			written <- next
		})
		r.restartWith(disk)
		if err := f.Commit(never); err != nil && err != syscall.EIO {
			r.t.Error(err)
		}
		if cut.Load() {
			r.content(<-written, "new")
		}
	})
}

// The reply to a punch is lost, and the server crashes when another host has filled the hole.
func TestHoleIsPunchedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		f, next := r.file(a.Client, "f"), r.file(r.host("b").Client, "f")
		must(t, errors.Join(f.Write(never, 0, []byte("old")), f.Commit(never)))
		resume, punched := a.stall(1), make(chan error, 1) // after its SEEK
		go func() { punched <- f.Deallocate(never, 0, 3) }()
		synctest.Wait()
		a.withoutReply(func() error { resume(); return nil })
		r.content(next, "\x00\x00\x00")
		must(t, errors.Join(next.Write(never, 0, []byte("new")), next.Commit(never)))
		r.crash()
		must(t, <-punched)
		r.content(next, "new")
	})
}

// withSilentNode has a host of a node that does not answer, and another one. The server crashes after prepare, and has lost
// what was written there without a commit. The silent one returns when the test heals it.
func withSilentNode(t *testing.T, prepare func(r *rig, silent, other *host) (test func())) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		r.o.Alive = func(node string) bool { return node != "silent" }
		silent, other := r.host("silent/v"), r.host("other/v")
		test := prepare(r, silent, other)
		silent.cut()
		r.crash()
		began := time.Now()
		r.file(other.Client, "new")
		if took := time.Since(began); took < strictTime || took > strictTime+2*time.Second {
			t.Errorf("the other host waited for %s", took)
		}
		test()
	})
}

// The master that has served a volume had an app on it, too, and is paused.
func TestSilentNodeLosesOnlyWhatOthersTake(t *testing.T) {
	withSilentNode(t, func(r *rig, silent, other *host) func() {
		files := map[string]*nfsclient.File{}
		for _, name := range []string{"own", "read", "removed", "locked", "tested", "written", "truncated"} {
			files[name] = r.file(silent.Client, name)
			r.lock(files[name], nil)
		}
		return func() {
			r.content(r.file(other.Client, "read"), "")
			locked := r.file(other.Client, "locked")
			r.lock(locked, nil)
			if _, held, err := r.file(other.Client, "tested").TestLock(never, "o", whole); held || err != nil {
				r.t.Error("the test of a lock:", held, err)
			}
			_, _, err := other.Create(never, nil, "truncated", proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}, false, [8]byte{})
			must(r.t, errors.Join(err, locked.Unlock(holder, "o", whole), other.Remove(never, nil, "removed"), r.file(other.Client, "written").Write(never, 0, []byte("x"))))
			time.Sleep(r.server().o.Lease)
			silent.heal()
			for name, want := range map[string]error{"own": nil, "read": nil, "removed": nil, "locked": syscall.EIO, "tested": syscall.EIO, "written": syscall.EIO, "truncated": syscall.EIO} {
				if err := files[name].Write(holder, 0, []byte("late")); err != want {
					r.t.Errorf("a write under the lock of %s: %v", name, err)
				}
			}
			r.lock(r.file(other.Client, "own"), syscall.EAGAIN)
			if mustExport(r).inGrace() {
				r.t.Error("the grace period goes on")
			}
			r.crash()
			must(r.t, files["own"].Write(holder, 0, []byte("still")))
		}
	})
}

// Only a primary that was replaced is known to be silent for long. Gossip may be wrong about others for a moment.
func TestWhomTheNextPrimaryWaitsFor(t *testing.T) {
	const leaseOfPrimary = 1600 * time.Millisecond
	for name, tt := range map[string]struct {
		absent         string
		handed, alive  bool
		least, longest time.Duration
	}{
		"a lost primary":             {"primary", false, false, 0, leaseOfPrimary},
		"one that has handed over":   {"primary", true, false, strictTime, strictTime + time.Second},
		"one whose node still works": {"primary", false, true, DefaultGrace, DefaultGrace + 2*time.Second},
		"another node":               {"agent", false, false, strictTime, strictTime + time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, _, _ := newRigWithACopy(t)
				r.o.Alive = func(node string) bool { return tt.alive || node != tt.absent }
				absent, other := r.host(tt.absent+"/v"), r.host("other/v")
				own, f := r.file(absent.Client, "own"), r.file(other.Client, "f")
				r.lock(own, nil)
				absent.cut()
				must(t, r.s.Close())
				r.mu.Lock()
				r.s = r.spare
				r.mu.Unlock()
				began := time.Now()
				must(t, r.spare.Lead("v", Term{Epoch: 1, Handed: tt.handed}))
				r.lock(f, nil)
				if took := time.Since(began); took < tt.least || took > tt.longest {
					t.Errorf("the other host waited for %s", took)
				}
				absent.heal()
				if err := own.Write(holder, 0, []byte("x")); err != nil && !tt.alive {
					t.Error("a lock that nobody wanted is lost:", err)
				}
			})
		})
	}
}

// What others have taken is not in the log.
func TestSilentNodeReclaimsNothingAfterTheNextCrash(t *testing.T) {
	withSilentNode(t, func(r *rig, silent, other *host) func() {
		f, next := r.file(silent.Client, "f"), r.file(other.Client, "f")
		r.lock(f, nil)
		return func() {
			r.lock(next, nil)
			must(r.t, next.Unlock(holder, "o", whole))
			r.crashWithout(other)
			silent.heal()
			if err := f.Write(holder, 0, []byte("late")); err != syscall.EIO {
				r.t.Errorf("a write under a lost lock: %v", err)
			}
		}
	})
}

func TestFencedSilentNodeReclaimsNothing(t *testing.T) {
	withSilentNode(t, func(r *rig, silent, other *host) func() {
		f := r.file(silent.Client, "f")
		r.file(other.Client, "f")
		r.lock(f, nil)
		return func() {
			must(r.t, r.server().Fence("v", "silent"))
			silent.heal()
			if err := f.Write(holder, 0, []byte("late")); err != syscall.EIO {
				r.t.Errorf("a write under a lost lock: %v", err)
			}
		}
	})
}

// Programs like SQLite create and remove a file for each transaction.
func TestNewFilesAreFreedBesideASilentNode(t *testing.T) {
	withSilentNode(t, func(r *rig, silent, other *host) func() {
		r.file(silent.Client, "f")
		r.file(other.Client, "f")
		return func() {
			defer silent.heal()
			f := r.file(other.Client, "journal")
			must(r.t, errors.Join(f.Write(never, 0, []byte("data")), f.Close(never), other.Remove(never, nil, "journal")))
			if st := mustExport(r).stats(); st.Bytes != 0 || !st.Grace {
				r.t.Errorf("%+v", st)
			}
		}
	})
}

// A silent node has written data that the server has lost. Its recovery is interrupted at any point, while another host writes.
func TestSilentNodeSendsAgainWhatOverwritesNothing(t *testing.T) {
	atEachRequest(t, func(r *rig, a *host, arm func(func())) {
		r.o.Alive = func(node string) bool { return node != "a" }
		b := r.host("b")
		own, both, next := r.file(a.Client, "own"), r.file(a.Client, "both"), r.file(b.Client, "both")
		disk := r.copied()
		must(r.t, errors.Join(own.Write(never, 0, []byte("old")), both.Write(never, 0, []byte("old"))))
		a.cut()
		r.disk()
		r.restartWith(disk)
		r.file(b.Client, "new")
		var overwritten atomic.Bool
		arm(func() {
			must(r.t, errors.Join(next.Write(never, 0, []byte("new")), next.Commit(never)))
			overwritten.Store(true)
			r.disconnect() // the reply may be lost
		})
		a.heal()
		lost := own.Commit(never)
		for _, err := range []error{lost, both.Commit(never)} {
			if err != nil && (err != syscall.EIO || !overwritten.Load()) {
				r.t.Error(err)
			}
		}
		a.intercept(nil)
		r.content(r.file(b.Client, "own"), map[bool]string{false: "old", true: ""}[lost != nil])
		r.content(next, map[bool]string{false: "old", true: "new"}[overwritten.Load()])
	})
}

// One file has the lock, and another the data.
func TestSilentNodeSendsNothingAgainAfterALostLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		r.o.Alive = func(node string) bool { return node != "a" }
		a, b := r.host("a"), r.host("b")
		data, next := r.file(a.Client, "data"), r.file(b.Client, "data")
		r.lock(r.file(a.Client, "lock"), nil)
		disk := r.copied()
		must(t, data.Write(never, 0, []byte("old")))
		a.cut()
		r.disk()
		r.restartWith(disk)
		r.lock(r.file(b.Client, "lock"), nil)
		r.content(next, "")
		a.heal()
		if err := data.Commit(never); err != syscall.EIO {
			t.Error("the fsync of lost data:", err)
		}
		r.content(next, "")
	})
}

// Two nodes are silent in turn. The first has nothing to reclaim any more, and says so only when it has opened its files again.
func TestNodeThatWasSilentDoesNotWaitForTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		var silent atomic.Value
		silent.Store("a")
		r.o.Alive = func(node string) bool { return node != silent.Load() }
		a, b := r.host("a"), r.host("b")
		f := r.file(a.Client, "f")
		r.file(b.Client, "f")
		a.cut()
		r.crash()
		r.lock(r.file(b.Client, "g"), nil)

		b.cut()
		defer b.heal()
		silent.Store("b")
		r.crash()
		a.heal()
		began := time.Now()
		r.lock(f, nil)
		if took := time.Since(began); took < strictTime || took > strictTime+2*time.Second {
			t.Errorf("the host waited for %s", took)
		}
	})
}

// The grace period stays strict for a node that may return at any moment, and for one with changes that it has not sent.
func TestGraceIsNotRelaxed(t *testing.T) {
	for _, why := range []string{"its node answers", "it had the volume for itself"} {
		synctest.Test(t, func(t *testing.T) {
			r := newTimelessRig(t)
			r.o.Alive = func(node string) bool { return node != "a" || why == "its node answers" }
			a := r.host("a")
			r.lock(r.file(a.Client, "f"), nil)
			if why != "its node answers" {
				a.take()
			}
			a.cut()
			r.crash()
			time.AfterFunc(20*time.Second, a.heal)
			r.lock(r.file(r.host("b").Client, "f"), syscall.EAGAIN)
		})
	}
}
