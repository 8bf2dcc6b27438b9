package server

import (
	"bytes"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"testing"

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
		must(t, os.Truncate(filepath.Join(r.dir, "v", "store", "data", fmt.Sprintf("%02x", a.Fileid), fmt.Sprint(a.Fileid)), 1))
		got := make([]byte, 10)
		if err = request(f, a.FH); err == nil {
			_, err = f.Read(never, 0, got)
		}
		if err != nil || !bytes.Equal(got, data[:10]) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}
