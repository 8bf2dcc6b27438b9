package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"appliance/registry/blob"
	"appliance/registry/ref"
)

// Replicate implements registry.Blobs. It returns once a majority of the
// masters has verified the blob and synced it to disk; copying to the others
// continues in the background. blob.ErrUnknown: no master has it, nor does this
// node. blob.ErrUnavailable: too few masters can be reached; nothing is lost.
func (s *Service) Replicate(ctx context.Context, d ref.Digest) (blob.Info, error) {
	if s.isReplicated(d) {
		if info, err := s.Stat(ctx, d); err == nil {
			return info, nil
		}
	}
	masters := s.Masters()
	if len(masters) == 0 {
		return blob.Info{}, fmt.Errorf("%w: no master is known", blob.ErrUnavailable)
	}
	type result struct {
		size int64
		err  error
	}
	results := make(chan result, len(masters))
	for _, m := range masters {
		if !s.spawn(func() {
			size, err := s.replicateTo(m, d)
			results <- result{size, err}
		}) {
			return blob.Info{}, errStopped
		}
	}
	need := len(masters)/2 + 1
	var failures []error
	info := blob.Info{Digest: d}
	for have := 0; have+len(failures) < len(masters); {
		select {
		case r := <-results:
			if r.err != nil {
				failures = append(failures, r.err)
				break
			}
			info.Size = r.size
			if have++; have >= need {
				s.markReplicated(d)
				return info, nil
			}
		case <-ctx.Done():
			return blob.Info{}, ctx.Err()
		}
		if len(failures) > len(masters)-need {
			return blob.Info{}, s.replicationError(d, len(masters), need, failures)
		}
	}
	return blob.Info{}, s.replicationError(d, len(masters), need, failures)
}

// replicationError combines the failures. It returns errors as such that a
// retry would not solve: a majority has never had the blob (see search.next),
// or the disks are full.
func (s *Service) replicationError(d ref.Digest, masters, need int, failures []error) error {
	all := errors.Join(failures...)
	full := 0
	for _, err := range failures {
		if errors.Is(err, blob.ErrUnknown) {
			return err
		}
		if errors.Is(err, blob.ErrNoSpace) {
			full++
		}
	}
	if full == len(failures) {
		return fmt.Errorf("%w on %d of %d masters, %d copies of %s are needed: %s", blob.ErrNoSpace, full, masters, need, d, all)
	}
	// %s, not %w: the kinds of the single errors do not apply to the whole.
	return fmt.Errorf("%w: %d of %d masters must store %s, but %d could not: %s (retry the push when they are back)",
		blob.ErrUnavailable, need, masters, d, len(failures), all)
}

// replicateTo ensures that one master has a good copy of the blob.
func (s *Service) replicateTo(m Master, d ref.Digest) (int64, error) {
	if m.Self {
		return s.ensureLocal(d)
	}
	size, err := s.statAt(s.ctx, m, d)
	if err == nil {
		err = s.verifyAt(s.ctx, m, d, size)
	}
	if !errors.Is(err, blob.ErrUnknown) {
		return size, err
	}
	if size, err = s.ensureLocal(d); err != nil {
		return 0, err
	}
	return size, s.putTo(m, d)
}

// verifyAt asks a master for the last byte of its copy, which makes it verify
// that. blob.ErrUnknown: it was corrupt.
func (s *Service) verifyAt(ctx context.Context, m Master, d ref.Digest, size int64) error {
	body, err := s.fetch(ctx, m, d, max(size-1, 0))
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(io.Discard, body)
	return err
}

// ensureLocal returns the size of the local copy, after fetching it if it is
// missing or corrupt.
func (s *Service) ensureLocal(d ref.Digest) (int64, error) {
	if s.Store.Touch(d) == nil {
		if c, err := s.Store.Open(d); err == nil {
			return c.Size, c.Close()
		}
	}
	f, err := s.fill(d)
	if err != nil {
		return 0, err
	}
	select {
	case <-f.done:
		return f.size, f.err
	case <-s.ctx.Done():
		return 0, errStopped
	}
}

func (s *Service) isReplicated(d ref.Digest) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.replicated[d]) < replicatedFor
}

func (s *Service) markReplicated(d ref.Digest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.replicated) >= maxReplicated {
		clear(s.replicated)
	}
	s.replicated[d] = time.Now()
}
