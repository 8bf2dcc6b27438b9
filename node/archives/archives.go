// Package archives writes files on a master's disk beside the log: regular
// snapshots of the state, and an audit log that reaches further back than the
// state's.
package archives

import (
	"context"
	"log/slog"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/node/config"
	"appliance/node/doctor"
	"appliance/raft/state"
)

// Config is what Archives need.
type Config struct {
	Node    config.Config
	Store   *state.Store
	Term    func() uint64               // term of the last entry
	Sync    func(context.Context) error // waits for the newest state
	Version string
	Log     *slog.Logger
}

// Archives writes the files.
type Archives struct {
	snapshots *snapshots
	audit     *auditFile
	check     *auditCheck
}

// New reads and writes nothing before Run.
func New(c Config) *Archives {
	aside, dir := c.Node.Dir(config.DamagedDir), c.Node.Dir("audit")
	return &Archives{
		snapshots: &snapshots{dir: c.Node.Dir(config.SnapshotDir), aside: aside, store: c.Store, term: c.Term, sync: c.Sync, version: c.Version, log: c.Log},
		audit:     &auditFile{dir: dir, aside: aside, store: c.Store, each: auditPerFile, log: c.Log},
		check:     &auditCheck{dir: dir, pause: auditCheckPause, log: c.Log},
	}
}

// Run writes files until ctx ends.
func (a *Archives) Run(ctx context.Context) error {
	all, ctx := errgroup.WithContext(ctx)
	all.Go(func() error { return a.snapshots.Run(ctx) })
	all.Go(func() error { return a.audit.Run(ctx) })
	all.Go(func() error { return a.check.Run(ctx) })
	return all.Wait()
}

// Damaged returns the damaged files of the audit log; none if a is nil.
func (a *Archives) Damaged() []doctor.Damage {
	if a == nil {
		return nil
	}
	return a.check.damaged()
}

// Newest returns time and index of the newest saved snapshot.
func Newest(dir string) (at time.Time, index uint64) {
	files, _ := filepath.Glob(filepath.Join(dir, "*"+snapshotExt)) // the pattern is valid
	for _, f := range files {
		if t, i := parseSnapshotName(f); i >= index {
			at, index = t, i
		}
	}
	return at, index
}
