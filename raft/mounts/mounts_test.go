package mounts

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

func TestAnyPathOfTheDirectory(t *testing.T) {
	needs.Root(t)
	top := t.TempDir()
	t.Chdir(top)
	t.Cleanup(func() { _ = DetachBelow(top) })
	mount := func(at string) string {
		t.Helper()
		if err := errors.Join(os.MkdirAll(at, 0o700), unix.Mount("tmpfs", at, "tmpfs", 0, "")); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(top, at)
	}
	stay := []string{mount("data2"), mount("data")}
	slices.Reverse(stay)
	if err := os.Symlink("data", "link"); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{top + "/data", top + "/data/", top + "/link", "link"} {
		mount("data/a volume")
		mount("data/a volume/inner")
		err := DetachBelow(dir)
		if left, _ := Below(top); err != nil || !slices.Equal(left, stay) {
			t.Errorf("%s: left %v, %v", dir, left, err)
		}
	}
	if err := DetachBelow("missing"); err != nil {
		t.Error(err)
	}
}
