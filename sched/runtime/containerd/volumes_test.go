package containerd

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestVolumesOfAnImageHaveNoLinks(t *testing.T) {
	dir, outside := t.TempDir(), t.TempDir()
	for name, to := range map[string]string{"relative": "../../a", "absolute": outside, "inner": "b/c", "root": "/"} {
		if err := os.Symlink(to, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	got, err := makeVolumes(dir, []string{"/relative", "/a", "/absolute/x", "/inner", "b/", "/bb", "/root", "/"})
	if want := []string{"/a", outside + "/x", "/b", "/bb"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%q, %v, want %q", got, err, want)
	}
	if made, _ := os.ReadDir(outside); len(made) > 0 {
		t.Error("outside of the image:", made)
	}
}
