package tunnel

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
)

// scripted is a listener whose calls of Accept fail with these errors, and then return one connection.
type scripted struct {
	net.Listener
	errs []error
	conn net.Conn
}

func (l *scripted) Accept() (c net.Conn, err error) {
	switch {
	case len(l.errs) > 0:
		err, l.errs = &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", l.errs[0])}, l.errs[1:]
	case l.conn != nil:
		c, l.conn = l.conn, nil
	default:
		err = net.ErrClosed
	}
	return c, err
}

func (*scripted) Close() error { return nil }

// The end of the tunnel would cut off all mounts of the node.
func TestShortageOfDescriptorsEndsNoTunnel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, _ := net.Pipe()
		l, served := &scripted{errs: []error{syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS}, conn: conn}, false
		tunnel := &Tunnel{Log: slog.New(slog.DiscardHandler)}
		if err := tunnel.accept(t.Context(), l, func(context.Context, net.Conn) { served = true }); !served || !errors.Is(err, net.ErrClosed) {
			t.Errorf("served: %v, then %v", served, err)
		}
	})
}
