package client

import (
	"context"
	"io"
	"net"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Close is called while a connection is being established.
func TestCloseWhileDialling(t *testing.T) {
	ours, theirs := net.Pipe()
	defer theirs.Close()
	begun, over := make(chan struct{}), make(chan struct{})
	c := New(Config{Owner: "a", Dial: func(ctx context.Context) (net.Conn, error) {
		close(begun)
		<-over // the last reply of the handshake is sent
		return ours, nil
	}})
	asked := make(chan error, 1)
	go func() { _, err := c.connection(Caller{}); asked <- err }()
	<-begun
	c.Close()
	close(over)
	if err := <-asked; err != ErrClosed {
		t.Errorf("a request got %v, not ErrClosed", err)
	}
	theirs.SetReadDeadline(time.Now().Add(10 * time.Second))
	if _, err := theirs.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the connection is open: %v", err)
	}
}

// Callers start work in the background at any time. The race detector finds it if that is not ordered with the wait of Close.
func TestCloseWhileCallersStartWork(t *testing.T) {
	for range 200 {
		c := New(Config{Owner: "a"})
		var callers sync.WaitGroup
		callers.Go(func() {
			for range 20 {
				_ = c.abandon(&openState{}, syscall.EINTR)
				runtime.Gosched()
			}
		})
		c.Close()
		callers.Wait()
	}
}
