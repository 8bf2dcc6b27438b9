package restic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"syscall"
)

// kind is what a piece contains.
type kind uint8

const (
	data kind = iota // part of a file
	tree             // a directory
)

var kinds = [...]string{data: "data", tree: "tree"}

// MarshalText implements encoding.TextMarshaler.
func (k kind) MarshalText() ([]byte, error) { return []byte(kinds[k]), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (k *kind) UnmarshalText(text []byte) error {
	for i, name := range kinds {
		if name == string(text) {
			*k = kind(i)
			return nil
		}
	}
	return fmt.Errorf("%q is no kind of piece", text)
}

// indexFile lists packs. A repository has several; a pack may be in more than one.
type indexFile struct {
	Packs []packIndex `json:"packs"`
}

type packIndex struct {
	ID     ID      `json:"id"`
	Pieces []piece `json:"blobs"`
}

// piece is where a piece is in its pack. Lengths are in bytes.
type piece struct {
	ID     ID     `json:"id"`
	Kind   kind   `json:"type"`
	Offset uint32 `json:"offset"`
	Length uint32 `json:"length"`
	Plain  uint32 `json:"uncompressed_length,omitempty"` // 0: it is not compressed
}

// index has all pieces in memory, with some 80 bytes for each.
type index struct {
	packs  []ID
	counts []int         // of the pieces in each pack, also those that are read from another one
	number map[ID]uint32 // of a pack in packs
	pieces map[ID]place
	// damaged are the packs in which damage was found. What they have is stored again.
	damaged map[ID]bool
	twice   map[ID]bool // pieces that more than one pack has
	files   []Entry     // that it was read from
	// partial says why the index may lack pieces of the repository, so that Prune must not write it.
	partial error
}

type place struct {
	pack                  uint32 // in index.packs
	offset, length, plain uint32
	kind                  kind
}

func newIndex() *index {
	return &index{number: map[ID]uint32{}, pieces: map[ID]place{}, damaged: map[ID]bool{}, twice: map[ID]bool{}}
}

// has reports whether a piece need not be stored.
func (x *index) has(id ID) bool {
	at, ok := x.pieces[id]
	return ok && (at == place{} || !x.damaged[x.packs[at.pack]])
}

// add adds a pack. It may be there already: an interrupted Prune leaves two index files that have it.
func (x *index) add(p packIndex) {
	n, known := x.number[p.ID]
	if !known {
		n = uint32(len(x.packs))
		x.packs, x.counts, x.number[p.ID] = append(x.packs, p.ID), append(x.counts, len(p.Pieces)), n
	}
	for _, b := range p.Pieces {
		at := x.pieces[b.ID]
		if at != (place{}) && at.pack != n {
			x.twice[b.ID] = true
		}
		if at != (place{}) && at.kind != b.Kind && x.partial == nil { // restic needs both
			x.partial = fmt.Errorf("a file and a directory of another program have the same piece %s (use restic forget --prune)", b.ID)
		}
		if x.damaged[p.ID] && x.has(b.ID) {
			continue
		}
		x.pieces[b.ID] = place{pack: n, offset: b.Offset, length: b.Length, plain: b.Plain, kind: b.Kind}
	}
}

// byPack returns what the index files must have.
func (x *index) byPack() []packIndex {
	out := make([]packIndex, len(x.packs))
	for i, id := range x.packs {
		out[i].ID = id
	}
	for id, at := range x.pieces {
		p := &out[at.pack]
		p.Pieces = append(p.Pieces, piece{ID: id, Kind: at.kind, Offset: at.offset, Length: at.length, Plain: at.plain})
	}
	return out
}

// readIndex reads the index unless it was read before. Snapshots must be listed first: one that is
// added later may refer to packs that the index does not have.
func (r *Repository) readIndex(ctx context.Context) error {
	if r.index != nil {
		return nil
	}
	files, err := r.storage.List(ctx, indexDir)
	if err != nil {
		return err
	}
	marks, err := r.storage.List(ctx, damagedDir)
	if err != nil {
		return err
	}
	x := newIndex()
	x.files = files
	for _, f := range marks {
		if id, ok := f.id(); ok {
			x.damaged[id] = true
		}
	}
	for _, f := range files {
		if _, ok := f.id(); !ok {
			continue
		}
		var content indexFile
		if err := r.loadDocument(ctx, f.Name, &content); errors.Is(err, ErrDamaged) { // a backup stores its pieces again
			x.partial = fmt.Errorf("%w (restic rebuild-index repairs that)", err)
			continue
		} else if err != nil {
			return err
		}
		for _, p := range content.Packs {
			x.add(p)
		}
	}
	r.index = x
	return nil
}

// Damage returns an ErrDamaged if a file with a snapshot or a part of the index is damaged. Backups work without those.
func (r *Repository) Damage(ctx context.Context) error {
	if _, err := r.Snapshots(ctx); err != nil {
		return err
	}
	if err := r.readIndex(ctx); err != nil || !errors.Is(r.index.partial, ErrDamaged) {
		return err
	}
	return r.index.partial
}

// maxIndexed limits the pieces in an index file, which has some 170 bytes for each.
const maxIndexed = 40_000

// writeIndex stores index files with packs.
func (r *Repository) writeIndex(ctx context.Context, packs []packIndex) error {
	if err := r.stillLocked(ctx); err != nil {
		return err
	}
	var next indexFile
	pieces := 0
	for i, p := range packs {
		next.Packs = append(next.Packs, p)
		pieces += len(p.Pieces)
		if pieces < maxIndexed && i < len(packs)-1 {
			continue
		}
		if _, err := r.saveDocument(ctx, indexDir, next); err != nil {
			return err
		}
		next, pieces = indexFile{}, 0
	}
	return nil
}

// load returns a piece.
func (r *Repository) load(ctx context.Context, id ID) ([]byte, error) {
	if err := r.readIndex(ctx); err != nil {
		return nil, err
	}
	at, ok := r.index.pieces[id]
	if !ok {
		return nil, errors.Join(damaged("piece "+id.String(), errors.New("it is missing")), r.index.partial)
	}
	name := packName(r.index.packs[at.pack])
	sealed, err := r.storage.Load(ctx, name, int64(at.offset), int64(at.length))
	switch answered := !errors.As(err, new(temporary)); {
	case answered && errors.Is(err, fs.ErrNotExist):
		return nil, cmp.Or(r.present(ctx), damaged(name, errors.New("it is missing")))
	case answered && (errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)):
		return nil, damaged(name, errors.New("it is truncated"))
	case answered && (errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG) || errors.Is(err, syscall.EUCLEAN)):
		return nil, cmp.Or(r.present(ctx), damaged(name, err)) // a bad sector, or a checksum of the file system
	case err != nil:
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	plain, err := r.key.open(sealed)
	if err == nil && at.plain > 0 {
		plain, err = r.unpack.DecodeAll(plain, make([]byte, 0, min(at.plain, maxPiece)))
	}
	if err == nil && idOf(plain) != id {
		err = errChanged
	}
	if err != nil {
		return nil, damaged(name, err)
	}
	return plain, nil
}
