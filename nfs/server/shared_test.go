package server

import (
	"encoding/binary"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/proto"
)

// shared runs a test with a host a that has the file f open, without a delegation.
func shared(t *testing.T, test func(r *rig, a *host, f *nfsclient.File)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		test(r, a, r.file(a.Client, "f"))
	})
}

func (r *rig) wantData(f *nfsclient.File, want string) {
	r.t.Helper()
	got := make([]byte, 100)
	if n, err := f.Read(never, 0, got); err != nil || string(got[:n]) != want {
		r.t.Errorf("the file has %q, not %q: %v", got[:n], want, err)
	}
}

// Data that was not committed is sent again after a crash. If that fails, the next fsync of each opener does.
func TestFailedResendIsReported(t *testing.T) {
	for _, by := range []nfsclient.Caller{never, holder} { // the kernel's cache has no lock owner
		shared(t, func(r *rig, _ *host, f *nfsclient.File) {
			by.Opener = f.Opener()
			before, other := r.copied(), nfsclient.Caller{Owners: []string{"other"}, Opener: f.Opener()}
			must(t, f.Write(by, 0, []byte("data")))
			r.o.Reserve = 1 << 62
			r.restartWith(before)
			time.Sleep(5 * time.Second)
			must(t, f.Release(nfsclient.Caller{Owners: by.Owners, Opener: nfsclient.Bystander}, "o"))
			for _, by := range []nfsclient.Caller{other, by} {
				if err := f.Commit(by); err != syscall.EIO {
					t.Errorf("commit by %v: %v", by.Owners, err)
				}
			}
		})
	}
}

// The reply to the fsync of a killed process comes after that to a later one, and after another write.
func TestKilledDuringFsync(t *testing.T) {
	shared(t, func(r *rig, a *host, f *nfsclient.File) {
		must(t, f.Write(never, 0, []byte("first")))
		a.cut()
		if err := f.Commit(r.within(100 * time.Millisecond)); err != syscall.EINTR {
			t.Fatal(err)
		}
		r.disconnect()
		time.AfterFunc(100*time.Millisecond, a.heal)
		must(t, f.Commit(never))
		must(t, f.Write(never, 0, []byte("later")))
		synctest.Wait()
		must(t, f.Commit(never))
		a.cut()   // it cannot send anything again
		r.crash() // b waits for the end of the grace period
		r.wantData(r.file(r.client("b"), "f"), "later")
	})
}

// A process is killed while it waits for the server. Another one on its host keeps the file open.
func TestKilledProcessKeepsNoLock(t *testing.T) {
	for what, request := range map[string]func(*rig, *host, *nfsclient.File) error{
		"lock": func(r *rig, a *host, f *nfsclient.File) error {
			a.cut()
			defer f.Release(r.within(0), "o")
			return f.Lock(r.within(100*time.Millisecond), "o", whole)
		},
		"close": func(r *rig, a *host, f *nfsclient.File) error {
			r.lock(f, nil)
			must(t, f.Write(holder, 0, []byte("data")))
			a.cut()
			return f.Release(r.within(100*time.Millisecond), "o")
		},
		"close after the background commit has begun": func(r *rig, a *host, f *nfsclient.File) error {
			r.lock(f, nil)
			must(t, f.Write(holder, 0, []byte("data")))
			a.cut()
			time.Sleep(2 * time.Second)
			return f.Release(r.within(100*time.Millisecond), "o")
		},
	} {
		for _, heir := range []bool{false, true} { // a new process gets its lock owner
			shared(t, func(r *rig, a *host, f *nfsclient.File) {
				if err := request(r, a, f); err != syscall.EINTR {
					t.Fatalf("%s: %v", what, err)
				}
				time.AfterFunc(time.Second, a.heal)
				var want error
				if heir {
					r.lock(f, nil)
					want = syscall.EAGAIN
				}
				time.Sleep(5 * time.Second)
				if err := r.file(r.client("b"), "f").Lock(never, "o", whole); err != want {
					t.Errorf("killed in %s, lock owner used again: %v: another host gets %v", what, heir, err)
				}
			})
		}
	}
}

// A new open file gets the lock owner of one whose locks are being released.
func TestLeaveKeepsTheNextLockOfItsOwner(t *testing.T) {
	shared(t, func(r *rig, _ *host, f *nfsclient.File) {
		r.lock(f, nil)
		must(t, f.Write(holder, 0, []byte("data")))
		left := f.Leave("o")
		r.lock(f, nil)
		<-left
		r.lock(r.file(r.client("b"), "f"), syscall.EAGAIN)
	})
}

// The lock of a closed file is not denied because its data is still being committed. Such a wait can be interrupted.
func TestLockWaitsForALeave(t *testing.T) {
	shared(t, func(r *rig, a *host, f *nfsclient.File) {
		r.lock(f, nil)
		must(t, f.Write(holder, 0, []byte("data")))
		free := make(chan struct{})
		a.mu.Lock()
		a.late, a.free = string(binary.BigEndian.AppendUint32(nil, proto.OpCommit))+strings.Repeat("\x00", 12), free
		a.mu.Unlock()
		time.AfterFunc(time.Second, func() { close(free) })
		f.Leave("o")
		if err := f.Lock(r.within(100*time.Millisecond), "killed", whole); err != syscall.EINTR {
			t.Errorf("a caller that is killed: %v", err)
		}
		if err := f.Lock(never, "next", whole); err != nil {
			t.Error(err)
		}
		<-free
		r.lock(f, syscall.EAGAIN)
	})
}

func TestLeaveNeedsNoServerWhileAlone(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		r.lock(f, nil)
		a.cut()
		defer a.heal()
		must(t, f.Write(never, 0, []byte("data")))
		f.Leave("o")
		must(t, f.Lock(r.within(time.Second), "o", whole))
	})
}

// One thread of a process locks a file while another unlocks or closes it. After the last close no lock is left.
func TestThreadsLeaveNoLock(t *testing.T) {
	shared(t, func(r *rig, _ *host, f *nfsclient.File) {
		other := r.file(r.client("b"), "f")
		for round := range 1000 {
			r.lock(f, nil)
			var threads sync.WaitGroup
			for _, change := range []func() error{
				func() error { return f.Lock(never, "o", whole) },
				func() error { return f.Unlock(never, "o", whole) },
				func() error { return f.Release(never, "o") },
			} {
				threads.Go(func() {
					if err := change(); err != nil {
						t.Errorf("round %d: %v", round, err)
					}
				})
			}
			threads.Wait()
			must(t, f.Release(never, "o"))
			if held, conflict, err := other.TestLock(never, "o", whole); conflict || err != nil {
				t.Fatalf("round %d: %+v is left: %v", round, held, err)
			}
		}
	})
}

// A write without fsync is not sent again long after, over the data of another host.
func TestOldWritesAreNotRepeated(t *testing.T) {
	shared(t, func(r *rig, _ *host, f *nfsclient.File) {
		must(t, f.Write(never, 0, []byte("old")))
		time.Sleep(2 * time.Second)
		g := r.file(r.client("b"), "f")
		must(t, g.Write(never, 0, []byte("new")))
		must(t, g.Commit(never))
		r.restart()
		time.Sleep(time.Minute)
		r.wantData(g, "new")
	})
}

// A task ends just after a crash has lost its last write: close(2) does not wait for the commit. Its host is fenced then.
func TestSavedWritesNeedNoHost(t *testing.T) {
	shared(t, func(r *rig, a *host, f *nfsclient.File) {
		disk := r.copied()
		must(t, f.Write(never, 0, []byte("result")))
		must(t, f.Release(never, "o"))
		a.cut()
		r.disk()
		r.restartWith(disk)
		if err := a.Save(r.within(time.Second), 0); err != syscall.EINTR {
			t.Errorf("without a server: %v", err)
		}
		a.heal()
		must(t, a.Save(never, 0))
		a.cut()
		defer a.heal()
		r.crash()
		must(t, a.Save(r.within(time.Second), 0)) // nothing is left
		must(t, r.server().Fence("v", "a"))
		r.wantData(r.file(r.client("b"), "f"), "result")
	})
}

// A host misses the grace period. It cannot know who has written since, so its uncommitted data is lost, and it says so.
func TestLateHostRepeatsNoWrites(t *testing.T) {
	shared(t, func(r *rig, a *host, f *nfsclient.File) {
		must(t, f.Write(never, 0, []byte("old")))
		a.cut()
		r.crash() // b waits for the end of the grace period
		g := r.file(r.client("b"), "f")
		must(t, g.Write(never, 0, []byte("new")))
		must(t, g.Commit(never))
		a.heal()
		if err := f.Commit(never); err != syscall.EIO {
			t.Errorf("commit: %v", err)
		}
		r.wantData(g, "new")
	})
}

// A host is cut off after its writer has closed the file, and loses the lock. The server has the data, unless it has crashed.
func TestLossThatNoOwnerHeardOf(t *testing.T) {
	for crash, want := range map[bool]error{false: nil, true: syscall.EIO} {
		shared(t, func(r *rig, a *host, f *nfsclient.File) {
			r.lock(f, nil)
			must(t, f.Write(holder, 0, []byte("data")))
			a.cut()
			if crash {
				r.crash()
			}
			time.Sleep(time.Minute)
			must(t, r.file(r.client("b"), "f").LockWait(never, "o", whole))
			a.heal()
			must(t, f.Close(nfsclient.Caller{Opener: nfsclient.Bystander}))
			if err := r.file(a.Client, "f").Commit(never); err != want {
				t.Errorf("with a crash: %t: the next fsync returns %v", crash, err)
			}
		})
	}
}

// The write of a killed process arrives late. Its lock is kept until then.
func TestKilledWriterKeepsItsLockForTheWrite(t *testing.T) {
	shared(t, func(r *rig, a *host, f *nfsclient.File) {
		g := r.file(r.client("b"), "f")
		r.lock(f, nil)
		a.mu.Lock()
		a.late, a.free = "slow data", make(chan struct{})
		a.mu.Unlock()
		by := r.within(time.Second)
		by.Owners = holder.Owners
		if err := f.Write(by, 0, []byte("slow data")); err != syscall.EINTR {
			t.Fatal(err)
		}
		must(t, f.Release(holder, "o"))
		time.Sleep(time.Second)
		r.lock(g, syscall.EAGAIN)
		close(a.free)
		time.Sleep(time.Second)
		r.lock(g, nil)
		r.wantData(g, "slow data")
	})
}

// A file with uncommitted data was removed while its host was away. Other files are not affected.
func TestLostFileSpoilsNoOther(t *testing.T) {
	shared(t, func(r *rig, a *host, f *nfsclient.File) {
		must(t, f.Write(never, 0, []byte("data")))
		a.cut()
		r.crash() // b waits for the end of the grace period
		must(t, r.client("b").Remove(never, nil, "f"))
		a.heal()
		g := r.file(a.Client, "g")
		for i := range uint64(8) {
			must(t, g.Write(never, i<<20, make([]byte, 1<<20)))
		}
		if err := f.Commit(never); err != syscall.EIO {
			t.Errorf("commit of the lost data: %v", err)
		}
	})
}

// A connection stays open, but its replies are lost, also that to the renewal of the lease.
func TestSilentConnectionIsReplaced(t *testing.T) {
	shared(t, func(r *rig, a *host, f *nfsclient.File) {
		a.deaf.Store(true)
		time.AfterFunc(20*time.Second, func() { a.deaf.Store(false) })
		must(t, f.Write(r.within(10*time.Minute), 0, []byte("data")))
	})
}

// A server may change its verifier without a restart (RFC 8881 section 18.32.3).
func TestWritesAreRepeatedForAnotherVerifier(t *testing.T) {
	shared(t, func(r *rig, _ *host, f *nfsclient.File) {
		must(t, f.Write(never, 0, []byte("data")))
		before := mustExport(r).vol.Position().LSN
		mustExport(r).verf[0]++
		must(t, f.Commit(never))
		if mustExport(r).vol.Position().LSN == before {
			t.Error("the write was not sent again")
		}
	})
}

// A killed caller gets nothing of the reply that comes later. The race detector sees if it does.
func TestReplyToAKilledCaller(t *testing.T) {
	shared(t, func(r *rig, a *host, f *nfsclient.File) {
		file, err := a.Lookup(never, nil, "f")
		must(r.t, err)
		link, err := a.Make(never, nil, "link", nfsclient.Node{Kind: proto.Lnk, Target: "f"}, proto.SetAttr{})
		must(r.t, err)
		a.intercept(func([]byte) { time.Sleep(time.Second) })
		for name, request := range map[string]func(nfsclient.Caller) error{
			"getattr":  func(by nfsclient.Caller) error { _, err := a.Getattr(by, file.FH); return err },
			"statfs":   func(by nfsclient.Caller) error { _, err := a.Statfs(by); return err },
			"setattr":  func(by nfsclient.Caller) error { _, err := a.Setattr(by, nil, nil, owner(1)); return err },
			"lookup":   func(by nfsclient.Caller) error { _, err := a.Lookup(by, nil, "f"); return err },
			"link":     func(by nfsclient.Caller) error { _, err := a.Link(by, file.FH, nil, "g"); return err },
			"readlink": func(by nfsclient.Caller) error { _, err := a.Readlink(by, link.FH); return err },
			"readdir":  func(by nfsclient.Caller) error { _, _, err := a.Readdir(by, nil, 0); return err },
			"read":     func(by nfsclient.Caller) error { _, err := f.Read(by, 0, make([]byte, 1)); return err },
			"test":     func(by nfsclient.Caller) error { _, _, err := f.TestLock(by, "other", whole); return err },
			"create": func(by nfsclient.Caller) error {
				_, _, err := a.Create(by, nil, "new", proto.SetAttr{}, false, [8]byte{})
				return err
			},
			"make": func(by nfsclient.Caller) error {
				_, err := a.Make(by, nil, "d", nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{})
				return err
			},
		} {
			if err := request(r.within(time.Millisecond)); err != syscall.EINTR {
				r.t.Errorf("%s: %v", name, err)
			}
			time.Sleep(2 * time.Second)
		}
		a.intercept(nil)
	})
}

// Others wait until every host has reclaimed, so an idle one does that at once, however old its mount is.
func TestIdleHostReclaimsAtOnce(t *testing.T) {
	for _, age := range []time.Duration{0, time.Second, time.Minute} {
		shared(t, func(r *rig, _ *host, _ *nfsclient.File) {
			b := r.host("b")
			synctest.Wait() // its background work begins before its session
			r.file(b.Client, "f")
			time.Sleep(age)
			r.restart()
			time.Sleep(time.Second)
			if st, err := r.server().Stats("v"); err != nil || st.Grace {
				t.Errorf("mounted %v before the restart: grace period %v: %v", age, st.Grace, err)
			}
		})
	}
}
