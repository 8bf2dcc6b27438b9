package server

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/copies"
)

// A volume is open once, whoever asks for it while its node begins and ends to serve it: two logs in one
// directory destroy it.
func TestOneUserOfADirectory(t *testing.T) {
	s, err := Open(t.TempDir(), Options{Reserve: 1 << 20, Copies: func(string) copies.Config {
		return copies.Config{Record: func(context.Context, []string) error { return nil }}
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.CreateVolume("v", VolumeOptions{}); err != nil {
		t.Fatal(err)
	}
	end := time.Now().Add(2 * time.Second)
	var others sync.WaitGroup
	for range 2 {
		others.Go(func() {
			for time.Now().Before(end) {
				if _, err := s.Position(t.Context(), "v", ""); err != nil && !errors.Is(err, errBusy) {
					t.Error(err)
				}
			}
		})
		others.Go(func() {
			for time.Now().Before(end) {
				a, b := net.Pipe()
				time.AfterFunc(time.Millisecond, func() { a.Close() })
				s.Receive(b, "other", "v")
			}
		})
	}
	for term := uint64(1); time.Now().Before(end); term++ {
		if err := s.Lead("v", Term{Epoch: term, Handed: true}); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Position(t.Context(), "v", ""); !errors.Is(err, errBusy) {
			t.Errorf("the position of a volume that is served: %v", err)
		}
		if err := s.Yield("v", term%2 == 0); err != nil {
			t.Fatal(err)
		}
	}
	others.Wait()
}

// The next primary must reach its copies at once, also if they have not heard the previous one since their start.
func TestPositionStopsOnlyThePrimary(t *testing.T) {
	for _, tt := range []struct {
		heard, primary string
		refused        []string
	}{
		{"", "old", []string{"old"}},
		{"next", "old", []string{"old"}},
		{"old", "", []string{"old"}}, // older releases do not name it
		{"", "", []string{"next", "old"}},
	} {
		s, err := Open(t.TempDir(), Options{})
		must(t, err)
		must(t, errors.Join(s.CreateVolume("v", VolumeOptions{}), s.Yield("v", true)))
		admitted := func(peer string) bool {
			a, b := net.Pipe()
			a.Close()
			return !errors.Is(s.Receive(b, peer, "v"), errBusy)
		}
		if tt.heard != "" {
			admitted(tt.heard)
		}
		_, err = s.Position(t.Context(), "v", tt.primary)
		if refused := slices.DeleteFunc([]string{"next", "old"}, admitted); err != nil || !slices.Equal(refused, tt.refused) {
			t.Errorf("%+v: %q are refused, %v", tt, refused, err)
		}
		s.Close()
	}
}

// A primary that is cut off answers until its lease ends, also if the next one hands the volume on at once.
func TestHandoverJustAfterAFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := map[string]*Server{}
		var cut atomic.Bool // a reaches nobody
		for _, node := range []string{"a", "b", "c"} {
			c := copies.Config{
				Dial: func(_ context.Context, to string) (net.Conn, error) {
					if node == "a" && cut.Load() {
						return nil, errors.New("unreachable")
					}
					out, in := net.Pipe()
					go servers[to].Receive(in, node, "v")
					return out, nil
				},
				Record: func(context.Context, []string) error {
					if node == "a" && cut.Load() {
						return errors.New("no leader")
					}
					return nil
				},
			}
			s, err := Open(t.TempDir(), Options{Reserve: 1 << 20, Copies: func(string) copies.Config { return c }})
			must(t, err)
			defer s.Close()
			servers[node] = s
		}
		a, b, c := servers["a"], servers["b"], servers["c"]
		confirm := func(s *Server) error {
			x, err := s.export("v")
			must(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			return x.primary.Confirm(ctx)
		}
		must(t, errors.Join(a.CreateVolume("v", VolumeOptions{}), a.Lead("v", Term{Wanted: []string{"b", "c"}})))
		synctest.Wait()
		cut.Store(true)
		for _, s := range []*Server{b, c} {
			_, err := s.Position(t.Context(), "v", "a")
			must(t, err)
		}
		must(t, confirm(a))
		must(t, b.Lead("v", Term{Epoch: 1, InSync: []string{"c"}, Wanted: []string{"c"}}))
		synctest.Wait()
		must(t, b.Yield("v", false))
		must(t, c.Lead("v", Term{Epoch: 2, Handed: true}))
		must(t, confirm(c))
		if confirm(a) == nil {
			t.Error("both answer")
		}
	})
}

// The doctor learns why a copy cannot take over. That is tried again, but not for each question.
func TestPositionOfADamagedCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := Open(t.TempDir(), Options{})
		must(t, err)
		defer s.Close()
		epoch := filepath.Join(s.dir, "v", "store", "epoch")
		must(t, errors.Join(s.CreateVolume("v", VolumeOptions{}), s.Yield("v", true), os.WriteFile(epoch, []byte("x"), 0o600)))
		for i, works := range []bool{false, false, true} {
			if _, err := s.Position(t.Context(), "v", ""); (err == nil) != works || (len(s.Damaged()) == 0) != works {
				t.Errorf("question %d: %v, %v", i, err, s.Damaged())
			}
			must(t, os.RemoveAll(epoch))
			time.Sleep(reopenTime / 2)
		}
	})
}

// A master that stops must not be chosen as the next primary, or leave a volume open.
func TestClosedServerOpensNothing(t *testing.T) {
	dir, o := t.TempDir(), Options{Copies: func(string) copies.Config { return copies.Config{} }}
	s, err := Open(dir, o)
	must(t, err)
	must(t, errors.Join(s.CreateVolume("v", VolumeOptions{}), s.Close()))
	unused, err := Open(dir, o)
	must(t, errors.Join(err, unused.Close()))
	for _, s := range []*Server{s, unused} {
		a, b := net.Pipe()
		a.Close()
		_, asked := s.Position(t.Context(), "v", "other")
		for _, err := range []error{asked, s.Receive(b, "next", "v"), s.Lead("v", Term{})} {
			if !errors.Is(err, errClosed) {
				t.Error(err)
			}
		}
	}
}

// A disk may stall because it gets a new copy, which would then begin again and again.
func TestBadDiskDisconnectsOnlyCompleteCopies(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(dir, Options{})
	must(t, err)
	defer s.Close()
	primary, conn := net.Pipe()
	var receiving sync.WaitGroup
	defer receiving.Wait()
	defer primary.Close()
	receiving.Go(func() { s.Receive(conn, "primary", "v") })
	read := func() error { _, err := primary.Read(make([]byte, 1)); return err } // of what the copy says that it has
	must(t, errors.Join(read(), os.Mkdir(filepath.Join(dir, probeFile), 0o700)))
	s.Probe()
	for _, complete := range []bool{false, true} {
		s.DisconnectFailed(func(string) bool { return complete })
		if err := read(); (err != nil) != complete {
			t.Errorf("complete: %v; the connection: %v", complete, err)
		}
	}
}
