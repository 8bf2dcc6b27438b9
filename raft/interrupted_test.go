package raft

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/raft/needs"
	"appliance/raft/storage"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
)

// refusing is withHook for a disk that refuses one kind of change.
func refusing(t *testing.T, refused string) func(*Config) {
	return withHook(t, func(change string) error {
		if change == refused {
			return syscall.EIO
		}
		return nil
	})
}

// A master ends after it has stored a snapshot, and before it has deleted its log. The leader goes on after the snapshot.
func TestInterruptedInstallIsCompleted(t *testing.T) {
	for name, log := range map[string][]*hraft.Log{
		"short log":               lines(1, 4, 5),
		"log just before it":      lines(1, 9, 5),
		"other entries up to it":  lines(1, 10, 2),
		"other entries beyond it": lines(1, 20, 2),
	} {
		t.Run(name, func(t *testing.T) {
			f := newFollower(t, refusing(t, "delete"))
			f.append(0, 0, 0, log)
			f.install(10)
			f.restart()
			f.install(10) // the answer was lost
			if !f.append(10, 5, 12, lines(11, 12, 5)) {
				t.Fatal("the entries after the snapshot were refused")
			}
			f.holds(12, 12)
		})
	}
}

// Entries after a master's own snapshot are acknowledged, and those before it spare others the snapshot.
func TestStartKeepsALogThatFitsItsSnapshot(t *testing.T) {
	for name, c := range map[string]struct{ installed, own, last uint64 }{
		"snapshot in the middle":  {0, 6, 9},
		"snapshot at the end":     {0, 9, 9},
		"snapshot just before it": {5, 0, 9},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFollower(t)
			f.install(max(c.installed, 1)) // for the members, which a snapshot needs
			first := max(c.installed, 1) + 1
			f.append(first-1, 5, c.own, lines(first, c.last, 5))
			f.holds(max(c.installed, c.own), c.last)
			if err := f.node.Snapshot(); err != nil {
				t.Fatal(err)
			}
			f.restart()
			f.holds(max(c.installed, c.own), c.last)
			if got, err := f.node.disk.log.FirstIndex(); err != nil || got != first {
				t.Errorf("the log begins at %d, want %d: %v", got, first, err)
			}
		})
	}
}

// The position decides which master a cluster is recovered from.
func TestInspectIgnoresALogThatASnapshotHasReplaced(t *testing.T) {
	f := newFollower(t, refusing(t, "delete"))
	f.append(0, 0, 0, lines(1, 20, 2))
	f.install(10)
	f.node.Close()
	c := Config{Dir: f.dir, Replica: NewReplica(&tally{}), Log: f.node.log}
	if at, err := Inspect(c); err != nil || at.Last != 10 || at.LastTerm != 5 || c.Replica.Applied() != 10 {
		t.Errorf("the position is %+v, with %d entries applied: %v", at, c.Replica.Applied(), err)
	}
}

func TestInterruptedBootstrapCanBeRepeated(t *testing.T) {
	f := newFollower(t, refusing(t, "entries"))
	bootstrap := func() error { return f.node.Bootstrap([]Server{{ID: "f", Addr: string(f.addr)}}) }
	if bootstrap() == nil {
		t.Fatal("the entry was not refused")
	}
	if f.restart(); f.node.HasState() {
		t.Error("it has a state")
	}
	if err := bootstrap(); err != nil {
		t.Fatal(err)
	}
	if f.restart(); !f.node.HasState() || f.node.raft.CurrentTerm() == 0 || bootstrap() == nil {
		t.Error("a complete one was undone")
	}
}

// unreadable is a storage whose snapshot of entry 10 cannot be opened.
type unreadable struct{ *storage.Store }

func (s unreadable) Open(id string) (*hraft.SnapshotMeta, io.ReadCloser, error) {
	if strings.HasPrefix(id, "5-10-") {
		return nil, nil, syscall.EIO
	}
	return s.Store.Open(id)
}

// With the snapshot before, and no log, a master would vote for candidates that lack what it has acknowledged.
func TestOnlyTheNewestSnapshotIsUsed(t *testing.T) {
	f := newFollower(t)
	f.install(2)
	f.append(2, 5, 2, lines(3, 8, 5))
	f.install(10)
	f.node.Close()
	config := func() Config {
		return f.config(func(c *Config) {
			s, err := storage.Open(c.Files, hclog.NewNullLogger())
			if err != nil {
				t.Fatal(err)
			}
			c.Storage = unreadable{s}
			t.Cleanup(func() { c.Listener.Close() })
		})
	}
	if n, err := Open(config()); err == nil {
		t.Errorf("it starts at entry %d", n.raft.LastIndex())
		n.Close()
	}
	if changed, err := Recover(config()); changed || err == nil {
		t.Errorf("it was recovered: %v", err)
	}
	f.start()
	f.holds(10, 0)
}

// The first entries after a snapshot need a new segment. raft-wal leaves its file if there is no space for it, and then
// fails because that exists.
func TestSegmentThatWasNotAllocatedIsNoticed(t *testing.T) {
	dir := needs.Disk(t, "160m")
	inDisk := func(c *Config) { c.Dir = dir }
	f := newFollower(t, inDisk)
	f.install(10)
	filler, err := os.Create(filepath.Join(dir, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	needs.Space(t, filler, 64<<20)
	if f.append(10, 5, 12, lines(11, 12, 5)) {
		t.Fatal("there was space")
	}
	if err := errors.Join(filler.Close(), os.Remove(filler.Name())); err != nil {
		t.Fatal(err)
	}
	f.append(10, 5, 12, lines(11, 12, 5))
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if f.node.guard(ctx); ctx.Err() != nil {
		t.Fatalf("it goes on as %+v", f.node.Stats())
	}
	f.node.Close()
	f.start(inDisk)
	if !f.append(10, 5, 12, lines(11, 12, 5)) {
		t.Errorf("refused after the restart: %+v", f.node.Stats())
	}
}
