package raft

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"appliance/raft/sleep"
)

const (
	probeFile  = "probe" // in the data directory; also the key in a Storage
	probeBytes = 4 << 10
)

// probe writes to an idle or failed disk, so that a failure is found before a proposal waits for it, and its end is
// noticed. It returns when ctx ends, or, if the disk hangs, when the write returns. A failed write of the log is over
// when one succeeds, not when a probe does: they are different files.
func (n *Node) probe(ctx context.Context) {
	w := n.disk.watch
	for ctx.Err() == nil {
		sleep.For(ctx, sleep.Next(probeEvery))
		failed := w.lastError() != nil || w.lowSpace.Load()
		if ctx.Err() == nil && (failed || time.Since(w.recent.newest()) >= probeEvery) {
			n.probeOnce(failed)
		}
		if de := w.falseFailure.Load(); de != nil && ctx.Err() == nil && n.disk.recordable() {
			n.fail(fmt.Errorf("%w: entries were stored without their record: this master has to restart to read the true end of its log", de))
			return
		}
		if de := w.falseMembers.Load(); de != nil && ctx.Err() == nil && n.disk.recordable() {
			n.fail(fmt.Errorf("%w: a change of the masters was not stored: this master has to restart to read who they are", de))
			return
		}
		if n.conf.Storage != nil {
			continue
		}
		w.probing.Store(time.Now().UnixNano())
		free, err := freeSpace(n.conf.Dir)
		w.probing.Store(0)
		w.lowSpace.Store(err == nil && free < minSpace)
	}
}

func (n *Node) probeOnce(failed bool) {
	w := n.disk.watch
	err := w.timed(&w.probing, func() error {
		if n.conf.Storage != nil {
			return n.conf.Storage.SetUint64([]byte(probeFile), 1)
		}
		return tryDisk(n.conf.Dir, failed)
	})
	if err != nil {
		w.probeFailure.Store(&DiskError{Dir: w.dir, Err: err})
		return
	}
	w.probeFailure.Store(nil)
}

// tryDisk makes a durable write in dir, a larger one if the disk has failed.
func tryDisk(dir string, failed bool) error {
	f, err := os.OpenFile(filepath.Join(dir, probeFile), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	size := probeBytes
	if failed {
		size = minSpace
	}
	_, err = f.WriteAt(make([]byte, size), 0)
	err = errors.Join(err, f.Sync())
	if failed {
		err = errors.Join(err, f.Truncate(probeBytes))
	}
	return errors.Join(err, f.Close())
}

// freeSpace returns how many bytes can be written in dir.
func freeSpace(dir string) (uint64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		return 0, err
	}
	return st.Bavail * uint64(st.Bsize), nil
}
