package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"appliance/node/backup/restic"
	"appliance/node/core"
	"appliance/raft/archive"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/registry/blob"
	"appliance/registry/ref"
)

// Restored is what a restore has brought back.
type Restored struct {
	Backup
	Apps    int      `json:"apps"`
	Volumes []string `json:"volumes,omitempty"`
	Empty   []string `json:"empty,omitempty"`  // volumes that the backup does not have, or that were left out
	Spread  []string `json:"spread,omitempty"` // local volumes, if they were on more machines than run apps here
	Ran     []string `json:"ran,omitempty"`    // apps that run once, and do not run again
	Frozen  []string `json:"frozen,omitempty"` // apps whose command after the copy had not run when their volumes were copied
	VIP     string   `json:"vip,omitempty"`    // that the other cluster had, and this one does not have
	Tokens  int      `json:"tokens,omitempty"` // for the API; they name the CA of the other cluster
	// NotStarted has the number of instances of apps that write to an NFS server. They are restored with none.
	NotStarted map[string]int `json:"notStarted,omitempty"`
	// Directories has those that apps mount from their machines, by app. No backup has them.
	Directories map[string][]string `json:"directories,omitempty"`
	// Pinned has the apps that run only on a node that this cluster does not have, and its name.
	Pinned map[string]string `json:"pinned,omitempty"`
	// Issuers are those of this cluster, if the other one had none.
	Issuers []string `json:"issuers,omitempty"`
	// Unscheduled says that the other cluster made backups at fixed times, and this one does not.
	Unscheduled bool `json:"unscheduled,omitempty"`
}

// Selection says what is restored.
type Selection struct {
	ID     string `json:"id,omitempty"`     // of the backup; empty: the newest, if that is beyond doubt
	Volume string `json:"volume,omitempty"` // the only one; empty: the whole cluster
	// Without are volumes that begin empty when the whole cluster is restored.
	Without []string `json:"without,omitempty"`
	// Salvage restores what is left of volumes that are damaged in the repository. To read the rest is an error for apps.
	Salvage bool `json:"salvage,omitempty"`
}

// command returns the one that restores s, which has an ID.
func (s Selection) command(p Place) string {
	out := "appliance backup restore " + p.Repository + " " + s.ID
	if s.Volume != "" {
		out += " --volume " + s.Volume
	}
	if len(s.Without) > 0 {
		out += " --without " + strings.Join(s.Without, ",")
	}
	if s.Salvage {
		out += " --salvage"
	}
	return out
}

// Restore fills this cluster, which must be empty, from a backup. The cluster keeps its own identity, CA and nodes. Apps
// start when everything is here. The name of a volume that the backup does not know is an error with CodeNotFound.
//
// If one volume is selected, it is added to this cluster as a snapshot with the time of the backup in its name, and
// nothing that the cluster has is changed. Without an id it comes from the newest backup that has it.
func (s *Service) Restore(ctx context.Context, p Place, what Selection, report func(string)) (out Restored, err error) {
	repo, err := p.open(ctx, report)
	if err != nil {
		return out, err
	}
	defer repo.Close()
	repo.Owner = s.Node
	err = repo.Reading(ctx, func(ctx context.Context) error {
		from, err := find(ctx, repo, p, what.ID, what.Volume, report)
		if err != nil {
			return err
		}
		out.Backup = describe(from)
		files, err := repo.Files(ctx, from)
		if err != nil {
			return err
		}
		r := &reader{Service: s, repo: repo, report: report, files: files, place: p, what: what}
		if err := r.Sync(ctx); err != nil {
			return core.Unavailable(err)
		}
		restore := r.cluster
		if what.Volume != "" {
			restore = r.volume
		}
		return s.Volumes.ExplainFull(restore(ctx, &out)) // no error of a write to the repository counts
	})
	if c := state.Clusters.Get(s.Store.Snapshot(), out.ClusterID); c != nil && c.BackedUp.Equal(out.Time) && (len(out.Damaged) > 0 || errors.Is(err, restic.ErrDamaged)) {
		s.failed(ctx, p, out.Backup, "a restore has found that one damaged: "+out.ID+" in "+p.Repository) // the doctor would still count on it
	}
	return out, p.explain(err)
}

// find returns the backup whose id begins with id, or the newest.
func find(ctx context.Context, repo *restic.Repository, p Place, id, volume string, report func(string)) (restic.Snapshot, error) {
	all, damage := backups(ctx, repo)
	if damage != nil && (id == "" || !errors.Is(damage, restic.ErrDamaged)) { // the damaged one may be the newest
		return restic.Snapshot{}, damage
	}
	all = slices.DeleteFunc(all, func(s restic.Snapshot) bool { return !strings.HasPrefix(s.ID.String(), id) })
	switch {
	case len(all) == 0 && damage != nil:
		return restic.Snapshot{}, damage
	case len(all) == 0:
		return restic.Snapshot{}, model.Errorf(model.CodeNotFound, "there is no such backup in %s", p.Repository).Try("list them: appliance backup list %s", p.Repository)
	case len(all) > 1 && id != "":
		return restic.Snapshot{}, model.Errorf(model.CodeInvalid, "%d backups begin with %s", len(all), id).Try("give more of the id")
	case id != "":
		return all[0], nil
	case volume != "":
		return newestWith(ctx, repo, all, p, volume, report)
	}
	last := all[len(all)-1]
	return last, cmp.Or(checkOneCluster(all, p, ""), checkOrder(all, p, ""), checkComplete(all, lastComplete(all, describe(last).Damaged...), p, ""))
}

// newestWith returns the newest backup that has a volume, whatever else it lacks. If none has, it returns the newest.
func newestWith(ctx context.Context, repo *restic.Repository, all []restic.Snapshot, p Place, volume string, report func(string)) (restic.Snapshot, error) {
	part, flags := volumeDir+volume, " --volume "+volume
	if err := cmp.Or(checkOneCluster(all, p, flags), checkOrder(all, p, flags)); err != nil {
		return restic.Snapshot{}, err
	}
	for i, s := range slices.Backward(all) {
		files, err := repo.Files(ctx, s)
		if err != nil {
			return s, err
		}
		if _, ok := files[part+volumeExt]; !ok {
			continue
		}
		b := describe(s)
		if i < len(all)-1 {
			report(fmt.Sprintf("backup %s is the newest that has volume %s; later ones do not", b.ID, volume))
		}
		if slices.Contains(b.Damaged, part) {
			return s, checkComplete(all[:i+1], lastIntact(all[:i], part), p, flags)
		}
		if b.Flaws() != "" { // it may be the command that prepares this volume
			report(fmt.Sprintf("backup %s has volume %s, but %s", b.ID, volume, b.Flaws()))
		}
		return s, nil
	}
	return all[len(all)-1], nil
}

// checkOneCluster returns an error if the newest backup may be of the wrong cluster. flags end the command that it suggests.
func checkOneCluster(all []restic.Snapshot, p Place, flags string) error {
	newest := map[string]string{} // by id of the cluster
	for _, s := range all {
		b := describe(s)
		newest[b.ClusterID] = fmt.Sprintf("%s of %s, %s", b.Time.Local().Format(time.DateTime), b.Cluster, b.ID)
	}
	if len(newest) > 1 {
		return model.Errorf(model.CodeConflict, "%s has backups of %d clusters", p.Repository, len(newest)).
			Because("their newest are: %s", strings.Join(slices.Sorted(maps.Values(newest)), "; ")).
			Try("name one: appliance backup restore %s BACKUP%s; nothing was changed", p.Repository, flags)
	}
	return nil
}

// checkOrder returns an error if a wrong clock may have made an earlier backup the last one.
func checkOrder(all []restic.Snapshot, p Place, flags string) error {
	last := all[len(all)-1]
	if len(all) == 1 || !inFuture(last) {
		return nil
	}
	return model.Errorf(model.CodeConflict, "it is not known which backup is the newest").
		Because("%s is of %s, which is in the future: the clock of its master was wrong, or that of this one is", describe(last).ID, last.Time.Local().Format(time.DateTime)).
		Try("list them: appliance backup list %s; then name one: appliance backup restore %[1]s BACKUP%s; nothing was changed", p.Repository, flags)
}

// checkComplete returns an error if the newest backup has flaws. It suggests the one with the index better, unless that is -1.
func checkComplete(all []restic.Snapshot, better int, p Place, flags string) error {
	last := describe(all[len(all)-1])
	if last.Flaws() == "" {
		return nil
	}
	fix := fmt.Sprintf("to do without these parts: appliance backup restore %s %s%s", p.Repository, last.ID, flags)
	if better >= 0 {
		b := describe(all[better])
		fix = fmt.Sprintf("restore the one of %s (%s): appliance backup restore %s %s%s; %s", b.Time.Local().Format(time.DateTime), cmp.Or(b.Flaws(), "it is complete"), p.Repository, b.ID, flags, fix)
	}
	return model.Errorf(model.CodeConflict, "the newest backup is not complete").Because("%s", last.Flaws()).Try("%s; nothing was changed", fix)
}

// reader restores the files of one backup.
type reader struct {
	*Service
	repo   *restic.Repository
	report func(string)
	files  map[string]restic.File
	place  Place
	what   Selection
}

// named reports whether the user has chosen the backup, and so accepts that it is not complete.
func (r *reader) named() bool { return r.what.ID != "" }

func (r *reader) cluster(ctx context.Context, out *Restored) error {
	if state.Clusters.Get(r.Store.Snapshot(), out.ClusterID) != nil {
		return model.Errorf(model.CodeConflict, "the backup is of this cluster").Because("a whole backup can only fill a new one").
			Try("get the data of one volume back with --volume NAME; nothing was changed")
	}
	if full := command.CheckEmpty(r.Store.Snapshot()); full != nil {
		return model.Errorf(model.CodeConflict, "the backup is of another cluster, and this one is not empty").Because("%s", full.Why).
			Try("a restore that was interrupted at its end may have filled it: see appliance ps and appliance doctor. " +
				"Otherwise restore on a new machine after appliance init, or one volume with --volume NAME; nothing was changed")
	}
	head, store, err := r.state(ctx)
	if err != nil {
		return err
	}
	then := store.Snapshot()
	keys, err := r.keys(ctx, out)
	if err != nil {
		return err
	}
	allKeys := !slices.ContainsFunc(slices.Concat(out.Missing, out.Damaged), IsKey)
	unsure := false // whether the state may have the volumes after an error
	volumes, err := r.volumes(ctx, then, out)
	if err == nil {
		err = r.images(ctx, out)
	}
	if err == nil {
		r.report(fmt.Sprintf("restoring the state of %s", head.Time.Local().Format(time.DateTime)))
		for id, key := range keys {
			err = errors.Join(err, r.Keys.AddSealKey(id, key))
		}
		out.NotStarted = writersOfNFS(then)
		if err = errors.Join(err, scaleToZero(store, out.NotStarted)); err == nil {
			unsure, err = r.commit(ctx, head, store, volumes, withoutData(then, out), allKeys)
		}
	}
	if unsure {
		for _, v := range volumes {
			r.Volumes.DiscardLater(v)
		}
		_ = r.reseal(ctx) // in case the entry is stored; err says more
		return err
	}
	if err != nil {
		for _, v := range volumes {
			err = errors.Join(err, r.discard(ctx, v))
		}
		return err
	}
	out.Apps, out.Tokens, out.VIP = state.Apps.Count(then), state.APITokens.Count(then), command.OtherVIP(r.Store.Snapshot(), then)
	out.Frozen, out.Unscheduled = frozenIn(then, out.Volumes), hasSchedule(then) && !hasSchedule(r.Store.Snapshot())
	out.Spread, out.Issuers = spread(then, r.Store.Snapshot()), newIssuers(then, r.Store.Snapshot())
	out.Directories, out.Pinned = leftOnMachines(then, r.Store.Snapshot())
	if err = r.reseal(ctx); !allKeys && errors.Is(err, fs.ErrNotExist) { // the result names the key
		err = nil
	}
	if len(out.Volumes) > 0 && state.HasLeft(r.Store.Snapshot(), r.Node) { // its check for only copies came before the entry
		return model.Errorf(model.CodeConflict, "the cluster was restored, but its volumes will be lost").Because("this master has their only copies, and has left the cluster at the same moment").
			Try("restore into a new cluster: appliance init, then %s", Selection{ID: out.ID, Without: r.what.Without, Salvage: r.what.Salvage}.command(r.place))
	}
	// Parts that were here for more than an hour before the state named them may be gone.
	if err := errors.Join(err, r.images(ctx, out)); err != nil {
		return model.Errorf(model.CodeUnavailable, "the cluster was restored, but not completely").Because("%v", err).Try("see what is missing: appliance doctor")
	}
	return nil
}

// resealTime limits reseal.
const resealTime = time.Minute

// reseal gives the restored secrets this cluster's key, also after an interruption: no other master has that of the backup.
func (r *reader) reseal(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resealTime)
	defer cancel()
	_ = r.Sync(ctx) // without an answer, this master may not have the entry yet
	return r.Keys.ResealAll(ctx)
}

// discard deletes a volume of a restore that has failed. If the state was refused, the same entry has added it anyway.
func (r *reader) discard(ctx context.Context, v model.Volume) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recordTime)
	defer cancel()
	_ = r.Sync(ctx) // else a row may stay, whose volume the doctor reports as gone
	if row := state.Volumes.Get(r.Store.Snapshot(), v.Name); row != nil && row.Identity() == v.Identity() {
		_, err := command.Do(ctx, r.Proposer, command.NewDeleteVolume(r.Store.Snapshot(), row, time.Now().UTC())) // its master deletes the data
		return err
	}
	return r.Volumes.Discard(v)
}

// volume restores one volume, with the settings that it had.
func (r *reader) volume(ctx context.Context, out *Restored) error {
	name := r.what.Volume
	file, err := r.stateFile(ctx, maxStateRead)
	if err != nil {
		return err
	}
	_, then, err := archive.Load(bytes.NewReader(file), int64(len(file)))
	if err != nil {
		return err
	}
	_, ok := r.files[volumeDir+name+volumeExt]
	like := state.Volumes.Get(then.Snapshot(), name)
	if !ok || like == nil {
		var all []string
		for v := range state.Volumes.All(then.Snapshot()) {
			if _, ok := r.files[volumeDir+v.Name+volumeExt]; ok {
				all = append(all, v.Name)
			}
		}
		return model.Errorf(model.CodeNotFound, "backup %s has no volume %s", out.ID, name).Because("it has: %.1000s", cmp.Or(strings.Join(all, ", "), "none")).
			Try("name one of these, or another backup: appliance backup list %s", r.place.Repository)
	}
	out.Damaged = slices.DeleteFunc(out.Damaged, func(part string) bool { return part != volumeDir+name })
	out.Frozen = frozenIn(then.Snapshot(), []string{name})
	return r.readVolume(ctx, name, out, func(in io.Reader) error {
		made, err := r.Volumes.Import(ctx, like, out.Time, in)
		out.Volumes = []string{made}
		return err
	})
}

// readVolume gives the archive of a volume to use. If that is damaged, the error says what else can be done.
func (r *reader) readVolume(ctx context.Context, name string, out *Restored, use func(io.Reader) error) (err error) {
	r.report("restoring volume " + name)
	part := volumeDir + name
	if r.what.Salvage {
		err = r.salvage(ctx, part, out, use)
	} else {
		err = use(r.repo.Read(ctx, r.files[part+volumeExt]))
	}
	if !errors.Is(err, restic.ErrDamaged) {
		return err
	}
	out.Damaged = append(out.Damaged, part)
	fix, more := "try another backup, but they share data that has not changed", r.what
	if more.ID, more.Salvage = out.ID, true; !r.what.Salvage {
		fix += ". To restore what is left of its files: " + more.command(r.place)
	}
	if more.Salvage, more.Without = r.what.Salvage, slices.Concat(more.Without, []string{name}); more.Volume == "" {
		fix += ". To restore the rest, with that volume empty: " + more.command(r.place)
	}
	return model.Errorf(model.CodeInvalid, "volume %s is damaged in backup %s", name, out.ID).Because("%v", err).Try("%s", fix)
}

// maxStateRead limits the bytes of a state that is only looked at.
const maxStateRead = 1 << 30

// stateFile reads the state's file, if that has at most limit bytes.
func (r *reader) stateFile(ctx context.Context, limit uint64) ([]byte, error) {
	f, ok := r.files[stateFile]
	if !ok {
		return nil, model.Errorf(model.CodeInvalid, "this is no backup of a cluster").Because("it has no file %s", stateFile)
	}
	if uint64(f.Size) > limit {
		return nil, model.Errorf(model.CodeInvalid, "the state of this backup cannot be restored").Because("it has more than %d MiB", limit>>20).
			Try("name an earlier backup; up to %d MiB, --volume NAME restores single volumes", maxStateRead>>20)
	}
	return io.ReadAll(r.repo.Read(ctx, f))
}

// state reads the state's file, and checks whether this cluster can take it.
func (r *reader) state(ctx context.Context) (archive.Header, *state.Store, error) {
	file, err := r.stateFile(ctx, r.maxState())
	if err != nil {
		return archive.Header{}, nil, err
	}
	head, store, refusal := command.LoadArchive(r.Store.Snapshot(), bytes.NewReader(file), int64(len(file)), true)
	if refusal != nil {
		return head, nil, refusal
	}
	return head, store, nil
}

// keys reads those of the secrets, by id. Of a named backup it leaves out damaged ones: all backups share them.
func (r *reader) keys(ctx context.Context, out *Restored) (map[string][]byte, error) {
	keys := map[string][]byte{}
	for name, f := range r.files {
		if !IsKey(name) {
			continue
		}
		key, err := io.ReadAll(r.repo.Read(ctx, f))
		switch damaged := errors.Is(err, restic.ErrDamaged); {
		case damaged && r.named():
			out.Damaged = append(out.Damaged, name)
		case damaged:
			return nil, model.Errorf(model.CodeInvalid, "a key of secrets is damaged in backup %s", out.ID).Because("%s: %v", name, err).
				Try("to do without it, and set its secrets again: appliance backup restore %s %s", r.place.Repository, out.ID)
		case err != nil:
			return nil, err
		default:
			keys[strings.TrimPrefix(name, keyDir)] = key
		}
	}
	return keys, nil
}

// volumes makes the volumes of the backup on this master. The state does not have them yet.
func (r *reader) volumes(ctx context.Context, then *state.Snapshot, out *Restored) (made []model.Volume, err error) {
	for _, name := range r.what.Without {
		if state.Volumes.Get(then, name) == nil {
			return nil, model.Errorf(model.CodeNotFound, "backup %s has no volume %s", out.ID, name).Try("correct --without; nothing was changed")
		}
	}
	for v := range state.Volumes.All(then) {
		next := r.Volumes.Empty(v.Name)
		if _, ok := r.files[volumeDir+v.Name+volumeExt]; ok && !slices.Contains(r.what.Without, v.Name) {
			err := r.readVolume(ctx, v.Name, out, func(in io.Reader) (err error) {
				next, err = r.Volumes.Restore(ctx, v.Name, in)
				return err
			})
			if err != nil {
				return made, err
			}
			out.Volumes = append(out.Volumes, v.Name)
		} else {
			out.Empty = append(out.Empty, v.Name)
		}
		if !v.Local { // that is created on the node of its first task
			made = append(made, next.WithSettings(v))
		}
	}
	return made, nil
}

// images stores the parts of images that are missing, and replicates all. Of a named backup it leaves out those that are
// damaged: all backups share them, and an image can be built again.
func (r *reader) images(ctx context.Context, out *Restored) error {
	r.report("restoring images")
	for _, name := range slices.Sorted(maps.Keys(r.files)) {
		digest, ok := strings.CutPrefix(name, imageDir)
		if !ok || slices.Contains(out.Damaged, name) {
			continue
		}
		d := ref.Digest(digest)
		if _, err := r.Images.Stat(ctx, d); err != nil {
			_, err := r.Received.Put(d, r.repo.Read(ctx, r.files[name]))
			switch damaged := errors.Is(err, restic.ErrDamaged) || errors.Is(err, blob.ErrDigest); {
			case damaged && r.named():
				r.report(fmt.Sprintf("leaving out %s: %v; appliance doctor will name the apps whose image you must build or push again", name, err))
				out.Damaged = append(out.Damaged, name)
				continue
			case damaged:
				return model.Errorf(model.CodeInvalid, "a part of an image is damaged in backup %s", out.ID).Because("%s: %v", name, err).
					Try("to do without such parts, and build or push their images again: appliance backup restore %s %s", r.place.Repository, out.ID)
			case err != nil:
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		if _, err := r.Images.Replicate(ctx, d); errors.Is(err, blob.ErrUnavailable) {
			return model.Errorf(model.CodeUnavailable, "too few masters have stored the images of the backup").Because("%v", err).
				Try("see which masters answer and have space: appliance doctor; then repeat the command")
		} else if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// withoutData returns the tasks that have run once on a volume that begins empty, and must do so again. It notes the
// apps of the others.
func withoutData(then *state.Snapshot, out *Restored) (again []string) {
	for t := range state.Tasks.All(then) {
		switch {
		case !state.HasRunOnce(then, t):
		case slices.ContainsFunc(command.Claims(then, t), func(c model.Claim) bool { return !c.ReadOnly && slices.Contains(out.Empty, c.Volume) }):
			again = append(again, t.ID)
		case !slices.Contains(out.Ran, t.App):
			out.Ran = append(out.Ran, t.App)
		}
	}
	return again
}

// frozenIn returns the apps that write to one of these volumes, and have commands for both before and after its copy.
func frozenIn(then *state.Snapshot, volumes []string) (apps []string) {
	writes := func(c model.Claim) bool { return !c.ReadOnly && slices.Contains(volumes, c.Volume) }
	for t := range state.Tasks.All(then) {
		if h := hooksOf(then, t); runs(t) && h != nil && len(h.Before) > 0 && len(h.After) > 0 && slices.ContainsFunc(command.Claims(then, t), writes) {
			apps = append(apps, t.App)
		}
	}
	slices.Sort(apps)
	return slices.Compact(apps)
}

// commit replaces the state, and adds the volumes in the same entry: else apps would start with
// empty ones.
func (r *reader) commit(ctx context.Context, head archive.Header, then *state.Store, volumes []model.Volume, again []string, allKeys bool) (unsure bool, err error) {
	id := pki.ShortID()
	defer func() {
		if err != nil && !unsure { // an entry that is on its way needs the pieces
			r.unstage(ctx, id)
		}
	}()
	if err := command.PrepareRestore(ctx, r.Proposer, id, head, then, true, time.Now().UTC()); err != nil {
		return false, err
	}
	if state.HasLeft(r.Store.Snapshot(), r.Node) {
		return false, model.Errorf(model.CodeConflict, "the cluster was not restored, and nothing has changed").Because("this master has left the cluster").
			Try("repeat the command on another master")
	}
	level := command.ClusterLevel(r.Store.Snapshot())
	all := []command.Command{&command.EndRestore{ID: id, Commit: true, At: time.Now().UTC(), Foreign: true,
		WithData: level >= command.LevelRestoreWithData, WithKeys: allKeys && level >= command.LevelRestoreWithKeys}}
	all = append(all, &command.ForgetTasks{Tasks: again})
	for _, v := range volumes {
		all = append(all, &command.PutVolume{Volume: v})
	}
	batch, err := command.NewBatch(all...)
	if err != nil {
		return false, err
	}
	res, err := command.Do(ctx, r.Proposer, batch)
	if err != nil {
		return command.Unsure(res, err), err
	}
	return false, res.Refusal()
}

// unstage deletes the pieces of the state that a restore has stored before it has failed.
func (r *reader) unstage(ctx context.Context, id string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recordTime)
	defer cancel()
	if _, err := command.Do(ctx, r.Proposer, &command.EndRestore{ID: id, At: time.Now().UTC()}); err != nil {
		r.Log.Warn("pieces of a failed restore stay in the state until the next one", "err", err)
	}
}
