// Package backup copies the whole cluster to an encrypted repository, and fills an empty cluster
// from it: the state, the keys of its secrets, images and volumes.
package backup

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"appliance/nfs/store"
	"appliance/node/backup/restic"
	"appliance/raft/archive"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/registry"
	"appliance/registry/blob"
	"appliance/registry/ref"
)

// Config is what a Service needs.
type Config struct {
	Store    *state.Store
	Proposer command.Proposer
	Sync     func(context.Context) error // waits for the newest state
	Term     func() uint64               // of the last applied entry
	Version  string
	Keys     Keys
	Images   registry.Blobs
	Received *blob.Store // where restored images are stored first
	Volumes  Volumes
	// Exec runs a command in a task. See shell.Server.Command.
	Exec func(ctx context.Context, t *model.Task, args []string, stderr io.Writer) (exitCode int, err error)
	Log  *slog.Logger

	stateLimit uint64 // 0: command.MaxRestore; only tests set it
}

// maxState is the size in bytes of the largest state that can be restored.
func (c *Config) maxState() uint64 { return cmp.Or(c.stateLimit, command.MaxRestore) }

// Keys has the keys that encrypt the secrets in the state. See trust.Secrets.
type Keys interface {
	// SealKeys returns the keys that the secrets of a state need, and why others cannot be read, by id.
	SealKeys(*state.Snapshot) (keys map[string][]byte, failed map[string]error)
	// AddSealKey stores a key of another cluster.
	AddSealKey(id string, key []byte) error
	// ResealAll encrypts secrets that have a key of another cluster with that of this one.
	ResealAll(context.Context) error
}

// Volumes copies volumes. See volumes.Service.
type Volumes interface {
	// Backup writes the state of a volume at one moment, from whichever master serves it.
	Backup(ctx context.Context, v *model.Volume, w io.Writer) error
	// Restore makes a volume on this master from what Backup has written. Nobody uses it before it is
	// in the state.
	Restore(ctx context.Context, name string, r io.Reader) (model.Volume, error)
	// Import adds what Backup has written at some time to the state, as a snapshot of a volume. It returns its name.
	Import(ctx context.Context, of *model.Volume, at time.Time, r io.Reader) (string, error)
	// Empty returns a volume that this master creates when it is in the state.
	Empty(name string) model.Volume
	// Discard deletes a volume of Restore that did not get into the state.
	Discard(model.Volume) error
	// DiscardLater is Discard for one that the state may still get.
	DiscardLater(model.Volume)
	// ExplainFull says what to do if an error is one of this master's full disk.
	ExplainFull(error) error
}

// Service makes and restores backups. Only masters have one, since agents do not have the keys. Its methods tell their
// progress to a function report, which must be safe for concurrent use.
type Service struct{ Config }

// The files of a backup. Anybody with the password can read them with restic, too.
const (
	stateFile  = "state.snapshot" // as `appliance snapshot save` writes it
	keyDir     = "keys/"          // by id
	imageDir   = "images/"        // blobs by digest
	volumeDir  = "volumes/"       // by name
	volumeExt  = ".tar"
	missingTag = "without:" // begins the tags with what could not be read
	damagedTag = "damaged:" // and those with volumes that have damaged blocks
)

// Backup describes a backup.
type Backup struct {
	ID        string    `json:"id"`
	Time      time.Time `json:"time"`
	Cluster   string    `json:"cluster"`           // name
	ClusterID string    `json:"clusterId"`         // a restored cluster has another one
	Bytes     int64     `json:"bytes,omitempty"`   // of all files, without compression
	Missing   []string  `json:"missing,omitempty"` // what could not be read, such as "volumes/shop"
	Damaged   []string  `json:"damaged,omitempty"` // volumes with blocks that no master could repair, named in the same way
}

// Flaws says why a backup is not complete; "" if it is.
func (b Backup) Flaws() string {
	var out []string
	if len(b.Missing) > 0 {
		out = append(out, "it lacks "+strings.Join(b.Missing, ", "))
	}
	if len(b.Damaged) > 0 {
		out = append(out, "it has damaged files in "+strings.Join(b.Damaged, ", "))
	}
	return strings.Join(out, "; ")
}

// Advice says what to do at once about a backup that was just made, to be appended to a sentence; "" if nothing.
func (b Backup) Advice() (text string) {
	for _, part := range b.Missing {
		if app, ok := strings.CutPrefix(part, "after:"); ok {
			text += "; " + stillFrozen(app)
		}
	}
	return text
}

// clusterPath is the only path of a backup: the id of its cluster. Unlike the name of the program, all versions of
// restic keep that when they copy or tag a snapshot.
var clusterPath = regexp.MustCompile(`^/n[a-z2-7]{16}$`)

// origin returns the id of the cluster that has made a snapshot, "" if another program has.
func origin(s restic.Snapshot) string {
	if len(s.Paths) != 1 || !clusterPath.MatchString(s.Paths[0]) {
		return ""
	}
	return s.Paths[0][1:]
}

// backups returns the snapshots that clusters have made, the oldest first. With restic.ErrDamaged some may be missing.
func backups(ctx context.Context, repo *restic.Repository) ([]restic.Snapshot, error) {
	all, err := repo.Snapshots(ctx)
	return slices.DeleteFunc(all, func(s restic.Snapshot) bool { return origin(s) == "" }), err
}

// own returns the backups of this cluster, the oldest first.
func (s *Service) own(ctx context.Context, repo *restic.Repository) ([]restic.Snapshot, error) {
	all, err := backups(ctx, repo)
	snap := s.Store.Snapshot()
	return slices.DeleteFunc(all, func(b restic.Snapshot) bool { return state.Clusters.Get(snap, origin(b)) == nil }), err
}

// lastComplete returns the index of the newest backup that lacks nothing and has none of these volumes damaged, or -1.
func lastComplete(all []restic.Snapshot, intact ...string) int {
	return newest(all, func(b Backup) bool {
		return len(b.Missing) == 0 && !slices.ContainsFunc(b.Damaged, func(v string) bool { return slices.Contains(intact, v) })
	})
}

// lastIntact returns the index of the newest backup in which a part is neither missing nor damaged, or -1.
func lastIntact(all []restic.Snapshot, part string) int {
	return newest(all, func(b Backup) bool { return !slices.Contains(b.flawed(), part) })
}

// newest returns the index of the newest backup that fits, or -1.
func newest(all []restic.Snapshot, fits func(Backup) bool) int {
	for i, s := range slices.Backward(all) {
		if fits(describe(s)) {
			return i
		}
	}
	return -1
}

// flawed returns the parts that are missing or damaged.
func (b Backup) flawed() []string { return slices.Concat(b.Missing, b.Damaged) }

func describe(s restic.Snapshot) Backup {
	b := Backup{ID: s.ID.String()[:8], Time: s.Time, Cluster: s.Hostname, ClusterID: origin(s)}
	for _, tag := range s.Tags {
		if name, ok := strings.CutPrefix(tag, missingTag); ok {
			b.Missing = append(b.Missing, name)
		} else if name, ok := strings.CutPrefix(tag, damagedTag); ok {
			b.Damaged = append(b.Damaged, name)
		}
	}
	return b
}

// Create makes a backup and reads a part of it again. It makes the repository if there is none, unless that must be Existing.
// Changes that follow one another may be in different parts: the state is from the beginning, each
// volume from the moment when it was copied.
//
// If keep is not 0, it then deletes old backups of this cluster until that many are left, also if the disk is full.
func (s *Service) Create(ctx context.Context, p Place, keep int, report func(string)) (Backup, error) {
	storage, err := p.storage(report)
	if err != nil {
		return Backup{}, err // not for the state: it may be an address with a password
	}
	defer storage.Close()
	b, err := s.create(ctx, p, storage, keep, report)
	switch err = p.explain(err); {
	case ctx.Err() != nil: // the user has interrupted it
	case err != nil:
		s.failed(ctx, p, b, err.Error()+b.Advice())
	case b.Flaws() != "":
		s.failed(ctx, p, b, "the last one is not complete: "+b.Flaws()+" (the log of the master that made it says why)"+b.Advice()) // what a hook prints may be secret
	}
	return b, err
}

func (s *Service) create(ctx context.Context, p Place, storage restic.Storage, keep int, report func(string)) (b Backup, err error) {
	repo, err := restic.Open(ctx, storage, p.Password)
	if errors.Is(err, restic.ErrMissing) && !p.Existing {
		repo, err = p.create(ctx, storage, report)
	}
	if err != nil {
		return b, err
	}
	err = repo.Locked(ctx, false, func(ctx context.Context) error {
		made, err := s.write(ctx, repo, report)
		if err != nil {
			return err
		}
		report("checking it")
		size, err := repo.Check(ctx, made, readAgain)
		if err != nil {
			return err
		}
		made, err = repo.Commit(ctx, made)
		b = describe(made)
		b.Bytes = size
		return err
	})
	if isFull(err) && !errors.Is(err, restic.ErrDamaged) && keep > 0 { // or it would stay full
		report("the disk is full: deleting old backups")
		again, failed := restic.Open(ctx, storage, p.Password) // repo has pieces that were not stored
		if failed == nil {
			failed = s.prune(ctx, again, keep, true)
		}
		err = errors.Join(err, failed)
	}
	if err != nil {
		return b, err
	}
	if b.Flaws() == "" {
		s.record(ctx, &command.RecordBackup{At: b.Time, Where: p.Repository})
	}
	if err := repo.Damage(ctx); err != nil {
		return b, p.storedBut(b, "earlier ones cannot be read", err)
	}
	if keep == 0 {
		return b, nil
	}
	report("deleting old backups")
	if err := s.prune(ctx, repo, keep, false); err != nil {
		return b, p.storedBut(b, "old ones were not deleted", err)
	}
	return b, nil
}

// storedBut is the error for what has failed after a backup.
func (p Place) storedBut(b Backup, what string, why error) error {
	stored := "backup " + b.ID + " was stored"
	if b.Flaws() != "" {
		stored += " (" + b.Flaws() + ")"
	}
	out := model.Errorf(model.CodeUnavailable, "%s, but %s", stored, what).Because("%v", why)
	if known := new(model.Error); errors.As(p.explain(why), &known) {
		out.Code, out.Fix = known.Code, known.Fix
	}
	if errors.Is(why, restic.ErrDamaged) { // nobody wants to restore now
		out.Fix = "repair that in " + p.Repository + ", or use another directory from now on"
	}
	return out
}

// failed records a failure for the doctor. Until a first backup is stored the user is present, and may only have mistyped.
func (s *Service) failed(ctx context.Context, p Place, b Backup, why string) {
	for c := range state.Clusters.All(s.Store.Snapshot()) {
		if b.ID != "" || c.BackupFailed != "" || !c.BackedUp.IsZero() {
			s.record(ctx, &command.RecordBackup{At: time.Now().UTC(), Where: p.Repository, Failed: fmt.Sprintf("%.500s", why)})
		}
	}
}

// recordTime limits record.
const recordTime = 10 * time.Second

func (s *Service) record(ctx context.Context, c *command.RecordBackup) {
	if command.Level(c) > command.ClusterLevel(s.Store.Snapshot()) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, recordTime)
	defer cancel()
	if _, err := command.Do(ctx, s.Proposer, c); err != nil {
		s.Log.Warn("the cluster does not know of a backup", "err", err)
	}
}

// prune deletes the backups of this cluster that are obsolete. On a full disk it also deletes what failed backups have left.
func (s *Service) prune(ctx context.Context, repo *restic.Repository, keep int, full bool) error {
	if all, err := s.own(ctx, repo); err == nil && !full && len(all) <= keep { // then no lock of another is in the way
		return nil
	}
	return repo.Locked(ctx, true, func(ctx context.Context) error {
		all, err := s.own(ctx, repo)
		switch {
		case err != nil:
			return err
		case full:
			return repo.Free(ctx, obsolete(all, keep))
		case len(all) > keep:
			return repo.Prune(ctx, obsolete(all, keep))
		}
		return nil
	})
}

// obsolete returns the backups before the last keep. It always leaves the newest one that lacks nothing, for each volume
// that is damaged there the newest one with that volume intact, and for each part that the newest backup lacks or has
// damaged the last one that has it: a hook that always fails makes all incomplete.
func obsolete(all []restic.Snapshot, keep int) (old []restic.Snapshot) {
	if len(all) <= keep {
		return nil
	}
	needed := []int{lastComplete(all)}
	if i := needed[0]; i >= 0 {
		for _, volume := range describe(all[i]).Damaged {
			needed = append(needed, lastComplete(all, volume))
		}
	}
	for _, part := range describe(all[len(all)-1]).flawed() {
		needed = append(needed, lastIntact(all, part))
	}
	for i, b := range all[:len(all)-keep] {
		if !slices.Contains(needed, i) {
			old = append(old, b)
		}
	}
	return old
}

// readAgain is how much of a backup is read again at once, in bytes.
const readAgain = 1 << 30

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

func (s *Service) write(ctx context.Context, repo *restic.Repository, report func(string)) (restic.Snapshot, error) {
	made := restic.Snapshot{Time: time.Now().UTC(), Username: "root", Program: "appliance " + s.Version}
	if err := s.Sync(ctx); err != nil {
		return made, err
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
		if err := part(); err != nil {
			return made, err
		}
	}
	made.Tags = w.tags
	return repo.Prepare(ctx, made, w.files)
}

// newest returns the files of this cluster's newest backup, none if there is no backup or that is damaged.
func (s *Service) newest(ctx context.Context, repo *restic.Repository) (map[string]restic.File, error) {
	all, err := s.own(ctx, repo)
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
		err := w.put(ctx, name, func(to io.Writer) error {
			content, err := w.Images.Open(ctx, d)
			if err != nil {
				return err
			}
			defer content.Close()
			_, err = io.Copy(to, content)
			return err
		})
		if err := w.tolerate(ctx, name, err); err != nil {
			return err
		}
	}
	return nil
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

// List returns the backups of all clusters in a repository, the oldest first. It reports those that cannot be read.
func (s *Service) List(ctx context.Context, p Place, report func(string)) ([]Backup, error) {
	repo, err := p.open(ctx, report)
	if err != nil {
		return nil, err
	}
	defer repo.Close()
	all, err := backups(ctx, repo)
	out := []Backup{}
	for _, s := range all {
		out = append(out, describe(s))
	}
	if errors.Is(err, restic.ErrDamaged) {
		report("a backup is missing in this list: " + err.Error())
		return out, nil
	}
	return out, p.explain(err)
}
