package store

import (
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"time"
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
	if err := idle(v).files.sweep(t.Context(), v.dropUnused); err != nil {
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

// Apps use a volume while the files from before its start are looked at.
func TestSweepKeepsDataUntilItsRemovalIsDurable(t *testing.T) {
	dir := t.TempDir()
	v := idle(open(t, dir, Options{}))
	ino := create(t, v, "f")
	put(t, v, ino, 0, []byte("data"))
	if err := v.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	if _, err := v.Remove(Root, "f", Origin{}); err != nil {
		t.Fatal(err)
	}
	crash(swept(t, v))
	v = open(t, dir, Options{})
	defer v.Close()
	if got := content(t, v, ino); string(got) != "data" {
		t.Errorf("the file has %q", got)
	}
}

// A crash has lost the record that created a file. Its number is used again while the sweep deletes its data.
func TestSweepLeavesANewFileAlone(t *testing.T) {
	v := idle(open(t, t.TempDir(), Options{}))
	defer v.Close()
	delegate(t, v)
	ino := v.t.nextIno
	left, err := createFile(v.files.path(ino))
	if err != nil {
		t.Fatal(err)
	}
	left.Close()
	f := v.files.acquire(ino)
	f.once.Lock() // a slow disk
	var all sync.WaitGroup
	for _, do := range []func(){func() { swept(t, v) }, func() { put(t, v, create(t, v, "f"), 0, []byte("data")) }} {
		all.Go(do)
		time.Sleep(50 * time.Millisecond)
	}
	v.files.release(f)
	f.once.Unlock()
	all.Wait()
	if got := content(t, v, ino); string(got) != "data" {
		t.Errorf("the file has %q", got)
	}
}
