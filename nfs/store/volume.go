package store

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"appliance/nfs/proto"

	"golang.org/x/sys/unix"
)

const (
	// DefaultReserve is kept free on the disk, so that removals, client records and checkpoints still
	// succeed when writes fail with "no space".
	DefaultReserve = 64 << 20
	// DefaultCheckpoint is the log size after which there is a checkpoint.
	DefaultCheckpoint = 64 << 20
	checkpointPoll    = 200 * time.Millisecond
	// A checkpoint writes all changed data again. So a fast writer gets one each checkpointPause, unless its log has
	// longLog times the usual size before.
	checkpointPause = time.Second
	longLog         = 4
	// checkpointEvery is the maximum time between a write and the next checkpoint, which stores its
	// checksum.
	checkpointEvery = 5 * time.Minute
	checkpointRetry = 30 * time.Second // after one that had no space, and while there is little
)

// Options of a volume. The zero value is usable except for Now.
type Options struct {
	Log        *slog.Logger
	Now        func() time.Time
	Reserve    uint64 // bytes kept free on the disk; 0 means DefaultReserve
	Checkpoint int64  // log bytes between checkpoints; 0 means DefaultCheckpoint
	MaxBytes   uint64 // sum of file sizes; 0 means unlimited
	Mode       uint32 // of a new root directory
	UID, GID   uint32 // of a new root directory
	// Others returns a block as other copies have it, see Volume.Block; nil: there are none.
	Others func(ino Ino, block uint64) iter.Seq[Block]

	openSegment func(string) (syncFile, error)
}

// Volume is one open volume. All methods are safe for concurrent use. Methods that change something
// return the LSN for which the caller must Wait before it acknowledges the change.
type Volume struct {
	Tree
	o     Options
	dir   string
	lock  *os.File
	wal   *wal
	files *files
	space space   // guarded by mu
	trash []freed // data files to delete; guarded by mu
	holds holds
	old   oldLog
	began Position // of the present epoch
	tail  uint64   // what writeTail has written last

	checkpointing sync.Mutex    // held during one; locked before all others
	replayed      atomic.Int64  // about the bytes of log from before Open, until the first checkpoint
	badSnapshot   atomic.Bool   // found by a scrub, and no checkpoint has begun since
	badSegment    atomic.Uint64 // first LSN of the last segment in which ReadLog has found damage; 0: none

	summedAt    atomic.Uint64 // no block with a valid stored checksum has changed after this LSN
	scrub       scrubState
	damageLines damageLines
	damagePaths pathCache

	adopting sync.RWMutex  // read-locked while the log has records that are not in the table, see Receive
	received atomic.Uint64 // bytes of disk space that these may need, in the log and in data files

	end     context.CancelFunc
	stopped chan struct{}
}

// Open loads the volume in dir, or creates an empty one. It replays the log and removes an
// incomplete last record. It fails if the volume is in use, or its log lacks records that are known to have been durable.
func Open(dir string, o Options) (*Volume, error) {
	o = o.withDefaults()
	for _, d := range []string{dir, filepath.Join(dir, "data")} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			return nil, err
		}
	}
	lock, err := lockDir(dir)
	if err != nil {
		return nil, err
	}
	v := &Volume{o: o, dir: dir, lock: lock, files: newFiles(dir), stopped: make(chan struct{})}
	v.Tree = Tree{pins: map[Ino]int{}, maxBytes: o.MaxBytes, clock: o.Now, stop: v.fail,
		room: v.allot, log: func(r *Record) error { return v.wal.append(r) }, dispose: v.discard}
	v.space = space{dir: dir, reserve: o.Reserve, now: o.Now, owed: v.owed}
	if err := v.load(); err != nil {
		v.files.close()
		unlockDir(lock)
		return nil, fmt.Errorf("volume in %s: %w", dir, err)
	}
	v.began = Position{v.t.lsn, v.t.epoch}
	v.wal, err = newWAL(dir, v.t.lsn+1, v.t.epoch, o.openSegment)
	if err != nil {
		unlockDir(lock)
		return nil, fmt.Errorf("volume in %s: %w", dir, err)
	}
	v.wal.limit, v.files.log = longLog*o.Checkpoint, v.wal
	ctx, cancel := context.WithCancel(context.Background())
	v.end = cancel
	go v.background(ctx)
	return v, nil
}

// Exists reports whether dir has a volume, or the remains of one, so that Open would not create an empty one.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, snapshotName))
	segs, _ := segments(dir) // Open reports an error
	return !errors.Is(err, os.ErrNotExist) || len(segs) > 0
}

func (o Options) withDefaults() Options {
	if o.Reserve == 0 {
		o.Reserve = DefaultReserve
	}
	if o.Checkpoint == 0 {
		o.Checkpoint = DefaultCheckpoint
	}
	if o.Mode == 0 {
		o.Mode = 0o755
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.openSegment == nil {
		o.openSegment = openSegment
	}
	return o
}

// Wait returns when all records up to lsn are durable on every in-sync replica.
func (v *Volume) Wait(lsn uint64) error { return v.wal.wait(lsn) }

// Sync returns when everything is durable.
func (v *Volume) Sync() error {
	v.mu.RLock()
	lsn := v.t.lsn
	v.mu.RUnlock()
	return v.Wait(lsn)
}

// Err is not nil once the volume has stopped.
func (v *Volume) Err() error { return v.wal.failure() }

// Hangs returns for how long the disk has not finished a write to the log; 0 if there is none.
func (v *Volume) Hangs() time.Duration {
	since := v.wal.writing.Load()
	if since == nil {
		return 0
	}
	return time.Since(*since)
}

// FlushLarge limits the memory for unstable writes; call it before replies that did not wait.
func (v *Volume) FlushLarge() error { return v.wal.flushLarge() }

// FlushEarly writes larger changes to an idle disk, so that a later Wait takes less time, and postponed data to its files.
// It waits for the disk, so call it after a reply. An error stops the volume.
func (v *Volume) FlushEarly() {
	v.catchUp(v.files.due)
	v.wal.flushEarly()
}

// Close makes a checkpoint and closes the volume; the next Open has nothing to replay. When it returns, no call
// uses the data files any more, and later ones return ErrFailed.
func (v *Volume) Close() error { return v.close(context.Background()) }

// CloseWithin is Close for those who cannot wait: a checkpoint of many files takes minutes on a slow disk. It gives that up
// after a time, which may be 0. All changes are durable nevertheless; the next Open replays them.
func (v *Volume) CloseWithin(d time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return v.close(ctx)
}

func (v *Volume) close(ctx context.Context) error {
	v.end()
	<-v.stopped
	var err error
	if v.Err() == nil && ctx.Err() == nil {
		if err = v.checkpoint(ctx); errors.Is(err, context.DeadlineExceeded) {
			err = nil
		}
	}
	err = errors.Join(err, v.wal.close())
	v.writeTail()
	v.files.close()
	unlockDir(v.lock)
	return err
}

// CheckDir stops the volume if its directory was removed or replaced, or its disk unmounted. One that is not changed would not notice.
func (v *Volume) CheckDir() {
	now, err := os.Stat(v.dir)
	own, closed := v.lock.Stat() // later, since the directory may be removed after Close
	if closed == nil && v.Err() == nil && (errors.Is(err, os.ErrNotExist) || err == nil && !os.SameFile(now, own)) {
		v.fail(errGone)
	}
}

// lockDir fails if the volume in dir is open already: two logs would destroy it.
func lockDir(dir string) (*os.File, error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(d.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("the volume in %s is in use: %w", dir, err), d.Close())
	}
	return d, nil
}

// unlockDir does not leave the lock to a child process that has just begun and still has all files.
func unlockDir(d *os.File) {
	_ = unix.Flock(int(d.Fd()), unix.LOCK_UN)
	d.Close()
}

// background makes checkpoints and deletes the data of freed inodes and the old log until the volume is closed.
func (v *Volume) background(ctx context.Context) {
	defer close(v.stopped)
	if err := v.files.sweep(ctx, v.dropUnused); err != nil {
		v.o.Log.Warn("volume: cannot delete unused data files", "dir", v.dir, "err", err)
	}
	tick := time.NewTicker(checkpointPoll)
	defer tick.Stop()
	last, full := time.Now(), false
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-v.wal.long:
		}
		v.writeTail()
		v.emptyTrash(ctx)
		v.catchUp(v.files.behind)
		if err := v.dropOldLog(); err != nil {
			v.o.Log.Warn("volume: cannot delete log segments", "dir", v.dir, "err", err)
		}
		if since := time.Since(last); (v.checkpointDue(since) || full && since > checkpointRetry) && v.wal.failure() == nil {
			last = time.Now()
			err := v.checkpoint(ctx)
			if full = errors.Is(err, syscall.ENOSPC); full { // the log is complete; the next checkpoint may succeed
				v.o.Log.Warn("volume: no space for a checkpoint", "dir", v.dir)
			} else if err != nil && !errors.Is(err, context.Canceled) {
				v.fail(fmt.Errorf("checkpoint: %w", err))
			}
		}
	}
}

// checkpointDue gets the time since the last one began.
func (v *Volume) checkpointDue(since time.Duration) bool {
	if v.badSnapshot.Swap(false) || v.badSegment.Load() > v.summedAt.Load() { // a replay would need it
		return true
	}
	size := v.wal.size() + v.replayed.Load()
	if size <= v.o.Checkpoint {
		changed := size > 0 || v.files.inventory.isUnsaved()
		return changed && (since > checkpointEvery || since > checkpointRetry && !v.hasRoomFor(size)) // it ends what is owed, too
	}
	return since > checkpointPause || size > v.wal.limit || !v.hasRoomFor(v.wal.limit)
}

// hasRoomFor reports whether so many bytes of log are a small part of the free space.
func (v *Volume) hasRoomFor(log int64) bool { return v.DiskFree() > 16*uint64(log) }

// dropUnused has the files of a missing inode deleted, as a crash leaves them. It reports whether they are gone already.
func (v *Volume) dropUnused(ino Ino) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if ino >= v.t.nextIno { // under mu: the next file may get this number
		return v.files.remove(ino) == nil
	}
	if v.t.inodes[ino] == nil { // maybe by a record that is not durable yet
		v.discard(freed{ino, v.t.lsn})
	}
	return false
}

// discard has the data of a freed file deleted when its record is durable. Called with mu held.
func (v *Volume) discard(f freed) {
	v.files.doom(f)
	v.trash = append(v.trash, f)
}

func (v *Volume) emptyTrash(ctx context.Context) {
	v.mu.Lock()
	trash := v.trash
	v.trash = nil
	v.mu.Unlock()
	for _, f := range trash {
		if ctx.Err() != nil || v.Wait(f.lsn) != nil || v.stopAfter(v.files.settleFile(f.ino, true)) != nil {
			return // the next start deletes the others
		}
		if err := v.files.remove(f.ino); err != nil {
			v.o.Log.Warn("volume: cannot delete data file", "dir", v.dir, "ino", f.ino, "err", err)
		}
	}
}

// fail stops the volume: table, data files and log may be inconsistent in memory, so nothing more
// is acknowledged. The next start recovers from the log on disk.
func (v *Volume) fail(err error) error {
	err = fmt.Errorf("%w: %w", ErrFailed, err)
	v.wal.fail(err)
	v.o.Log.Error("volume stopped on this node; appliance doctor says whether anything has to be done", "dir", v.dir, "err", err)
	return err
}

// Done reports whether an operation was executed before, and returns the inode that it
// created. See Origin.
func (v *Volume) Done(o Origin) (Ino, bool) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.t.Done(o)
}

// laterRequests is more than the requests of a slot while a write waits for its commit. A number that is further ahead has wrapped.
const laterRequests = 1 << 18

// Seen reports whether any operation of the request was executed. With orLater, one of a later request in its slot counts, too.
func (v *Volume) Seen(o Origin, orLater bool) bool {
	v.mu.RLock()
	defer v.mu.RUnlock()
	s := v.t.origins[o.Session][o.Slot]
	return s != nil && (s.seq == o.Seq || orLater && s.seq-o.Seq < laterRequests)
}

// Origins returns the sessions whose requests are recorded.
func (v *Volume) Origins() []proto.SessionID {
	v.mu.RLock()
	defer v.mu.RUnlock()
	var out []proto.SessionID
	for s := range v.t.origins {
		out = append(out, s)
	}
	return out
}

// Clients returns the clients that may reclaim state after a restart.
func (v *Volume) Clients() []string {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return slices.Sorted(maps.Keys(v.t.clients))
}

// Usage describes a volume's size.
type Usage struct {
	Inodes, Bytes, LSN, Epoch uint64
	LogBytes                  int64
	Free, Total               uint64 // of the disk or the quota
	FreeFiles, MaxFiles       uint64 // as Tree.Files counts them
}

// DiskFree returns how many of the disk's free bytes the volume may use: not the reserve, and not a margin for smaller
// volumes. Its quota may allow fewer.
func (v *Volume) DiskFree() uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	free, _ := v.space.usable(v.floor())
	return free
}

// Usage returns the volume's size.
func (v *Volume) Usage() Usage {
	v.mu.Lock()
	defer v.mu.Unlock()
	free, total := v.space.usable(v.floor())
	if q := v.maxBytes; q != 0 {
		free, total = min(free, q-min(q, v.t.bytes)), q
	}
	files := v.fileLimit()
	return Usage{uint64(len(v.t.inodes)), v.t.bytes, v.t.lsn, v.t.epoch, v.wal.size(), free, total, files - min(files, v.t.files()), files}
}
