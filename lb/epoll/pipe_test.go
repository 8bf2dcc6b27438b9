package epoll

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"appliance/raft/needs"
)

// What is in a pipe is memory for which no limit of TCP holds, so only a receiver that keeps up gets large pieces.
func TestPipesHoldLittleForSlowReceivers(t *testing.T) {
	needs.Root(t) // for buffers above the limit of the machine
	l, err := New()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { l.Stop(); l.Run() }()
	p, err := NewPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	var from, to Socket
	sender, receiver := ends(t, l, &from), ends(t, l, &to)
	for fd, size := range map[int]int{sender: 8 * pipeSize, to.fd: pipeSize} { // the kernel doubles them
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, size); err != nil {
			t.Fatal(err)
		}
	}
	sent := make([]byte, 6*pipeSize)
	rand.NewChaCha8([32]byte{}).Read(sent)
	if n, err := unix.Write(sender, sent); n != len(sent) {
		t.Fatal(n, err)
	}
	var got []byte
	receive := func() {
		for buf := make([]byte, pipeSize); ; {
			n, err := unix.Read(receiver, buf)
			if err != nil {
				return
			}
			got = append(got, buf[:n]...)
		}
	}
	read := func(when string, least, most int64) {
		t.Helper()
		if n, err := p.Read(&from, &to, math.MaxInt64); err != nil || n < least || n > most {
			t.Fatalf("%s: read %d bytes, want %d to %d: %v", when, n, least, most, err)
		}
	}

	read("at first", slowSize, slowSize)
	for p.Write(&to) == nil {
		read("while the receiver takes all", slowSize+1, pipeSize)
	}
	for p.Write(&to) != nil { // as a slow receiver makes room
		buf := make([]byte, slowSize/4)
		n, err := unix.Read(receiver, buf)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, buf[:n]...)
	}
	read("after the receiver has made it wait", 1, slowSize)

	for err = nil; err == nil; _, err = p.Read(&from, &to, math.MaxInt64) {
		for receive(); p.Write(&to) != nil; {
			receive()
		}
	}
	if receive(); err != ErrWait || !bytes.Equal(got, sent) {
		t.Errorf("got %d of %d bytes, or others: %v", len(got), len(sent), err)
	}
}

// relay moves all from one socket to another, and notes how much it wrote in each round of the loop.
type relay struct {
	from, to Socket
	pipe     *Pipe
	written  map[uint64]int
}

func (r *relay) Expired() {}
func (r *relay) Ready() {
	for r.to.Open() {
		if r.pipe.Empty() {
			if _, err := r.pipe.Read(&r.from, &r.to, math.MaxInt64); err == ErrWait {
				return
			} else if err != nil {
				r.to.Close()
				return
			}
		}
		before := r.pipe.in
		err := r.pipe.Write(&r.to)
		if r.written[r.to.loop.round] += before - r.pipe.in; err != nil {
			return
		}
	}
}

// The loop comes back to a socket with BBR without an event of the kernel, until it has written all.
func TestSocketsWithBBRGetTwoPacketsInARound(t *testing.T) {
	for congestion, spaced := range map[string]bool{"bbr": true, "cubic": false} {
		t.Run(congestion, func(t *testing.T) {
			p, err := NewPipe()
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(p.Close)
			l, r := start(t), &relay{pipe: p, written: map[uint64]int{}}
			sent := make([]byte, 5*packetSize/2)
			rand.NewChaCha8([32]byte{}).Read(sent)
			source, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				t.Fatal(err)
			}
			if n, err := unix.Write(source[0], sent); n != len(sent) {
				t.Fatal(n, err)
			}
			unix.Close(source[0])
			receiver, to := connection(t)
			l.Do(func() {
				if err := errors.Join(l.Add(&r.from, source[1], r), l.Add(&r.to, to, r)); err != nil {
					t.Error(err)
				}
				r.to.congestion = congestion // not every kernel has both
			})
			if got, err := io.ReadAll(receiver); err != nil || !bytes.Equal(got, sent) {
				t.Fatalf("got %d of %d bytes, or others: %v", len(got), len(sent), err)
			}
			most := make(chan int)
			l.Do(func() { most <- slices.Max(slices.Collect(maps.Values(r.written))) })
			if n := <-most; spaced != (n <= 2*packetSize) {
				t.Errorf("up to %d bytes in a round", n)
			}
		})
	}
}

// connection returns both ends of a TCP connection with room for a few packets, one as a descriptor for a loop.
func connection(t *testing.T) (net.Conn, int) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	raw, err := accepted.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var own int
	if cerr := raw.Control(func(fd uintptr) { own, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) }); cerr != nil || err != nil {
		t.Fatal(cerr, err)
	}
	if err := unix.SetsockoptInt(own, unix.SOL_SOCKET, unix.SO_SNDBUF, slowSize); err != nil {
		t.Fatal(err)
	}
	return c, own
}
