package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"appliance/node/backup/restic"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// volumes copies all volumes: first those of apps with hooks, each time between their commands, then the others. A
// volume of several such apps is copied for each of them, so that the last copy has what all of them have prepared.
func (w *writer) volumes(ctx context.Context, snap *state.Snapshot) error {
	copied := map[string]bool{}
	for a := range state.Apps.All(snap) {
		release := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release))
		if release == nil || release.Spec.Backup == nil || a.Instances == 0 {
			continue
		}
		if err := w.around(ctx, a.ID, release.Spec.Backup, copied); err != nil {
			return err
		}
	}
	for v := range state.Volumes.All(snap) {
		if copied[v.Name] {
			continue
		}
		if err := w.volume(ctx, v); err != nil {
			return err
		}
	}
	return nil
}

// around copies the volumes of an app between the commands of its hooks.
func (w *writer) around(ctx context.Context, app string, hooks *model.BackupHooks, copied map[string]bool) error {
	snap := w.Store.Snapshot() // images may have taken hours, and instances have moved
	var in *model.Task
	volumes := map[string]bool{}
	for t := range state.Tasks.By(snap, "app", app) {
		if t.Status.State != model.TaskRunning || t.Unreachable() {
			continue
		}
		if in == nil || t.Ready(false) && !in.Ready(false) {
			in = t
		}
		for _, claim := range command.Claims(snap, t) {
			volumes[claim.Volume] = true
		}
	}
	if in == nil {
		w.lack("before:"+app, errors.New("it has no running instance"))
		return nil
	}
	// Also if the backup ends here: an app that was frozen must go on.
	defer w.hook(context.WithoutCancel(ctx), "after", app, in, hooks.After, hooks.Limit())
	w.hook(ctx, "before", app, in, hooks.Before, hooks.Limit())
	for name := range volumes {
		v := state.Volumes.Get(snap, name)
		if v == nil {
			continue
		}
		if err := w.volume(ctx, v); err != nil {
			return err
		}
		copied[name] = true
	}
	return nil
}

// hook runs a command in an instance. If that fails, the backup is incomplete, but goes on.
func (w *writer) hook(ctx context.Context, when, app string, in *model.Task, args []string, limit time.Duration) {
	if len(args) == 0 {
		return
	}
	w.report(fmt.Sprintf("running the command %s the copy in %s", when, app))
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var said restic.FirstWords
	code, err := w.Exec(ctx, in, args, &said)
	for when == "after" && w.unreached(in, err) && sleep.For(ctx, time.Second) == nil {
		code, err = w.Exec(ctx, in, args, &said)
	}
	if err == nil && code != 0 {
		err = fmt.Errorf("its exit code is %d: %s", code, bytes.TrimSpace(said))
	}
	if err != nil {
		w.lack(when+":"+app, err)
	}
}

// unreached reports whether err, of Exec, may only mean that the node of an instance did not answer.
func (w *writer) unreached(in *model.Task, err error) bool {
	now := state.Tasks.Get(w.Store.Snapshot(), in.ID)
	return model.CodeOf(err) == model.CodeUnavailable && now != nil && now.Status.State == model.TaskRunning
}
