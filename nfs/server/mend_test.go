package server

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// No request fails for a damaged block that another copy has.
func TestRequestsRepairDamage(t *testing.T) {
	data := bytes.Repeat([]byte("x"), 4096)
	r := newRig(t)
	r.o.Blocks = func(string, store.Ino, uint64) iter.Seq[store.Block] {
		return slices.Values([]store.Block{{Data: data}})
	}
	r.restart()
	c := r.client("a")
	for name, request := range map[string]func(f *nfsclient.File, fh []byte) error{
		"read":  func(*nfsclient.File, []byte) error { return nil },
		"write": func(f *nfsclient.File, _ []byte) error { return f.Write(never, 10, []byte("new")) },
		"truncate": func(f *nfsclient.File, fh []byte) error {
			_, err := c.Setattr(never, fh, f, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: 10})
			return err
		},
	} {
		f := r.file(c, name)
		must(t, f.Write(never, 0, data))
		must(t, f.Commit(never))
		a, err := c.Lookup(never, nil, name)
		must(t, err)
		must(t, r.damage(a.Fileid))
		got := make([]byte, 10)
		if err = request(f, a.FH); err == nil {
			_, err = f.Read(never, 0, got)
		}
		if err != nil || !bytes.Equal(got, data[:10]) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

// A write waits for a block of another copy while its host is fenced. It must not come after those of the next holder.
func TestNextHolderWaitsForRunningRequests(t *testing.T) {
	for _, alone := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			data := bytes.Repeat([]byte("x"), 4096)
			var repaired atomic.Bool
			r := newTimelessRig(t)
			r.o.Blocks = func(string, store.Ino, uint64) iter.Seq[store.Block] {
				time.Sleep(3 * time.Second)
				repaired.Store(true)
				return slices.Values([]store.Block{{Data: data}})
			}
			r.restart()
			a, b := r.host("a"), r.host("b")
			f := r.file(a.Client, "f")
			r.lock(f, nil)
			must(t, errors.Join(f.Write(holder, 0, data), f.Commit(holder)))
			at, err := a.Lookup(never, nil, "f")
			must(t, errors.Join(err, r.damage(at.Fileid)))
			go f.Write(holder, 10, []byte("late"))
			synctest.Wait()
			a.cut()
			defer a.heal()
			must(t, r.server().Fence("v", "a"))
			if alone {
				b.take()
			}
			if r.lock(r.file(b.Client, "f"), nil); !repaired.Load() {
				t.Errorf("alone %v: the next holder has the lock before the write of the last one is made", alone)
			}
			time.Sleep(3 * time.Second)
		})
	}
}

// damage cuts a data file.
func (r *rig) damage(fileid uint64) error {
	return os.Truncate(filepath.Join(r.dir, "v", "store", "data", fmt.Sprintf("%02x", fileid), fmt.Sprint(fileid)), 1)
}
