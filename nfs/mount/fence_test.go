package mount

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"appliance/nfs/rpc"
	"appliance/nfs/server"
	"appliance/raft/needs"
)

// A volume moves to another host and back. Files that were open on the first host must fail from
// then on, even when that host has the volume again: it then has a new mount at the same place,
// which only new processes use.
func TestMountOfAFencedHost(t *testing.T) {
	needs.Root(t)
	needs.Device(t, "/dev/fuse")
	dir := t.TempDir()
	var host atomic.Value
	host.Store("one")
	s, err := server.Open(filepath.Join(dir, "volumes"), server.Options{Reserve: 1 << 20,
		Users: func(string) func(string) bool {
			now := host.Load()
			return func(node string) bool { return node == now }
		},
		Authorize: func(peer, _ string) error {
			if now := host.Load(); peer != now {
				return fmt.Errorf("%w: it is on host %s", rpc.ErrFenced, now)
			}
			return nil
		}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	if err := s.CreateVolume("notes", server.VolumeOptions{Mode: 0o777}); err != nil {
		t.Fatal(err)
	}
	specs := map[string]Spec{}
	for _, name := range []string{"one", "two"} {
		specs[name] = Spec{Volume: "notes", Target: filepath.Join(dir, name), Endpoint: filepath.Join(dir, name+".sock"), ClientID: name, StateDir: filepath.Join(dir, "state"), Kernel: kernelClient}
		l, err := net.Listen("unix", specs[name].Endpoint)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go s.Serve(context.Background(), c, name)
			}
		}()
		t.Cleanup(func() { ForceUnmount(context.Background(), specs[name].StateDir, specs[name].Target) })
	}
	mount := func(name string) {
		t.Helper()
		if err := Mount(t.Context(), specs[name]); err != nil {
			t.Fatal(err)
		}
	}
	mount("one")
	old, err := os.Create(filepath.Join(specs["one"].Target, "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	write := func(text string) error {
		_, err := old.WriteString(text)
		return errors.Join(err, old.Sync())
	}
	if err := write("first"); err != nil {
		t.Fatal(err)
	}

	host.Store("two")
	mount("two")
	if err := write("late"); err == nil {
		t.Error("the first host can still write")
	}
	if b, err := os.ReadFile(filepath.Join(specs["two"].Target, "file")); err != nil || string(b) != "first" {
		t.Errorf("the second host reads %q, %v", b, err)
	}
	if st, _ := read(specs["one"].stateFile()); st.Kind == KindFUSE {
		st.awaitExit(t.Context()) // it leaves an ordinary directory
		if specs["one"].Save(t.Context()) == nil {
			t.Error("the first host says that it has saved its changes")
		}
	}

	host.Store("one")
	for end := time.Now().Add(5 * time.Second); ; time.Sleep(10 * time.Millisecond) { // until the fenced client has ended
		mount("one")
		if err := os.WriteFile(filepath.Join(specs["one"].Target, "new"), []byte("again"), 0o644); err == nil {
			break
		} else if time.Now().After(end) {
			t.Fatal(err)
		}
	}
	if err := write("late"); err == nil {
		t.Error("a file that was open before can be written again")
	}
}
