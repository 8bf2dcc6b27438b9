// Package deploy brings the tasks of an app to their desired state. Step is pure:
// from the present state it derives the next commands, and when to call it again.
// It keeps nothing between calls, so a new leader continues where the last one
// stopped.
//
// Invariant: it never stops a healthy task if fewer than
// ceil(minHealth*instances) healthy ones would be left.
package deploy

import (
	"cmp"
	"strings"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
)

// Input is everything that Step needs. It does not change the records.
type Input struct {
	App        *model.App
	Release    func(version uint64) *model.Release // nil if unknown
	Ran        func(release uint64) int            // command.Ran
	Deployment *model.Deployment                   // the running one, or nil
	Tasks      []*model.Task                       // all of the app, ended ones too
	Node       func(id string) *model.Node         // nil if unknown
	Local      func(volume string) bool            // reports whether it is on the disk of one node; nil: none is
	Now        time.Time
	Since      time.Time     // when this leader was elected, by the clock of Now
	NewID      func() string // returns short unique ids
	// Silent reports whether a node does not answer, though it is not down yet; nil: none is silent.
	Silent func(node string) bool
	// Overloaded reports whether a node is short of processor time, so that starts take longer; nil: none is.
	Overloaded func(node string) bool
	// ReplaceAt returns when an unreachable task may be replaced, the zero time if it may be now. It is called
	// when the task is due by the app's own policy. nil: all may be replaced at once.
	ReplaceAt func(t *model.Task) time.Time
	Numbered  bool // tasks may have instance numbers: the cluster's protocol level supports them

	Settle  time.Duration // for apps that do not set a settle time
	Watch   *Watch        // nil: new releases need not settle
	Traffic Traffic

	Waiting *model.Waiting // the app's tasks without a node, nil if all have one
	// Project reports whether other apps of the same project were deployed lately. The app may need them; nil: it has none.
	Project func() bool
	Busy    func() bool   // reports whether other apps are deploying or stopping, which may free resources; may be nil
	Explain func() string // says why tasks have no node, and what would help; may be nil
}

// Plan has the commands to commit now, and when to call Step again if nothing
// changes before; a zero Next means only after a change.
type Plan struct {
	Commands []command.Command
	Next     time.Time
	// Culprit is the task that best shows why the deployment has failed, nil if it has not.
	Culprit *model.Task
}

func (p *Plan) add(c command.Command) { p.Commands = append(p.Commands, c) }

// at moves Next forward to t.
func (p *Plan) at(t time.Time) {
	if !t.IsZero() && (p.Next.IsZero() || t.Before(p.Next)) {
		p.Next = t
	}
}

// Step returns the next commands for one app. They must be applied in order.
func Step(in Input) Plan {
	var p Plan
	target := in.Release(in.App.Release)
	if target == nil {
		return p // nothing can be started; the state keeps all releases in use
	}
	s := classify(in, &target.Spec)
	s.eval = s.evaluate()
	p.at(s.nextFinishing)
	failures := s.backoff(&p)
	if s.running() && s.conclude(&p, failures) {
		return p // the desired release may have changed: that needs a new input
	}
	s.reconcile(&p)
	return p
}

// TaskID returns a task's id. Like Marathon's it begins with the app's id, which
// clients extract from it.
func TaskID(app, unique string) string {
	return strings.ReplaceAll(strings.TrimPrefix(app, "/"), "/", "_") + "." + unique
}

// Deadline is when an unfinished deployment fails.
func Deadline(d *model.Deployment, spec *model.AppSpec) time.Time {
	if !d.Deadline.IsZero() {
		return d.Deadline
	}
	return d.StartedAt.Add(cmp.Or(spec.Upgrade.Deadline, model.DefaultSpec().Upgrade.Deadline).D())
}
