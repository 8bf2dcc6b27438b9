package command

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"time"

	"appliance/raft/archive"
	"appliance/raft/model"
	"appliance/raft/state"
)

// A state refers to the time at which it was saved, and to the indexes of its log. Both are adjusted in the file, before that is
// staged. So the entries of a restore need no new protocol level.

// maxRank limits the entries that PrepareRestore adds to the log. Later apps count as equally old.
const maxRank = 10_000

// PrepareRestore stages a state from LoadArchive, which it modifies, for an EndRestore with the same id and Foreign.
//
// Deployments that were running begin again at now; otherwise they would be rolled back without an attempt. Apps and
// deployments of another cluster keep the order of their creation, although its log was longer than this one.
func PrepareRestore(ctx context.Context, p Proposer, id string, head archive.Header, then *state.Store, foreign bool, now time.Time) error {
	tx, ranks := then.Begin(), uint64(0)
	restartDeployments(tx, head.Index, now)
	if foreign {
		ranks = renumber(tx)
	}
	tx.Commit(head.Index)
	var file bytes.Buffer
	if err := archive.Write(&file, then.Snapshot(), head); err != nil {
		return err
	}
	for index := uint64(0); index < min(ranks, maxRank); { // no row may be newer than the entry that restores it
		res, err := Do(ctx, p, &StageRestore{ID: id})
		if err != nil {
			return err
		}
		index = res.Index
	}
	return stageFile(ctx, p, id, file.Bytes())
}

func restartDeployments(tx *state.Tx, index uint64, now time.Time) {
	for _, d := range collect(state.Deployments.By(&tx.Snapshot, "running", "yes")) {
		again := *d
		if again.StartedAt = now; !d.Deadline.IsZero() {
			again.Deadline = now.Add(d.Deadline.Sub(d.StartedAt))
		}
		state.Deployments.Put(tx, index, &again)
	}
}

// renumber replaces the log indexes of apps, and of the deployments of each, by their ranks from 1. It returns the highest.
func renumber(tx *state.Tx) (highest uint64) {
	apps := collect(state.Apps.All(&tx.Snapshot))
	appRank := ranksOf(apps, func(a *model.App) uint64 { return a.CreateIndex })
	for _, a := range apps {
		app := *a
		app.FailuresIndex = 0 // or no failure would count until this log is as long
		state.Apps.Delete(tx, 0, a.ID)
		state.Apps.Put(tx, appRank[a.CreateIndex], &app)

		history := collect(state.Deployments.By(&tx.Snapshot, "app", a.ID))
		rank := ranksOf(history, func(d *model.Deployment) uint64 { return d.CreateIndex })
		for _, d := range history {
			state.Deployments.Delete(tx, 0, d.ID)
			state.Deployments.Put(tx, rank[d.CreateIndex], new(*d))
		}
		highest = max(highest, uint64(len(rank)), uint64(len(appRank)))
	}
	return highest
}

// ranksOf returns the rank of each index that rows have.
func ranksOf[T any](rows []T, index func(T) uint64) map[uint64]uint64 {
	ranks := map[uint64]uint64{}
	for _, row := range rows {
		ranks[index(row)] = 0
	}
	for i, index := range slices.Sorted(maps.Keys(ranks)) {
		ranks[index] = uint64(i + 1)
	}
	return ranks
}
