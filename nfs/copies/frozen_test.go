package copies

import (
	"context"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// freezing is a connection that can stop taking data, as if its socket had no buffer.
type freezing struct {
	net.Conn
	frozen *atomic.Bool
	unread net.Conn
}

func (f freezing) Write(p []byte) (int, error) {
	if f.frozen.Load() {
		return f.unread.Write(p)
	}
	return f.Conn.Write(p)
}

func (f freezing) SetWriteDeadline(t time.Time) error { return f.unread.SetWriteDeadline(t) }

func (f freezing) Close() error {
	f.unread.Close()
	return f.Conn.Close()
}

// However a batch is sent, a copy that does not take it stops no write, and does not count any more when that is acknowledged.
func TestCopyThatTakesNothing(t *testing.T) {
	for _, size := range []int{1, atOnce, besideSize} {
		c := newCluster(t)
		v, file := c.take("a")
		defer v.Close()
		var frozen atomic.Bool
		p, err := Lead(Config{Record: c.record("a"), Late: 200 * time.Millisecond, Log: slog.New(slog.DiscardHandler),
			Dial: func(ctx context.Context, node string) (net.Conn, error) {
				conn, err := c.dial("a")(ctx, node)
				unread, _ := net.Pipe()
				return freezing{conn, &frozen, unread}, err
			}}, v, file, 1, nil, time.Time{})
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		a, lsn, err := v.Create(store.Root, "f", store.Record{Kind: proto.Reg})
		if err != nil || v.Wait(lsn) != nil {
			t.Fatal(err, v.Err())
		}
		p.Want([]string{"b"})
		c.complete(1)
		time.Sleep(20 * time.Millisecond) // until sendNew waits
		frozen.Store(true)
		if lsn, err = v.Write(a.Ino, 0, make([]byte, size), true, store.Origin{}); err != nil || v.Wait(lsn) != nil {
			t.Fatal(err, v.Err())
		}
		c.mu.Lock()
		if len(c.inSync) > 0 {
			t.Errorf("%d bytes were acknowledged with %v in sync", size, c.inSync)
		}
		c.mu.Unlock()
	}
}

// The connection of a mount on the primary ends when another master has the volume. That confirms none of its requests.
func TestEndOfARequestConfirmsNothing(t *testing.T) {
	c := newCluster(t)
	v, file, err := c.copies["a"].Take()
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	p, err := Lead(Config{Record: c.record("a"), Late: time.Minute}, v, file, 1, []string{"b"}, time.Time{}) // b is silent
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	for range 20 { // it ends while the first one waits
		if p.Confirm(ctx) == nil {
			t.Fatal("confirmed")
		}
	}
}

// On a volume that is only read, a silent copy has all records. It delays one reply, and takes no other copy with it.
func TestSilentCopyWithoutWrites(t *testing.T) {
	c := newCluster(t)
	v, file := c.take("a")
	defer v.Close()
	var frozen atomic.Bool
	unread, swallowed := net.Pipe()
	defer swallowed.Close()
	go io.Copy(io.Discard, swallowed)
	p, err := Lead(Config{
		Record: func(ctx context.Context, inSync []string) error {
			if frozen.Load() && !slices.Equal(inSync, []string{"c"}) {
				t.Errorf("in sync are %v", inSync)
			}
			return c.record("a")(ctx, inSync)
		},
		Dial: func(ctx context.Context, node string) (net.Conn, error) {
			conn, err := c.dial("a")(ctx, node)
			if node == "b" {
				conn = freezing{conn, &frozen, unread}
			}
			return conn, err
		}}, v, file, 1, nil, time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	p.Want([]string{"b", "c"})
	c.complete(2)
	frozen.Store(true)
	for range 2 {
		time.Sleep(leaseTime)
		if err := p.Confirm(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
