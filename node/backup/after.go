package backup

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// frozenText follows the name of an app in stillFrozen.
const frozenText = " may still be frozen: when it has an instance, run its backup.after yourself, with appliance exec"

// stillFrozen is the advice for an app in which the command after the copy has failed.
func stillFrozen(app string) string {
	text := app + frozenText
	if strings.Contains(app, "#") {
		text += "; appliance ps --json has the instance number of each task"
	}
	return text
}

// namedFrozen returns the apps that the record of a failed backup names by stillFrozen.
func namedFrozen(failed string) (apps []string) {
	for part := range strings.SplitSeq(failed, "; ") {
		if names, ok := strings.CutSuffix(part, frozenText); ok {
			apps = append(apps, strings.Split(names, " and ")...)
		}
	}
	return apps
}

// AdviceIn returns what the record of a failed backup says about frozen apps; "" if nothing.
func AdviceIn(failed string) string { return strings.TrimPrefix(Backup{}.adviceAfter(failed), "; ") }

// adviceAfter is Advice, also for the apps in the record of an earlier failure, unless b is known to have run their commands.
func (b Backup) adviceAfter(failed string) string {
	apps := slices.DeleteFunc(namedFrozen(failed), func(app string) bool { return b.ID != "" && !slices.Contains(b.Missing, "before:"+app) })
	text := b.Advice()
	for _, app := range slices.Compact(slices.Sorted(slices.Values(append(apps, b.scaledDown...)))) {
		if !slices.Contains(b.Missing, "after:"+app) {
			text += "; " + stillFrozen(app)
		}
	}
	return text
}

// frozenAndScaledDown returns the apps and instances that may still be frozen, and that a backup leaves out because they are
// not wanted at present.
func frozenAndScaledDown(snap *state.Snapshot) (names []string) {
	for c := range state.Clusters.All(snap) {
		for _, name := range namedFrozen(c.BackupFailed) {
			app, digits, _ := strings.Cut(name, "#")
			number, _ := strconv.Atoi(digits) // 0 for a whole app
			if a := state.Apps.Get(snap, app); a != nil && a.Instances <= number {
				names = append(names, name)
			}
		}
	}
	return names
}

// frozenName is the name of a task's app, with its instance number if no other instance has its volumes.
func frozenName(snap *state.Snapshot, t *model.Task) string {
	if numbered(snap, t) {
		return instanceName(t.App, t.Instance)
	}
	return t.App
}

// afterTime is how long the command after the copy waits for an instance, and is repeated.
const afterTime = 10 * time.Minute

// after runs the command after the copy in the task that had the one before it, again until its node answers. If that task
// has ended or its node is down, it runs in a substitute: the app may have stored in a volume that it is frozen. A task on a
// node that is down may return, so it gets the command, too. Of first, only ID, App, Release and Instance are used.
func (h *hold) after(ctx context.Context, first *model.Task, hooks *model.BackupHooks) error {
	err, substituted := errNoInstance, false
	// try reports whether its result stands. A failure does not if the instance is out of reach, ends, or is still starting.
	try := func(in *model.Task) bool {
		if h.lost(ctx) { // whoever has taken it runs the command, and may have frozen the app again
			err = nil
			return true
		}
		if err = h.run(ctx, in, hooks.After, hooks.Limit()); err == nil || sleep.For(ctx, time.Second) != nil { // for the news of its end
			return true
		}
		snap := h.Store.Snapshot()
		now, checked := state.Tasks.Get(snap, in.ID), len(specOf(snap, state.Apps.Get(snap, first.App)).Checks) > 0
		return model.CodeOf(err) != model.CodeUnavailable && stays(now) && (in.ID == first.ID || now.Ready(checked))
	}
	for end := time.Now().Add(afterTime); ctx.Err() == nil && time.Now().Before(end); {
		snap := h.Store.Snapshot()
		own, other := state.Tasks.Get(snap, first.ID), substitute(snap, first)
		switch {
		case runs(own):
			if try(own) {
				return err
			}
		case !substituted && other != nil:
			substituted = try(other)
		case own != nil && own.Unreachable() || !substituted && replaceable(snap, first):
			_ = sleep.For(ctx, time.Second)
		default:
			return err
		}
	}
	return err
}

// replaceable reports whether the app of a task still needs an instance with that task's volumes.
func replaceable(snap *state.Snapshot, t *model.Task) bool {
	a := state.Apps.Get(snap, t.App)
	return a != nil && a.Instances > 0 && !specOf(snap, a).Once && (!numbered(snap, t) || t.Instance < a.Instances)
}

// numbered reports whether instances have volumes of their own, in a task's release or in the present one.
func numbered(snap *state.Snapshot, t *model.Task) bool {
	return slices.ContainsFunc(slices.Concat(specOfTask(snap, t).Volumes, specOf(snap, state.Apps.Get(snap, t.App)).Volumes), model.VolumeMount.PerInstance)
}

// substitute returns another instance that runs with the volumes of a task, or nil.
func substitute(snap *state.Snapshot, of *model.Task) *model.Task {
	own := numbered(snap, of)
	return instance(snap, of.App, func(t *model.Task) bool { return runs(t) && t.ID != of.ID && (!own || t.Instance == of.Instance) })
}
