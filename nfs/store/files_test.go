package store

import (
	"fmt"
	"path/filepath"
	"testing"
)

// Whenever and however the files of an inode came to be, they end with it.
func TestFreedInodesLeaveNoFiles(t *testing.T) {
	written := func(t *testing.T, v *Volume, ino Ino) { put(t, v, ino, 0, []byte("data")) }
	summed := func(t *testing.T, v *Volume, ino Ino) {
		written(t, v, ino)
		if err := v.Checkpoint(); err != nil {
			t.Fatal(err)
		}
	}
	empty := func(*testing.T, *Volume, Ino) {}
	for name, fill := range map[string]func(*testing.T, *Volume, Ino){"written": written, "summed": summed, "empty": empty} {
		for _, when := range []string{"at once", "after a restart", "after a restart without a sweep"} {
			t.Run(name+", removed "+when, func(t *testing.T) {
				dir := t.TempDir()
				v := swept(t, open(t, dir, Options{}))
				for i := range 2 {
					fill(t, v, create(t, v, fmt.Sprint(i)))
				}
				if when != "at once" {
					crash(v)
					v = idle(open(t, dir, Options{}))
				}
				if when == "after a restart" {
					swept(t, v)
				}
				defer v.Close()
				unlink(t, v, "1")
				unlink(t, v, "0")
				v.emptyTrash(t.Context())
				if left, _ := filepath.Glob(dir + "/*/*/*"); len(left) > 0 {
					t.Errorf("%q are left", left)
				}
			})
		}
	}
}

// swept makes a volume idle after a complete sweep.
func swept(t *testing.T, v *Volume) *Volume {
	t.Helper()
	if err := idle(v).files.sweep(t.Context(), v.has); err != nil {
		t.Fatal(err)
	}
	return v
}

// A copy may free an inode after its checkpoint has decided to store the checksums.
func TestCheckpointCreatesNoFileForAFreedInode(t *testing.T) {
	dir := t.TempDir()
	v := swept(t, open(t, dir, Options{}))
	defer v.Close()
	ino := create(t, v, "f")
	put(t, v, ino, 0, []byte("data"))
	f := v.files.acquire(ino)
	defer v.files.release(f)
	unlink(t, v, "f")
	v.emptyTrash(t.Context())
	_, release, err := v.files.tempSums(ino, f, true)
	release()
	if left, _ := filepath.Glob(dir + "/*/*/*"); len(left) > 0 || err != nil {
		t.Errorf("%q are left: %v", left, err)
	}
}
