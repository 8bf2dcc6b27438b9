// Package backup copies the whole cluster to an encrypted repository, and fills an empty cluster
// from it: the state, the keys of its secrets, images and volumes.
package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"time"

	"appliance/node/backup/restic"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/registry"
	"appliance/registry/blob"
	"appliance/registry/ref"
)

// Config is what a Service needs.
type Config struct {
	Node     string // id of this master
	Store    *state.Store
	Proposer command.Proposer
	Sync     func(context.Context) error // waits for the newest state
	Term     func() uint64               // of the last applied entry
	Version  string
	Keys     Keys
	Images   registry.Blobs
	Received *blob.Store // where restored images are stored first
	Volumes  Volumes
	// GivenUp reports whether no master has a part of an image, and no app of a state needs it. See images.GivenUp.
	GivenUp func(*state.Snapshot, ref.Digest) bool
	// Exec runs a command in a task. See shell.Server.Command.
	Exec func(ctx context.Context, t *model.Task, epoch uint64, args []string, stderr io.Writer) (exitCode int, err error)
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
	Damaged   []string  `json:"damaged,omitempty"` // volumes with blocks that no master could repair, named in the same way; after a restore also keys and parts of images

	scaledDown []string // frozenAndScaledDown when it began; only for one that was just made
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

// IsImagePart reports whether an entry of Missing or Damaged is a part of an image.
func IsImagePart(part string) bool { return strings.HasPrefix(part, imageDir) }

// IsKey reports whether an entry of Missing or Damaged is a key of secrets.
func IsKey(part string) bool { return strings.HasPrefix(part, keyDir) }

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

// clockSkew is by how much clocks may differ, or be set back, without being wrong.
const clockSkew = time.Minute

// inFuture reports whether the time of a backup has not come yet. Then a clock is or was wrong, and its age is not known.
func inFuture(s restic.Snapshot) bool { return time.Until(s.Time) > clockSkew }

// own returns the backups of this cluster, the oldest first. Those inFuture count as the oldest, or they would take the place
// of all that are made until then. Two are known to be recent: the cluster's last complete one, and that with the id made.
func (s *Service) own(ctx context.Context, repo *restic.Repository, made string) ([]restic.Snapshot, error) {
	all, err := backups(ctx, repo)
	snap := s.Store.Snapshot()
	var doubtful, sure, last []restic.Snapshot
	for _, b := range all {
		switch cluster := state.Clusters.Get(snap, origin(b)); {
		case cluster == nil:
		case describe(b).ID == made:
			last = append(last, b)
		case inFuture(b) && !b.Time.Equal(cluster.BackedUp):
			doubtful = append(doubtful, b)
		default:
			sure = append(sure, b)
		}
	}
	return slices.Concat(doubtful, sure, last), err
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
// If keep is not 0, it then deletes old backups of this cluster until that many are left. If the disk is full it does that
// at once, and begins again if there were any.
func (s *Service) Create(ctx context.Context, p Place, keep int, report func(string)) (Backup, error) {
	p.keep = keep
	storage, err := p.storage(report)
	if err != nil {
		return Backup{}, err // not for the state: it may be an address with a password
	}
	defer storage.Close()
	b, err := s.create(ctx, p, storage, keep, report)
	if err != nil && b.Advice() != "" {
		report(strings.TrimPrefix(b.Advice(), "; "))
	}
	switch err = p.explain(err); {
	case ctx.Err() != nil && b.Advice() != "":
		s.failed(context.WithoutCancel(ctx), p, b, "it was interrupted")
	case ctx.Err() != nil: // the user has interrupted it
	case err != nil:
		s.failed(ctx, p, b, err.Error())
	case b.Flaws() != "":
		s.failed(ctx, p, b, "the last one is not complete: "+b.Flaws()+" (the log of the master that made it says why)") // what a hook prints may be secret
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
	repo.Owner = s.Node
	scaledDown := frozenAndScaledDown(s.Store.Snapshot())
	err = repo.Locked(ctx, false, func(ctx context.Context) error {
		made, err := s.write(ctx, repo, report)
		b.Missing = describe(made).Missing // for Advice, also if it fails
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
	b.scaledDown = scaledDown
	if isFull(err) && !errors.Is(err, restic.ErrDamaged) && !errors.Is(err, restic.ErrNoLock) && keep > 0 { // or it would stay full
		report("the disk is full: deleting old backups")
		deleted, failed := s.makeRoom(ctx, p, storage, "", keep)
		if deleted && failed == nil {
			report("beginning again")
			return s.create(ctx, p, storage, keep, report)
		}
		err = errors.Join(err, failed)
	}
	if err != nil {
		return b, err
	}
	if b.Flaws() == "" {
		s.record(ctx, &command.RecordBackup{At: b.Time, Where: p.Repository})
		if len(scaledDown) > 0 { // that has deleted the record that names them
			s.failed(context.WithoutCancel(ctx), p, b, "an earlier one could not run all commands of apps")
		}
	}
	if err := repo.Damage(ctx); err != nil {
		return b, p.storedBut(b, "earlier ones cannot be read", err)
	}
	if keep == 0 {
		return b, nil
	}
	report("deleting old backups")
	if _, err = s.prune(ctx, repo, b.ID, keep, false); isFull(err) && !errors.Is(err, restic.ErrNoLock) { // or the next backup would fail
		_, err = s.makeRoom(ctx, p, storage, b.ID, keep)
	}
	if err != nil {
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

// failed records a failure and its advice for the doctor. Until a first backup is stored the user is present, and may only have mistyped.
func (s *Service) failed(ctx context.Context, p Place, b Backup, why string) {
	for c := range state.Clusters.All(s.Store.Snapshot()) {
		if b.ID != "" || b.Advice() != "" || c.BackupFailed != "" || !c.BackedUp.IsZero() {
			s.record(ctx, &command.RecordBackup{At: time.Now().UTC(), Where: p.Repository, Failed: fmt.Sprintf("%.500s%.500s", why, b.adviceAfter(c.BackupFailed))})
		}
	}
}

// recordTime limits record.
const recordTime = 10 * time.Second

func (s *Service) record(ctx context.Context, c *command.RecordBackup) {
	if command.Level(c) > command.ClusterLevel(s.Store.Snapshot()) {
		return
	}
	for cluster := range state.Clusters.All(s.Store.Snapshot()) {
		if SameRepository(cluster.Scheduled.Where, c.Where) {
			c.Where = cluster.Scheduled.Where // the command compares them as text
		}
	}
	ctx, cancel := context.WithTimeout(ctx, recordTime)
	defer cancel()
	if _, err := command.Do(ctx, s.Proposer, c); err != nil {
		s.Log.Warn("the cluster does not know of a backup", "err", err)
	}
}

// makeRoom is prune for a disk that has become full. It opens the repository again, since the attempt that has failed
// leaves pieces in memory that were not stored.
func (s *Service) makeRoom(ctx context.Context, p Place, storage restic.Storage, made string, keep int) (deleted bool, err error) {
	repo, err := restic.Open(ctx, storage, p.Password)
	if err != nil {
		return false, err
	}
	repo.Owner = s.Node
	return s.prune(ctx, repo, made, keep, true)
}

// prune deletes the backups of this cluster that are obsolete, and reports whether there were any. On a full disk it also
// deletes what failed backups have left. made is the id of the backup that was just stored, if any.
func (s *Service) prune(ctx context.Context, repo *restic.Repository, made string, keep int, full bool) (deleted bool, err error) {
	if all, err := s.own(ctx, repo, made); err == nil && !full && len(all) <= keep { // then no lock of another is in the way
		return false, nil
	}
	err = repo.Locked(ctx, true, func(ctx context.Context) error {
		all, err := s.own(ctx, repo, made)
		old := obsolete(all, keep)
		deleted = len(old) > 0
		switch {
		case err != nil:
			return err
		case full:
			return repo.Free(ctx, old)
		case len(all) > keep:
			return repo.Prune(ctx, old)
		}
		return nil
	})
	return deleted, err
}

// obsolete returns the backups before the last keep. It always leaves the newest one without flaws, the newest that lacks
// nothing, for each volume that is damaged there the newest one with that volume intact, and for each part that the newest
// backup lacks or has damaged the last one that has it: a hook that always fails makes all incomplete.
func obsolete(all []restic.Snapshot, keep int) (old []restic.Snapshot) {
	if len(all) <= keep {
		return nil
	}
	needed := []int{lastComplete(all), newest(all, func(b Backup) bool { return b.Flaws() == "" })}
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
