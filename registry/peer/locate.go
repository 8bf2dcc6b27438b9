package peer

import (
	"context"
	"errors"
	"fmt"

	"appliance/registry/blob"
	"appliance/registry/ref"
)

// holder is a master that has the blob.
type holder struct {
	Master
	size int64
}

// search asks all other masters at once and yields the holders in the order of
// their responses: the nearest and least loaded first, without waiting for dead
// ones.
type search struct {
	d       ref.Digest
	answers chan answer
	pending int
	unknown int   // masters without it, this one included
	need    int   // majority
	silent  error // error of a master that did not respond
	stop    context.CancelFunc
}

type answer struct {
	holder
	err error
}

func (s *Service) locate(ctx context.Context, d ref.Digest) (*search, error) {
	masters := s.Masters()
	ctx, cancel := context.WithCancel(ctx)
	q := &search{d: d, answers: make(chan answer, len(masters)), need: len(masters)/2 + 1, stop: cancel}
	for _, m := range masters {
		if m.Self {
			q.unknown++ // the caller has found no local copy
			continue
		}
		ask := func() {
			size, err := s.statAt(ctx, m, d)
			q.answers <- answer{holder{m, size}, err}
		}
		if !s.spawn(ask) {
			cancel()
			return nil, errStopped
		}
		q.pending++
	}
	return q, nil
}

// next returns the next holder. If there is none left, it returns
// blob.ErrUnknown if a majority of the masters does not have the blob (then no
// push of it was ever confirmed), else blob.ErrUnavailable. If majority is set,
// it does not wait for further responses after such a majority.
func (q *search) next(ctx context.Context, majority bool) (holder, error) {
	for q.pending > 0 && !(majority && q.unknown >= q.need) {
		select {
		case a := <-q.answers:
			q.pending--
			switch {
			case a.err == nil:
				return a.holder, nil
			case errors.Is(a.err, blob.ErrUnknown):
				q.unknown++
			default:
				q.silent = a.err
			}
		case <-ctx.Done():
			return holder{}, ctx.Err()
		}
	}
	if q.silent != nil && q.unknown < q.need {
		return holder{}, fmt.Errorf("%w: %s is not on the reachable masters: %s", blob.ErrUnavailable, q.d, q.silent)
	}
	if q.silent == nil && q.pending == 0 {
		return holder{}, nowhere{fmt.Errorf("%w: %s", blob.ErrUnknown, q.d)}
	}
	return holder{}, fmt.Errorf("%w: %s", blob.ErrUnknown, q.d)
}

// nowhere is a blob.ErrUnknown for which all masters have answered.
type nowhere struct{ error }

func (e nowhere) Unwrap() error { return e.error }
