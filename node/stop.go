package node

import (
	"context"
	"errors"
	"time"

	"appliance/node/agent"
	"appliance/node/config"
	"appliance/node/handover"
	"appliance/node/levels"
	"appliance/raft"
)

const (
	// stopGrace limits an orderly stop: a part that waits for a disk or a peer must not
	// delay systemd. Visitors have 15 s, after volumes and the VIP were handed over.
	stopGrace = 25 * time.Second
	// rebootGrace limits a stop with all that goodbye may do before it, if the machine shuts down: beside the tasks,
	// it waits for backups, systemctl, the report, the mounts and the handover. systemd waits 120 s.
	rebootGrace = agent.ShutdownTime + 20*time.Second + stopGrace
	// hungGrace limits the stop because of a disk that hangs. Until the process has ended,
	// the others see open connections.
	hungGrace = 500 * time.Millisecond
)

// Start loads the configuration below data and runs the node until ctx ends, or until
// another process has taken over.
// If a disk hangs it returns an error although parts of the node may still run; the
// process must end then.
func Start(ctx context.Context, data, run, version, level string) error {
	before, err := handover.Inherited()
	if err != nil {
		return err
	}
	err = bounded(ctx, rebootGrace, func() error {
		c, err := config.Load(data, run)
		if err != nil {
			return err
		}
		if err := c.Follow(); err != nil {
			return err
		}
		if before != nil {
			if err := levels.Check(c); err != nil {
				return err
			}
			if err := before.Prepared(ctx, version); err != nil {
				return err
			}
		}
		return Run(ctx, c, version, level, before)
	})
	switch {
	case errors.Is(err, errReplaced):
		return nil
	case before != nil && before.Fail(err):
		return err // the other process continues
	}
	recordStop(run, err)
	return err
}

// recordTimeout limits the writing of the file: the node may have ended because of a disk that hangs.
const recordTimeout = time.Second

func recordStop(run string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), recordTimeout)
	defer cancel()
	_ = bounded(ctx, 0, func() error { return config.RecordStop(run, err, time.Now()) })
}

// bounded runs fn and returns its error. If fn still runs when grace has passed since the
// end of ctx, it returns an error at once, and fn ends with the process.
func bounded(ctx context.Context, grace time.Duration, fn func() error) error {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	if errors.Is(context.Cause(ctx), raft.ErrDisk) {
		grace = hungGrace
	}
	select {
	case err := <-done:
		return err
	case <-time.After(grace):
	}
	if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
		return cause
	}
	return errors.New("the node did not stop in time: something in it waits for a disk or a peer")
}
