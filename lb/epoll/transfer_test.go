package epoll

import (
	"bytes"
	"fmt"
	"io"
	"testing"

	"golang.org/x/sys/unix"

	"appliance/raft/needs"
)

// plain is a handler that does nothing.
type plain struct{}

func (plain) Ready()   {}
func (plain) Expired() {}

// ends returns the descriptors of a connection, one of them on the loop.
func ends(t *testing.T, l *Loop, s *Socket) (peer int) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Add(s, fds[0], plain{}); err != nil {
		t.Fatal(err)
	}
	s.readable = true
	t.Cleanup(func() { unix.Close(fds[1]) })
	return fds[1]
}

// A transfer has the same result with io_uring as without, whatever the state of its sockets
// and of the others in the list.
func TestTransfersHaveTheSameResultTogether(t *testing.T) {
	for _, together := range []bool{true, false} {
		t.Run(fmt.Sprintf("together=%v", together), func(t *testing.T) {
			l, err := New()
			if err != nil {
				t.Fatal(err)
			}
			defer func() { l.Stop(); l.Run() }()
			l.asked = !together
			const each = ringSize / 2 // more in all than a ring takes at once
			kinds := []struct {
				name string
				set  func(from, to int)
				n    int
				err  error
			}{
				{"some bytes", func(from, _ int) { unix.Write(from, []byte("hello")) }, 5, nil},
				{"nothing", func(int, int) {}, 0, ErrWait},
				{"more than fits", func(from, _ int) { unix.Write(from, make([]byte, TransferSize+1)) }, TransferSize, nil},
				{"the end", func(from, _ int) { unix.Shutdown(from, unix.SHUT_WR) }, 0, io.EOF},
				{"nobody reads", func(from, to int) { unix.Write(from, []byte("hello")); unix.Shutdown(to, unix.SHUT_RDWR) }, 5, unix.EPIPE},
			}
			list := make([]Transfer, each*len(kinds))
			sockets := make([]Socket, 2*len(list))
			to := make([]int, len(list))
			for i := range list {
				list[i] = Transfer{From: &sockets[2*i], To: &sockets[2*i+1]}
				from := ends(t, l, list[i].From)
				to[i] = ends(t, l, list[i].To)
				kinds[i%len(kinds)].set(from, to[i])
			}
			l.Transfer(list)
			if together && l.ring == nil {
				needs.Missing(t, "io_uring is not permitted here")
			}
			for i, got := range list {
				want := kinds[i%len(kinds)]
				if got.N != want.n || got.Err != want.err {
					t.Errorf("%s: %d bytes, %v", want.name, got.N, got.Err)
				}
				if more := want.n == TransferSize || want.err == io.EOF; want.err != unix.EPIPE && got.From.Readable() != more {
					t.Errorf("%s: worth another read: %v", want.name, !more)
				}
				if b := make([]byte, 10); want.n == 5 && want.err == nil {
					if n, _ := unix.Read(to[i], b); !bytes.Equal(b[:max(0, n)], []byte("hello")) {
						t.Errorf("%q arrived", b[:max(0, n)])
					}
				}
			}
		})
	}
}

// What the receiver has no room for stays in order, and is written later.
func TestTransferToASlowReader(t *testing.T) {
	l, err := New()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { l.Stop(); l.Run() }()
	const pairs = 3
	var list [pairs]Transfer
	var sockets [2 * pairs]Socket
	var from, to [pairs]int
	for i := range list {
		list[i] = Transfer{From: &sockets[2*i], To: &sockets[2*i+1]}
		from[i], to[i] = ends(t, l, list[i].From), ends(t, l, list[i].To)
	}
	var sent []byte
	for n := byte(0); !list[0].To.Pending(); n++ {
		piece := bytes.Repeat([]byte{n}, TransferSize)
		sent = append(sent, piece...)
		for i := range from {
			if _, err := unix.Write(from[i], piece); err != nil {
				t.Fatal(err)
			}
		}
		l.Transfer(list[:])
	}
	for i := range to {
		var got []byte
		for b := make([]byte, 1<<20); len(got) < len(sent); {
			n, err := unix.Read(to[i], b)
			if n <= 0 {
				t.Fatalf("%d of %d bytes, %v", len(got), len(sent), err)
			}
			got = append(got, b[:n]...)
			list[i].To.flush()
		}
		if !bytes.Equal(got, sent) {
			t.Error("other bytes arrived")
		}
	}
}
