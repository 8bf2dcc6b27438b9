package deploy

import (
	"cmp"
	"slices"

	"appliance/raft/command"
	"appliance/raft/model"
)

// Reasons that users see for a stopped task.
const (
	whyReplaced = "a task of the new release replaced it"
	whyDrained  = "its node is draining"
	whyScaled   = "the app was scaled down"
	whyBack     = "the instance that it was to replace is back"
)

// reconcile creates missing tasks and stops excess ones, within bounds.
func (s *survey) reconcile(p *Plan) {
	if duplicates := s.duplicates(); len(duplicates) > 0 {
		s.stop(p, duplicates, whyBack)
		return // the next call sees the state without them
	}
	minHealthy, maxLive := s.bounds()
	missing := s.App.Instances - len(s.target) - len(s.completed)
	room := maxLive - s.live
	numbers, waiting := s.missingNumbers(missing)
	created := max(0, min(len(numbers), room))
	if created > 0 {
		s.create(p, numbers[:created])
	}
	spare := s.serving - minHealthy // number of healthy tasks that may be stopped
	if s.mustFreeVolume(numbers, waiting) {
		spare = max(spare, 1)
	}
	stops := map[string][]*model.Task{}
	stop := func(t *model.Task, why string) { stops[why] = append(stops[why], t) }
	stuck := s.awaitingWriter()
	if waiting+stuck > 0 {
		room = 0
	}
	s.retire(missing+stuck, room, s.keepsPrevious(missing-created), &spare, stop)
	s.shrink(&spare, stop)
	for _, why := range []string{whyReplaced, whyDrained, whyScaled} {
		s.stop(p, stops[why], why)
	}
	s.unreachable(p)
}

func (s *survey) stop(p *Plan, tasks []*model.Task, why string) {
	for part := range slices.Chunk(tasks, chunk) {
		ids := make([]string, len(part))
		for i, t := range part {
			ids[i] = t.ID
		}
		p.add(&command.StopTasks{Tasks: ids, Why: why, At: s.Now})
	}
}

// chunk is the maximum number of tasks in a command, so that it fits into a log entry.
const chunk = 500

func (s *survey) create(p *Plan, numbers []int) {
	tasks := make([]model.Task, len(numbers))
	for i := range tasks {
		tasks[i] = model.Task{
			ID: TaskID(s.App.ID, s.NewID()), App: s.App.ID, Release: s.App.Release, Env: s.App.Env,
			Resources: s.spec.Resources, Instance: numbers[i], CreatedAt: s.Now,
		}
	}
	for part := range slices.Chunk(tasks, chunk) {
		p.add(&command.CreateTasks{Tasks: part})
	}
}

// retire stops outdated tasks: those that were never ready at once, and healthy ones
// as spare allows, but none of the previous release if keep is set. Tasks that were
// ready but are unhealthy now may recover: they stay until their room is needed, or
// until the new ones are ready.
func (s *survey) retire(missing, room int, keep bool, spare *int, stop func(*model.Task, string)) {
	unhealthyToStop := 0
	switch {
	case s.ready >= s.App.Instances:
		unhealthyToStop = len(s.outdated)
	case room <= 0:
		unhealthyToStop = missing
	}
	for _, t := range s.victims(s.outdated) {
		why := whyScaled
		if t.Release != s.App.Release {
			why = whyReplaced
		} else if s.onDrainingNode(t) {
			why = whyDrained
		}
		switch {
		case t.Release == s.App.Release && s.sharesDrainedVolume(t):
			if s.isReady(t) {
				*spare--
			}
			stop(t, why)
		case s.isReady(t):
			if *spare > 0 && !(keep && t.Release != s.App.Release) {
				*spare--
				stop(t, why)
			}
		case t.Status.State != model.TaskRunning || t.Status.ReadyAt.IsZero():
			stop(t, why)
		case unhealthyToStop > 0:
			unhealthyToStop--
			stop(t, why)
		}
	}
}

// shrink stops tasks of the desired release beyond the desired number.
func (s *survey) shrink(spare *int, stop func(*model.Task, string)) {
	excess := min(len(s.target), len(s.target)+len(s.completed)-s.App.Instances)
	if excess <= 0 {
		return // the usual case needs no sorting
	}
	victims := s.victims(s.target)
	if s.perInstance() {
		victims = highestFirst(victims)[:excess]
	}
	for _, t := range victims {
		if excess == 0 {
			return
		}
		if s.isReady(t) {
			if *spare <= 0 {
				continue
			}
			*spare--
		}
		excess--
		stop(t, whyScaled)
	}
}

// highestFirst sorts tasks by descending instance number, so that the volumes of the
// lowest numbers stay in use. If several have the same number, because some were
// unreachable, all but the last come first.
func highestFirst(tasks []*model.Task) []*model.Task {
	last := map[int]*model.Task{}
	for _, t := range tasks {
		last[t.Instance] = t
	}
	slices.SortStableFunc(tasks, func(a, b *model.Task) int {
		if lastA, lastB := last[a.Instance] == a, last[b.Instance] == b; lastA != lastB {
			if lastB {
				return -1
			}
			return 1
		}
		return cmp.Compare(b.Instance, a.Instance)
	})
	return tasks
}

// victims sorts tasks by which should stop first: those that are not ready, then
// always the newest on the node with the most, so that the rest stay spread.
func (s *survey) victims(tasks []*model.Task) []*model.Task {
	rest := slices.Clone(tasks)
	slices.SortFunc(rest, func(a, b *model.Task) int {
		return cmp.Or(b.CreatedAt.Compare(a.CreatedAt), cmp.Compare(a.ID, b.ID))
	})
	perNode := map[string]int{}
	for _, t := range rest {
		perNode[t.Node]++
	}
	// A task's rank is the number of tasks that its node has left when it is stopped.
	rank := map[*model.Task]int{}
	for _, idle := range []bool{true, false} {
		for _, t := range rest {
			if !s.isReady(t) == idle {
				rank[t] = perNode[t.Node]
				perNode[t.Node]--
			}
		}
	}
	slices.SortStableFunc(rest, func(a, b *model.Task) int {
		if ra, rb := s.isReady(a), s.isReady(b); ra != rb {
			if rb {
				return -1
			}
			return 1
		}
		return rank[b] - rank[a]
	})
	return rest
}
