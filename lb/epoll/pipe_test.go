package epoll

import (
	"bytes"
	"math"
	"math/rand/v2"
	"testing"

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
