package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// Clone makes the volume to, with what the volume from has at one moment during the call. It has the limit of from, and is
// of the environment env, if that is not "". This master serves it. It fails with CodeNotFound if from is
// missing, and with CodeConflict if that is local or the name to is taken.
func (v *Service) Clone(ctx context.Context, from, to, env string) error {
	return v.clone(ctx, from, to, false, func(source model.Volume) *model.Volume {
		source.Env = env
		return &source
	})
}

// Replace is Clone to a volume that exists and that no task mounts. That loses its data, and keeps its settings. If it was
// removed, a snapshot of it brings it back, with the settings of that. It fails with CodeConflict if to is in use, or
// is deleted or restored meanwhile.
func (v *Service) Replace(ctx context.Context, from, to string) error {
	if state.Volumes.Get(v.Store.Snapshot(), to) == nil && isSnapshot(from, to) {
		return v.clone(ctx, from, to, false, sameSettings)
	}
	return v.clone(ctx, from, to, true, func(model.Volume) *model.Volume { return state.Volumes.Get(v.Store.Snapshot(), to) })
}

// Snapshot is Clone to a volume with all settings of the original, and the time in its name, which it returns.
// If another snapshot has that name, it waits for the next second.
func (v *Service) Snapshot(ctx context.Context, of string) (string, error) {
	for range snapshotAttempts {
		now := time.Now()
		name := snapshotName(of, now)
		err := v.clone(ctx, of, name, false, sameSettings)
		if model.CodeOf(err) != model.CodeConflict || state.Volumes.Get(v.Store.Snapshot(), name) == nil {
			return name, err
		}
		if err := sleep.For(ctx, time.Until(now.Truncate(time.Second).Add(time.Second))); err != nil {
			return "", err
		}
	}
	return "", model.Errorf(model.CodeConflict, "no snapshot of %s was made", of).Because("others are made at the same time, and each second has one name").Try("try again")
}

func sameSettings(source model.Volume) *model.Volume { return &source }

// snapshotAttempts limits how many names Snapshot tries.
const snapshotAttempts = 5

// Import is Snapshot for what Backup has written at some time. The original need not exist any more. It fails with
// CodeConflict if a volume has the resulting name.
func (v *Service) Import(ctx context.Context, of *model.Volume, at time.Time, in io.Reader) (string, error) {
	name := snapshotName(of.Name, at)
	if state.Volumes.Get(v.Store.Snapshot(), name) != nil {
		return name, taken(name).Try("use that one, or delete it first: appliance volumes rm %s", name)
	}
	made, err := v.Restore(ctx, name, in)
	return name, v.finish(ctx, made, err, of, nil)
}

// snapshotTime is the layout of the end of a snapshot's name.
const snapshotTime = ".20060102-150405"

// isSnapshot reports whether name is that of a snapshot of a volume.
func isSnapshot(name, of string) bool {
	at, err := time.Parse(snapshotTime, name[max(0, len(name)-len(snapshotTime)):])
	return err == nil && snapshotName(of, at) == name
}

// snapshotName shortens a name that leaves no room for the time. A checksum stands for its end, where the volumes of
// instances differ.
func snapshotName(of string, at time.Time) string {
	suffix := at.UTC().Format(snapshotTime)
	if !model.ValidVolumeName(of+suffix) && model.ValidVolumeName(of) {
		of = fmt.Sprintf("%.38s-%08x", of, crc32.ChecksumIEEE([]byte(of)))
	}
	return of + suffix
}

// clone does the work of Clone and Replace. After the copy, settings returns the volume whose settings the new one gets, or nil if
// that was removed meanwhile.
func (v *Service) clone(ctx context.Context, from, to string, replace bool, settings func(source model.Volume) *model.Volume) error {
	snap := v.Store.Snapshot()
	source, old := state.Volumes.Get(snap, from), state.Volumes.Get(snap, to)
	switch {
	case source == nil:
		return model.UnknownVolume(from)
	case old == nil && replace:
		return model.UnknownVolume(to)
	case source.Local || old != nil && old.Local:
		return model.Errorf(model.CodeConflict, "volume %s cannot be copied to %s", from, to).Because("local volumes are directories on the disks of their nodes").
			Try("copy files with appliance volumes cp")
	case from == to:
		return model.Errorf(model.CodeInvalid, "volume %s cannot be copied to itself", from).Try("name two volumes; list them with: appliance volumes")
	case replace && isSnapshot(to, from):
		return model.Errorf(model.CodeInvalid, "%s is a snapshot of %s, and would lose its data", to, from).Because("the volume comes first, then its snapshot").
			Try("to return to the snapshot: appliance volumes restore %s %s; nothing was changed", from, to)
	case old != nil && !replace:
		return taken(to)
	case replace:
		if err := command.CheckUnused(snap, to); err != nil { // the log decides, but the copy may take hours
			return err
		}
	}
	made, err := v.duplicate(ctx, source, to)
	if err == nil && replace {
		err = v.awaitCurrent(ctx, to)
	}
	like := settings(*source)
	if err == nil && replace && (like == nil || like.Identity() != old.Identity()) { // the user has not given up the data of another one
		err = model.Errorf(model.CodeConflict, "volume %s was not restored", to).Because("another command has deleted or restored it meanwhile").
			Try("see what it has now: appliance volumes ls %s", to)
	}
	return v.finish(ctx, made, err, like, old)
}

// awaitCurrent returns when this master has the newest state. One that cannot store the log would have the others delete a
// volume, and never serve its successor.
func (v *Service) awaitCurrent(ctx context.Context, volume string) error {
	ctx, cancel := context.WithTimeout(ctx, currentTime)
	defer cancel()
	for !v.sync(ctx) {
		if sleep.For(ctx, retryEvery) != nil {
			return model.Errorf(model.CodeUnavailable, "volume %s was not restored, and nothing has changed", volume).Because("this master cannot get the newest state").
				Try("see whether it has a leader, and whether its disk works: appliance doctor; or repeat the command on another master")
		}
	}
	return nil
}

// currentTime limits the waits for the state before and after a copy is installed. That may have taken hours, and should
// outlast an election.
const currentTime = 30 * time.Second

// finish installs what Restore has made with the settings of like, or deletes it after an error. For old see install.
func (v *Service) finish(ctx context.Context, made model.Volume, err error, like, old *model.Volume) error {
	unsure := false
	if err == nil {
		unsure, err = v.install(ctx, made.WithSettings(like), old)
	}
	if unsure {
		v.DiscardLater(made)
	} else if err != nil && made.ID != "" {
		err = errors.Join(err, v.Discard(made))
	}
	return err
}

// duplicate makes a volume on this master with the data of another one. It is not in the state yet.
func (v *Service) duplicate(ctx context.Context, source *model.Volume, to string) (model.Volume, error) {
	r, w := io.Pipe()
	done := make(chan struct{})
	reading, stop := context.WithCancel(ctx)
	go func() {
		defer close(done)
		out := &wire.WatchedWriter{Writer: w}
		w.CloseWithError(v.follow(reading, source, func(now *model.Volume) (bool, error) {
			err := v.Backup(reading, now, out)
			return !out.Used.Load(), err
		}))
	}()
	made, err := v.Restore(ctx, to, r)
	r.CloseWithError(errors.New("the copy has ended"))
	stop()
	<-done
	if err = v.ExplainFull(err); err == nil || ctx.Err() != nil || errors.As(err, new(*model.Error)) {
		return made, err
	}
	failed := model.Errorf(model.CodeUnavailable, "volume %s was not copied, and nothing has changed", source.Name)
	if identified(v.Store.Snapshot(), source.Identity()) == nil {
		return made, failed.Because("it was deleted or restored meanwhile").Try("list the volumes: appliance volumes")
	}
	return made, failed.Because("%v", err).Try("run the command again: a copy ends when its volume gets another master. If this machine cannot reach that one, run it on another master; see: appliance doctor")
}

// install adds a new volume to the state, in place of old unless that is nil. After an
// error, unsure means that the state may have it nevertheless, so that its data must stay.
func (v *Service) install(ctx context.Context, made model.Volume, old *model.Volume) (unsure bool, err error) {
	if state.HasLeft(v.Store.Snapshot(), v.Node.ID) {
		return false, model.Errorf(model.CodeConflict, "volume %s was not made, and nothing has changed", made.Name).Because("this master has left the cluster").
			Try("repeat the command on another master")
	}
	var all []command.Command
	if old != nil {
		all = append(all, command.NewDeleteVolume(v.Store.Snapshot(), old, time.Now().UTC()))
	}
	batch, err := command.NewBatch(append(all, &command.PutVolume{Volume: made})...)
	if err != nil {
		return false, err
	}
	res, err := command.Do(ctx, v.Proposer, batch)
	if err != nil {
		return command.Unsure(res, err), err
	}
	ctx, cancel := context.WithTimeout(ctx, currentTime)
	defer cancel()
	if err := v.Store.WaitIndex(ctx, res.Index); err != nil {
		return true, model.Errorf(model.CodeUnavailable, "volume %s may have been made, but is not served", made.Name).Because("this master has its only copy, and cannot get the newest state").
			Try("see whether its disk works: appliance doctor; or on another master, delete the volume and repeat the command")
	}
	if now := state.Volumes.Get(v.Store.Snapshot(), made.Name); now == nil || now.Identity() != made.Identity() {
		return false, cmp.Or[error](res.Refusal(), taken(made.Name))
	}
	if state.HasLeft(v.Store.Snapshot(), v.Node.ID) { // its check for only copies may have come before the entry
		return true, model.Errorf(model.CodeConflict, "volume %s will be lost", made.Name).Because("this master has its only copy, and has left the cluster at the same moment").
			Try("on another master, delete it and repeat the command: appliance volumes rm %s", made.Name)
	}
	return false, nil // also if the old one was deleted a moment before
}

func taken(name string) *model.Error {
	return model.Errorf(model.CodeConflict, "a volume is called %s already", name).Try("choose another name, or delete it first: appliance volumes rm %s", name)
}
