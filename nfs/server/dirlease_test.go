package server

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/proto"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

// walk finds a path with the requests that a kernel makes for it.
func (h *host) walk(path string) (a proto.Attr, err error) {
	a, err = h.Getattr(never, nil)
	for name := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '/' }) {
		if err == nil {
			a, err = h.Lookup(never, a.FH, name)
		}
		if err == nil {
			a, err = h.Getattr(never, a.FH)
		}
	}
	return a, err
}

func (h *host) mkdirs(path string) (a proto.Attr) {
	for name := range strings.SplitSeq(path, "/") {
		var err error
		a, err = h.Make(never, a.FH, name, nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{})
		must(h.r.t, err)
	}
	return a
}

func owner(uid uint32) proto.SetAttr {
	return proto.SetAttr{Mask: proto.Bits(proto.AttrOwner), UID: uid}
}

func TestRequestsForAPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a, b := r.host("a"), r.host("b")
		const path = "vendor/maker/package/src"
		src := a.mkdirs(path)
		want := func(when, path string, found error, requests int64) {
			t.Helper()
			before := a.sent.Load()
			if _, err := a.walk(path); err != found || a.sent.Load()-before != requests {
				t.Errorf("%s: %d requests, want %d: %v", when, a.sent.Load()-before, requests, err)
			}
		}
		want("in new directories", path, nil, 9)
		time.Sleep(dirQuiet)
		want("the first time", path+"/none", proto.ErrNoEnt, 6)
		want("at once", path+"/none", proto.ErrNoEnt, 0)
		time.Sleep(dirLeaseTime)
		want("when the leases have expired", path+"/none", proto.ErrNoEnt, 1)

		change := func(h *host, dir []byte, waits time.Duration) {
			t.Helper()
			began := time.Now()
			if _, err := h.Setattr(never, dir, nil, owner(1)); err != nil || time.Since(began) != waits {
				t.Errorf("a change takes %v, want %v: %v", time.Since(began), waits, err)
			}
		}
		change(a, nil, 0) // nobody else has a lease
		want("below a directory that has changed", path, nil, 2)
		change(b, src.FH, dirLeaseTime)
		want("to a directory that has changed", path, nil, 4)
		change(b, src.FH, 0)
	})
}

// Whatever one host changes, and also right after a restart of the server, all hosts see it at once.
func TestLeasesHideNoChange(t *testing.T) {
	paths := []string{"", "x", "y", "x/x", "x/y", "y/x", "y/y", "x/x/x"}
	changes := strings.Fields("mkdir mkdir create link remove remove remove rename chown restart")
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		hosts, random := []*host{r.host("a"), r.host("b")}, rand.New(rand.NewPCG(1, 2))
		truth := func(path string) (a store.Attr, fh []byte) {
			x := mustExport(r)
			a, _ = x.vol.Attr(store.Root)
			for name := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '/' }) {
				a, _, _ = x.vol.Lookup(a.Ino, name)
			}
			return a, x.handle(a.Ino)
		}
		place := func() (dir []byte, name string) {
			_, dir = truth(paths[random.IntN(3)])
			return dir, paths[1+random.IntN(2)]
		}
		compare := func(after string) {
			for _, h := range hosts[:1+random.IntN(2)] {
				for _, path := range paths {
					want, fh := truth(path)
					got, _ := h.walk(path)
					if got.Fileid != uint64(want.Ino) || got.Change != want.Change {
						t.Fatalf("after %s, /%s is inode %d of change %d, not %d of %d", after, path, got.Fileid, got.Change, want.Ino, want.Change)
					}
					if got, _ = h.Getattr(never, fh); got.Change != want.Change {
						t.Fatalf("after %s, the handle of /%s has change %d, not %d", after, path, got.Change, want.Change)
					}
				}
			}
		}
		must(t, r.file(hosts[0].Client, "file").Close(never))
		file, err := hosts[0].walk("file")
		must(t, err)
		done := map[string]int{}
		for step := range 1000 {
			time.Sleep([]time.Duration{0, dirLeaseTime / 2, dirQuiet, dirQuiet}[random.IntN(4)])
			compare("a pause")
			h, what := hosts[random.IntN(2)], changes[random.IntN(len(changes))]
			dir, name := place()
			dir2, name2 := place()
			known, fh := truth(paths[random.IntN(len(paths))])
			_, _ = hosts[0].Getattr(never, fh)
			switch what {
			case "mkdir":
				_, err = h.Make(never, dir, name, nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{})
			case "create":
				var f *nfsclient.File
				if f, _, err = h.Create(never, dir, name, proto.SetAttr{}, true, [8]byte{byte(step), byte(step >> 8)}); err == nil {
					err = f.Close(never)
				}
			case "link":
				_, err = h.Link(never, file.FH, dir, name)
			case "remove":
				err = h.Remove(never, dir, name)
			case "rename":
				err = h.Rename(never, dir, name, dir2, name2)
			case "restart":
				r.restart()
				fallthrough
			case "chown":
				_, err = h.Setattr(never, fh, nil, owner(uint32(step)))
			}
			if err == nil {
				done[what]++
			}
			want, _ := mustExport(r).vol.Attr(known.Ino) // it may have another name now, or none
			if got, _ := hosts[0].Getattr(never, fh); got.Change != want.Change {
				t.Fatalf("after %s, inode %d has change %d, not %d", what, known.Ino, got.Change, want.Change)
			}
			compare(what)
		}
		if len(done) != 7 {
			t.Errorf("only these have succeeded: %v", done)
		}
	})
}

func TestExtendedAttributesWaitForLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a, w := r.host("a"), &wire{t: t, x: mustExport(r)}
		w.join("kernel")
		time.Sleep(dirQuiet)
		before, _ := a.walk("")
		st, _ := w.call(2, func(e *xdr.Encoder) {
			e.U32(proto.OpPutrootfh)
			e.U32(proto.OpSetxattr)
			e.U32(proto.XattrCreate)
			e.String("name")
			e.String("value")
		})
		if after, err := a.walk(""); st != proto.OK || err != nil || after.Ctime == before.Ctime {
			t.Errorf("the change is not seen: %v, %v", st, err)
		}
	})
}

// What anybody has seen or changed is never taken back, however long requests take, and also if their callers are killed.
func TestLeasesWithSlowRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		var hosts []*host
		for i := range 3 {
			h := r.host(fmt.Sprint("host", i))
			h.before = func([]byte) { time.Sleep(rand.N(dirLeaseTime >> (1 + rand.N(6)))) }
			hosts = append(hosts, h)
		}
		dir := hosts[0].mkdirs("d")
		var newest atomic.Uint32
		saw := func(uid uint32) {
			for old := newest.Load(); old < uid && !newest.CompareAndSwap(old, uid); old = newest.Load() {
			}
		}
		for uid := range uint32(60) {
			time.Sleep(dirQuiet)
			var readers sync.WaitGroup
			for _, h := range hosts[:1+rand.N(3)] {
				readers.Go(func() {
					for end := time.Now().Add(6 * dirLeaseTime); time.Now().Before(end); time.Sleep(time.Millisecond) {
						least := newest.Load()
						a, err := h.walk("d")
						if saw(a.UID); err != nil || a.UID < least {
							t.Errorf("the owner is %d after it was %d: %v", a.UID, least, err)
						}
					}
				})
			}
			time.Sleep(rand.N(3 * dirLeaseTime))
			if _, err := hosts[rand.N(3)].Setattr(r.within(rand.N(3*dirLeaseTime)), dir.FH, nil, owner(uid)); err == nil {
				saw(uid)
			}
			readers.Wait()
		}
	})
}

// A directory changes when it is removed, renamed or replaced. Its leases count also if its parent has none, and it gets no new
// one meanwhile.
func TestLeaseOfTheDirectoryBelow(t *testing.T) {
	for name, change := range map[string]func(*host) error{
		"removed":  func(h *host) error { return h.Remove(never, nil, "d") },
		"renamed":  func(h *host) error { return h.Rename(never, nil, "d", nil, "new") },
		"replaced": func(h *host) error { return h.Rename(never, nil, "other", nil, "d") },
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newTimelessRig(t)
			a, b, c := r.host("a"), r.host("b"), r.host("c")
			d := a.mkdirs("d")
			time.Sleep(dirQuiet)
			b.mkdirs("other")
			_, _ = a.Getattr(never, d.FH)
			time.AfterFunc(dirLeaseTime/2, func() { _, _ = c.Getattr(never, d.FH) })
			must(t, change(b))
			for _, h := range []*host{a, c} {
				if now, _ := h.Getattr(never, d.FH); now.Change == d.Change {
					t.Errorf("a host does not see that the directory was %s", name)
				}
			}
		})
	}
}

// A change may be visible to others before its own host has the reply.
func TestNoLeaseIsUsedDuringAChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTimelessRig(t).host("a")
		time.Sleep(dirQuiet)
		_, _ = a.walk("")
		a.cut()
		defer a.heal()
		go a.Setattr(never, nil, nil, owner(1))
		synctest.Wait()
		if _, err := a.Getattr(a.r.within(time.Millisecond), nil); err == nil {
			t.Error("the host has answered by itself")
		}
	})
}

func TestLeasesOutliveTheirServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		time.Sleep(dirQuiet)
		_, _ = a.walk("")
		r.restart()
		_, err := r.host("b").Setattr(never, nil, nil, owner(1))
		must(t, err)
		if root, err := a.walk(""); root.UID != 1 {
			t.Error("the change is not seen", err)
		}
	})
}

// A change that fails leaves the directory as quiet as it was.
func TestFailingChangesWaitOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a, b := r.host("a"), r.host("b")
		a.mkdirs("d/e")
		time.Sleep(dirQuiet)
		began := time.Now()
		for range 10 {
			_, _ = a.walk("d")
			if err := b.Remove(never, nil, "d"); err != proto.ErrNotEmpty {
				t.Fatal(err)
			}
		}
		if took := time.Since(began); took != dirLeaseTime {
			t.Error("ten of them take", took)
		}
	})
}
