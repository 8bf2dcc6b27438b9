package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"golang.org/x/sync/errgroup"

	"appliance/raft/durable"
)

// maxSyncs is how many files are synced at a time. They share a commit of the file system's journal, and a flush of the
// disk's cache.
const maxSyncs = 16

// takeDirty returns and clears the set of files written since the last call. The caller must call sync exactly once.
func (fs *files) takeDirty() map[Ino]*file {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	out := map[Ino]*file{}
	for ino, f := range fs.byNo {
		if f.dirty {
			f.dirty, f.taken = false, true
			f.closing.merge(f.stale)
			f.stale = noBlocks()
			out[ino] = f
		}
	}
	return out
}

// sync syncs dirty files, then their checksum files, and at last the directories of both, each once. If there is no space
// for checksums it does everything else, and the next call writes them. That also does what is left when ctx ends.
func (fs *files) sync(ctx context.Context, dirty map[Ino]*file) error {
	var all errgroup.Group
	all.SetLimit(maxSyncs)
	var full atomic.Bool
	fs.unsynced[fs.dir], fs.unsynced[fs.sumDir] = true, true
	for ino, f := range dirty {
		if ctx.Err() != nil {
			fs.giveBack(f, false)
			continue
		}
		fs.unsynced[filepath.Dir(fs.path(ino))], fs.unsynced[filepath.Dir(fs.sumPath(ino))] = true, true
		all.Go(func() error {
			err := fs.syncFile(ino, f)
			fs.giveBack(f, err == nil)
			if errors.Is(err, syscall.ENOSPC) { // must not hide errors that stop the volume
				full.Store(true)
				return nil
			}
			return err
		})
	}
	if err := cmp.Or(all.Wait(), fs.syncDirs(ctx), ctx.Err()); err != nil || !full.Load() {
		return err
	}
	return fmt.Errorf("write checksums: %w", syscall.ENOSPC)
}

// giveBack ends the part of a checkpoint for a file of takeDirty. If that was not synced, the next checkpoint takes it.
func (fs *files) giveBack(f *file, synced bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if !synced {
		f.stale.merge(f.closing)
		f.dirty = true
	}
	f.closing, f.taken = noBlocks(), false
	fs.recount(f)
	all := f.recent
	f.recent = map[uint64]uint32{} // to delete from a map frees no memory
	for b, sum := range all {
		if f.stale.has(b) {
			f.recent[b] = sum
		}
	}
}

// syncDirs returns errors that stop the volume, even if the cause is a full disk: a later fsync may not write the same.
func (fs *files) syncDirs(ctx context.Context) error {
	for d := range fs.unsynced {
		if ctx.Err() != nil {
			break
		}
		if err := fs.syncDir(d); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("sync a directory: %v", err)
		}
		delete(fs.unsynced, d)
	}
	return nil
}

func (fs *files) syncFile(ino Ino, f *file) error {
	fs.mu.Lock()
	if f.freed != 0 { // by a durable record
		fs.mu.Unlock()
		return nil
	}
	f.users++ // not for the whole checkpoint: files with users stay open
	fs.mu.Unlock()
	defer fs.release(f)
	f.mu.Lock() // waits for writes that were logged before the checkpoint to reach the file
	err := fs.settle(ino, f, false)
	f.mu.Unlock()
	if err != nil {
		return err
	}
	f.once.Lock()
	h := f.f
	f.once.Unlock()
	if h == nil { // closed or freed meanwhile
		h, err = os.OpenFile(fs.path(ino), os.O_RDWR, 0)
		if errors.Is(err, os.ErrNotExist) {
			return fs.storeSums(ino, f)
		}
		if err != nil {
			return err
		}
		defer h.Close()
	}
	if err := h.Sync(); err != nil {
		return fmt.Errorf("sync a data file: %w", fatal{err}) // a later fsync may not write this data
	}
	return fs.storeSums(ino, f)
}

// syncTree makes a directory durable, with all that is below it.
func syncTree(dir string) error {
	var all errgroup.Group
	all.SetLimit(maxSyncs)
	err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if err == nil {
			all.Go(func() error { return durable.SyncDir(path) }) // it syncs files, too
		}
		return err
	})
	return errors.Join(err, all.Wait())
}
