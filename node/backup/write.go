package backup

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"appliance/nfs/store"
	"appliance/node/backup/restic"
	"appliance/node/core"
	"appliance/raft/archive"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/registry/blob"
	"appliance/registry/ref"
)

// writer adds the files of one backup to a repository.
type writer struct {
	*Service
	then   *state.Snapshot // the state of the backup
	repo   *restic.Repository
	report func(string)
	files  map[string]restic.File
	tags   []string
	hooks  sync.Mutex // for report and tags, while commands of several apps run
}

// write stores all files of a backup. The snapshot has its tags also after an error.
func (s *Service) write(ctx context.Context, repo *restic.Repository, report func(string)) (restic.Snapshot, error) {
	made := restic.Snapshot{Time: time.Now().UTC(), Username: "root", Program: "appliance " + s.Version}
	if err := s.Sync(ctx); err != nil {
		return made, core.Unavailable(err)
	}
	snap := s.Store.Snapshot()
	for c := range state.Clusters.All(snap) {
		made.Hostname, made.Paths = c.Name, []string{"/" + c.ID}
	}
	earlier, err := s.newest(ctx, repo)
	if err != nil {
		return made, err
	}
	w := &writer{Service: s, then: snap, repo: repo, report: report, files: map[string]restic.File{}}
	for _, part := range []func() error{
		func() error { return w.state(ctx, made.Time) },
		func() error { return w.images(ctx, earlier) },
		func() error { return w.volumes(ctx) },
	} {
		err := part()
		if made.Tags = w.tags; err != nil {
			return made, err
		}
	}
	return repo.Prepare(ctx, made, w.files)
}

// newest returns the files of this cluster's newest backup, none if there is no backup or that is damaged.
func (s *Service) newest(ctx context.Context, repo *restic.Repository) (map[string]restic.File, error) {
	all, err := s.own(ctx, repo, "")
	if errors.Is(err, restic.ErrDamaged) { // the others can be used
		s.Log.Warn("a backup cannot be read", "err", err)
		err = nil
	}
	if err != nil || len(all) == 0 {
		return nil, err
	}
	files, err := repo.Files(ctx, all[len(all)-1])
	if errors.Is(err, restic.ErrDamaged) {
		s.Log.Warn("the last backup is damaged", "err", err)
		return nil, nil
	}
	return files, err
}

// errSource wraps the error of whoever writes a file, and not of the repository.
type errSource struct{ error }

func (e errSource) Unwrap() error { return e.error }

// put adds a file.
func (w *writer) put(ctx context.Context, name string, write func(io.Writer) error) error {
	in, out := io.Pipe()
	var wrote error
	var writing sync.WaitGroup
	writing.Go(func() { wrote = write(out); out.CloseWithError(wrote) })
	f, err := w.repo.Write(ctx, in)
	in.Close()
	writing.Wait()
	if wrote != nil && (err == nil || !errors.Is(wrote, io.ErrClosedPipe)) { // with io.EOF, Write has no error
		return errSource{wrote}
	}
	w.files[name] = f
	return err
}

// tolerate gets the error of put for what a backup can do without, and returns nil if that only could not be read.
func (w *writer) tolerate(ctx context.Context, what string, err error) error {
	var source errSource
	if ctx.Err() == nil && errors.As(err, &source) {
		w.lack(what, err)
		return nil
	}
	return err
}

// lack records that the backup is incomplete.
func (w *writer) lack(what string, err error) {
	w.Log.Warn("a backup lacks a part", "part", what, "err", err)
	w.report(fmt.Sprintf("%s has failed: %v", what, err))
	if !slices.Contains(w.tags, missingTag+what) {
		w.tags = append(w.tags, missingTag+what)
	}
}

func (w *writer) state(ctx context.Context, now time.Time) error {
	w.report("copying the state")
	keys, failed := w.Keys.SealKeys(w.then)
	for id, err := range failed {
		w.lack(keyDir+id, err)
	}
	for id, key := range keys {
		if err := w.put(ctx, keyDir+id, func(to io.Writer) error { _, err := to.Write(key); return err }); err != nil {
			return err
		}
	}
	err := w.put(ctx, stateFile, func(to io.Writer) error {
		return archive.Write(to, w.then, archive.Header{Time: now, Term: w.Term(), Version: w.Version})
	})
	if size := uint64(w.files[stateFile].Size); err == nil && size > w.maxState() { // its volumes can be restored one by one
		w.lack("state", fmt.Errorf("it has %d MiB, and only %d can be restored: delete large keys and values", size>>20, w.maxState()>>20))
	}
	return err
}

// images adds all blobs of the registry. Those of an earlier backup are not read again: a digest
// never changes its content.
func (w *writer) images(ctx context.Context, earlier map[string]restic.File) error {
	all := imageBlobs(w.then)
	w.report(fmt.Sprintf("copying %d parts of images", len(all)))
	for _, d := range all {
		name := imageDir + string(d)
		if f, ok := earlier[name]; ok && w.repo.Has(f) {
			w.files[name] = f
			continue
		}
		write := func(to io.Writer) error { return w.copyBlob(ctx, d, to) }
		err := w.put(ctx, name, write)
		if errors.Is(err, blob.ErrCorrupt) {
			w.report(name + " was damaged on this master's disk: asking the others for it")
			err = w.put(ctx, name, write)
		}
		if errors.Is(err, blob.ErrUnknown) && w.GivenUp(w.then, d) {
			w.report("leaving out " + name + ", which no master has and no running app needs")
			continue
		}
		if errors.Is(err, blob.ErrUnknown) {
			err = fmt.Errorf("%w; start all masters, and if none has it, build or push the image again", err)
		}
		if err := w.tolerate(ctx, name, err); err != nil {
			return err
		}
	}
	return nil
}

// copyBlob writes a part of an image, and fails if that is damaged. The store does not notice damage after its first look.
func (w *writer) copyBlob(ctx context.Context, d ref.Digest, to io.Writer) error {
	content, err := w.Images.Open(ctx, d)
	if err != nil {
		return err
	}
	defer content.Close()
	sum := d.Hash()
	if _, err := io.Copy(io.MultiWriter(to, sum), content); err != nil || ref.FromHash(sum) == d {
		return err
	}
	_ = w.Received.Verify(d) // deletes this master's copy, so that the next call gets that of another
	return blob.ErrCorrupt
}

// imageBlobs returns the digests of everything in the registry: manifests, configurations, layers.
func imageBlobs(snap *state.Snapshot) (out []ref.Digest) {
	for m := range state.Manifests.All(snap) {
		out = append(out, ref.Digest(m.Digest))
		for _, d := range m.Blobs {
			out = append(out, ref.Digest(d))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// volume adds a volume, if the state of the backup has it: nothing would restore another one.
func (w *writer) volume(ctx context.Context, name string) error {
	then := state.Volumes.Get(w.then, name)
	if then == nil {
		return nil
	}
	if then.Local {
		w.report("leaving out volume " + name + ", which is only on the disk of a node: back it up with a program of its app")
		return nil
	}
	for tries := 1; ; tries++ {
		now := w.present(then)
		if now == nil {
			break
		}
		if now.Identity() == then.Identity() {
			w.report("copying volume " + name)
		} else {
			w.report("copying volume " + name + ", which was restored or created again meanwhile")
		}
		err := w.put(ctx, volumeDir+name+volumeExt, func(to io.Writer) error { return w.copyVolume(ctx, now, to) })
		if !errors.As(err, new(errSource)) || tries == volumeTries || !w.awaitChange(ctx, now) {
			return w.tolerate(ctx, volumeDir+name, err)
		}
	}
	if command.CheckUnmounted(w.then, name) != nil {
		w.lack(volumeDir+name, errors.New("it was removed meanwhile, and an app had it when the backup began"))
	} else {
		w.report("leaving out volume " + name + ", which was removed meanwhile")
	}
	return nil
}

// present returns the volume that has taken the place of one in the backup's state, or that itself; nil if none has. Apps of that
// state must not get the data of another environment.
func (w *writer) present(then *model.Volume) *model.Volume {
	if now := state.Volumes.Get(w.Store.Snapshot(), then.Name); now != nil && !now.Local && now.Env == then.Env {
		return now
	}
	return nil
}

// copyVolume writes a volume, and tags the backup if that has damaged blocks.
func (w *writer) copyVolume(ctx context.Context, v *model.Volume, to io.Writer) error {
	in, out := io.Pipe()
	damaged := make(chan bool, 1)
	go func() { damaged <- hasDamage(in) }()
	err := w.Volumes.Backup(ctx, v, io.MultiWriter(to, out))
	out.Close()
	if <-damaged && err == nil {
		w.tags = append(w.tags, damagedTag+volumeDir+v.Name)
	}
	return err
}

const (
	volumeTries = 3                // one for each master with a copy
	moveTime    = 10 * time.Second // the longest that a volume is without a master that serves it
)

// awaitChange reports whether a volume was removed or has another master, or soon has.
func (w *writer) awaitChange(ctx context.Context, was *model.Volume) bool {
	ctx, cancel := context.WithTimeout(ctx, moveTime)
	defer cancel()
	for {
		snap := w.Store.Snapshot()
		v := state.Volumes.Get(snap, was.Name)
		if v == nil || v.Identity() != was.Identity() || v.Primary != was.Primary {
			return true
		}
		if len(v.InSync) < 2 || snap.Wait(ctx, state.Volumes.Name) != nil {
			return false
		}
	}
}

// hasDamage reads the archive of a volume to its end, and reports whether it lists damaged blocks.
func hasDamage(r io.Reader) bool {
	defer func() { _, _ = io.Copy(io.Discard, r) }()
	for parts := tar.NewReader(r); ; {
		if head, err := parts.Next(); err != nil || head.Name == store.LostPart {
			return err == nil
		}
	}
}
