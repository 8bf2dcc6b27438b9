package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/sched/runtime"
)

// mountCheck is the time between two looks at the volumes of a task.
const mountCheck = 5 * time.Second

// watchMounts ends the task if it has lost a volume, or a mount inside one: only a new container can get it again, and the app
// may have no check that notices. It returns at once if there is nothing to lose.
func (w *worker) watchMounts(ctx context.Context) {
	inner := newInnerMounts(&w.spec)
	claims := slices.DeleteFunc(w.a.claims(&w.task, &w.spec), func(c model.Claim) bool { return c.Local || w.a.cfg.Volumes == nil })
	if len(claims)+len(inner.paths) == 0 {
		return
	}
	for pid := 0; ctx.Err() == nil; sleep.For(ctx, sleep.Next(mountCheck)) { // at once, too: it may have ended before the start
		if pid == 0 {
			st, _ := w.a.cfg.Runtime.Inspect(ctx, containerID(w.task.ID)) // or the next time
			pid = st.Pid
		}
		for _, c := range claims {
			if w.a.cfg.Volumes.MountLost(c.Volume, pid) {
				w.fail("it has lost volume " + c.Volume + ": the process that mounts it on this node has ended")
				return
			}
		}
		if at := inner.lost(pid); at != "" {
			w.fail("it has lost the mount at " + at + ": that path of its volume was replaced, removed or renamed from outside")
			return
		}
	}
}

const (
	// saveTimeout limits how long the end of a task waits for the servers of its volumes. A failover takes less.
	saveTimeout = 30 * time.Second
	slowSave    = 100 * time.Millisecond // then the task is reported as not ready
)

// saveVolumes makes the last changes of a task durable. Once it has ended, the node may be fenced before it has sent them.
func (w *worker) saveVolumes(ctx context.Context) {
	_ = w.a.save(ctx, &w.task, &w.spec, func(volume string) { // it is logged
		w.withdraw("it has ended, and its last changes to volume " + volume + " are being saved")
	})
}

// Save makes the changes durable that only this node has of the volumes of a task. spec is that of its release. It waits for
// their servers as long as the end of a task does. It fails if the task has lost a mount, and so the changes that only this had,
// or if the engine cannot tell.
func (a *Agent) Save(ctx context.Context, t *model.Task, spec *model.AppSpec) error {
	if err := a.save(ctx, t, spec, func(string) {}); err != nil {
		return err
	}
	claims := a.written(t, spec)
	if len(claims) == 0 {
		return nil
	}
	st, err := a.cfg.Runtime.Inspect(ctx, containerID(t.ID))
	if err != nil && !errors.Is(err, runtime.ErrNotFound) { // a container that has ended has no mounts to compare
		return fmt.Errorf("the container engine does not say whether the instance still has its volumes: %w", err)
	}
	for _, c := range claims {
		if a.cfg.Volumes.MountLost(c.Volume, st.Pid) {
			return fmt.Errorf("volume %s: the process that mounts it on this node has ended", c.Volume)
		}
	}
	return nil
}

// written returns the claims of the volumes that a task may change.
func (a *Agent) written(t *model.Task, spec *model.AppSpec) []model.Claim {
	return slices.DeleteFunc(a.claims(t, spec), func(c model.Claim) bool { return a.cfg.Volumes == nil || c.ReadOnly })
}

// save calls slow for each volume that takes longer than slowSave.
func (a *Agent) save(ctx context.Context, t *model.Task, spec *model.AppSpec, slow func(volume string)) (failed error) {
	limited, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	for _, c := range a.written(t, spec) {
		saved := make(chan error, 1)
		go func() { saved <- a.cfg.Volumes.Save(limited, c.Volume) }()
		var err error
		select {
		case err = <-saved:
		case <-time.After(slowSave):
			slow(c.Volume)
			err = <-saved
		}
		if err != nil && ctx.Err() == nil {
			a.cfg.Log.Warn("the last changes of a task that were not synced may be lost", "task", t.ID, "volume", c.Volume, "err", err)
		}
		if err != nil && failed == nil {
			failed = fmt.Errorf("volume %s: %w", c.Volume, err)
		}
	}
	return failed
}

// withdraw keeps requests away from a task that is ready.
func (w *worker) withdraw(why string) {
	w.setIf(func(st *model.TaskStatus) bool {
		if t := (model.Task{Status: *st}); !t.Ready(len(w.spec.Checks) > 0) {
			return false
		}
		st.Healthy, st.Message, st.Reason = new(false), why, ""
		if st.ReadyAt.IsZero() { // it has no checks; a deployment would fail as if they had never passed
			st.ReadyAt = st.StartedAt
		}
		return true
	})
}

// nfsCheck is the time between two connections to the NFS servers of a task.
const nfsCheck = 30 * time.Second

// watchNFS reports an NFS server outside of the cluster while it is away, since the app may have no check that notices.
// That changes neither the task's health nor the message of a check.
func (w *worker) watchNFS(ctx context.Context) {
	for sleep.For(ctx, sleep.Next(nfsCheck)) == nil {
		why := w.waits(ctx)
		w.setIf(func(st *model.TaskStatus) bool {
			return ctx.Err() == nil && st.State == model.TaskRunning && noteNFS(st, why, len(w.spec.Checks) > 0)
		})
	}
}

// noteNFS records a result of waits, and reports whether that has changed the status. The message of a check stays.
func noteNFS(st *model.TaskStatus, why string, hasChecks bool) bool {
	noted := st.Reason == model.ReasonNFSAway
	was, _, _ := strings.Cut(st.Message, ": ") // names the server; the rest may differ with each attempt
	is, _, _ := strings.Cut(why, ": ")
	switch {
	case noted && was == is, !noted && why == "", !noted && hasChecks && st.Message != "":
		return false
	case why == "":
		st.Message, st.Reason = "", ""
	default:
		st.Message, st.Reason = why, model.ReasonNFSAway
	}
	return true
}

// waits names an NFS server outside of the cluster that does not answer, so that the task waits for it; "" if there is
// none.
func (w *worker) waits(ctx context.Context) string {
	for _, m := range w.spec.Volumes {
		if m.NFS != "" && w.a.cfg.Volumes != nil {
			if err := w.a.cfg.Volumes.Ping(ctx, m.NFS); err != nil {
				return message(err)
			}
		}
	}
	return ""
}
