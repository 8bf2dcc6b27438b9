package store

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/xdr"
)

// A fast writer gets a checkpoint after a pause or a long log, whichever comes first, and sooner on a full disk.
func TestWhenCheckpointsBegin(t *testing.T) {
	const size = 256 << 10
	for _, c := range []struct {
		name         string
		written      int
		full         bool
		notBy, ended time.Duration
	}{
		{"little", 1, false, checkpointEvery, checkpointEvery + checkpointPoll},
		{"the usual size", size + 1, false, checkpointPause, checkpointPause + checkpointPoll},
		{"the usual size, on a full disk", size + 1, true, 0, checkpointPoll},
		{"a long log", longLog*size + 1, false, -1, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			v := open(t, t.TempDir(), Options{Checkpoint: size})
			defer v.Close()
			ino, began := create(t, v, "f"), time.Now()
			put(t, v, ino, 0, make([]byte, c.written))
			if c.full {
				v.mu.Lock()
				v.space.reserve = v.space.total
				v.mu.Unlock()
			}
			doneBy := func(d time.Duration) bool {
				synctest.Sleep(time.Until(began.Add(d)))
				return v.wal.size() == 0
			}
			if c.notBy >= 0 && doneBy(c.notBy) {
				t.Errorf("%s: there is a checkpoint within %v", c.name, c.notBy)
			}
			if !doneBy(c.ended) {
				t.Errorf("%s: there is no checkpoint within %v", c.name, c.ended)
			}
		})
	}
}

// A segment keeps its disk space while it is used again. What is left in it gets into no backup, and is freed by Close.
func TestRestOfAReusedSegment(t *testing.T) {
	dir, old := t.TempDir(), bytes.Repeat([]byte("old data"), 32<<10)
	v := open(t, dir, Options{Checkpoint: 64 << 10})
	v.end() // no other checkpoints than these
	<-v.stopped
	ino := create(t, v, "f")
	fill := func(data []byte) {
		put(t, v, ino, 0, data)
		if err := v.Checkpoint(); err != nil {
			t.Fatal(err)
		}
	}
	for range 3 {
		fill(old)
	}
	fill(make([]byte, len(old)/3))
	if st, err := os.Stat(filepath.Join(dir, spareName)); err != nil || st.Size() < int64(len(old)) {
		t.Fatal("the spare segment has lost disk space", err)
	}
	logs := 0
	err := v.Backup(Receiver{}, func(name string, _ int64, r io.Reader) error {
		if name == snapshotName {
			fill([]byte("new"))
			put(t, v, ino, 0, []byte("newer"))
		}
		got, err := io.ReadAll(r)
		if strings.HasPrefix(name, "wal-") {
			if logs++; bytes.Contains(got, old[:8]) {
				t.Errorf("%s has old records", name)
			}
		}
		return err
	})
	if err != nil || logs != 2 {
		t.Fatalf("%d segments in the backup: %v", logs, err)
	}
	fill(old)
	if err := v.Close(); err != nil {
		t.Fatal(err)
	}
	segs, _ := segments(dir)
	if st, err := os.Stat(segs[len(segs)-1].path); err != nil || st.Size() > 0 || len(v.wal.older) > 1 {
		t.Errorf("the last segment is not empty, or lengths of others are left: %v, %v", err, v.wal.older)
	}
}

// The rest of a reused segment has data of apps. It is not read, even if it looks like the next record.
func TestNoRecordsAfterTheEndOfASegment(t *testing.T) {
	dir := t.TempDir()
	v := open(t, dir, Options{})
	ino := create(t, v, "f")
	last, err := v.wal.rotate()
	if err != nil {
		t.Fatal(err)
	}
	put(t, v, ino, 0, []byte("real"))
	var body xdr.Encoder
	(&Record{LSN: last + 1, Op: OpWrite, Ino: ino}).encodeHead(&body)
	body.B = append(body.B, "left"...)
	segs, _ := segments(dir)
	records, _ := os.ReadFile(segs[0].path)
	used, _ := v.wal.length(segs[0])
	if err := os.WriteFile(segs[0].path, append(appendHead(records[:used], body.B), body.B...), 0o600); err != nil {
		t.Fatal(err)
	}
	var shipped []byte
	err = v.ReadLog(0, last+1, func(frames []byte, _ uint64) error { shipped = append(shipped, frames...); return nil })
	if err != nil || !bytes.HasSuffix(shipped, []byte("real")) {
		t.Error("a copy does not get the real record", err)
	}
	crash(v)
	v = open(t, dir, Options{})
	defer v.Close()
	if got := content(t, v, ino); string(got) != "real" {
		t.Errorf("after a crash the file has %q", got)
	}
}

// On a full disk a checkpoint first frees what the log does not use, also if it fails after that.
func TestSegmentsShrinkOnAFullDisk(t *testing.T) {
	dir := t.TempDir()
	v := open(t, dir, Options{})
	defer v.Close()
	create(t, v, "f")
	v.files.syncDir = func(string) error { return syscall.ENOSPC }
	v.mu.Lock()
	v.space.reserve = v.space.total
	v.mu.Unlock()
	if v.Checkpoint() == nil {
		t.Fatal("it has not failed")
	}
	if st, err := os.Stat(segmentPath(dir, 1)); err != nil || st.Size() > diskBlock {
		t.Error("the segment has not shrunk", err)
	}
}

// A checkpoint that had no space is repeated, also without another write: only that frees the log.
func TestCheckpointAfterAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := open(t, t.TempDir(), Options{})
		defer v.Close()
		full := filepath.Join(v.dir, snapshotName+".tmp")
		if err := os.Symlink("/dev/full", full); err != nil {
			t.Fatal(err)
		}
		create(t, v, "f")
		for _, want := range []int{2, 1} {
			synctest.Sleep(2 * checkpointEvery)
			if segs, _ := segments(v.dir); len(segs) != want || v.Err() != nil {
				t.Fatalf("%d segments, want %d; %v", len(segs), want, v.Err())
			}
			os.Remove(full)
		}
	})
}

// Once the next segment has a file, nothing is acknowledged in the previous one.
func TestNextSegmentIsNotDurable(t *testing.T) {
	v := open(t, filepath.Join(t.TempDir(), "v"), Options{})
	defer v.Close()
	create(t, v, "f")
	v.wal.open = func(path string) (syncFile, error) {
		defer os.Rename(v.dir, v.dir+".away") // so it cannot be synced
		return openSegment(path)
	}
	if err := v.Checkpoint(); err == nil || v.Err() == nil {
		t.Errorf("the volume goes on after %v", err)
	}
}

// So it is if that file cannot be opened. Without a file, as on a full disk, the previous segment goes on.
func TestNextSegmentCannotBeOpened(t *testing.T) {
	for _, named := range []bool{true, false} {
		v := open(t, t.TempDir(), Options{})
		create(t, v, "f")
		v.wal.open = func(path string) (syncFile, error) {
			if named {
				return nil, errors.Join(os.WriteFile(path, nil, 0o600), syscall.EMFILE)
			}
			return nil, syscall.ENOSPC
		}
		if _, err := v.wal.rotate(); err == nil || (v.Err() != nil) != named {
			t.Errorf("with a file: %v; the volume's error is %v after %v", named, v.Err(), err)
		}
		crash(v)
	}
}

// Those who watch a volume get an answer while the disk hangs at the beginning of a checkpoint.
func TestNextSegmentHangs(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer crash(v)
	create(t, v, "f")
	disk, done := make(chan bool), make(chan error)
	v.wal.open = func(path string) (syncFile, error) { <-disk; <-disk; return openSegment(path) }
	go func() { done <- v.Checkpoint() }()
	disk <- true
	if v.Hangs() == 0 || v.Err() != nil {
		t.Error("it is not noticed")
	}
	close(disk)
	if err := <-done; err != nil || v.Hangs() != 0 {
		t.Error(err, v.Hangs())
	}
}
