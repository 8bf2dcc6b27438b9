package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"appliance/nfs/store"
	"appliance/node/backup/restic"
	"appliance/node/volumes"
)

// salvage gives use an archive with what the repository has left of a volume, and reports the files that lack a part.
func (r *reader) salvage(ctx context.Context, part string, out *Restored, use func(io.Reader) error) error {
	var left remains
	left.in = bufio.NewReader(r.repo.Salvage(ctx, r.files[part+volumeExt], left.lose))
	in, whole := io.Pipe()
	var copying sync.WaitGroup
	copying.Go(func() { whole.CloseWithError(left.copyTo(tar.NewWriter(whole))) })
	err := use(in)
	in.Close()
	if copying.Wait(); err != nil {
		return err
	}
	for ino, path := range left.parts.Paths() {
		r.report(fmt.Sprintf("damaged: %q (inode %d)", path, ino))
		if !slices.Contains(out.Damaged, part) {
			out.Damaged = append(out.Damaged, part)
		}
	}
	return nil
}

// remains is the archive of a volume, with zeros in its gaps.
//
// Headers in a gap are worked out from the inode table. To search for the next one would not do: a file of the volume may
// be such an archive itself.
type remains struct {
	in    *bufio.Reader
	off   int64        // of the next byte of in
	gaps  []restic.Gap // in their order; those that end before the present part are dropped
	last  error        // the cause of the last gap that had a header
	parts *store.Salvage
}

func (a *remains) lose(g restic.Gap) { a.gaps = append(a.gaps, g) }

// Read implements io.Reader.
func (a *remains) Read(p []byte) (int, error) {
	n, err := a.in.Read(p)
	a.off += int64(n)
	return n, err
}

// gapsIn returns the gaps between two offsets, which must have been read or peeked at. from must not decrease.
func (a *remains) gapsIn(from, to int64) (out []restic.Gap) {
	for len(a.gaps) > 0 && a.gaps[0].To <= from {
		a.gaps = a.gaps[1:]
	}
	for _, g := range a.gaps {
		if g.From, g.To = max(g.From, from), min(g.To, to); g.From < g.To {
			out = append(out, g)
		}
	}
	return out
}

// copyTo writes an archive without gaps, which lists the lost blocks. The error wraps restic.ErrDamaged if more is lost than
// the data of files. What was written is then of no use.
func (a *remains) copyTo(out *tar.Writer) error {
	for {
		head, err := a.header()
		if err == io.EOF && a.parts != nil {
			break
		}
		if err == nil {
			err = out.WriteHeader(head)
		}
		if err == nil {
			err = a.content(head, out)
		}
		if err != nil {
			return err
		}
	}
	if _, err := a.in.Peek(1); err != io.EOF { // a wrong guess has led into a file that is such an archive
		return cmp.Or(err, beyondSalvage(cmp.Or(a.last, tar.ErrHeader)))
	}
	if err := out.WriteHeader(volumes.PartHeader(store.LostPart, int64(len(a.parts.Lost())))); err != nil {
		return err
	}
	_, err := out.Write(a.parts.Lost())
	return cmp.Or(err, out.Close())
}

// tarBlock is the size in bytes to which the parts of an archive are padded.
const tarBlock = 512

// header reads the next one, or guesses it. It returns io.EOF at the end of the archive.
func (a *remains) header() (*tar.Header, error) {
	if _, err := io.CopyN(io.Discard, a, -a.off&(tarBlock-1)); err != nil {
		return nil, err
	}
	if head, err := a.guess(); head != nil || err != nil {
		return head, err
	}
	from := a.off
	head, err := tar.NewReader(a).Next()
	if gaps := a.gapsIn(from, a.off); len(gaps) > 0 {
		return nil, beyondSalvage(gaps[0].Err)
	}
	wrong := err == io.EOF || err == io.ErrUnexpectedEOF || errors.Is(err, tar.ErrHeader)
	if a.parts != nil && (wrong && !a.parts.Found("", 0) || err == nil && !a.parts.Found(head.Name, head.Size)) {
		return nil, beyondSalvage(a.last)
	}
	return head, err
}

// guess skips the next header and returns what it was, if it is in a gap and that can be told.
func (a *remains) guess() (*tar.Header, error) {
	if a.parts == nil {
		return nil, nil
	}
	name, size, ok := a.parts.Next()
	if !ok {
		return nil, nil
	}
	var encoded bytes.Buffer
	head := volumes.PartHeader(name, size)
	if err := tar.NewWriter(&encoded).WriteHeader(head); err != nil {
		return nil, err
	}
	_, _ = a.in.Peek(encoded.Len()) // for the gaps; an error comes again
	gaps := a.gapsIn(a.off, a.off+int64(encoded.Len()))
	if len(gaps) == 0 {
		return nil, nil
	}
	a.parts.Guess()
	a.last = gaps[0].Err
	_, err := io.CopyN(io.Discard, a, int64(encoded.Len()))
	return head, err
}

// content copies that of a part. The first one is the inode table.
func (a *remains) content(head *tar.Header, out io.Writer) error {
	var kept bytes.Buffer
	if a.parts == nil || head.Name == store.LostPart {
		out = io.MultiWriter(out, &kept)
	}
	from := a.off
	_, err := io.CopyN(out, a, head.Size)
	if err == io.EOF { // after a wrong guess
		err = beyondSalvage(cmp.Or(a.last, io.ErrUnexpectedEOF))
	}
	for _, g := range a.gapsIn(from, a.off) {
		if a.parts == nil || !a.parts.Lose(head.Name, g.From-from, g.To-from) {
			return beyondSalvage(g.Err)
		}
	}
	switch {
	case err != nil:
	case a.parts == nil:
		a.parts, err = store.NewSalvage(kept.Bytes())
	case head.Name == store.LostPart:
		a.parts.WereLost(kept.Bytes())
	}
	return err
}

func beyondSalvage(cause error) error {
	return fmt.Errorf("its list of files, its last changes or the layout of a sparse file is lost: %w", cause)
}
