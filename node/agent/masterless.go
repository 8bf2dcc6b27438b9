package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/sched/runtime"
)

// Without masters nothing replaces a task that ends. The node then restarts it
// itself: the same task in the same place, still reported as running. When a
// master answers again, ended tasks are reported and replaced as usual. A task
// that only fails its checks is not restarted, since the cause may be what is
// away with the masters, such as a volume.

const (
	// mastersLostAfter is longer than any change of leader, after which a
	// master replaces the task.
	mastersLostAfter = 10 * time.Second
	// Pauses between restarts of one task, like those that a master would make.
	restartPause    = time.Second
	restartPauseMax = 30 * time.Second
	// restartCalm is how long a task must have run before the pauses are short
	// again.
	restartCalm = time.Minute
	// contactPoll is how often a worker checks whether masters are back.
	contactPoll = 250 * time.Millisecond
)

// contact records when a master last answered. Safe for concurrent use.
type contact struct {
	fresh func() bool
	now   func() time.Time
	after time.Duration

	mu   sync.Mutex
	last time.Time
}

// lost reports whether no master has answered for the configured time, and
// whether the state follows one now.
func (c *contact) lost() (lost, fresh bool) {
	fresh = c.fresh()
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := c.now(); fresh || c.last.IsZero() {
		c.last = now
	}
	return c.now().Sub(c.last) >= c.after, fresh
}

// restarter is an engine that can start an ended task again from what is on
// this node.
type restarter interface {
	restart(ctx context.Context) error
}

// restarts counts the local restarts of one task.
type restarts struct {
	count int
	pause time.Duration
	last  time.Time
}

// restartLocally restarts a task that has ended by itself, once no master could
// be told of it for a while. It returns false if the end is to be reported.
func (w *worker) restartLocally(ctx context.Context, r *restarts) bool {
	eng, can := w.eng.(restarter)
	if !can || w.task.Foreign != nil || w.spec.Once {
		return false // external frameworks decide on restarts
	}
	for {
		lost, fresh := w.a.contact.lost()
		switch {
		case w.stopRequested(), ctx.Err() != nil:
			return false
		case fresh && w.a.sync(ctx): // fresh may be some seconds old, and the masters gone since
			return false
		case w.status.State == model.TaskKilling: // by the previous agent; the state may not show that yet
		case lost && w.a.cfg.Now().Sub(r.last) >= r.pause:
			if w.startAgain(ctx, eng, r) {
				return true
			}
		}
		sleep.For(ctx, contactPoll)
	}
}

func (w *worker) stopRequested() bool {
	select {
	case <-w.stopped:
		return true
	default:
		return false
	}
}

func (w *worker) startAgain(ctx context.Context, eng restarter, r *restarts) bool {
	now := w.a.cfg.Now()
	if r.count == 0 || now.Sub(r.last) >= restartCalm {
		r.pause = restartPause
	} else {
		r.pause = min(2*r.pause, restartPauseMax)
	}
	r.last, r.count = now, r.count+1
	if err := eng.restart(ctx); err != nil {
		w.log.Warn("cannot restart the task without a master", "tries", r.count, "err", err)
		return false
	}
	why := fmt.Sprintf("restarted by its node, for the %s time, while no master answered", ordinal(r.count))
	w.log.Info("task", "state", model.TaskRunning, "why", why)
	w.set(func(st *model.TaskStatus) {
		st.StartedAt, st.Message, st.Reason, st.Healthy, st.IP = now, why, "", nil, w.eng.ip(ctx)
	})
	return true
}

func ordinal(n int) string {
	switch {
	case n%10 == 1 && n%100 != 11:
		return fmt.Sprintf("%dst", n)
	case n%10 == 2 && n%100 != 12:
		return fmt.Sprintf("%dnd", n)
	case n%10 == 3 && n%100 != 13:
		return fmt.Sprintf("%drd", n)
	}
	return fmt.Sprintf("%dth", n)
}

// restart creates the container again from the image on this node.
func (c *container) restart(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	// Not remove: that would delete the secrets, which only a master could send
	// again.
	if err := c.cfg.Runtime.Remove(ctx, c.id()); err != nil && !errors.Is(err, runtime.ErrNotFound) {
		return err
	}
	mounts, err := c.mounts(ctx)
	if err != nil {
		return err
	}
	secret, err := c.savedSecretMounts()
	if err != nil {
		return err
	}
	spec, err := c.complete(append(mounts, secret...))
	if err != nil {
		return err
	}
	if err := c.cfg.Runtime.Create(ctx, spec); err != nil {
		return err
	}
	return c.cfg.Runtime.Start(ctx, spec.ID)
}
