package server

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

// alone runs a test with a server and a host a that has its volume for itself.
func alone(t *testing.T, test func(*rig, *host)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		a.take()
		test(r, a)
	})
}

// newTimelessRig is newRig for a bubble of synctest, whose clock the server has.
func newTimelessRig(t *testing.T) *rig { return newTimelessRigIn(t, t.TempDir(), 0) }

func newTimelessRigIn(t *testing.T, dir string, reserve uint64) *rig {
	r := &rig{t: t, dir: filepath.Join(dir, "volumes"), o: Options{Reserve: reserve}}
	r.open()
	if err := r.s.CreateVolume("v", VolumeOptions{Mode: 0o777}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.server().Close() })
	return r
}

// crash starts the server again with what was on its disk.
func (r *rig) crash() {
	r.t.Helper()
	r.restartWith(r.disk())
}

// disk returns a copy of the server's disk. Its connections end before.
func (r *rig) disk() string {
	r.t.Helper()
	x := mustExport(r)
	x.mu.Lock()
	x.closed = true
	x.mu.Unlock()
	r.disconnect()
	return r.copied()
}

// disconnect ends the server's connections.
func (r *rig) disconnect() {
	x := mustExport(r)
	x.mu.Lock()
	defer x.mu.Unlock()
	for c := range x.conns {
		c.c.Close()
	}
}

func (r *rig) copied() string {
	r.t.Helper()
	dir := filepath.Join(r.t.TempDir(), "volumes")
	if err := os.CopyFS(dir, os.DirFS(r.dir)); err != nil {
		r.t.Fatal(err)
	}
	return dir
}

func (r *rig) restartWith(dir string) {
	old := r.server()
	r.dir = dir
	r.open()
	old.Close()
}

func (x *export) isClosed() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.closed
}

// host is a client whose network can be cut.
type host struct {
	*nfsclient.Client
	r      *rig
	mu     sync.Mutex
	up     chan struct{} // closed while the network works
	late   string        // a request that contains it arrives when free is closed
	free   chan struct{}
	sent   atomic.Int64         // parts of requests
	before func(request []byte) // called before it arrives; nil: nothing
	deaf   atomic.Bool          // replies are lost
}

func (r *rig) host(owner string) *host { return r.hostWith(nfsclient.Config{Owner: owner}) }

func (r *rig) hostWith(cfg nfsclient.Config) *host {
	h := &host{r: r, up: make(chan struct{})}
	close(h.up)
	cfg.Log = slog.New(slog.NewTextHandler(r.t.Output(), nil)).With("host", cfg.Owner)
	var links sync.WaitGroup
	r.t.Cleanup(links.Wait) // after Close: one may still sleep in before
	cfg.Dial = func(ctx context.Context) (net.Conn, error) {
		if !h.wait(ctx.Done()) {
			return nil, ctx.Err()
		}
		if x, err := r.server().export("v"); err != nil || x.isClosed() {
			return nil, errClosed
		}
		c, err := r.dial(ctx)
		if err != nil {
			return nil, err
		}
		l := &link{Conn: c, h: h, received: bufio.NewReaderSize(c, 1<<20), gone: make(chan struct{}), sent: make(chan []byte, 1000)}
		links.Go(l.deliver)
		return l, nil
	}
	h.Client = nfsclient.New(cfg)
	r.t.Cleanup(h.Close)
	return h
}

// take waits until the host has the volume for itself.
func (h *host) take() {
	h.r.t.Helper()
	_, err := h.Getattr(never, nil)
	must(h.r.t, err)
	h.Take()
	for range 100 {
		if h.Exclusive() != 0 {
			_, err = h.Getattr(never, nil) // waits for the last requests of Take, which a cut would stop
			must(h.r.t, err)
			return
		}
		time.Sleep(time.Second)
	}
	h.r.t.Fatal("the host does not get the volume for itself")
}

// intercept has before called with each request of the host, before the server gets it. nil ends that.
func (h *host) intercept(before func(request []byte)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.before = before
}

func (h *host) cut() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.up = make(chan struct{})
}

func (h *host) heal() {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.up)
}

func (h *host) wait(gone <-chan struct{}) bool {
	h.mu.Lock()
	up := h.up
	h.mu.Unlock()
	select {
	case <-up:
		return true
	case <-gone:
		return false
	}
}

type link struct {
	net.Conn
	h    *host
	gone chan struct{}
	once sync.Once

	// As in the buffers of a connection.
	sent     chan []byte
	received *bufio.Reader
}

func (l *link) Read(b []byte) (int, error) {
	n, err := l.received.Read(b)
	l.h.wait(l.gone)
	for err == nil && l.h.deaf.Load() {
		n = 0
		_, err = l.received.Read(b)
	}
	return n, err
}

func (l *link) Write(b []byte) (int, error) {
	l.h.sent.Add(1)
	select {
	case l.sent <- bytes.Clone(b):
		return len(b), nil
	case <-l.gone:
		return 0, net.ErrClosed
	}
}

func (l *link) deliver() {
	for {
		select {
		case b := <-l.sent:
			if !l.h.wait(l.gone) {
				return
			}
			l.h.mu.Lock()
			late, free, before := l.h.late, l.h.free, l.h.before
			l.h.mu.Unlock()
			if before != nil {
				before(b)
			}
			if late != "" && bytes.Contains(b, []byte(late)) {
				go func() {
					<-free
					l.Conn.Write(b)
				}()
				continue
			}
			l.Conn.Write(b)
		case <-l.gone:
			return
		}
	}
}

func (l *link) Close() error {
	l.once.Do(func() { close(l.gone) })
	return l.Conn.Close()
}

// within is a caller that is killed after some time.
func (r *rig) within(d time.Duration) nfsclient.Caller {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	r.t.Cleanup(cancel)
	return nfsclient.Caller{C: ctx.Done()}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Writes that are refused need no memory afterwards: the app must be able to remove something.
func TestAloneOnAFullVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		mustExport(r).vol.SetMaxBytes(1 << 20)
		a := r.host("a")
		a.take()
		f := r.file(a.Client, "f")
		for i := range 80 {
			if err := f.Write(r.within(time.Minute), 1<<20, make([]byte, 1<<20)); err != syscall.ENOSPC {
				t.Fatalf("write %d: %v", i, err)
			}
		}
		must(t, a.Remove(r.within(time.Minute), nil, "f"))
	})
}

// A host that is cut off may answer its apps only as long as the server gives the volume to nobody else.
func TestAloneAndCutOff(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		must(t, f.Write(never, 0, []byte("first")))
		must(t, f.Commit(never))
		a.cut()
		b := r.client("b")
		g := r.file(b, "f")
		r.lock(g, nil)
		must(t, g.Write(never, 0, []byte("other")))
		root, err := b.Getattr(never, nil)
		must(t, err)
		for what, do := range map[string]func(nfsclient.Caller) error{
			"lock":   func(by nfsclient.Caller) error { return f.Lock(by, "o", whole) },
			"write":  func(by nfsclient.Caller) error { return f.Write(by, 0, []byte("late")) },
			"append": func(by nfsclient.Caller) error { return f.Append(by, []byte("late")) },
			"lookup": func(by nfsclient.Caller) error { _, err := a.Lookup(by, nil, "f"); return err },
			"stat":   func(by nfsclient.Caller) error { _, err := a.Getattr(by, root.FH); return err },
			"list":   func(by nfsclient.Caller) error { _, _, err := a.Readdir(by, nil, 0); return err },
			"remove": func(by nfsclient.Caller) error { return a.Remove(by, nil, "f") },
			"create": func(by nfsclient.Caller) error {
				_, _, err := a.Create(by, nil, "g", proto.SetAttr{}, false, [8]byte{})
				return err
			},
		} {
			if err := do(r.within(time.Second)); err != syscall.EINTR {
				t.Errorf("%s: %v, although another host has the volume", what, err)
			}
		}
		a.heal()
		r.lock(f, syscall.EAGAIN)
		got := make([]byte, 10)
		if n, err := f.Read(never, 0, got); err != nil || string(got[:n]) != "other" {
			t.Errorf("after the return of the network: %q, %v", got[:n], err)
		}
	})
}

// A host that returns the volume too late must not use it after the server has taken it.
func TestAloneAndTooSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		slow := make(chan struct{})
		a := r.hostWith(nfsclient.Config{Owner: "a", Shared: func() { <-slow }})
		defer close(slow)
		a.take()
		f := r.file(a.Client, "f")
		b := r.client("b")
		r.lock(r.file(b, "f"), nil)
		if err := f.Lock(r.within(time.Minute), "o", whole); err != syscall.EAGAIN {
			t.Errorf("a lock that another host has: %v", err)
		}
	})
}

// What a host has closed must be seen by the next one, also if the server has crashed since, and the next one comes
// first.
func TestAloneWhenTheServerCrashes(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		must(t, f.Write(never, 0, []byte("data")))
		must(t, f.Release(never, "o"))
		must(t, f.Close(never))
		a.cut()
		r.crash()
		time.AfterFunc(5*time.Second, a.heal)
		b := r.client("b")
		if _, err := b.Getattr(r.within(time.Second), nil); err != nil {
			t.Errorf("a host cannot mount the volume: %v", err)
		}
		attr, err := b.Lookup(never, nil, "f")
		must(t, err)
		g, err := b.Open(never, attr.FH, attr.Fileid)
		must(t, err)
		got := make([]byte, 10)
		if n, err := g.Read(never, 0, got); err != nil || string(got[:n]) != "data" {
			t.Errorf("the next host reads %q, %v", got[:n], err)
		}
	})
}

// A file that is opened with O_CREAT is there, whoever removes it meanwhile.
func TestCreateWhileOthersRemove(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		var all sync.WaitGroup
		for range 4 {
			all.Go(func() {
				for range 200 {
					f, _, err := a.Create(never, nil, "f", proto.SetAttr{}, false, [8]byte{})
					if err != nil {
						t.Errorf("create: %v", err)
						return
					}
					if err := errors.Join(f.Write(never, 0, []byte("data")), f.Close(never)); err != nil {
						t.Errorf("write and close: %v", err)
					}
					if err := a.Remove(never, nil, "f"); err != nil && err != syscall.ENOENT {
						t.Errorf("remove: %v", err)
					}
				}
			})
		}
		all.Wait()
	})
}

// A host is unmounted at the moment at which another one wants the volume.
func TestCloseWhileOthersWantTheVolume(t *testing.T) {
	for after := range 12 {
		alone(t, func(r *rig, a *host) {
			b := r.client("b")
			closed := make(chan struct{})
			time.AfterFunc(time.Duration(after)*30*time.Millisecond, func() {
				a.Close()
				close(closed)
			})
			if _, err := b.Lookup(never, nil, "none"); err != proto.ErrNoEnt {
				t.Error(err)
			}
			<-closed
		})
	}
}

// An fsync is one request: databases wait for each of them.
func TestNothingFollowsAnFsync(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		must(t, f.Commit(never))
		time.Sleep(10 * time.Millisecond)
		for range 5 {
			must(t, f.Write(never, 0, []byte("data")))
			must(t, f.Commit(never))
			before := a.sent.Load()
			time.Sleep(10 * time.Millisecond)
			if after := a.sent.Load(); after != before {
				t.Errorf("%d more writes to the connection after the fsync", after-before)
			}
		}
	})
}

// Changes are lost with the volume: whoever syncs must hear of it.
func TestLostChangesAreReported(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		dir, err := a.Make(never, nil, "dir", nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{})
		must(t, err)
		other, err := a.Make(never, nil, "other", nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{})
		must(t, err)
		f := r.file(a.Client, "f")
		must(t, a.Sync(never, nil))
		a.cut()
		must(t, f.Write(never, 0, []byte("data")))
		must(t, a.Rename(never, nil, "f", dir.FH, "f"))
		_, err = r.client("b").Lookup(never, nil, "f")
		must(t, err)
		a.heal()
		for what, sync := range map[string]func() error{
			"file":          func() error { return f.Commit(never) },
			"old directory": func() error { return a.Sync(never, nil) },
			"new directory": func() error { return a.Sync(never, dir.FH) },
		} {
			if err := sync(); err != syscall.EIO {
				t.Errorf("%s: %v", what, err)
			}
			if err := sync(); err != nil {
				t.Errorf("%s, again: %v", what, err)
			}
		}
		must(t, a.Sync(never, other.FH))
	})
}

// The number of a file that was lost must not be that of another host's file.
func TestLostFilesStayLost(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			alone(t, func(r *rig, a *host) {
				a.cut()
				f := r.file(a.Client, "lost")
				b := r.client("b")
				if restart {
					r.crash() // b waits for the end of the grace period
				} else {
					_, err := b.Getattr(never, nil)
					must(t, err)
				}
				g := r.file(b, "other")
				must(t, g.Write(never, 0, []byte("other")))
				a.heal()
				if err := f.Write(never, 0, []byte("lost")); !errors.Is(err, syscall.EIO) {
					t.Errorf("a write to a lost file: %v", err)
				}
				got := make([]byte, 10)
				if n, err := g.Read(never, 0, got); err != nil || string(got[:n]) != "other" {
					t.Errorf("the other host's file has %q, %v", got[:n], err)
				}
			})
		})
	}
}

// Whether there is room was decided when the app wrote.
func TestQuotaShrinksWhileAlone(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		must(t, f.Commit(never))
		a.cut()
		must(t, f.Write(never, 0, make([]byte, 1<<20)))
		mustExport(r).vol.SetMaxBytes(1000)
		a.heal()
		must(t, f.Commit(never))
		if err := f.Write(never, 1<<20, []byte("more")); err != syscall.ENOSPC {
			t.Errorf("above the limit: %v", err)
		}
	})
}

// A host that refuses writes sends nothing to which the reply could have the quota.
func TestQuotaChangesWhileAloneAndIdle(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		must(t, f.Commit(never))
		for i, limit := range []uint64{1000, 1 << 30, 1000, 0} {
			mustExport(r).resize(limit)
			synctest.Wait()
			if err := f.Write(never, uint64(i)<<20, make([]byte, 2000)); (err == syscall.ENOSPC) != (limit == 1000) {
				t.Errorf("with a limit of %d: %v", limit, err)
			}
			must(t, f.Commit(never))
		}
	})
}

// Changes become durable without fsync also while a program never pauses, whatever else has them sent.
func TestBusyHostSavesItsChanges(t *testing.T) {
	for name, then := range map[string]func(*nfsclient.File) error{
		"write": func(*nfsclient.File) error { return nil },
		"close": func(f *nfsclient.File) error { return f.Release(never, "owner") },
		"read":  func(f *nfsclient.File) error { _, err := f.Read(never, 0, make([]byte, 1)); return err },
	} {
		alone(t, func(r *rig, a *host) {
			f := r.file(a.Client, "f")
			for range 535 { // a second, and the longest wait for more changes before and after it
				must(t, f.Append(never, []byte("x")))
				must(t, then(f))
				time.Sleep(2 * time.Millisecond)
			}
			synctest.Wait()
			v, err := store.Open(filepath.Join(r.copied(), "v", "store"), store.Options{})
			must(t, err)
			defer v.Close()
			if saved, _, err := v.Lookup(store.Root, "f"); err != nil || saved.Size < 100 {
				t.Errorf("%s: after 1.07 s the disk has %d of 535 bytes: %v", name, saved.Size, err)
			}
		})
	}
}

// commits are the ways in which a host learns the result of its changes.
var commits = map[string]func(*rig, *host, *nfsclient.File) error{
	"reply": func(r *rig, a *host, f *nfsclient.File) error { return f.Commit(r.within(time.Minute)) },
	"crash before the reply": func(r *rig, a *host, f *nfsclient.File) error {
		result := make(chan error)
		a.deaf.Store(true)
		go func() { result <- f.Commit(r.within(time.Minute)) }()
		time.Sleep(2 * time.Second)
		dir := r.disk()
		synctest.Wait()
		a.deaf.Store(false)
		r.restartWith(dir)
		return <-result
	},
}

// The disk is filled by others while a host has data that it has not sent. That must not stop the volume.
func TestDiskFillsUpWhileAlone(t *testing.T) {
	for how, commit := range commits {
		t.Run(how, func(t *testing.T) {
			disk := needs.Disk(t, "700m")
			synctest.Test(t, func(t *testing.T) {
				r := newTimelessRigIn(t, disk, store.DefaultReserve)
				a := r.host("a")
				a.take()
				f := r.file(a.Client, "f")
				must(t, f.Commit(never))
				a.cut()
				for i := range 40 {
					must(t, f.Write(never, uint64(i)<<20, make([]byte, 1<<20)))
				}
				other, err := os.Create(disk + "/other")
				must(t, err)
				defer other.Close()
				var st unix.Statfs_t
				must(t, unix.Statfs(disk, &st))
				needs.Space(t, other, int64(st.Bavail)*st.Bsize-60<<20)
				time.AfterFunc(time.Second, a.heal)
				want := syscall.EIO // the log has a refusal without its cause
				if how == "reply" {
					want = syscall.ENOSPC
				}
				if err := commit(r, a, f); err != want {
					t.Errorf("commit of data for which there is no room: %v", err)
				}
				must(t, other.Truncate(0))
				time.Sleep(time.Minute)
				must(t, f.Write(never, 0, []byte("data")))
				if err := commit(r, a, f); err != nil {
					t.Errorf("commit of a later write: %v", err)
				}
			})
		})
	}
}

// A damaged block concerns its file only, and whoever wrote there hears of it, even if the first reply is lost.
func TestDamagedFileWhileAlone(t *testing.T) {
	for what, change := range map[string]func(*host, *nfsclient.File, []byte) error{
		"write": func(a *host, f *nfsclient.File, fh []byte) error { return f.Write(never, 10, []byte("new")) },
		"truncate": func(a *host, f *nfsclient.File, fh []byte) error {
			_, err := a.Setattr(never, fh, f, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: 10})
			return err
		},
	} {
		for how, commit := range commits {
			t.Run(what+"/"+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := newTimelessRig(t)
					a := r.host("a")
					f := r.file(a.Client, "f")
					must(t, f.Write(never, 0, make([]byte, 4000)))
					must(t, f.Close(never))
					attr, err := a.Lookup(never, nil, "f")
					must(t, err)
					r.restart() // stores the checksums
					file := filepath.Join(r.dir, "v", "store", "data", fmt.Sprintf("%02x", attr.Fileid), fmt.Sprint(attr.Fileid))
					must(t, os.WriteFile(file, bytes.Repeat([]byte{1}, 4000), 0o600))
					a.take()
					period := a.Exclusive()
					f, err = a.Open(never, attr.FH, attr.Fileid)
					must(t, err)
					must(t, change(a, f, attr.FH))
					if err := commit(r, a, f); err != syscall.EIO {
						t.Errorf("commit of a change that could not be made: %v", err)
					}
					g := r.file(a.Client, "g")
					must(t, g.Write(never, 0, []byte("data")))
					must(t, commit(r, a, g))
					f.Write(never, 10, []byte("last")) // has the last number
					f.Commit(never)
					r.crash()
					must(t, r.file(a.Client, "h").Commit(never))
					if a.Exclusive() != period {
						t.Error("the host has lost the volume")
					}
				})
			})
		}
	}
}

// A request whose caller was killed is executed before the host gets the volume for itself.
func TestKilledRequestBeforeAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		_, err := a.Getattr(never, nil)
		must(t, err)
		a.late, a.free = "late", make(chan struct{})
		if _, err := a.Make(r.within(time.Second), nil, "late", nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{}); err != syscall.EINTR {
			t.Fatal(err)
		}
		time.AfterFunc(5*time.Second, func() { close(a.free) })
		a.take()
		period := a.Exclusive()
		f := r.file(a.Client, "f")
		time.Sleep(10 * time.Second)
		must(t, f.Commit(never))
		if _, err := a.Lookup(never, nil, "late"); err != nil {
			t.Errorf("the directory of the killed process: %v", err)
		}
		if a.Exclusive() != period {
			t.Error("the host has lost the volume")
		}
	})
}

// removed reports whether the server would not have a name after a crash now.
func (r *rig) removed(name string) bool {
	r.t.Helper()
	v, err := store.Open(filepath.Join(r.copied(), "v", "store"), store.Options{})
	must(r.t, err)
	defer v.Close()
	_, _, err = v.Lookup(store.Root, name)
	return errors.Is(err, syscall.ENOENT)
}

// SQLite commits by removing a journal that it has synced.
func TestRemovalOfSyncedFiles(t *testing.T) {
	for what, prepare := range map[string]func(r *rig, a *host){
		"alone": func(r *rig, a *host) {
			a.take()
			must(t, r.file(a.Client, "f").Commit(never))
		},
		"synced before": func(r *rig, a *host) {
			must(t, r.file(a.Client, "f").Commit(never))
			a.take()
		},
		"renamed": func(r *rig, a *host) {
			a.take()
			must(t, r.file(a.Client, "g").Commit(never))
			must(t, a.Rename(never, nil, "g", nil, "f"))
		},
		"made longer": func(r *rig, a *host) {
			a.take()
			f := r.file(a.Client, "f")
			must(t, f.Commit(never))
			must(t, f.Allocate(never, 0, 100))
		},
		"cut in part": func(r *rig, a *host) {
			a.take()
			f := r.file(a.Client, "f")
			must(t, f.Write(never, 0, []byte("data")))
			must(t, f.Commit(never))
			must(t, a.truncate(never, "f", 2))
		},
		"two names": func(r *rig, a *host) {
			a.take()
			must(t, r.file(a.Client, "f").Commit(never))
			attr, err := a.Lookup(never, nil, "f")
			must(t, err)
			_, err = a.Link(never, attr.FH, nil, "g")
			must(t, err)
			must(t, a.Remove(never, nil, "g"))
		},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTimelessRig(t)
				a := r.host("a")
				prepare(r, a)
				must(t, a.Remove(never, nil, "f"))
				if !r.removed("f") {
					t.Error("the file would come back after a crash")
				}
			})
		})
	}
}

func (h *host) truncate(by nfsclient.Caller, name string, size uint64) error {
	a, err := h.Lookup(by, nil, name)
	if err == nil {
		_, err = h.Setattr(by, a.FH, nil, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: size})
	}
	return err
}

// Only the loss of synced data waits for the server, as often as it is tried.
func TestWhichSizesOfASyncedFileWait(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		must(t, r.file(a.Client, "f").Commit(never))
		a.cut()
		for _, step := range []struct {
			size uint64
			want error
		}{{10, nil}, {20, nil}, {20, nil}, {15, syscall.EINTR}, {5, syscall.EINTR}, {0, syscall.EINTR}, {0, syscall.EINTR}} {
			if err := a.truncate(r.within(100*time.Millisecond), "f", step.size); err != step.want {
				t.Errorf("size %d: %v, want %v", step.size, err, step.want)
			}
		}
		a.heal()
		must(t, a.truncate(never, "f", 0))
		a.cut()
		defer a.heal()
		must(t, a.truncate(r.within(100*time.Millisecond), "f", 0))
	})
}

// A server that has lost durable changes (a wrong backup, say) refuses to continue. Others must not wait for long.
func TestAloneAndTheServerForgets(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		before := r.copied()
		must(t, r.file(a.Client, "f").Commit(never))
		r.disk()
		r.restartWith(before)
		b := r.client("b")
		if _, err := b.Getattr(r.within(30*time.Second), nil); err != nil {
			t.Errorf("another host waits for too long: %v", err)
		}
	})
}

// A host that creates many files must not need memory without limit.
func TestAloneWithTooManyFiles(t *testing.T) {
	defer func(max uint64) { proto.MaxDelegatedFiles = max }(proto.MaxDelegatedFiles)
	proto.MaxDelegatedFiles = 300
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		vol := mustExport(r).vol
		for i := range proto.MaxDelegatedFiles - 1 {
			_, _, err := vol.Create(store.Root, fmt.Sprint(i), store.Record{Kind: proto.Fifo})
			must(t, errors.Join(err, vol.FlushLarge()))
		}
		a := r.host("a")
		a.take()
		must(t, r.file(a.Client, "more").Commit(never))
		time.Sleep(time.Minute)
		if a.Exclusive() != 0 {
			t.Error("the host keeps the volume")
		}
	})
}

// Nor for what few files can have.
func TestAloneWithTooLargeATable(t *testing.T) {
	defer func(max uint64) { proto.MaxDelegatedFiles = max }(proto.MaxDelegatedFiles)
	proto.MaxDelegatedFiles = 300
	for kind, add := range map[string]func(h *host, name string, fh []byte) error{
		"hard links": func(h *host, name string, fh []byte) (err error) {
			for i := 0; i < 8 && err == nil; i++ {
				_, err = h.Link(never, fh, nil, fmt.Sprint(name, "-", i))
			}
			return err
		},
		"attributes": func(h *host, _ string, fh []byte) error {
			return h.SetXattr(never, fh, "a", strings.Repeat("x", proto.MaxTarget/2), proto.XattrEither)
		},
	} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newTimelessRig(t).host("a")
				a.take()
				for i := range proto.MaxDelegatedFiles / 4 {
					f, made, err := a.Create(never, nil, fmt.Sprint(i), proto.SetAttr{}, false, [8]byte{})
					must(t, err)
					must(t, errors.Join(add(a, fmt.Sprint(i), made.FH), f.Close(never)))
				}
				time.Sleep(time.Minute)
				if a.Exclusive() != 0 {
					t.Error("the host keeps the volume")
				}
			})
		})
	}
}

// Hosts use a volume one after the other, while its server crashes and the network fails. Each must find what the
// one before it has closed.
func TestHostsInTurn(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTimelessRig(t)
				m := model{r: r, rand: rand.New(rand.NewPCG(seed, 1)), files: map[string]string{}}
				var last *host
				for turn := range 4 {
					h := r.host(fmt.Sprint("host", turn))
					m.check(h)
					if last != nil {
						m.work(last, 20)
						m.check(h)
						last.Close()
					}
					h.take()
					func() {
						defer m.faults(h)()
						m.work(h, 80)
					}()
					last = h
				}
			})
		})
	}
}

// model is what files must contain.
type model struct {
	r     *rig
	rand  *rand.Rand
	files map[string]string
}

// faults crashes the server, or cuts the network for less than the lease, again and again.
func (m *model) faults(h *host) (end func()) {
	quiet, over := make(chan struct{}), make(chan struct{})
	rnd := rand.New(rand.NewPCG(m.rand.Uint64(), 2))
	go func() {
		defer close(over)
		for {
			select {
			case <-quiet:
				return
			case <-time.After(time.Duration(rnd.IntN(3000)) * time.Millisecond):
			}
			if rnd.IntN(2) == 0 {
				m.r.crash()
				continue
			}
			h.cut()
			time.Sleep(time.Duration(rnd.IntN(3000)) * time.Millisecond)
			h.heal()
		}
	}()
	return func() {
		close(quiet)
		<-over
	}
}

func (m *model) work(h *host, n int) {
	m.r.t.Helper()
	for range n {
		name, other := fmt.Sprint("f", m.rand.IntN(8)), fmt.Sprint("f", m.rand.IntN(8))
		old, have := m.files[name]
		switch m.rand.IntN(5) {
		case 0:
			if err := h.Remove(never, nil, name); (err == nil) != have {
				m.r.t.Fatalf("remove %s: %v", name, err)
			}
			delete(m.files, name)
		case 1:
			if err := h.Rename(never, nil, name, nil, other); (err == nil) != have {
				m.r.t.Fatalf("rename %s: %v", name, err)
			}
			if have {
				delete(m.files, name)
				m.files[other] = old
			}
		default:
			m.files[name] = m.write(h, name, old)
		}
		if m.rand.IntN(3) == 0 {
			time.Sleep(time.Duration(m.rand.IntN(500)) * time.Millisecond)
		}
	}
}

func (m *model) write(h *host, name, old string) string {
	m.r.t.Helper()
	f := m.r.file(h.Client, name)
	for range 1 + m.rand.IntN(3) {
		data := strings.Repeat(string(rune('a'+m.rand.IntN(26))), m.rand.IntN(20_000))
		if m.rand.IntN(2) == 0 {
			must(m.r.t, f.Append(never, []byte(data)))
			old += data
			continue
		}
		off := m.rand.IntN(len(old) + 1)
		must(m.r.t, f.Write(never, uint64(off), []byte(data)))
		old = old[:off] + data + old[min(len(old), off+len(data)):]
	}
	if m.rand.IntN(4) == 0 {
		must(m.r.t, f.Commit(never))
	}
	must(m.r.t, f.Release(never, "o"))
	must(m.r.t, f.Close(never))
	return old
}

func (m *model) check(h *host) {
	m.r.t.Helper()
	entries, _, err := h.Readdir(never, nil, 0)
	must(m.r.t, err)
	if len(entries) != len(m.files) {
		m.r.t.Errorf("%d files, not %d", len(entries), len(m.files))
	}
	for name, want := range m.files {
		a, err := h.Lookup(never, nil, name)
		if err != nil {
			m.r.t.Fatalf("%s: %v", name, err)
		}
		f, err := h.Open(never, a.FH, a.Fileid)
		must(m.r.t, err)
		got := make([]byte, len(want)+1)
		n, err := f.Read(never, 0, got)
		if must(m.r.t, err); string(got[:n]) != want || a.Size != uint64(len(want)) {
			m.r.t.Errorf("%s has %d bytes (%d read), not those that were written (%d)", name, a.Size, n, len(want))
		}
		must(m.r.t, f.Close(never))
	}
}

// The reply to the return of a volume is lost. The host keeps its locks, and can release them.
func TestLostReplyToAReturn(t *testing.T) {
	alone(t, func(r *rig, a *host) {
		f := r.file(a.Client, "f")
		r.lock(f, nil)
		var once sync.Once
		a.intercept(func(request []byte) {
			if call, err := rpc.DecodeCall(xdr.NewDecoder(request[min(rpc.MarkLen, len(request)):])); err == nil && call.Prog == rpc.DelegationProgram && call.Proc == proto.ProcReturn {
				once.Do(func() { a.deaf.Store(true) })
			}
		})
		g := r.file(r.client("b"), "f")
		time.Sleep(time.Second)
		if !a.deaf.Load() {
			t.Fatal("no reply was lost")
		}
		a.deaf.Store(false)
		r.disconnect()
		time.Sleep(5 * time.Second)
		r.lock(g, syscall.EAGAIN)
		must(t, f.Write(holder, 0, []byte("still locked")))
		must(t, f.Release(holder, "o"))
		r.lock(g, nil)
	})
}

// An owner that had released its lock has lost nothing with the volume.
func TestFormerLockIsNotLostWithADelegation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTimelessRig(t)
		a := r.host("a")
		f := r.file(a.Client, "f")
		r.lock(f, nil)
		must(t, f.Unlock(holder, "o", whole))
		a.take()
		must(t, r.server().Fence("v", "a"))
		time.Sleep(time.Minute)
		r.lock(f, nil)
	})
}

func TestFailureIsNotReportedAgainWhenNumbersWrap(t *testing.T) {
	d := &delegation{next: 6, failed: []failure{{5, 2}}}
	if got := d.failures(5, 1); len(got) != 1 {
		t.Fatal("reported are", got)
	}
	const batch = 1 << 20
	for range 1 << 12 {
		d.next += batch
		if got := d.failures(d.next-batch, batch); len(got) > 0 {
			t.Fatalf("before change %d reported are %v", d.next, got)
		}
	}
}
