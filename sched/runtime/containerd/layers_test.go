package containerd

import (
	"archive/tar"
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

func layerOf(t *testing.T, names string) *bytes.Buffer {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for name := range strings.FieldsSeq(names) {
		h := &tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o644}
		if strings.HasSuffix(name, "/") {
			h.Typeflag, h.Mode = tar.TypeDir, 0o755
		}
		if err := w.WriteHeader(h); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return &b
}

// A whiteout hides what lower layers have, and nothing of its own layer (OCI
// image specification, layer.md).
func TestWhiteouts(t *testing.T) {
	needs.Root(t)
	for name, tc := range map[string]struct{ layer, want string }{
		"a removed directory":             {".wh.d", "f"},
		"a replaced directory":            {".wh.d d/ d/z", "d d/z f"},
		"the directory first":             {"d/ d/z .wh.d", "d d/z f"},
		"a directory instead of a file":   {".wh.f f/ f/z", "d d/a d/sub d/sub/b f f/z"},
		"a file instead of a directory":   {".wh.d d", "d f"},
		"a replaced directory in another": {"d/ d/.wh.sub d/sub/ d/sub/z", "d d/a d/sub d/sub/z f"},
		"an opaque directory":             {"d/ d/.wh..wh..opq d/z", "d d/z f"},
		"a changed directory":             {"d/ d/z", "d d/a d/sub d/sub/b d/z f"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := unix.Mount("layers", dir, "tmpfs", 0, ""); err != nil { // overlays do not stack on every file system
				t.Fatal(err)
			}
			defer unix.Unmount(dir, unix.MNT_DETACH)
			for _, sub := range []string{"lower", "upper", "work", "merged"} {
				if err := os.Mkdir(filepath.Join(dir, sub), 0o755); err != nil {
					t.Fatal(err)
				}
			}
			lower, upper, merged := filepath.Join(dir, "lower"), filepath.Join(dir, "upper"), filepath.Join(dir, "merged")
			if err := unpackOverlay(t.Context(), lower, nil, layerOf(t, "d/ d/a d/sub/ d/sub/b f")); err != nil {
				t.Fatal(err)
			}
			if err := unpackOverlay(t.Context(), upper, []string{lower}, layerOf(t, tc.layer)); err != nil {
				t.Fatal(err)
			}
			if err := unix.Mount("overlay", merged, "overlay", 0, "lowerdir="+lower+",upperdir="+upper+",workdir="+filepath.Join(dir, "work")); err != nil {
				t.Fatal(err)
			}
			defer unix.Unmount(merged, unix.MNT_DETACH)
			var got []string
			err := filepath.WalkDir(merged, func(path string, _ os.DirEntry, err error) error {
				if path != merged {
					got = append(got, strings.TrimPrefix(path, merged+"/"))
				}
				return err
			})
			if list := strings.Join(got, " "); err != nil || list != tc.want {
				t.Errorf("it shows %q, want %q (%v)", list, tc.want, err)
			}
		})
	}
}

// A layer that replaces the parent of a whiteout by a link must not mark a directory of the machine.
func TestWhiteoutBehindLink(t *testing.T) {
	needs.Root(t)
	dir := t.TempDir()
	if err := unix.Mount("layers", dir, "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH)
	upper, victim := filepath.Join(dir, "upper"), filepath.Join(dir, "host", "etc")
	if err := errors.Join(os.Mkdir(upper, 0o755), os.MkdirAll(victim, 0o755)); err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range []*tar.Header{
		{Name: "a/.wh.etc", Typeflag: tar.TypeReg, Mode: 0o644},
		{Name: "a", Typeflag: tar.TypeSymlink, Linkname: filepath.Dir(victim)},
	} {
		if err := w.WriteHeader(h); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if err := unpackOverlay(t.Context(), upper, nil, &b); err != nil {
		t.Fatal(err)
	}
	if n, err := unix.Lgetxattr(victim, "trusted.overlay.opaque", nil); err == nil {
		t.Errorf("a directory outside of the layer has the mark of %d bytes", n)
	}
}
