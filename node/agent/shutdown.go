package agent

import (
	"context"
	"errors"
	"sync"
	"time"

	"appliance/raft/sleep"
	"appliance/sched/runtime"
)

const (
	// ShutdownTime limits Shutdown. The service has two minutes to stop, and the node needs the rest.
	ShutdownTime = 55 * time.Second
	// maxShutdownGrace limits the time from a task's stop signal to SIGKILL during Shutdown.
	maxShutdownGrace = 45 * time.Second
)

// Shutdown stops all tasks at once because the machine shuts down, and makes their changes to volumes durable. Call it while
// Run runs, and the node still passes on their requests to volumes. No task is started afterwards.
// They are reported as not ready, but not as ended: the cluster and the next agent treat them as after any other reboot,
// and no app counts as failing.
func (a *Agent) Shutdown() {
	ctx, cancel := context.WithTimeout(context.Background(), ShutdownTime)
	defer cancel()
	a.halt()
	select {
	case <-a.idle:
	case <-ctx.Done():
		return
	}
	var all sync.WaitGroup
	for _, w := range a.workers {
		all.Go(func() { w.shutDown(ctx) })
	}
	all.Wait()
}

// shutDown removes the container, too: a job that its signal has ended with code 0 must not count as completed.
func (w *worker) shutDown(ctx context.Context) {
	w.withdraw("its machine shuts down")
	sleep.For(ctx, drainDelay)
	err := w.eng.stop(ctx, min(w.grace(), maxShutdownGrace))
	if err == nil {
		err = w.eng.remove(ctx)
	}
	if err != nil && !errors.Is(err, runtime.ErrNotFound) {
		w.log.Warn("cannot stop a task before the machine shuts down", "err", err)
	}
	_ = w.a.save(ctx, &w.task, &w.spec, func(string) {}) // it is logged
}
