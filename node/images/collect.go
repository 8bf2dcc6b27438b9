package images

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/registry"
	"appliance/registry/blob"
	"appliance/registry/gc"
	"appliance/registry/ref"
)

// gcEvery is the pause between two collections. Garbage is kept for an hour
// anyway.
const gcEvery = 15 * time.Minute

// Collector deletes unreferenced blobs from this node. On the leader it also
// deletes manifests that nothing refers to.
type Collector struct {
	Index Index
	Blobs *blob.Store
	// Partly reports whether this node lacks the list of images. Then it deletes what is older than a day: masters have all.
	Partly func() bool
	Leads  func() bool
	Log    *slog.Logger
}

// Run collects until ctx ends, but only with the newest state: what looks like garbage in an
// older one may be in use. A node that knows the leader may still be far behind it.
func (g *Collector) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		sleep.For(ctx, gcEvery)
		if ctx.Err() != nil || !g.Index.current(ctx) {
			continue
		}
		if err := g.collect(ctx); err != nil && ctx.Err() == nil {
			g.Log.Warn("cannot delete unused images now", "err", err)
		}
	}
	return nil
}

func (g *Collector) collect(ctx context.Context) error {
	use := gc.Input{Now: time.Now(), Grace: 24 * time.Hour}
	if !g.Partly() {
		use = imageUse(g.Index.Store.Snapshot(), time.Now())
	}
	_, deleted, err := registry.Sweep(ctx, g.Blobs, use)
	if deleted > 0 {
		g.Log.Info("deleted unused blobs", "count", deleted)
	}
	if err != nil || !g.Leads() {
		return err
	}
	// Images may be pushed or needed again during the sweep, and during each deletion.
	snap := g.Index.Store.Snapshot()
	for todo := garbage(snap); len(todo) > 0; {
		seen := snap.Version()
		if snap = g.Index.Store.Snapshot(); mayKeepMore(snap, seen) {
			still := map[gc.Name]bool{}
			for _, m := range garbage(snap) {
				still[m] = true
			}
			if todo = slices.DeleteFunc(todo, func(m gc.Name) bool { return !still[m] }); len(todo) == 0 {
				break
			}
		}
		c := &command.DeleteManifest{Repo: todo[0].Repository, Digest: string(todo[0].Digest), At: time.Now().UTC()}
		if command.ClusterLevel(snap) >= command.LevelUnusedAt {
			c.UnusedAt = snap.Index() // after other writes the manifest stays until the next collection
		}
		todo = todo[1:]
		if err := g.Index.propose(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

func garbage(snap *state.Snapshot) []gc.Name { return gc.Collect(imageUse(snap, time.Now())).Manifests }

// mayKeepMore reports whether a row that imageUse reads may have been written since a version. Removed manifests keep nothing.
func mayKeepMore(snap *state.Snapshot, since state.Version) bool {
	ids, known := snap.Since(since)
	return !known || snap.Changed(since, state.Tags.Name, state.Releases.Name) ||
		slices.ContainsFunc(ids[state.Manifests.Name], func(id string) bool { return state.Manifests.Get(snap, id) != nil })
}

// imageUse lists what the registry has and what is in use: the images of all
// releases that are kept, so that a rollback finds its image.
func imageUse(snap *state.Snapshot, now time.Time) gc.Input {
	in := gc.Input{Now: now}
	for m := range state.Manifests.All(snap) {
		in.Manifests = append(in.Manifests, fromModel(m).Garbage())
	}
	for t := range state.Tags.All(snap) {
		in.Tags = append(in.Tags, tagFromModel(t).Keeps(t.Repo)...)
	}
	for r := range state.Releases.All(snap) {
		if r.Digest != "" {
			in.InUse = append(in.InUse, ref.Digest(r.Digest))
		}
	}
	return in
}

func tagFromModel(t *model.Tag) registry.Tag {
	tag := registry.Tag{Name: t.Name, Digest: ref.Digest(t.Digest)}
	for _, d := range t.History {
		tag.History = append(tag.History, registry.TagMove{Digest: ref.Digest(d)})
	}
	return tag
}
