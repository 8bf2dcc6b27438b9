package peer

import (
	"context"
	"time"

	"appliance/raft/sleep"
	"appliance/registry/ref"
)

const (
	// scrubEvery is the interval of integrity checks; disk errors are rare.
	scrubEvery = 24 * time.Hour
	// scrubPoll is how often the node looks whether a scrub is due.
	scrubPoll = 10 * time.Minute
	// scrubRate is the read rate in bytes per second; it takes 2 % of a core.
	scrubRate = 32 << 20
)

// Run repairs and scrubs until ctx ends, then stops every transfer. Afterwards
// the service returns errors.
func (s *Service) Run(ctx context.Context) error {
	defer s.stop()
	s.spawn(func() { s.scrubLoop(ctx) })
	if s.Wanted != nil {
		s.spawn(func() { s.repairLoop(ctx) })
	}
	<-ctx.Done()
	return nil
}

// scrubLoop counts from the end of the last scrub, also of an earlier process. One that was interrupted begins again.
func (s *Service) scrubLoop(ctx context.Context) {
	for last := s.Store.Scrubbed(); sleep.For(ctx, scrubPoll) == nil; {
		if time.Since(last).Abs() < scrubEvery { // the clock may have been wrong
			continue
		}
		if s.Scrub(ctx, scrubRate); ctx.Err() != nil {
			return
		}
		last = time.Now()
		if err := s.Store.SetScrubbed(last); err != nil {
			s.Log.Warn("cannot record the time of the scrub", "error", err)
		}
	}
}

// Scrub verifies all blobs at up to rate bytes per second and deletes corrupt
// copies; Run or the next read fetches good ones. It replaces unreadable copies.
func (s *Service) Scrub(ctx context.Context, rate int64) {
	checked, corrupt := 0, 0
	for info, err := range s.Store.List(ctx) {
		if err != nil {
			s.Log.Warn("scrub ended early", "error", err)
			return
		}
		checked++
		if s.Store.Verify(info.Digest) != nil {
			corrupt++
			s.replace(info.Digest)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Duration(float64(info.Size) / float64(rate) * float64(time.Second))):
		}
	}
	s.Log.Info("blobs scrubbed", "checked", checked, "corrupt", corrupt)
}

// replace fetches a blob whose bad copy is still there. Repair would not, since it looks for missing ones.
func (s *Service) replace(d ref.Digest) {
	if _, err := s.Store.Stat(d); err != nil {
		return
	}
	if _, err := s.ensureLocal(d); err != nil {
		s.Log.Warn("cannot replace an unreadable blob", "digest", d, "error", err)
	}
}
