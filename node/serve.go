package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"

	"appliance/node/api"
)

// Limits of the HTTP servers of all APIs. Requests have no time limit, because of
// watches and event streams.
const (
	headTimeout   = 10 * time.Second
	idleTimeout   = 2 * time.Minute
	maxHeader     = 64 << 10
	shutdownGrace = 250 * time.Millisecond // short, because an upgrade has no API meanwhile
)

func (n *Node) httpServer(h http.Handler) *http.Server {
	return &http.Server{Handler: api.Duplex(n.forUsers(h)), ReadHeaderTimeout: headTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeader,
		ErrorLog: slog.NewLogLogger(n.log.Handler(), slog.LevelDebug)}
}

// forUsers wraps every handler that users can reach: it waits until this node can answer
// from its state, and has the audit log name the user.
func (n *Node) forUsers(h http.Handler) http.Handler { return n.ready.Handler(n.access.OnBehalf(h)) }

// serve runs an HTTP server on ln until ctx ends. Then the contexts of all requests end, and their
// handlers have shutdownGrace to answer.
func serve(ctx context.Context, srv *http.Server, ln net.Listener) error {
	base, cut := context.WithCancel(context.WithoutCancel(ctx))
	defer cut()
	srv.BaseContext = func(net.Listener) context.Context { return base }
	stopped := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(stopped)
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownGrace)
		defer cancel()
		cut()
		if srv.Shutdown(grace) != nil {
			srv.Close()
		}
	})
	err := srv.Serve(ln)
	if !stop() {
		<-stopped
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}
