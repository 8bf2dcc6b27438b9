package restic

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/backup/restic/restictest"
	"appliance/raft/needs"
)

func TestMain(m *testing.M) {
	KeyCost = 64 // the tests open hundreds of repositories
	m.Run()
}

const password = "correct horse"

// random returns n bytes that cannot be compressed, always the same for a seed.
func random(seed uint64, n int) []byte {
	out := make([]byte, n)
	src := rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)})
	_, _ = src.Read(out)
	return out
}

func create(t testing.TB, s Storage) *Repository {
	t.Helper()
	r, err := Create(t.Context(), s, password)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func reopen(t testing.TB, s Storage) *Repository {
	t.Helper()
	r, err := Open(t.Context(), s, password)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// backup stores files as a snapshot.
func backup(r *Repository, files map[string][]byte) (Snapshot, error) {
	stored := map[string]File{}
	for path, content := range files {
		f, err := r.Write(context.Background(), bytes.NewReader(content))
		if err != nil {
			return Snapshot{}, err
		}
		stored[path] = f
	}
	s, err := r.Prepare(context.Background(), Snapshot{Time: time.Now(), Paths: []string{"/x"}}, stored)
	if err != nil {
		return s, err
	}
	return r.Commit(context.Background(), s)
}

func mustBackup(t testing.TB, r *Repository, files map[string][]byte) Snapshot {
	t.Helper()
	s, err := backup(r, files)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// restore reads a snapshot.
func restore(r *Repository, s Snapshot) (map[string][]byte, error) {
	files, err := r.Files(context.Background(), s)
	out := map[string][]byte{}
	for path, f := range files {
		content, readErr := io.ReadAll(r.Read(context.Background(), f))
		if out[path] = content; readErr != nil {
			err = errors.Join(err, readErr)
		}
	}
	return out, err
}

func check(t testing.TB, r *Repository, s Snapshot, want map[string][]byte) {
	t.Helper()
	got, err := restore(r, s)
	if err != nil {
		t.Fatal(err)
	}
	if !maps.EqualFunc(got, want, bytes.Equal) {
		t.Errorf("%d files differ from the %d of the backup", len(got), len(want))
	}
	if _, err := r.Check(t.Context(), s, 1<<40); err != nil {
		t.Error(err)
	}
}

func size(t testing.TB, s Storage) (sum int64) {
	t.Helper()
	list, err := s.List(t.Context(), dataDir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range list {
		sum += f.Size
	}
	return sum
}

// The second backup stores only what has changed, although the change has moved the rest.
func TestBackupAndRestore(t *testing.T) {
	d := Dir(t.TempDir())
	big := random(1, 40<<20)
	files := map[string][]byte{"state": []byte("hello"), "empty": {}, "volumes/shop/db": big, "volumes/text": bytes.Repeat([]byte("again "), 1<<20)}
	first := mustBackup(t, create(t, d), files)
	before := size(t, d)
	if before < 40<<20 || before > 41<<20 {
		t.Errorf("%d MiB are stored", before>>20)
	}
	changed := maps.Clone(files)
	changed["volumes/shop/db"] = append([]byte("new"), big...)
	second := mustBackup(t, reopen(t, d), changed)
	if more := size(t, d) - before; more > 9<<20 {
		t.Errorf("a small change takes %d KiB", more>>10)
	}
	r := reopen(t, d)
	check(t, r, first, files)
	check(t, r, second, changed)
	list, err := r.Snapshots(t.Context())
	if err != nil || len(list) != 2 || list[0].ID != first.ID || list[1].Tree != second.Tree {
		t.Errorf("%+v %v", list, err)
	}
}

func TestOpenRefuses(t *testing.T) {
	d := Dir(t.TempDir())
	if _, err := Open(t.Context(), d, password); !errors.Is(err, ErrMissing) {
		t.Errorf("an empty directory: %v", err)
	}
	if _, err := Open(t.Context(), Dir("/does/not/exist"), password); err == nil {
		t.Error("a missing directory was opened")
	}
	create(t, d)
	if _, err := Open(t.Context(), d, "other"); !errors.Is(err, ErrPassword) {
		t.Errorf("a wrong password: %v", err)
	}
	if _, err := Create(t.Context(), d, password); !errors.Is(err, ErrExists) {
		t.Errorf("again: %v", err)
	}
}

// One attempt pauses before it stores a file, while another makes the repository and a backup.
func TestTwoCreators(t *testing.T) {
	for _, before := range []string{keyDir, configFile} {
		d, content := Dir(t.TempDir()), map[string][]byte{"a": []byte("text")}
		var made Snapshot
		_, err := Create(t.Context(), &calls{load: d.Load, list: d.List, remove: d.Remove, save: func(ctx context.Context, name string, data []byte) error {
			if strings.HasPrefix(name, before) {
				made = mustBackup(t, create(t, d), content)
			}
			return d.Save(ctx, name, data)
		}}, password)
		if (err == nil) != (before == configFile) {
			t.Errorf("before %s: %v", before, err)
		}
		check(t, reopen(t, d), made, content)
	}
}

// The attempt that has lost may end before it removes its key.
func TestKeyOfAnotherAttemptIsSkipped(t *testing.T) {
	d := Dir(t.TempDir())
	create(t, d)
	other, err := newKey().save(t.Context(), d, password)
	if err == nil {
		_, err = Open(t.Context(), &calls{load: d.Load, list: func(ctx context.Context, dir string) ([]Entry, error) {
			all, err := d.List(ctx, dir)
			return append([]Entry{{Name: other}}, all...), err
		}}, password)
	}
	if err != nil {
		t.Error(err)
	}
}

// files lists the files of a repository.
func files(t testing.TB, d Dir) (out []string) {
	t.Helper()
	list, err := d.List(t.Context(), ".")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range list {
		out = append(out, f.Name)
	}
	return out
}

// Damage to any file, at any place, is an error and never other content.
func TestDamageIsFound(t *testing.T) {
	d := Dir(t.TempDir())
	content := map[string][]byte{"a": random(2, 3<<20), "b/c": []byte("text")}
	s := mustBackup(t, create(t, d), content)
	use := func() error {
		r, err := Open(t.Context(), d, password)
		if err != nil {
			return err
		}
		if _, err := r.Snapshots(t.Context()); err != nil {
			return err
		}
		got, err := restore(r, s)
		if err == nil && !maps.EqualFunc(got, content, bytes.Equal) {
			t.Error("other content was read")
		}
		_, checkErr := r.Check(t.Context(), s, 1<<40)
		return errors.Join(err, checkErr)
	}
	damages := map[string]func([]byte) []byte{
		"flipped": func(b []byte) []byte { b[len(b)/3] ^= 4; return b },
		"cut":     func(b []byte) []byte { return b[:len(b)/2] },
		"empty":   func([]byte) []byte { return nil },
	}
	for _, name := range files(t, d) {
		good, err := os.ReadFile(d.path(name))
		if err != nil {
			t.Fatal(err)
		}
		for how, damage := range damages {
			if err := os.WriteFile(d.path(name), damage(bytes.Clone(good)), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := use(); err == nil || errors.Is(err, ErrPassword) || errors.Is(err, ErrMissing) {
				t.Errorf("%s, %s: %v", name, how, err)
			}
		}
		if err := os.Remove(d.path(name)); err != nil {
			t.Fatal(err)
		}
		if err := use(); err == nil && !strings.HasPrefix(name, snapshotDir) {
			t.Errorf("%s is missing, and nobody notices", name)
		}
		if err := os.WriteFile(d.path(name), good, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := use(); err != nil {
		t.Error(err)
	}
}

// full is a Storage that fails after some files, as a full disk or a lost connection does.
type full struct {
	Storage
	left int
}

func (f *full) Save(ctx context.Context, name string, data []byte) error {
	if f.left--; f.left < 0 {
		return syscall.ENOSPC
	}
	return f.Storage.Save(ctx, name, data)
}

func (f *full) Remove(ctx context.Context, name string) error {
	if f.left--; f.left < 0 {
		return syscall.EIO
	}
	return f.Storage.Remove(ctx, name)
}

// A backup and a prune that end anywhere leave all earlier snapshots, and the next ones succeed.
func TestInterruptions(t *testing.T) {
	d := Dir(t.TempDir())
	old := map[string][]byte{"a": random(3, 1<<20), "b": []byte("old")}
	first := mustBackup(t, create(t, d), old)
	next := map[string][]byte{"a": random(4, 20<<20), "b": []byte("new")}
	for left := 0; ; left++ {
		f := &full{Storage: d, left: left}
		r, err := Open(t.Context(), f, password)
		if err != nil {
			t.Fatal(err)
		}
		second, err := backup(r, next)
		check(t, reopen(t, d), first, old)
		if err == nil {
			check(t, reopen(t, d), second, next)
			break
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
	}
	for left := 0; ; left++ {
		r, err := Open(t.Context(), &full{Storage: d, left: left}, password)
		if err != nil {
			t.Fatal(err)
		}
		err = r.Prune(t.Context(), []Snapshot{first})
		r = reopen(t, d)
		list, listErr := r.Snapshots(t.Context())
		if listErr != nil {
			t.Fatal(listErr)
		}
		check(t, r, list[len(list)-1], next)
		if err == nil {
			break
		}
	}
	if got := size(t, d); got > 41<<20 {
		t.Errorf("%d MiB are left of 40", got>>20)
	}
}

// An interrupted prune leaves packs that several index files have. The next one keeps them.
func TestPruneKeepsPacksOfTwoIndexes(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	content := map[string][]byte{"a": random(7, 1<<20)}
	s := mustBackup(t, r, content)
	for range 3 {
		if err := r.writeIndex(t.Context(), r.index.byPack()); err != nil {
			t.Fatal(err)
		}
	}
	if err := r.Prune(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	check(t, reopen(t, d), s, content)
}

// Of a pack that has little left, the rest moves.
func TestPruneRepacks(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	small := map[string][]byte{"small": random(5, 1<<20)}
	both := mustBackup(t, r, map[string][]byte{"small": small["small"], "large": random(6, 12<<20)})
	rest := mustBackup(t, r, small)
	if err := r.Prune(t.Context(), []Snapshot{both}); err != nil {
		t.Fatal(err)
	}
	if got := size(t, d); got > 2<<20 {
		t.Errorf("%d MiB are left of 1", got>>20)
	}
	check(t, r, rest, small)
	check(t, reopen(t, d), rest, small)
	again := mustBackup(t, r, small)
	check(t, reopen(t, d), again, small)
}

// Packs that a lost index file described can be found again, as long as they are there.
func TestPruneRefusesWithoutAPartOfTheIndex(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	mustBackup(t, r, map[string][]byte{"a": []byte("text")})
	old, err := d.List(t.Context(), indexDir)
	if err != nil {
		t.Fatal(err)
	}
	trees := slices.DeleteFunc(r.index.byPack(), func(p packIndex) bool { return p.Pieces[0].Kind == data })
	if err := errors.Join(r.writeIndex(t.Context(), trees), d.Remove(t.Context(), old[0].Name)); err != nil {
		t.Fatal(err)
	}
	before := files(t, d)
	if err := r.Prune(t.Context(), nil); !errors.Is(err, ErrDamaged) || !slices.Equal(files(t, d), before) {
		t.Errorf("%v are left of %v: %v", files(t, d), before, err)
	}
}

// hiding denies that it has a file, as a server or a cache may.
type hiding struct {
	Storage
	name string
}

func (h hiding) Load(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	if name == h.name {
		return nil, fs.ErrNotExist
	}
	return h.Storage.Load(ctx, name, offset, length)
}

func TestPruneRefusesWithoutASnapshotThatIsListed(t *testing.T) {
	d, want := Dir(t.TempDir()), map[string][]byte{"new": []byte("data")}
	r := create(t, d)
	old, last := mustBackup(t, r, map[string][]byte{"old": nil}), mustBackup(t, r, want)
	if err := reopen(t, hiding{d, snapshotDir + "/" + last.ID.String()}).Prune(t.Context(), []Snapshot{old}); err == nil {
		t.Error("no error")
	}
	check(t, reopen(t, d), last, want)
}

// noPacks is a Storage that has room for an index at most.
type noPacks struct{ Storage }

func (n noPacks) Save(ctx context.Context, name string, data []byte) error {
	if strings.HasPrefix(name, dataDir) {
		return syscall.ENOSPC
	}
	return n.Storage.Save(ctx, name, data)
}

// Packs that nothing needs go, also if the rest of others cannot be moved.
func TestFreeWithoutRoom(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	small := map[string][]byte{"small": random(5, 1<<20)}
	old := []Snapshot{mustBackup(t, r, map[string][]byte{"small": small["small"], "large": random(6, 3<<20)}), mustBackup(t, r, map[string][]byte{"a": random(7, 4<<20)})}
	rest := mustBackup(t, r, small)
	if err := reopen(t, noPacks{d}).Free(t.Context(), old); err != nil {
		t.Fatal(err)
	}
	if got := size(t, d); got > 5<<20 {
		t.Errorf("%d MiB are left of 8", got>>20)
	}
	check(t, reopen(t, d), rest, small)
}

func TestLockOfAnEarlierProcess(t *testing.T) {
	r := create(t, Dir(t.TempDir()))
	for _, c := range []struct {
		owner string
		left  lock
		want  error
	}{
		{"mm1", lock{Owner: "mm1", Process: "killed"}, nil},
		{"mm1", lock{Owner: "mm1", Process: process}, ErrLocked},
		{"mm1", lock{Owner: "mm2", Process: "other"}, ErrLocked},
		{"", lock{}, ErrLocked}, // of restic
	} {
		r.Owner, c.left.Time, c.left.Exclusive = c.owner, time.Now(), true
		id, err := r.saveDocument(t.Context(), lockDir, c.left)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.free(t.Context(), false, ID{}); !errors.Is(err, c.want) {
			t.Errorf("%+v: %v", c, err)
		}
		r.removeLock(t.Context(), id, time.Minute)
	}
}

func TestLocks(t *testing.T) {
	d := Dir(t.TempDir())
	a, b := create(t, d), reopen(t, d)
	nothing := func(context.Context) error { return nil }
	try := func(first, second bool) error {
		var inner error
		if err := a.Locked(t.Context(), first, func(ctx context.Context) error {
			inner = b.Locked(ctx, second, nothing)
			return nil
		}); err != nil {
			t.Error(err)
		}
		return inner
	}
	for _, c := range []struct{ first, second, excluded bool }{{}, {true, false, true}, {false, true, true}, {true, true, true}} {
		if err := try(c.first, c.second); errors.Is(err, ErrLocked) != c.excluded {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if list, err := d.List(t.Context(), lockDir); err != nil || len(list) > 0 {
		t.Errorf("locks are left: %v %v", list, err)
	}
	if _, err := a.saveDocument(t.Context(), lockDir, lock{Time: time.Now().Add(-lockStale - time.Minute), Exclusive: true}); err != nil {
		t.Fatal(err)
	}
	if err := b.Locked(t.Context(), true, nothing); err != nil {
		t.Errorf("the lock of a program that has crashed: %v", err)
	}
}

// hanging is a Storage whose Save waits, as on a mount whose server is away.
type hanging struct {
	Storage
	until atomic.Int64 // Unix time
}

func (h *hanging) Save(ctx context.Context, name string, data []byte) error {
	time.Sleep(time.Until(time.Unix(h.until.Load(), 0)))
	return h.Storage.Save(context.WithoutCancel(ctx), name, data)
}

// Work lasts for any time while its lock is renewed. When others may have taken that for stale, nothing is deleted any more.
func TestLostLockEndsTheWork(t *testing.T) {
	h := &hanging{Storage: Dir(t.TempDir())}
	r := create(t, h)
	synctest.Test(t, func(t *testing.T) {
		_ = r.Locked(t.Context(), true, func(ctx context.Context) error {
			if time.Sleep(2 * lockStale); ctx.Err() != nil {
				t.Error(context.Cause(ctx))
			}
			h.until.Store(time.Now().Add(2 * lockStale).Unix())
			if time.Sleep(lockStale); h.Remove(ctx, configFile) == nil {
				t.Error("a file was deleted without a lock")
			}
			return nil
		})
	})
}

// unlock removes all locks, as a program does that finds them stale.
func unlock(t *testing.T, d Dir) {
	if err := os.RemoveAll(d.path(lockDir)); err != nil {
		t.Fatal(err)
	}
}

// A machine is suspended, with its clocks, for so long that another one removes its lock and makes a backup.
func TestSuspendedPruneSparesLaterBackups(t *testing.T) {
	for _, before := range []string{indexDir, dataDir} {
		d, content := Dir(t.TempDir()), map[string][]byte{"a": []byte("later")}
		r, other := create(t, d), reopen(t, d)
		old := mustBackup(t, r, map[string][]byte{"a": []byte("old")})
		var later Snapshot
		r.storage = &calls{save: d.Save, load: d.Load, remove: d.Remove, list: func(ctx context.Context, dir string) ([]Entry, error) {
			if left, _ := d.List(ctx, snapshotDir); dir == before && len(left) == 0 {
				unlock(t, d)
				later = mustBackup(t, other, content)
			}
			return d.List(ctx, dir)
		}}
		if r.Locked(t.Context(), true, func(ctx context.Context) error { return r.Prune(ctx, []Snapshot{old}) }) == nil {
			t.Errorf("it goes on with %s", before)
		}
		check(t, other, later, content)
	}
}

// What a backup has checked may be gone once its lock is. A renewal does not hide that.
func TestNoSnapshotAfterTheLockWasRemoved(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	synctest.Test(t, func(t *testing.T) {
		err := r.Locked(t.Context(), false, func(ctx context.Context) error {
			unlock(t, d)
			time.Sleep(lockRefresh + time.Minute)
			_, err := r.Commit(ctx, Snapshot{})
			return err
		})
		if left := files(t, d); err == nil || len(left) != 2 { // key and config
			t.Error(left, err)
		}
	})
}

// Nobody can tell whether the machine that deletes backups has burnt down, or goes on.
func TestReadingDuringAPrune(t *testing.T) {
	d, content := Dir(t.TempDir()), map[string][]byte{"a": []byte("data")}
	pruner, r := create(t, d), reopen(t, d)
	s := mustBackup(t, pruner, content)
	err := pruner.Locked(t.Context(), true, func(ctx context.Context) error {
		if err := r.Reading(ctx, func(context.Context) error { check(t, r, s, content); return nil }); err != nil {
			t.Error(err)
		}
		return r.Reading(ctx, func(ctx context.Context) error {
			if err := pruner.Prune(ctx, []Snapshot{s}); err != nil {
				t.Error(err)
			}
			_, err := r.Files(ctx, s)
			return err
		})
	})
	if !errors.Is(err, ErrLocked) {
		t.Errorf("what was deleted meanwhile: %v", err)
	}
}

func TestReaderOutlivesItsLock(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	synctest.Test(t, func(t *testing.T) {
		if err := r.Reading(t.Context(), func(ctx context.Context) error {
			unlock(t, d)
			time.Sleep(lockStale)
			return ctx.Err()
		}); err != nil {
			t.Error(err)
		}
	})
}

// For restic a piece is another one in a file than as a directory. An index that has one of them must not replace its own.
func TestPruneRefusesPiecesOfBothKinds(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	s := mustBackup(t, r, map[string][]byte{"a": []byte("text")})
	if err := r.writeIndex(t.Context(), []packIndex{{ID: ID{1}, Pieces: []piece{{ID: idOf([]byte("text")), Kind: tree, Length: 1}}}}); err != nil {
		t.Fatal(err)
	}
	if err := r.Prune(t.Context(), []Snapshot{s}); err == nil || !strings.Contains(err.Error(), "restic forget") {
		t.Error(err)
	}
	if left, err := r.Snapshots(t.Context()); err != nil || len(left) != 1 {
		t.Errorf("%v are left: %v", left, err)
	}
}

// The original program accepts our repository, also after a prune, and reads the same content; and
// we read what it has written.
func TestOriginalProgram(t *testing.T) {
	program := needs.Tool(t, "restic", "restic")
	inEach(t, func(t *testing.T, s Storage, address string) { testOriginalProgram(t, program, s, address) })
}

func testOriginalProgram(t *testing.T, program string, d Storage, address string) {
	run := func(args ...string) string {
		t.Helper()
		cmd := exec.Command(program, append([]string{"--no-cache", "-q", "-r", address}, args...)...)
		cmd.Env = append(os.Environ(), "RESTIC_PASSWORD="+password, "AWS_ACCESS_KEY_ID="+restictest.S3ID, "AWS_SECRET_ACCESS_KEY="+restictest.S3Secret)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("restic %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	r := create(t, d)
	packs := 17 << 20 // more than one
	if _, local := d.(Dir); !local {
		packs = 1 << 20
	}
	large, text := random(7, packs), bytes.Repeat([]byte("text "), 1000)
	beside := reopen(t, d) // writes at the same time, so that two packs have the text
	if err := beside.readIndex(t.Context()); err != nil {
		t.Fatal(err)
	}
	first := mustBackup(t, r, map[string][]byte{"large": random(8, packs+1<<20)})
	mustBackup(t, r, map[string][]byte{"large": large, "b/text": text, "b/empty": {}})
	mustBackup(t, beside, map[string][]byte{"large": large, "b/text": text, "own": random(9, packs+2<<20)})
	run("check", "--read-data")
	if err := r.Prune(t.Context(), []Snapshot{first}); err != nil {
		t.Fatal(err)
	}
	run("check", "--read-data")
	to := t.TempDir()
	run("restore", "latest", "--target", to)
	if got, err := os.ReadFile(filepath.Join(to, "large")); err != nil || !bytes.Equal(got, large) {
		t.Errorf("%d bytes were restored, %v", len(got), err)
	}
	run("backup", filepath.Join(to, "b"))
	run("forget", "--keep-last", "1", "--group-by", "", "--prune")
	theirs := reopen(t, d)
	list, err := theirs.Snapshots(t.Context())
	if err != nil || len(list) != 1 {
		t.Fatal(list, err)
	}
	got, err := restore(theirs, list[0])
	if text := got[strings.TrimPrefix(filepath.Join(to, "b/text"), "/")]; err != nil || len(text) != 5000 {
		t.Errorf("%d bytes, %v", len(text), err)
	}
}

// unmounting is a Storage that becomes another one after some files.
type unmounting struct {
	Storage
	below Dir
	left  int
}

func (u *unmounting) Save(ctx context.Context, name string, data []byte) error {
	err := u.Storage.Save(ctx, name, data)
	if u.left--; u.left == 0 {
		u.Storage = u.below
	}
	return err
}

func TestDiskThatIsUnmountedMeanwhile(t *testing.T) {
	for left := 2; left <= 5; left++ { // key and config, two packs, the index
		u := &unmounting{Dir(t.TempDir()), Dir(t.TempDir()), left}
		_, err := backup(create(t, u), map[string][]byte{"a": []byte("text")})
		if !errors.Is(err, os.ErrNotExist) || size(t, u.below) > 0 {
			t.Errorf("after %d files: %v; below the mount are %v", left, err, files(t, u.below))
		}
	}
}

// The user must not hear that there are no backups, and a reader not that its file has ended.
func TestLostFilesAreDamage(t *testing.T) {
	inEach(t, func(t *testing.T, d Storage, _ string) {
		ctx, r := t.Context(), create(t, d)
		s := mustBackup(t, r, map[string][]byte{"a": []byte("one"), "b/c": []byte("two")})
		for _, pack := range r.index.packs { // of files, then of directories
			for _, lose := range []func() error{
				func() error { return d.Save(ctx, packName(pack), []byte("x")) },
				func() error { return d.Remove(ctx, packName(pack)) },
			} {
				if err := lose(); err != nil {
					t.Fatal(err)
				}
				if _, err := restore(r, s); !errors.Is(err, ErrDamaged) || errors.Is(err, io.EOF) {
					t.Error(err)
				}
			}
		}
		if err := d.Remove(ctx, configFile); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(ctx, d, password); !errors.Is(err, ErrDamaged) {
			t.Error("without config:", err)
		}
	})
}

// A lock that cannot be read never becomes stale.
func TestDamagedLocks(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	beside := func(content string) error {
		return errors.Join(d.Save(t.Context(), lockDir+"/"+ID{1}.String(), []byte(content)),
			r.Locked(t.Context(), true, func(context.Context) error { return nil }))
	}
	if err := beside(""); err != nil {
		t.Error("an empty one:", err)
	}
	if err := beside("noise"); err == nil || !strings.Contains(err.Error(), "delete that file") {
		t.Error("a changed one:", err)
	}
}

// outage is a Storage whose server removes nothing while it is down, and stores without an answer.
type outage struct {
	Storage
	down atomic.Bool
}

func (o *outage) Save(ctx context.Context, name string, data []byte) error {
	if err := o.Storage.Save(ctx, name, data); err != nil || !o.down.Load() {
		return err
	}
	return temporary{syscall.ECONNRESET}
}

func (o *outage) Remove(ctx context.Context, name string) error {
	if o.down.Load() {
		return temporary{syscall.ECONNREFUSED}
	}
	return o.Storage.Remove(ctx, name)
}

func TestOwnLocksDoNotOutlastAnOutage(t *testing.T) {
	o := &outage{Storage: Dir(t.TempDir())}
	r, next := create(t, &remote{Storage: o}), reopen(t, o)
	synctest.Test(t, func(t *testing.T) {
		for _, when := range []string{"locking", "renewing", "unlocking"} {
			o.down.Store(when == "locking")
			var failed time.Time
			_ = r.Locked(t.Context(), true, func(context.Context) error {
				if o.down.Store(true); when == "renewing" {
					time.Sleep(3 * lockRefresh / 2)
				}
				failed = time.Now()
				return syscall.ECONNREFUSED
			})
			if took := time.Since(failed); !failed.IsZero() && took > 15*time.Second {
				t.Errorf("%s: the error is %s late", when, took)
			}
			o.down.Store(false)
			if err := next.Locked(t.Context(), true, func(context.Context) error { return nil }); err != nil {
				t.Errorf("%s: %v", when, err)
			}
		}
	})
}
