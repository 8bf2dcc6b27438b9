// Package agent runs the tasks of one node. It reads the desired state (tasks
// placed on this node) from the replicated state, and is the only writer of the
// actual one (task statuses).
//
// Every task has a worker, a goroutine that takes it through preparing,
// starting, running and ending. A checkpoint is on disk before a container is
// created, and containers carry labels, so that a restarted agent finds its
// containers again. Stopping the agent stops no container; only Shutdown does.
//
// Example: Place puts test_web.x1 on this node. Run starts a worker, which
// pulls the image, mounts volumes, starts the container and reports "running".
// When its health check passes, the worker reports that, and the proxies send
// requests to it. StopTasks marks the task; the worker waits until its requests have
// ended, stops the container, removes it and reports "killed".
package agent

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/sched/runtime"
)

// Volumes mounts cluster volumes on this node.
type Volumes interface {
	// Mount makes the volume available and returns its directory on the
	// host. It is idempotent. A volume stays mounted while any task uses it.
	// With an identity instead of a name, no other volume of that name is mounted.
	Mount(ctx context.Context, name string) (dir string, err error)
	// MountLost reports whether the mount that the container of a process has of a volume has ended for good.
	MountLost(name string, pid int) bool
	// Save returns when the changes to a volume that only this node has are durable.
	Save(ctx context.Context, name string) error
	// MountNFS is Mount for a directory of another NFS server, see model.VolumeMount.
	MountNFS(ctx context.Context, source string) (dir string, err error)
	// Ping returns an error if the server of such a directory does not answer: all who use it wait.
	Ping(ctx context.Context, source string) error
}

// Config is what an Agent needs. Only Volumes, Sync, Drained, EndIdle, Filtered, Nameservers,
// MastersLostAfter, Secrets, SecretDir and Now are optional.
type Config struct {
	Node     string // node id
	Name     string // node name
	Addr     string // under which other nodes reach it
	Dir      string // the agent's own directory, 0700
	Store    *state.Store
	Proposer command.Proposer
	Runtime  runtime.Runtime
	Volumes  Volumes
	// Fresh reports whether the state follows a master. Sync returns when the
	// state holds all that was acknowledged before the call; it may be nil.
	// Tasks that are not in the state are ended only after both, because a
	// restarted agent begins with an old state or none.
	Fresh func() bool
	Sync  func(ctx context.Context) error
	// Drained returns when no proxy has a request in progress on a stopping task, or
	// when ctx ends. nil: requests are not waited for.
	Drained func(ctx context.Context, task string)
	// EndIdle ends connections of clients that use no proxy; see network.EndIdle. nil:
	// they are not waited for.
	EndIdle func(pid int, ports []int, answered map[string]uint64) (waiting bool, err error)
	// Filtered returns when other machines cannot connect to ports that a container opens
	// in the node's network. nil: its start does not wait for that.
	Filtered func(ctx context.Context)
	// Registry is the loopback endpoint under which images of the cluster's
	// registry are pulled, "127.0.0.1:5000".
	Registry    string
	Nameservers []string // for containers; none: the node's own
	// MastersLostAfter is how long no master must have answered before tasks
	// that end are restarted locally; 0: ten seconds.
	MastersLostAfter time.Duration
	// Secrets returns the secrets of a task by name; nil: secrets are not
	// supported. They are kept in SecretDir, a tmpfs, while the task is on this
	// node.
	Secrets   func(ctx context.Context, task string) (map[string][]byte, error)
	SecretDir string
	// Now is the clock for reported times; nil: time.Now.
	Now func() time.Time
	Log *slog.Logger
}

// Agent runs the tasks of one node.
type Agent struct {
	cfg     Config
	checks  *checkpoints
	report  *reporter
	contact *contact
	workers map[string]*worker // by task id; owned by Run
	synced  bool               // the state was current at least once since the start; an older one may list tasks that ended long ago
	wg      sync.WaitGroup
	done    chan string           // ids of workers that have ended
	listed  chan []runtime.Status // the node's containers, once
	starts  starts

	halted context.Context // ends with Shutdown
	halt   context.CancelFunc
	idle   chan struct{} // closed when no worker runs any more
}

// Open opens and locks the checkpoints. Call Close after Run has returned.
func Open(cfg Config) (*Agent, error) {
	if err := os.MkdirAll(filepath.Join(cfg.Dir, "tasks"), 0o700); err != nil {
		return nil, err
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.MastersLostAfter == 0 {
		cfg.MastersLostAfter = mastersLostAfter
	}
	checks, err := openCheckpoints(filepath.Join(cfg.Dir, "tasks.db"))
	if err != nil {
		return nil, err
	}
	halted, halt := context.WithCancel(context.Background())
	return &Agent{
		halted: halted, halt: halt, idle: make(chan struct{}),
		cfg: cfg, checks: checks, report: newReporter(cfg.Node, cfg.Proposer, checks, cfg.Log),
		contact: &contact{fresh: cfg.Fresh, now: cfg.Now, after: cfg.MastersLostAfter},
		workers: map[string]*worker{}, done: make(chan string, 64), listed: make(chan []runtime.Status, 1), starts: newStarts(),
	}, nil
}

// Close releases the checkpoints.
func (a *Agent) Close() error { return a.checks.close() }

// tables are those whose changes concern an agent.
var tables = []string{state.Tasks.Name, state.Releases.Name, state.Nodes.Name}

// Run runs the tasks until ctx ends. Their containers continue after that. It may be called once.
func (a *Agent) Run(ctx context.Context) error {
	var reporting sync.WaitGroup
	defer reporting.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	reporting.Go(func() { a.report.run(ctx) })
	err := a.run(ctx)
	if close(a.idle); err == nil {
		<-ctx.Done()
	}
	return err
}

// run runs the workers until ctx ends, or Shutdown is called.
func (a *Agent) run(ctx context.Context) error {
	defer a.wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(a.halted, cancel)()
	if err := a.resume(ctx); err != nil {
		return err
	}
	var tried time.Time
	for {
		a.contact.lost() // records contact; at least every second
		snap := a.cfg.Store.Snapshot()
		a.reconcile(ctx, snap)
		if !a.synced && a.sync(ctx) {
			a.synced = true
			snap = a.cfg.Store.Snapshot()
			a.reconcile(ctx, snap)
			a.wg.Go(func() { a.list(ctx) })
		}
		if a.synced && time.Since(tried) >= sweepPause {
			a.pruneDirs(snap)
			tried = time.Now()
		}
		if err := a.await(ctx, snap); err != nil {
			return nil // ctx has ended
		}
	}
}

// syncTimeout limits the wait for a current state; the main loop waits
// meanwhile.
const syncTimeout = time.Second

// sync reports whether the state holds all that was acknowledged before the
// call.
func (a *Agent) sync(ctx context.Context) bool {
	if !a.cfg.Fresh() {
		return false
	}
	if a.cfg.Sync == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return a.cfg.Sync(ctx) == nil
}

// await returns when the state has changed, a worker has ended or the containers
// are listed, and at least every second, because Fresh has no signal.
func (a *Agent) await(ctx context.Context, snap *state.Snapshot) error {
	tick, cancel := context.WithTimeout(ctx, sleep.Next(time.Second))
	defer cancel()
	changed := make(chan struct{})
	a.wg.Go(func() { defer close(changed); _ = snap.Wait(tick, tables...) })
	select {
	case id := <-a.done:
		delete(a.workers, id)
		cancel()
	case list := <-a.listed:
		a.removeUnknown(ctx, list)
	case <-changed:
	}
	return ctx.Err()
}

// resume starts workers for the tasks in the checkpoints, without waiting for
// the state: with all masters down the node continues with what it ran.
func (a *Agent) resume(ctx context.Context) error {
	saved, err := a.checks.all()
	if err != nil {
		return err
	}
	for _, cp := range saved {
		a.report.add(cp.Status) // the previous agent may not have reached the cluster with it
		if !cp.Status.State.Terminal() {
			a.spawn(ctx, cp.Task, cp.Spec, &cp)
		}
	}
	return nil
}

// reconcile starts and stops workers until they match the state.
func (a *Agent) reconcile(ctx context.Context, snap *state.Snapshot) {
	a.report.applied(snap.Index())
	known := map[string]bool{}
	for t := range state.Tasks.By(snap, "node", a.cfg.Node) {
		known[t.ID] = true
		w := a.workers[t.ID]
		switch {
		case w != nil && (t.Stop || t.Status.State.Terminal()):
			w.stop(stopReason(t))
		case w != nil && t.Status.State == model.TaskKilling: // the previous agent may have begun that by itself, see worker.fail
			w.stop(t.Status.Message)
		case w == nil && a.synced && t.Live() && !a.report.hasEnded(t.ID):
			if spec := specOf(snap, t, a.cfg.Registry); spec != nil && !a.volumeInUse(t, spec) {
				a.spawn(ctx, *t, *spec, nil)
			}
		}
	}
	a.endUnknown(ctx, known)
}

// volumeInUse reports whether a task that has not ended on this node can write
// to a volume of which t must be the only writer. The cluster may have replaced
// that task while this node was away, and the volume's server cannot tell the
// two apart, since both are on this node.
func (a *Agent) volumeInUse(t *model.Task, spec *model.AppSpec) bool {
	for _, c := range a.claims(t, spec) {
		for _, w := range a.workers {
			if slices.ContainsFunc(a.claims(&w.task, &w.spec), c.Excludes) {
				return true
			}
		}
	}
	return false
}

// claims returns the volumes that a task uses, also if the state has no such
// task any more.
func (a *Agent) claims(t *model.Task, spec *model.AppSpec) []model.Claim {
	if len(spec.Volumes) == 0 {
		return nil
	}
	snap := a.cfg.Store.Snapshot()
	return command.ClaimsOf(snap, t, spec, command.Ran(snap, t.App, t.Release))
}

// endUnknown ends tasks that run here and are not in the state, if the state is
// current.
func (a *Agent) endUnknown(ctx context.Context, known map[string]bool) {
	var unknown []string
	for id := range a.workers {
		if !known[id] {
			unknown = append(unknown, id)
		}
	}
	if len(unknown) == 0 || !a.sync(ctx) {
		return
	}
	snap := a.cfg.Store.Snapshot()
	for _, id := range unknown {
		if t := state.Tasks.Get(snap, id); t == nil || t.Node != a.cfg.Node {
			a.workers[id].stop(whyUnknown)
		}
	}
}

const whyUnknown = "the task is not in the cluster's state any more"

func stopReason(t *model.Task) string {
	if t.Status.State.Terminal() {
		return "the cluster counts the task as ended: " + t.Status.Message
	}
	return t.StopWhy
}

func (a *Agent) spawn(ctx context.Context, t model.Task, spec model.AppSpec, cp *checkpoint) {
	w := newWorker(a, t, spec, cp)
	if t.Stop {
		w.stop(t.StopWhy)
	}
	a.workers[t.ID] = w
	a.wg.Go(func() {
		w.run(ctx)
		select {
		case a.done <- t.ID:
		case <-ctx.Done():
		}
	})
}

// specOf returns what a task runs: the spec of its release, or one made from
// the task of an external framework.
func specOf(snap *state.Snapshot, t *model.Task, registry string) *model.AppSpec {
	if t.Foreign != nil {
		spec := foreignSpec(t.Foreign)
		return &spec
	}
	rel := state.Releases.Get(snap, model.ReleaseKey(t.App, t.Release))
	if rel == nil {
		return nil // arrives with the same snapshot as the task, or the app is gone
	}
	spec := rel.Spec.ForInstance(t.Instance)
	if rel.Digest != "" {
		spec.Image = pinned(spec.Image, rel.Digest, registry)
	}
	return &spec
}

// localVolumes returns the identities of the local volumes of spec, by name.
func localVolumes(snap *state.Snapshot, spec *model.AppSpec) map[string]string {
	ids := map[string]string{}
	for _, m := range spec.Volumes {
		if vol := state.Volumes.Get(snap, m.Name); vol != nil && vol.Local {
			ids[m.Name] = vol.Identity()
		}
	}
	return ids
}

// sweepPause is the time between two attempts to remove what ended tasks have left.
const sweepPause = time.Minute

// persist repeats a call of the engine until it succeeds or ctx ends. That may take
// long: the main loop must not wait for it.
func persist(ctx context.Context, log *slog.Logger, what string, call func(context.Context) error) {
	for {
		try, cancel := context.WithTimeout(ctx, engineTimeout)
		err := call(try)
		cancel()
		if err == nil || ctx.Err() != nil {
			return
		}
		log.Warn("cannot "+what+"; retrying", "err", err)
		if sleep.For(ctx, sweepPause) != nil {
			return
		}
	}
}

// list sends the node's containers to the main loop.
func (a *Agent) list(ctx context.Context) {
	persist(ctx, a.cfg.Log, "list containers", func(ctx context.Context) error {
		list, err := a.cfg.Runtime.List(ctx, map[string]string{labelNode: a.cfg.Node})
		if err == nil {
			a.listed <- list
		}
		return err
	})
}

// removeUnknown removes containers and secrets of tasks without a worker: left by
// a crash, or by tasks that were replaced while this node was down.
func (a *Agent) removeUnknown(ctx context.Context, list []runtime.Status) {
	for _, c := range list {
		id := c.Labels[labelTask]
		if a.workers[id] != nil {
			continue
		}
		log := a.cfg.Log.With("task", id, "container", c.ID)
		log.Info("remove container of an unknown task")
		a.wg.Go(func() {
			persist(ctx, log, "remove container", func(ctx context.Context) error { return a.cfg.Runtime.Remove(ctx, c.ID) })
		})
	}
	a.removeUnknownSecrets()
}

// keepDirs is how many directories of ended tasks are kept for `appliance
// logs`.
const keepDirs = 100

func (a *Agent) pruneDirs(snap *state.Snapshot) {
	entries, err := os.ReadDir(a.tasksDir())
	if err != nil {
		return
	}
	live := a.workerDirs()
	for t := range state.Tasks.By(snap, "node", a.cfg.Node) {
		live[containerID(t.ID)] = true
	}
	var ended []os.FileInfo
	for _, e := range entries {
		if info, err := e.Info(); err == nil && !live[e.Name()] {
			ended = append(ended, info)
		}
	}
	slices.SortFunc(ended, func(a, b os.FileInfo) int { return a.ModTime().Compare(b.ModTime()) })
	for _, old := range ended[:max(0, len(ended)-keepDirs)] {
		os.RemoveAll(filepath.Join(a.tasksDir(), old.Name()))
	}
}

// workerDirs returns the directory names of the tasks that have a worker.
func (a *Agent) workerDirs() map[string]bool {
	names := map[string]bool{}
	for id := range a.workers {
		names[containerID(id)] = true
	}
	return names
}

func (a *Agent) tasksDir() string { return filepath.Join(a.cfg.Dir, "tasks") }

// LogDir returns the directory of a task's output files "stdout" and "stderr".
func (a *Agent) LogDir(task string) string { return LogDir(a.cfg.Dir, task) }

// LogDir returns the output directory of a task below an agent's directory. The
// task id becomes part of a path: callers must have found it in the state.
func LogDir(dir, task string) string {
	return filepath.Join(dir, "tasks", containerID(task), "logs")
}
