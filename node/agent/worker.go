package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"
	"uuid"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/sched/runtime"
	"appliance/sched/runtime/logs"
)

// worker is responsible for one task on this node. No one else creates, watches
// or removes the task's container or writes its status.
type worker struct {
	a     *Agent
	task  model.Task
	spec  model.AppSpec
	local map[string]string // see checkpoint
	eng   engine
	log   *slog.Logger

	saving chan struct{} // a semaphore, held while the status changes and is written to disk
	status model.TaskStatus
	exit   *runtime.Exit // see checkpoint

	resumed bool // from a checkpoint

	stopOnce sync.Once
	stopped  chan struct{}
	stopWhy  string
	failWhy  string // why the agent ended the task, see fail
	started  func() // frees the task's slot in Agent.starts; nil if it was not started by this worker
}

// engine runs a task: as a container, or as a plain process for tasks of
// external frameworks that name no image.
type engine interface {
	// start starts the task. It may be called again after a crash.
	start(ctx context.Context) error
	wait(ctx context.Context) (runtime.Exit, error)
	// ip returns the address of the task's own network, "" if it has none.
	ip(ctx context.Context) string
	// listeners returns the TCP ports that are open in the task's own network,
	// nil if that is unknown.
	listeners(ctx context.Context) []netip.AddrPort
	// endIdle ends idle connections to the task, and reports whether there are others, on
	// which a client waits for an answer.
	endIdle(ctx context.Context) (waiting bool)
	exec(ctx context.Context, args []string) (int, error)
	stop(ctx context.Context, grace time.Duration) error
	remove(ctx context.Context) error
}

func newWorker(a *Agent, t model.Task, spec model.AppSpec, cp *checkpoint) *worker {
	w := &worker{a: a, task: t, spec: spec, status: t.Status, stopped: make(chan struct{}), saving: make(chan struct{}, 1),
		log: a.cfg.Log.With("task", t.ID)}
	if cp != nil {
		w.status, w.local, w.exit, w.resumed = cp.Status, cp.Local, cp.Exit, true
		// The cluster may have later statuses that were not saved, and ignores numbers up to theirs.
		w.status.Seq = max(w.status.Seq, uint64(a.cfg.Now().UnixMilli()))
	} else {
		w.local = localVolumes(a.cfg.Store.Snapshot(), &spec)
	}
	w.status.Task, w.status.Node = t.ID, a.cfg.Node
	if t.Foreign != nil && t.Foreign.Image == "" {
		w.eng = newProcess(a.cfg, t, spec)
	} else {
		w.eng = &container{cfg: a.cfg, task: t, spec: spec, local: w.local, answered: map[string]uint64{}}
	}
	return w
}

// stop tells the worker to end its task; only the first reason is kept.
func (w *worker) stop(why string) {
	w.stopOnce.Do(func() {
		w.stopWhy = why
		close(w.stopped)
	})
}

// fail tells the worker to end its task because it failed its checks or lost a volume,
// unless it is to end anyway.
func (w *worker) fail(why string) {
	w.stopOnce.Do(func() {
		w.stopWhy, w.failWhy = why, why
		close(w.stopped)
	})
}

// run takes the task to its end. If ctx ends first, the task continues, and the
// next agent's worker takes over.
func (w *worker) run(ctx context.Context) {
	if len(w.spec.Checks) == 0 && w.status.Healthy != nil { // by discard of the previous agent; no check would reset it
		w.set(func(st *model.TaskStatus) { st.Healthy, st.Message = nil, "" })
	}
	if w.exit != nil {
		w.removeAndEnd(ctx, false, func() { w.end(*w.exit, nil, false) })
		return
	}
	if w.status.State.Rank() < model.TaskRunning.Rank() {
		if !w.start(ctx) {
			return
		}
	}
	var r restarts
	exit, err := w.supervise(ctx)
	for ctx.Err() == nil && w.restartLocally(ctx, &r) {
		exit, err = w.supervise(ctx)
	}
	if ctx.Err() != nil {
		return
	}
	if w.status.State == model.TaskKilling { // by the previous agent, too; the state may not show that yet
		w.stop(w.status.Message)
	}
	// To save its changes may take long.
	byItself := err == nil && !w.stopRequested()
	end := func() { w.end(exit, err, !byItself && w.stopRequested()) }
	if !byItself || !w.spec.Once && w.task.Foreign == nil { // the next agent may have to restart such a task
		w.discard(ctx, err != nil, end)
	} else if w.saveVolumes(ctx); ctx.Err() == nil { // a power cut before that loses the job's work
		w.exit = &exit
		_ = w.save() // it is logged; the removal may free the disk
		w.removeAndEnd(ctx, false, end)
	}
}

// startTries is how often a start is tried if the cause may be temporary, such
// as a registry without a leader.
const (
	startTries = 5
	startPause = 300 * time.Millisecond
)

// start prepares and starts the task; it returns false if the worker has
// nothing more to do.
func (w *worker) start(ctx context.Context) bool {
	mayRun := w.status.State == model.TaskStarting // by the previous agent
	if err := w.set(func(st *model.TaskStatus) { st.State = model.TaskStarting }); err != nil && !w.resumed {
		// The next agent would not know which volumes its container writes to.
		w.discard(ctx, mayRun, func() { w.finish(model.TaskFailed, "its node cannot save its checkpoint: "+err.Error(), nil) })
		return false
	}
	starting, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // stopping interrupts a long pull
		select {
		case <-w.stopped:
			cancel()
		case <-starting.Done():
		}
	}()
	if w.resumed && w.spec.Once {
		w.confirm(starting)
	}
	started := w.a.starts.enter(starting)
	var err error
	for try := range startTries {
		if w.stopRequested() || ctx.Err() != nil {
			cancel()
			break
		}
		err = w.eng.start(starting)
		mayRun = mayRun || err == nil || errors.As(err, new(startError))
		if err == nil || starting.Err() != nil || !temporary(err) {
			break
		}
		if try == 0 {
			w.set(func(st *model.TaskStatus) { st.Message = message(err) }) // the next attempts may take long
		}
		sleep.For(starting, startPause<<try)
	}
	if err != nil || len(w.spec.Checks) == 0 {
		started()
	}
	w.started = started
	time.AfterFunc(startHold, started)
	switch {
	case ctx.Err() != nil:
		return false
	case starting.Err() != nil:
		w.discard(ctx, mayRun, func() { w.finish(model.TaskKilled, w.stopWhy, nil) })
		return false
	case err != nil:
		w.discard(ctx, mayRun, func() { w.finish(failureState(err), message(err), nil) })
		return false
	}
	w.set(func(st *model.TaskStatus) {
		st.State, st.StartedAt, st.Message = model.TaskRunning, w.a.cfg.Now(), ""
		st.IP = w.eng.ip(ctx)
	})
	return true
}

// confirm waits until the state is current or ctx ends, and stops the task unless the cluster still wants it. It may
// have been replaced while this node was away.
func (w *worker) confirm(ctx context.Context) {
	for !w.a.sync(ctx) {
		if sleep.For(ctx, contactPoll) != nil {
			return
		}
	}
	switch t := state.Tasks.Get(w.a.cfg.Store.Snapshot(), w.task.ID); {
	case t == nil || t.Node != w.a.cfg.Node:
		w.stop(whyUnknown)
	case t.Stop || !t.Live():
		w.stop(stopReason(t))
	}
}

// message returns what an error says, and after a semicolon what to do: "appliance why" shows that apart.
func message(err error) string {
	var e *model.Error
	if !errors.As(err, &e) || e.Fix == "" {
		return err.Error()
	}
	cause := *e
	cause.Fix = ""
	return cause.Error() + "; " + e.Fix
}

// temporary reports whether a start may succeed if it is repeated.
func temporary(err error) bool {
	for _, final := range []error{runtime.ErrInvalid, runtime.ErrImageNotFound, runtime.ErrCommand, runtime.ErrMountPoint, runtime.ErrUnsupported, runtime.ErrNoSpace, errArtifact} {
		if errors.Is(err, final) {
			return false
		}
	}
	return true
}

func failureState(err error) model.TaskState {
	if errors.Is(err, runtime.ErrInvalid) || errors.Is(err, runtime.ErrUnsupported) {
		return model.TaskError
	}
	return model.TaskFailed
}

const (
	// engineTimeout limits an attempt to remove a container, and how long a task
	// counts as running while its engine does not answer.
	engineTimeout = time.Minute
	enginePause   = time.Second // between attempts
)

// discard removes the container and calls end, which reports the task's end. For one that may still run it
// retries until ctx ends. If that can write to volumes, its task does not end before: the replacement would be a second writer.
func (w *worker) discard(ctx context.Context, mayRun bool, end func()) {
	if report := end; mayRun { // it can write until it is removed
		end = func() {
			if w.saveVolumes(ctx); ctx.Err() == nil {
				report()
			}
		}
	} else if w.saveVolumes(ctx); ctx.Err() != nil {
		return // the next agent continues, and needs the container for its exit code
	}
	w.removeAndEnd(ctx, mayRun, end)
}

// removeAndEnd is discard without saving volumes.
func (w *worker) removeAndEnd(ctx context.Context, mayRun bool, end func()) {
	err := w.remove(ctx)
	switch {
	case err == nil:
		end()
	case !mayRun:
		w.log.Warn("cannot remove container; the next start of the agent will try again", "err", err)
		end()
	case !slices.ContainsFunc(w.spec.Volumes, func(m model.VolumeMount) bool { return !m.ReadOnly }):
		end()
		w.removeLater(ctx, err)
	case ctx.Err() == nil:
		w.set(func(st *model.TaskStatus) {
			st.Healthy, st.Reason = new(false), ""
			st.Message = "it is not replaced until its container is removed, which may still write to its volumes: " + message(err)
		})
		if w.removeLater(ctx, err) {
			end()
		}
	}
}

func (w *worker) remove(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, engineTimeout)
	defer cancel()
	return w.eng.remove(ctx)
}

// removeLater repeats remove after its error. It returns false if ctx ends first; then the next agent continues.
func (w *worker) removeLater(ctx context.Context, err error) bool {
	w.log.Warn("cannot remove container; retrying", "err", err)
	for sleep.For(ctx, enginePause) == nil {
		if w.remove(ctx) == nil {
			return true
		}
	}
	return false
}

// supervise runs the health checks until the task has ended, by itself or
// because it was stopped.
func (w *worker) supervise(ctx context.Context) (runtime.Exit, error) {
	life, cancel := context.WithCancel(ctx)
	probing, endProbes := context.WithCancel(life)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer endProbes()
	defer cancel()
	last := w.status
	type outcome struct {
		exit runtime.Exit
		err  error
	}
	ended := make(chan outcome, 1)
	wg.Go(func() { exit, err := w.eng.wait(life); ended <- outcome{exit, err} })
	if len(w.spec.Checks) > 0 {
		p := &prober{addr: w.a.cfg.Addr, task: w.task, spec: w.spec, checks: w.spec.Settled().Checks, exec: w.eng.exec, set: w.setHealth,
			note: w.note, listeners: w.eng.listeners, waits: w.waits,
			replaceable: w.replaceable,
			kill:        w.fail}
		wg.Go(func() { p.run(probing) })
	}
	if len(w.spec.Volumes) > 0 {
		wg.Go(func() { w.watchMounts(probing) })
	}
	if slices.ContainsFunc(w.spec.Volumes, func(m model.VolumeMount) bool { return m.NFS != "" }) {
		wg.Go(func() { w.watchNFS(probing) })
	}
	select {
	case o := <-ended:
		return o.exit, o.err
	case <-ctx.Done():
		return runtime.Exit{}, ctx.Err()
	case <-w.stopped:
	}
	endProbes()
	if last.State != model.TaskKilling { // else an earlier process of this node has begun to stop it
		last.At = w.a.cfg.Now()
		w.set(func(st *model.TaskStatus) { st.State, st.Message, st.Reason = model.TaskKilling, w.stopWhy, "" })
	}
	w.drain(ctx, last.At)
	if ctx.Err() != nil {
		return runtime.Exit{}, ctx.Err() // the next process continues
	}
	if err := w.eng.stop(ctx, w.grace()); err != nil && !errors.Is(err, runtime.ErrNotFound) {
		w.log.Warn("cannot stop task", "err", err)
	}
	select {
	case o := <-ended:
		return o.exit, o.err
	case <-ctx.Done():
		return runtime.Exit{}, ctx.Err()
	case <-time.After(w.grace() + 10*time.Second):
		return runtime.Exit{}, errors.New("the task did not end after SIGKILL")
	}
}

// replaceable reports whether ending an unhealthy task would help. It would not
// while the cluster does not know its health, since nothing would replace it;
// nor while all other instances of the app are unhealthy too, since then the
// cause is likely outside, such as a volume or a database that is away: the
// instances recover when it is back; nor while a backup may have frozen it.
func (w *worker) replaceable() bool {
	w.saving <- struct{}{} // wait until a changed status was passed to the reporter
	<-w.saving
	snap := w.a.cfg.Store.Snapshot()
	if !w.a.report.committed(w.task.ID) || state.Leases.Get(snap, model.HookLease).Freezes(w.task.ID) {
		return false
	}
	others, ready := 0, 0
	for t := range state.Tasks.By(snap, "app", w.task.App) {
		if t.ID == w.task.ID || t.Status.State != model.TaskRunning || t.Stop {
			continue
		}
		others++
		if t.Ready(len(w.spec.Checks) > 0) {
			ready++
		}
	}
	return w.task.App == "" || others == 0 || ready > 0
}

// drainDelay is the least time between the commit that stops a task and its stop
// signal: several times what a commit needs to reach all nodes, so that nobody who
// finds the task by DNS, the catalog or its app's address meets a closed port.
const drainDelay = 500 * time.Millisecond

// drain returns when the task may get its stop signal: when its requests have ended,
// or when the app's limit has passed since it got the last one, which an earlier process
// of this node may have seen. An instance that has failed its checks is not waited for.
func (w *worker) drain(ctx context.Context, began time.Time) {
	limit := w.drainLimit()
	if len(w.task.Ports) == 0 || w.failWhy != "" || limit <= 0 {
		return
	}
	sleep.For(ctx, drainDelay)
	ctx, cancel := context.WithTimeout(ctx, min(limit, limit+drainDelay-w.a.cfg.Now().Sub(began)))
	defer cancel()
	if w.a.cfg.Drained != nil {
		w.a.cfg.Drained(ctx, w.task.ID)
	}
	for ctx.Err() == nil && w.eng.endIdle(ctx) { // of clients that use no proxy; the kernel does not report an answer
		sleep.For(ctx, idlePause)
	}
}

// idlePause is the time between two looks at the connections of a task.
const idlePause = 100 * time.Millisecond

// drainLimit returns how long requests may delay the stop signal. By default it is short
// if no other instance serves until this one has ended.
func (w *worker) drainLimit() time.Duration {
	onlyWriter := slices.ContainsFunc(w.a.claims(&w.task, &w.spec), func(c model.Claim) bool { return c.OneWriter })
	u := w.spec.Settled().Upgrade
	switch {
	case w.spec.Drain != nil:
		return w.spec.Drain.D()
	case onlyWriter:
		return 0
	case w.task.Foreign != nil: // the framework that kills it counts on the signal, and on its own grace period
		return drainDelay
	case u.MinHealth == 0 && u.MaxOver == 0:
		return drainDelay
	}
	return model.DefaultDrain
}

func (w *worker) grace() time.Duration { return w.spec.Settled().KillGrace.D() }

func (w *worker) setHealth(healthy bool, why string) {
	if w.started != nil {
		w.started()
	}
	w.set(func(st *model.TaskStatus) {
		if st.State != model.TaskRunning {
			return // Message says why the task ends
		}
		st.Healthy, st.Message, st.Reason = &healthy, why, ""
		if healthy && st.ReadyAt.IsZero() {
			st.ReadyAt = w.a.cfg.Now()
		}
	})
}

// note records why a check fails before that changes the task's health.
func (w *worker) note(f fault) {
	w.set(func(st *model.TaskStatus) {
		if st.State == model.TaskRunning { // else Message says why the task ends
			st.Message, st.Reason = f.why, ""
			if f.wrong {
				st.Reason = model.ReasonWrongAnswer
			}
		}
	})
}

// end makes the final status from an exit. asked is whether the task was told to end before.
func (w *worker) end(exit runtime.Exit, err error, asked bool) {
	state, why := model.TaskFailed, exit.String()
	switch {
	case asked && w.failWhy != "":
		why = w.failWhy
	case asked:
		state, why = model.TaskKilled, w.stopWhy
	case err != nil:
		state, why = model.TaskLost, fmt.Sprintf("the runtime lost the task: %v", err)
	case !exit.Known:
		state = model.TaskLost
	case exit.Code == 0:
		state = model.TaskFinished
		if !w.spec.Once && w.task.Foreign == nil {
			why += `; if the program is there to end, write once: true, or restart: "no" in a Compose file`
		}
	case exit.Code == execFailed:
		output, _, _ := logs.Read(LogDir(w.a.cfg.Dir, w.task.ID), logs.Stderr, 0, 4<<10)
		if cause := execFailure(string(output)); cause != "" {
			why = cause
		}
	}
	var code *int
	if exit.Known {
		code = &exit.Code
	}
	w.finish(state, why, code)
}

func (w *worker) finish(state model.TaskState, why string, code *int) {
	w.set(func(st *model.TaskStatus) {
		st.State, st.Message, st.Reason, st.ExitCode, st.Healthy = state, why, "", code, nil
	})
}

// set changes the status, saves it and then reports it, so that a restarted
// agent never reports an older status than before. If it cannot be saved, it is
// reported all the same, and the error is logged and returned.
func (w *worker) set(change func(*model.TaskStatus)) error {
	return w.setIf(func(st *model.TaskStatus) bool { change(st); return true })
}

// setIf is set, but does nothing if change returns false.
func (w *worker) setIf(change func(*model.TaskStatus) bool) error {
	w.saving <- struct{}{}
	defer func() { <-w.saving }()
	st := w.status
	if !change(&st) {
		return nil
	}
	st.Seq, st.At, st.UUID = st.Seq+1, w.a.cfg.Now(), uuid.New().String()
	st.Container = containerID(w.task.ID)
	if st.State != w.status.State || st.State.Terminal() {
		w.log.Info("task", "state", st.State, "why", st.Message)
	}
	w.status = st
	err := w.save()
	w.a.report.add(st)
	return err
}

// save writes the checkpoint. The caller holds w.saving, or is the worker's only goroutine.
func (w *worker) save() error {
	err := w.a.checks.save(checkpoint{Task: w.task, Spec: w.spec, Status: w.status, Local: w.local, Exit: w.exit})
	if err != nil {
		w.log.Error("cannot save the task's checkpoint; a restart of the node may lose the task", "err", err)
	}
	return err
}

// container is the engine for images.
type container struct {
	cfg  Config
	task model.Task
	spec model.AppSpec

	local    map[string]string // see checkpoint
	answered map[string]uint64 // see Config.EndIdle
}

func (c *container) id() string { return containerID(c.task.ID) }

// pullTimeout limits one attempt to pull; layers come from the same network.
const pullTimeout = 15 * time.Minute

func (c *container) start(ctx context.Context) error {
	// An earlier attempt may have left a container. The files that it has mounted must not be written again.
	switch st, err := c.cfg.Runtime.Inspect(ctx, c.id()); {
	case errors.Is(err, runtime.ErrNotFound):
	case err != nil || st.State != runtime.StateCreated:
		return err // it runs already, or has ended: wait reports that
	default: // it may have other mounts or limits
		if err := c.cfg.Runtime.Remove(ctx, c.id()); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(LogDir(c.cfg.Dir, c.task.ID), 0o700); err != nil {
		return err
	}
	mounts, err := c.mounts(ctx)
	if err != nil {
		return err
	}
	if f := c.task.Foreign; f != nil {
		dir := sandboxDir(c.cfg, c.task)
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		if err := fetch(ctx, dir, f.URIs); err != nil {
			return err
		}
		mounts = append(mounts, mount{Path: mesosSandbox, dir: dir})
	}
	secret, err := c.secretMounts(ctx)
	if err != nil {
		return err
	}
	spec, err := c.complete(append(mounts, secret...))
	if err != nil {
		return err
	}
	pull, cancel := context.WithTimeout(ctx, pullTimeout)
	defer cancel()
	if _, err := c.cfg.Runtime.Pull(pull, spec.Image, runtime.PullOptions{}); err != nil {
		return err
	}
	if err := c.cfg.Runtime.Create(ctx, spec); err != nil {
		return err
	}
	if spec.Network == runtime.NetworkHost && c.cfg.Filtered != nil {
		c.cfg.Filtered(ctx)
	}
	if err := c.cfg.Runtime.Start(ctx, spec.ID); err != nil {
		return startError{err}
	}
	return nil
}

// startError is that of the last step of a start, after which the program may run nevertheless.
type startError struct{ error }

func (e startError) Unwrap() error { return e.error }

// mesosSandbox is the sandbox directory inside a framework task's container.
const mesosSandbox = "/mnt/mesos/sandbox"

func (c *container) mounts(ctx context.Context) ([]mount, error) {
	var out []mount
	for _, m := range c.spec.Volumes {
		dir, err := m.HostPath, error(nil)
		switch {
		case dir != "":
		case c.cfg.Volumes == nil:
			err = runtime.Fail(runtime.ErrUnsupported, nil, "mount volume %s", m.Name+m.NFS)
		case m.NFS != "":
			dir, err = c.cfg.Volumes.MountNFS(ctx, m.NFS)
		default:
			dir, err = c.cfg.Volumes.Mount(ctx, cmp.Or(c.local[m.Name], m.Name))
		}
		if err != nil {
			return nil, err
		}
		out = append(out, mount{VolumeMount: m, dir: dir})
	}
	return out, nil
}

// wait tolerates a restart of the engine, which containers may survive.
func (c *container) wait(ctx context.Context) (runtime.Exit, error) {
	for left := engineTimeout; ; left -= enginePause {
		exit, err := c.cfg.Runtime.Wait(ctx, c.id())
		if err == nil || errors.Is(err, runtime.ErrNotFound) || left <= 0 || sleep.For(ctx, enginePause) != nil {
			return exit, err
		}
		switch st, err := c.cfg.Runtime.Inspect(ctx, c.id()); {
		case err != nil:
		case st.State == runtime.StateExited:
			return st.Exit, nil
		case st.State == runtime.StateRunning:
			left = engineTimeout
		}
	}
}

func (c *container) ip(ctx context.Context) string {
	st, err := c.cfg.Runtime.Inspect(ctx, c.id())
	if err != nil {
		return ""
	}
	return st.IP
}

func (c *container) listeners(ctx context.Context) []netip.AddrPort {
	if c.spec.Network == model.NetworkHost {
		return nil // the node's network has the ports of all programs
	}
	st, err := c.cfg.Runtime.Inspect(ctx, c.id())
	if err != nil {
		return nil
	}
	return listening(st.Pid)
}

func (c *container) endIdle(ctx context.Context) bool {
	if c.cfg.EndIdle == nil {
		return false
	}
	st, err := c.cfg.Runtime.Inspect(ctx, c.id())
	if err != nil || st.Pid == 0 {
		return false
	}
	ports := make([]int, len(c.task.Ports))
	for i := range ports {
		ports[i] = insidePort(c.task, c.spec, i)
	}
	waiting, err := c.cfg.EndIdle(st.Pid, ports, c.answered)
	if err != nil {
		c.cfg.Log.Debug("cannot see the connections of a stopping task", "task", c.task.ID, "err", err) // it may just have ended
	}
	return waiting
}

// Exec runs a command in the container of a running task, with its secrets. spec is that of its release.
func (a *Agent) Exec(ctx context.Context, t *model.Task, spec *model.AppSpec, e runtime.ExecSpec) (int, error) {
	c := &container{cfg: a.cfg, task: *t, spec: *spec}
	e.Args = c.wrapped(e.Args)
	return c.cfg.Runtime.Exec(ctx, c.id(), e)
}

func (c *container) exec(ctx context.Context, args []string) (int, error) {
	return c.cfg.Runtime.Exec(ctx, c.id(), runtime.ExecSpec{Args: c.wrapped(args)})
}

func (c *container) stop(ctx context.Context, grace time.Duration) error {
	return c.cfg.Runtime.Stop(ctx, c.id(), grace)
}

func (c *container) remove(ctx context.Context) error {
	if err := c.cfg.Runtime.Remove(ctx, c.id()); err != nil {
		return err
	}
	return removeSecrets(c.cfg, c.task.ID)
}
