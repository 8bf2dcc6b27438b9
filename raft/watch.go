package raft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	hraft "github.com/hashicorp/raft"

	"appliance/raft/sleep"
	"appliance/raft/storage"
)

const (
	// stuckLimit is how long a write of the log may take. Disks under heavy load stall for a second or two.
	stuckLimit = 4 * time.Second
	// stepDownStuck is how long a write may hang before this node asks others to lead. That leaves enough time
	// for an election before the process ends.
	stepDownStuck = 2 * time.Second
	// slowWrite is the limit for the median of the writes within slowWindow. Above it the disk is too slow for a leader.
	slowWrite  = 200 * time.Millisecond
	slowWindow = 2 * time.Second
	// slowSettle is how long a disk must have been fast before it no longer counts as slow.
	slowSettle = 5 * time.Second
	// watchEvery is how often the disk is checked.
	watchEvery = 250 * time.Millisecond
	// probeEvery is how long a disk may be idle before it is probed.
	probeEvery = time.Second
	// minSpace is the free space below which a disk counts as full. The log's segments are allocated in advance,
	// so its writes would fail only much later, but snapshots at once.
	minSpace = 4 << 20
)

// Why a node should not lead because of its disk.
const (
	unfitSlow = "its disk is slow"
	unfitFull = "its disk is full"
	unfitFail = "its disk refuses writes"
	unfitHung = "its disk hangs"
)

// beforeWrite lets tests stall a disk; nil in production.
var beforeWrite func(dir string)

// diskLog is a log store that measures its writes and keeps their errors.
type diskLog struct {
	hraft.LogStore
	dir     string
	early   func([]*hraft.Log)        // gets the entries of this leader before they are written; nil: nothing
	last    atomic.Int64              // duration of the last write in nanoseconds
	since   atomic.Int64              // start of the write in progress, Unix nanoseconds, 0 if there is none
	failure atomic.Pointer[DiskError] // of the last write
	recent  durations

	probing      atomic.Int64              // start of the probe in progress, like since
	probeFailure atomic.Pointer[DiskError] // failure of the last probe
	lowSpace     atomic.Bool               // less than minSpace is left

	truncated     atomic.Bool // the end was deleted, and nothing was stored since
	replaceFailed atomic.Bool // the end was deleted, and the entries in its place could not be stored
	noSegment     atomic.Bool // the store could not create its next segment, and never tries again, or finds the file of that attempt

	// After one of these nothing is written any more.
	deleteFailed atomic.Pointer[DiskError] // the end could not be deleted
	falseFailure atomic.Pointer[DiskError] // raft got an error although the entries are stored
	falseMembers atomic.Pointer[DiskError] // raft uses the members of an entry that is not stored
}

// lastError returns the error of the last write or probe, nil if it succeeded.
func (l *diskLog) lastError() *DiskError {
	if de := l.failure.Load(); de != nil {
		return de
	}
	return l.probeFailure.Load()
}

// outOfSync returns the error since which raft and the store disagree about the last index or the members, nil if they agree.
func (l *diskLog) outOfSync() *DiskError {
	return cmp.Or(l.deleteFailed.Load(), l.falseFailure.Load(), l.falseMembers.Load())
}

// DeleteRange notes when the end of the log is deleted, to be replaced by other entries. If those cannot be stored,
// hashicorp/raft still assumes the old last index and refuses every append. If the end cannot be deleted, it is not tried
// again: raft-wal considers its last segment sealed, although the index of the segment was not written, and another
// attempt would make that durable.
func (l *diskLog) DeleteRange(low, high uint64) error {
	if de := l.outOfSync(); de != nil {
		return de
	}
	last, err := l.LastIndex()
	if err != nil || high < last {
		return l.LogStore.DeleteRange(low, high)
	}
	l.truncated.Store(true)
	if err := l.LogStore.DeleteRange(low, high); err != nil {
		de := &DiskError{Dir: l.dir, Err: err}
		l.failure.Store(de)
		l.deleteFailed.Store(de)
		return de
	}
	return nil
}

// IsMonotonic tells raft to keep the log without gaps.
func (l *diskLog) IsMonotonic() bool { return true }

func (l *diskLog) StoreLog(log *hraft.Log) error { return l.StoreLogs([]*hraft.Log{log}) }

// StoreLogs notes when it fails although the entries are stored, because their record could not be written. Raft then
// assumes the last index before them, and what it stores next would not follow the last entry. It also notes when a
// leader cannot store a change of the members: raft makes it nevertheless, and no entry of the next leader undoes that.
func (l *diskLog) StoreLogs(logs []*hraft.Log) error {
	if de := l.outOfSync(); de != nil {
		return de
	}
	own := len(logs) > 0 && madeHere(logs[0])
	if own && l.early != nil {
		l.early(logs)
	}
	err := l.timed(&l.since, func() error { return l.LogStore.StoreLogs(logs) })
	if err != nil {
		de := &DiskError{Dir: l.dir, Err: err}
		l.failure.Store(de)
		if last, err := l.LastIndex(); err == nil && len(logs) > 0 && last >= logs[0].Index {
			l.falseFailure.Store(de)
			return de
		}
		if own && logs[0].Type == hraft.LogConfiguration {
			l.falseMembers.Store(de)
		}
		l.replaceFailed.Store(l.replaceFailed.Load() || l.truncated.Load())
		l.noSegment.Store(l.noSegment.Load() || errors.Is(err, storage.ErrSealed) || errors.Is(err, fs.ErrExist))
		return de
	}
	l.truncated.Store(false)
	l.failure.Store(nil)
	return nil
}

// timed measures one durable write. While it lasts, in is the time at which it began.
func (l *diskLog) timed(in *atomic.Int64, write func() error) error {
	start := time.Now()
	in.Store(start.UnixNano())
	if beforeWrite != nil {
		beforeWrite(l.dir)
	}
	err := write()
	in.Store(0)
	end := time.Now()
	if in == &l.since {
		l.last.Store(int64(end.Sub(start)))
	}
	l.recent.add(end, end.Sub(start))
	return err
}

// stuck returns the age of the write in progress, 0 if there is none.
func (l *diskLog) stuck(now time.Time) time.Duration { return running(&l.since, now) }

// busy is stuck, probes included. A slow probe alone does not end the process: that would not help an overloaded machine.
func (l *diskLog) busy(now time.Time) time.Duration {
	return max(l.stuck(now), running(&l.probing, now))
}

func running(in *atomic.Int64, now time.Time) time.Duration {
	if at := in.Load(); at != 0 {
		return now.Sub(time.Unix(0, at))
	}
	return 0
}

// slow reports whether the median write takes longer than limit. A single stall does not count.
func (l *diskLog) slow(now time.Time, limit time.Duration) bool {
	return l.recent.usual(now.Add(-slowWindow), now, l.busy(now)) > limit
}

// failed returns the last error, ErrDisk if a write has succeeded since.
func (l *diskLog) failed() error {
	if de := l.lastError(); de != nil {
		return de
	}
	return ErrDisk
}

// DiskError is a failed write of the log. It matches ErrDisk.
type DiskError struct {
	Dir string
	Err error
}

func (e *DiskError) Error() string {
	s := fmt.Sprintf("%v in %s: %v", ErrDisk, e.Dir, e.Err)
	if errors.Is(e.Err, syscall.ENOSPC) {
		return s + ": free some space on that file system; this master then goes on by itself"
	}
	return s + ": check the disk (dmesg, smartctl); the other masters go on"
}

// Unwrap lets errors.Is find ErrDisk and the cause.
func (e *DiskError) Unwrap() []error { return []error{ErrDisk, e.Err} }

// guard ends the node if a write of the log hangs while others can lead, or if raft and the log disagree about the last
// index. Raft's main loop waits for the write, so a leader with a hung disk does not step down by itself.
func (n *Node) guard(ctx context.Context) {
	var end endCheck
	waits := false // the warning was logged
	for ctx.Err() == nil {
		sleep.For(ctx, sleep.Next(watchEvery))
		if err := n.checkEnd(&end, time.Now()); err != nil {
			n.fail(err)
			return
		}
		if n.disk.watch.replaceFailed.Load() {
			n.fail(fmt.Errorf("%w: entries were removed, and those in their place were not stored: this master has to restart to read the true end of its log", n.disk.watch.failed()))
			return
		}
		if n.disk.watch.noSegment.Load() && n.canCreateSegment() {
			n.fail(fmt.Errorf("%w: there was no space for the next segment of the log, and there is now: this master has to restart to create it", n.disk.watch.failed()))
			return
		}
		if de := n.disk.watch.deleteFailed.Load(); de != nil && n.canCreateSegment() {
			n.fail(fmt.Errorf("%w: entries that others replace could not be removed: this master has to restart to read the true end of its log", de))
			return
		}
		stuck := n.disk.watch.stuck(time.Now())
		switch {
		case stuck <= stuckLimit:
			waits = false
		case n.othersCanLead(ctx):
			n.fail(fmt.Errorf("%w in %s: a write has been hanging for %v: this master stops so that another one can lead; check the disk (dmesg, smartctl); this master comes back when the disk works",
				ErrDisk, n.conf.Dir, stuck.Round(time.Millisecond)))
			return
		case !waits:
			waits = true
			n.log.Warn("the disk hangs, and changes wait for it: this master keeps running, since no other can lead; check the disk (dmesg, smartctl)", "dir", n.conf.Dir, "hangs", stuck.Round(time.Millisecond))
		}
	}
}

// othersCanLead reports whether the other voters that answer are a majority, and one of them is healthy. If not, ending
// this process would not help: it could not even start again before its disk works.
func (n *Node) othersCanLead(ctx context.Context) bool {
	voters, err := n.voters()
	if err != nil || voters == nil {
		return err == nil // this node is a non-voter
	}
	others := n.survey(ctx, voters, "")
	return len(others) > len(voters)/2 && slices.ContainsFunc(others, func(s statusReply) bool { return len(s.Unfit) == 0 })
}

// canCreateSegment reports whether there is space for another segment of the log.
func (n *Node) canCreateSegment() bool {
	if n.conf.Storage != nil {
		return true // a simulator restarts the node until there is
	}
	free, err := freeSpace(n.conf.Dir)
	return err == nil && free > storage.SegmentSize()
}

// evaluateDisk updates the reasons not to lead that come from the disk.
func (n *Node) evaluateDisk(now time.Time, slowSince *time.Time) {
	w := n.disk.watch
	if w.slow(now, max(slowWrite, n.contact.heartbeatDelay())) { // on an overloaded machine writes are late on any disk
		*slowSince = now
	}
	failure := w.lastError()
	full := w.lowSpace.Load() || failure != nil && errors.Is(failure, syscall.ENOSPC)
	n.Unfit(unfitSlow, !slowSince.IsZero() && now.Sub(*slowSince) < slowSettle)
	n.Unfit(unfitFull, full)
	n.Unfit(unfitFail, failure != nil && !full)
	n.Unfit(unfitHung, n.DiskHangs())
}

// DiskHangs reports whether a write or a probe has waited for so long that this node should not lead. It does not block.
func (n *Node) DiskHangs() bool { return n.disk.watch.busy(time.Now()) > stepDownStuck }
