package server

import (
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/proto"
)

func TestEveryChangeOfDataEndsTheVersionsOfOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a, visitor := r.host("a"), r.host(Inside("cp"))
		files := map[*host]*nfsclient.File{a: r.file(a.Client, "f"), visitor: r.file(visitor.Client, "f")}
		attr, err := a.Lookup(never, nil, "f")
		must(t, err)
		empty := proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}
		for name, change := range map[string]func(*host) error{
			"write":    func(h *host) error { return files[h].Write(never, 0, []byte("x")) },
			"append":   func(h *host) error { return files[h].Append(never, []byte("x")) },
			"allocate": func(h *host) error { return files[h].Allocate(never, 0, 100) },
			"truncate": func(h *host) error { _, err := h.Setattr(never, attr.FH, nil, empty); return err },
			"create":   func(h *host) error { _, _, err := h.Create(never, nil, "f", empty, false, [8]byte{}); return err },
		} {
			before := a.DataVersion(never)
			must(t, change(a))
			_, err := files[visitor].Read(never, 0, make([]byte, 1))
			if now := a.DataVersion(never); err != nil || now.Open == 0 || now != before {
				t.Errorf("after its own %s and a read of another: version %d, before %d, %v", name, now, before, err)
			}
			must(t, change(visitor))
			if now := a.DataVersion(never); now.Open == 0 || now.Open == before.Open || now.All == before.All {
				t.Errorf("after the %s of another: version %d, before %d", name, now, before)
			}
		}
	})
}

// A database keeps its cache while `appliance volumes cp` brings another file.
func TestOpenFilesKeepTheirVersionBesideAVisitor(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		r.file(a.Client, "db")
		before, visitor := a.DataVersion(never), r.host(Inside("cp"))
		f := r.file(visitor.Client, "other")
		must(r.t, f.Write(never, 0, []byte("x")))
		must(r.t, f.Close(never))
		during := a.DataVersion(never)
		visitor.Close()
		a.take()
		if after := a.DataVersion(never); during.Open != before.Open || during.All == before.All || after != during {
			r.t.Errorf("versions before, during and after: %d, %d, %d", before, during, after)
		}
	})
}

func TestNoDataVersionBesideAWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a, b, seen := r.host("a"), r.host("b"), map[uint64]bool{0: true}
		want := func(when string, fresh bool) {
			t.Helper()
			version := a.DataVersion(never).Open
			if fresh && seen[version] || !fresh && version != 0 {
				t.Errorf("%s: version %d, after %v", when, version, seen)
			}
			seen[version] = true
		}
		want("at first", true)
		r.crash()
		want("after a crash", true)
		asked := time.Now()
		f := r.file(b.Client, "f")
		if waited := time.Since(asked); waited <= proto.DataVersionPoll {
			t.Errorf("a new host can write after %v, before the first one has asked again", waited)
		}
		want("beside another host", false)
		sent := a.sent.Load()
		if want("again", false); a.sent.Load() != sent {
			t.Error("each open of a shared volume costs another request")
		}
		b.cut()
		r.crash()
		time.Sleep(2 * time.Second)
		want("before that host has returned", false)
		b.heal()
		must(t, f.Close(never))
		b.Close()
		time.Sleep(2 * time.Second)
		want("after it has left", true)
	})
}
