package shell

import (
	"archive/tar"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/raft/model"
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
		to := tree(t, map[string]string{"dst/old": ""})
		err := Unpack(bytes.NewReader(tarOf(t, from, strings.Fields(c.files)...)), to, c.to, Belonging(-1, -1))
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

func TestReplacedFileIsCopiedWhole(t *testing.T) {
	root := openDir(t, tree(t, map[string]string{"a": "one"}))
	replace := func() error {
		return errors.Join(root.WriteFile("new", []byte("a longer one"), 0o600), root.Rename("new", "a"))
	}
	var archive bytes.Buffer
	if err := PackTree(&archive, changing{root, "a", replace}, "a", "a"); err != nil || !bytes.Contains(archive.Bytes(), []byte("a longer one")) {
		t.Error("it is cut:", err)
	}
}

// tarOf returns what tar makes of some files of a directory.
func tarOf(t *testing.T, dir string, args ...string) []byte {
	t.Helper()
	archive, err := exec.Command("tar", append([]string{"-c", "-C", dir}, args...)...).Output()
	if err != nil {
		t.Fatal(err)
	}
	return archive
}

// expect checks that a directory has just these files, in the form of tree.
func expect(t *testing.T, dir string, want map[string]string) {
	t.Helper()
	got := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, _ := os.ReadFile(path)
		if link, err := os.Readlink(path); err == nil {
			content = []byte("->" + link)
		}
		got[strings.TrimPrefix(path, dir+"/")] = string(content)
		return nil
	})
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("the files are %.40q, not %.40q: %v", got, want, err)
	}
}

func TestUnpackReplacesNames(t *testing.T) {
	long := strings.Repeat("n", 255)
	files := map[string]string{"h/f": "precious", "a": "one", "b": "two", long: "long", "link": "->a", "empty": "->b"}
	from := tree(t, files)
	to := tree(t, map[string]string{"h/f": "old", "a": "old", long: "old", "link": "old", temporary("a"): "of a copy that crashed"})
	if err := errors.Join(os.Link(to+"/a", to+"/b"), os.Link(from+"/h/f", from+"/g"), os.Mkdir(to+"/empty", 0o755)); err != nil {
		t.Fatal(err)
	}
	files["g"] = "precious"
	archive := tarOf(t, from, "h", "h/f", "g", "g", "a", "b", long, "link", "empty") // a repeated name is a hard link
	for _, dir := range []string{to, to, t.TempDir()} {
		if err := Unpack(bytes.NewReader(archive), dir, "/", Belonging(-1, -1)); err != nil {
			t.Error(err)
		}
		expect(t, dir, files)
	}
}

func TestLinkThatFailsKeepsTheOldFile(t *testing.T) {
	for _, h := range []*tar.Header{{Typeflag: tar.TypeLink, Linkname: "missing"}, {Typeflag: tar.TypeLink, Linkname: "../out"},
		{Typeflag: tar.TypeLink, Linkname: "dir"}, {Typeflag: tar.TypeSymlink}, {Typeflag: tar.TypeSymlink, Name: "dir", Linkname: "f"}} {
		var archive bytes.Buffer
		w, files := tar.NewWriter(&archive), map[string]string{"f": "old", "dir/x": ""}
		h.Name = cmp.Or(h.Name, "f")
		if err := errors.Join(w.WriteHeader(h), w.Close()); err != nil {
			t.Fatal(err)
		}
		to := tree(t, files)
		if err := Unpack(&archive, to, "/", Belonging(-1, -1)); err == nil || strings.Contains(err.Error(), temporary(h.Name)) {
			t.Errorf("%s to %q: %v", h.Name, h.Linkname, err)
		}
		expect(t, to, files)
	}
}

func TestTruncatedArchive(t *testing.T) {
	content := strings.Repeat("x", 1000)
	archive := archiveOf(t, "f", content).Bytes()
	for _, n := range []int{0, 100, 512, 700, 1520, 1536} {
		for _, files := range []map[string]string{{}, {"f": "old"}} {
			to := tree(t, files)
			if err := Unpack(bytes.NewReader(archive[:n]), to, "/", Belonging(-1, -1)); err == nil || !strings.Contains(err.Error(), "truncated") {
				t.Errorf("%d bytes: %v", n, err)
			}
			if n >= 512+len(content) { // more files may have followed
				files["f"] = content
			}
			expect(t, to, files)
		}
	}
}

func TestFileThatDoesNotFitBesideTheOldOne(t *testing.T) {
	to, old, next := needs.Disk(t, "1m"), strings.Repeat("o", 700<<10), strings.Repeat("n", 700<<10)
	unpack := func(content string) error { return Unpack(archiveOf(t, "f", content), to, "/", Belonging(-1, -1)) }
	if err := errors.Join(unpack(old), unpack(next)); model.CodeOf(err) != model.CodeExhausted {
		t.Error(err)
	}
	expect(t, to, map[string]string{"f": old})
	if err := errors.Join(unpack(""), unpack(next)); err != nil {
		t.Error("as the error advises:", err)
	}
}

// The kernel lets a process rename over what is mounted in another namespace, and removes that mount.
func TestUnpackWritesMountedFilesInPlace(t *testing.T) {
	needs.Root(t)
	for _, mode := range []string{"rw", "ro"} {
		dir := tree(t, map[string]string{"source": "the old text", "etc/hosts": "hidden"})
		app := exec.CommandContext(t.Context(), "sh", "-ec", "mount --bind etc etc; mount --bind source etc/hosts; mount -o remount,bind,"+mode+" etc; echo; exec sleep 60")
		app.Dir, app.SysProcAttr = dir, &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
		out, _ := app.StdoutPipe()
		if err := app.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = app.Wait() })
		if _, err := out.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		if err := Unpack(archiveOf(t, "hosts", "new"), fmt.Sprintf("/proc/%d/root", app.Process.Pid), dir+"/etc", Belonging(-1, -1)); err != nil {
			t.Error(mode, err)
		}
		expect(t, dir, map[string]string{"source": "new", "etc/hosts": "hidden"})
	}
}

// Two copies to one name use the same temporary file.
func TestIncompleteFileOfAnotherCopyIsNotRenamed(t *testing.T) {
	to, archive := tree(t, map[string]string{"f": "old"}), archiveOf(t, "f", "the first").Bytes()
	r, w := io.Pipe()
	done := make(chan error, 1)
	go func() {
		defer r.Close()
		done <- Unpack(r, to, "/", Belonging(-1, -1))
	}()
	_, _ = w.Write(archive[:513])
	_, _ = w.Write(archive[513:514]) // returns when the file is open
	other := filepath.Join(to, temporary("f"))
	if err := errors.Join(os.Remove(other), os.WriteFile(other, []byte("the s"), 0o600)); err != nil {
		t.Error(err)
	}
	_, _ = w.Write(archive[514:])
	if err := <-done; model.CodeOf(err) != model.CodeConflict {
		t.Error(err)
	}
	expect(t, to, map[string]string{"f": "old"})
}

func TestSlashAtTheEndMeansADirectory(t *testing.T) {
	to := tree(t, map[string]string{"f": "old"})
	root, err := os.OpenRoot(to)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	for _, name := range []string{"/f/", "f/.", "f/x"} {
		for _, err := range []error{Unpack(archiveOf(t, "b", "new"), to, name, Belonging(-1, -1)), UnpackTree(archiveOf(t, "b", "new"), Dir{root}, name, Belonging(-1, -1))} {
			if err == nil || !strings.Contains(err.Error(), "not a directory") {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
	expect(t, to, map[string]string{"f": "old"})
}

func TestDirectoryReplacesNoFile(t *testing.T) {
	var archive bytes.Buffer
	if err := Pack(&archive, tree(t, map[string]string{"d/a": "new"}), "d"); err != nil {
		t.Fatal(err)
	}
	to := tree(t, map[string]string{"f": "old"})
	if err := Unpack(&archive, to, "f", Belonging(-1, -1)); err == nil || !strings.Contains(err.Error(), "not a directory") {
		t.Errorf("a directory onto a file: %v", err)
	}
	expect(t, to, map[string]string{"f": "old"})
}

func TestCompressedArchive(t *testing.T) {
	files := map[string]string{"a": "one"}
	archive := tarOf(t, tree(t, files), "-z", "a")
	unpack := func(in []byte, to string) error { return Unpack(bytes.NewReader(in), to, "/", Belonging(-1, -1)) }
	for _, padding := range []int{0, 1, 512} {
		to := t.TempDir()
		if err := unpack(append(archive, make([]byte, padding)...), to); err != nil {
			t.Error(padding, err)
		}
		expect(t, to, files)
	}
	damaged := bytes.Clone(archive)
	damaged[len(damaged)-5]++ // the checksum
	for want, in := range map[string][]byte{"truncated": archive[:40], "checksum": damaged, "not an archive of tar": bytes.Repeat([]byte("text"), 200)} {
		if err := unpack(in, t.TempDir()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
}

func TestModesAreWrittenAsByLs(t *testing.T) {
	for mode, want := range map[fs.FileMode]string{
		0o640: "-rw-r-----", fs.ModeSymlink | 0o777: "lrwxrwxrwx", fs.ModeDevice | fs.ModeCharDevice | 0o600: "crw-------",
		fs.ModeDir | fs.ModeSetgid | fs.ModeSticky | 0o777: "drwxrwsrwt", fs.ModeSetuid | fs.ModeSticky | 0o644: "-rwSr--r-T",
	} {
		if got := modeText(mode); got != want {
			t.Errorf("%v: got %s, want %s", mode, got, want)
		}
	}
}

func TestLinkGetsItsTimeAndItsTargetDoesNot(t *testing.T) {
	outside := filepath.Join(tree(t, map[string]string{"f": "x"}), "f")
	from, to := tree(t, map[string]string{"link": "->" + outside}), t.TempDir()
	if err := Unpack(bytes.NewReader(tarOf(t, from, "--mtime=@1000", "link")), to, "/", Belonging(-1, -1)); err != nil {
		t.Fatal(err)
	}
	for name, copied := range map[string]bool{filepath.Join(to, "link"): true, outside: false} {
		if info, err := os.Lstat(name); err != nil || (info.ModTime().Unix() == 1000) != copied {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
}

func TestListKeepsTheBytesOfNames(t *testing.T) {
	root, err := os.OpenRoot(tree(t, map[string]string{"caf\xe9": "->th\xe9"}))
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	var out bytes.Buffer
	var f File
	if err := errors.Join(ListTree(&out, Dir{root}, "."), json.Unmarshal(out.Bytes(), &f)); err != nil || f.Title() != "caf\xe9 -> th\xe9" {
		t.Errorf("%q: %v", f.Title(), err)
	}
}
