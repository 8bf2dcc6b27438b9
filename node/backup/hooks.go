package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"appliance/node/backup/restic"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// hooked is an app with hooks, or one of its instances if each has a volume to be copied.
type hooked struct {
	app      string
	number   int                // of that instance; anyInstance for the app
	optional bool               // it need not have an instance
	in       *model.Task        // where they run; nil if no instance does
	hooks    *model.BackupHooks // of that instance's release
	volumes  []string           // that its instances have had during the backup
	done     bool               // they were copied
}

const anyInstance = -1

// name is APP, or APP#NUMBER.
func (h hooked) name() string {
	if h.number == anyInstance {
		return h.app
	}
	return instanceName(h.app, h.number)
}

func instanceName(app string, number int) string { return app + "#" + strconv.Itoa(number) }

// hookedOf returns one entry for an app with hooks, or one for each instance number if it is sharded. The releases of running
// tasks count like the present one.
func hookedOf(snap *state.Snapshot, a *model.App) (all []hooked) {
	spec := specOf(snap, a)
	hasHooks := func(t *model.Task) bool { return runs(t) && hooksOf(snap, t) != nil }
	if a.Instances == 0 || spec.Backup == nil && instance(snap, a.ID, hasHooks) == nil {
		return nil
	}
	h := hooked{app: a.ID, number: anyInstance, optional: spec.Once || spec.Backup == nil}
	if !sharded(spec) && instance(snap, a.ID, func(t *model.Task) bool { return runs(t) && sharded(specOfTask(snap, t)) }) == nil {
		return []hooked{h}
	}
	numbers := map[int]bool{} // there may be gaps
	for t := range state.Tasks.By(snap, "app", a.ID) {
		if t.Live() && !t.Stop {
			numbers[t.Instance] = true
		}
	}
	for n := 0; len(numbers) < a.Instances; n++ { // those of the next tasks
		numbers[n] = true
	}
	for _, h.number = range slices.Sorted(maps.Keys(numbers)) {
		all = append(all, h)
	}
	return all
}

// specOf returns that of an app's present release, an empty one if a is nil.
func specOf(snap *state.Snapshot, a *model.App) *model.AppSpec {
	if a != nil {
		if release := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release)); release != nil {
			return &release.Spec
		}
	}
	return &model.AppSpec{}
}

// specOfTask returns that of a task's release, which during a deployment may not be the app's present one.
func specOfTask(snap *state.Snapshot, t *model.Task) *model.AppSpec {
	if release := state.Releases.Get(snap, model.ReleaseKey(t.App, t.Release)); release != nil {
		return &release.Spec
	}
	return specOf(snap, state.Apps.Get(snap, t.App))
}

// hooksOf returns those of a task, or nil.
func hooksOf(snap *state.Snapshot, t *model.Task) *model.BackupHooks {
	return specOfTask(snap, t).Backup
}

// sharded reports whether each instance has a volume of its own that backups copy.
func sharded(spec *model.AppSpec) bool {
	return slices.ContainsFunc(spec.Volumes, func(m model.VolumeMount) bool { return m.PerInstance() && !m.Local })
}

// volumes copies all volumes: first those of apps with hooks, each time between their commands, then the others.
func (w *writer) volumes(ctx context.Context) error {
	var apps []hooked // those that are done come last
	for a := range state.Apps.All(w.then) {
		apps = append(apps, hookedOf(w.then, a)...)
		w.reportOutside(a.ID, specOf(w.then, a))
	}
	for rest := slices.Collect(state.Volumes.All(w.then)); ; {
		now := w.Store.Snapshot() // images and other volumes may have taken hours, and instances have moved or started
		apps = append(w.scaledUp(now, apps, rest), apps...)
		if len(apps) == 0 || apps[0].done {
			if len(rest) == 0 {
				return nil
			}
			if err := w.volume(ctx, rest[0].Name); err != nil {
				return err
			}
			rest = rest[1:]
			continue
		}
		for i := range apps {
			apps[i].locate(now)
		}
		var group []hooked
		var names []string
		group, names, apps = together(apps) // with those that are done, if an app that has started since shares a volume
		if err := w.around(ctx, group, names); err != nil {
			return err
		}
		rest = slices.DeleteFunc(rest, func(v *model.Volume) bool { return slices.Contains(names, v.Name) })
		for _, h := range group {
			h.done = true
			apps = append(apps, h)
		}
	}
}

// scaledUp returns the instances with hooks that use one of some volumes now and are not known yet, of apps that had no
// instances when the backup began.
func (w *writer) scaledUp(now *state.Snapshot, known []hooked, volumes []*model.Volume) (late []hooked) {
	for a := range state.Apps.All(now) {
		if was := state.Apps.Get(w.then, a.ID); was != nil && was.Instances > 0 {
			continue
		}
		for _, h := range hookedOf(now, a) {
			h.locate(now)
			if slices.ContainsFunc(volumes, func(v *model.Volume) bool { return slices.Contains(h.volumes, v.Name) }) &&
				!slices.ContainsFunc(known, func(k hooked) bool { return k.name() == h.name() }) {
				late = append(late, h)
			}
		}
	}
	return late
}

// reportOutside names the places outside of volumes where an app may have data.
func (w *writer) reportOutside(app string, spec *model.AppSpec) {
	for _, m := range spec.Volumes {
		if place := m.Outside(); place != "" {
			w.report(fmt.Sprintf("leaving out %s of %s, which is not a volume of the cluster: back it up with another program", place, app))
		}
	}
}

// locate sets the instance and its hooks, and adds volumes.
func (h *hooked) locate(snap *state.Snapshot) {
	fits := func(t *model.Task) bool { return runs(t) && (h.number == anyInstance || t.Instance == h.number) }
	hasHooks := func(t *model.Task) bool { return fits(t) && hooksOf(snap, t) != nil }
	if h.in = cmp.Or(instance(snap, h.app, hasHooks), instance(snap, h.app, fits)); h.in != nil {
		h.hooks = cmp.Or(hooksOf(snap, h.in), &model.BackupHooks{})
	}
	for t := range state.Tasks.By(snap, "app", h.app) {
		if !fits(t) {
			continue
		}
		for _, claim := range command.Claims(snap, t) {
			if !slices.Contains(h.volumes, claim.Volume) {
				h.volumes = append(h.volumes, claim.Volume)
			}
		}
	}
}

// runs reports whether a task, which may be nil, runs on a node that is up.
func runs(t *model.Task) bool {
	return t != nil && t.Status.State == model.TaskRunning && !t.Unreachable()
}

// stays is runs for a task that has not been told to stop.
func stays(t *model.Task) bool { return runs(t) && !t.Stop }

// instance returns a task of an app that fits, if possible a ready one; or nil.
func instance(snap *state.Snapshot, app string, fits func(*model.Task) bool) (in *model.Task) {
	for t := range state.Tasks.By(snap, "app", app) {
		if fits(t) && (in == nil || t.Ready(false) && !in.Ready(false)) {
			in = t
		}
	}
	return in
}

// together returns the first app with all that volumes connect to it, their volumes, and the other apps. A volume's one
// copy must have what each of its apps has prepared.
func together(all []hooked) (group []hooked, volumes []string, others []hooked) {
	others = slices.Clone(all)
	shares := func(h hooked) bool {
		return slices.ContainsFunc(h.volumes, func(v string) bool { return slices.Contains(volumes, v) })
	}
	for i := 0; i >= 0; i = slices.IndexFunc(others, shares) {
		group, volumes = append(group, others[i]), append(volumes, others[i].volumes...)
		others = slices.Delete(others, i, i+1)
	}
	slices.Sort(volumes)
	return group, slices.Compact(volumes), others
}

// around copies volumes between the commands of some apps.
func (w *writer) around(ctx context.Context, apps []hooked, volumes []string) error {
	var tasks []string
	for _, h := range apps {
		if h.in != nil {
			tasks = append(tasks, wordsFor(h.in)...)
		}
	}
	var held *hold
	var refused error
	if len(tasks) > 0 {
		if held, refused = w.holdInTurn(ctx, tasks); refused == nil {
			defer held.release(context.WithoutCancel(ctx))
		}
	}
	var prepared []hooked
	defer func() { // also if the backup ends here: an app that was frozen must go on, and not wait for one that is silent
		var all sync.WaitGroup
		for _, h := range prepared {
			if len(h.hooks.After) > 0 {
				all.Go(func() {
					w.hook("after", h.name(), func() error { return held.after(context.WithoutCancel(ctx), h.in, h.hooks) })
				})
			}
		}
		all.Wait()
	}()
	for _, h := range apps {
		switch {
		case h.in == nil && h.optional:
		case h.in == nil:
			w.lack("before:"+h.name(), errNoInstance)
		case refused != nil:
			w.lack("before:"+h.name(), refused)
		default:
			if err := held.kept(); err != nil { // it may be released by now, and then nobody knows of this app
				w.lack("before:"+h.name(), err)
				continue
			}
			prepared = append(prepared, h)
			if len(h.hooks.Before) > 0 {
				w.hook("before", h.name(), func() error { return held.run(ctx, h.in, h.hooks.Before, h.hooks.Limit()) })
			}
		}
	}
	for _, name := range volumes {
		if err := w.volume(ctx, name); err != nil {
			return err
		}
	}
	for _, h := range prepared {
		if err := held.kept(); err != nil {
			w.lack("before:"+h.name(), err)
		} else if len(h.hooks.Before) > 0 && len(h.hooks.After) > 0 && !stays(state.Tasks.Get(w.Store.Snapshot(), h.in.ID)) {
			w.lack("before:"+h.name(), errors.New("its instance was stopped or lost during the copy, so the app may not have stayed frozen"))
		}
	}
	return nil
}

// hook runs a command of an app. If that fails, the backup is incomplete, but goes on.
func (w *writer) hook(when, app string, run func() error) {
	w.hooks.Lock()
	w.report(fmt.Sprintf("running the command %s the copy in %s", when, app))
	w.hooks.Unlock()
	if err := run(); err != nil {
		w.hooks.Lock()
		defer w.hooks.Unlock()
		w.lack(when+":"+app, err)
	}
}

// run runs a command in an instance.
func (h *hold) run(ctx context.Context, in *model.Task, args []string, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var said restic.LastWords
	code, err := h.Exec(ctx, in, h.latest.Load(), args, &said)
	switch {
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("it has not ended within %s (backup.timeout in the app file)", limit)
	case err != nil || code == 0:
		return err
	case said.String() == "":
		return fmt.Errorf("its exit code is %d, and it has written nothing to standard error", code)
	}
	return fmt.Errorf("its exit code is %d: %s", code, &said)
}

var errNoInstance = errors.New("it has no running instance")
