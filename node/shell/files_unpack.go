package shell

import (
	"archive/tar"
	"bufio"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"appliance/raft/model"

	"golang.org/x/sys/unix"
)

// Owner returns to whom an unpacked file shall belong. Negative numbers leave it to this process' user.
type Owner func(*tar.Header) (uid, gid int)

// Kept leaves files to the users of the archive, by number.
func Kept(h *tar.Header) (uid, gid int) { return h.Uid, h.Gid }

// Belonging gives all files to one user.
func Belonging(uid, gid int) Owner { return func(*tar.Header) (int, int) { return uid, gid } }

// Unpack writes an archive of Pack. If to is a directory below root, it goes into that, otherwise it becomes to.
func Unpack(r io.Reader, root, to string, owner Owner) error {
	name := ""
	dir, err := within(root, to, unix.O_PATH|unix.O_DIRECTORY)
	if (errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR)) && !MeansDirectory(to) {
		name = path.Base(to)
		dir, err = within(root, path.Dir(path.Clean("/"+to)), unix.O_PATH|unix.O_DIRECTORY)
	}
	if errors.Is(err, unix.ENOTDIR) {
		return noDirectory(to)
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	into, err := os.OpenRoot(self(dir))
	if err != nil {
		return err
	}
	defer into.Close()
	u := &unpacker{tree: Dir{into}, dir: ".", name: name, owner: owner}
	return u.run(r)
}

// UnpackTree is Unpack for a path in a tree.
func UnpackTree(r io.Reader, tree Tree, to string, owner Owner) error {
	u := &unpacker{tree: tree, dir: path.Clean(strings.TrimPrefix(path.Clean("/"+to), "/")), owner: owner}
	info, err := tree.Lstat(u.dir)
	if (errors.Is(err, fs.ErrNotExist) || err == nil && !info.IsDir()) && !MeansDirectory(to) {
		u.dir, u.name = path.Split(u.dir)
		u.dir = path.Clean(u.dir)
		info, err = tree.Lstat(u.dir)
	}
	if errors.Is(err, unix.ENOTDIR) || err == nil && !info.IsDir() {
		return noDirectory(to)
	}
	if err != nil {
		return err
	}
	return u.run(r)
}

// MeansDirectory reports whether a path can only name a directory, like DIR/ and DIR/.
func MeansDirectory(name string) bool { return strings.HasSuffix(name, "/") || path.Base(name) == "." }

func noDirectory(to string) error {
	return model.Errorf(model.CodeInvalid, "nothing can be copied to %s", to).Because("a name before a slash in it is not a directory").
		Try("name a directory, or a file without a slash at its end")
}

// unpacker writes an archive to a directory of a tree.
type unpacker struct {
	tree  Tree
	dir   string
	name  string // replaces the first part of each path, unless it is empty
	top   string // the part that it has replaced
	whole bool   // the archive begins with a dot: its paths have no such part
	owner Owner
	open  []*tar.Header // directories that get their time when all in them is written; their names are those in the tree
}

// unending reads an archive, whose input must not end before its end mark. Package tar takes an input that ends
// between two files for complete.
type unending struct{ io.Reader }

func (r unending) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err == io.EOF && n > 0 {
		err = nil
	} else if err == io.EOF || err == io.ErrUnexpectedEOF {
		err = model.Errorf(model.CodeInvalid, "the archive is truncated").Because("the input ends too early; only the files that were complete until then are copied").
			Try("repeat the command with the whole archive")
	}
	return n, err
}

// run unpacks an archive, which may be compressed by gzip.
func (u *unpacker) run(r io.Reader) error {
	in := bufio.NewReader(unending{r})
	magic, err := in.Peek(3)
	if err != nil {
		return err
	}
	if string(magic) != "\x1f\x8b\x08" {
		return u.all(in)
	}
	plain, err := gzip.NewReader(in)
	if err != nil {
		return err
	}
	if err := u.all(plain); err != nil {
		return err
	}
	plain.Multistream(false) // zeros may follow
	if _, err := io.Copy(io.Discard, plain); err != nil {
		return model.Errorf(model.CodeInvalid, "the files that were copied may be damaged").Because("%v", err).Try("repeat the command with an intact archive")
	}
	return nil
}

func (u *unpacker) all(r io.Reader) error {
	archive := tar.NewReader(unending{r})
	for {
		h, err := archive.Next()
		if err == io.EOF {
			return cmp.Or(u.leave(""), u.tree.Sync())
		}
		if errors.Is(err, tar.ErrHeader) {
			return model.Errorf(model.CodeInvalid, "the input is damaged, or not an archive of tar").Because("%v", err).Try("if it is compressed, but not by gzip, decompress it first")
		}
		if err != nil {
			return err
		}
		if slices.Contains([]byte{tar.TypeXGlobalHeader, tar.TypeFifo, tar.TypeChar, tar.TypeBlock}, h.Typeflag) {
			continue
		}
		if err := u.one(h, archive); err != nil {
			return err
		}
	}
}

// place returns where a file goes that an entry of the archive names, "" for the directory itself.
func (u *unpacker) place(name string, h *tar.Header) (string, error) {
	at := path.Clean(name)
	if !filepath.IsLocal(at) || len(at) >= unix.PathMax {
		return "", fmt.Errorf("the archive has a file %.200q", name)
	}
	switch {
	case at == "." && u.name == "":
		return "", nil
	case at == "." && u.top == "":
		u.whole = true
		at = u.name
	case u.name != "" && u.whole:
		at = path.Join(u.name, at)
	case u.name != "":
		top, rest, _ := strings.Cut(at, "/")
		if u.top = cmp.Or(u.top, top); u.top != top {
			return "", model.Errorf(model.CodeInvalid, "%s and %s cannot both become %s", u.top, top, u.name).Because("only the first was copied").
				Try("copy the archive into a directory that exists")
		}
		at = path.Join(u.name, rest)
	}
	at = path.Join(u.dir, at)
	return at, u.directory(path.Dir(at), h)
}

// directory checks the directory of a file and those above it, and makes them if the archive has left them out.
func (u *unpacker) directory(dir string, of *tar.Header) error {
	if dir == u.dir || slices.ContainsFunc(u.open, func(h *tar.Header) bool { return h.Name == dir }) {
		return nil
	}
	if err := u.directory(path.Dir(dir), of); err != nil {
		return err
	}
	info, err := u.tree.Lstat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		if err := u.tree.Mkdir(dir, 0o755); err != nil {
			return err
		}
		return u.finish(dir, &tar.Header{Typeflag: tar.TypeDir, Mode: 0o755, Uid: of.Uid, Gid: of.Gid, ModTime: time.Now()})
	}
	if err != nil || !info.IsDir() { // a link could lead to files beside the copy
		return cmp.Or(err, fmt.Errorf("the archive has a file %q, but %s is no directory", of.Name, dir))
	}
	return nil
}

func (u *unpacker) one(h *tar.Header, content io.Reader) error {
	name, err := u.place(h.Name, h)
	if err != nil || name == "" {
		return err
	}
	if err := u.leave(name); err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeDir:
		return u.enter(name, *h)
	case tar.TypeSymlink:
		return u.symlink(name, h)
	case tar.TypeLink:
		return u.hardLink(name, h)
	case tar.TypeReg, tar.TypeGNUSparse:
		return u.file(name, h, content)
	}
	return fmt.Errorf("%s: a file of type %q", h.Name, h.Typeflag)
}

// enter makes a directory, unless it exists. Its owner may change it until it is finished.
func (u *unpacker) enter(name string, h tar.Header) error {
	if err := u.tree.Mkdir(name, fs.FileMode(h.Mode).Perm()|0o700); err != nil {
		local, isLocal := u.tree.(Dir) // other trees refuse nothing for its mode
		switch info, _ := u.tree.Lstat(name); {
		case info == nil:
			return err
		case !info.IsDir():
			return model.Errorf(model.CodeConflict, "a directory cannot be copied to %s", name).Because("that exists, and is not a directory").
				Try("remove it, or name another destination")
		case isLocal && info.Mode()&0o700 != 0o700:
			_ = local.SetInfo(name, writable{info}, -1, -1) // if that was necessary, its first file reports the error
		}
	}
	h.Name = name
	u.open = append(u.open, &h)
	return nil
}

// writable is a directory in which its owner may do everything.
type writable struct{ fs.FileInfo }

func (w writable) Mode() fs.FileMode { return w.FileInfo.Mode() | 0o700 }

// leave finishes the directories that do not contain next.
func (u *unpacker) leave(next string) error {
	for n := len(u.open) - 1; n >= 0 && !strings.HasPrefix(next, u.open[n].Name+"/"); n-- {
		if err := u.finish(u.open[n].Name, u.open[n]); err != nil {
			return err
		}
		u.open = u.open[:n]
	}
	return nil
}

// finish sets what a file has besides its content. A program does not get the rights of its owner (setuid): it may be
// from a container, and its owner root here.
func (u *unpacker) finish(name string, h *tar.Header) error {
	clean := *h
	if clean.Mode &= 0o777; h.Typeflag == tar.TypeDir {
		clean.Mode = h.Mode & 0o3777
	}
	uid, gid := u.owner(h)
	return u.tree.SetInfo(name, clean.FileInfo(), uid, gid)
}
