package server

import (
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/proto"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

// unanswered is withoutReply, after which the host is cut off. The request is repeated when it has been healed.
func (h *host) unanswered(request func() error) <-chan error {
	result := h.withoutReply(request)
	h.cut()
	h.r.disconnect()
	return result
}

// The removal, replacement or truncation of a synced file waits for the server, which has made it. Then its host loses the
// volume, and another one writes a file with that name.
func TestChangeOfALostDelegationIsNotRepeated(t *testing.T) {
	for name, change := range map[string]func(a *host) error{
		"remove": func(a *host) error { return a.Remove(never, nil, "f") },
		"rename": func(a *host) error { return a.Rename(never, nil, "f", nil, "g") },
		"truncate": func(a *host) error {
			_, _, err := a.Create(never, nil, "f", proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}, false, [8]byte{})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			alone(t, func(r *rig, a *host) {
				f := r.file(a.Client, "f")
				must(t, errors.Join(f.Write(never, 0, []byte("old")), f.Commit(never), f.Close(never)))
				changed := a.unanswered(func() error { return change(a) })
				b := r.host("b")
				next := r.file(b.Client, "f")
				r.content(next, "")
				must(r.t, errors.Join(next.Write(never, 0, []byte("new")), next.Commit(never)))
				a.heal()
				if err := <-changed; err != syscall.EIO {
					r.t.Errorf("the host cannot know the result, but has %v", err)
				}
				r.content(r.file(b.Client, "f"), "new")
			})
		})
	}
}

// The retry has to wait for a host that has got the volume for itself meanwhile, and is slow to return it.
func TestRetryWaitsForADelegation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a, b := r.host("a"), r.host("b")
		f, other := r.file(a.Client, "f"), r.file(b.Client, "f")
		appended := a.unanswered(func() error { return f.Append(never, []byte("a")) })
		r.crash()
		b.take()
		b.cut()
		a.heal()
		time.Sleep(3 * recallWait)
		b.heal()
		must(t, <-appended)
		r.content(other, "a")
	})
}

// A host is cut off before it has the replies, and loses its session because another one wants its lock.
func TestRetryAfterTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a, b := r.host("a"), r.host("b")
		f := r.file(a.Client, "f")
		r.lock(r.file(a.Client, "locked"), nil)
		made := a.withoutReply(func() error {
			_, err := a.Make(never, nil, "d", nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{})
			return err
		})
		appended := a.unanswered(func() error { return f.Append(never, []byte("a")) })
		time.Sleep(originMemory / 4)
		r.lock(r.file(b.Client, "locked"), nil)
		time.Sleep(originMemory - time.Minute)
		a.heal()
		if err := errors.Join(<-made, <-appended); err != nil {
			t.Error(err)
		}
		r.content(r.file(b.Client, "f"), "a")
		time.Sleep(2 * time.Minute)
		if n := len(mustExport(r).vol.Origins()); n != 0 {
			t.Errorf("%d sessions are still recorded", n)
		}
	})
}

// Another host removes the directory of a change, with all that it has, before the change is repeated.
func TestRetryInARemovedDirectory(t *testing.T) {
	for name, change := range map[string]func(a *host, dir, file []byte) error{
		"remove":      func(a *host, dir, _ []byte) error { return a.Remove(never, dir, "f") },
		"rename from": func(a *host, dir, _ []byte) error { return a.Rename(never, dir, "f", nil, "g") },
		"rename to":   func(a *host, dir, _ []byte) error { return a.Rename(never, nil, "f", dir, "g") },
		"link": func(a *host, dir, file []byte) error {
			_, err := a.Link(never, file, dir, "g")
			return err
		},
		"symlink": func(a *host, dir, _ []byte) error {
			l, err := a.Make(never, dir, "g", nfsclient.Node{Kind: proto.Lnk, Target: "f"}, proto.SetAttr{})
			if err == nil && (l.Type != proto.Lnk || l.Fileid == 0 || l.FH == nil) {
				a.r.t.Errorf("the kernel would refuse %+v", l)
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTimelessRig(t)
				a, b := r.host("a"), r.host("b")
				dir := a.mkdirs("d").FH
				r.file(a.Client, "f")
				file, err := a.Lookup(never, nil, "f")
				must(t, err)
				_, err = b.Link(never, file.FH, dir, "f")
				must(t, err)
				changed := a.unanswered(func() error { return change(a, dir, file.FH) })
				entries, _, err := b.Readdir(never, dir, 0)
				for _, e := range entries {
					must(t, b.Remove(never, dir, e.Name))
				}
				must(t, errors.Join(err, b.Remove(never, nil, "d")))
				r.crash()
				a.heal()
				must(t, <-changed)
			})
		})
	}
}

// An open has created or truncated a file, and another host uses that before the open is repeated.
func TestRetryOfAnOpen(t *testing.T) {
	truncate := proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}
	opens := map[string]struct {
		exists, excl bool
		set          proto.SetAttr
	}{"create": {}, "create or truncate": {set: truncate}, "truncate": {exists: true, set: truncate}, "exclusive": {excl: true}}
	for name, open := range opens {
		for _, end := range []string{"restart", "lease"} {
			for _, now := range []string{"f", "renamed"} {
				t.Run(name+"/"+end+"/"+now, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						r := newTimelessRig(t)
						a, b := r.host("a"), r.host("b")
						r.lock(r.file(a.Client, "locked"), nil)
						if open.exists {
							old := r.file(b.Client, "f")
							must(t, errors.Join(old.Write(never, 0, []byte("old")), old.Close(never)))
						}
						var f *nfsclient.File
						opened := a.unanswered(func() (err error) {
							f, _, err = a.Create(never, nil, "f", open.set, open.excl, [8]byte{1})
							return err
						})
						other := r.file(b.Client, "f")
						must(t, errors.Join(other.Write(never, 0, []byte("b")), other.Commit(never), b.Rename(never, nil, "f", nil, now)))
						written, err := b.Lookup(never, nil, now)
						must(t, err)
						_, err = b.Setattr(never, written.FH, nil, proto.SetAttr{Mask: proto.Bits(proto.AttrAtimeSet)})
						must(t, err)
						if end == "restart" {
							r.crash()
						} else {
							time.Sleep(originMemory / 4)
							r.lock(r.file(b.Client, "locked"), nil)
						}
						a.heal()
						must(t, <-opened)
						must(t, errors.Join(f.Append(never, []byte("a")), f.Close(never)))
						r.content(other, "ba")
						if _, err := b.Lookup(never, nil, "f"); now != "f" && err != proto.ErrNoEnt {
							t.Errorf("the file was created twice: %v", err)
						}
					})
				})
			}
		}
	}
}

// Linux truncates the file by itself unless the directory has changed. A checkpoint drops what tells that in other replies.
func TestRetryOfAnOpenReportsAChangedDirectory(t *testing.T) {
	dir := t.TempDir()
	w := newWire(t, dir)
	w.join("a")
	open := w.request(2, 2, func(e *xdr.Encoder) {
		beginOpen(e, proto.AccessWrite)
		e.U32(proto.Unchecked)
		proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}.Encode(e)
		e.U32(proto.ClaimNull)
		e.String("f")
	})
	for range 2 {
		st, d := w.raw(open)
		d.Fixed(beforeOpenResult + 16 + 4) // the stateid and the flag of change_info4
		if before, after := d.U64(), d.U64(); st != proto.OK || before == after {
			t.Fatalf("%v, from %d to %d", st, before, after)
		}
		must(t, w.s.Close())
		w = newWire(t, dir)
	}
}

// The file is gone with the session of its creator, who gets a new one instead of I/O errors.
func TestRetryOfAnOpenWhoseFileIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a, b := r.host("a"), r.host("b")
		r.lock(r.file(a.Client, "locked"), nil)
		r.file(b.Client, "locked")
		var f *nfsclient.File
		opened := a.unanswered(func() (err error) {
			f, _, err = a.Create(never, nil, "f", proto.SetAttr{}, true, [8]byte{1})
			return err
		})
		time.Sleep(originMemory / 4)
		r.lock(r.file(b.Client, "locked"), nil)
		must(t, b.Remove(never, nil, "f"))
		a.heal()
		must(t, <-opened)
		must(t, errors.Join(f.Append(never, []byte("a")), f.Close(never)))
		r.content(r.file(b.Client, "f"), "a")
	})
}

// A host loses its session while its request runs. The retry must neither run beside that, nor succeed before it is durable.
func TestRetryOfARunningRequestOfAnExpiredClient(t *testing.T) {
	for range 10 { // either may be first
		synctest.Test(t, func(t *testing.T) {
			r := newTimelessRig(t)
			a, x := r.host("a"), mustExport(r)
			a.mkdirs("first")
			x.leases.mu.Lock()
			x.leases.inherited = time.Now().Add(time.Second) // changes wait until then
			x.leases.mu.Unlock()
			made := a.withoutReply(func() error {
				_, err := a.Make(never, nil, "d", nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{})
				return err
			})
			x.mu.Lock()
			for _, c := range x.clients {
				x.expire(c)
			}
			x.mu.Unlock()
			r.disconnect()
			must(t, <-made)
		})
	}
}

// Only the first of two changes in a request was made. Its host is fenced, and the retry must not make the second one.
func TestRetryInAnOldSessionChangesNothing(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.join("a")
	both := w.request(2, 5, func(e *xdr.Encoder) {
		mkdir("d")(e)
		e.U32(proto.OpPutrootfh)
		e.U32(proto.OpRemove)
		e.String("e")
	})
	if st, _ := w.raw(both); st != proto.ErrNoEnt {
		t.Fatal(st)
	}
	must(t, w.x.expireOwners(func(string) bool { return true }))
	w.join("b")
	if st, _ := w.call(3, mkdir("e")); st != proto.OK {
		t.Fatal(st)
	}
	st, _ := w.raw(both)
	if _, _, err := w.x.vol.Lookup(store.Root, "e"); err != nil || st != proto.ErrDelay {
		t.Errorf("the retry has %v, and the directory of the other host %v", st, err)
	}
}

func TestOldSessionsAreLimited(t *testing.T) {
	w := newWire(t, t.TempDir())
	for range maxOldSessions + 1 {
		w.connect("a")
		w.x.mu.Lock()
		w.x.dropClient(w.x.owners["a"])
		w.x.mu.Unlock()
	}
	w.x.mu.Lock()
	defer w.x.mu.Unlock()
	if n := len(w.x.oldSess); n != maxOldSessions {
		t.Errorf("%d are recorded", n)
	}
}
