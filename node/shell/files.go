package shell

import (
	"archive/tar"
	"bufio"
	"cmp"
	"compress/gzip"
	"encoding/json"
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

// Pack writes the file or directory at name as a tar archive. The first part of each path in it is the last part of
// name. name is relative to root, and symbolic links cannot lead out of that: the kernel resolves them as for a process
// whose root directory it is.
func Pack(w io.Writer, root, name string) error {
	f, err := within(root, name, unix.O_PATH)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	top, archive := path.Base(path.Clean("/"+name)), tar.NewWriter(w)
	switch {
	case top == "/":
		return fmt.Errorf("%s is the whole file system; name a directory in it", name)
	case info.IsDir():
		var dir *os.Root
		if dir, err = os.OpenRoot(self(f)); err == nil {
			defer dir.Close()
			err = packDir(archive, Dir{dir}, ".", Top(name))
		}
	case info.Mode().IsRegular():
		err = packFile(archive, func() (fs.File, error) { return os.Open(self(f)) }, top)
	default:
		err = fmt.Errorf("%s is neither a file nor a directory", name)
	}
	return errors.Join(err, archive.Close())
}

// Top returns the first part of all paths in the archive of a directory: its name, or a dot for the root and for
// DIR/., which means only its contents, as for cp(1).
func Top(name string) string {
	top := path.Base(path.Clean("/" + name))
	if top == "/" || path.Base(name) == "." {
		return "."
	}
	return top
}

// self is a path to an open file, which no other process can replace.
func self(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }

// within opens a file below root.
func within(root, name string, flags int) (*os.File, error) {
	base, err := os.OpenFile(root, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer base.Close()
	fd, err := unix.Openat2(int(base.Fd()), path.Clean("/"+name), &unix.OpenHow{Flags: uint64(flags | unix.O_CLOEXEC), Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS})
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(fd), name), nil
}

// Tree is a directory from and to which files are copied. No name, and no link in it, leads out of it.
type Tree interface {
	fs.ReadLinkFS
	Mkdir(name string, mode fs.FileMode) error
	Remove(name string) error
	Symlink(target, name string) error
	Link(old, name string) error
	Rename(old, name string) error
	// Create opens a new regular file for writing. It fails if the name exists.
	Create(name string, mode fs.FileMode) (io.WriteCloser, error)
	// Overwrite empties a regular file and opens it for writing.
	Overwrite(name string) (io.WriteCloser, error)
	// Sync returns when all changes are durable.
	Sync() error
	// SetInfo sets mode and modification time, except those of symbolic links, and the owner if uid is not negative.
	SetInfo(name string, info fs.FileInfo, uid, gid int) error
}

// Dir is the Tree of a directory of this machine.
type Dir struct{ *os.Root }

// Open implements fs.FS, for regular files and directories.
func (d Dir) Open(name string) (fs.File, error) {
	f, err := d.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if errors.Is(err, unix.ENOTDIR) {
		f, err = d.regular(name, os.O_RDONLY)
	}
	if err != nil {
		return nil, err // not f: a nil *os.File is no nil fs.File
	}
	return f, nil
}

// regular opens a file if it is a regular one. An app can put a device there at any time, which only the app itself
// is kept from opening.
func (d Dir) regular(name string, flags int) (*os.File, error) {
	f, err := d.OpenFile(name, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, cmp.Or(err, fmt.Errorf("%s is not a regular file", name))
	}
	fd, err := unix.Open(self(f), flags|unix.O_NONBLOCK|unix.O_CLOEXEC, 0) // nor does it wait for a lease
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(fd), name), nil
}

// ReadLink implements fs.ReadLinkFS.
func (d Dir) ReadLink(name string) (string, error) { return d.Readlink(name) }

// Create implements Tree.
func (d Dir) Create(name string, mode fs.FileMode) (io.WriteCloser, error) {
	return d.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
}

// Overwrite implements Tree.
func (d Dir) Overwrite(name string) (io.WriteCloser, error) {
	return d.regular(name, os.O_TRUNC|os.O_WRONLY)
}

// Rename implements Tree. It fails with EBUSY if something is mounted at name. The kernel does so only for mounts of
// this process: one of a container it would remove.
func (d Dir) Rename(old, name string) error {
	dir, err := d.OpenFile(path.Dir(name), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	fd, err := unix.Openat2(int(dir.Fd()), path.Base(name), &unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_XDEV})
	if err == nil {
		unix.Close(fd)
	} else if errors.Is(err, unix.EXDEV) {
		return &fs.PathError{Op: "rename", Path: name, Err: unix.EBUSY}
	}
	return d.Root.Rename(old, name)
}

// Sync implements Tree. It syncs the whole file system once, which is faster than many small files one by one.
func (d Dir) Sync() error {
	dir, err := d.Root.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Sync(); err != nil && !errors.Is(err, unix.EINVAL) { // syncfs does not reach a mount by FUSE
		return err
	}
	return os.NewSyscallError("syncfs", unix.Syncfs(int(dir.Fd())))
}

// SetInfo implements Tree.
func (d Dir) SetInfo(name string, info fs.FileInfo, uid, gid int) error {
	f, err := d.OpenFile(name, unix.O_PATH|unix.O_NOFOLLOW, 0) // an app may replace the name at any time
	if err != nil {
		return err
	}
	defer f.Close()
	if uid >= 0 {
		if err := unix.Fchownat(int(f.Fd()), "", uid, gid, unix.AT_EMPTY_PATH); err != nil {
			return &fs.PathError{Op: "chown", Path: name, Err: err}
		}
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		return nil
	}
	modified, err := unix.TimeToTimespec(info.ModTime()) // os.Chtimes overflows after the year 2262
	if err == nil {
		err = unix.UtimesNano(self(f), []unix.Timespec{{Nsec: unix.UTIME_OMIT}, modified})
	}
	if err != nil {
		return &fs.PathError{Op: "chtimes", Path: name, Err: err}
	}
	return os.Chmod(self(f), info.Mode())
}

// PackTree is Pack for a file or directory of a tree. The paths of a directory begin with top, which may be a dot.
func PackTree(w io.Writer, tree Tree, name, top string) error {
	info, err := tree.Lstat(name)
	if err != nil {
		return err
	}
	archive := tar.NewWriter(w)
	switch {
	case info.IsDir():
		err = packDir(archive, tree, name, top)
	case info.Mode().IsRegular():
		err = packFile(archive, func() (fs.File, error) { return tree.Open(name) }, path.Base(name))
	default:
		err = model.Errorf(model.CodeInvalid, "%s is neither a file nor a directory", name).Try("if it is a link, name what it leads to")
	}
	return errors.Join(err, archive.Close())
}

// File is a line of the output of ActionList.
type File struct {
	Name     string    `json:"name"`
	Mode     string    `json:"mode"` // like -rw-r--r--
	UID      int       `json:"uid"`
	GID      int       `json:"gid"`
	Size     int64     `json:"size"` // bytes
	Modified time.Time `json:"modified"`
	Link     string    `json:"link,omitempty"` // what a symbolic link leads to
}

// ListTree writes the files of a directory, or a single one, as lines of JSON.
func ListTree(w io.Writer, tree Tree, name string) error {
	info, err := tree.Lstat(name)
	if err != nil {
		return err
	}
	out := json.NewEncoder(w)
	if !info.IsDir() {
		return out.Encode(describe(tree, name, info))
	}
	entries, err := fs.ReadDir(tree, name)
	for _, e := range entries {
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed meanwhile
		}
		if err == nil {
			err = out.Encode(describe(tree, path.Join(name, e.Name()), info))
		}
		if err != nil {
			return err
		}
	}
	return err
}

func describe(tree Tree, name string, info fs.FileInfo) File {
	f := File{Name: path.Base(name), Mode: info.Mode().String(), Size: info.Size(), Modified: info.ModTime()}
	if h, err := tar.FileInfoHeader(info, ""); err == nil { // it knows where the owner is
		f.UID, f.GID = h.Uid, h.Gid
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		f.Link, _ = tree.ReadLink(name) // it may be removed by now
	}
	return f
}

// packDir leaves out what is removed meanwhile, and sockets, pipes and devices, which are of no use elsewhere.
func packDir(archive *tar.Writer, tree Tree, dir, top string) error {
	return fs.WalkDir(tree, dir, func(name string, d fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = d.Info()
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		below, err := filepath.Rel(dir, name)
		if err != nil {
			return err
		}
		to := path.Join(top, below)
		switch {
		case info.Mode().IsRegular():
			return packFile(archive, func() (fs.File, error) { return tree.Open(name) }, to)
		case info.IsDir():
			return packHead(archive, to+"/", "", info)
		case info.Mode()&fs.ModeSymlink != 0:
			link, err := tree.ReadLink(name)
			if err != nil {
				return err
			}
			return packHead(archive, to, link, info)
		}
		return nil
	})
}

func packHead(archive *tar.Writer, name, link string, info fs.FileInfo) error {
	h, err := tar.FileInfoHeader(info, link)
	if err != nil {
		return err
	}
	h.Name, h.Uname, h.Gname, h.Format = name, "", "", tar.FormatPAX // names of users differ between machines; PAX has fractions of seconds
	h.AccessTime, h.ChangeTime = time.Time{}, time.Time{}
	return archive.WriteHeader(h)
}

// packFile adds a file with the size that it had when it was opened, even if it grows meanwhile.
func packFile(archive *tar.Writer, open func() (fs.File, error), name string) error {
	f, err := open()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat() // it may have replaced the one that was listed
	if err != nil || !info.Mode().IsRegular() {
		return cmp.Or(err, fmt.Errorf("%s is no file any more", name))
	}
	if err := packHead(archive, name, "", info); err != nil {
		return err
	}
	if n, err := io.CopyN(archive, f, info.Size()); err != nil {
		return fmt.Errorf("%s has changed after %d bytes: %w", name, n, err)
	}
	return nil
}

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
		if err := u.tree.Mkdir(name, fs.FileMode(h.Mode).Perm()|0o700); err != nil {
			if info, _ := u.tree.Lstat(name); info == nil || !info.IsDir() {
				return err
			}
		}
		dir := *h
		dir.Name = name
		u.open = append(u.open, &dir)
		return nil
	case tar.TypeSymlink, tar.TypeLink:
		return u.link(name, h)
	case tar.TypeReg, tar.TypeGNUSparse:
		return u.file(name, h, content)
	}
	return fmt.Errorf("%s: a file of type %q", h.Name, h.Typeflag)
}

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
