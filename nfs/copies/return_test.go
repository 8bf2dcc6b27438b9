package copies

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// To make a copy again, two masters read the whole volume. A restart must not cost that, whatever checkpoints there are
// meanwhile: neither that of a copy, nor that of a primary which has handed the volume over.
func TestRestartedMasterContinuesWithTheLog(t *testing.T) {
	for _, away := range []string{"b", "a"} {
		c, v, p, ino := leadWith(t, func(c net.Conn) net.Conn { return c })
		write := func(n byte, size int) {
			t.Helper()
			_, err := v.Write(ino, uint64(n)*proto.MaxIO, bytes.Repeat([]byte{n}, size), false, store.Origin{})
			if err = errors.Join(err, v.Checkpoint()); err != nil {
				t.Fatal(err)
			}
		}
		write(30, 1)
		if away == "a" {
			p.Close()
			c.running.Wait()
			if err := v.Close(); err != nil {
				t.Fatal(err)
			}
			c.inSync = nil
			v, p = c.serve("b")
			defer v.Close()
		}
		p.recording.Lock()
		p.Record = c.record(c.primary)
		p.recording.Unlock()
		c.lose(away)
		p.Want([]string{away})
		before, _ := os.Stat(c.path(away))
		for n := range byte(2) {
			write(1+n, 100_000)
		}
		c.heal(away)
		c.complete(1)
		p.Close()
		c.running.Wait()
		if now, _ := os.Stat(c.path(away)); !os.SameFile(before, now) {
			t.Errorf("%s has got a new copy", away)
		}
		if inos := []store.Ino{ino}; !bytes.Equal(contents(t, v, inos)[0], contents(t, c.copies[away].Open(), inos)[0]) {
			t.Errorf("%s has other data", away)
		}
	}
}

// replaying is the connection to a copy that tells its position only after a while.
type replaying struct {
	net.Conn
	wait func()
}

func (c replaying) Read(p []byte) (int, error) {
	c.wait()
	return c.Conn.Read(p)
}

// The log of a master that has returned is kept while it replays its own, also if that would not be done for one that is away.
func TestLogIsKeptDuringAReplay(t *testing.T) {
	var returned atomic.Bool
	asked, replayed := make(chan struct{}), make(chan struct{})
	replay := sync.OnceFunc(func() { close(asked); <-replayed })
	c, v, p, ino := leadWith(t, func(c net.Conn) net.Conn {
		if returned.Load() {
			return replaying{c, replay}
		}
		return c
	})
	p.recording.Lock()
	p.Record = c.record("a")
	p.recording.Unlock()
	c.lose("b")
	before, _ := os.Stat(c.path("b"))
	returned.Store(true)
	c.heal("b")
	<-asked
	for n := range byte(4) { // more log than data
		_, err := v.Write(ino, 0, bytes.Repeat([]byte{n}, 100_000), false, store.Origin{})
		if err = errors.Join(err, v.Checkpoint()); err != nil {
			t.Error(err)
		}
	}
	close(replayed)
	c.complete(1)
	p.Close()
	c.running.Wait()
	if now, _ := os.Stat(c.path("b")); !os.SameFile(before, now) {
		t.Error("it has got a new copy")
	}
	if inos := []store.Ino{ino}; !bytes.Equal(contents(t, v, inos)[0], contents(t, c.copies["b"].Open(), inos)[0]) {
		t.Error("the data differs")
	}
}

// The volume may get several primaries while a master is away. Only one with records that they lack needs a new copy.
func TestMasterReturnsAfterSeveralTerms(t *testing.T) {
	for _, diverged := range []bool{false, true} {
		c, v, p, ino := leadWith(t, func(c net.Conn) net.Conn { return c })
		write := func(n byte) {
			t.Helper()
			_, err := v.Write(ino, uint64(n), []byte{1}, true, store.Origin{})
			if err = errors.Join(err, v.Sync()); err != nil {
				t.Fatal(err)
			}
		}
		write(0)
		if diverged {
			p.recording.Lock()
			p.Record = c.record("a")
			p.recording.Unlock()
			c.lose("b")
			write(1)
		}
		for term := range byte(3) {
			p.Close()
			c.running.Wait()
			if err := v.CloseWithin(0); err != nil {
				t.Fatal(err)
			}
			c.inSync = nil
			v, p = c.serve("b")
			write(2 + term)
		}
		defer v.Close()
		before, _ := os.Stat(c.path("a"))
		c.heal("b")
		p.Want([]string{"a"})
		c.complete(1)
		p.Close()
		c.running.Wait()
		if now, _ := os.Stat(c.path("a")); os.SameFile(before, now) == diverged {
			t.Errorf("other records: %v, new copy: %v", diverged, !diverged)
		}
		if inos := []store.Ino{ino}; !bytes.Equal(contents(t, v, inos)[0], contents(t, c.copies["a"].Open(), inos)[0]) {
			t.Errorf("other records: %v; the data differs", diverged)
		}
	}
}

// A copy that counts as complete must be able to serve the volume.
func TestCopyWithADamagedFileIsMadeAgain(t *testing.T) {
	for _, name := range []string{volumeFile, "store/snapshot", "store/epoch"} {
		c := newCluster(t)
		p, write := c.writer(Config{Record: c.record("a")})
		p.Want([]string{"b"})
		c.complete(1)
		c.lose("b")
		c.running.Wait()
		if err := errors.Join(c.copies["b"].Close(), os.WriteFile(filepath.Join(c.path("b"), name), []byte("damage"), 0o600)); err != nil {
			t.Fatal(err)
		}
		write(1)
		c.heal("b")
		c.complete(1)
		p.Close()
		c.running.Wait()
		c.inSync = nil
		v, next := c.serve("b")
		next.Close()
		v.Close()
	}
}

// A master cannot continue with the primary's log if that is damaged. It gets a new copy.
func TestMasterReturnsToADamagedLog(t *testing.T) {
	c, v, p, ino := leadWith(t, func(c net.Conn) net.Conn { return c })
	p.recording.Lock()
	p.Record = c.record("a")
	p.recording.Unlock()
	c.lose("b")
	data := bytes.Repeat([]byte("missed"), 10_000)
	for n := range uint64(3) {
		_, err := v.Write(ino, n, data, true, store.Origin{})
		if err = errors.Join(err, v.Sync()); err != nil {
			t.Fatal(err)
		}
	}
	segments, _ := filepath.Glob(filepath.Join(c.path("a"), "store", "wal-*"))
	last := segments[len(segments)-1]
	log, err := os.ReadFile(last)
	if err != nil {
		t.Fatal(err)
	}
	log[bytes.Index(log, data)]++
	if err := os.WriteFile(last, log, 0o600); err != nil {
		t.Fatal(err)
	}
	c.heal("b")
	c.complete(1)
	p.Close()
	c.running.Wait()
	if inos := []store.Ino{ino}; !bytes.Equal(contents(t, v, inos)[0], contents(t, c.copies["b"].Open(), inos)[0]) {
		t.Error("the data differs")
	}
}

// A copy with records that its primary lacks is made again while it counts as complete. A crash at any moment must leave one.
func TestCopyIsNeverMissingWhileItIsReplaced(t *testing.T) {
	c := newCluster(t)
	v, file := c.take("a")
	defer v.Close()
	y := c.copies["b"]
	replace := func() {
		made := y.beside(".new-")
		err := v.Backup(store.Receiver{}, func(name string, _ int64, r io.Reader) error {
			return store.RestorePart(filepath.Join(made, "store"), name, r)
		})
		if err = errors.Join(err, writeFile(filepath.Join(made, volumeFile), file), y.replace(made)); err != nil {
			t.Error(err)
		}
	}
	replace()
	var done atomic.Bool
	var replacing sync.WaitGroup
	defer replacing.Wait()
	replacing.Go(func() {
		defer done.Store(true)
		for range 300 {
			replace()
		}
	})
	for !done.Load() {
		if _, err := os.Stat(y.dir); err != nil {
			t.Fatal(err)
		}
	}
}

// A copy with the whole log is complete without an answer to any message. If it takes over then, the primary before the last may
// still have its lease.
func TestGreetingBeginsALease(t *testing.T) {
	y := New(filepath.Join(t.TempDir(), "v"), 0, nil, slog.New(slog.DiscardHandler))
	y.heard = time.Now().Add(-time.Hour)
	primary, own := net.Pipe()
	go func() { readHaving(primary); primary.Close() }()
	began := time.Now()
	if y.Receive(own); y.LeaseEnd().Before(began.Add(leaseTime)) {
		t.Errorf("the lease has ended at %v", y.LeaseEnd())
	}
}

// Otherwise it would count as complete, and serve zeros after the next failover.
func TestCopyThatHasLostFilesIsMadeAgain(t *testing.T) {
	c, v, p, ino := leadWith(t, func(c net.Conn) net.Conn { return c })
	p.recording.Lock()
	p.Record = c.record("a")
	p.recording.Unlock()
	data := bytes.Repeat([]byte("kept"), 10_000)
	if _, err := v.Write(ino, 0, data, true, store.Origin{}); err != nil || v.Sync() != nil {
		t.Fatal(err, v.Err())
	}
	c.lose("b")
	c.running.Wait()
	dir := filepath.Join(c.path("b"), "store")
	if err := errors.Join(c.copies["b"].CloseWithin(time.Minute), os.RemoveAll(dir+"/data"), os.RemoveAll(dir+"/sums")); err != nil {
		t.Fatal(err)
	}
	if _, _, err := v.Create(store.Root, "g", store.Record{Kind: proto.Reg}); err != nil || v.Sync() != nil {
		t.Fatal(err, v.Err())
	}
	c.heal("b")
	c.complete(1)
	p.Close()
	c.running.Wait()
	if !bytes.Equal(contents(t, c.copies["b"].Open(), []store.Ino{ino})[0], data) {
		t.Error("the data differs")
	}
}
