package lb

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/pires/go-proxyproto"
)

// handover is a connection that the engine gives to net/http's server.
type handover struct {
	fd    int
	early []byte // what was read; empty if the engine has not looked at it
	begun *begun
}

// begun is a request that the engine has sent to a backend without success.
type begun struct {
	target  *target
	failure *failure
	start   time.Time
	id      string // of the request, as the backend got it
}

type slotKey struct{}

// slotOf returns the connection below those that net/http's server sees, if it is
// one of TCP.
func slotOf(c net.Conn) *slotConn {
	if s, ok := c.(*stream); ok {
		c = s.Conn
	}
	if t, ok := c.(*tls.Conn); ok {
		c = t.NetConn()
	}
	if p, ok := c.(*proxyproto.Conn); ok {
		c = p.Raw()
	}
	s, _ := c.(*slotConn)
	return s
}

// withSlot lets requests know their connection.
func withSlot(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, slotKey{}, slotOf(c))
}

func slotIn(ctx context.Context) *slotConn {
	s, _ := ctx.Value(slotKey{}).(*slotConn)
	return s
}

// forgetRequest is called after each request.
func forgetRequest(c net.Conn, state http.ConnState) {
	s := slotOf(c)
	if s == nil || state != http.StateIdle {
		return
	}
	s.unread.Store(false)
	if s.begun != nil { // requests of HTTP/2 read it meanwhile
		s.begun = nil
	}
}

// begunIn tells the first request of a connection what was tried.
func begunIn(ctx context.Context) *begun {
	if s := slotIn(ctx); s != nil {
		return s.begun
	}
	return nil
}

// handovers is a queue of connections. Its length is limited by the engine's slots.
type handovers struct {
	mu     sync.Mutex
	queue  []handover
	more   chan struct{} // has an element if the queue may have one
	closed chan struct{}
}

func (q *handovers) pass(h handover) {
	q.mu.Lock()
	q.queue = append(q.queue, h)
	q.mu.Unlock()
	signal(q.more)
}

// next waits for a connection.
func (q *handovers) next() (handover, error) {
	for {
		q.mu.Lock()
		if len(q.queue) > 0 {
			h := q.queue[0]
			q.queue = q.queue[1:]
			q.mu.Unlock()
			return h, nil
		}
		q.mu.Unlock()
		select {
		case <-q.more:
		case <-q.closed:
			return handover{}, net.ErrClosed
		}
	}
}

// conn returns the connection as package net knows it.
func (h *handover) conn() (*net.TCPConn, error) {
	f := os.NewFile(uintptr(h.fd), "")
	defer f.Close() // FileConn has its own copy
	c, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	return c.(*net.TCPConn), nil // the listener is one for TCP
}
