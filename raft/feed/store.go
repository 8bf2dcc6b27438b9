package feed

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"appliance/raft/durable"
	"appliance/raft/sleep"
)

const (
	snapshotFile = "feed.snapshot"
	partFile     = "feed.part"      // instead of snapshotFile if it has a part of the state; earlier versions must not load it
	saveQuiet    = time.Second      // without a new entry for that long the log is idle: a good time to save
	saveSoon     = 2 * time.Second  // minimum pause between two saves
	saveBusy     = 10 * time.Second // minimum pause while the log is busy: seven nodes may share two cores
	saveShare    = 100              // the pause is at least this many times the duration of a save
	saveEvery    = 30 * time.Second // maximum pause: how old the state may be after a restart without masters
	maxSnapshot  = 4 << 30          // bytes that a follower accepts from a master
)

var errDamaged = errors.New("the saved state is damaged")

// path returns the file of a part of the state, or of the whole.
func (f *Follower) path(part bool) string {
	if part {
		return filepath.Join(f.conf.Dir, partFile)
	}
	return filepath.Join(f.conf.Dir, snapshotFile)
}

// load restores the saved snapshot. A damaged file is renamed: the state comes from a master then.
func (f *Follower) load() error {
	if err := os.MkdirAll(f.conf.Dir, 0o700); err != nil {
		return fmt.Errorf("feed directory: %w", err)
	}
	for _, old := range leftovers(f.conf.Dir) {
		os.Remove(old)
	}
	part := f.savedPart()
	file, err := os.Open(f.path(part))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("saved state: %w", err)
	}
	defer file.Close()
	body, err := verified(file)
	if err == nil {
		err = f.conf.Replica.Restore(body)
	}
	if halted := f.conf.Replica.Err(); halted != nil {
		return halted // the file is intact, but needs a newer version
	}
	if err != nil {
		f.conf.Log.Warn("saved state is not usable, loading it from a master", "file", f.path(part), "err", err)
		return os.Rename(f.path(part), f.path(part)+".damaged")
	}
	f.part.Store(part)
	f.saved = f.conf.Replica.Applied()
	if info, err := file.Stat(); err == nil {
		f.status.Loaded = info.ModTime()
	}
	return nil
}

// savedPart reports whether the last saved state is a part. There are files of both kinds after a crash while one replaced
// the other, or after an earlier version, which does not know parts, ran here for some time.
func (f *Follower) savedPart() bool {
	part, err := os.Stat(f.path(true))
	if err != nil {
		return false
	}
	whole, err := os.Stat(f.path(false))
	return err != nil || !whole.ModTime().After(part.ModTime())
}

// confirm sets the modification time of the snapshot to that of the last contact with a master, if its state was current
// then. After a restart without masters the node knows from that how old its state is. Only persist calls it.
func (f *Follower) confirm() {
	at := f.Status().Contact
	if !at.After(f.confirmed) || f.conf.Replica.Applied() != f.saved {
		return
	}
	if err := os.Chtimes(f.path(f.part.Load()), time.Time{}, at); err == nil {
		f.confirmed = at
	}
}

func leftovers(dir string) []string {
	names, _ := filepath.Glob(filepath.Join(dir, snapshotFile+".*.tmp"))
	return names
}

// verified checks the CRC-32C at the end of a snapshot file and returns the content before it.
func verified(file *os.File) (io.Reader, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	size := info.Size() - crc32.Size
	if size < 0 {
		return nil, errDamaged
	}
	sum := crc32.New(castagnoli)
	if _, err := io.Copy(sum, io.NewSectionReader(file, 0, size)); err != nil {
		return nil, err
	}
	var want [crc32.Size]byte
	if _, err := file.ReadAt(want[:], size); err != nil {
		return nil, err
	}
	if sum.Sum32() != binary.BigEndian.Uint32(want[:]) {
		return nil, errDamaged
	}
	return io.NewSectionReader(file, 0, size), nil
}

// persist saves snapshots, from which the node continues if it restarts without masters: when the log is idle after a
// change, seldom while it is busy, at once when contact with the masters is lost, and at the end. The pause between two
// saves grows with their duration, so that a large state is not written all the time.
func (f *Follower) persist(ctx context.Context) {
	var cost time.Duration
	last, seen := time.Now(), f.conf.Replica.Applied()
	for ctx.Err() == nil {
		sleep.For(ctx, sleep.Next(saveQuiet))
		at := f.conf.Replica.Applied()
		quiet := at == seen
		seen = at
		st := f.Status()
		cutOff := st.Master == "" && !st.Contact.IsZero()
		if at == f.saved && (cutOff || st.Contact.Sub(f.confirmed) >= saveEvery) {
			f.confirm()
		}
		if ctx.Err() == nil && (at == f.saved || time.Since(last) < savePause(cost, quiet, cutOff)) {
			continue
		}
		began := time.Now()
		if err := f.Save(); err != nil {
			f.conf.Log.Warn("cannot save the state: after a restart without masters this node would have an older one", "err", err)
		}
		f.confirm()
		last = time.Now()
		cost = last.Sub(began)
	}
}

// savePause returns the pause after a save that took cost. Without a master there is none: after a restart the node might
// not find one either.
func savePause(cost time.Duration, quiet, cutOff bool) time.Duration {
	least := saveBusy
	switch {
	case cutOff:
		return 0
	case quiet:
		least = saveSoon
	}
	return min(max(least, saveShare*cost), saveEvery)
}

// Save writes a snapshot to disk now, if anything has changed. It is not safe for concurrent use, and Run calls it, too.
func (f *Follower) Save() error {
	if f.conf.Replica.Applied() == f.saved || f.conf.Replica.Err() != nil {
		return nil
	}
	part := f.part.Load()
	snap, err := f.conf.Replica.Snapshot()
	if err != nil {
		return err
	}
	defer snap.Release()
	part = part || f.part.Load() // it may have changed before the snapshot: the file of the whole must not have less
	err = f.replace(part, func(w io.Writer) error {
		_, err := snap.WriteTo(w)
		return err
	}, nil)
	if err == nil {
		f.saved = snap.Index
	}
	return err
}

// replace writes the snapshot with its checksum to a temporary file, calls use with it, unless that is nil, and renames it
// if there was no error.
func (f *Follower) replace(part bool, write func(io.Writer) error, use func(*os.File) error) error {
	tmp, err := os.CreateTemp(f.conf.Dir, snapshotFile+".*.tmp")
	if err != nil {
		return err
	}
	defer os.Remove(tmp.Name()) // gone after the rename
	defer tmp.Close()
	sum := crc32.New(castagnoli)
	out := bufio.NewWriterSize(tmp, chunk)
	if err := write(io.MultiWriter(out, sum)); err != nil {
		return err
	}
	out.Write(binary.BigEndian.AppendUint32(nil, sum.Sum32()))
	if err := errors.Join(out.Flush(), tmp.Sync()); err != nil {
		return fmt.Errorf("write %s: %w", tmp.Name(), err)
	}
	if use != nil {
		if err := use(tmp); err != nil {
			return err
		}
	}
	if err := os.Rename(tmp.Name(), f.path(part)); err != nil {
		return err
	}
	if err := os.Remove(f.path(!part)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return durable.SyncDir(f.conf.Dir)
}

// receive writes a snapshot from the stream to disk, verifies it, and then replaces the state.
func (f *Follower) receive(in *bufio.Reader, head frame, watchdog *time.Timer) error {
	err := f.replace(false, func(w io.Writer) error {
		return copySnapshot(w, in, watchdog)
	}, func(file *os.File) error {
		body, err := verified(file)
		if err != nil {
			return err
		}
		watchdog.Stop() // a large restore takes longer than frameTimeout
		defer watchdog.Reset(frameTimeout)
		return f.conf.Replica.Restore(body)
	})
	if err != nil {
		return fmt.Errorf("load snapshot at index %d: %w", head.nums[0], err)
	}
	f.reset = false
	f.part.Store(false)
	f.conf.Log.Info("state replaced by a snapshot", "index", head.nums[0])
	return nil
}

func copySnapshot(w io.Writer, in *bufio.Reader, watchdog *time.Timer) error {
	var sum uint32
	for total := 0; total <= maxSnapshot; {
		fr, err := readFrame(in)
		if err != nil {
			return err
		}
		watchdog.Reset(frameTimeout)
		switch fr.kind {
		case kindData:
			sum = crc32.Update(sum, castagnoli, fr.data)
			total += len(fr.data)
			if _, err := w.Write(fr.data); err != nil {
				return err
			}
		case kindEnd:
			if len(fr.data) != crc32.Size || binary.BigEndian.Uint32(fr.data) != sum {
				return errDamaged
			}
			return nil
		default:
			return fmt.Errorf("%w: kind %q within a snapshot", errFrame, fr.kind)
		}
	}
	return fmt.Errorf("%w: the snapshot exceeds %d bytes", errFrame, int64(maxSnapshot))
}
