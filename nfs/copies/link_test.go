package copies

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// dribbling is a connection whose answers may arrive in two parts, with a pause that collect does not wait for.
type dribbling struct {
	net.Conn
	deadline atomic.Bool
}

func (d *dribbling) SetReadDeadline(t time.Time) error {
	d.deadline.Store(!t.IsZero())
	return d.Conn.SetReadDeadline(t)
}

func (d *dribbling) Read(p []byte) (int, error) {
	if !d.deadline.Load() || rand.N(10) > 0 {
		return d.Conn.Read(p)
	}
	defer time.Sleep(collectTime)
	return d.Conn.Read(p[:1+rand.N(numberSize-1)])
}

// leadWith serves the volume of node a, with a file and a complete copy on b. Any later change of that fails the test.
func leadWith(t *testing.T, wrap func(net.Conn) net.Conn) (*cluster, *store.Volume, *Primary, store.Ino) {
	c := newCluster(t)
	v, p := c.serve("a")
	t.Cleanup(func() { p.Close(); v.Close() })
	dial, record := p.Dial, p.Record
	p.Late = 20 * time.Second
	p.Dial = func(ctx context.Context, node string) (net.Conn, error) {
		conn, err := dial(ctx, node)
		return wrap(conn), err
	}
	p.Record = func(ctx context.Context, inSync []string) error {
		if len(inSync) == 0 {
			t.Error("the copy does not count any more")
		}
		return record(ctx, inSync)
	}
	a, lsn, err := v.Create(store.Root, "f", store.Record{Kind: proto.Reg})
	if err != nil || v.Wait(lsn) != nil {
		t.Fatal(err, v.Err())
	}
	p.Want([]string{"b"})
	c.complete(1)
	return c, v, p, a.Ino
}

// Small and large messages, which different goroutines send, store and answer, keep their order, and each answer is read.
func TestMessagesOfAllSizesInAnyOrder(t *testing.T) {
	c, v, p, ino := leadWith(t, func(c net.Conn) net.Conn { return &dribbling{Conn: c} })
	want := make([]byte, proto.MaxIO)
	for i := range 400 {
		data := bytes.Repeat([]byte{byte(i)}, []int{1, 100, 4096, atOnce, besideSize, proto.MaxIO}[rand.N(6)])
		copy(want, data)
		lsn, err := v.Write(ino, 0, data, false, store.Origin{})
		if v.FlushEarly(); err == nil && rand.N(4) > 0 == (i/50%2 == 0) {
			err = v.Wait(lsn)
			p.mu.Lock()
			if has := p.links["b"].acked; has < lsn {
				err = errors.Join(err, fmt.Errorf("record %d is acknowledged, the copy has %d", lsn, has))
			}
			p.mu.Unlock()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := v.Sync(); err != nil {
		t.Fatal(err)
	}
	p.Close()
	c.running.Wait()
	got := make([]byte, len(want))
	if _, _, _, err := c.copies["b"].Open().Read(ino, 0, got); err != nil || !bytes.Equal(got, want) {
		t.Error("the copy has other data", err)
	}
}

// A primary whose own disk hangs goes on hearing its copy, which can therefore take its place.
func TestAnswerIsReadWhileThePrimaryWaitsForItsDisk(t *testing.T) {
	_, v, p, _ := leadWith(t, func(c net.Conn) net.Conn { return c })
	var frames []byte // the copy has them already
	hold, last := v.Hold(0), v.Position().LSN
	defer hold.Release()
	if err := v.ReadLog(0, last, func(b []byte, _ uint64) error { frames = b; return nil }); err != nil {
		t.Fatal(err)
	}
	p.mu.Lock()
	l := p.links["b"]
	p.mu.Unlock()
	for range 20 {
		wait := p.Ship(store.Batch{First: last + 1, Last: last, Frames: [][]byte{frames}, Bytes: len(frames), Sync: true})
		for end := time.Now().Add(10 * time.Second); p.owesAnswer(l); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("nobody reads the answer")
			}
		}
		if err := wait(); err != nil {
			t.Fatal(err)
		}
	}
}

// bounded is a connection that fails the test for a message with more than one large write.
type bounded struct {
	net.Conn
	t *testing.T
}

func (b bounded) Write(message []byte) (int, error) {
	if len(message) >= 2*proto.MaxIO {
		b.t.Errorf("a message of %d bytes", len(message))
	}
	return b.Conn.Write(message)
}

// Messages as large as a batch have so many sizes that their memory is hardly used again: both sides needed 450 MB.
func TestLargeBatchIsSentInPieces(t *testing.T) {
	_, v, p, ino := leadWith(t, func(c net.Conn) net.Conn { return bounded{c, t} })
	for i := range uint64(2 * maxBacklog / proto.MaxIO) {
		if _, err := v.Write(ino, i*proto.MaxIO, make([]byte, proto.MaxIO), false, store.Origin{}); err != nil {
			t.Fatal(err)
		}
	}
	if err := v.Sync(); err != nil {
		t.Fatal(err)
	}
	last := v.Position().LSN
	p.mu.Lock()
	defer p.mu.Unlock()
	if has := p.links["b"].acked; has != last {
		t.Errorf("record %d is acknowledged, the copy has %d", last, has)
	}
}

// stalling is a connection that calls a function after each read or write.
type stalling struct {
	net.Conn
	after func()
}

func (s stalling) Read(p []byte) (int, error)  { defer s.after(); return s.Conn.Read(p) }
func (s stalling) Write(p []byte) (int, error) { defer s.after(); return s.Conn.Write(p) }

// The previous link of a copy may still wait for the disk, before or after it has joined.
func TestCopyThatIsWantedAgainKeepsItsNewLink(t *testing.T) {
	for _, joined := range []bool{false, true} {
		t.Run(fmt.Sprint("joined ", joined), func(t *testing.T) {
			c, _, p, _ := leadWith(t, func(c net.Conn) net.Conn { return c })
			linked := func() *link { p.mu.Lock(); defer p.mu.Unlock(); return p.links["b"] }
			until := func(ok func() bool) {
				for end := time.Now().Add(10 * time.Second); !ok() && time.Now().Before(end); {
					time.Sleep(time.Millisecond)
				}
			}
			var stall, stalls atomic.Bool
			old, resume := context.WithCancel(t.Context())
			defer resume()
			dial := c.dial("a")
			p.Record = c.record("a")
			p.Want(nil)
			until(func() bool { return linked() == nil })
			p.Dial = func(ctx context.Context, node string) (net.Conn, error) {
				conn, err := dial(ctx, node)
				if stalls.Load() {
					return conn, err
				}
				return stalling{conn, func() {
					if stall.CompareAndSwap(true, false) {
						stalls.Store(true)
						<-old.Done()
					}
				}}, err
			}
			stall.Store(!joined)
			p.Want([]string{"b"})
			if joined {
				until(func() bool { return linked() != nil })
				stall.Store(true)
				p.mu.Lock()
				p.links["b"].ask = true
				p.changed()
				p.mu.Unlock()
			}
			until(stalls.Load)
			p.Want(nil)
			p.Want([]string{"b"})
			time.Sleep(200 * time.Millisecond) // for the next link, if that does not wait
			resume()
			time.Sleep(200 * time.Millisecond) // for the end of the previous one
			if until(func() bool { return linked() != nil }); linked() == nil {
				t.Error("the copy is connected, but gets no records")
			}
		})
	}
}
