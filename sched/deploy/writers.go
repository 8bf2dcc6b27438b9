package deploy

import (
	"slices"

	"appliance/raft/model"
)

// If a volume has one writer, the old task must have ended before a new one is
// created. So no old instance keeps running beside the new one, and a rollback has
// to start the old release again.

// claimsOf returns which volumes a task uses.
func (s *survey) claimsOf(t *model.Task) []model.Claim {
	r := s.Release(t.Release)
	if r == nil || len(r.Spec.Volumes) == 0 {
		return nil
	}
	return t.Claims(&r.Spec, s.Ran(t.Release))
}

// addClaims records those of a live task.
func (s *survey) addClaims(t *model.Task) {
	for _, c := range s.claimsOf(t) {
		if s.claims == nil {
			s.claims = map[string][]model.Claim{}
		}
		s.claims[c.Volume] = append(s.claims[c.Volume], c)
	}
}

// writesAlone reports whether a task is the only writer of a volume.
func (s *survey) writesAlone(t *model.Task) bool {
	return slices.ContainsFunc(s.claimsOf(t), func(c model.Claim) bool { return c.OneWriter })
}

// sharesDrainedVolume reports whether a task on a draining node shares or reads a local volume. No successor can run
// elsewhere, and mustFreeVolume does not stop it.
func (s *survey) sharesDrainedVolume(t *model.Task) bool {
	return s.Local != nil && s.onDrainingNode(t) && !s.writesAlone(t) &&
		slices.ContainsFunc(s.claimsOf(t), func(c model.Claim) bool { return s.Local(c.Volume) })
}

// blocked reports whether an instance of the desired release cannot start yet,
// because a live task still writes to its volume.
func (s *survey) blocked(number int) bool {
	if len(s.claims) == 0 {
		return false
	}
	next := model.Task{App: s.App.ID, Instance: number}
	return slices.ContainsFunc(next.Claims(s.spec, s.App.Instances), func(c model.Claim) bool {
		return slices.ContainsFunc(s.claims[c.Volume], c.Excludes)
	})
}

// missingNumbers returns the numbers of missing instances that can start, lowest
// first, and how many others must wait for a volume.
func (s *survey) missingNumbers(missing int) (numbers []int, waiting int) {
	taken := map[int]bool{}
	for _, t := range slices.Concat(s.target, s.completed) {
		taken[t.Instance] = s.Numbered
	}
	for n := 0; len(numbers)+waiting < missing; n++ {
		number := n
		if !s.Numbered {
			number = 0
		}
		switch {
		case taken[number]:
		case s.blocked(number):
			waiting++
		default:
			numbers = append(numbers, number)
		}
	}
	return numbers, waiting
}

// outdateHighNumbers keeps instances with numbers beyond the desired count from standing in for a missing one. Their
// successors would get the lower number, and so another volume. They may outlast a deployment that has failed.
func (s *survey) outdateHighNumbers() {
	if !s.Numbered || s.spec.Once || !s.perInstance() {
		return
	}
	var low, high []*model.Task
	for _, t := range s.target {
		if t.Instance < s.App.Instances {
			low = append(low, t)
		} else {
			high = append(high, t)
		}
	}
	if len(low) >= s.App.Instances {
		return // shrink stops the others
	}
	s.target, s.outdated = low, append(s.outdated, high...)
	s.ready -= len(slices.DeleteFunc(high, func(t *model.Task) bool { return !s.isReady(t) }))
}

// awaitingWriter returns how many tasks were created while the node of their volume's writer was
// unreachable, and wait because that is back.
func (s *survey) awaitingWriter() (n int) {
	for _, t := range s.target {
		if t.Node == "" && slices.ContainsFunc(t.Claims(s.spec, s.App.Instances), s.claimedByOther) {
			n++
		}
	}
	return n
}

// mustFreeVolume reports whether a healthy task has to stop, because the new
// instances can only continue with its volume. This is done for one task at a time, and
// only while all others are ready. numbers and waiting are those of missingNumbers.
func (s *survey) mustFreeVolume(numbers []int, waiting int) bool {
	stuck := s.awaitingWriter()
	return waiting+stuck > 0 && len(numbers) == 0 && s.stopping+s.holding == 0 && s.serving == len(s.target)-stuck+len(s.outdated)
}

// duplicates returns tasks without a node whose instance number is in use: they were
// created while the instance with that number was unreachable, and it is back.
func (s *survey) duplicates() (out []*model.Task) {
	if !s.Numbered || !s.perInstance() {
		return nil
	}
	placed := map[int]bool{}
	for _, t := range s.target {
		placed[t.Instance] = placed[t.Instance] || t.Node != ""
	}
	for _, t := range s.target {
		if t.Node == "" && placed[t.Instance] {
			out = append(out, t)
		}
	}
	return out
}

func (s *survey) claimedByOther(c model.Claim) bool {
	return slices.ContainsFunc(s.claims[c.Volume], func(o model.Claim) bool { return o.Task != c.Task && c.Excludes(o) })
}

// perInstance reports whether each instance of the desired release has a volume of
// its own.
func (s *survey) perInstance() bool {
	return slices.ContainsFunc(s.spec.Volumes, model.VolumeMount.PerInstance)
}

// allowedInstances limits the number of instances for a rollback: wanted may be that
// of another release, while this one writes alone to a volume.
func (s *survey) allowedInstances(r *model.Release, wanted int) int {
	alone := func(m model.VolumeMount) bool { return r.Spec.OneWriter(m, s.Ran(r.Version)) && !m.PerInstance() }
	if slices.ContainsFunc(r.Spec.Volumes, alone) {
		return min(wanted, 1)
	}
	return wanted
}
