package restic

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Prune removes snapshots, and then what only they needed. No other program may use the repository
// meanwhile: see Locked. It can be interrupted at any time; the next one continues. It removes nothing
// unless it can tell all that the other snapshots need.
func (r *Repository) Prune(ctx context.Context, remove []Snapshot) error {
	return r.prune(ctx, remove, 0.5)
}

// Free is Prune for a full disk. It first removes the packs of which nothing is used, because it needs space to move the
// rest of others. If there is still too little, those stay.
func (r *Repository) Free(ctx context.Context, remove []Snapshot) error {
	if err := r.prune(ctx, remove, 0); err != nil || r.Prune(ctx, nil) == nil {
		return err
	}
	r.filling, r.fresh = [2]pack{}, nil
	return r.prune(ctx, nil, 0) // removes what that attempt has stored
}

// prune keeps the packs of which more than a share is used.
func (r *Repository) prune(ctx context.Context, remove []Snapshot, share float64) error {
	used, err := r.used(ctx, remove)
	if err != nil {
		return err
	}
	for _, s := range remove {
		if err := r.storage.Remove(ctx, snapshotDir+"/"+s.ID.String()); err != nil {
			return err
		}
	}
	if share == 0 { // what a failed backup has left makes room for the new index
		if err := r.removePacks(ctx, r.index.byPack()); err != nil {
			return err
		}
	}
	keep, err := r.repack(ctx, used, share)
	if err != nil {
		return err
	}
	old, err := r.storage.List(ctx, indexDir)
	if err != nil {
		return err
	}
	if err := r.writeIndex(ctx, keep); err != nil {
		return err
	}
	for _, f := range r.index.files { // one list may be incomplete
		if !slices.Contains(old, f) {
			old = append(old, f)
		}
	}
	for _, f := range old { // from here on nothing refers to the packs that go
		if err := r.storage.Remove(ctx, f.Name); err != nil {
			return err
		}
	}
	r.index = nil
	return r.removePacks(ctx, keep)
}

// used returns the pieces that the snapshots need, except some. It reads the index again, since others may have
// added to it.
func (r *Repository) used(ctx context.Context, except []Snapshot) (map[ID]bool, error) {
	snapshots, err := r.snapshots(ctx, true)
	if err != nil {
		return nil, err
	}
	r.index = nil
	used := map[ID]bool{}
	for _, s := range snapshots {
		if used[s.Tree] || slices.ContainsFunc(except, func(o Snapshot) bool { return o.ID == s.ID }) {
			continue
		}
		used[s.Tree] = true
		err := r.walk(ctx, s.Tree, "", 0, func(_ string, n *node) bool {
			for _, id := range n.Content {
				used[id] = true
			}
			if n.Subtree == nil || used[*n.Subtree] {
				return false
			}
			used[*n.Subtree] = true
			return true
		})
		if err != nil {
			return nil, err
		}
	}
	if err := r.readIndex(ctx); err != nil {
		return nil, err
	}
	for id := range used {
		if _, ok := r.index.pieces[id]; !ok && r.index.partial == nil { // its pack may be there
			return nil, damaged("the index", errors.New("it lacks pieces of a snapshot (restic rebuild-index repairs that)"))
		}
	}
	return used, r.index.partial
}

// repack stores the used pieces of a pack again if they are at most a share of its bytes, and returns the packs that
// are to stay. It does the same if a pack has a piece that another one has, too, as after two backups
// at the same time: the index has each piece once, and restic wants it to describe whole packs.
func (r *Repository) repack(ctx context.Context, used map[ID]bool, share float64) (keep []packIndex, err error) {
	for id := range r.index.twice { // the others go
		if used[id] && r.index.has(id) {
			if _, err := r.loadOrMark(ctx, id); err != nil {
				return nil, err
			}
		}
	}
	drop := map[ID]bool{}
	for i, p := range r.index.byPack() {
		var all, needed uint32
		for _, b := range p.Pieces {
			all += b.Length
			if used[b.ID] {
				needed += b.Length
			}
		}
		if float64(needed) > share*float64(all) && len(p.Pieces) == r.index.counts[i] || needed > 0 && r.index.damaged[p.ID] { // that cannot be read
			continue
		}
		drop[p.ID] = true
		for _, b := range p.Pieces {
			if !used[b.ID] {
				continue
			}
			if err := r.move(ctx, b); err != nil {
				return nil, err
			}
		}
	}
	if err := errors.Join(r.flush(ctx, data), r.flush(ctx, tree)); err != nil {
		return nil, err
	}
	r.fresh = nil // Prune writes the whole index
	for _, p := range r.index.byPack() {
		if len(p.Pieces) > 0 && !drop[p.ID] {
			keep = append(keep, p)
		}
	}
	return keep, nil
}

// move stores a piece in a new pack.
func (r *Repository) move(ctx context.Context, b piece) error {
	plain, err := r.loadOrMark(ctx, b.ID)
	if err != nil {
		return err
	}
	delete(r.index.pieces, b.ID)
	r.fresh = nil // an index of new packs would have their pieces twice, should Prune fail
	_, err = r.save(ctx, b.Kind, plain)
	return err
}

// loadOrMark is load, and marks a damaged pack as Check does.
func (r *Repository) loadOrMark(ctx context.Context, id ID) ([]byte, error) {
	plain, err := r.load(ctx, id)
	if errors.Is(err, ErrDamaged) {
		err = errors.Join(err, r.markDamaged(ctx, id))
	}
	return plain, err
}

func (r *Repository) removePacks(ctx context.Context, keep []packIndex) error {
	stay := map[ID]bool{}
	for _, p := range keep {
		stay[p.ID] = true
	}
	files, err := r.storage.List(ctx, dataDir)
	if err != nil {
		return err
	}
	marks, err := r.storage.List(ctx, damagedDir)
	if err != nil {
		return err
	}
	if err := r.stillLocked(ctx); err != nil { // so the lists have nothing of a later backup
		return err
	}
	for _, f := range append(files, marks...) {
		if id, ok := f.id(); ok && stay[id] {
			continue
		}
		if err := r.storage.Remove(ctx, f.Name); err != nil {
			return fmt.Errorf("remove what no backup needs: %w", err)
		}
	}
	return nil
}
