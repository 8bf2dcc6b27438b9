package store

import (
	"errors"
	"fmt"
	"maps"
	"slices"
)

// A block that has a checksum must not change before the record of the change is durable, see sums.go. While a
// client has the volume for itself, its writes do not wait for that: their data is written to the file later, or
// when somebody needs it.

// maxLater limits the memory for data that is written later.
const maxLater = 24 << 20

type laterWrite struct {
	r   *Record
	old uint64 // size of the file before
}

// postpone keeps writes that are in the log for settle. It reports whether there is room for more. Called with the
// file's mu held.
func (fs *files) postpone(ino Ino, f *file, rs []*Record, old []uint64) bool {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for i, r := range rs {
		if len(r.Data) > 0 {
			f.later = append(f.later, laterWrite{r, old[i]})
			fs.later += len(r.Data)
			fs.behind[ino], f.oldest = f, f.later[0].r.LSN
		}
	}
	return fs.later < maxLater
}

// settle writes what was postponed. With all it waits until that is durable; otherwise it leaves what is not. Called
// with the file's mu held.
func (fs *files) settle(ino Ino, f *file, all bool) error {
	if len(f.later) == 0 {
		return nil
	}
	if all {
		if err := fs.log.wait(f.later[len(f.later)-1].r.LSN); err != nil {
			return err
		}
	}
	durable, done, n := fs.log.synced(), 0, 0
	for ; done < len(f.later) && f.later[done].r.LSN <= durable; done++ {
		w := f.later[done]
		if err := fs.write(ino, f, w.old, w.r.Off, w.r.Data); err != nil {
			return fmt.Errorf("write a data file: %w", fatal{err})
		}
		n += len(w.r.Data)
	}
	f.later = slices.Delete(f.later, 0, done)
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.later -= n
	if len(f.later) == 0 {
		f.later = nil
		delete(fs.behind, ino)
	} else {
		f.oldest = f.later[0].r.LSN
	}
	return nil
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

func (fs *files) settleAll(all bool) error {
	fs.mu.Lock()
	behind := slices.Collect(maps.Keys(fs.behind))
	fs.mu.Unlock()
	for _, ino := range behind {
		if err := fs.settleFile(ino, all); err != nil {
			return err
		}
	}
	return nil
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
	for _, f := range v.files.behind {
		lsn = min(lsn, f.oldest-1)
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
