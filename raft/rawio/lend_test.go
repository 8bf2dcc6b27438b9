package rawio_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"appliance/raft/rawio"

	"golang.org/x/sys/unix"
)

// mapped returns n random bytes outside of the heap.
func mapped(t *testing.T, n int) []byte {
	b, err := unix.Mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Munmap(b) })
	rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

func every(int) bool { return true }

func TestLentBuffersArriveInOrder(t *testing.T) {
	for name, open := range map[string]func(*testing.T) (a, b *rawio.Conn){
		"adopted": adopted,
		"tcp":     pair,
		"unix": func(t *testing.T) (a, b *rawio.Conn) {
			c, d := connect(t, "unix", filepath.Join(t.TempDir(), "s"))
			return rawio.NewConn(c), rawio.NewConn(d)
		},
		"no socket": func(*testing.T) (a, b *rawio.Conn) {
			c, d := net.Pipe()
			return rawio.NewConn(c), rawio.NewConn(d)
		},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := open(t)
			data := mapped(t, 32<<20)
			var pieces net.Buffers
			for rest := data; len(rest) > 0; { // from none to more than a pipe takes, at any address
				n := min(len(rest), rand.IntN(1<<rand.IntN(23)))
				pieces, rest = append(pieces, rest[:n]), rest[n:]
			}
			written := make(chan error, 1)
			go func() { written <- errors.Join(a.WriteLending(pieces, func(i int) bool { return i%3 > 0 }), a.Close()) }()
			got, err := io.ReadAll(b)
			if err = errors.Join(err, <-written); err != nil || !bytes.Equal(got, data) {
				t.Errorf("%d bytes arrived, of %d: %v", len(got), len(data), err)
			}
		})
	}
}

func TestBuffersThatAreNotLentMayChange(t *testing.T) {
	a, b := adopted(t)
	data := mapped(t, 100<<10)
	want := bytes.Clone(data)
	if err := errors.Join(a.WriteLending(net.Buffers{data}, func(int) bool { return false }), a.Close()); err != nil {
		t.Fatal(err)
	}
	clear(data)
	if got, err := io.ReadAll(b); err != nil || !bytes.Equal(got, want) {
		t.Error("other data has arrived", err)
	}
}

func TestLendingFailsLikeAWriteAndLeavesNoPipe(t *testing.T) {
	a, b := adopted(t)
	data := mapped(t, 16<<20)
	before, _ := os.ReadDir("/proc/self/fd")
	a.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
	if err := a.WriteLending(net.Buffers{data}, every); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a peer that does not read: %v", err)
	}
	if after, _ := os.ReadDir("/proc/self/fd"); len(after) > len(before) {
		t.Errorf("%d files are open, %d were before", len(after), len(before))
	}
	a.SetWriteDeadline(time.Time{})
	b.Close()
	if err := a.WriteLending(net.Buffers{data}, every); !errors.Is(err, syscall.EPIPE) && !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("a peer that has closed: %v", err)
	}
	a.Close()
	if err := a.WriteLending(net.Buffers{data}, every); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}
