package volumes

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/node/shell"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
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
	archive := func(headers ...*tar.Header) io.Reader {
		var out bytes.Buffer
		w := tar.NewWriter(&out)
		for _, h := range headers {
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
	link := &tar.Header{Name: "out", Typeflag: tar.TypeSymlink, Linkname: outside}
	v := volumesForFiles(t)
	for _, name := range []string{"shared", "local"} {
		files := filesOf(t, v, name)
		if _, err := files(shell.ActionUnpack, "/", archive(link)); err != nil {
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
			if _, err := files(shell.ActionUnpack, "/", archive(entry)); err == nil {
				t.Errorf("%s: %s is written", name, entry.Name)
			}
		}
		if _, err := files(shell.ActionUnpack, "/", archive(&tar.Header{Name: "device", Typeflag: tar.TypeChar, Devmajor: 1, Devminor: 1})); err != nil {
			t.Errorf("%s: a device is not left out: %v", name, err)
		}
		if _, err := files(shell.ActionList, "device", nil); model.CodeOf(err) != model.CodeNotFound {
			t.Errorf("%s: a device is written: %v", name, err)
		}
		if _, err := files(shell.ActionUnpack, "/", archive(&tar.Header{Name: "out", Typeflag: tar.TypeReg, Size: 1})); err != nil {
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
