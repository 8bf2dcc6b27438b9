package sched

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched/deploy"
)

const (
	// settleTime is how long the loop waits for further changes after the first.
	settleTime = 2 * time.Millisecond
	// retryTime is the delay after a proposal that was not committed, and before a
	// refused placement is retried.
	retryTime = 250 * time.Millisecond
	// proposeTimeout is the timeout of a proposal.
	proposeTimeout = 10 * time.Second
	// sweepTime is the longest time between two rounds: old tasks have to be deleted.
	sweepTime = time.Minute
	// livenessTime is how often a Liveness without Changed is polled.
	livenessTime = 250 * time.Millisecond
)

// Receipts measures deployments at the proxies. Begin is called for each running
// deployment, and again by a new leader. Finish is called when it ends, and may
// return nil. Traffic returns the counts so far, of the new release and of stable,
// the one for a rollback. It may block for a while, and is safe for concurrent use.
type Receipts interface {
	Begin(d *model.Deployment)
	Traffic(ctx context.Context, d *model.Deployment, stable uint64) deploy.Traffic
	Finish(d *model.Deployment) *model.Receipt
}

// Loop brings the cluster to its desired state. Only the leader runs it. Fields are
// set before Run and not changed.
type Loop struct {
	Store    *state.Store
	Proposer command.Proposer
	Self     string        // id of this node, which counts as alive
	NewID    func() string // short unique ids
	Log      *slog.Logger
	// Now returns the time for decisions and for timestamps in the state; nil: time.Now.
	Now func() time.Time

	Liveness  Liveness      // nil: every node is alive
	DeadAfter time.Duration // 0: DefaultDeadAfter
	Receipts  Receipts      // may be nil
	// Settle is how long new releases must be healthy before the old instances stop,
	// for apps that do not set it; see deploy.DefaultSettle.
	Settle time.Duration
	// Output returns the last output of a task, "" if its node does not answer soon;
	// nil: failed deployments have no output.
	Output func(ctx context.Context, t *model.Task) string
	// Overloaded reports whether a node, or this one, is short of processor time, so
	// that starts take longer; nil: none is.
	Overloaded func(node string) bool
	// Outdated says why a node that answers would not learn of a new task, in words that
	// follow "the node is"; "" or nil: it would.
	Outdated func(node string) string
	// EnsureVolume creates a named volume for an environment; nil: volumes must exist
	// already. Calls for one name do not overlap.
	EnsureVolume func(ctx context.Context, name, env string) error
}

// term is one run of the loop, with what the leader keeps between rounds. All of that
// may be lost at any time.
type term struct {
	*Loop
	started   time.Time
	deadAfter time.Duration
	measured  map[string]bool          // deployments for which Receipts.Begin was called
	watches   map[string]*deploy.Watch // by running deployment
	volumes   *volumes
	meter     *meter
	moves     moveLimiter
	seen      seen
}

// Run runs the loop until ctx ends, and returns its error. The caller starts it when
// this node becomes the leader, and ends ctx when it no longer is.
func (l *Loop) Run(ctx context.Context) error {
	if l.Now == nil {
		l.Now = time.Now
	}
	t := &term{Loop: l, started: l.Now(), deadAfter: l.DeadAfter, measured: map[string]bool{}, volumes: newVolumes(l)}
	t.meter = newMeter(l, t.volumes.changed)
	if t.deadAfter == 0 {
		t.deadAfter = DefaultDeadAfter
	}
	defer t.volumes.wait()
	defer t.meter.wait()
	for {
		liveness := t.livenessChange() // before Liveness is read, so that no change is missed
		snap := l.Store.Snapshot()
		next, err := t.round(ctx, snap)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			l.Log.Warn("a scheduling round was aborted", "err", err)
			t.seen.view = nil // its commands may be missing
			next = t.Now().Add(retryTime)
			snap = l.Store.Snapshot() // do not wake up for what this round has committed
		}
		if err := t.sleep(ctx, snap, liveness, next); err != nil {
			return err
		}
	}
}

// livenessChange returns a channel that is closed at the next change of Liveness, nil
// if there is none.
func (t *term) livenessChange() <-chan struct{} {
	if t.Liveness == nil {
		return nil
	}
	return t.Liveness.Changed()
}

// sleep waits for a change of the loop's inputs, or until next.
func (t *term) sleep(ctx context.Context, snap *state.Snapshot, liveness <-chan struct{}, next time.Time) error {
	now := t.Now()
	limit := earlier(now.Add(sweepTime), next)
	if t.Liveness != nil && liveness == nil {
		limit = earlier(limit, now.Add(livenessTime))
	}
	wait, cancel := context.WithTimeout(ctx, limit.Sub(now))
	defer cancel()
	stop := t.cancelOn(wait, cancel, liveness, t.volumes.changed)
	defer stop()
	err := snap.Wait(wait, state.Apps.Name, state.Tasks.Name, state.Nodes.Name, state.Deployments.Name,
		state.Environments.Name, state.Volumes.Name)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err == nil {
		select {
		case <-ctx.Done():
		case <-time.After(settleTime):
		}
	}
	return ctx.Err()
}

// cancelOn calls cancel when one of the channels is ready. The returned function stops
// it, and waits for its goroutine.
func (t *term) cancelOn(ctx context.Context, cancel func(), liveness, volumes <-chan struct{}) (stop func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-liveness:
		case <-volumes:
		case <-ctx.Done():
		}
		cancel()
	}()
	return func() { cancel(); <-done }
}

// earlier returns the earlier of two times. The zero time does not count.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// round checks nodes, apps and ended tasks once, and commits the necessary changes.
// Then it places waiting tasks, including those that it has just created.
func (t *term) round(ctx context.Context, snap *state.Snapshot) (next time.Time, err error) {
	commands, next := t.reconcile(ctx, snap, t.Now())
	if len(commands) > 0 {
		if err := t.propose(ctx, commands); err != nil {
			return next, err
		}
		snap = t.Store.Snapshot()
	}
	retry, err := t.match(ctx, snap, t.Now())
	return earlier(next, retry), err
}

// reconcile returns the commands for nodes, apps and ended tasks.
func (t *term) reconcile(ctx context.Context, snap *state.Snapshot, now time.Time) (commands []command.Command, next time.Time) {
	tasks, some := t.due(snap, now)
	if t.Liveness != nil && !(some && t.seen.calm) {
		commands, next = detectFailures(slices.Collect(state.Nodes.All(snap)), t.Liveness, t.Self, t.started, now, t.deadAfter)
		t.seen.calm = len(commands) == 0 && next.IsZero()
		if command.ClusterLevel(snap) < 3 {
			dropOrphans(commands)
		}
	}
	foreign := map[string][]*model.Task{}
	apps := state.Apps.All(snap)
	if some {
		apps = rows(snap, slices.Sorted(maps.Keys(tasks)))
	} else {
		tasks = map[string][]*model.Task{}
		for task := range state.Tasks.All(snap) {
			if task.Framework != "" {
				foreign[task.Framework] = append(foreign[task.Framework], task)
			} else {
				tasks[task.App] = append(tasks[task.App], task)
			}
		}
		t.moves.begin(tasks, now)
	}
	for app := range apps {
		if abandoned(snap, app, tasks[app.ID], now) {
			commands = append(commands, &command.DeleteApp{App: app.ID, At: now})
			continue
		}
		plan := t.step(ctx, snap, app, tasks[app.ID], now)
		commands = append(commands, plan.Commands...)
		next = earlier(next, plan.Next)
		if delete(t.seen.restless, app.ID); app.Deployment != "" || len(plan.Commands) > 0 || !plan.Next.IsZero() {
			t.seen.restless[app.ID] = true
		}
	}
	t.finishMeasured(snap)
	if ids := forgettable(snap, tasks, foreign, now); len(ids) > 0 {
		for len(ids) > 0 {
			n := min(len(ids), maxBatch)
			commands = append(commands, &command.ForgetTasks{Tasks: ids[:n]})
			ids = ids[n:]
		}
	}
	return commands, next
}

// step calls deploy.Step for one app, and adds the receipt when a deployment ends.
func (t *term) step(ctx context.Context, snap *state.Snapshot, app *model.App, tasks []*model.Task, now time.Time) deploy.Plan {
	d := state.Deployments.Get(snap, app.Deployment)
	if d != nil && t.Receipts != nil && !t.measured[d.ID] {
		t.measured[d.ID] = true
		t.Receipts.Begin(d)
	}
	in := deploy.Input{
		App: app, Deployment: d, Tasks: tasks, Now: now, Since: t.started, NewID: t.NewID,
		Release: releases(snap, app.ID), Ran: func(release uint64) int { return command.Ran(snap, app.ID, release) }, Numbered: command.ClusterLevel(snap) >= command.LevelOneWriter,
		Node:   func(id string) *model.Node { return state.Nodes.Get(snap, id) },
		Local:  func(volume string) bool { return state.IsLocal(snap, volume) },
		Silent: t.silent, Overloaded: t.Overloaded,
		ReplaceAt: func(task *model.Task) time.Time {
			return t.moves.replaceAt(task, state.Nodes.Get(snap, task.Node), now)
		},
	}
	t.addObservations(ctx, snap, &in)
	plan := deploy.Step(in)
	for _, c := range plan.Commands {
		if end, ok := c.(*command.EndDeployment); ok && d != nil {
			end.Receipt = t.receipt(snap, d, tasks, end)
			t.addOutput(ctx, snap, plan.Culprit, end)
			delete(t.measured, d.ID)
		}
	}
	return plan
}

// addObservations adds what only this leader knows about a running deployment.
func (t *term) addObservations(ctx context.Context, snap *state.Snapshot, in *deploy.Input) {
	d := in.Deployment
	if d == nil {
		return
	}
	if t.watches == nil {
		t.watches = map[string]*deploy.Watch{}
	}
	if t.watches[d.ID] == nil {
		t.watches[d.ID] = &deploy.Watch{}
	}
	in.Settle, in.Watch = t.Settle, t.watches[d.ID]
	in.Waiting = state.Waiting.Get(snap, in.App.ID)
	in.Busy = func() bool { return othersBusy(snap, in.App.ID) }
	in.Project = func() bool { return projectStarts(snap, in.App, d) }
	in.Explain = func() string {
		if e := ExplainApp(snap, in.App.ID, in.Now); e != nil {
			return e.Cause + "; " + e.Fix
		}
		return ""
	}
	runs := func(task *model.Task) bool { return task.Release == d.To && task.Status.State == model.TaskRunning }
	if t.Receipts != nil && d.To != in.App.Stable && slices.ContainsFunc(in.Tasks, runs) {
		in.Traffic = t.meter.traffic(ctx, d, in.App.Stable)
	}
}

// othersBusy reports whether other apps are deploying or stopping tasks.
func othersBusy(snap *state.Snapshot, app string) bool {
	for a := range state.Apps.All(snap) {
		if a.ID != app && a.Deployment != "" {
			return true
		}
	}
	for t := range state.Tasks.All(snap) {
		if t.App != app && t.Stop && t.Live() {
			return true
		}
	}
	return false
}

// projectStarts reports whether other apps of the project are being deployed. For an app that has never run it is enough
// that they were shortly before: a database may be up before it takes connections.
func projectStarts(snap *state.Snapshot, app *model.App, d *model.Deployment) bool {
	project := d.App[:strings.LastIndexByte(d.App, '/')]
	if _, name := model.SplitAppID(project); name == "" {
		return false
	}
	for a := range state.Apps.All(snap) {
		if a.ID == d.App || !model.Within(a.ID, project) {
			continue
		}
		for other := range state.Deployments.By(snap, "app", a.ID) {
			if other.State == model.DeploymentRunning || app.Stable == 0 && other.EndedAt.After(d.StartedAt.Add(-deploy.ProjectGrace)) {
				return true
			}
		}
	}
	return false
}

// addOutput adds the last output of the task that failed to the deployment's record.
func (t *term) addOutput(ctx context.Context, snap *state.Snapshot, culprit *model.Task, end *command.EndDeployment) {
	if culprit == nil || culprit.Node == "" || t.Output == nil || command.ClusterLevel(snap) < command.LevelOutput {
		return
	}
	if end.Output = t.Output(ctx, culprit); end.Output != "" {
		end.Task = culprit.ID
	}
}

// releases returns a cached lookup of an app's releases, as Step needs them for every task.
func releases(snap *state.Snapshot, app string) func(uint64) *model.Release {
	found := map[uint64]*model.Release{0: nil}
	return func(v uint64) *model.Release {
		r, ok := found[v]
		if !ok {
			r = state.Releases.Get(snap, model.ReleaseKey(app, v))
			found[v] = r
		}
		return r
	}
}

// finishMeasured removes what is kept for deployments that did not end in step: they
// were superseded, or cancelled by a user.
func (t *term) finishMeasured(snap *state.Snapshot) {
	for id := range t.watches {
		if d := state.Deployments.Get(snap, id); d == nil || d.State != model.DeploymentRunning {
			delete(t.watches, id)
		}
	}
	for id := range t.measured {
		if d := state.Deployments.Get(snap, id); d == nil || d.State != model.DeploymentRunning {
			if d != nil {
				t.Receipts.Finish(d)
			}
			delete(t.measured, id)
		}
	}
}

// match places waiting tasks, and updates the records of those that must wait.
func (t *term) match(ctx context.Context, snap *state.Snapshot, now time.Time) (retry time.Time, err error) {
	queue := Queue(snap)
	var m Matched
	if len(queue) > 0 {
		t.volumes.ensure(ctx, queue)
		offers := t.avoidSilent(Allocate(snap, now))
		if t.avoidOutdated(offers) {
			retry = now.Add(retryTime) // nothing wakes the loop when that ends
		}
		m = Match(queue, offers, now)
	}
	place := &command.Place{}
	waits := map[string]bool{}
	for _, w := range m.Waiting {
		waits[w.App] = true
		if old := state.Waiting.Get(snap, w.App); old == nil || !sameWaiting(*old, w) {
			place.Waiting = append(place.Waiting, w)
		}
	}
	for w := range state.Waiting.All(snap) {
		if !waits[w.App] {
			place.Clear = append(place.Clear, w.App)
		}
	}
	place.Placements = m.Placements
	refused, err := t.place(ctx, place)
	if refused > 0 {
		retry = now.Add(retryTime)
	}
	return retry, err
}

// avoidSilent marks the offers of nodes that do not answer, though they are not down yet, so that they get no new
// tasks. If most are silent, this node is more likely the one that is cut off, and nothing is marked.
func (t *term) avoidSilent(offers []Offer) []Offer {
	if t.Liveness == nil {
		return offers
	}
	var silent []*Offer
	for i := range offers {
		if offers[i].Node.Status == model.NodeReady && t.silent(offers[i].Node.ID) {
			silent = append(silent, &offers[i])
		}
	}
	if len(silent)*2 > len(offers) {
		return offers
	}
	for _, o := range silent {
		o.mark(nodeSilent)
	}
	return offers
}

// avoidOutdated marks the offers of nodes that would never start a task, which would keep its volumes meanwhile. It reports
// whether there are any.
func (t *term) avoidOutdated(offers []Offer) (some bool) {
	for i, o := range offers {
		if t.Outdated == nil || o.Node.Status != model.NodeReady {
			continue
		}
		if why := t.Outdated(o.Node.ID); why != "" {
			offers[i].mark(model.NodeStatus(why))
			some = true
		}
	}
	return some
}

// mark gives the node another status, in this offer only.
func (o *Offer) mark(status model.NodeStatus) {
	n := *o.Node
	n.Status = status
	o.Node = &n
}

// nodeSilent is used only in offers, never in the state: Match gives it as the reason why a node is not used.
const nodeSilent model.NodeStatus = "silent"

func (t *term) silent(node string) bool {
	if t.Liveness == nil || node == "" || node == t.Self {
		return false
	}
	alive, _ := t.Liveness.Alive(node)
	return !alive
}

func sameWaiting(a, b model.Waiting) bool {
	a.Meta, b.Meta = model.Meta{}, model.Meta{}
	if !a.Since.Equal(b.Since) {
		return false
	}
	a.Since = b.Since
	return reflect.DeepEqual(a, b)
}

// isRefusal reports whether the state has refused a command. Other errors mean that
// it was not committed.
func isRefusal(err error) bool {
	var e *model.Error
	return errors.As(err, &e) && e.Code != model.CodeUnavailable
}
