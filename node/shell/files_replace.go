package shell

import (
	"archive/tar"
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"

	"appliance/raft/model"

	"golang.org/x/sys/unix"
)

// smallFile is the size in bytes up to which a file that replaces none is written under its own name. For such files a
// rename would take a large part of the time.
const smallFile = 1 << 20

// temporary returns the name of a file until it is complete. It is the same each time, so that a repeated copy removes
// what a crash or the move of a volume has left.
func temporary(name string) string {
	sum := sha256.Sum256([]byte(path.Base(name)))
	return path.Join(path.Dir(name), fmt.Sprintf("%s%x", temporaryPrefix, sum[:8]))
}

const temporaryPrefix = ".appliance-cp-"

// IsTemporary reports whether a path is that of a file that a copy has not completed.
func IsTemporary(name string) bool {
	sum, ok := strings.CutPrefix(path.Base(name), temporaryPrefix)
	return ok && len(sum) == 16 && strings.Trim(sum, "0123456789abcdef") == ""
}

// fresh creates a temporary file, in place of one that an earlier copy has left.
func (u *unpacker) fresh(at string, create func(at string) error) error {
	err := create(at)
	if errors.Is(err, fs.ErrExist) {
		if err = u.tree.Remove(at); err == nil {
			err = create(at)
		}
	}
	return err
}

// symlink writes a symbolic link.
func (u *unpacker) symlink(name string, h *tar.Header) error {
	if err := u.link(name, func(at string) error { return u.tree.Symlink(h.Linkname, at) }); err != nil {
		return err
	}
	return about(name, u.finish(name, h))
}

// hardLink gives a file another name. A regular one is copied if that is not possible, as on FAT or between two mounts.
func (u *unpacker) hardLink(name string, h *tar.Header) error {
	to, err := u.place(h.Linkname, h)
	if err != nil {
		return err
	}
	first, err := u.tree.Lstat(to)
	if err != nil || to == name { // tar stores a file that is named twice as a link to itself
		return err
	}
	regular := first.Mode().IsRegular()
	old, err := u.tree.Lstat(name)
	if !regular || err != nil || replaceable(old) {
		if err := u.link(name, func(at string) error { return u.tree.Link(to, at) }); err == nil || !regular {
			return err
		}
	}
	return u.duplicate(to, name)
}

// replaceable reports whether a regular file may take the name of another file by a rename.
func replaceable(old fs.FileInfo) bool {
	return old.Mode()&fs.ModeSymlink != 0 || old.Mode().IsRegular() && !mayBeMountPoint(old)
}

// duplicate copies a file of the tree. It keeps the owner and mode of what it has opened, as a link would: with others, an
// archive or an app could make a secret readable.
func (u *unpacker) duplicate(of, name string) error {
	f, err := u.tree.Open(of)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := statRegular(f, of)
	if err != nil {
		return err
	}
	h, err := tar.FileInfoHeader(info, "")
	if err != nil {
		return err
	}
	keeping := *u
	keeping.owner = Kept
	return keeping.file(name, h, io.LimitReader(f, h.Size))
}

// link creates a symbolic or hard link. What has its name stays if that fails.
func (u *unpacker) link(name string, create func(at string) error) error {
	err := create(name)
	if errors.Is(err, fs.ErrExist) {
		at := temporary(name)
		defer func() { _ = u.tree.Remove(at) }() // a rename keeps both names if they are of one file
		err = u.fresh(at, create)
		if old, _ := u.tree.Lstat(name); err == nil && old != nil && old.IsDir() {
			err = u.tree.Remove(name) // only an empty one
		}
		if err == nil {
			err = u.tree.Rename(at, name)
		}
	}
	return about(name, err)
}

// file writes a regular file. It replaces a symbolic link, as tar does: an earlier copy may have brought it.
func (u *unpacker) file(name string, h *tar.Header, content io.Reader) error {
	old, err := u.tree.Lstat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		old, err = nil, nil
	case err != nil:
		return err
	case old.Mode()&fs.ModeSymlink != 0 && name == path.Join(u.dir, u.name):
		return model.Errorf(model.CodeInvalid, "%s is a link", name).Try("name what it leads to")
	case old.Mode()&fs.ModeSymlink == 0 && !old.Mode().IsRegular():
		return model.Errorf(model.CodeConflict, "%s cannot be replaced by a file", name).Because("it is not a regular file").Try("remove it, or copy to another place")
	}
	if mayBeMountPoint(old) {
		if f, err := u.tree.Overwrite(name); err == nil {
			return about(name, u.fillEmpty(f, name, h, content))
		}
	}
	var f NewFile
	create := func(at string) (err error) {
		f, err = u.tree.Create(at, fs.FileMode(h.Mode).Perm())
		return err
	}
	at := name
	if old != nil || h.Size > smallFile || create(name) != nil {
		at = temporary(name)
		err = u.fresh(at, create)
	}
	switch {
	case err == nil:
		err = u.complete(f, at, name, h, content)
	case old != nil && old.Mode().IsRegular() && !linked(old) && (errors.Is(err, fs.ErrPermission) || errors.Is(err, unix.EROFS) || full(err) && h.Size == 0):
		err = u.overwrite(name, h, content) // the directory takes no other file
	}
	if err = about(name, err); old != nil && full(err) {
		return model.Errorf(model.CodeExhausted, "there is no space for the new %s", name).Because("%v; the old file is kept until the new one is complete, so both must fit", err).
			Try("free some space, or first copy an empty file over the old one")
	}
	return err
}

// mayBeMountPoint reports whether a file exists, is empty and has one name. Containers may have a config file or a secret
// mounted over such a file of a volume, and a rename would remove that mount.
func mayBeMountPoint(info fs.FileInfo) bool {
	return info != nil && info.Mode().IsRegular() && info.Size() == 0 && !linked(info)
}

// fillEmpty writes an empty file in place. It is empty again after an error.
func (u *unpacker) fillEmpty(f NewFile, name string, h *tar.Header, content io.Reader) error {
	err := fill(f, content, false)
	if err == nil {
		return u.finish(name, h)
	}
	if f, err := u.tree.Overwrite(name); err == nil { // a volume may be gone
		f.Close()
	}
	return err
}

// complete writes the new file f, which is called at, and gives it its name. After an error it is removed.
func (u *unpacker) complete(f NewFile, at, name string, h *tar.Header, content io.Reader) error {
	err := fill(f, content, at != name) // or a crash could leave the name with neither the old nor the new data
	if err == nil {
		err = u.finish(at, h)
	}
	if err == nil && at != name {
		err = u.rename(at, name, h)
	}
	if at != name && errors.Is(err, fs.ErrNotExist) {
		err = concurrent(name)
	}
	if err != nil {
		_ = u.tree.Remove(at) // a volume may be gone
	}
	return err
}

// rename gives a temporary file its name. If that cannot be replaced, its file gets the content.
func (u *unpacker) rename(at, name string, h *tar.Header) error {
	if info, err := u.tree.Lstat(at); err != nil || info.Size() != h.Size {
		return cmp.Or(err, concurrent(name))
	}
	err := u.tree.Rename(at, name)
	if !errors.Is(err, unix.EBUSY) && !errors.Is(err, fs.ErrPermission) { // mounted, or of another user in a sticky directory
		return err
	}
	f, err := u.tree.Open(at)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := u.tree.Remove(at); err != nil {
		return err
	}
	return u.overwrite(name, h, io.LimitReader(f, h.Size))
}

func concurrent(name string) error {
	return model.Errorf(model.CodeConflict, "%s was not copied", name).Because("another copy writes it at the same time, or its directory was removed").
		Try("repeat the command when that has ended")
}

// overwrite writes a file in place.
func (u *unpacker) overwrite(name string, h *tar.Header, content io.Reader) error {
	f, err := u.tree.Overwrite(name)
	if err != nil {
		return err
	}
	if err := fill(f, content, true); err != nil {
		return model.Errorf(model.CodeConflict, "%s is incomplete now", name).Because("it could only be written in place, and that failed: %v", err).Try("copy it again")
	}
	return u.finish(name, h)
}

// fill writes and closes a file. That of a volume is durable when it is closed, one of a Dir only with sync.
func fill(f NewFile, content io.Reader, sync bool) error {
	w := &sparse{to: f}
	n, err := io.Copy(w, content)
	if err == nil && w.written < n { // a hole at the end gives the file no size
		_, err = f.WriteAt([]byte{0}, n-1)
	}
	if file, ok := f.(*os.File); ok && sync && err == nil {
		err = file.Sync()
	}
	return cmp.Or(err, f.Close())
}

// minHole is the size in bytes from which on zeros become a hole: a block of most file systems.
const minHole = 4 << 10

// sparse leaves out writes that have only zeros. Package tar neither writes holes, nor tells where an archive has them.
type sparse struct {
	to           io.WriterAt
	off, written int64 // the ends of the last write, and of the last one that was not left out
}

func (s *sparse) Write(p []byte) (n int, err error) {
	n = len(p)
	if n < minHole || bytes.Count(p, []byte{0}) < n {
		n, err = s.to.WriteAt(p, s.off)
		s.written = s.off + int64(n)
	}
	s.off += int64(n)
	return n, err
}

func full(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// about makes an error of a tree name the file that the user knows, not the temporary one.
func about(name string, err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return &fs.PathError{Op: e.Op, Path: name, Err: e.Err}
	}
	if e, ok := errors.AsType[*os.LinkError](err); ok {
		return &fs.PathError{Op: e.Op, Path: name, Err: e.Err}
	}
	return err
}
