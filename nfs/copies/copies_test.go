package copies

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// cluster has a volume on three nodes, and what the cluster's log says about it.
type cluster struct {
	t   *testing.T
	dir string

	mu      sync.Mutex
	primary string
	epoch   uint64
	inSync  []string        // without the primary
	cut     map[string]bool // nodes that nobody reaches
	conns   map[string][]net.Conn
	running sync.WaitGroup
	busy    map[string]*sync.Mutex // held while a node receives
	copies  map[string]*Copy

	sent atomic.Int64 // bytes from primaries
	cuts atomic.Int64 // so many connections are lost after cutAfter bytes

	later atomic.Bool // store.Retention has passed
}

func (c *cluster) now() time.Time {
	if c.later.Load() {
		return time.Now().Add(store.Retention)
	}
	return time.Now()
}

const cutAfter = 1 << 20

// metered is a connection of a primary whose bytes are counted.
type metered struct {
	net.Conn
	c    *cluster
	sent int64
}

func (m *metered) Write(p []byte) (int, error) {
	var lost error
	if m.sent+int64(len(p)) > cutAfter && m.sent < cutAfter && m.c.cuts.Add(-1) >= 0 {
		p, lost = p[:cutAfter-m.sent], errors.New("the connection is lost")
	}
	n, err := m.Conn.Write(p)
	m.sent += int64(n)
	m.c.sent.Add(int64(n))
	if lost != nil {
		m.Close()
	}
	return n, errors.Join(err, lost)
}

func (c *cluster) path(node string) string { return filepath.Join(c.dir, node, "vol") }

// dial connects the primary to a copy.
func (c *cluster) dial(from string) func(context.Context, string) (net.Conn, error) {
	return func(_ context.Context, node string) (net.Conn, error) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		out, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			return nil, err
		}
		in, err := l.Accept()
		if err != nil {
			return nil, err
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.cut[node] || c.cut[from] || c.primary != from {
			in.Close()
			out.Close()
			return nil, errors.New("unreachable")
		}
		c.conns[node] = append(c.conns[node], in)
		c.running.Go(func() {
			defer in.Close()
			c.busy[node].Lock()
			defer c.busy[node].Unlock()
			_ = c.copies[node].Receive(in) // its end is expected
		})
		return &metered{Conn: out, c: c}, nil
	}
}

func (c *cluster) record(from string) func(context.Context, []string) error {
	return func(_ context.Context, inSync []string) error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.primary != from {
			return ErrMoved
		}
		c.inSync = inSync
		return nil
	}
}

// lose cuts all connections of a node.
func (c *cluster) lose(node string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cut[node] = true
	for _, conn := range c.conns[node] {
		conn.Close()
	}
	c.conns[node] = nil
}

func (c *cluster) heal(node string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.cut, node)
}

// take opens the volume on its first primary, for a test that calls Lead itself.
func (c *cluster) take(node string) (*store.Volume, []byte) {
	c.t.Helper()
	c.primary = node
	v, file, err := c.copies[node].Take()
	if err != nil {
		c.t.Fatal(err)
	}
	return v, file
}

// serve opens the volume on a node as primary.
func (c *cluster) serve(node string) (*store.Volume, *Primary) {
	c.t.Helper()
	c.mu.Lock()
	c.primary, c.epoch = node, c.epoch+1
	epoch, inSync := c.epoch, slices.Clone(c.inSync)
	c.mu.Unlock()
	v, file, err := c.copies[node].Take()
	if err != nil {
		c.t.Fatal(err)
	}
	p, err := Lead(Config{Dial: c.dial(node), Record: c.record(node), Late: 200 * time.Millisecond, Compare: func() bool { return epoch%2 == 1 }, Log: slog.New(slog.NewTextHandler(c.t.Output(), nil))}, v, file, epoch, inSync, time.Time{})
	if err != nil {
		c.t.Fatal(err)
	}
	return v, p
}

// newCluster has an empty volume on node a.
func newCluster(t *testing.T) *cluster {
	dir, err := os.MkdirTemp("/dev/shm", "copies") // in memory: only processes and connections are lost
	if err != nil {
		dir = t.TempDir()
	}
	c := &cluster{t: t, dir: dir, cut: map[string]bool{}, conns: map[string][]net.Conn{}, busy: map[string]*sync.Mutex{"a": {}, "b": {}, "c": {}}, copies: map[string]*Copy{}}
	for _, n := range nodes {
		c.copies[n] = New(c.path(n), 1<<20, func([]byte) (store.Options, error) {
			return store.Options{Reserve: 1 << 20, Checkpoint: 256 << 10, Now: c.now}, nil
		}, slog.New(slog.DiscardHandler))
	}
	t.Cleanup(func() {
		for _, n := range nodes {
			c.lose(n)
		}
		c.running.Wait()
		for _, y := range c.copies {
			_ = y.Close() // it may have stopped
		}
		os.RemoveAll(dir)
	})
	v, err := store.Open(filepath.Join(c.path("a"), "store"), store.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(v.Close(), os.WriteFile(filepath.Join(c.path("a"), volumeFile), []byte("{}"), 0o600)); err != nil {
		t.Fatal(err)
	}
	return c
}

var nodes = []string{"a", "b", "c"}

// complete waits until n copies are complete.
func (c *cluster) complete(n int) {
	c.t.Helper()
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(5 * time.Millisecond) {
		c.mu.Lock()
		have := len(c.inSync)
		c.mu.Unlock()
		if have >= n {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("%d complete copies, want %d", have, n)
		}
	}
}

// A primary that is cut off does not know that another one serves the volume. It must have stopped answering
// before that one begins.
func TestTwoPrimariesNeverAnswerAtOnce(t *testing.T) {
	c := newCluster(t)
	v, old := c.serve("a")
	defer v.Close()
	defer old.Close()
	old.Want([]string{"b"})
	c.complete(1)
	confirm := func(p *Primary) error {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		return p.Confirm(ctx)
	}
	if err := confirm(old); err != nil {
		t.Fatal(err)
	}
	c.lose("b")
	c.running.Wait()
	if err := confirm(old); err != nil {
		t.Errorf("after a short loss of its copy: %v", err)
	}
	c.mu.Lock()
	c.primary, c.inSync = "b", nil
	c.mu.Unlock()
	c.heal("b")
	y := c.copies["b"]
	w, file, err := y.Take()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	next, err := Lead(Config{Dial: c.dial("b"), Record: c.record("b")}, w, file, 2, nil, y.LeaseEnd())
	if err != nil {
		t.Fatal(err)
	}
	defer next.Close()
	for end := time.Now().Add(10 * time.Second); ; {
		if confirm(next) == nil {
			if confirm(old) == nil {
				t.Error("both answer")
			}
			return
		}
		if time.Now().After(end) {
			t.Fatal("the next primary does not begin")
		}
	}
}

// A restart must not shorten the wait after a promotion, and a later one must not delay apps.
func TestRestartedPrimaryWaitsOnlyForALeaseThatMayRun(t *testing.T) {
	for ago, waits := range map[time.Duration]bool{0: true, -time.Hour: true, time.Minute: false} {
		c := newCluster(t)
		v, first := c.serve("a")
		first.Close()
		began := time.Now().Add(-ago)
		if err := os.Chtimes(filepath.Join(c.copies["a"].dir, "store", "epoch"), began, began); err != nil {
			t.Fatal(err)
		}
		end := time.Now().Add(leaseTime)
		p, err := Lead(first.Config, v, first.file, 1, nil, end)
		if err != nil {
			t.Fatal(err)
		}
		p.Close()
		if got := p.PreviousLeaseEnd(); got.Equal(end) != waits {
			t.Errorf("%s after its last start it waits until %s", ago, got)
		}
	}
}

// Every acknowledged write is on each copy that the cluster's log calls complete, while copies are
// lost and return, and the primary is replaced by any of them.
func TestAcknowledgedWritesSurviveThePrimary(t *testing.T) {
	c := newCluster(t)
	node, written := "a", map[string]string{}
	moves := 0
	for round := range 8 {
		v, p := c.serve(node)
		p.Want(slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == node }))
		if round > 0 {
			for name, want := range written {
				a, _, err := v.Lookup(store.Root, name)
				buf := make([]byte, a.Size)
				if err == nil {
					_, _, _, err = v.Read(a.Ino, 0, buf)
				}
				if err != nil || string(buf) != want {
					t.Fatalf("round %d: %s on %s is %q, want %q, %v", round, name, node, buf, want, err)
				}
			}
		}
		var writers sync.WaitGroup
		var mu sync.Mutex
		for w := range 4 {
			writers.Go(func() {
				for i := range 60 {
					name, text := fmt.Sprintf("%d-%d-%d", round, w, i), fmt.Sprintf("%d %d %d", round, w, i)
					a, _, err := v.Create(store.Root, name, store.Record{Kind: proto.Reg, Set: proto.SetAttr{Mode: 0o644}})
					var lsn uint64
					if err == nil {
						lsn, err = v.Write(a.Ino, 0, []byte(text), true, store.Origin{})
					}
					if err == nil {
						err = v.Wait(lsn)
					}
					if err != nil {
						t.Errorf("round %d: %v", round, err)
						return
					}
					mu.Lock()
					written[name] = text
					mu.Unlock()
				}
			})
		}
		others := slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == node })
		lost := others[rand.IntN(2)]
		time.Sleep(time.Duration(rand.IntN(100)) * time.Millisecond)
		c.lose(lost)
		writers.Wait()
		if round%2 == 0 {
			c.heal(lost)
		}
		if round%2 == 0 && round%3 == 0 {
			c.complete(2)
		}
		c.complete(1)
		c.mu.Lock() // the primary is lost in the middle of something
		next := c.inSync[rand.IntN(len(c.inSync))]
		c.inSync = slices.DeleteFunc(slices.Clone(c.inSync), func(n string) bool { return n == next })
		c.primary = next
		c.mu.Unlock()
		for _, n := range nodes {
			c.lose(n)
		}
		p.Close()
		_ = v.Close() // it may have stopped
		c.running.Wait()
		for _, n := range nodes {
			c.heal(n)
		}
		if next != node {
			moves++
		}
		node = next
	}
	t.Logf("%d files, %d moves", len(written), moves)
}

// Changes are acknowledged without a new copy while it waits to be recorded. It is complete only with these.
func TestCopyIsCompleteWhenItIsRecorded(t *testing.T) {
	c := newCluster(t)
	v, p := c.serve("a")
	defer v.Close()
	defer p.Close()
	record, acknowledged := p.Record, atomic.Uint64{}
	p.Record = func(ctx context.Context, inSync []string) error {
		p.mu.Lock()
		if have := p.links["b"].acked; have < acknowledged.Load() {
			t.Errorf("the copy has record %d of %d", have, acknowledged.Load())
		}
		p.mu.Unlock()
		if p.Copied() {
			t.Error("the copy can take over before it is recorded")
		}
		return record(ctx, inSync)
	}
	change := func(client string) {
		lsn, err := v.AddClient(client)
		if err = errors.Join(err, v.Wait(lsn)); err != nil {
			t.Fatal(err)
		}
		acknowledged.Store(lsn)
	}
	change("first")
	p.recording.Lock()
	p.Want([]string{"b"})
	for caught, end := false, time.Now().Add(10*time.Second); !caught && time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		p.mu.Lock()
		caught = p.links["b"] != nil && p.links["b"].acked >= acknowledged.Load()
		p.mu.Unlock()
	}
	change("second")
	p.recording.Unlock()
	c.complete(1)
}

// After an error the cluster's log may lack a copy that counts, and which could therefore not take over.
func TestCopyIsRecordedAfterAnError(t *testing.T) {
	c := newCluster(t)
	v, p := c.serve("a")
	defer v.Close()
	defer p.Close()
	var calls atomic.Int32
	var lost atomic.Bool
	record := p.Record
	p.Record = func(ctx context.Context, inSync []string) error {
		if calls.Add(1) == 1 {
			return errors.New("no leader")
		}
		err := record(ctx, inSync)
		if lost.Load() && len(inSync) == 0 {
			c.heal("b")
			return errors.New("the answer is lost")
		}
		return err
	}
	p.Want([]string{"b"})
	c.complete(1) // after an error when it began to count
	lost.Store(true)
	c.lose("b")
	lsn, err := v.AddClient("x")
	if err = errors.Join(err, v.Wait(lsn)); err != nil {
		t.Fatal(err)
	}
	c.complete(1) // after an error when it was dropped
}

// Also without a write, the cluster's log must not go on calling a copy complete that is not.
func TestCopyOfAnUnusedVolumeEndsToCount(t *testing.T) {
	for name, wanted := range map[string][]string{"its master was removed": nil, "its disk is empty": {"b"}} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			c.inSync = []string{"b"}
			v, p := c.serve("a")
			defer v.Close()
			defer p.Close()
			recorded, record := make(chan []string, 10), p.Record
			p.Record = func(ctx context.Context, inSync []string) error {
				recorded <- inSync
				return record(ctx, inSync)
			}
			p.Want(wanted)
			select {
			case inSync := <-recorded:
				if len(inSync) > 0 {
					t.Error("recorded is", inSync)
				}
			case <-time.After(10 * time.Second):
				t.Fatal("nothing is recorded")
			}
			c.complete(len(wanted))
		})
	}
}
