package deploy

import (
	"fmt"
	"slices"
	"time"

	"appliance/raft/model"
)

const (
	// DefaultSettle is how long the instances of a new release must have been
	// ready before the old ones stop, for apps that do not set it.
	DefaultSettle = 3 * time.Second
	// extraSettle is how much longer the old instances stay while the proxies'
	// counts are not conclusive.
	extraSettle = 10 * time.Second
	// placementTime is how long an instance may wait for a node before that counts
	// as a lack of room.
	placementTime = time.Second
	// A deployment without room ends when nothing has changed for noRoomTimeout, or
	// for tempNoRoomTimeout if something else may still free resources.
	noRoomTimeout     = 5 * time.Second
	tempNoRoomTimeout = 45 * time.Second // a stopping instance may have requests in progress
	// wrongAnswerTimeout is how long all instances of a new release may answer their
	// checks wrongly, notUpTimeout how long they may run without listening. If the
	// previous release took long to start, both are startFactor times as long.
	wrongAnswerTimeout = 8 * time.Second
	notUpTimeout       = 10 * time.Second
	startFactor        = 3
)

// Watch is what the leader has observed of a running deployment, by the clock of
// Now. The caller keeps it until the deployment ends. If it is lost, the periods in
// it start again.
type Watch struct {
	ready        map[string]time.Time // since when tasks have been ready without interruption
	last         progress
	lastChange   time.Time // of last
	wrongAnswers time.Time // since when all instances answer their checks wrongly
	runningNotUp time.Time // since when all instances run, but none is up
}

// progress changes whenever a deployment makes progress.
type progress struct{ live, placed, ready, settled, stopping int }

func (w *Watch) observe(t *model.Task, ready bool, now time.Time) {
	if !ready {
		delete(w.ready, t.ID)
	} else if w.ready[t.ID].IsZero() {
		if w.ready == nil {
			w.ready = map[string]time.Time{}
		}
		w.ready[t.ID] = now
	}
}

// unchangedSince returns when the deployment made progress last.
func (w *Watch) unchangedSince(now time.Time, current progress) time.Time {
	if w.lastChange.IsZero() || current != w.last {
		w.last, w.lastChange = current, now
	}
	return w.lastChange
}

// evaluation is how well a new release has worked so far.
type evaluation struct {
	settled int       // instances that have been ready for the settle time
	next    time.Time // when to evaluate again
	unclear bool      // the proxies' counts are not conclusive yet
	fault   string    // how it serves worse than the previous release; "": it does not
}

// unproven reports whether the deployment has a new release, which must be
// evaluated. Scaling and rollbacks use a release that was stable before.
func (s *survey) unproven() bool { return s.running() && s.App.Release != s.App.Stable }

func (s *survey) settleTime() time.Duration {
	if own := s.spec.Upgrade.Settle; own != nil {
		return own.D()
	}
	return s.Settle
}

// evaluate examines the desired release by how long its instances have been ready,
// and by what the proxies have counted.
func (s *survey) evaluate() evaluation {
	e := evaluation{settled: s.ready}
	if !s.unproven() || s.spec.Once {
		return e
	}
	var first time.Time
	for _, t := range s.target {
		if due := t.CreatedAt.Add(placementTime); t.Node == "" && due.After(s.Now) {
			e.at(due)
		}
		if s.Watch == nil {
			continue
		}
		since, ready := s.Watch.ready[t.ID]
		if !ready {
			continue
		}
		if first.IsZero() || since.Before(first) {
			first = since
		}
		if at := since.Add(s.settleTime()); at.After(s.Now) {
			e.settled--
			e.at(at)
		}
	}
	end := first.Add(s.settleTime() + extraSettle)
	switch v := s.Traffic.compare(); {
	case v.bad, v.worse && !s.Now.Before(end):
		e.fault = fmt.Sprintf("release %d %s", s.App.Release, v.why)
	case v.unclear && s.Now.Before(end):
		e.unclear = true
		e.at(end)
	}
	return e
}

func (e *evaluation) at(t time.Time) {
	if e.next.IsZero() || t.Before(e.next) {
		e.next = t
	}
}

// proven reports whether the desired release works, so that the old instances are
// not needed any more.
func (s *survey) proven() bool { return s.eval.settled >= s.App.Instances && !s.eval.unclear }

// keepsPrevious reports whether healthy instances of the previous release must stay:
// until the new release is proven. If there is no room for both, it is enough that
// one new instance has settled.
func (s *survey) keepsPrevious(missing int) bool {
	if !s.unproven() || s.spec.Once || s.proven() {
		return false
	}
	placed, noRoom := 0, missing > 0
	for _, t := range s.target {
		if t.Node != "" {
			placed++
		} else if !InBackoff(s.App, s.Now) && !s.Now.Before(t.CreatedAt.Add(placementTime)) {
			noRoom = true
		}
	}
	if noRoom && placed == 0 {
		return false
	}
	return !noRoom || s.eval.settled <= 0 || s.eval.unclear
}

// notComingUp returns why the new release has failed to start, "" if it has not: it
// took much longer than the previous one. There is no such limit without a previous
// release to compare with, or if the app file sets a longer grace period.
func (s *survey) notComingUp(p *Plan) (why string) {
	usual := s.previousStart()
	if s.Watch == nil || !s.unproven() || usual == 0 {
		return ""
	}
	placed, wrong, notUp := 0, true, !s.hasExclusiveData()
	for _, t := range s.target {
		if t.Node == "" {
			continue
		}
		placed++
		starting := t.Status.State == model.TaskRunning && t.Status.ReadyAt.IsZero() && !s.isReady(t) // without checks it has no ReadyAt
		wrong = wrong && starting && t.Status.Reason == model.ReasonWrongAnswer
		notUp = notUp && starting && (s.Overloaded == nil || !s.Overloaded(t.Node))
	}
	for _, c := range s.spec.Settled().Checks {
		wrong = wrong && c.Grace <= model.DefaultCheck().Grace
		notUp = notUp && c.Grace == model.DefaultCheck().Grace // after a shorter one the agent reports failures
	}
	expired := func(since *time.Time, is bool, timeout time.Duration) bool {
		if !is || placed == 0 {
			*since = time.Time{}
			return false
		}
		if since.IsZero() {
			*since = s.Now
		}
		end := since.Add(max(timeout, startFactor*usual))
		p.at(end)
		return !s.Now.Before(end)
	}
	if expired(&s.Watch.wrongAnswers, wrong, wrongAnswerTimeout) {
		return fmt.Sprintf("release %d does not pass its checks", s.App.Release)
	}
	if expired(&s.Watch.runningNotUp, notUp, notUpTimeout) {
		return fmt.Sprintf("release %d is not ready %s after its start, release %d was after %s; if it needs longer, set a grace at its health check, for example grace: 2m",
			s.App.Release, s.Now.Sub(s.Watch.runningNotUp).Round(time.Second), s.App.Stable, usual.Round(time.Millisecond))
	}
	return ""
}

// hasExclusiveData reports whether the desired release has data that only it writes.
// It may be migrating that data, which must not be interrupted.
func (s *survey) hasExclusiveData() bool {
	return slices.ContainsFunc(s.spec.Volumes, func(m model.VolumeMount) bool {
		return s.spec.OneWriter(m, s.App.Instances) || m.Name == "" && !m.ReadOnly
	})
}

// previousStart returns the longest time that an instance of the previous release
// took to become ready, 0 if that is unknown.
func (s *survey) previousStart() time.Duration {
	var longest time.Duration
	for _, t := range s.Tasks {
		if st := t.Status; t.Release == s.App.Stable && !st.StartedAt.IsZero() && !st.ReadyAt.IsZero() {
			longest = max(longest, st.ReadyAt.Sub(st.StartedAt), time.Millisecond)
		}
	}
	return longest
}

// outOfRoom reports whether the deployment cannot continue for lack of room. The
// missing instances start later, when there is room.
func (s *survey) outOfRoom(p *Plan) bool {
	if s.Watch == nil || s.Deployment.Kind == "revert" {
		return false
	}
	placed := 0
	for _, t := range s.target {
		if t.Node != "" {
			placed++
		}
	}
	since := s.Watch.unchangedSince(s.Now, progress{live: s.live, placed: placed, ready: s.ready, settled: s.eval.settled, stopping: s.stopping})
	settles := s.eval.settled < s.ready || s.eval.unclear
	if s.Waiting == nil || placed == len(s.target) || placed > s.ready || settles || s.stopping > 0 || InBackoff(s.App, s.Now) {
		return false
	}
	if s.App.RetryAt.After(since) {
		since = s.App.RetryAt // they could not be placed earlier
	}
	timeout := noRoomTimeout
	if slices.ContainsFunc(s.Waiting.Refusals, isTemporary) || s.Busy != nil && s.Busy() {
		timeout = tempNoRoomTimeout
	}
	p.at(since.Add(timeout))
	return !s.Now.Before(since.Add(timeout))
}

// isTemporary reports whether the reason why a node refuses a task may disappear by
// itself: a volume is being created, or a node restarts.
func isTemporary(r model.Refusal) bool {
	return r.Code == model.RefusedVolume || r.Code == model.RefusedStatus
}

// explainRoom says how many instances have room, and why the others have not.
func (s *survey) explainRoom() string {
	why := fmt.Sprintf("there is room for %d of %d instances", s.ready, s.App.Instances)
	if s.Explain != nil {
		if cause := s.Explain(); cause != "" {
			why += ": " + cause
		}
	}
	return why
}
