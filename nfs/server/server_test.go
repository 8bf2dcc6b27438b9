package server

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
)

// clock is a settable clock.
type clock struct {
	mu    sync.Mutex
	t     time.Time
	asked func() // called by now; nil: nothing
}

func (c *clock) now() time.Time {
	c.mu.Lock()
	now, asked := c.t, c.asked
	c.mu.Unlock()
	if asked != nil {
		asked()
	}
	return now
}

func (c *clock) add(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.t = c.t.Add(d)
}

// rig is a server that can be restarted while it has clients.
type rig struct {
	t     *testing.T
	dir   string
	clock *clock
	mu    sync.Mutex
	s     *Server
	spare *Server // has a copy, see newRigWithACopy
	o     Options // Authorize, Users, Blocks and Reserve apply from the next start
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t, dir: filepath.Join(t.TempDir(), "volumes"), clock: &clock{t: time.Unix(1e9, 0)}}
	r.open()
	if err := r.s.CreateVolume("v", VolumeOptions{Mode: 0o777}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.server().Close() })
	return r
}

func (r *rig) open() {
	now := time.Now
	if r.clock != nil {
		now = r.clock.now
	}
	s, err := Open(r.dir, Options{Now: now, Log: slog.New(slog.NewTextHandler(r.t.Output(), nil)), Lease: 10 * time.Second, Grace: 30 * time.Second, Reserve: cmp.Or(r.o.Reserve, 1<<20),
		Authorize: r.o.Authorize, Users: r.o.Users, Alive: r.o.Alive, Blocks: r.o.Blocks})
	if err != nil {
		r.t.Fatal(err)
	}
	r.mu.Lock()
	r.s = s
	r.mu.Unlock()
}

func (r *rig) restart() {
	if err := r.server().Close(); err != nil {
		r.t.Fatal(err)
	}
	r.open()
}

func (r *rig) server() *Server {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.s
}

func (r *rig) dial(ctx context.Context) (net.Conn, error) { return r.dialTo("v")(ctx) }

func (r *rig) dialTo(volume string) func(context.Context) (net.Conn, error) {
	return func(context.Context) (net.Conn, error) {
		a, b := net.Pipe()
		go r.server().ServeVolume(context.Background(), b, "peer", volume)
		return a, nil
	}
}

func (r *rig) client(owner string) *nfsclient.Client {
	c := nfsclient.New(nfsclient.Config{Dial: r.dial, Owner: owner, Verifier: [8]byte{1}})
	r.t.Cleanup(c.Close)
	return c
}

var (
	never  nfsclient.Caller
	holder = nfsclient.Caller{Owners: []string{"o"}} // owner of the locks in tests
)

func (r *rig) file(c *nfsclient.Client, name string) *nfsclient.File {
	r.t.Helper()
	f, _, err := c.Create(never, nil, name, proto.SetAttr{Mask: proto.Bits(proto.AttrMode), Mode: 0o644}, false, [8]byte{})
	if err != nil {
		r.t.Fatal(err)
	}
	return f
}

var whole = lockrange.Range{End: ^uint64(0), Write: true}

func (r *rig) lock(f *nfsclient.File, want error) {
	r.t.Helper()
	if err := f.Lock(never, "o", whole); !errors.Is(err, want) {
		r.t.Fatalf("got %v, want %v", err, want)
	}
}

// pollFor lets time pass in which the server hears only of one host, which does not get its lock.
func (r *rig) pollFor(f *nfsclient.File, d time.Duration) {
	r.t.Helper()
	for ; d > 0; d -= 500 * time.Millisecond {
		r.lock(f, syscall.EAGAIN)
		r.clock.add(500 * time.Millisecond)
	}
}

func TestLocksSurviveRestart(t *testing.T) {
	r := newRig(t)
	a, b := r.client("a"), r.client("b")
	fa, fb := r.file(a, "f"), r.file(b, "f")
	r.lock(fa, nil)
	r.lock(fb, syscall.EAGAIN)
	if err := fa.Write(never, 0, []byte("data")); err != nil { // not committed
		t.Fatal(err)
	}
	r.restart()
	if st, err := r.server().Stats("v"); err != nil || !st.Grace {
		t.Fatalf("%+v, %v", st, err)
	}
	done := make(chan error, 1)
	go func() { done <- fb.Lock(never, "o", whole) }() // waits for the end of the grace period, then is refused
	r.lock(fa, nil)
	if err := <-done; err != syscall.EAGAIN {
		t.Fatalf("got %v", err)
	}
	if st, _ := r.server().Stats("v"); st.Grace || st.Opens != 2 || st.Locks != 1 {
		t.Fatalf("%+v", st)
	}
	if err := fa.Unlock(never, "o", whole); err != nil {
		t.Fatal(err)
	}
	r.lock(fb, nil)
	buf := make([]byte, 10)
	if n, err := fb.Read(never, 0, buf); string(buf[:n]) != "data" || err != nil {
		t.Fatalf("%q, %v", buf[:n], err)
	}
}

func TestLocksOfDeadClientsExpire(t *testing.T) {
	r := newRig(t)
	fa, fb := r.file(r.client("a"), "f"), r.file(r.client("b"), "f")
	r.lock(fa, nil)
	r.pollFor(fb, 10500*time.Millisecond)
	r.lock(fb, nil)
	if err := fa.Write(holder, 0, []byte("x")); err != syscall.EIO {
		t.Fatalf("a client that lost its lock can still write: %v", err)
	}
}

// A lost lock only affects its owner, until it unlocks or closes the file: data that it has read
// may have changed.
func TestLostLockAffectsOnlyItsOwner(t *testing.T) {
	for _, end := range []struct {
		name string
		do   func(f *nfsclient.File) error
	}{
		{"unlock", func(f *nfsclient.File) error { return f.Unlock(holder, "o", whole) }},
		{"close", func(f *nfsclient.File) error { f.Release(holder, "o"); return nil }},
	} {
		t.Run(end.name, func(t *testing.T) {
			r := newRig(t)
			a := r.client("a")
			fa, fb := r.file(a, "f"), r.file(r.client("b"), "f")
			other := nfsclient.Caller{Owners: []string{"other"}}
			r.lock(fa, nil)
			if err := fa.Write(holder, 0, []byte("mine")); err != nil { // not committed
				t.Fatal(err)
			}
			r.pollFor(fb, 10500*time.Millisecond)
			r.lock(fb, nil)
			if err := errors.Join(fb.Write(holder, 0, []byte("next")), fb.Unlock(holder, "o", whole)); err != nil {
				t.Fatal(err)
			}
			buf := make([]byte, 4)
			for name, got := range map[string]error{
				"write":  fa.Write(holder, 0, []byte("late")),
				"read":   func() error { _, err := fa.Read(holder, 0, buf); return err }(),
				"commit": fa.Commit(holder),
				"lock":   fa.Lock(holder, "o", whole),
			} {
				if got != syscall.EIO {
					t.Errorf("%s by the owner that has lost the lock: %v", name, got)
				}
			}
			at, err := a.Lookup(never, nil, "f")
			if err != nil {
				t.Fatal(err)
			}
			again, err := a.Open(never, at.FH, at.Fileid)
			if err != nil {
				t.Fatalf("a new open: %v", err)
			}
			if err := errors.Join(again.Lock(other, "other", whole), again.Unlock(other, "other", whole)); err != nil {
				t.Fatalf("another owner of that host: %v", err)
			}
			if n, err := again.Read(other, 0, buf); err != nil || string(buf[:n]) != "next" {
				t.Fatalf("%q, %v: the next holder's data is gone", buf[:n], err)
			}
			if err := end.do(fa); err != nil {
				t.Fatal(err)
			}
			r.lock(fa, nil)
			fa.Commit(holder) // may report the lost data, once
			if err := errors.Join(fa.Write(holder, 0, []byte("good")), fa.Commit(holder), fa.Unlock(holder, "o", whole)); err != nil {
				t.Fatalf("after the %s: %v", end.name, err)
			}
		})
	}
}

func TestFence(t *testing.T) {
	r := newRig(t)
	fa, fb := r.file(r.client("node-a/v"), "f"), r.file(r.client("node-b/v"), "f")
	r.lock(fa, nil)
	if err := r.server().Fence("v", "node-a"); err != nil {
		t.Fatal(err)
	}
	r.lock(fb, nil)
	if err := fa.Write(holder, 0, []byte("x")); err != syscall.EIO {
		t.Fatalf("a fenced client can still write: %v", err)
	}
}

func TestFenceEndsGrace(t *testing.T) {
	r := newRig(t)
	dead := nfsclient.New(nfsclient.Config{Dial: func(ctx context.Context) (net.Conn, error) {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return r.dial(ctx)
	}, Owner: "node-a/v", Verifier: [8]byte{1}})
	fb := r.file(r.client("node-b/v"), "f")
	r.lock(r.file(dead, "f"), nil)
	x, _ := r.server().export("v")
	lsn, err := x.vol.AddClient("node-c/v") // a client that will not reclaim
	if err != nil || x.vol.Wait(lsn) != nil {
		t.Fatal(err)
	}
	r.restart()
	dead.Getattr(never, nil)
	fb.Write(never, 0, []byte("x"))
	if st, _ := r.server().Stats("v"); !st.Grace {
		t.Fatal("the grace period ended without node-c")
	}
	if err := r.server().Fence("v", "node-c"); err != nil {
		t.Fatal(err)
	}
	if st, _ := r.server().Stats("v"); st.Grace {
		t.Fatal("the grace period has not ended")
	}
	dead.Close()
}

func mustExport(r *rig) *export {
	x, err := r.server().export("v")
	if err != nil {
		r.t.Fatal(err)
	}
	return x
}

func TestSameOwnerReplacesState(t *testing.T) {
	r := newRig(t)
	r.lock(r.file(r.client("a"), "f"), nil)
	again := nfsclient.New(nfsclient.Config{Dial: r.dial, Owner: "a", Verifier: [8]byte{2}}) // restarted
	defer again.Close()
	r.lock(r.file(again, "f"), nil)
}

func TestVolumes(t *testing.T) {
	r := newRig(t)
	s := r.server()
	if err := s.CreateVolume("v", VolumeOptions{}); !errors.Is(err, ErrExists) {
		t.Fatal(err)
	}
	for _, n := range []string{"", "..", ".x", "a/b", strings.Repeat("n", 129)} {
		if err := s.CreateVolume(n, VolumeOptions{}); !errors.Is(err, ErrName) {
			t.Errorf("%q: %v", n, err)
		}
	}
	if v := s.Volumes(); len(v) != 1 {
		t.Fatal(v)
	}
}

// A removed volume is deleted from the disk at once, even if files are open, and a client that
// reconnects finds nothing of it in a new volume with the same name.
func TestRemoveVolume(t *testing.T) {
	r := newRig(t)
	s := r.server()
	c := r.client("a")
	f := r.file(c, "f")
	if err := f.Write(never, 0, make([]byte, 1<<20)); err != nil || f.Commit(never) != nil {
		t.Fatal(err)
	}
	old, err := c.Lookup(never, nil, "f")
	if err != nil {
		t.Fatal(err)
	}
	for _, left := range []string{".gone-v", ".new-v", ".old-v"} { // by an interrupted removal or copy
		if err := os.MkdirAll(filepath.Join(r.dir, left, "store"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if freed, err := s.RemoveVolume("v"); err != nil || freed < 1<<20 {
		t.Fatalf("%d bytes, %v", freed, err)
	}
	if e, err := os.ReadDir(r.dir); err != nil || len(e) != 0 {
		t.Fatalf("still there: %v, %v", e, err)
	}
	if freed, err := s.RemoveVolume("v"); err != nil || freed != 0 {
		t.Fatalf("again: %d bytes, %v", freed, err)
	}
	if err := s.CreateVolume("v", VolumeOptions{Mode: 0o777}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Lookup(never, nil, "f"); !errors.Is(err, proto.ErrNoEnt) {
		t.Errorf("the old name is there: %v", err)
	}
	if _, err := c.Getattr(never, old.FH); !errors.Is(err, proto.ErrStale) {
		t.Errorf("the old file is there: %v", err)
	}
}

func TestStartDeletesWhatWasInterrupted(t *testing.T) {
	dir := t.TempDir()
	for _, left := range []string{".gone-v", ".new-v", ".old-v"} {
		if err := os.MkdirAll(filepath.Join(dir, left, "store"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	s, err := Open(dir, Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("still there: %v, %v", left, err)
	}
}

// A master has started on a full disk, and the next start is the one after a recovery.
func TestRecoveryIsNoticedWithoutTheEarlierGeneration(t *testing.T) {
	for generation, marked := range map[uint64]bool{1: false, 2: true} {
		dir := t.TempDir()
		s, err := Open(dir, Options{})
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(s.CreateVolume("v", VolumeOptions{}), s.Recovered(generation), s.Close()); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(dir, earlierPrefix+"v")); (err == nil) != marked {
			t.Errorf("generation %d: %v", generation, err)
		}
	}
}

func TestRemoveDamagedVolume(t *testing.T) {
	r := newRig(t)
	if err := r.server().Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(r.dir, "v", "volume.json"), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.open()
	if _, err := r.server().RemoveVolume("v"); err != nil || len(r.server().Volumes()) != 0 {
		t.Fatal(err, r.server().Volumes())
	}
}

func TestAuthorize(t *testing.T) {
	s, err := Open(t.TempDir(), Options{Reserve: 1 << 20, Authorize: func(peer, volume string) error {
		if peer != "friend" {
			return errors.New("not on the list")
		}
		return nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.CreateVolume("v", VolumeOptions{}); err != nil {
		t.Fatal(err)
	}
	a, b := net.Pipe()
	defer a.Close()
	if err := s.ServeVolume(context.Background(), b, "stranger", "v"); !errors.Is(err, ErrDenied) {
		t.Fatal(err)
	}
}

func TestDamagedVolumeDoesNotAffectOthers(t *testing.T) {
	flip := func(b []byte) []byte { b[bytes.Index(b, []byte(`"mode":`))+8] ^= 1; return b }
	for _, c := range []struct {
		name, file, why string
		damage          func([]byte) []byte // nil: removed
	}{
		{"table", "store/snapshot", "restore the volume", func([]byte) []byte { return []byte("damaged") }},
		{"a bit of volume.json", "volume.json", "volume.json is damaged", flip},
		{"no volume.json", "volume.json", "volume.json is missing", nil},
		{"no store", "store", "is gone", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t)
			if err := r.server().CreateVolume("w", VolumeOptions{Mode: 0o777}); err != nil {
				t.Fatal(err)
			}
			if err := r.server().Close(); err != nil {
				t.Fatal(err)
			}
			file := filepath.Join(r.dir, "w", c.file)
			b, err := os.ReadFile(file)
			if c.damage == nil {
				err = os.RemoveAll(file)
			} else if err == nil {
				err = os.WriteFile(file, c.damage(b), 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
			r.open()
			s := r.server()
			st, err := s.Stats("w")
			if err != nil || !strings.Contains(st.Failed, c.why) {
				t.Fatalf("%+v, %v", st, err)
			}
			if d := s.Damaged(); len(d) != 1 || d[0].File != filepath.Join(r.dir, "w") || !strings.Contains(d[0].Why, c.why) {
				t.Fatalf("%+v", d)
			}
			if v := s.Volumes(); len(v) != 2 {
				t.Fatal(v)
			}
			if err := s.CreateVolume("w", VolumeOptions{}); !errors.Is(err, ErrExists) {
				t.Fatal(err)
			}
			if _, err := r.client("a").Getattr(never, nil); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// lasting is a connection that does not break when the server restarts.
type lasting struct {
	net.Conn // to the present server
	mu       sync.Mutex
}

func (l *lasting) present() net.Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.Conn
}

func (l *lasting) Read(b []byte) (int, error) {
	for {
		c := l.present()
		n, err := c.Read(b)
		if err == nil || l.present() == c {
			return n, err
		}
	}
}

func (l *lasting) Write(b []byte) (int, error) { return l.present().Write(b) }

// If the process whose request recovers the client's state is killed meanwhile, the next request must
// begin again.
func TestInterruptedRecovery(t *testing.T) {
	r := newRig(t)
	dialed := make(chan *lasting, 1)
	a := nfsclient.New(nfsclient.Config{Owner: "a", Dial: func(ctx context.Context) (net.Conn, error) {
		c, err := r.dial(ctx)
		l := &lasting{Conn: c}
		dialed <- l
		return l, err
	}})
	t.Cleanup(a.Close)
	var away sync.Mutex
	b := nfsclient.New(nfsclient.Config{Owner: "b", Dial: func(ctx context.Context) (net.Conn, error) {
		away.Lock()
		defer away.Unlock()
		return r.dial(ctx)
	}})
	t.Cleanup(b.Close)
	f := r.file(a, "f")
	r.file(b, "g")
	if err := r.server().Fence("v", "a"); err != nil { // then a must wait for the end of the grace period
		t.Fatal(err)
	}
	conn := <-dialed
	away.Lock()
	conn.mu.Lock()
	r.restart()
	conn.Conn, _ = r.dial(context.Background())
	conn.mu.Unlock()
	killed := make(chan struct{})
	time.AfterFunc(300*time.Millisecond, func() { close(killed) })
	if err := f.Write(nfsclient.Caller{C: killed}, 0, []byte("x")); err != syscall.EINTR {
		t.Fatalf("got %v", err)
	}
	away.Unlock()
	if _, err := b.Getattr(never, nil); err != nil { // b reclaims: the grace period ends
		t.Fatal(err)
	}
	if err := f.Write(never, 0, []byte("x")); err != nil {
		t.Fatalf("after the interrupted recovery: %v", err)
	}
}

// A connection breaks while the server executes a request: it must not be executed twice.
func TestRepeatedWhileRunning(t *testing.T) {
	r := newRig(t)
	a := r.client("a")
	if _, err := a.Getattr(never, nil); err != nil {
		t.Fatal(err)
	}
	running, goOn := make(chan struct{}), make(chan struct{})
	var once sync.Once
	r.clock.mu.Lock()
	r.clock.asked = func() {
		if !bytes.Contains(debug.Stack(), []byte("store.(*Tree).change(")) {
			return
		}
		once.Do(func() {
			close(running)
			<-goOn
		})
	}
	r.clock.mu.Unlock()
	made := make(chan error)
	go func() {
		_, err := a.Make(never, nil, "d", nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{})
		made <- err
	}()
	<-running
	x := mustExport(r)
	x.mu.Lock()
	for c := range x.conns {
		c.c.Close()
	}
	x.mu.Unlock()
	time.AfterFunc(300*time.Millisecond, func() { close(goOn) }) // the request arrives again before
	if err := <-made; err != nil {
		t.Errorf("one mkdir: %v", err)
	}
}
