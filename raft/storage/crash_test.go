package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"appliance/raft/needs"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

// content returns all files below a directory.
func content(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	out := map[string][]byte{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		raw, err := os.ReadFile(path)
		out[strings.TrimPrefix(path, dir+"/")] = raw
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// afterPowerCut returns a copy of the directory as a power cut during the change from before to after leaves it: every
// sector of a segment is the old one or the new one, everything else is as before. With whole, all sectors are new.
func afterPowerCut(t *testing.T, before, after map[string][]byte, r *rand.Rand, whole bool) string {
	t.Helper()
	dir := t.TempDir()
	for name, old := range before {
		raw := append([]byte(nil), old...)
		if strings.HasSuffix(name, ".wal") {
			for at := 0; at < len(raw); at += 512 {
				if whole || r.IntN(2) == 0 {
					copy(raw[at:min(at+512, len(raw))], after[name][at:])
				}
			}
			if whole {
				raw = after[name]
			}
		}
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, raw, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// The power is cut while entries are written, at every stage of a segment. Entries that were stored before must be there,
// those that were being written may be, and the log must accept new ones.
func TestPowerCutWhileTheLogIsWritten(t *testing.T) {
	defer func(size int) { wal.DefaultSegmentSize = size }(wal.DefaultSegmentSize)
	wal.DefaultSegmentSize = 8 << 10
	dir := t.TempDir()
	d, err := Open(Files{Dir: dir}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { d.Close() }()
	r := rand.New(rand.NewPCG(1, 1))
	last := uint64(0)
	for range 40 {
		var batch []*hraft.Log
		for range 1 + r.IntN(4) {
			last++
			batch = append(batch, &hraft.Log{Index: last, Term: 1, Data: []byte(fmt.Sprint(last, strings.Repeat("x", r.IntN(600))))})
		}
		before := content(t, dir)
		if err := d.StoreLogs(batch); err != nil {
			t.Fatal(err)
		}
		after := content(t, dir)
		if err := d.log.LogStore.DeleteRange(1<<40, 1<<40); err != nil { // deletes nothing, waits for a rotation
			t.Fatal(err)
		}
		for _, whole := range []bool{true, false, false} {
			reopen(t, afterPowerCut(t, before, after, r, whole), batch[0].Index-1, last)
		}
	}
	if sealed, _ := filepath.Glob(filepath.Join(dir, "log", "*.wal")); len(sealed) < 4 {
		t.Errorf("only %d segments", len(sealed))
	}
}

// reopen opens the log after a crash and checks its entries: those up to stored must be there, those up to last may be.
func reopen(t *testing.T, dir string, stored, last uint64) {
	t.Helper()
	d, err := Open(Files{Dir: dir}, hclog.NewNullLogger())
	if err != nil {
		t.Fatalf("after entry %d: %v", stored, err)
	}
	defer d.Close()
	at, err := d.LastIndex()
	if err != nil || at < stored || at > last {
		t.Fatalf("last entry %d, %v; %d are stored, %d were being written", at, err, stored, last)
	}
	var l hraft.Log
	for i := uint64(1); i <= at; i++ {
		if err := d.GetLog(i, &l); err != nil || !strings.HasPrefix(string(l.Data), fmt.Sprint(i)) {
			t.Fatalf("entry %d: %q, %v", i, l.Data, err)
		}
	}
	for range 2 {
		at++
		if err := d.StoreLog(&hraft.Log{Index: at, Term: 2, Data: []byte("next")}); err != nil {
			t.Fatalf("after the power cut the log refuses entry %d: %v", at, err)
		}
	}
}

// A process is killed between the write of entries and their sync. The next one finds them in the page cache, and
// acknowledges them without another write.
func TestEntriesOfAKilledProcessAreSyncedAtTheStart(t *testing.T) {
	defer func(size int) { wal.DefaultSegmentSize = size }(wal.DefaultSegmentSize)
	wal.DefaultSegmentSize = 64 << 10
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	open := func(dir string) *Store {
		d, err := Open(Files{Dir: dir}, hclog.NewNullLogger())
		must(err)
		return d
	}
	disk := needs.NewPoweredDisk(t, 64<<20)
	for name, size := range map[string]int{"small": 8 << 10, "seals its segment": 70 << 10} {
		dir := filepath.Join(disk.Dir, name)
		d := open(dir)
		must(errors.Join(d.StoreLog(&hraft.Log{Index: 1, Term: 1, Data: []byte("1")}), d.Close()))
		files := content(t, dir)
		other := afterPowerCut(t, files, files, nil, true) // tells what the write is
		d = open(other)
		must(errors.Join(d.StoreLog(&hraft.Log{Index: 2, Term: 1, Data: []byte(strings.Repeat("2", size))}), d.Close()))
		segment := segmentOf(filepath.Join(dir, "log"), 1)
		f, err := os.OpenFile(segment, os.O_WRONLY, 0)
		must(err)
		_, err = f.Write(content(t, other)[strings.TrimPrefix(segment, dir+"/")])
		must(errors.Join(err, f.Close()))

		must(open(dir).Close())
		disk.Cut()
		disk.Restart()
		reopen(t, dir, 2, 2)
	}
}
