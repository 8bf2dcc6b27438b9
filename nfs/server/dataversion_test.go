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
			before := a.DataPeriod(never)
			must(t, change(a))
			_, err := files[visitor].Read(never, 0, make([]byte, 1))
			if now := a.DataPeriod(never); err != nil || now == 0 || now != before {
				t.Errorf("after its own %s and a read of another: period %d, before %d, %v", name, now, before, err)
			}
			must(t, change(visitor))
			if now := a.DataPeriod(never); now == 0 || now == before {
				t.Errorf("after the %s of another: period %d, before %d", name, now, before)
			}
		}
	})
}

func TestNoDataVersionBesideAWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a, b, seen := r.host("a"), r.host("b"), map[uint64]bool{0: true}
		want := func(when string, fresh bool) {
			t.Helper()
			period := a.DataPeriod(never)
			if fresh && seen[period] || !fresh && period != 0 {
				t.Errorf("%s: period %d, after %v", when, period, seen)
			}
			seen[period] = true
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
