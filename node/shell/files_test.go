package shell

import (
	"archive/tar"
	"bytes"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

// tree makes files below a new directory. A content that begins with "->" is a symbolic link.
func tree(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, content := range files {
		path := filepath.Join(root, name)
		err := os.MkdirAll(filepath.Dir(path), 0o755)
		if link, ok := strings.CutPrefix(content, "->"); err == nil && ok {
			err = os.Symlink(link, path)
		} else if err == nil {
			err = os.WriteFile(path, []byte(content), 0o640)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestCopy(t *testing.T) {
	for _, c := range []struct {
		name, from, to, file, content string
	}{
		{"file into directory", "/src/a", "/dst", "dst/a", "one"},
		{"file with a new name", "/src/a", "/dst/b", "dst/b", "one"},
		{"file over another", "/src/a", "/dst/old", "dst/old", "one"},
		{"directory into directory", "/src", "/dst/", "dst/src/sub/c", "three"},
		{"directory with a new name", "src", "dst/new", "dst/new/sub/c", "three"},
		{"what is in a directory", "/src/.", "/dst", "dst/sub/c", "three"},
		{"that into a new one", "/src/.", "/dst/new", "dst/new/sub/c", "three"},
		{"by a link to a directory", "/link/a", "/dst", "dst/a", "one"},
	} {
		t.Run(c.name, func(t *testing.T) {
			from := tree(t, map[string]string{"src/a": "one", "src/sub/c": "three", "src/gone": "->/nowhere", "link": "->/src"})
			to := tree(t, map[string]string{"dst/old": "longer than the new one"})
			var archive bytes.Buffer
			if err := Pack(&archive, from, c.from); err != nil {
				t.Fatal(err)
			}
			if err := Unpack(&archive, to, c.to, Belonging(-1, -1)); err != nil {
				t.Fatal(err)
			}
			got, err := os.ReadFile(filepath.Join(to, c.file))
			info, _ := os.Stat(filepath.Join(to, c.file))
			if err != nil || string(got) != c.content || info.Mode() != 0o640 {
				t.Errorf("%q, %v, %v", got, info, err)
			}
		})
	}
}

func TestArchivesOfTar(t *testing.T) {
	from := tree(t, map[string]string{"a": "one", "b": "two", "sub/deep/c": "three", "sparse": ""})
	if err := errors.Join(os.Truncate(filepath.Join(from, "sparse"), 1<<20), unix.Mkfifo(filepath.Join(from, "pipe"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		files, to, file, content string
		fails                    bool
	}{
		{"pipe a", "/dst", "dst/a", "one", false},
		{"--sparse sparse", "/dst", "dst/sparse", string(make([]byte, 1<<20)), false},
		{"sub/deep/c", "/dst", "dst/sub/deep/c", "three", false},
		{"sub/deep/c", "/new", "new/deep/c", "three", false},
		{".", "/new", "new/b", "two", false},
		{"a b", "/new", "new", "one", true},
		{"a .", "/new", "new", "one", true},
	} {
		archive, err := exec.Command("tar", append([]string{"-c", "-C", from}, strings.Fields(c.files)...)...).Output()
		if err != nil {
			t.Fatal(err)
		}
		to := tree(t, map[string]string{"dst/old": ""})
		err = Unpack(bytes.NewReader(archive), to, c.to, Belonging(-1, -1))
		if got, _ := os.ReadFile(filepath.Join(to, c.file)); (err != nil) != c.fails || string(got) != c.content {
			t.Errorf("%s to %s: %.20q, %v", c.files, c.to, got, err)
		}
	}
}

// A container may have links and archives that lead to the files of its node.
func TestCopyStaysInTheContainer(t *testing.T) {
	outside := tree(t, map[string]string{"secret": "of the node"})
	root := tree(t, map[string]string{"abs": "->" + outside, "up": "->../../../../../../.." + outside, "dir/x": "", "dir/abs": "->" + outside})
	for _, name := range []string{"abs/secret", "up/secret", "../" + outside + "/secret", "/proc/self/root" + outside + "/secret"} {
		var archive bytes.Buffer
		if err := Pack(&archive, root, name); err == nil || bytes.Contains(archive.Bytes(), []byte("of the node")) {
			t.Errorf("%s can be read", name)
		}
		if err := Unpack(archiveOf(t, "secret", "changed"), root, name, Belonging(-1, -1)); err == nil {
			t.Errorf("%s can be written", name)
		}
	}
	for _, name := range []string{"dir/abs/secret", "../../secret", "/secret"} {
		_ = Unpack(archiveOf(t, name, "changed"), root, "/", Belonging(-1, -1)) // an error, or a file inside
	}
	if got, _ := os.ReadFile(filepath.Join(outside, "secret")); string(got) != "of the node" {
		t.Errorf("the node's file has %q", got)
	}
}

func archiveOf(t *testing.T, name, content string) *bytes.Buffer {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	if err := w.WriteHeader(&tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o644, Size: int64(len(content))}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write([]byte(content)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return &out
}

func TestPackSkipsWhatIsNoFile(t *testing.T) {
	root := tree(t, map[string]string{"dir/a": "one"})
	if err := os.Mkdir(filepath.Join(root, "dir/empty"), 0o700); err != nil {
		t.Fatal(err)
	}
	var archive bytes.Buffer
	if err := Pack(&archive, root, "dir"); err != nil {
		t.Fatal(err)
	}
	to := t.TempDir()
	if err := Unpack(&archive, to, "/", Belonging(-1, -1)); err != nil {
		t.Fatal(err)
	}
	var got []string
	_ = filepath.WalkDir(to, func(path string, _ fs.DirEntry, _ error) error {
		got = append(got, strings.TrimPrefix(path, to))
		return nil
	})
	if strings.Join(got, " ") != " /dir /dir/a /dir/empty" {
		t.Errorf("%q", got)
	}
	if err := Pack(&archive, root, "/"); err == nil {
		t.Error("the whole file system is packed")
	}
}

// A pipe in the container would wait for its reader, and with it a thread of the node.
func TestUnpackRefusesPipes(t *testing.T) {
	root := t.TempDir()
	if err := unix.Mkfifo(filepath.Join(root, "pipe"), 0o600); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- Unpack(archiveOf(t, "pipe", "x"), root, "/", Belonging(-1, -1)) }()
	select {
	case err := <-done:
		if err == nil {
			t.Error("a pipe was written")
		}
	case <-time.After(10 * time.Second):
		t.Error("it waits for a reader")
	}
}

// An app can make a device, but not open it. Nor may the node do that for it.
func TestCopyOpensNoDevice(t *testing.T) {
	needs.Root(t)
	dir := t.TempDir()
	if err := unix.Mknod(filepath.Join(dir, "null"), unix.S_IFCHR|0o666, int(unix.Mkdev(1, 3))); err != nil {
		t.Fatal(err)
	}
	if err := Unpack(archiveOf(t, "null", "text"), dir, "/", Belonging(-1, -1)); err == nil {
		t.Error("it was written")
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if _, err := (Dir{root}).Open("null"); err == nil {
		t.Error("it was opened")
	}
}

func TestLinksOfAnEarlierCopyAreNotFollowed(t *testing.T) {
	home := t.TempDir()
	own, copied := filepath.Join(home, "own"), filepath.Join(home, "data")
	err := errors.Join(os.WriteFile(own, []byte("mine"), 0o600), os.Mkdir(copied, 0o700),
		os.Symlink("../own", filepath.Join(copied, "file")), os.Symlink("..", filepath.Join(copied, "up")))
	if err != nil {
		t.Fatal(err)
	}
	if Unpack(archiveOf(t, "x", "theirs"), home, "/data/file", Belonging(-1, -1)) == nil {
		t.Error("a link that was named has been replaced or followed")
	}
	for name, works := range map[string]bool{"data/file": true, "data/up/own": false} {
		err := Unpack(archiveOf(t, name, "theirs"), home, "/", Belonging(-1, -1))
		if got, _ := os.ReadFile(own); string(got) != "mine" || (err == nil) != works {
			t.Errorf("after %s the other file has %q: %v", name, got, err)
		}
	}
}

// replacing is a tree whose files are replaced by larger ones just before they are opened.
type replacing struct{ Dir }

func (r replacing) Open(name string) (fs.File, error) {
	if err := errors.Join(r.WriteFile("new", []byte("a longer one"), 0o600), r.Rename("new", name)); err != nil {
		return nil, err
	}
	return r.Dir.Open(name)
}

func TestReplacedFileIsCopiedWhole(t *testing.T) {
	root, err := os.OpenRoot(tree(t, map[string]string{"a": "one"}))
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	var archive bytes.Buffer
	if err := PackTree(&archive, replacing{Dir{root}}, "a", "a"); err != nil || !bytes.Contains(archive.Bytes(), []byte("a longer one")) {
		t.Error("it is cut:", err)
	}
}
