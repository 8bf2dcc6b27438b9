package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"

	"appliance/nfs/proto"
	"appliance/nfs/store"
	"appliance/node/backup/restic"
	"appliance/node/volumes"
	"appliance/raft/state"
)

const block = 4 << 10

// sample is a volume with all that may mislead a salvage, and its archive.
type sample struct {
	archive []byte
	content map[store.Ino][]byte
	paths   map[store.Ino][]string
	parts   []samplePart
}

type samplePart struct {
	name           string
	head, from, to int64 // offsets of its header and its content
}

func noise(n int) []byte {
	out := make([]byte, n)
	rand.Read(out)
	return out
}

func newSample(t *testing.T) *sample {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	v, err := store.Open(t.TempDir(), store.Options{})
	check(err)
	defer v.Close()
	dir, _, err := v.Create(store.Root, "dir", store.Record{Kind: proto.Dir})
	check(err)
	s := &sample{content: map[store.Ino][]byte{}, paths: map[store.Ino][]string{}}
	write := func(ino store.Ino, off int, data []byte) {
		_, err := v.Write(ino, uint64(off), data, true, store.Origin{})
		check(err)
		s.content[ino] = append(s.content[ino], make([]byte, max(0, off+len(data)-len(s.content[ino])))...)
		copy(s.content[ino][off:], data)
	}
	file := func(name string, data []byte) store.Ino {
		a, _, err := v.Create(dir.Ino, name, store.Record{Kind: proto.Reg})
		check(err)
		s.paths[a.Ino] = []string{"/dir/" + name}
		write(a.Ino, 0, data)
		return a.Ino
	}
	pack := func(meanwhile func()) {
		var archive bytes.Buffer
		out := tar.NewWriter(&archive)
		s.parts = nil
		check(v.Backup(store.Receiver{}, func(name string, size int64, r io.Reader) error {
			check(out.Flush())
			head := int64(archive.Len())
			check(out.WriteHeader(volumes.PartHeader(name, size)))
			s.parts = append(s.parts, samplePart{name, head, int64(archive.Len()), int64(archive.Len()) + size})
			_, err := io.Copy(out, r)
			if len(s.parts) == 3 {
				meanwhile()
			}
			return err
		}))
		check(out.Close())
		s.archive = archive.Bytes()
	}

	linked, changed := file("linked", noise(1)), file("changed", noise(3*block+7))
	_, err = v.Link(linked, store.Root, "link", store.Origin{})
	check(err)
	s.paths[linked] = append(s.paths[linked], "/link")
	file("empty", nil)
	stale := file("stale", noise(block))
	pack(func() {})
	write(stale, 0, noise(block))
	file("archive", s.archive) // its headers are as good as those of the real one
	write(file("sparse", noise(block)), 2<<20, noise(100))
	file("last", noise(2*block))
	pack(func() { write(changed, block, noise(block)); write(changed, 2*block+1, noise(10)) })
	return s
}

// salvage returns the volume that is left if the archive has gaps, and the paths that are reported.
func (s *sample) salvage(t *testing.T, gaps ...restic.Gap) (*store.Volume, []string, error) {
	archive := slices.Clone(s.archive)
	left := remains{in: bufio.NewReader(bytes.NewReader(archive))}
	for _, g := range gaps {
		clear(archive[g.From:g.To])
		left.lose(restic.Gap{From: g.From, To: g.To, Err: restic.ErrDamaged})
	}
	var whole bytes.Buffer
	if err := left.copyTo(tar.NewWriter(&whole)); err != nil {
		return nil, nil, err
	}
	dir, in := t.TempDir(), tar.NewReader(&whole)
	head, err := in.Next()
	for ; err == nil; head, err = in.Next() {
		if err := store.RestorePart(dir, head.Name, in); err != nil {
			t.Fatal(err)
		}
	}
	if err != io.EOF {
		t.Fatal(err)
	}
	if err := store.FinishRestore(dir); err != nil {
		t.Fatal(err)
	}
	v, err := store.Open(dir, store.Options{})
	if err != nil {
		t.Fatal(err)
	}
	var paths []string
	for _, path := range left.parts.Paths() {
		paths = append(paths, path)
	}
	slices.Sort(paths)
	return v, paths, nil
}

// expect returns the blocks in gaps, and whether they are all that is lost.
func (s *sample) expect(gaps []restic.Gap) (lost map[store.Ino][]int, possible bool) {
	lost, possible = map[store.Ino][]int{}, true
	for i, p := range s.parts {
		ino, off, data := store.DataOf(p.name)
		for _, g := range gaps {
			header, content := g.From < p.from && g.To > p.head, max(g.From, p.from) < min(g.To, p.to)
			if header && (!data || s.paths[ino][0] == "/dir/sparse") || content && !data || i == len(s.parts)-1 && g.To > p.to {
				possible = false
			}
			for at := max(g.From, p.from); content && at < min(g.To, p.to); at++ {
				if b := int(int64(off)+at-p.from) / block; !slices.Contains(lost[ino], b) {
					lost[ino] = append(lost[ino], b)
				}
			}
		}
	}
	return lost, possible
}

// Whatever is lost of an archive, a block has its data or cannot be read, and only those in a gap cannot.
func TestSalvageNeverInventsData(t *testing.T) {
	t.Parallel()
	s := newSample(t)
	var cases [][]restic.Gap
	for i, p := range s.parts {
		middle := (p.from + p.to) / 2
		cases = append(cases, []restic.Gap{{From: p.from - 1, To: p.from}}, []restic.Gap{{From: middle, To: middle + 1}},
			[]restic.Gap{{From: p.head, To: p.head + 1}, {From: p.to - 1, To: p.to}})
		for _, q := range s.parts[i+1:] {
			cases = append(cases, []restic.Gap{{From: middle, To: q.from + 1}}, []restic.Gap{{From: p.head, To: q.head}})
		}
	}
	salvaged := 0
	for _, gaps := range cases {
		lost, possible := s.expect(gaps)
		v, paths, err := s.salvage(t, gaps...)
		if possible != (err == nil) || err != nil && !errors.Is(err, restic.ErrDamaged) {
			t.Fatalf("gaps %v of %v: %v", gaps, s.parts, err)
		}
		if !possible {
			continue
		}
		salvaged++
		var named []string
		for ino := range maps.Keys(lost) {
			named = append(named, s.paths[ino]...)
		}
		if slices.Sort(named); !slices.Equal(paths, named) {
			t.Errorf("gaps %v: it names %q, want %q", gaps, paths, named)
		}
		for ino, content := range s.content {
			for b, want := range slices.Collect(slices.Chunk(content, block)) {
				got := make([]byte, block)
				n, _, _, err := v.Read(ino, uint64(b*block), got)
				gone := slices.Contains(lost[ino], b) && (s.paths[ino][0] != "/dir/changed" || b != 1) // the log has all of that
				if gone != errors.Is(err, syscall.EIO) || !gone && !bytes.Equal(got[:n], want) {
					t.Fatalf("gaps %v: block %d of %s, lost %v: %v", gaps, b, s.paths[ino], gone, err)
				}
			}
		}
		if err := v.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if salvaged < 20 {
		t.Errorf("only %d of %d cases could be salvaged", salvaged, len(cases))
	}
}

// All backups share the data that has not changed, so no other one helps.
func TestSalvageRestoresWhatIsLeftOfAVolume(t *testing.T) {
	t.Parallel()
	ctx, at := t.Context(), Place{Repository: t.TempDir(), Password: "correct horse"}
	m, next, text := newMaster(t, "m"), newMaster(t, "next"), noise(17<<20) // three pieces at least
	m.volume(t, "shop", string(text))
	id := m.create(t, at, 0)
	packs, _ := filepath.Glob(filepath.Join(at.Repository, "data", "*", "*"))
	for _, path := range packs {
		if pack, _ := os.ReadFile(path); len(pack) > 16<<20 {
			pack[8<<20+512<<10]++
			if err := errors.Join(os.Remove(path), os.WriteFile(path, pack, 0o600)); err != nil {
				t.Fatal(err)
			}
		}
	}
	for to, what := range map[*master]Selection{next: {ID: id}, m: {ID: id, Volume: "shop"}} {
		_, err := to.Restore(ctx, at, what, quiet)
		if what.Salvage = true; !strings.Contains(fmt.Sprint(err), what.command(at)) {
			t.Fatalf("%+v: %v", what, err)
		}
		for c := range state.Clusters.All(to.Cluster.Store.Snapshot()) {
			if strings.Contains(c.BackupFailed, id) != (to == m) {
				t.Errorf("the doctor of %s is told %q", c.Name, c.BackupFailed)
			}
		}
		said := ""
		out, err := to.Restore(ctx, at, what, func(line string) { said += line })
		if err != nil || !slices.Equal(out.Damaged, []string{"volumes/shop"}) || !strings.Contains(said, `"/file"`) {
			t.Fatalf("%+v: %+v %v; it has said %s", what, out, err, said)
		}
		got := []byte(to.content(t, out.Volumes[0]))
		if len(got) != len(text) || !bytes.Equal(got[:256<<10], text[:256<<10]) || !bytes.Equal(got[len(got)-block:], text[len(text)-block:]) {
			t.Errorf("%+v: the rest of the file is not restored", what)
		}
	}
	at.Repository = t.TempDir()
	b, err := next.Create(ctx, at, 0, quiet)
	if err != nil || !slices.Equal(b.Damaged, []string{"volumes/shop"}) {
		t.Fatalf("the next backup hides the damage: %+v %v", b, err)
	}
	said := ""
	_, err = next.Restore(ctx, at, Selection{ID: b.ID, Volume: "shop", Salvage: true}, func(line string) { said += line })
	if err != nil || !strings.Contains(said, `"/file"`) {
		t.Errorf("damage from before the backup is not named: %s, %v", said, err)
	}
}

// A wrong guess may lead to the expected header in a file that is an archive itself.
func TestSalvageNeedsTheEndOfTheArchive(t *testing.T) {
	s := newSample(t)
	s.archive = append(s.archive, make([]byte, tarBlock)...)
	if _, _, err := s.salvage(t, restic.Gap{From: s.parts[1].head, To: s.parts[1].to}); !errors.Is(err, restic.ErrDamaged) {
		t.Error("got", err)
	}
}

// The list of lost blocks comes last. Without it they would be zeros.
func TestConnectionThatEndsIsNotTheEndOfAVolume(t *testing.T) {
	m := newMaster(t, "m")
	m.volume(t, "shop", "text")
	var archive bytes.Buffer
	if err := m.Volumes.Backup(t.Context(), state.Volumes.Get(m.Cluster.Store.Snapshot(), "shop"), &archive); err != nil {
		t.Fatal(err)
	}
	archive.Truncate(archive.Len() - 2*tarBlock)
	if _, err := m.Volumes.Restore(t.Context(), "copy", io.MultiReader(&archive, iotest.ErrReader(fmt.Errorf("read: %w", io.EOF)))); err == nil {
		t.Error("it counts as complete")
	}
}
