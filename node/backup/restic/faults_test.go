package restic

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"appliance/raft/needs"
)

// packOf returns the file from which a piece is read.
func packOf(t *testing.T, s Storage, content []byte) (name string, offset uint32) {
	r := reopen(t, s)
	if err := r.readIndex(t.Context()); err != nil {
		t.Fatal(err)
	}
	at := r.index.pieces[idOf(content)]
	return packName(r.index.packs[at.pack]), at.offset
}

// forgetful leaves a file out of one list of its directory, as OpenSSH does after an error of lstat(2).
type forgetful struct {
	Storage
	name  string
	after int // lists that have it
}

func (f *forgetful) List(ctx context.Context, dir string) ([]Entry, error) {
	all, err := f.Storage.List(ctx, dir)
	if i := slices.IndexFunc(all, func(e Entry) bool { return e.Name == f.name }); i >= 0 {
		if f.after--; f.after == -1 {
			all = slices.Delete(all, i, i+1)
		}
	}
	return all, err
}

// Whichever file is missing from whichever list, Prune keeps what the other backup needs, and leaves no index of deleted packs.
func TestPruneAfterAnIncompleteList(t *testing.T) {
	origin, want := Dir(t.TempDir()), map[string][]byte{"a": random(1, 1<<10)}
	r := create(t, origin)
	old := mustBackup(t, r, map[string][]byte{"a": want["a"], "b": random(2, 1<<16)})
	last := mustBackup(t, r, want)
	all, err := origin.List(t.Context(), ".")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range all {
		for after := 0; after < 2 && (strings.HasPrefix(f.Name, indexDir) || strings.HasPrefix(f.Name, snapshotDir)); after++ {
			d := Dir(t.TempDir())
			if err := os.CopyFS(string(d), os.DirFS(string(origin))); err != nil {
				t.Fatal(err)
			}
			r := reopen(t, &forgetful{d, f.Name, after})
			if _, err := r.Snapshots(t.Context()); err != nil { // to choose those that go
				t.Fatal(err)
			}
			t.Log(f.Name, after, r.Prune(t.Context(), []Snapshot{old}))
			r = reopen(t, d)
			check(t, r, last, want)
			for _, pack := range r.index.packs {
				if _, err := os.Stat(d.path(packName(pack))); err != nil {
					t.Errorf("the index has a pack that is gone: %v", err)
				}
			}
		}
	}
}

// Otherwise the check would not mark it, and later backups would rely on it.
func TestPackThatCannotBeReadIsDamaged(t *testing.T) {
	needs.Root(t) // or sftp-server may not open that file
	test := func(t *testing.T, s Storage, dir string) {
		content := random(1, 1<<10)
		made := mustBackup(t, create(t, s), map[string][]byte{"a": content})
		name, _ := packOf(t, s, content)
		if err := errors.Join(os.Remove(Dir(dir).path(name)), os.Symlink("/proc/self/mem", Dir(dir).path(name))); err != nil { // it gives EIO
			t.Fatal(err)
		}
		if _, err := restore(reopen(t, s), made); !errors.Is(err, ErrDamaged) {
			t.Error(err)
		}
	}
	t.Run("directory", func(t *testing.T) { dir := t.TempDir(); test(t, Dir(dir), dir) })
	t.Run("SSH", func(t *testing.T) {
		overSSH(t, func(t *testing.T, s Storage, address string) { test(t, s, address[strings.LastIndex(address, ":")+1:]) })
	})
}

func TestDamageThatARestoreFindsIsStoredAgain(t *testing.T) {
	d, want := Dir(t.TempDir()), map[string][]byte{"a": random(1, 1<<10)}
	made := mustBackup(t, create(t, d), want)
	flipIn(t, d, want["a"])
	if _, err := restore(reopen(t, d), made); !errors.Is(err, ErrDamaged) {
		t.Error(err)
	}
	next := mustBackup(t, reopen(t, d), want)
	check(t, reopen(t, d), next, want)
}

// flipIn damages the piece with a content.
func flipIn(t *testing.T, d Dir, content []byte) {
	t.Helper()
	name, offset := packOf(t, d, content)
	raw, err := os.ReadFile(d.path(name))
	if err != nil {
		t.Fatal(err)
	}
	raw[offset+20] ^= 1
	if err := os.WriteFile(d.path(name), raw, 0o600); err != nil {
		t.Fatal(err)
	}
}

// The check of the next backup may read other packs.
func TestDamageThatPruneFindsIsStoredAgain(t *testing.T) {
	d, want := Dir(t.TempDir()), map[string][]byte{"a": random(1, 1<<10)}
	r := create(t, d)
	old := mustBackup(t, r, map[string][]byte{"a": want["a"], "b": random(2, 1<<16)})
	mustBackup(t, r, want)
	flipIn(t, d, want["a"])
	if err := reopen(t, d).Prune(t.Context(), []Snapshot{old}); !errors.Is(err, ErrDamaged) {
		t.Error(err)
	}
	next := mustBackup(t, reopen(t, d), want)
	check(t, reopen(t, d), next, want)
}

// Two backups at once have stored a piece twice, and the one that is read is lost.
func TestPruneKeepsTheIntactOfTwoPieces(t *testing.T) {
	d, want := Dir(t.TempDir()), map[string][]byte{"a": random(1, 1<<16)}
	a, b := create(t, d), reopen(t, d)
	if err := b.readIndex(t.Context()); err != nil {
		t.Fatal(err)
	}
	mustBackup(t, a, want)
	last := mustBackup(t, b, want)
	name, _ := packOf(t, d, want["a"])
	if err := os.Remove(d.path(name)); err != nil {
		t.Fatal(err)
	}
	if err := reopen(t, d).Prune(t.Context(), nil); !errors.Is(err, ErrDamaged) {
		t.Error("the first one:", err)
	}
	if err := reopen(t, d).Prune(t.Context(), nil); err != nil {
		t.Error("the second one:", err)
	}
	check(t, reopen(t, d), last, want)
}
