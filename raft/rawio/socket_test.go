package rawio_test

import (
	"bufio"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft/rawio"

	"golang.org/x/net/nettest"
)

// adopted returns both ends of a unix socket.
func adopted(t *testing.T) (a, b *rawio.Conn) {
	c, d := connect(t, "unix", filepath.Join(t.TempDir(), "s"))
	a, b = rawio.Adopt(c), rawio.Adopt(d)
	t.Cleanup(func() { a.Close(); b.Close() })
	if a.Conn == c {
		t.Fatal("the socket is still in Go's poller")
	}
	return a, b
}

func TestAdoptedSocketIsAConnection(t *testing.T) {
	nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
		a, b := adopted(t)
		return a, b, func() { a.Close(); b.Close() }, nil
	})
}

func TestLingeringSocketIsAConnection(t *testing.T) {
	nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
		a, b := lingering(t)
		return a, b, func() { a.Close(); b.Close() }, nil
	})
}

func lingering(t *testing.T) (a, b *rawio.Conn) {
	c, d := pair(t)
	a, b = rawio.Linger(c), rawio.Linger(d)
	t.Cleanup(func() { a.Close(); b.Close() })
	if a.Conn == c.Conn {
		t.Fatal("the socket is still in Go's poller")
	}
	return a, b
}

// No message is missed, whether it comes before its reader, while that lingers, or after it has gone to Go's poller.
func TestLingeringReaderGetsEveryMessage(t *testing.T) {
	client, server := lingering(t)
	var echoing sync.WaitGroup
	defer echoing.Wait()
	defer client.Close()
	echoing.Go(func() { _, _ = io.Copy(server, server) })
	for i := range 1500 {
		for began, pause := time.Now(), rand.N(time.Microsecond<<rand.N(14)); time.Since(began) < pause; {
		}
		_ = client.SetDeadline(time.Now().Add(20 * time.Second))
		got := []byte{byte(i)}
		_, _ = client.Write(got)
		if _, err := client.Read(got); err != nil || got[0] != byte(i) {
			t.Fatalf("message %d: %v, %v", i, got, err)
		}
	}
}

// echo serves requests of one byte with that byte, after wait has returned. end waits for Serve and its goroutines.
func echo(c *rawio.Conn, wait func()) (end func() error) {
	var work sync.WaitGroup
	var err error
	r := bufio.NewReader(c)
	work.Go(func() {
		err = c.Serve(&work, func() (func(), bool, error) {
			b, err := r.ReadByte()
			return func() { wait(); _, _ = c.Write([]byte{b}) }, r.Buffered() > 0, err
		})
	})
	return func() error { work.Wait(); return err }
}

// In each round, no request is answered before all have been read, whether they come together, while the leader lingers, or
// after it has ended.
func TestNoRequestWaitsForAnother(t *testing.T) {
	for name, ends := range map[string]func(*testing.T) (a, b *rawio.Conn){"unix": adopted, "tcp": pair} {
		t.Run(name, func(t *testing.T) {
			client, server := ends(t)
			var round atomic.Pointer[sync.WaitGroup]
			end := echo(server, func() { all := round.Load(); all.Done(); all.Wait() })
			for i := range 1500 {
				n, all := 1+rand.N(3), new(sync.WaitGroup)
				all.Add(n)
				round.Store(all)
				_ = client.SetDeadline(time.Now().Add(20 * time.Second))
				for range n {
					for began, pause := time.Now(), rand.N(time.Microsecond<<rand.N(13)); time.Since(began) < pause; {
					}
					_, _ = client.Write([]byte{byte(i)})
				}
				if _, err := io.ReadFull(client, make([]byte, n)); err != nil {
					t.Fatalf("round %d with %d requests: %v", i, n, err)
				}
			}
			client.Close()
			if err := end(); err != io.EOF {
				t.Errorf("after the client has left: %v", err)
			}
		})
	}
}

// Either end may be closed at any time, and no file descriptor stays open.
func TestServeEndsWithItsConnection(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // it would close them
	open := func() int { fds, _ := os.ReadDir("/proc/self/fd"); return len(fds) }
	before := open()
	for i := range 200 {
		client, server := adopted(t)
		end := echo(server, func() { time.Sleep(rand.N(time.Millisecond)) })
		_, _ = client.Write(make([]byte, rand.N(3)))
		time.Sleep(rand.N(4 * time.Millisecond))
		[]net.Conn{client, server}[i%2].Close()
		if err := end(); err == nil || i%2 == 1 && !errors.Is(err, net.ErrClosed) {
			t.Fatalf("connection %d ends with %v", i, err)
		}
		client.Close()
		server.Close()
	}
	if after := open(); after > before+2 { // Go's poller may have begun
		t.Errorf("%d open files, before %d", after, before)
	}
}
