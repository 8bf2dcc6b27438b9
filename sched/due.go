package sched

import (
	"iter"
	"maps"
	"slices"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// seen is what the last round saw. Rounds look only at the apps that have changed since, and at those that are not at
// rest: in a large cluster that is a small part of all tasks. deploy.Step may use records of other apps, and what only this
// leader observes, for running deployments only: their apps are never at rest.
type seen struct {
	view     *state.Snapshot // nil: the next round looks at everything
	heard    <-chan struct{} // of the liveness
	all      time.Time       // when a round last looked at everything
	restless map[string]bool // apps for which Step wants to be called again, or whose commands may have failed
	calm     bool            // the status of no node is to change, unless the nodes or their liveness do
}

// due returns the tasks of the apps that this round has to look at, by app; false if it must look at everything.
func (t *term) due(snap *state.Snapshot, now time.Time) (map[string][]*model.Task, bool) {
	heard := t.livenessChange()
	last := t.seen
	t.seen = seen{view: snap, heard: heard, all: last.all, restless: last.restless, calm: last.calm}
	age := now.Sub(last.all) // negative if the clock was set back
	if last.view != nil && heard == last.heard && (heard != nil || t.Liveness == nil) && age >= 0 && age < sweepTime {
		if apps, known := t.changed(last.view, snap); known {
			tasks := map[string][]*model.Task{}
			for app := range apps {
				tasks[app] = slices.Collect(state.Tasks.By(snap, "app", app))
			}
			return tasks, true
		}
	}
	t.seen.all, t.seen.restless = now, map[string]bool{}
	return nil, false
}

// changed returns the restless apps and those with changed records; false if something has changed that concerns others.
func (t *term) changed(before, now *state.Snapshot) (map[string]bool, bool) {
	ids, known := now.Since(before.Version())
	if !known || len(ids[state.Nodes.Name])+len(ids[state.Clusters.Name])+len(ids[state.Frameworks.Name]) > 0 {
		return nil, false
	}
	apps := maps.Clone(t.seen.restless)
	for _, id := range ids[state.Apps.Name] {
		apps[id] = true
	}
	for _, view := range []*state.Snapshot{before, now} { // what was removed, and what is new
		for _, id := range ids[state.Tasks.Name] {
			if task := state.Tasks.Get(view, id); task != nil {
				if task.Framework != "" {
					return nil, false
				}
				apps[task.App] = true
			}
		}
		for _, id := range ids[state.Releases.Name] {
			if r := state.Releases.Get(view, id); r != nil {
				apps[r.App] = true
			}
		}
		for _, id := range ids[state.Deployments.Name] {
			if d := state.Deployments.Get(view, id); d != nil {
				apps[d.App] = true
			}
		}
	}
	return apps, true
}

// rows yields the apps that exist.
func rows(snap *state.Snapshot, ids []string) iter.Seq[*model.App] {
	return func(yield func(*model.App) bool) {
		for _, id := range ids {
			if app := state.Apps.Get(snap, id); app != nil && !yield(app) {
				return
			}
		}
	}
}
