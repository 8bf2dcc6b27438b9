package restic

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/restic/chunker"
)

const (
	// packBytes is the size of a file of pieces, if there are enough.
	packBytes = 16 << 20
	// maxPiece is the size of the largest piece that a stream is cut into, in bytes.
	maxPiece = chunker.MaxSize
	// indexEvery is after how many packs an index file is stored: an interrupted backup does not have
	// to store them again.
	indexEvery = 64
)

// pack collects pieces of one kind until they are stored as one file.
type pack struct {
	data   []byte // sealed pieces
	pieces []piece
}

func packName(id ID) string { return dataDir + "/" + id.String()[:2] + "/" + id.String() }

// save adds a piece unless the repository has it. It is stored after the next flush.
func (r *Repository) save(ctx context.Context, k kind, plain []byte) (ID, error) {
	id := idOf(plain)
	if r.index.has(id) {
		return id, nil
	}
	p := &r.filling[k]
	b := piece{ID: id, Kind: k, Offset: uint32(len(p.data))}
	if r.config.Version > 1 {
		if small := r.pack.EncodeAll(plain, nil); len(small) < len(plain) {
			b.Plain, plain = uint32(len(plain)), small
		}
	}
	p.data = append(p.data, r.key.seal(plain)...)
	b.Length = uint32(len(p.data)) - b.Offset
	p.pieces = append(p.pieces, b)
	r.index.pieces[id] = place{} // known; flush says where
	if len(p.data) < packBytes {
		return id, nil
	}
	return id, r.flush(ctx, k)
}

// flush stores the collected pieces of a kind.
func (r *Repository) flush(ctx context.Context, k kind) error {
	p := r.filling[k]
	if len(p.pieces) == 0 {
		return nil
	}
	if err := r.present(ctx); err != nil {
		return err
	}
	r.filling[k] = pack{}
	head := r.key.seal(header(p.pieces))
	file := binary.LittleEndian.AppendUint32(append(p.data, head...), uint32(len(head)))
	stored := packIndex{ID: idOf(file), Pieces: p.pieces}
	if err := r.storage.Save(ctx, packName(stored.ID), file); err != nil {
		return err
	}
	r.index.add(stored)
	if r.fresh = append(r.fresh, stored); len(r.fresh) < indexEvery {
		return nil
	}
	return r.flushIndex(ctx)
}

// flushIndex stores an index of the packs that are in none yet.
func (r *Repository) flushIndex(ctx context.Context) error {
	err := r.writeIndex(ctx, r.fresh)
	r.fresh = nil
	return err
}

// header describes the pieces at the end of their pack, for the case that all indexes are lost.
func header(pieces []piece) (out []byte) {
	for _, b := range pieces {
		if b.Plain > 0 {
			out = append(out, 2+byte(b.Kind))
			out = binary.LittleEndian.AppendUint32(out, b.Length)
			out = binary.LittleEndian.AppendUint32(out, b.Plain)
		} else {
			out = append(out, byte(b.Kind))
			out = binary.LittleEndian.AppendUint32(out, b.Length)
		}
		out = append(out, b.ID[:]...)
	}
	return out
}

// File is a stored stream.
type File struct {
	Size   int64
	Pieces []ID
}

// Write stores a stream. It is part of the repository after Commit. After an error the Repository
// cannot be used any more.
func (r *Repository) Write(ctx context.Context, in io.Reader) (File, error) {
	var f File
	if err := r.readIndex(ctx); err != nil {
		return f, err
	}
	cut, buf := chunker.New(source{in}, r.config.Polynomial), []byte(nil)
	for {
		c, err := cut.Next(buf)
		if err == io.EOF {
			return f, nil
		}
		if err != nil {
			return f, err
		}
		id, err := r.save(ctx, data, c.Data)
		if err != nil {
			return f, err
		}
		f.Pieces, f.Size, buf = append(f.Pieces, id), f.Size+int64(len(c.Data)), c.Data
	}
}

// source hides io.ErrUnexpectedEOF from the chunker, which ignores it (findings/chunker-unexpected-eof.sh).
type source struct{ io.Reader }

func (s source) Read(p []byte) (int, error) {
	n, err := s.Reader.Read(p)
	if err == io.ErrUnexpectedEOF {
		err = fmt.Errorf("read: %w", err)
	}
	return n, err
}

// Read returns the content of a file. Errors wrap ErrDamaged if that is not what was written; that pack is marked then,
// if possible, so that the next backup stores its pieces again.
func (r *Repository) Read(ctx context.Context, f File) io.Reader {
	return &reader{ctx: ctx, r: r, left: f.Pieces, size: f.Size}
}

// Gap is a range of a file that cannot be read. Offsets are in bytes.
type Gap struct {
	From, To int64
	Err      error // wraps ErrDamaged
}

// Salvage is Read with zeros for damaged pieces. It calls lost for each, before it returns any of these zeros. A piece that the
// index lacks is still an error, since its length is not known.
func (r *Repository) Salvage(ctx context.Context, f File, lost func(Gap)) io.Reader {
	return &reader{ctx: ctx, r: r, left: f.Pieces, size: f.Size, lost: lost}
}

type reader struct {
	ctx       context.Context
	r         *Repository
	left      []ID
	size, off int64 // of the file, and of the first piece that is left
	buf       []byte
	lost      func(Gap) // may be nil
}

// next loads the first piece that is left.
func (f *reader) next() ([]byte, error) {
	id := f.left[0]
	plain, err := f.r.load(f.ctx, id)
	if !errors.Is(err, ErrDamaged) || f.r.index == nil {
		return plain, err
	}
	_ = f.r.markDamaged(f.ctx, id) // the storage may be read-only
	if f.lost == nil {
		return nil, err
	}
	at := f.r.index.pieces[id]
	size := cmp.Or(int64(at.plain), int64(at.length)-overhead)
	if size <= 0 || size > maxPiece {
		return nil, err
	}
	if plain = make([]byte, size); idOf(plain) != id { // a piece of zeros may be in many places
		f.lost(Gap{f.off, f.off + size, err})
	}
	return plain, nil
}

func (f *reader) Read(p []byte) (int, error) {
	for len(f.buf) == 0 {
		if len(f.left) == 0 {
			if f.size != f.off {
				return 0, damaged("a file", errors.New("its size is wrong"))
			}
			return 0, io.EOF
		}
		next, err := f.next()
		if err != nil {
			return 0, err
		}
		f.left, f.buf, f.off = f.left[1:], next, f.off+int64(len(next))
	}
	n := copy(p, f.buf)
	f.buf = f.buf[n:]
	return n, nil
}
