package images

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/registry"
	"appliance/registry/blob"
	"appliance/registry/gc"
	"appliance/registry/mirror"
	"appliance/registry/ref"
)

// A pull or deployment after a push through another node gets the new image,
// and no node says "unknown" without the newest state.
func TestImagesAreResolvedByTheNewestState(t *testing.T) {
	const before, after = "sha256:before", "sha256:after"
	c := commandtest.New()
	push := func(digest string) {
		c.Must(&command.PutManifest{Manifest: model.Manifest{Repo: "web", Digest: digest}, Tags: []string{"latest"}})
	}
	push(before)
	asked, reached := 0, true
	x := Index{Store: c.Store, Newest: func(context.Context) bool {
		if asked++; reached && asked == 1 {
			push(after) // not in this node's state yet
		}
		return reached
	}}
	for _, tc := range []struct {
		name, repo, reference string
		masters               bool
		digest                string
		err                   error
		asks                  int
	}{
		{"a tag that was moved", "web", "latest", true, after, nil, 1},
		{"a digest that is here", "web", before, true, before, nil, 0},
		{"no such tag", "web", "v2", true, "", registry.ErrManifestUnknown, 1},
		{"no such name", "shop", "latest", true, "", registry.ErrNameUnknown, 1},
		{"a tag, without masters", "web", "latest", false, after, nil, 1},
		{"an unknown digest, without masters", "web", "sha256:x", false, "", blob.ErrUnavailable, 1},
		{"an unknown name, without masters", "shop", "latest", false, "", blob.ErrUnavailable, 1},
	} {
		asked, reached = 0, tc.masters
		m, err := x.Manifest(t.Context(), tc.repo, tc.reference)
		if string(m.Digest) != tc.digest || !errors.Is(err, tc.err) || asked != tc.asks {
			t.Errorf("%s: %q, %v, asked %d times", tc.name, m.Digest, err, asked)
		}
	}
	if _, err := x.Tags(t.Context(), "shop"); !errors.Is(err, blob.ErrUnavailable) {
		t.Errorf("tags of an unknown name, without masters: %v", err)
	}
}

// complete has all blobs.
type complete struct{ registry.Blobs }

func (complete) Replicate(_ context.Context, d ref.Digest) (blob.Info, error) {
	return blob.Info{Digest: d}, nil
}

// An image that was fetched long ago, and is needed again, must not be deleted
// between the answer that it is here and the release that uses it.
func TestImagesThatAreNeededAgainAreKept(t *testing.T) {
	const postgres = "docker.io/library/postgres"
	digest := ref.Digest("sha256:" + strings.Repeat("0", 64))
	c := commandtest.New()
	c.Raise()
	x := Index{Store: c.Store, Proposer: c}
	if err := x.PutManifest(t.Context(), registry.Manifest{Repository: postgres, Digest: digest, PushedAt: time.Now().Add(-2 * gc.Grace)}, ""); err != nil {
		t.Fatal(err)
	}
	garbage := func() int { return len(gc.Collect(imageUse(c.Store.Snapshot(), time.Now())).Manifests) }
	if garbage() != 1 {
		t.Fatal("an old image without a release is kept")
	}
	m := mirror.New(mirror.Config{Index: x, Blobs: complete{}})
	if _, err := m.Fetch(t.Context(), ref.Reference{Repository: "postgres", Digest: digest}); err != nil {
		t.Fatal(err)
	}
	if garbage() != 0 {
		t.Error("an image that a release is about to use can be deleted")
	}
}

// Of an index, the image counts, and not what else it has.
func TestConfigOfAnIndex(t *testing.T) {
	c := commandtest.New()
	store, err := blob.New(t.TempDir(), blob.Options{Reserve: func(blob.Space) int64 { return 0 }})
	if err != nil {
		t.Fatal(err)
	}
	put := func(text string) string {
		d := ref.FromBytes([]byte(text))
		if _, err := store.Put(d, strings.NewReader(text)); err != nil {
			t.Fatal(err)
		}
		return string(d)
	}
	var children []string
	for _, config := range []string{`{"config": {}}`, `{"config": {"Labels": {"a": "b"}, "ExposedPorts": {"80/tcp": {}, "53/udp": {}}, "Healthcheck": {"Test": ["CMD", "true"]}}}`} {
		child := put(`{"config": {"digest": "` + put(config) + `"}}`)
		c.Must(&command.PutManifest{Manifest: model.Manifest{Repo: "web", Digest: child}})
		children = append(children, child)
	}
	c.Must(&command.PutManifest{Manifest: model.Manifest{Repo: "web", Digest: "sha256:index", Manifests: children}})
	got, err := Configs{Index{Store: c.Store}, registry.Local{Store: store}}.Config(t.Context(), "web", "sha256:index")
	if err != nil || got.Labels["a"] != "b" || strings.Join(got.Exposed, " ") != "53/udp 80/tcp" || got.Check == nil {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestAppsThatLackTheirImage(t *testing.T) {
	c := commandtest.New()
	for _, m := range []model.Manifest{
		{Repo: "web", Digest: "web", Blobs: []string{"base", "program"}},
		{Repo: "db", Digest: "db-amd64", Blobs: []string{"base", "server"}},
		{Repo: "db", Digest: "db", Manifests: []string{"db-amd64"}},
		{Repo: "job", Digest: "job", Blobs: []string{"base"}},
	} {
		c.Must(&command.PutManifest{Manifest: m})
	}
	for name, instances := range map[string]int{"web": 2, "db": 1, "job": 0} {
		spec := model.AppSpec{ID: "/test/" + name, Image: name, Instances: instances}
		c.Must(&command.CreateRelease{Release: model.Release{App: spec.ID, Spec: spec, Digest: name}, Instances: instances, Deployment: model.Deployment{ID: name, Kind: "deploy"}})
	}
	for lost, want := range map[ref.Digest]string{"base": "/test/db /test/web", "web": "/test/web", "server": "/test/db", "db-amd64": "/test/db", "job": "", "other": ""} {
		if got := strings.Join(Lacking(c.Store.Snapshot(), map[ref.Digest]bool{lost: true}), " "); got != want {
			t.Errorf("without %s: %q, want %q", lost, got, want)
		}
		givenUp := GivenUp(func() map[ref.Digest]bool { return map[ref.Digest]bool{lost: true} })
		if givenUp(c.Store.Snapshot(), lost) != (want == "") || givenUp(c.Store.Snapshot(), "not lost") {
			t.Errorf("without %s, the wrong blob is given up", lost)
		}
	}
}

// Programs that clean a registry delete manifests without a tag, and so those of an index.
func TestPartOfAnImageInUseIsNotDeleted(t *testing.T) {
	c := commandtest.New()
	for _, m := range []model.Manifest{
		{Repo: "db", Digest: "amd64"},
		{Repo: "db", Digest: "inner", Manifests: []string{"amd64"}},
		{Repo: "db", Digest: "index", Manifests: []string{"inner"}},
		{Repo: "db", Digest: "old-amd64"},
		{Repo: "db", Digest: "old", Manifests: []string{"old-amd64"}},
	} {
		c.Must(&command.PutManifest{Manifest: m})
	}
	top := "index"
	for range 64 { // the number of paths to its parts doubles each time
		c.Must(&command.PutManifest{Manifest: model.Manifest{Repo: "db", Digest: top + "+", Manifests: []string{top, top}}})
		top += "+"
	}
	deploy := sync.OnceFunc(func() { c.Must(release(top)) }) // not in this node's state yet
	x := Index{Store: c.Store, Proposer: c, Newest: func(context.Context) bool { deploy(); return true }}
	for _, part := range []ref.Digest{"amd64", "inner"} {
		if err := x.DeleteManifest(t.Context(), "db", part); !errors.Is(err, registry.ErrDenied) {
			t.Errorf("%s: %v", part, err)
		}
	}
	if err := x.DeleteManifest(t.Context(), "db", "old-amd64"); err != nil {
		t.Errorf("a part of an unused image: %v", err)
	}
	x.Newest = func(context.Context) bool { return false }
	if err := x.DeleteManifest(t.Context(), "db", "old"); !errors.Is(err, blob.ErrUnavailable) {
		t.Errorf("without the newest state: %v", err)
	}
}
