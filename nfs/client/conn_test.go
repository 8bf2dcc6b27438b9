package client

import (
	"context"
	"io"
	"net"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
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

// Work in the background starts more of it, also while Close waits.
func TestNothingRunsAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(Config{Owner: "a"})
		left := 3
		var work func()
		work = func() {
			time.Sleep(time.Second)
			if left--; left > 0 {
				c.wg.Go(work)
			}
		}
		c.wg.Go(work)
		if c.Close(); left != 0 {
			t.Errorf("%d pieces of work are left after Close", left)
		}
		time.Sleep(time.Minute)
	})
}

// The owner of a client may take away what Dial needs when Close has returned.
func TestClosedClientDoesNotDial(t *testing.T) {
	c := New(Config{Owner: "a", Dial: func(context.Context) (net.Conn, error) {
		t.Error("Dial is called after Close")
		return nil, net.ErrClosed
	}})
	c.Close()
	if _, err := c.connection(Caller{}); err != ErrClosed {
		t.Errorf("a request got %v, not ErrClosed", err)
	}
}
