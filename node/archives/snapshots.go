package archives

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"appliance/raft/archive"
	"appliance/raft/durable"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

const (
	// SnapshotEvery limits what an operator's mistake costs: half a working
	// day. The log itself loses nothing.
	SnapshotEvery = 6 * time.Hour
	// snapshotKeep covers a weekend of constant changes.
	snapshotKeep = 12
	// snapshotLook is how often a master checks whether a snapshot is due.
	snapshotLook  = 5 * time.Minute
	snapshotStamp = "20060102T150405Z"
	snapshotExt   = ".snapshot"
)

// snapshots regularly saves the cluster's state to a master's disk, in the
// format of `appliance snapshot save`.
type snapshots struct {
	dir     string
	aside   string // where damaged files are moved
	checked bool   // the files of earlier processes were verified
	store   *state.Store
	term    func() uint64
	sync    func(context.Context) error // waits for the newest state
	version string
	log     *slog.Logger
}

// Run saves until ctx ends.
func (s *snapshots) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		sleep.For(ctx, snapshotLook) // before the first one, too: a starting node is busy
		if ctx.Err() != nil {
			return nil
		}
		path, err := s.step(ctx, time.Now().UTC())
		switch {
		case err != nil:
			s.log.Error("cannot save a snapshot of the cluster", "dir", s.dir, "err", err)
		case path != "":
			s.log.Info("saved a snapshot of the cluster", "file", path)
		}
	}
	return nil
}

// step saves a snapshot if one is due and the state has changed, and removes
// the oldest files beyond snapshotKeep. It returns the new file.
func (s *snapshots) step(ctx context.Context, now time.Time) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, snapshotLook)
	defer cancel()
	if s.sync(ctx) != nil { // an old state would get the present time, and delay the next snapshot
		return "", nil
	}
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return "", err
	}
	files, err := s.list()
	if err == nil && !s.checked {
		files, err = s.check(files)
		s.checked = err == nil
	}
	if err != nil {
		return "", err
	}
	snap := s.store.Snapshot()
	for _, file := range files { // not only the last one: after a recovery that may be of entries that were lost
		if at, index := parseSnapshotName(file); index == snap.Index() || !at.After(now) && now.Sub(at) < SnapshotEvery {
			return "", nil
		}
	}
	path := filepath.Join(s.dir, fmt.Sprintf("%s-%d%s", now.Format(snapshotStamp), snap.Index(), snapshotExt))
	err = replaceFile(path, func(w io.Writer) error {
		return archive.Write(w, snap, archive.Header{Time: now, Term: s.term(), Version: s.version})
	})
	if err != nil {
		return "", err
	}
	for files = append(files, path); len(files) > snapshotKeep; files = files[1:] {
		if err := os.Remove(files[0]); err != nil {
			return path, err
		}
	}
	return path, nil
}

// list returns the snapshots of this type, oldest first, and removes incomplete
// ones. Files that a person has put there are left alone.
func (s *snapshots) list() ([]string, error) {
	left, err := filepath.Glob(filepath.Join(s.dir, "*"+snapshotExt+".tmp"))
	for _, path := range left {
		if at, _ := parseSnapshotName(strings.TrimSuffix(path, ".tmp")); !at.IsZero() {
			err = errors.Join(err, os.Remove(path))
		}
	}
	if err != nil {
		return nil, err
	}
	files, err := filepath.Glob(filepath.Join(s.dir, "*"+snapshotExt))
	files = slices.DeleteFunc(files, func(path string) bool { at, _ := parseSnapshotName(path); return at.IsZero() })
	slices.SortFunc(files, func(a, b string) int { // clocks may be set back, the index only by a recovery
		_, x := parseSnapshotName(a)
		_, y := parseSnapshotName(b)
		return cmp.Or(cmp.Compare(x, y), cmp.Compare(a, b))
	})
	return files, err
}

// check moves damaged snapshots away, so that new ones replace them, and
// returns the others.
func (s *snapshots) check(files []string) (good []string, err error) {
	for _, path := range files {
		bad := verifySnapshot(path)
		if bad == nil {
			good = append(good, path)
			continue
		}
		kept, asideErr := durable.Aside(path, s.aside, time.Now())
		s.log.Error("a saved snapshot is damaged", "file", path, "err", bad, "kept", kept)
		err = errors.Join(err, asideErr)
	}
	return good, err
}

func verifySnapshot(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err == nil {
		_, err = archive.Verify(file, info.Size())
	}
	return err
}

// parseSnapshotName returns time and index from a file's name, zero if the name
// has another form.
func parseSnapshotName(path string) (time.Time, uint64) {
	name := filepath.Base(path)
	if len(name) < len(snapshotStamp) {
		return time.Time{}, 0
	}
	at, err := time.Parse(snapshotStamp, name[:len(snapshotStamp)])
	if err != nil {
		return time.Time{}, 0
	}
	index, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimPrefix(name[len(snapshotStamp):], "-"), snapshotExt), 10, 64)
	if err != nil {
		return time.Time{}, 0
	}
	return at, index
}

// replaceFile writes a file atomically, readable for root only.
func replaceFile(path string, write func(io.Writer) error) error {
	tmp := path + ".tmp"
	file, err := os.OpenFile(tmp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(tmp) // gone after the rename
	defer file.Close()
	out := bufio.NewWriterSize(file, 256<<10)
	if err := errors.Join(write(out), out.Flush(), file.Sync()); err != nil {
		return err
	}
	if err := os.Rename(tmp, path); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(path))
}
