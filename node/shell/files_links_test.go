package shell

import (
	"archive/tar"
	"bytes"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// linkedFiles is a directory top, in which a and sub/b are one file, and c has another name outside.
func linkedFiles(t *testing.T) (root string, files map[string]string) {
	root = tree(t, map[string]string{"top/a": "one", "top/sub/other": "one", "outside": "two"})
	if err := errors.Join(os.Link(root+"/top/a", root+"/top/sub/b"), os.Link(root+"/outside", root+"/top/c")); err != nil {
		t.Fatal(err)
	}
	return root, map[string]string{"a": "one", "sub/b": "one", "sub/other": "one", "c": "two"}
}

func sameFile(t *testing.T, a, b string) bool {
	t.Helper()
	first, errA := os.Lstat(a)
	second, errB := os.Lstat(b)
	if err := errors.Join(errA, errB); err != nil {
		t.Fatal(err)
	}
	return os.SameFile(first, second)
}

func openDir(t *testing.T, dir string) Dir {
	t.Helper()
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { root.Close() })
	return Dir{root}
}

func TestCopyKeepsHardLinks(t *testing.T) {
	from, files := linkedFiles(t)
	for _, c := range []struct{ source, to, result string }{{"top", "/", "/top"}, {"top", "new", "/new"}, {"top/.", "/", ""}, {"top/.", "new", "/new"}, {"top", "tar", "/top"}} {
		var archive bytes.Buffer
		to := t.TempDir()
		err := Pack(&archive, from, c.source)
		if c.to == "tar" {
			untar := exec.Command("tar", "-x", "-C", to)
			untar.Stdin = &archive
			err = errors.Join(err, untar.Run())
		} else {
			err = errors.Join(err, Unpack(&archive, to, c.to, Belonging(-1, -1)))
		}
		if err != nil {
			t.Fatal(c, err)
		}
		to += c.result
		expect(t, to, files)
		if !sameFile(t, to+"/a", to+"/sub/b") || sameFile(t, to+"/a", to+"/sub/other") {
			t.Errorf("%v: other names are linked", c)
		}
	}
}

// changing is a tree in which something happens just before a name is opened or read as a link.
type changing struct {
	Dir
	name   string
	change func() error
}

func (c changing) before(name string) error {
	if name != c.name {
		return nil
	}
	return c.change()
}

func (c changing) Open(name string) (fs.File, error) {
	if err := c.before(name); err != nil {
		return nil, err
	}
	return c.Dir.Open(name)
}

func (c changing) ReadLink(name string) (string, error) {
	if err := c.before(name); err != nil {
		return "", err
	}
	return c.Dir.ReadLink(name)
}

func TestLinksThatChangeDuringACopy(t *testing.T) {
	for _, c := range []struct {
		at, script string
		want       map[string]string
	}{
		{"a", "rm a", map[string]string{"b": "one", "c": "one", "link": "->a"}},
		{"b", "echo longer >b", map[string]string{"a": "one", "b": "longer\n", "c": "longer\n", "link": "->a"}},
		{"b", "printf two >b; touch -d 2001-01-01 b", map[string]string{"a": "one", "b": "two", "c": "two", "link": "->a"}},
		{"link", "rm link", map[string]string{"a": "one", "b": "one", "c": "one"}},
	} {
		from, to := tree(t, map[string]string{"a": "one", "link": "->a"}), t.TempDir()
		change := exec.Command("sh", "-ec", c.script)
		change.Dir = from
		var archive bytes.Buffer
		if err := errors.Join(os.Link(from+"/a", from+"/b"), os.Link(from+"/a", from+"/c"),
			PackTree(&archive, changing{openDir(t, from), c.at, change.Run}, ".", "."), Unpack(&archive, to, "/", Belonging(-1, -1))); err != nil {
			t.Error(c.script, err)
		}
		expect(t, to, c.want)
	}
}

// withoutLinks is a tree like those on FAT.
type withoutLinks struct{ Dir }

func (withoutLinks) Link(_, name string) error {
	return &fs.PathError{Op: "link", Path: name, Err: syscall.EPERM}
}

// linksTo returns an archive that has only hard links to a file, which everybody shall read.
func linksTo(t *testing.T, file string, names ...string) *bytes.Buffer {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, name := range names {
		if err := w.WriteHeader(&tar.Header{Typeflag: tar.TypeLink, Name: name, Linkname: file, Mode: 0o666}); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return &archive
}

func TestNameThatCannotBeALinkGetsACopy(t *testing.T) {
	to := tree(t, map[string]string{"first": "text", "old": "old"})
	if err := UnpackTree(linksTo(t, "first", "new", "old"), withoutLinks{openDir(t, to)}, "/", Belonging(-1, -1)); err != nil {
		t.Fatal(err)
	}
	expect(t, to, map[string]string{"first": "text", "old": "text", "new": "text"})
}

func TestCopyForALinkMakesNoSecretReadable(t *testing.T) {
	to := tree(t, map[string]string{"public/a": "text", "private/a": "secret", "z": ""})
	swap := func() error { return errors.Join(os.RemoveAll(to+"/public"), os.Symlink("private", to+"/public")) }
	var st syscall.Stat_t
	if err := errors.Join(os.Chmod(to+"/private/a", 0o600), UnpackTree(linksTo(t, "public/a", "z"), changing{openDir(t, to), "public/a", swap}, "/", Belonging(4101, 4101)),
		syscall.Stat(to+"/z", &st)); err != nil {
		t.Fatal(err)
	}
	if st.Mode&0o777 != 0o600 || int(st.Uid) != os.Getuid() {
		t.Errorf("the copy has mode %o and belongs to %d", st.Mode, st.Uid)
	}
}

func TestHardLinkReplacesNoDirectoryOrPipe(t *testing.T) {
	to := tree(t, map[string]string{"first": "text"})
	if err := errors.Join(os.Mkdir(to+"/dir", 0o700), syscall.Mkfifo(to+"/pipe", 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"dir", "pipe"} {
		if err := Unpack(linksTo(t, "first", name), to, "/", Belonging(-1, -1)); err == nil || sameFile(t, to+"/first", to+"/"+name) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestHardLinkKeepsAMountPoint(t *testing.T) {
	from, files := linkedFiles(t)
	to := tree(t, map[string]string{"top/sub/b": ""})
	before, err := os.Open(to + "/top/sub/b") // so that its number is not used again
	if err != nil {
		t.Fatal(err)
	}
	defer before.Close()
	var archive bytes.Buffer
	if err := errors.Join(Pack(&archive, from, "top"), Unpack(&archive, to, "/", Belonging(-1, -1))); err != nil {
		t.Fatal(err)
	}
	expect(t, to+"/top", files)
	if n, err := before.Read(make([]byte, 10)); n != len("one") {
		t.Error("the file was replaced, which removes a mount over it:", err)
	}
}

func TestFirstNamesAreLimited(t *testing.T) {
	var names firstNames
	info, name := (&tar.Header{Size: 1}).FileInfo(), strings.Repeat("n", 1<<20)
	for i := range uint64(100) {
		names.of(Linked{info, i}, name)
	}
	if names.of(Linked{info, 0}, "second") != name || names.of(Linked{info, 99}, "second") != "" {
		t.Errorf("%d names are kept", len(names.paths))
	}
}

// stated is a file as a Dir describes it.
type stated struct {
	fs.FileInfo
	st *syscall.Stat_t
}

func (s stated) Sys() any { return s.st }

func TestOnlyNamesOfOneFileAreLinked(t *testing.T) {
	file := func(device, number uint64, size, modified int64) fs.FileInfo {
		return stated{(&tar.Header{Size: size, ModTime: time.Unix(0, modified)}).FileInfo(), &syscall.Stat_t{Dev: device, Ino: number, Nlink: 2}}
	}
	var names firstNames
	for i, other := range []fs.FileInfo{file(1, 1, 1, 1), file(2, 1, 1, 1), file(1, 2, 1, 1), file(1, 1, 2, 1), file(1, 1, 1, 2), file(1, 3, 0, 1), file(1, 3, 0, 1)} {
		if first := names.of(other, "first"); first != "" {
			t.Errorf("file %d is taken for an earlier one", i)
		}
	}
	if names.of(file(1, 1, 1, 1), "second") != "first" {
		t.Error("the second name is no link")
	}
}

// Go's module cache and Nix's store have read-only directories.
func TestCopyIsRepeatedWithoutRoot(t *testing.T) {
	from, files := linkedFiles(t)
	to := t.TempDir()
	t.Cleanup(func() { _ = exec.Command("chmod", "-R", "u+w", from, to).Run() })
	if err := errors.Join(os.Chmod(from+"/top/sub", 0o555), os.Chmod(from+"/top", 0o555), os.Chmod(to, 0o777)); err != nil {
		t.Fatal(err)
	}
	into := openDir(t, to)
	for round := range 2 {
		var archive bytes.Buffer
		if err := Pack(&archive, from, "top"); err != nil {
			t.Fatal(err)
		}
		result := make(chan error)
		go func() {
			runtime.LockOSThread()   // the thread ends with the goroutine
			_ = unix.Setfsuid(65534) // no effect without root
			result <- UnpackTree(&archive, into, "/", Belonging(-1, -1))
		}()
		if err := <-result; err != nil {
			t.Fatalf("copy %d: %v", round+1, err)
		}
		expect(t, to+"/top", files)
		if info, err := os.Stat(to + "/top/sub"); err != nil || info.Mode().Perm() != 0o555 {
			t.Errorf("after copy %d: %v, %v", round+1, info, err)
		}
	}
}
