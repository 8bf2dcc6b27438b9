package restic

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"time"
)

// lock is a file in the directory locks. Its owner replaces it regularly; an old one is from a
// program that has crashed.
type lock struct {
	Time      time.Time `json:"time"`
	Exclusive bool      `json:"exclusive"`
	Hostname  string    `json:"hostname"`
	Username  string    `json:"username"`
	PID       int       `json:"pid"`
	// restic ignores these two.
	Owner   string `json:"owner,omitempty"` // Repository.Owner
	Process string `json:"process,omitempty"`
}

// process tells this process from others of its owner. After a reboot the PID may be the same.
var process = rand.Text()

const (
	lockStale   = 30 * time.Minute
	lockRefresh = 5 * time.Minute
	// lockSettle is how long another program may need between its look for locks and its own lock.
	lockSettle = 200 * time.Millisecond
	// unlockTime limits the removal of a lock after an error, since that may be an outage of the storage.
	unlockTime = 10 * time.Second
)

// abandoned has the locks that this process does not need, but may have left in a storage that did not answer. It need not
// wait until they are stale.
var abandoned sync.Map // ID -> since when

func abandon(id ID) {
	for old, since := range abandoned.Range {
		if time.Since(since.(time.Time)) > lockStale {
			abandoned.Delete(old)
		}
	}
	abandoned.Store(id, time.Now())
}

// Locked calls fn while the repository is locked. Several programs may add and read at the same
// time; exclusive is for removing. If the lock cannot be renewed in time, the context of fn ends.
func (r *Repository) Locked(ctx context.Context, exclusive bool, fn func(context.Context) error) (err error) {
	if err := r.free(ctx, exclusive, ID{}); err != nil {
		return err
	}
	id, err := r.putLock(ctx, exclusive)
	if err != nil {
		if ctx.Err() != nil { // a server may have stored it
			r.removeLock(ctx, id, unlockTime)
		}
		return fmt.Errorf("%w: %w", ErrNoLock, err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	r.lock.Store(&id)
	var renewing sync.WaitGroup
	renewing.Go(func() { r.renew(ctx, cancel, exclusive) })
	defer func() {
		cancel(nil)
		renewing.Wait()
		limit := callTimeout
		if err != nil {
			limit = unlockTime
		}
		r.removeLock(ctx, *r.lock.Swap(nil), limit)
	}()
	time.Sleep(lockSettle)
	if err := r.free(ctx, exclusive, id); err != nil {
		return err
	}
	if err := fn(ctx); err != nil {
		return errors.Join(err, context.Cause(ctx))
	}
	return nil
}

// Reading is Locked for an fn that only reads. If it gets no lock, as on a read-only disk or after a machine was lost
// during a Prune, fn runs without one, and it goes on if the lock is lost. A Prune meanwhile can make it fail, but not read
// anything wrong: every piece is checked. If that had its lock first, the error for missing data also wraps ErrLocked.
func (r *Repository) Reading(ctx context.Context, fn func(context.Context) error) error {
	called := false
	err := r.Locked(ctx, false, func(context.Context) error { called = true; return fn(ctx) })
	if called || ctx.Err() != nil {
		return err
	}
	failed := fn(ctx)
	if errors.Is(err, ErrLocked) && (errors.Is(failed, ErrDamaged) || errors.Is(failed, fs.ErrNotExist)) {
		return fmt.Errorf("%w, perhaps only because %w", failed, err)
	}
	return failed
}

func (r *Repository) putLock(ctx context.Context, exclusive bool) (ID, error) {
	host, _ := os.Hostname() // for people
	id, err := r.saveDocument(ctx, lockDir, lock{Time: time.Now(), Exclusive: exclusive, Hostname: host, Username: "root", PID: os.Getpid(), Owner: r.Owner, Process: process})
	if err != nil {
		abandon(id)
	}
	return id, err
}

// removeLock tries that for some time, also if ctx has ended.
func (r *Repository) removeLock(ctx context.Context, id ID, limit time.Duration) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	if r.storage.Remove(ctx, lockDir+"/"+id.String()) != nil {
		abandon(id)
	}
}

// renew replaces the lock until ctx ends. One that was removed stays so.
func (r *Repository) renew(ctx context.Context, cancel context.CancelCauseFunc, exclusive bool) {
	tick := time.NewTicker(lockRefresh)
	defer tick.Stop()
	const valid = lockStale - 2*lockRefresh
	expiry := time.AfterFunc(valid, func() { cancel(errors.New("the lock could not be renewed in time")) }) // also if the storage hangs
	defer expiry.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		made := time.Now()
		next, err := r.putLock(ctx, exclusive)
		if err != nil {
			continue
		}
		spare := &next
		if r.stillLocked(ctx) == nil {
			expiry.Reset(valid - time.Since(made))
			spare = r.lock.Swap(&next)
		}
		r.removeLock(ctx, *spare, callTimeout)
	}
}

// stillLocked returns an error if another program has removed our lock, and so may have changed anything. No timer
// notices that on a machine that was suspended.
func (r *Repository) stillLocked(ctx context.Context) error {
	for id := r.lock.Load(); id != nil; id = r.lock.Load() {
		if _, err := r.storage.Load(ctx, lockDir+"/"+id.String(), 0, 0); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if id == r.lock.Load() { // else it was just renewed
			return cmp.Or(r.present(ctx), ErrUnlocked)
		}
	}
	return nil
}

// free returns ErrLocked if another program has a lock that excludes ours, and describes the one that lasts longest.
// It removes stale ones, and those that an earlier process of the owner has left.
func (r *Repository) free(ctx context.Context, exclusive bool, own ID) error {
	files, err := r.storage.List(ctx, lockDir)
	if err != nil {
		return err
	}
	var last lock
	for _, f := range files {
		id, ok := f.id()
		if !ok || id == own || f.Size == 0 { // a crash of the storage can leave an empty one; restic ignores that, too
			continue
		}
		var l lock
		if err := r.loadDocument(ctx, f.Name, &l); errors.Is(err, fs.ErrNotExist) {
			continue
		} else if errors.Is(err, ErrDamaged) {
			return fmt.Errorf("%w (delete that file if no program uses the repository)", err)
		} else if err != nil {
			return err
		}
		excludes := exclusive || l.Exclusive
		if _, ours := abandoned.Load(id); ours || time.Since(l.Time) > lockStale || r.Owner != "" && l.Owner == r.Owner && l.Process != process {
			if err := r.storage.Remove(ctx, f.Name); err != nil && excludes { // an account may be allowed only to add files
				return fmt.Errorf("%w: %w", ErrOldLock, err)
			}
		} else if excludes && l.Time.After(last.Time) {
			last = l
		}
	}
	if last.Time.IsZero() {
		return nil
	}
	purpose := "make or read a backup"
	if last.Exclusive {
		purpose = "delete or check backups"
	}
	end := last.Time.Add(lockStale)
	return fmt.Errorf("%w by process %d on %s, to %s. Unless it is renewed, the lock expires in %s, at %s UTC",
		ErrLocked, last.PID, last.Hostname, purpose, time.Until(end).Round(time.Second), end.UTC().Format(time.TimeOnly))
}
