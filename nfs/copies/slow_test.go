package copies

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// writer makes node a the primary. write overwrites a file, and waits until that is durable.
func (c *cluster) writer(config Config) (p *Primary, write func(bytes int)) {
	v, file := c.take("a")
	config.Dial = c.dial("a")
	p, err := Lead(config, v, file, 1, nil, time.Time{})
	c.t.Cleanup(func() { p.Close(); v.Close() })
	a, _, created := v.Create(store.Root, "f", store.Record{Kind: proto.Reg})
	if err := errors.Join(err, created, v.Sync()); err != nil {
		c.t.Fatal(err)
	}
	return p, func(bytes int) {
		if lsn, err := v.Write(a.Ino, 0, make([]byte, bytes), true, store.Origin{}); err != nil || v.Wait(lsn) != nil {
			c.t.Error(err, v.Err())
		}
	}
}

// While a new copy syncs its files, more is written than may be queued for it.
func TestSlowEndOfANewCopy(t *testing.T) {
	c := newCluster(t)
	p, write := c.writer(Config{Record: c.record("a")})
	var made atomic.Int32
	options := c.copies["b"].o
	written := make(chan struct{})
	c.copies["b"].o = func(file []byte) (store.Options, error) {
		if made.Add(1) == 1 {
			for range 3 * maxQueued >> 20 {
				write(1 << 20)
			}
			close(written)
		}
		return options(file)
	}
	p.Want([]string{"b"})
	<-written
	if c.complete(1); made.Load() > 1 {
		t.Errorf("it was made %d times", made.Load())
	}
}

// A copy counts before the cluster's log says so, which may take long. It must get the records of that time.
func TestWritesGoOnWhileACopyIsRecorded(t *testing.T) {
	c := newCluster(t)
	began, written := make(chan struct{}, 8), make(chan struct{})
	p, write := c.writer(Config{Late: time.Minute, Record: func(context.Context, []string) error {
		began <- struct{}{}
		select {
		case <-written:
		case <-time.After(10 * time.Second):
			t.Error("a write waits for Record")
		}
		return nil
	}})
	p.Want([]string{"b"})
	<-began
	write(1)
	write(besideSize)
	close(written)
}

// A new primary gets its first request before a complete copy has connected.
func TestReplyFollowsTheConnectionOfACopy(t *testing.T) {
	c := newCluster(t)
	v, p := c.serve("a")
	defer v.Close()
	p.Want([]string{"b"})
	c.complete(1)
	p.Close()
	p, err := Lead(Config{Dial: c.dial("a"), Record: c.record("a"), Late: time.Minute}, v, p.file, 2, []string{"b"}, time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	time.AfterFunc(50*time.Millisecond, func() { p.Want([]string{"b"}) })
	if err := p.Confirm(ctx); err != nil {
		t.Error(err)
	}
}

// slowly is a connection to a copy that needs 20 ms for each message, one after the other, as for a sync.
type slowly struct {
	net.Conn
	hung *sync.Mutex // while it is held, no answer comes
}

func (s slowly) Read(p []byte) (int, error) {
	n, err := s.Conn.Read(p[:min(len(p), numberSize)])
	s.hung.Lock()
	defer s.hung.Unlock()
	time.Sleep(20 * time.Millisecond)
	return n, err
}

// A copy with a slower disk than the primary's never has the newest record while apps write without a pause.
func TestSlowerCopyCatchesUpWithBusyWriters(t *testing.T) {
	c := newCluster(t)
	p, write := c.writer(Config{Record: c.record("a")})
	var hung sync.Mutex
	p.Dial = func(ctx context.Context, node string) (net.Conn, error) {
		conn, err := c.dial("a")(ctx, node)
		return slowly{conn, &hung}, err
	}
	p.Want([]string{"b"})
	c.complete(1)
	hung.Lock()
	write(besideSize)
	for n, began := 0, time.Now(); n < 1000; n++ {
		if write(n + 1); time.Since(began) > 30*time.Second {
			t.Error("writes wait for a silent copy")
			break
		}
	}
	if p.Copied() {
		t.Error("a silent copy counts")
	}
	var stop atomic.Bool
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop.Store(true)
	for range 2 {
		writers.Go(func() {
			for !stop.Load() {
				write(1)
			}
		})
	}
	hung.Unlock()
	c.complete(1)
}

// preceded calls a function before each write.
type preceded struct {
	net.Conn
	by func(bytes int)
}

func (p preceded) Write(b []byte) (int, error) {
	p.by(len(b))
	return p.Conn.Write(b)
}

// Apps can make thousands of small changes in the time that it takes to read the log once.
func TestCopyCatchesUpWithManySmallChanges(t *testing.T) {
	c := newCluster(t)
	p, write := c.writer(Config{Record: c.record("a")})
	var rounds atomic.Int32
	const endless = 30
	change := func(int) {
		p.mu.Lock()
		joined := len(p.links) > 0
		p.mu.Unlock()
		if joined || rounds.Add(1) > endless {
			return
		}
		for range 1000 {
			if _, err := p.volume.Write(store.Root+1, 0, []byte{1}, false, store.Origin{}); err != nil {
				t.Error(err)
			}
		}
		write(1)
		write(1) // the newest batch is not read from the log
	}
	p.Dial = func(ctx context.Context, node string) (net.Conn, error) {
		conn, err := c.dial("a")(ctx, node)
		return preceded{conn, change}, err
	}
	p.Want([]string{"b"})
	if c.complete(1); rounds.Load() > endless {
		t.Error("it was complete only after the changes had ended")
	}
}

// lagging makes a primary whose copy b connects when it lacks lag MiB: of the log, or all of a volume of that size if anew.
// sending is called before each write to it. writeMiB overwrites 1 MiB in many records.
func (c *cluster) lagging(lag int, anew bool, sending func(bytes int)) (p *Primary, writeMiB func()) {
	p, write := c.writer(Config{Record: c.record("a")})
	piece := bytes.Repeat([]byte{1}, 16<<10)
	writeAt := func(off int) {
		for at := off; at < off+1<<20; at += len(piece) {
			if _, err := p.volume.Write(store.Root+1, uint64(at), piece, false, store.Origin{}); err != nil {
				c.t.Error(err)
			}
		}
		write(1)
	}
	hold := p.volume.Hold(p.volume.Position().LSN)
	if !anew {
		p.Want([]string{"b"})
		c.complete(1)
		for p.Want(nil); p.Copied(); {
			write(1)
		}
	}
	for i := range lag {
		writeAt(i << 20)
	}
	p.Dial = func(ctx context.Context, node string) (net.Conn, error) {
		conn, err := c.dial("a")(ctx, node)
		return preceded{conn, func(bytes int) { hold.Release(); sending(bytes) }}, err
	}
	p.Want([]string{"b"})
	return p, func() { writeAt(0) }
}

// An app writes four times as much as is sent to the copy, unless it is held back.
func TestReturningCopyCatchesUpWithAFasterWriter(t *testing.T) {
	const lag, endless = 32, 512 // MiB
	for _, anew := range []bool{false, true} {
		t.Run(fmt.Sprint("anew=", anew), func(t *testing.T) {
			var sent atomic.Int64
			turn := make(chan struct{})
			p, write := newCluster(t).lagging(lag, anew, func(bytes int) {
				after := sent.Add(int64(bytes))
				for range 4 * (after>>20 - (after-int64(bytes))>>20) {
					select {
					case turn <- struct{}{}:
					case <-time.After(20 * time.Millisecond):
						return
					}
				}
			})
			var written int64
			for began := time.Now(); !p.Copied(); {
				select {
				case <-turn:
					write()
					written++
				case <-time.After(time.Millisecond):
				}
				if written > endless || time.Since(began) > 2*time.Minute {
					t.Fatalf("it is not complete after %d MiB", written)
				}
			}
			if most := (lag + written + 1) << 20 * 33 / 32; sent.Load() > most {
				t.Errorf("%d MiB were sent, for %d MiB of data", sent.Load()>>20, lag+written)
			}
			t.Log(written, "MiB were written meanwhile")
		})
	}
}

// To read a data file may wait for the log. If the log waited for that progress, both would nearly stop.
func TestDataFilesAreNoProgressForThePace(t *testing.T) {
	const size = 1 << 20
	p, write := newCluster(t).writer(Config{})
	write(size)
	var sent bytes.Buffer
	told := 0
	if err := sendAll(&sent, store.Receiver{}, p.volume, p.file, false, func(bytes int) { told += bytes }); err != nil {
		t.Fatal(err)
	}
	if sent.Len() < size || told == 0 || told > sent.Len()-size {
		t.Errorf("%d of %d bytes count, with a file of %d", told, sent.Len(), size)
	}
}

// hanging is lagging for a copy that stops when it still lacks 8 MiB.
func (c *cluster) hanging(lag int) (p *Primary, writeMiB func()) {
	hung, sent := make(chan struct{}), 0
	p, writeMiB = c.lagging(lag, false, func(bytes int) {
		if sent += bytes; sent >= (lag-8)<<20 && sent-bytes < (lag-8)<<20 {
			close(hung)
			<-c.t.Context().Done()
		}
	})
	<-hung
	return p, writeMiB
}

// The wait of a batch is limited. In large ones an app would write more than a slow link takes.
func TestBatchesAreSmallWhileACopyCatchesUp(t *testing.T) {
	p, _ := newCluster(t).hanging(16)
	for patience, small := range map[time.Duration]bool{time.Hour: true, time.Nanosecond: false} {
		p.mu.Lock()
		p.Late = 2 * patience
		p.mu.Unlock()
		if p.Pacing() != small {
			t.Errorf("with a patience of %v, pacing is %v", patience, !small)
		}
		lsn, err := p.volume.Write(store.Root+1, 0, make([]byte, 1<<20), false, store.Origin{})
		if err = errors.Join(err, p.volume.FlushLarge()); err != nil {
			t.Fatal(err)
		}
		p.volume.Position() // waits for a checkpoint that has taken the write, and not shipped it yet
		p.mu.Lock()
		if small && p.last.last < lsn {
			t.Error("the write waits for more")
		}
		p.mu.Unlock()
	}
}

func TestCopyThatHangsWhileItCatchesUp(t *testing.T) {
	const lag = 96 // MiB
	p, write := newCluster(t).hanging(lag)
	for n, began := 0, time.Now(); n < 2*lag; n++ {
		if write(); time.Since(began) > time.Minute {
			t.Fatal("writes wait for a silent copy")
		}
	}
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if hold := p.volume.Hold(100); hold == nil {
			break
		} else if hold.Release(); time.Now().After(end) {
			t.Fatal("the log that the copy has is kept")
		}
	}
}

// A primary that was killed may have records that its copies lack. When it is back, its replies show them, or say that a retry
// was executed.
func TestNoReplyBeforeCopiesHaveTheLogOfARestart(t *testing.T) {
	c := newCluster(t)
	c.primary = "a"
	v, err := store.Open(filepath.Join(c.path("a"), "store"), store.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	lead := func(inSync ...string) *Primary {
		p, err := Lead(Config{Record: c.record("a"), Late: time.Minute, Dial: func(ctx context.Context, node string) (net.Conn, error) {
			conn, err := c.dial("a")(ctx, node)
			return preceded{conn, func(int) { time.Sleep(20 * time.Millisecond) }}, err
		}}, v, []byte("{}"), 1, inSync, time.Time{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(p.Close)
		return p
	}
	p := lead()
	a, lsn, err := v.Create(store.Root, "f", store.Record{Kind: proto.Reg})
	err = errors.Join(err, v.Sync())
	p.Want([]string{"b"})
	c.complete(1)
	p.Close()
	p = lead() // writes only its own log
	for i := 0; err == nil && i < 8; i++ {
		lsn, err = v.Write(a.Ino, 0, make([]byte, proto.MaxIO), false, store.Origin{})
	}
	if err := errors.Join(err, v.Wait(lsn)); err != nil {
		t.Fatal(err)
	}
	p.Close()
	p = lead("b")
	p.Want([]string{"b"})
	if err := p.Confirm(t.Context()); err != nil {
		t.Fatal(err)
	}
	if has := p.Acked()[0]; has < lsn {
		t.Errorf("the copy has %d of %d records", has, lsn)
	}
}
