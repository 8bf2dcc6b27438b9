package deploy

import (
	"math"
	"time"

	"appliance/raft/model"
)

// survey groups an app's tasks by how they relate to the desired state.
type survey struct {
	Input
	spec *model.AppSpec // of the desired release

	target   []*model.Task // live ones of the desired release, on nodes where they may stay
	outdated []*model.Task // live ones of other releases, on draining nodes, or of outdateHighNumbers
	away     []*model.Task // unreachable for so long that they are replaced; any may come back
	live     int           // all that occupy a reachable node or will; of stopping ones those that must end first
	serving  int           // healthy ones, of any release
	ready    int           // healthy ones in target
	stopping int           // live ones that were asked to stop
	holding  int           // further ones, on silent nodes, whose successors need their volumes

	completed []*model.Task // of the desired release, if its instances run once: see once.go

	nextReplacement time.Time // when the next unreachable task may be replaced, zero: none waits for that
	nextFinishing   time.Time // when the next stopping task is only finishing its requests, zero: none will be

	claims map[string][]model.Claim // of live tasks, by volume

	eval evaluation // of the desired release
}

func classify(in Input, spec *model.AppSpec) *survey {
	s := &survey{Input: in, spec: spec}
	if spec.Once {
		s.findCompleted()
	}
	for _, t := range in.Tasks {
		if !t.Live() {
			continue
		}
		// It stops when its node answers again. Only a job must not run beside its successor.
		ignored := t.Stop && !spec.Once && s.Silent != nil && s.Silent(t.Node)
		if !t.Unreachable() {
			s.addClaims(t)
		}
		if !t.Unreachable() && !ignored && !s.isFinishing(t) {
			s.live++
		}
		if t.Stop {
			if !ignored {
				s.stopping++
			} else if !t.Unreachable() && s.writesAlone(t) {
				s.holding++
			}
			continue
		}
		ready := s.isReady(t)
		if s.Watch != nil {
			s.Watch.observe(t, ready, s.Now)
		}
		if ready {
			s.serving++
		}
		if t.Release != in.App.Release || s.onDrainingNode(t) {
			s.outdated = append(s.outdated, t)
			continue
		}
		if s.isAway(t) {
			s.away = append(s.away, t)
			continue
		}
		s.target = append(s.target, t)
		if ready {
			s.ready++
		}
	}
	s.outdateHighNumbers()
	return s
}

// stopTime is how long a stopping task normally takes to end. If it takes longer, it is
// finishing requests.
const stopTime = 2 * time.Second

// isFinishing reports whether a stopping task is only finishing its requests, which may
// take as long as the app's drain limit. Neither the end of a deployment nor the next one
// waits for that, unless nothing may run beside the task.
func (s *survey) isFinishing(t *model.Task) bool {
	u := s.spec.Settled().Upgrade
	if !t.Stop || s.App.Instances == 0 || s.spec.Once || u.MinHealth == 0 && u.MaxOver == 0 {
		return false
	}
	due := t.StopAt.Add(stopTime)
	if !s.Now.Before(due) {
		return true
	}
	if s.nextFinishing.IsZero() || due.Before(s.nextFinishing) {
		s.nextFinishing = due
	}
	return false
}

func (s *survey) isReady(t *model.Task) bool {
	r := s.Release(t.Release)
	return t.Ready(r != nil && len(r.Spec.Checks) > 0)
}

// onDrainingNode reports whether a task has to move. A job that runs does not: elsewhere it
// would begin again.
func (s *survey) onDrainingNode(t *model.Task) bool {
	if t.Node == "" || s.spec.Once && t.Status.State == model.TaskRunning {
		return false
	}
	n := s.Node(t.Node)
	return n != nil && n.Leaving()
}

func (s *survey) running() bool {
	return s.Deployment != nil && s.Deployment.State == model.DeploymentRunning
}

// epsilon compensates for rounding errors: 10 instances at 0.7 are 7, not 8.
const epsilon = 1e-9

// bounds returns how many healthy tasks there must be, and how many live ones there
// may be. If both are 0, all old tasks stop before the first new one starts. If the
// policy leaves no room for any change, one extra task is allowed, as in Marathon.
func (s *survey) bounds() (minHealthy, maxLive int) {
	if s.spec.Once {
		return 0, s.App.Instances
	}
	u, n := s.spec.Settled().Upgrade, float64(s.App.Instances)
	minHealthy = int(math.Ceil(n*u.MinHealth - epsilon))
	maxLive = int(math.Floor(n*(1+u.MaxOver) + epsilon))
	if maxLive <= minHealthy {
		maxLive = minHealthy + 1
	}
	return minHealthy, maxLive
}
