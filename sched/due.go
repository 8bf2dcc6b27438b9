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
	silent   map[string]bool // nodes that did not answer
	calm     bool            // the status of no node is to change, unless the nodes or their liveness do
}

// due returns the tasks of the apps that this round has to look at, by app; false if it must look at everything.
func (t *term) due(snap *state.Snapshot, now time.Time) (map[string][]*model.Task, bool) {
	heard := t.livenessChange()
	last := t.seen
	t.seen.view, t.seen.heard = snap, heard
	var nodes []string // that have fallen silent, or answer again
	if last.view == nil || heard != last.heard || heard == nil || snap.Changed(last.view.Version(), state.Nodes.Name) {
		t.seen.calm, t.seen.silent = false, map[string]bool{}
		for n := range state.Nodes.All(snap) {
			silent := t.silent(n.ID)
			if silent {
				t.seen.silent[n.ID] = true
			}
			if silent != last.silent[n.ID] {
				nodes = append(nodes, n.ID)
			}
		}
	}
	age := now.Sub(last.all) // negative if the clock was set back
	if last.view != nil && age >= 0 && age < sweepTime {
		if apps, known := t.changed(last.view, snap, nodes); known {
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

// changed returns the restless apps and those with changed records or tasks on changed nodes; false if something has changed that concerns others.
func (t *term) changed(before, now *state.Snapshot, nodes []string) (map[string]bool, bool) {
	ids, known := now.Since(before.Version())
	if !known || len(ids[state.Clusters.Name])+len(ids[state.Frameworks.Name]) > 0 {
		return nil, false
	}
	apps := maps.Clone(t.seen.restless)
	for _, id := range ids[state.Apps.Name] {
		apps[id] = true
	}
	for _, id := range append(nodes, ids[state.Nodes.Name]...) {
		if n := state.Nodes.Get(now, id); n != nil && n.Orphans {
			return nil, false // moveLimiter has to count all tasks
		}
		for task := range state.Tasks.By(now, "node", id) {
			if task.Framework != "" {
				return nil, false
			}
			apps[task.App] = true
		}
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
