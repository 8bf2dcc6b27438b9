package feed

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft"
	"appliance/raft/rafttest"
	"appliance/raft/wire/wiretest"
)

func TestSavePause(t *testing.T) {
	tests := []struct {
		name   string
		cost   time.Duration
		quiet  bool
		cutOff bool
		want   time.Duration
	}{
		{"small, quiet", time.Millisecond, true, false, saveSoon},
		{"small, busy", time.Millisecond, false, false, saveBusy},
		{"large, quiet", 50 * time.Millisecond, true, false, 5 * time.Second},
		{"large, busy", 200 * time.Millisecond, false, false, 20 * time.Second},
		{"huge", time.Minute, false, false, saveEvery},
		{"large, no contact with the masters", time.Second, true, true, 0},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := savePause(tt.cost, tt.quiet, tt.cutOff); got != tt.want {
				t.Errorf("%v, want %v", got, tt.want)
			}
		})
	}
}

// The state is saved soon after a change if the log is idle, seldom while it is busy, and at the end of the process.
func TestPersist(t *testing.T) {
	dir := t.TempDir()
	replica := raft.NewReplica(&rafttest.Journal{})
	f, err := NewFollower(Config{Replica: replica, Dir: dir, Log: wiretest.Quiet()})
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { defer close(ended); f.persist(ctx) }()
		index := uint64(0)
		change := func() {
			index++
			replica.Apply([]raft.Entry{{Index: index, Term: 1}})
		}
		change()
		synctest.Sleep(4 * time.Second)
		if f.saved != 1 {
			t.Errorf("a single change: saved %d", f.saved)
		}
		saves, last := 0, f.saved
		for range 600 { // a minute
			change()
			synctest.Sleep(100 * time.Millisecond)
			if f.saved != last {
				saves, last = saves+1, f.saved
			}
		}
		if saves < 2 || saves > 6 {
			t.Errorf("%d saves in a busy minute", saves)
		}
		cancel()
		<-ended
		if f.saved != index {
			t.Errorf("at the end: saved %d of %d", f.saved, index)
		}
	})
	if _, err := os.Stat(filepath.Join(dir, snapshotFile)); err != nil {
		t.Error(err)
	}
}

// A node that starts without masters knows when its state was last known to be current: at the last contact with a master,
// not at the last change.
func TestLoadedStateHasItsTime(t *testing.T) {
	dir := t.TempDir()
	start := func() (*Follower, *raft.Replica) {
		replica := raft.NewReplica(&rafttest.Journal{})
		f, err := NewFollower(Config{Replica: replica, Dir: dir, Log: wiretest.Quiet()})
		if err != nil {
			t.Fatal(err)
		}
		return f, replica
	}
	f, replica := start()
	if !f.Status().Loaded.IsZero() {
		t.Errorf("loaded %s from nothing", f.Status().Loaded)
	}
	run := func(f *Follower, during func()) {
		ctx, cancel := context.WithCancel(context.Background())
		ended := make(chan struct{})
		go func() { defer close(ended); f.persist(ctx) }()
		during()
		cancel()
		<-ended
	}
	var contact time.Time
	synctest.Test(t, func(t *testing.T) {
		run(f, func() {
			replica.Apply([]raft.Entry{{Index: 1, Term: 1}})
			for range 100 {
				time.Sleep(time.Second)
				contact = time.Now()
				f.noteFrame("m1", plan{}, frame{kind: kindHeartbeat, nums: [3]uint64{1, 1, 1}})
			}
			time.Sleep(10 * time.Hour) // without masters
		})
	})
	for range 2 {
		f, _ = start()
		if got := f.Status().Loaded; !got.Equal(contact) {
			t.Errorf("loaded a state of %s, the last contact was at %s", got, contact)
		}
		if !f.Status().Contact.IsZero() || !f.Status().Stale(time.Now()) {
			t.Error("it counts as contact")
		}
		run(f, func() {}) // without contact
	}
}

// changing is a state machine that becomes a part, or whole again, before its snapshot is taken.
type changing struct {
	*rafttest.Journal
	before func()
}

func (c changing) Snapshot() (io.WriterTo, error) {
	c.before()
	return c.Journal.Snapshot()
}

// A part is never saved as the whole state, also if it replaces that at this moment. Of two files the last one counts: an
// earlier version, which does not know parts, may have run here meanwhile.
func TestSavedParts(t *testing.T) {
	for _, was := range []bool{false, true} {
		var f *Follower
		replica := raft.NewReplica(changing{&rafttest.Journal{}, func() { f.part.Store(!was) }})
		c := Config{Replica: replica, Dir: t.TempDir(), Log: wiretest.Quiet()}
		var err error
		if f, err = NewFollower(c); err != nil {
			t.Fatal(err)
		}
		f.part.Store(was)
		replica.Apply([]raft.Entry{{Index: 1, Term: 1}})
		if err := f.Save(); err != nil || !f.savedPart() {
			t.Errorf("part %v: saved as the whole: %v", was, err)
		}
		raw, err := os.ReadFile(f.path(true))
		if err != nil {
			t.Fatal(err)
		}
		for age, part := range map[time.Duration]bool{-time.Minute: false, time.Minute: true} {
			if err := os.WriteFile(f.path(false), raw, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := os.Chtimes(f.path(true), time.Time{}, time.Now().Add(age)); err != nil {
				t.Fatal(err)
			}
			c.Replica = raft.NewReplica(&rafttest.Journal{})
			if again, err := NewFollower(c); err != nil || again.Partly() != part {
				t.Errorf("the part is %v newer, and loaded: %v, %v", age, !part, err)
			}
		}
	}
}
