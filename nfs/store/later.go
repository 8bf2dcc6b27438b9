package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
)

// Data of the log may be written to its file later, or when somebody needs it. There are three reasons for that.
//
// A block that has a stored checksum must not change before the record of the change is durable, see sums.go. While a
// client has the volume for itself, its writes do not wait for that.
//
// And its small writes are synced sooner if the log comes first. Files that are not open wait longest: to create one
// takes as long as a sync, and many, like the journal of SQLite, are removed a moment later.
//
// Copies and replays have no reader who waits for the data. They collect small writes, and coalesce those that touch.

const (
	maxLater   = 24 << 20  // limits the memory for data that is written later
	smallLater = 256 << 10 // bytes below which the log comes first
)

type laterWrite struct {
	dataWrite
	lent  bool   // data belongs to the caller of the write, see Written
	after uint64 // LSN that must be durable before this write, for itself or an earlier one
}

// size is about the most that the write needs, of memory now and of disk space later.
func (w laterWrite) size() int { return sumBlock + len(w.data) }

// small reports whether writes have so little data that the log may come first.
func small(rs ...*Record) bool {
	n := 0
	for _, r := range rs {
		n += len(r.Data)
	}
	return n < smallLater
}

// postpone keeps a write that is in the log for settle, and copies its data unless that is lent. It reports whether there
// is room for more. Called with the file's mu held.
func (fs *files) postpone(ino Ino, f *file, w laterWrite) (room bool) {
	if len(f.later) > 0 {
		w.after = max(w.after, f.later[len(f.later)-1].after)
	}
	if !w.lent {
		w.data = bytes.Clone(w.data)
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if len(w.data) > 0 {
		f.later = append(f.later, w)
		f.laterSize += w.size()
		fs.later += w.size()
		fs.behind[ino] = f
		if w.lent {
			f.oldest = cmp.Or(f.oldest, w.lsn)
		}
		if w.lent || f.laterSize >= smallLater {
			fs.due[ino] = f
		}
	}
	return fs.later < maxLater
}

// postponed returns about the bytes of postponed data, see laterWrite.size.
func (fs *files) postponed() uint64 {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return uint64(fs.later)
}

// doom says that a record frees a file. When that is durable, its postponed data is not needed any more. Before, a
// checkpoint with the file may drop the records of that data.
func (fs *files) doom(gone freed) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if f := fs.behind[gone.ino]; f != nil {
		f.doomed = gone.lsn
	}
}

// settle writes what was postponed. With all it waits for the log if it has to; otherwise it leaves that data. Called
// with the file's mu held.
func (fs *files) settle(ino Ino, f *file, all bool) error {
	if len(f.later) == 0 {
		return nil
	}
	durable, err := fs.durable(f.later[len(f.later)-1].after, all)
	if err != nil {
		return err
	}
	fs.mu.Lock()
	needed := f.doomed == 0 || f.doomed > durable
	fs.mu.Unlock()
	done, n := 0, 0
	for ; done < len(f.later) && f.later[done].after <= durable; done++ {
		n += f.later[done].size()
	}
	for rest := f.later[:done]; needed && len(rest) > 0; {
		var w dataWrite
		w, rest = coalesce(rest)
		if err := fs.write(ino, f, w); err != nil {
			return fmt.Errorf("write a data file: %w", fatal{cause(err)})
		}
	}
	f.later = slices.Delete(f.later, 0, done)
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.later, f.laterSize = fs.later-n, f.laterSize-n
	f.oldest = 0
	if i := slices.IndexFunc(f.later, func(w laterWrite) bool { return w.lent }); i >= 0 {
		f.oldest = f.later[i].lsn
	}
	if len(f.later) == 0 {
		f.later = nil
		delete(fs.behind, ino)
		delete(fs.due, ino)
	}
	return nil
}

// durable returns the LSN up to which all records are durable, after waiting for one if wait is true.
func (fs *files) durable(lsn uint64, wait bool) (uint64, error) {
	if fs.log == nil { // a replay has them from the disk
		return math.MaxUint64, nil
	}
	if wait {
		if err := fs.log.wait(lsn); err != nil {
			return 0, err
		}
	}
	return fs.log.synced(), nil
}

// coalesce returns one write with the effect of the first ones of a list, and the rest of the list. It takes those that begin
// within the bytes of the ones before or right after them, while that is at most smallLater.
func coalesce(ws []laterWrite) (w dataWrite, rest []laterWrite) {
	w = ws[0].dataWrite
	n, end := 1, w.end()
	for ; n < len(ws) && ws[n].off >= w.off && ws[n].off <= end && max(end, ws[n].end())-w.off <= smallLater; n++ {
		end = max(end, ws[n].end())
	}
	if n > 1 {
		w.lsn, w.data, w.pieces = ws[n-1].lsn, make([]byte, end-w.off), nil
		for _, part := range ws[:n] {
			copy(w.data[part.off-w.off:], part.data)
		}
	}
	return w, ws[n:]
}

// settleFile is settle for a file that may have postponed data.
func (fs *files) settleFile(ino Ino, all bool) error {
	fs.mu.Lock()
	f := fs.behind[ino]
	if f == nil {
		fs.mu.Unlock()
		return nil
	}
	f.users++
	fs.mu.Unlock()
	defer fs.release(f)
	f.mu.Lock()
	defer f.mu.Unlock()
	return fs.settle(ino, f, all)
}

// settleEach is settle for the files of a set that is guarded by mu.
func (fs *files) settleEach(set map[Ino]*file, all bool) error {
	fs.mu.Lock()
	inos := slices.Collect(maps.Keys(set))
	fs.mu.Unlock()
	for _, ino := range inos {
		if err := fs.settleFile(ino, all); err != nil {
			return err
		}
	}
	return nil
}

// catchUp writes the postponed data of a set of files, except what would have to wait for the log. An error stops the
// volume, and the next request returns it.
func (v *Volume) catchUp(set map[Ino]*file) {
	if v.Err() == nil {
		_ = v.stopAfter(v.files.settleEach(set, false))
	}
}

// lockToRead locks a file that has all its data. The caller must call unlock, also after an error.
func (fs *files) lockToRead(ino Ino, f *file) (unlock func(), err error) {
	f.mu.RLock()
	if len(f.later) == 0 {
		return f.mu.RUnlock, nil
	}
	f.mu.RUnlock()
	f.mu.Lock()
	return f.mu.Unlock, fs.settle(ino, f, true)
}

// Written returns the LSN up to which the volume does not need the data of changes any more, if the calls that made
// them have returned. Then it may be modified.
func (v *Volume) Written() uint64 {
	v.wal.mu.Lock()
	lsn := v.wal.written
	v.wal.mu.Unlock()
	v.files.mu.Lock()
	defer v.files.mu.Unlock()
	for _, f := range v.files.due { // all with data that is lent
		if f.oldest != 0 {
			lsn = min(lsn, f.oldest-1)
		}
	}
	return lsn
}

// stopAfter stops the volume after an error that has not stopped it already.
func (v *Volume) stopAfter(err error) error {
	if err == nil || errors.Is(err, ErrFailed) {
		return err
	}
	return v.fail(err)
}
