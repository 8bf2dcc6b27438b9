package restic

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"appliance/raft/sleep"
)

// remote is a Storage on another machine: each call has a timeout, and is repeated if the reason may pass.
type remote struct {
	Storage
	// answered: an address that has never answered is probably wrong, and the user should hear that at once.
	answered atomic.Bool
}

const (
	// callTimeout is enough for a full pack at 500 kbit/s.
	callTimeout = 5 * time.Minute
	// retryTime is for how long a call is repeated. Apps may be frozen meanwhile, and the lock does not limit that: a network
	// that loses only large packets lets it be renewed.
	retryTime = 2 * callTimeout
	// The pauses between attempts double from firstPause on. With the last one, a call lasts a minute.
	firstPause = 250 * time.Millisecond
	lastPause  = 32 * time.Second
)

// ErrStalled is for a call to a server that has reached its timeout.
var ErrStalled = errors.New("a transfer has not ended within " + callTimeout.String())

// temporary wraps an error whose reason may pass: no connection, or an overloaded server.
type temporary struct{ error }

func (t temporary) Unwrap() error { return t.error }

// Unreachable reports whether a server has failed to answer or was overloaded, and has not refused a call.
func Unreachable(err error) bool { return errors.As(err, new(temporary)) }

// Proven says that the address of a Storage has worked before. Then its first call is repeated after a fault, too.
func Proven(s Storage) {
	if r, ok := s.(*remote); ok {
		r.answered.Store(true)
	}
}

func (r *remote) try(ctx context.Context, call func(context.Context) error) error {
	for pause, began := firstPause, time.Now(); ; pause *= 2 {
		once, cancel := context.WithTimeoutCause(ctx, callTimeout, ErrStalled)
		err := call(once)
		cancel()
		if !errors.As(err, new(temporary)) {
			r.answered.Store(true)
			return err
		}
		if errors.Is(context.Cause(once), ErrStalled) { // err only says how the call was cut
			err = temporary{ErrStalled}
		}
		if !r.answered.Load() && !fromS3(err) || pause > lastPause || time.Since(began) >= retryTime || sleep.For(ctx, pause) != nil {
			return err
		}
	}
}

// Save implements Storage.
func (r *remote) Save(ctx context.Context, name string, data []byte) error {
	return r.try(ctx, func(ctx context.Context) error { return r.Storage.Save(ctx, name, data) })
}

// Load implements Storage.
func (r *remote) Load(ctx context.Context, name string, offset, length int64) (out []byte, err error) {
	err = r.try(ctx, func(ctx context.Context) (err error) {
		out, err = r.Storage.Load(ctx, name, offset, length)
		return err
	})
	return out, err
}

// List implements Storage.
func (r *remote) List(ctx context.Context, dir string) (out []Entry, err error) {
	err = r.try(ctx, func(ctx context.Context) (err error) {
		out, err = r.Storage.List(ctx, dir)
		return err
	})
	return out, err
}

// Remove implements Storage.
func (r *remote) Remove(ctx context.Context, name string) error {
	return r.try(ctx, func(ctx context.Context) error { return r.Storage.Remove(ctx, name) })
}
