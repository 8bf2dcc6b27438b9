// Package tunnel is the agent's side of volume traffic: local listeners whose connections are
// forwarded to the node that serves the volume, or given to its server if that is in this process.
package tunnel

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"appliance/nfs/rpc"
	"appliance/raft/rawio"
	"appliance/raft/shortage"
	"appliance/raft/sleep"
)

const (
	helloTimeout = 10 * time.Second
	dialTimeout  = 10 * time.Second
	acceptPause  = 100 * time.Millisecond // after an error
	// maxConns limits the connections of one listener: one per mount, and reserve for reconnects.
	maxConns = 1024
	// spliceSize is how many bytes are forwarded at a time, at most.
	spliceSize = 256 << 10
)

// ErrLocal is returned by Dial for a volume that this process serves.
var ErrLocal = errors.New("the volume is served by this process")

// Tunnel forwards connections. Dial connects to the node that currently serves a volume, over the
// cluster's mTLS (ALPN appliance/nfs). It returns a connection without any data sent. An error that
// wraps rpc.ErrFenced ends the mount.
type Tunnel struct {
	Dial func(ctx context.Context, volume string) (net.Conn, error)
	// Local serves a connection after Dial has returned ErrLocal, from the reply to its hello line on, until it ends or
	// ctx is done.
	Local func(ctx context.Context, c net.Conn, volume string)
	Log   *slog.Logger

	conns sync.Map // net.Conn -> its volume
}

// Disconnect closes the connections of a volume, so that their clients connect again. Requests that these send after the
// call go through a connection that the server admits after it. It may be called at any time.
func (t *Tunnel) Disconnect(volume string) {
	for c, of := range t.conns.Range {
		if of == volume {
			c.(net.Conn).Close()
		}
	}
}

// Serve forwards connections that start with a hello line, such as those of FUSE clients, until ctx
// is done. It closes l.
func (t *Tunnel) Serve(ctx context.Context, l net.Listener) error {
	return t.accept(ctx, l, func(ctx context.Context, c net.Conn) {
		c.SetDeadline(time.Now().Add(helloTimeout))
		volume, err := rpc.ReadHello(c)
		if err != nil {
			return
		}
		c = rpc.Adopt(c)
		defer c.Close()
		c.SetDeadline(time.Time{})
		t.conns.Store(c, volume)
		defer t.conns.Delete(c)
		switch up, err := t.dial(ctx, volume); { // other errors get no refusal: the client retries
		case errors.Is(err, ErrLocal):
			t.Local(ctx, c, volume)
		case errors.Is(err, rpc.ErrFenced):
			_ = rpc.WriteHelloReply(c, err) // else the client asks again
		case err == nil:
			splice(ctx, c, up) // includes the server's reply to the hello line
		}
	})
}

func (t *Tunnel) dial(ctx context.Context, volume string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	up, err := t.Dial(ctx, volume)
	if err != nil {
		return nil, err
	}
	if err := rpc.WriteHello(up, volume); err != nil {
		up.Close()
		return nil, err
	}
	return up, nil
}

func (t *Tunnel) accept(ctx context.Context, l net.Listener, handle func(context.Context, net.Conn)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	sem := make(chan struct{}, maxConns)
	for {
		c, err := l.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			if !shortage.Is(err) {
				return err
			}
			t.Log.Warn("cannot accept connections of mounts for a moment", "err", err)
			_ = sleep.For(ctx, acceptPause) // the next attempt notices its end
			continue
		}
		sem <- struct{}{}
		wg.Go(func() {
			defer c.Close()
			handle(ctx, c)
			<-sem
		})
	}
}

// splice copies both ways until one side closes or ctx is done; NFS has no half-closed connections.
func splice(ctx context.Context, a, b net.Conn) {
	end := sync.OnceFunc(func() {
		a.Close()
		b.Close()
	})
	stop := context.AfterFunc(ctx, end)
	defer stop()
	done := make(chan struct{})
	go func() {
		forward(a, b)
		end()
		close(done)
	}()
	forward(b, a)
	end()
	<-done
}

// forward copies until either connection ends.
func forward(to, from net.Conn) {
	_, _ = io.CopyBuffer(rawio.NewConn(to), rawio.NewConn(from), make([]byte, spliceSize))
}
