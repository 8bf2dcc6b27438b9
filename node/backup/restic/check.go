package restic

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
)

// Check returns an error if a snapshot cannot be read, else the size of its files in bytes. It looks
// for everything that the snapshot needs, and reads about as much as limit says, at random.
// It marks packs that are damaged or missing, so that later snapshots do not rely on them.
func (r *Repository) Check(ctx context.Context, s Snapshot, limit int64) (size int64, err error) {
	r.index = nil // what is stored counts, not what this process remembers
	files, err := r.Files(ctx, s)
	if err != nil {
		return 0, err
	}
	for _, f := range files {
		size += f.Size
	}
	stored, err := r.storage.List(ctx, dataDir)
	if err != nil {
		return 0, err
	}
	sizes := map[ID]int64{}
	for _, f := range stored {
		if id, ok := f.id(); ok {
			sizes[id] = f.Size
		}
	}
	n := int(size/limit) + 1 // the pieces in every n-th pack are read
	first := rand.IntN(n)
	var damage error
	seen := map[ID]bool{} // a sparse file has one piece many times
	for path, f := range files {
		for _, id := range f.Pieces {
			if seen[id] {
				continue
			}
			seen[id] = true
			err := r.checkPiece(ctx, id, sizes, func(pack uint32) bool { return int(pack)%n == first })
			if errors.Is(err, ErrDamaged) {
				damage, err = fmt.Errorf("%s: %w", path, err), r.markDamaged(ctx, id)
			}
			if err != nil {
				return 0, errors.Join(damage, fmt.Errorf("%s: %w", path, err))
			}
		}
	}
	return size, damage
}

// markDamaged marks the pack of a piece.
func (r *Repository) markDamaged(ctx context.Context, piece ID) error {
	if !r.index.has(piece) {
		return nil
	}
	pack := r.index.packs[r.index.pieces[piece].pack]
	r.index.damaged[pack] = true
	return r.storage.Save(ctx, damagedDir+"/"+pack.String(), []byte("the pack of this name is damaged\n"))
}

// Has reports whether the repository has all pieces of a file.
func (r *Repository) Has(f File) bool {
	return !slices.ContainsFunc(f.Pieces, func(id ID) bool { return !r.index.has(id) })
}

func (r *Repository) checkPiece(ctx context.Context, id ID, sizes map[ID]int64, read func(pack uint32) bool) error {
	at, ok := r.index.pieces[id]
	if !ok {
		return damaged("piece "+id.String(), errors.New("it is missing"))
	}
	pack := r.index.packs[at.pack]
	switch size, ok := sizes[pack]; {
	case !ok:
		return damaged(packName(pack), errors.New("it is missing"))
	case size < int64(at.offset)+int64(at.length):
		return damaged(packName(pack), fmt.Errorf("it has only %d bytes", size))
	case !read(at.pack):
		return nil
	}
	_, err := r.load(ctx, id)
	return err
}
