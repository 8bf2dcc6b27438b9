package sched

import (
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// receipt returns the proxies' measurements of a deployment, completed from the state. A
// deployment passes if it succeeded and no request failed meanwhile.
func (t *term) receipt(snap *state.Snapshot, d *model.Deployment, tasks []*model.Task, end *command.EndDeployment) *model.Receipt {
	var r model.Receipt
	if t.Receipts != nil {
		if measured := t.Receipts.Finish(d); measured != nil {
			r = *measured
		}
	}
	rel := state.Releases.Get(snap, model.ReleaseKey(d.App, d.To))
	if rel != nil && r.Digest == "" {
		r.Digest = rel.Digest
	}
	r.Took = model.Duration(end.At.Sub(d.StartedAt))
	if r.FirstHealthy == 0 {
		r.FirstHealthy = firstHealthy(d, tasks, rel != nil && len(rel.Spec.Checks) > 0)
	}
	r.Passed = end.State == model.DeploymentSucceeded && r.Failed == 0
	return &r
}

func firstHealthy(d *model.Deployment, tasks []*model.Task, hasChecks bool) model.Duration {
	var first time.Time
	for _, t := range tasks {
		if hasChecks && t.Status.ReadyAt.IsZero() {
			continue
		}
		at := latest(t.Status.StartedAt, t.Status.ReadyAt)
		if t.Release == d.To && !at.Before(d.StartedAt) && (first.IsZero() || at.Before(first)) {
			first = at
		}
	}
	if first.IsZero() {
		return 0
	}
	return model.Duration(first.Sub(d.StartedAt))
}
