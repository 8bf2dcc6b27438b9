package images

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/registry/blob"
	"appliance/registry/gc"
	"appliance/registry/ref"
)

func newCollector(t *testing.T, x Index, leads bool) *Collector {
	store, err := blob.New(t.TempDir(), blob.Options{Reserve: func(blob.Space) int64 { return 0 }})
	if err != nil {
		t.Fatal(err)
	}
	return &Collector{Index: x, Blobs: store, Partly: func() bool { return false }, Leads: func() bool { return leads }, Log: slog.New(slog.DiscardHandler)}
}

// A master knows the leader also while it replays its log, waits for a snapshot, or cannot store entries.
func TestOldStateDeletesNoBlobs(t *testing.T) {
	c := commandtest.New()
	layer, unused := ref.FromBytes([]byte("layer")), ref.FromBytes([]byte("unused"))
	behind := true
	g := newCollector(t, Index{Store: c.Store, Newest: func(context.Context) bool {
		if !behind {
			c.Must(&command.PutManifest{Manifest: model.Manifest{Repo: "web", Digest: "sha256:web", Blobs: []string{string(layer)}}, Tags: []string{"latest"}})
		}
		return !behind
	}}, false)
	for _, text := range []string{"layer", "unused"} {
		if _, err := g.Blobs.Put(ref.FromBytes([]byte(text)), strings.NewReader(text)); err != nil {
			t.Fatal(err)
		}
	}
	has := func(d ref.Digest) bool { _, err := g.Blobs.Stat(d); return err == nil }
	later := time.Now().Add(2 * gc.Grace)
	round := func() {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(later))
			ctx, cancel := context.WithTimeout(t.Context(), gcEvery+time.Minute)
			defer cancel()
			if err := g.Run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	if round(); !has(layer) {
		t.Fatal("a node that is behind has deleted a layer of an image")
	}
	behind = false
	if round(); !has(layer) || has(unused) {
		t.Errorf("with the newest state: has the layer %v, the unused blob %v", has(layer), has(unused))
	}
}

// afterFirst is a proposer that has others change the state after its first command.
type afterFirst struct {
	*commandtest.Cluster
	others []command.Command
}

func (p *afterFirst) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	res, err := p.Cluster.Propose(ctx, c)
	p.Must(p.others...)
	p.others = nil
	return res, err
}

func release(digest string) *command.CreateRelease {
	spec := model.AppSpec{ID: "/test/db", Image: "db", Instances: 1}
	return &command.CreateRelease{Release: model.Release{App: spec.ID, Spec: spec, Digest: digest}, Instances: 1, Deployment: model.Deployment{ID: "d", Kind: "deploy"}}
}

// Each deletion is an entry of the log, so that many take a while.
func TestImagesThatAreNeededDuringACollectionAreKept(t *testing.T) {
	c := commandtest.New()
	old := []model.Manifest{
		{Repo: "a", Digest: "first"},
		{Repo: "db", Digest: "amd64"},
		{Repo: "db", Digest: "index", Manifests: []string{"amd64"}},
		{Repo: "web", Digest: "pushed"},
		{Repo: "z", Digest: "last"},
	}
	for _, m := range old {
		c.Must(&command.PutManifest{Manifest: m})
	}
	p := &afterFirst{c, []command.Command{release("index"), &command.PutManifest{Manifest: old[3], Tags: []string{"v1"}}}}
	if err := newCollector(t, Index{Store: c.Store, Proposer: p}, true).collect(t.Context()); err != nil {
		t.Error(err)
	}
	var left []string
	for m := range state.Manifests.All(c.Store.Snapshot()) {
		left = append(left, m.Digest)
	}
	if got, want := strings.Join(left, " "), "amd64 index pushed"; got != want {
		t.Errorf("the registry has %q, want %q", got, want)
	}
}

func TestCostOfADeletionDoesNotGrowWithTheRegistry(t *testing.T) {
	allocated := func(manifests int) uint64 {
		c := commandtest.New()
		for i := range manifests {
			c.Must(&command.PutManifest{Manifest: model.Manifest{Repo: "web", Digest: fmt.Sprint(i)}})
		}
		g := newCollector(t, Index{Store: c.Store, Proposer: c}, true)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if err := g.collect(t.Context()); err != nil || state.Manifests.Count(c.Store.Snapshot()) > 0 {
			t.Fatal(err, state.Manifests.Count(c.Store.Snapshot()))
		}
		runtime.ReadMemStats(&after)
		return (after.TotalAlloc - before.TotalAlloc) / uint64(manifests)
	}
	if few, many := allocated(200), allocated(2000); many > 3*few {
		t.Errorf("a deletion allocates %d bytes among 200 manifests, and %d among 2,000", few, many)
	}
}

// beforeFirst is a proposer whose first command is overtaken by others.
type beforeFirst afterFirst

func (p *beforeFirst) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	p.Must(p.others...)
	p.others = nil
	return p.Cluster.Propose(ctx, c)
}

func TestUseThatOvertakesADeletionKeepsTheImage(t *testing.T) {
	old := model.Manifest{Repo: "db", Digest: "part"}
	for name, use := range map[string]command.Command{
		"tag":                &command.PutManifest{Manifest: old, Tags: []string{"v1"}},
		"push":               &command.PutManifest{Manifest: model.Manifest{Repo: "db", Digest: "part", PushedAt: time.Now()}},
		"release of a whole": release("whole"),
		"nothing":            &command.PutEnvironment{Environment: model.Environment{Name: "other"}},
	} {
		c := commandtest.New()
		c.Raise()
		c.Must(&command.PutManifest{Manifest: old}, &command.PutManifest{Manifest: model.Manifest{Repo: "db", Digest: "whole", Manifests: []string{"part"}}})
		err := newCollector(t, Index{Store: c.Store, Proposer: &beforeFirst{c, []command.Command{use}}}, true).collect(t.Context())
		if kept := state.Manifests.Get(c.Store.Snapshot(), old.Key()) != nil; err != nil || kept == (name == "nothing") {
			t.Errorf("%s: kept %v, %v", name, kept, err)
		}
	}
}

func TestEachKindOfUseIsSeenDuringACollection(t *testing.T) {
	old := model.Manifest{Repo: "db", Digest: "old"}
	for name, use := range map[string]command.Command{
		"release":      release("old"),
		"tag":          &command.PutManifest{Manifest: old, Tags: []string{"v1"}},
		"image's part": &command.PutManifest{Manifest: model.Manifest{Repo: "db", Digest: "index", Manifests: []string{"old"}, PushedAt: time.Now()}},
	} {
		c := commandtest.New()
		c.Must(&command.PutManifest{Manifest: model.Manifest{Repo: "a", Digest: "first"}}, &command.PutManifest{Manifest: old})
		err := newCollector(t, Index{Store: c.Store, Proposer: &afterFirst{c, []command.Command{use}}}, true).collect(t.Context())
		if kept := state.Manifests.Get(c.Store.Snapshot(), old.Key()) != nil; err != nil || !kept {
			t.Errorf("%s: kept %v, %v", name, kept, err)
		}
	}
}
