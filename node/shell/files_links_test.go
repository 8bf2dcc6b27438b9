package shell

import (
	"archive/tar"
	"bytes"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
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

func TestNameThatCannotBeALinkGetsACopy(t *testing.T) {
	to := tree(t, map[string]string{"secret": "text", "old": "old"})
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, name := range []string{"new", "old"} {
		if err := w.WriteHeader(&tar.Header{Typeflag: tar.TypeLink, Name: name, Linkname: "secret", Mode: 0o666}); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(w.Close(), os.Chmod(to+"/secret", 0o600), UnpackTree(&archive, withoutLinks{openDir(t, to)}, "/", Belonging(-1, -1))); err != nil {
		t.Fatal(err)
	}
	expect(t, to, map[string]string{"secret": "text", "old": "text", "new": "text"})
	if info, err := os.Stat(to + "/new"); err != nil || info.Mode() != 0o600 {
		t.Error("the copy has another mode:", info, err)
	}
}

func TestHardLinkKeepsAPlaceholder(t *testing.T) {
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
	info, name := (&tar.Header{}).FileInfo(), strings.Repeat("n", 1<<20)
	for i := range uint64(100) {
		names.of(Linked{info, i}, name)
	}
	if names.of(Linked{info, 0}, "second") != name || names.of(Linked{info, 99}, "second") != "" {
		t.Errorf("%d names are kept", len(names.paths))
	}
}
