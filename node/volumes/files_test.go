package volumes

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"appliance/nfs/client"
	"appliance/nfs/proto"
	"appliance/node/shell"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/state"
	"appliance/sched/runtime"
)

// filesOf returns what runs actions on the files of a volume.
func filesOf(t *testing.T, v *Service, name string) func(do shell.Action, path string, in io.Reader) (string, error) {
	s := httptest.NewServer(shell.Duplex(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := v.Files(w, r, state.Volumes.Get(v.Store.Snapshot(), name), shell.Action(strings.Trim(r.URL.Path, "/"))); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})))
	t.Cleanup(s.Close)
	return func(do shell.Action, path string, in io.Reader) (string, error) {
		var out bytes.Buffer
		_, err := shell.Run(t.Context(), shell.Command{Do: do, Args: []string{path}}, shell.Streams{In: in, Out: &out, Err: io.Discard}, func(ctx context.Context, body io.Reader) (*http.Response, error) {
			req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.URL+"/"+string(do), body)
			if err != nil {
				return nil, err
			}
			return http.DefaultClient.Do(req)
		})
		return out.String(), err
	}
}

// volumesForFiles returns a master that serves a volume without users, and has a local one.
func volumesForFiles(t *testing.T) *Service {
	c := commandtest.New()
	c.Node("mm1", "192.0.2.1", model.RoleMaster)
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "shared", Primary: "id-mm1", InSync: []string{"id-mm1"}}},
		&command.PutVolume{Volume: model.Volume{Name: "local", Primary: "id-mm1", Local: true}})
	v := storage(t, c, "id-mm1", t.TempDir())
	v.Node.Data = t.TempDir()
	if !v.adopt(t.Context(), c.Store.Snapshot()) {
		t.Fatal("the volume is not served")
	}
	if _, err := v.makeLocal(t.Context(), state.Volumes.Get(c.Store.Snapshot(), "local")); err != nil {
		t.Fatal(err)
	}
	return v
}

func TestCopyFilesOfAVolume(t *testing.T) {
	needs.Root(t) // for owners
	v := volumesForFiles(t)
	from, long := t.TempDir(), strings.Repeat("0123456789abcde\n", 300_000) // several requests
	when := time.Unix(1_600_000_000, 123_456_789)
	for _, err := range []error{
		os.MkdirAll(filepath.Join(from, "src/sub/empty"), 0o755), os.WriteFile(filepath.Join(from, "src/sub/long"), []byte(long), 0o640),
		os.WriteFile(filepath.Join(from, "src/program"), nil, 0o755), os.Chmod(filepath.Join(from, "src/program"), 0o755|fs.ModeSetuid),
		os.Chown(filepath.Join(from, "src/sub/long"), 999, 998), os.Symlink("sub/long", filepath.Join(from, "src/link")),
		os.Chtimes(filepath.Join(from, "src/sub/long"), when, when), os.Chmod(filepath.Join(from, "src/sub"), 0o555), os.Chtimes(filepath.Join(from, "src/sub"), when, when),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"shared", "local"} {
		t.Run(name, func(t *testing.T) {
			files := filesOf(t, v, name)
			var archive bytes.Buffer
			if err := shell.Pack(&archive, from, "src"); err != nil {
				t.Fatal(err)
			}
			if _, err := files(shell.ActionUnpack, "/new", bytes.NewReader(archive.Bytes())); err != nil {
				t.Fatal(err)
			}
			if _, err := files(shell.ActionUnpack, "/new/", bytes.NewReader(archive.Bytes())); err != nil {
				t.Fatal(err)
			}
			list, err := files(shell.ActionList, "new", nil)
			if err != nil || strings.Count(list, "\n") != 4 || !strings.Contains(list, `"link":"sub/long"`) {
				t.Errorf("%v, %s", err, list)
			}
			for _, c := range []struct{ path, top string }{{"/", ""}, {"new", "new"}, {"new/src", "src"}} {
				packed, err := files(shell.ActionPack, c.path, nil)
				if err != nil {
					t.Fatal(err)
				}
				to := t.TempDir()
				if err := shell.Unpack(strings.NewReader(packed), to, "/", shell.Kept); err != nil {
					t.Fatal(err)
				}
				below := filepath.Join(to, c.top)
				if c.path == "/" {
					below = filepath.Join(to, "new/src")
				}
				got, err := os.ReadFile(filepath.Join(below, "link"))
				info, _ := os.Stat(filepath.Join(below, "sub/long"))
				if err != nil || string(got) != long || info.Mode() != 0o640 || !info.ModTime().Equal(when) || info.Sys().(*syscall.Stat_t).Uid != 999 {
					t.Errorf("%s: %d bytes, %v, %v", c.path, len(got), info, err)
				}
				if dir, err := os.Stat(filepath.Join(below, "sub")); err != nil || dir.Mode().Perm() != 0o555 || !dir.ModTime().Equal(when) {
					t.Errorf("%s: directory is %v, %v", c.path, dir, err)
				}
				if program, err := os.Stat(filepath.Join(below, "program")); err != nil || program.Mode() != 0o755 {
					t.Errorf("%s: program is %v, %v", c.path, program, err)
				}
			}
		})
	}
}

// A volume may have links to files of the node, and so may an archive.
func TestFilesStayInTheVolume(t *testing.T) {
	outside := t.TempDir()
	secret := filepath.Join(outside, "secret")
	if err := os.WriteFile(secret, []byte("of the node"), 0o644); err != nil {
		t.Fatal(err)
	}
	link := &tar.Header{Name: "out", Typeflag: tar.TypeSymlink, Linkname: outside}
	v := volumesForFiles(t)
	for _, name := range []string{"shared", "local"} {
		files := filesOf(t, v, name)
		if _, err := files(shell.ActionUnpack, "/", archiveOf(t, link)); err != nil {
			t.Fatal(err)
		}
		for _, path := range []string{"out/secret", "../" + secret, "/../../.." + secret, "out"} {
			if got, err := files(shell.ActionPack, path, nil); err == nil || strings.Contains(got, "of the node") {
				t.Errorf("%s: %s can be read", name, path)
			}
		}
		for _, entry := range []*tar.Header{{Name: "out/secret", Typeflag: tar.TypeReg, Size: 1}, {Name: "../../secret", Typeflag: tar.TypeReg, Size: 1},
			{Name: "hard", Typeflag: tar.TypeLink, Linkname: "out/secret"}, {Name: "hard", Typeflag: tar.TypeLink, Linkname: "../../../.." + secret},
			{Name: strings.Repeat("deep/", 1000) + "file", Typeflag: tar.TypeReg}} {
			if _, err := files(shell.ActionUnpack, "/", archiveOf(t, entry)); err == nil {
				t.Errorf("%s: %s is written", name, entry.Name)
			}
		}
		if _, err := files(shell.ActionUnpack, "/", archiveOf(t, &tar.Header{Name: "device", Typeflag: tar.TypeChar, Devmajor: 1, Devminor: 1})); err != nil {
			t.Errorf("%s: a device is not left out: %v", name, err)
		}
		if _, err := files(shell.ActionList, "device", nil); model.CodeOf(err) != model.CodeNotFound {
			t.Errorf("%s: a device is written: %v", name, err)
		}
		if _, err := files(shell.ActionUnpack, "/", archiveOf(t, &tar.Header{Name: "out", Typeflag: tar.TypeReg, Size: 1})); err != nil {
			t.Errorf("%s: a file does not replace a link: %v", name, err)
		}
	}
	if got, _ := os.ReadFile(secret); string(got) != "of the node" {
		t.Errorf("the node's file has %q", got)
	}
}

func TestErrorsOfFiles(t *testing.T) {
	v := volumesForFiles(t)
	for _, name := range []string{"shared", "local"} {
		files := filesOf(t, v, name)
		if _, err := files(shell.ActionList, "none", nil); model.CodeOf(err) != model.CodeNotFound {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := files(shell.ActionUnpack, "none/x", strings.NewReader("")); model.CodeOf(err) != model.CodeNotFound {
			t.Errorf("%s: %v", name, err)
		}
	}
	files := filesOf(t, v, "shared")
	if err := v.server.Yield("shared", true); err != nil {
		t.Fatal(err)
	}
	if _, err := files(shell.ActionList, "/", nil); err == nil || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a volume that moved away: %v", err)
	}
}

// archiveOf returns an archive with the given entries. Their files are full of x, and belong to the user of the test.
func archiveOf(t *testing.T, headers ...*tar.Header) *bytes.Buffer {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, h := range headers {
		h.Uid, h.Gid, h.Mode = os.Geteuid(), os.Getegid(), cmp.Or(h.Mode, 0o700)
		if err := w.WriteHeader(h); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(w, strings.Repeat("x", int(h.Size))); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return &out
}

// withTree runs do with the files of a volume.
func withTree(t *testing.T, v *Service, name string, do func(shell.Tree)) {
	tree, end, err := v.tree(t.Context(), state.Volumes.Get(v.Store.Snapshot(), name))
	if err != nil {
		t.Fatal(err)
	}
	defer end()
	do(tree)
}

// sizes returns the names and sizes of the files in the directory of a volume.
func sizes(t *testing.T, v *Service, name string) (out string) {
	withTree(t, v, name, func(tree shell.Tree) {
		entries, _ := fs.ReadDir(tree, ".")
		for _, e := range entries {
			if info, err := e.Info(); err == nil {
				out += fmt.Sprintf("%s:%d ", e.Name(), info.Size())
			}
		}
	})
	return strings.TrimSpace(out)
}

func TestCopyKeepsOrReplacesWholeFiles(t *testing.T) {
	v := volumesForFiles(t)
	file := func(name string, size int64) *tar.Header { return &tar.Header{Name: name, Mode: 0o644, Size: size} }
	link := func(name, to string) *tar.Header {
		return &tar.Header{Name: name, Typeflag: tar.TypeLink, Linkname: to}
	}
	for _, name := range []string{"shared", "local"} {
		files := filesOf(t, v, name)
		for i, c := range []struct {
			in           io.Reader
			fails, after string
		}{
			{archiveOf(t, file("a", 1), link("a", "a"), link("b", "a"), link("b", "a")), "", "a:1 b:1"},
			{archiveOf(t, file("a", 2), file("b", 3)), "", "a:2 b:3"},
			{archiveOf(t, link("a", "none")), "there is no none", "a:2 b:3"},
			{io.LimitReader(archiveOf(t, file("a", 900)), 1000), "truncated", "a:2 b:3"},
			{io.LimitReader(archiveOf(t, file("c", 900)), 1000), "truncated", "a:2 b:3"},
			{archiveOf(t, link("a", "b")), "", "a:3 b:3"},
			{archiveOf(t, file("a", 0), link("b", "a"), file("a", 4)), "", "a:4 b:0"},
			{io.LimitReader(archiveOf(t, file("b", 900)), 1000), "truncated", "a:4 b:0"},
		} {
			_, err := files(shell.ActionUnpack, "/", c.in)
			if got := sizes(t, v, name); got != c.after || (err == nil) != (c.fails == "") || !strings.Contains(fmt.Sprint(err), c.fails) {
				t.Errorf("%s, %d: %s, %v", name, i, got, err)
			}
		}
	}
}

// A container may have a file mounted over it, which it would lose with the inode.
func TestCopyKeepsAnEmptyFile(t *testing.T) {
	v := volumesForFiles(t)
	for _, name := range []string{"shared", "local"} {
		files := filesOf(t, v, name)
		withTree(t, v, name, func(tree shell.Tree) {
			_, err := files(shell.ActionUnpack, "/", archiveOf(t, &tar.Header{Name: "conf", Mode: 0o644}))
			old, failed := tree.Open("conf")
			if err != nil || failed != nil {
				t.Fatal(err, failed)
			}
			defer old.Close()
			_, err = files(shell.ActionUnpack, "/", archiveOf(t, &tar.Header{Name: "conf", Mode: 0o644}, &tar.Header{Name: "conf", Mode: 0o644, Size: 5}))
			if got, _ := io.ReadAll(old); err != nil || len(got) != 5 {
				t.Errorf("%s: the file that was there has %q, %v", name, got, err)
			}
		})
	}
}

func TestCopyIntoAFullVolume(t *testing.T) {
	v := volumesForFiles(t)
	if _, err := command.Do(t.Context(), v.Proposer, &command.PutVolume{Volume: model.Volume{Name: "small", Primary: "id-mm1", InSync: []string{"id-mm1"}, MaxBytes: 4 << 20}}); err != nil {
		t.Fatal(err)
	}
	v.adopt(t.Context(), v.Store.Snapshot())
	unpack := func(size int64) error {
		_, err := filesOf(t, v, "small")(shell.ActionUnpack, "/", archiveOf(t, &tar.Header{Name: "f", Size: size}))
		return err
	}
	err := errors.Join(unpack(3_000_000), unpack(3_000_001))
	if got, text := sizes(t, v, "small"), fmt.Sprint(err); got != "f:3000000" || !strings.Contains(text, "old file is kept") || !strings.Contains(text, "volumes resize small") {
		t.Errorf("%s, %v", got, err)
	}
	if err := errors.Join(unpack(0), unpack(3_000_001)); err != nil {
		t.Error("as the error advises:", err)
	}
	var dirs []*tar.Header
	for i := range 1100 { // more than its limit of files
		dirs = append(dirs, &tar.Header{Name: fmt.Sprint(i), Typeflag: tar.TypeDir})
	}
	if _, err := filesOf(t, v, "small")(shell.ActionUnpack, "/", archiveOf(t, dirs...)); !strings.Contains(fmt.Sprint(err), "volumes resize small") {
		t.Error("directories:", err)
	}
}

func TestLostLocalVolumeIsNotCalledNew(t *testing.T) {
	v := volumesForFiles(t)
	if err := os.Remove(v.local("local")); err != nil {
		t.Fatal(err)
	}
	if _, err := filesOf(t, v, "local")(shell.ActionList, "/", nil); !strings.Contains(fmt.Sprint(err), "is gone") {
		t.Error(err)
	}
}

// then is an empty input, or an output, at whose use something happens.
type then func()

func (do then) Read([]byte) (int, error) {
	do()
	return 0, io.EOF
}

func TestInterruptedCopyLeavesNoFile(t *testing.T) {
	v := volumesForFiles(t)
	ctx, cancel := context.WithCancel(t.Context())
	tree, end, err := v.tree(ctx, state.Volumes.Get(v.Store.Snapshot(), "shared"))
	if err != nil {
		t.Fatal(err)
	}
	defer end()
	in := io.MultiReader(io.LimitReader(archiveOf(t, &tar.Header{Name: "f", Size: 3 << 20}), 2<<20), then(cancel))
	if err := shell.UnpackTree(in, tree, "/", shell.Kept); err == nil || sizes(t, v, "shared") != "" {
		t.Errorf("%s, %v", sizes(t, v, "shared"), err)
	}
}

func TestCopyOfATimeFarAhead(t *testing.T) {
	v := volumesForFiles(t)
	for _, name := range []string{"shared", "local"} {
		withTree(t, v, name, func(tree shell.Tree) {
			if err := shell.UnpackTree(archiveOf(t, &tar.Header{Name: "f", ModTime: time.Date(2300, 1, 1, 0, 0, 0, 0, time.UTC)}), tree, "/", shell.Kept); err != nil {
				t.Fatal(err)
			}
			if info, err := tree.Lstat("f"); err != nil || info.ModTime().Year() < 2038 { // the last year of some file systems
				t.Errorf("%s: %v, %v", name, info, err)
			}
		})
	}
}

func TestCopyWhileTheVolumeMoves(t *testing.T) {
	for _, do := range []shell.Action{shell.ActionUnpack, shell.ActionPack} {
		v := volumesForFiles(t)
		archive := archiveOf(t, &tar.Header{Name: "f", Size: 3 << 20}).Bytes()
		if _, err := filesOf(t, v, "shared")(shell.ActionUnpack, "/", bytes.NewReader(archive)); err != nil {
			t.Fatal(err)
		}
		vol, c := state.Volumes.Get(v.Store.Snapshot(), "shared"), v.Proposer.(*commandtest.Cluster)
		c.Node("mm2", "192.0.2.2", model.RoleMaster)
		move := then(sync.OnceFunc(func() {
			if err := v.server.Yield("shared", true); err != nil {
				t.Error(err)
			}
			c.Must(&command.MoveVolume{Name: "shared", Epoch: vol.Epoch, Primary: "id-mm1", InSync: []string{"id-mm1", "id-mm2"}},
				&command.MoveVolume{Name: "shared", Epoch: vol.Epoch + 1, Primary: "id-mm2", InSync: []string{"id-mm2"}})
		}))
		in := io.MultiReader(bytes.NewReader(archive[:2<<20]), move, bytes.NewReader(archive[2<<20:]))
		err := v.act(t.Context(), vol, do, "/f", runtime.ExecSpec{Stdin: in, Stdout: move})
		if text := fmt.Sprint(err); !strings.Contains(text, "has moved to another master") || !strings.Contains(text, "repeat") {
			t.Errorf("%s: %v", do, err)
		}
	}
}

// In a pipe, only the receiver's exit code counts: it must not get what looks like a whole archive.
func TestInterruptedCopyIsNoArchive(t *testing.T) {
	var files []*tar.Header
	for i := range 5 {
		files = append(files, &tar.Header{Name: fmt.Sprint(i), Mode: 0o600})
	}
	for name, interrupt := range map[string]func(*Service) error{
		"shared": func(v *Service) error { return v.server.Yield("shared", true) },
		"local": func(v *Service) error {
			vol := state.Volumes.Get(v.Store.Snapshot(), "local")
			v.Proposer.(*commandtest.Cluster).Must(&command.DeleteVolume{Name: "local"})
			_, err := v.removeLocal(vol.Identity())
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := volumesForFiles(t)
			if _, err := filesOf(t, v, name)(shell.ActionUnpack, "/", archiveOf(t, files...)); err != nil {
				t.Fatal(err)
			}
			var got bytes.Buffer
			once := then(sync.OnceFunc(func() {
				if err := interrupt(v); err != nil {
					t.Error(err)
				}
			}))
			if v.act(t.Context(), state.Volumes.Get(v.Store.Snapshot(), name), shell.ActionPack, "/", runtime.ExecSpec{Stdout: io.MultiWriter(&got, once)}) == nil {
				t.Error("the sender has no error")
			}
			if err := shell.Unpack(&got, t.TempDir(), "/", shell.Kept); !strings.Contains(fmt.Sprint(err), "truncated") {
				t.Error("the receiver has:", err)
			}
		})
	}
}

func (do then) Write(p []byte) (int, error) {
	do()
	return len(p), nil
}

// Holes at the beginning, in the middle and at the end survive the way into a volume and out of it.
func TestCopyKeepsHoles(t *testing.T) {
	v, from := volumesForFiles(t), t.TempDir()
	want := make([]byte, 24<<20+1)
	copy(want[5<<20-3:], "first")
	copy(want[9<<20:], bytes.Repeat([]byte("second"), 200_000)) // more than a request
	var archive bytes.Buffer
	if err := errors.Join(os.WriteFile(from+"/f", want, 0o600), shell.Pack(&archive, from, "f")); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"shared", "local"} {
		files, to := filesOf(t, v, name), t.TempDir()
		_, in := files(shell.ActionUnpack, "/", bytes.NewReader(archive.Bytes()))
		packed, out := files(shell.ActionPack, "f", nil)
		var st syscall.Stat_t
		if err := errors.Join(in, out, shell.Unpack(strings.NewReader(packed), to, "/", shell.Belonging(-1, -1)), syscall.Stat(to+"/f", &st)); err != nil {
			t.Fatal(name, err)
		}
		if got, err := os.ReadFile(to + "/f"); !bytes.Equal(got, want) || st.Blocks*512 > 2<<20 {
			t.Errorf("%s: other data, or %d bytes of disk space for %d: %v", name, st.Blocks*512, len(got), err)
		}
	}
}

func TestCopyKeepsHardLinks(t *testing.T) {
	v := volumesForFiles(t)
	for _, name := range []string{"shared", "local"} {
		files, to := filesOf(t, v, name), t.TempDir()
		_, in := files(shell.ActionUnpack, "/", archiveOf(t, &tar.Header{Name: "a", Size: 3}, &tar.Header{Name: "a2", Typeflag: tar.TypeLink, Linkname: "a"},
			&tar.Header{Name: "b", Size: 3}, &tar.Header{Name: "b2", Typeflag: tar.TypeLink, Linkname: "b"}))
		packed, out := files(shell.ActionPack, "/", nil)
		if err := errors.Join(in, out, shell.Unpack(strings.NewReader(packed), to, "/", shell.Belonging(-1, -1))); err != nil {
			t.Fatal(name, err)
		}
		ino := func(file string) uint64 {
			var st syscall.Stat_t
			if err := syscall.Stat(to+"/"+file, &st); err != nil || st.Size != 3 {
				t.Errorf("%s: %s has %d bytes: %v", name, file, st.Size, err)
			}
			return st.Ino
		}
		if ino("a") != ino("a2") || ino("b") != ino("b2") || ino("a") == ino("b") {
			t.Errorf("%s: other names are linked", name)
		}
	}
}

func TestLinksInPaths(t *testing.T) {
	v := volumesForFiles(t)
	link := func(name, to string) *tar.Header {
		return &tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: to}
	}
	for _, name := range []string{"shared", "local"} {
		files := filesOf(t, v, name)
		if _, err := files(shell.ActionUnpack, "/", archiveOf(t, &tar.Header{Name: "d/sub/first"}, link("now", "d/sub"), link("d/back", "../now/.."),
			link("loop", "loop"), link("up", "d/../.."), link("absolute", "/d"), link("file", "now/first"), link("dangling", "d/new"))); err != nil {
			t.Fatal(err)
		}
		for i, at := range []string{"now/", "/now/.", "d/back/sub", "now"} {
			file := fmt.Sprint("copy", i)
			_, err := files(shell.ActionUnpack, at, archiveOf(t, &tar.Header{Name: file}))
			if _, missing := files(shell.ActionList, "d/sub/"+file, nil); err != nil || missing != nil {
				t.Errorf("%s: a copy to %s: %v, %v", name, at, err, missing)
			}
		}
		for _, at := range []string{"file", "dangling", "absolute", "/absolute", "loop", "up"} {
			for _, source := range []*tar.Header{{Name: "f", Size: 1}, {Name: "f", Typeflag: tar.TypeDir}} {
				_, err := files(shell.ActionUnpack, at, archiveOf(t, source))
				if kept, _ := files(shell.ActionList, at, nil); err == nil || !strings.Contains(kept, `"link":`) {
					t.Errorf("%s: after a copy to %s it is %s: %v", name, at, kept, err)
				}
			}
		}
		for _, at := range []string{"file/..", "none/.."} {
			if got, err := files(shell.ActionList, at, nil); err == nil {
				t.Errorf("%s: %s has %s", name, at, got)
			}
		}
		if got, err := files(shell.ActionList, "now", nil); !strings.Contains(got, `"link":"d/sub"`) {
			t.Errorf("%s: the link itself: %s, %v", name, got, err)
		}
		for _, do := range []shell.Action{shell.ActionList, shell.ActionPack} {
			for _, at := range []string{"now/", "/now/.", "d/back/sub", "now/first", "now/../sub", "../d/sub"} {
				if got, err := files(do, at, nil); err != nil || !strings.Contains(got, "first") {
					t.Errorf("%s: %s %s: %v", name, do, at, err)
				}
			}
			for _, at := range []string{"loop/", "up/", "up/d", "absolute/", "absolute/sub", "absolute/.."} {
				if _, err := files(do, at, nil); !strings.Contains(fmt.Sprint(err), "behind a symbolic link") {
					t.Errorf("%s: %s %s: %v", name, do, at, err)
				}
			}
		}
	}
}

// Databases keep sockets beside their data. They are listed as what they are, and not copied.
func TestSocketsAndPipes(t *testing.T) {
	needs.Root(t) // for owners
	v := volumesForFiles(t)
	for name, kind := range map[string]uint32{"socket": proto.Sock, "pipe": proto.Fifo} {
		withTree(t, v, "shared", func(tree shell.Tree) {
			owned := (&tar.Header{Mode: 0o640}).FileInfo()
			if err := errors.Join(tree.(*volumeTree).make(name, client.Node{Kind: kind}, 0), tree.SetInfo(name, owned, 999, 998)); err != nil {
				t.Fatal(err)
			}
		})
	}
	for name, kind := range map[string]uint32{"socket": syscall.S_IFSOCK, "pipe": syscall.S_IFIFO} {
		at := filepath.Join(v.localRoot(state.Volumes.Get(v.Store.Snapshot(), "local")), name)
		if err := errors.Join(syscall.Mknod(at, kind, 0), os.Chmod(at, 0o640), os.Chown(at, 999, 998)); err != nil {
			t.Fatal(err)
		}
	}
	for _, volume := range []string{"shared", "local"} {
		files := filesOf(t, v, volume)
		for name, mode := range map[string]string{"socket": "srw-r-----", "pipe": "prw-r-----"} {
			var f shell.File
			list, err := files(shell.ActionList, name, nil)
			if err = cmp.Or(err, json.Unmarshal([]byte(list), &f)); err != nil || f.Mode != mode || f.UID != 999 || f.GID != 998 {
				t.Errorf("%s of %s: %s, %v", name, volume, list, err)
			}
		}
		if packed, err := files(shell.ActionPack, "/", nil); err != nil || strings.Contains(packed, "socket") || strings.Contains(packed, "pipe") {
			t.Errorf("%s: copied %q, %v", volume, packed, err)
		}
	}
}
