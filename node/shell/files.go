package shell

import (
	"archive/tar"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"
	"time"
	"unicode/utf8"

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
		err = packFile(archive, func() (fs.File, error) { return os.Open(self(f)) }, top, new(firstNames))
	default:
		err = fmt.Errorf("%s is neither a file nor a directory", name)
	}
	return finish(archive, err)
}

// finish ends an archive, unless an error has: whoever reads it must not take it for complete, see unending.
func finish(archive *tar.Writer, err error) error {
	if err != nil {
		return err
	}
	return archive.Close()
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
	Create(name string, mode fs.FileMode) (NewFile, error)
	// Overwrite empties a regular file and opens it for writing.
	Overwrite(name string) (NewFile, error)
	// Sync returns when all changes are durable.
	Sync() error
	// SetInfo sets the modification time, the mode unless it is of a symbolic link, and the owner if uid is not negative.
	SetInfo(name string, info fs.FileInfo, uid, gid int) error
}

// NewFile is an empty file that is written from its beginning to its end. What is left out is a hole.
type NewFile interface {
	io.WriterAt
	io.Closer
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
func (d Dir) Create(name string, mode fs.FileMode) (NewFile, error) {
	return d.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
}

// Overwrite implements Tree.
func (d Dir) Overwrite(name string) (NewFile, error) {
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
	modified, err := unix.TimeToTimespec(info.ModTime()) // os.Chtimes overflows after the year 2262
	if err == nil {
		err = unix.UtimesNano(self(f), []unix.Timespec{{Nsec: unix.UTIME_OMIT}, modified})
	}
	if err != nil {
		return &fs.PathError{Op: "chtimes", Path: name, Err: err}
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		return nil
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
		err = packFile(archive, func() (fs.File, error) { return tree.Open(name) }, path.Base(name), new(firstNames))
	default:
		err = model.Errorf(model.CodeInvalid, "%s is neither a file nor a directory", name).Try("if it is a link, name what it leads to")
	}
	return finish(archive, err)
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
	// JSON cannot have strings that are not UTF-8. Such a Name or Link is also here, except from older releases.
	NameBytes []byte `json:"nameBytes,omitempty"`
	LinkBytes []byte `json:"linkBytes,omitempty"`
}

// Title returns the exact name, and after an arrow what a link leads to.
func (f File) Title() string {
	name := cmp.Or(string(f.NameBytes), f.Name)
	if f.Link == "" {
		return name
	}
	return name + " -> " + cmp.Or(string(f.LinkBytes), f.Link)
}

func unlessUTF8(s string) []byte {
	if utf8.ValidString(s) {
		return nil
	}
	return []byte(s)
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
	f := File{Name: path.Base(name), Mode: modeText(info.Mode()), Size: info.Size(), Modified: info.ModTime()}
	switch sys := info.Sys().(type) {
	case *syscall.Stat_t:
		f.UID, f.GID = int(sys.Uid), int(sys.Gid)
	case *tar.Header:
		f.UID, f.GID = sys.Uid, sys.Gid
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		f.Link, _ = tree.ReadLink(name) // it may be removed by now
	}
	f.NameBytes, f.LinkBytes = unlessUTF8(f.Name), unlessUTF8(f.Link)
	return f
}

var typeLetters = map[fs.FileMode]byte{fs.ModeDir: 'd', fs.ModeSymlink: 'l', fs.ModeNamedPipe: 'p', fs.ModeSocket: 's',
	fs.ModeDevice: 'b', fs.ModeDevice | fs.ModeCharDevice: 'c'}

// modeText returns a mode as ls(1) writes it.
func modeText(m fs.FileMode) string {
	text := []byte(m.Perm().String())
	text[0] = cmp.Or(typeLetters[m.Type()], '-')
	for i, bit := range []fs.FileMode{fs.ModeSetuid, fs.ModeSetgid, fs.ModeSticky} {
		switch x := &text[3+3*i]; {
		case m&bit == 0:
		case *x == 'x':
			*x = "sst"[i]
		default:
			*x = "SST"[i]
		}
	}
	return string(text)
}

// packDir leaves out what is removed meanwhile, and sockets, pipes and devices, which are of no use elsewhere.
func packDir(archive *tar.Writer, tree Tree, dir, top string) error {
	var names firstNames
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
			return packFile(archive, func() (fs.File, error) { return tree.Open(name) }, to, &names)
		case info.IsDir():
			return packHead(archive, to+"/", "", info)
		case info.Mode()&fs.ModeSymlink != 0:
			link, err := tree.ReadLink(name)
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			if err != nil {
				return err
			}
			return packHead(archive, to, link, info)
		}
		return nil
	})
}

// packHead begins an entry. With link, that of a regular file is a hard link.
func packHead(archive *tar.Writer, name, link string, info fs.FileInfo) error {
	h, err := tar.FileInfoHeader(info, link)
	if err != nil {
		return err
	}
	h.Name, h.Uname, h.Gname, h.Format = name, "", "", tar.FormatPAX // names of users differ between machines; PAX has fractions of seconds
	h.AccessTime, h.ChangeTime = time.Time{}, time.Time{}
	if h.Typeflag == tar.TypeReg && link != "" {
		h.Typeflag, h.Linkname, h.Size = tar.TypeLink, link, 0
	}
	return archive.WriteHeader(h)
}

// statRegular describes an open file, which may have replaced the regular one that had its name a moment before.
func statRegular(f fs.File, name string) (fs.FileInfo, error) {
	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%s is no file any more", name)
	}
	return info, err
}

// packFile adds a file with the size that it had when it was opened, even if it grows meanwhile; or a link to its
// first name.
func packFile(archive *tar.Writer, open func() (fs.File, error), name string, names *firstNames) error {
	f, err := open()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := statRegular(f, name)
	if err != nil {
		return err
	}
	first := names.of(info, name)
	if err := packHead(archive, name, first, info); err != nil || first != "" {
		return err
	}
	if n, err := io.CopyN(archive, f, info.Size()); err != nil {
		return fmt.Errorf("%s has changed after %d bytes: %w", name, n, err)
	}
	return nil
}
