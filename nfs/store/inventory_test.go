package store

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// losses are what a repair of the file system, or an incomplete restore of a directory, may take away.
var losses = map[string]func(fs *files, ino Ino) error{
	"data and checksums": func(fs *files, ino Ino) error {
		return errors.Join(os.Remove(fs.path(ino)), os.Remove(fs.sumPath(ino)))
	},
	"checksums": func(fs *files, ino Ino) error { return os.Remove(fs.sumPath(ino)) },
	"directories": func(fs *files, _ Ino) error {
		return errors.Join(os.RemoveAll(fs.dir), os.RemoveAll(fs.sumDir), os.Remove(filepath.Join(fs.dir, "..", sumsName)))
	},
}

// A volume that has lost a file with its checksums must not serve zeros, nor pass them on to other copies.
func TestLostFilesAreNoHoles(t *testing.T) {
	origins := map[string]func(t *testing.T, v *Volume, ino Ino) *Volume{
		"closed": func(t *testing.T, v *Volume, _ Ino) *Volume { v.Close(); return v },
		"killed after a write": func(t *testing.T, v *Volume, ino Ino) *Volume {
			put(t, v, ino, 1, []byte("a replay makes the data file again"))
			crash(v)
			return v
		},
		"new copy": func(t *testing.T, v *Volume, _ Ino) *Volume {
			defer v.Close()
			y := copyOf(t, v)
			crash(y)
			return y
		},
		"with a damaged inventory": func(t *testing.T, v *Volume, _ Ino) *Volume {
			v.Close()
			flip(t, v.files.inventory.path, 7)
			open(t, v.dir, Options{}).Close()
			return v
		},
	}
	for loss, lose := range losses {
		for origin, prepare := range origins {
			t.Run(loss+"/"+origin, func(t *testing.T) {
				v, ino, data := filled(t, t.TempDir())
				v = prepare(t, v, ino)
				if err := lose(v.files, ino); err != nil {
					t.Fatal(err)
				}
				way := v.files.inventory.path
				for range 2 {
					if _, err := Open(v.dir, Options{}); err == nil || !strings.Contains(err.Error(), "remove "+way) {
						t.Fatal("opened:", err)
					}
				}
				if err := os.Remove(way); err != nil {
					t.Fatal(err)
				}
				v = open(t, v.dir, Options{})
				defer v.Close()
				if got := content(t, v, ino); len(got) != len(data) {
					t.Errorf("%d bytes after the loss was accepted", len(got))
				}
			})
		}
	}
}

func TestFilesThatAreLostInUseStopTheVolume(t *testing.T) {
	uses := map[string]func(v *Volume, ino Ino) error{
		"read":   func(v *Volume, ino Ino) error { return readBlock(v, ino, 0) },
		"write":  func(v *Volume, ino Ino) error { _, err := v.Write(ino, 1, []byte("x"), true, Origin{}); return err },
		"scrub":  func(v *Volume, _ Ino) error { return v.Scrub(t.Context(), 0) },
		"backup": func(v *Volume, _ Ino) error { return v.Backup(Receiver{}, discardPart) },
	}
	for loss, lose := range losses {
		for name, use := range uses {
			v, ino, _ := filled(t, t.TempDir())
			v.files.forget(ino) // closes it
			if err := lose(v.files, ino); err != nil {
				t.Fatal(err)
			}
			if err := use(v, ino); !errors.Is(err, ErrFailed) || v.Err() == nil {
				t.Errorf("%s without %s: %v", name, loss, err)
			}
			v.Close()
		}
	}
}

// A volume of an older release has none, and may never be written again.
func TestUnusedVolumeGetsAnInventory(t *testing.T) {
	v, _, _ := filled(t, t.TempDir())
	if err := errors.Join(v.Close(), os.Remove(v.files.inventory.path)); err != nil {
		t.Fatal(err)
	}
	v = open(t, v.dir, Options{})
	defer v.Close()
	for _, want := range []bool{true, false} {
		if due := v.checkpointDue(2 * checkpointEvery); due != want {
			t.Fatal("a checkpoint is due:", due)
		}
		if err := v.Checkpoint(); err != nil || len(v.files.inventory.load()) != 1 {
			t.Fatal(v.files.inventory.load(), err)
		}
	}
}

// tar --sparse does not read a file without blocks.
func TestLostFileHasABlock(t *testing.T) {
	for loss, lose := range losses {
		v, ino, _ := filled(t, t.TempDir())
		resize(t, v, ino, MinSparse)
		a, err := v.Attr(ino)
		if err := errors.Join(err, lose(v.files, ino)); err != nil || v.Used(a) == 0 {
			t.Errorf("without %s: %d bytes, %v", loss, v.Used(a), err)
		}
		v.Close()
	}
}

func TestRemovedAndSparseFilesAreNotLost(t *testing.T) {
	v, removed, _ := filled(t, t.TempDir())
	sparse := create(t, v, "sparse")
	resize(t, v, sparse, 3*sumBlock)
	if err := v.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	put(t, v, removed, 1, []byte("the log has this"))
	if _, err := v.Remove(Root, "f", Origin{}); err != nil {
		t.Fatal(err)
	}
	v.emptyTrash(t.Context())
	crash(v)
	v = open(t, v.dir, Options{})
	defer v.Close()
	if got := content(t, v, sparse); !bytes.Equal(got, make([]byte, 3*sumBlock)) {
		t.Error("the hole has data")
	}
}

// The advice for damage that cannot be repaired must not look like a loss.
func TestDamageCanBeAccepted(t *testing.T) {
	v, ino, _ := filled(t, t.TempDir())
	v.Close()
	flip(t, v.files.path(ino), 1)
	if fix := v.files.damage(ino, 0).Fix; !strings.HasSuffix(fix, "truncate -s 0 "+v.files.sumPath(ino)) {
		t.Fatal(fix)
	}
	if err := os.Truncate(v.files.sumPath(ino), 0); err != nil {
		t.Fatal(err)
	}
	v = open(t, v.dir, Options{})
	defer v.Close()
	if err := readBlock(v, ino, 0); err != nil {
		t.Error(err)
	}
}

func discardPart(_ string, _ int64, r io.Reader) error {
	_, err := io.Copy(io.Discard, r)
	return err
}
