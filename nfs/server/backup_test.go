package server

import (
	"errors"
	"io"
	"os"
	"testing"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// A volume is copied while a client holds a lock in it. The copy has its content and options, and does not wait for
// the client to reclaim.
func TestRestoreFromABackup(t *testing.T) {
	r := newRig(t)
	s := r.server()
	c := r.client("a")
	f := r.file(c, "f")
	if err := errors.Join(f.Write(never, 0, []byte("text")), f.Commit(never)); err != nil {
		t.Fatal(err)
	}
	r.lock(f, nil)
	restore := func(name string, parts int) error {
		v, err := s.Restore(name)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Backup(t.Context(), "v", store.Receiver{}, func(part string, size int64, in io.Reader) error {
			if parts--; parts < 0 {
				_, err := io.Copy(io.Discard, in)
				return err
			}
			return v.Put(part, in)
		}); err != nil {
			t.Fatal(err)
		}
		return errors.Join(v.Finish(), v.Cancel())
	}
	if err := restore("part", 3); err == nil {
		t.Error("an incomplete backup was restored")
	}
	if err := restore("v", 100); !errors.Is(err, ErrExists) {
		t.Errorf("over the original: %v", err)
	}
	if err := restore("w", 100); err != nil {
		t.Fatal(err)
	}
	if e, err := os.ReadDir(r.dir); err != nil || len(e) != 2 {
		t.Errorf("failed restores have left something: %v %v", e, err)
	}
	x, err := s.export("w")
	if err != nil || x.inGrace() || x.vo.Mode != 0o777 {
		t.Fatalf("%+v %v", x, err)
	}
	a, _, err := x.vol.Lookup(1, "f")
	if err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 10)
	if n, _, _, err := x.vol.Read(a.Ino, 0, buf); err != nil || string(buf[:n]) != "text" {
		t.Errorf("%q %v", buf[:n], err)
	}
	other := nfsclient.New(nfsclient.Config{Dial: r.dialTo("w"), Owner: "b", Verifier: [8]byte{1}})
	t.Cleanup(other.Close)
	old, err := c.Lookup(never, nil, "f")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := other.Getattr(never, old.FH); !errors.Is(err, proto.ErrStale) && !errors.Is(err, proto.ErrBadHandle) {
		t.Errorf("the copy accepts file handles of the original: %v", err)
	}
}
