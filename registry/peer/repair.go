package peer

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"appliance/registry/blob"
	"appliance/registry/ref"

	"golang.org/x/sync/errgroup"
)

const (
	// repairEvery limits how long a copy is missing that the disk has lost.
	repairEvery = 10 * time.Minute
	// repairPause is the least time between two repairs, and maxRepairPause the longest while copies are missing.
	repairPause    = time.Second
	maxRepairPause = 30 * time.Second
	// maxSearches limits the blobs for which the other masters are asked at a time.
	maxSearches = 16
)

// Wanted is the list of blobs to which the index refers at one moment.
type Wanted struct {
	Digests iter.Seq[ref.Digest] // may repeat
	// Await returns when the list may have changed, or ctx has ended.
	Await func(ctx context.Context)
}

// repairLoop repairs after each change of the index, until ctx ends. A master that is new or was away has no index, or an
// old one, when it starts.
func (s *Service) repairLoop(ctx context.Context) {
	for retry, before := repairPause, 0; ctx.Err() == nil; {
		wanted, limit := s.Wanted(), repairEvery
		fetched, missing, err := s.repair(ctx, wanted)
		if ctx.Err() != nil {
			return
		}
		if fetched > 0 || missing != before {
			s.Log.Info("blobs repaired", "fetched", fetched, "still_missing", missing, "on_no_master", len(s.Lost()))
		}
		if before = missing; missing > 0 {
			limit, retry = retry, min(2*retry, maxRepairPause)
		} else {
			retry = repairPause
		}
		s.Report(err)
		wait, cancel := context.WithTimeout(ctx, limit)
		wanted.Await(wait)
		cancel()
		select { // a push may still be sending its blobs
		case <-ctx.Done():
		case <-time.After(repairPause):
		}
	}
}

// repair fetches the blobs that are missing here. Those that are lost, as after a restore of the state alone, come last, and are
// no error: to wait or to start a master would not help.
func (s *Service) repair(ctx context.Context, wanted Wanted) (fetched, missing int, err error) {
	was, lost := s.Lost(), map[ref.Digest]bool{}
	all := slices.Collect(s.filter(ctx, wanted, false))
	for _, again := range []bool{false, true} {
		for _, d := range all {
			if was[d] != again || ctx.Err() != nil {
				continue
			}
			switch _, failure := s.ensureLocal(d); {
			case failure == nil:
				fetched++
			case again && errors.As(failure, new(noHolder)), errors.As(failure, new(nowhere)):
				lost[d] = true
			default:
				err = failure
			}
		}
	}
	if missing = len(all) - fetched; err != nil {
		err = fmt.Errorf("this master lacks %d of their files, and cannot get them: %w", missing-len(lost), err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lost = lost
	return fetched, missing, err
}

// Lost returns the wanted blobs that no master had at the last repair; none on other nodes than masters. Safe for concurrent
// use; the map is shared and must not be changed.
func (s *Service) Lost() map[ref.Digest]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lost
}

// filter yields each wanted blob once that this node has, or with here false that it lacks, until ctx ends.
func (s *Service) filter(ctx context.Context, wanted Wanted, here bool) iter.Seq[ref.Digest] {
	return func(yield func(ref.Digest) bool) {
		seen := map[ref.Digest]bool{}
		for d := range wanted.Digests {
			if seen[d] {
				continue
			}
			seen[d] = true
			if _, err := s.Store.Stat(d); ctx.Err() != nil || (err == nil) == here && !yield(d) {
				return
			}
		}
	}
}

// CheckSpare returns an error unless other masters confirm that they have all wanted blobs that this one has.
func (s *Service) CheckSpare(ctx context.Context) error { return s.checkOthers(ctx, true) }

// CheckAvailable returns an error unless other masters confirm that they have all wanted blobs that this one lacks, except
// for those that were lost already.
func (s *Service) CheckAvailable(ctx context.Context) error { return s.checkOthers(ctx, false) }

func (s *Service) checkOthers(ctx context.Context, here bool) error {
	if s.Wanted == nil {
		return nil
	}
	all, searching := errgroup.WithContext(ctx)
	all.SetLimit(maxSearches)
	for d := range s.filter(searching, s.Wanted(), here) {
		if !here && s.Lost()[d] {
			continue
		}
		all.Go(func() error {
			q, err := s.locate(searching, d)
			if err != nil {
				return err
			}
			defer q.stop()
			from, err := q.next(searching, false)
			for err == nil && s.verifyAt(searching, from.Master, d, from.size) != nil {
				from, err = q.next(searching, false)
			}
			if err != nil && ctx.Err() != nil { // they remember what they have verified, so the next call gets further
				return fmt.Errorf("they have not verified their copies yet: %w", ctx.Err())
			}
			if errors.Is(err, blob.ErrUnknown) {
				return fmt.Errorf("no other master that answers has %s", d)
			}
			return err
		})
	}
	if err := all.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}
