// Package images stores the registry's metadata in the replicated state, and
// deletes what nothing refers to.
package images

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/registry"
	"appliance/registry/blob"
	"appliance/registry/peer"
	"appliance/registry/ref"
)

// Index is the registry's metadata in the replicated state.
type Index struct {
	Store    *state.Store
	Proposer command.Proposer
	Newest   func(context.Context) bool // waits for the newest state and reports whether it is here; nil: it always is
}

var _ registry.Index = Index{}

func (x Index) current(ctx context.Context) bool { return x.Newest == nil || x.Newest(ctx) }

// Manifest implements registry.Index. Tags, and the answer that an image does
// not exist, need the newest state: a deployment, or a pull on another node,
// may follow a push at once. Without masters the answer comes from the local
// state.
func (x Index) Manifest(ctx context.Context, repo, reference string) (registry.Manifest, error) {
	if strings.Contains(reference, ":") {
		if m, err := x.manifest(repo, reference); err == nil {
			return m, nil // a digest never changes its meaning
		}
	}
	newest := x.current(ctx)
	m, err := x.manifest(repo, reference)
	if err != nil && !newest {
		return m, errUncertain
	}
	return m, err
}

var errUncertain = fmt.Errorf("%w: this node does not have it, and no master can confirm that it does not exist", blob.ErrUnavailable)

func (x Index) manifest(repo, reference string) (registry.Manifest, error) {
	snap := x.Store.Snapshot()
	digest := reference
	if !strings.Contains(reference, ":") {
		tag := state.Tags.Get(snap, repo+":"+reference)
		if tag == nil {
			return registry.Manifest{}, x.unknown(snap, repo)
		}
		digest = tag.Digest
	}
	m := state.Manifests.Get(snap, repo+"@"+digest)
	if m == nil { // a release may name a copy by the short name that its user wrote
		m = state.Manifests.Get(snap, ref.Reference{Repository: repo}.Mirror()+"@"+digest)
	}
	if m == nil {
		return registry.Manifest{}, x.unknown(snap, repo)
	}
	return fromModel(m), nil
}

func (x Index) unknown(snap *state.Snapshot, repo string) error {
	for range state.Manifests.By(snap, "repo", repo) {
		return registry.ErrManifestUnknown
	}
	return registry.ErrNameUnknown
}

func fromModel(m *model.Manifest) registry.Manifest {
	return registry.Manifest{Repository: m.Repo, Digest: ref.Digest(m.Digest), MediaType: m.MediaType, Size: m.Size,
		ArtifactType: m.ArtifactType, Subject: ref.Digest(m.Subject), Annotations: m.Annotations,
		Blobs: digests[ref.Digest](m.Blobs), Manifests: digests[ref.Digest](m.Manifests), PushedBy: m.By, PushedAt: m.PushedAt}
}

func digests[To, From ~string](list []From) []To {
	var out []To
	for _, d := range list {
		out = append(out, To(d))
	}
	return out
}

// Tags implements registry.Index.
func (x Index) Tags(ctx context.Context, repo string) ([]registry.Tag, error) {
	newest := x.current(ctx)
	snap := x.Store.Snapshot()
	var out []registry.Tag
	for t := range state.Tags.By(snap, "repo", repo) {
		out = append(out, tagFromModel(t))
	}
	if len(out) == 0 && x.unknown(snap, repo) == registry.ErrNameUnknown {
		if !newest {
			return nil, errUncertain
		}
		return nil, registry.ErrNameUnknown
	}
	return out, nil
}

// Repositories implements registry.Index.
func (x Index) Repositories(context.Context) ([]string, error) {
	var out []string
	for m := range state.Manifests.All(x.Store.Snapshot()) { // ordered by repository@digest
		if len(out) == 0 || out[len(out)-1] != m.Repo {
			out = append(out, m.Repo)
		}
	}
	return out, nil
}

// Referrers implements registry.Index.
func (x Index) Referrers(_ context.Context, repo string, subject ref.Digest) ([]registry.Manifest, error) {
	var out []registry.Manifest
	for m := range state.Manifests.By(x.Store.Snapshot(), "subject", repo+"@"+string(subject)) {
		out = append(out, fromModel(m))
	}
	return out, nil
}

// PutManifest implements registry.Index.
func (x Index) PutManifest(ctx context.Context, m registry.Manifest, tag string) error {
	c := &command.PutManifest{Manifest: model.Manifest{Repo: m.Repository, Digest: string(m.Digest), MediaType: m.MediaType,
		ArtifactType: m.ArtifactType, Size: m.Size, Subject: string(m.Subject), Blobs: digests[string](m.Blobs),
		Manifests: digests[string](m.Manifests), Annotations: m.Annotations, PushedAt: m.PushedAt, By: m.PushedBy}}
	if tag != "" {
		c.Tags = []string{tag}
	}
	return x.propose(ctx, c)
}

// DeleteManifest implements registry.Index. The log refuses only the manifest that a release names. If that is an index, the
// layers belong to those in it.
func (x Index) DeleteManifest(ctx context.Context, repo string, d ref.Digest) error {
	if !x.current(ctx) {
		return fmt.Errorf("%w: no master can confirm that the manifest is unused", blob.ErrUnavailable)
	}
	snap, seen := x.Store.Snapshot(), map[string]bool{}
	var contains func(index string) bool // directly or in another index
	contains = func(index string) bool {
		m := state.Manifests.Get(snap, repo+"@"+index)
		if m == nil || seen[index] {
			return false
		}
		seen[index] = true
		return slices.Contains(m.Manifests, string(d)) || slices.ContainsFunc(m.Manifests, contains)
	}
	for r := range state.Releases.All(snap) {
		if contains(r.Digest) {
			return fmt.Errorf("%w: manifest %s@%s is a part of the image of release %d of %s", registry.ErrDenied, repo, d, r.Version, r.App)
		}
	}
	return x.propose(ctx, &command.DeleteManifest{Repo: repo, Digest: string(d), At: time.Now().UTC()})
}

// Tag implements registry.Index.
func (x Index) Tag(ctx context.Context, repo, tag string, d ref.Digest) error {
	m, err := x.Manifest(ctx, repo, string(d))
	if err != nil {
		return err
	}
	return x.PutManifest(ctx, m, tag)
}

// Untag implements registry.Index.
func (x Index) Untag(ctx context.Context, repo, tag string) error {
	return x.propose(ctx, &command.DeleteTag{Repo: repo, Name: tag})
}

// Wanted returns the blobs that the index refers to.
func (x Index) Wanted() peer.Wanted {
	snap := x.Store.Snapshot()
	return peer.Wanted{
		Digests: func(yield func(ref.Digest) bool) {
			for m := range state.Manifests.All(snap) {
				for _, d := range append([]string{m.Digest}, m.Blobs...) {
					if !yield(ref.Digest(d)) {
						return
					}
				}
			}
		},
		Await: func(ctx context.Context) { _ = snap.Wait(ctx, state.Manifests.Name) },
	}
}

// Lacking returns the apps with instances whose image has one of the lost blobs, ordered by id.
func Lacking(snap *state.Snapshot, lost map[ref.Digest]bool) (apps []string) {
	if len(lost) == 0 {
		return nil
	}
	parts := map[string][]string{} // by digest of a manifest
	for m := range state.Manifests.All(snap) {
		parts[m.Digest] = slices.Concat(parts[m.Digest], m.Blobs, m.Manifests)
	}
	var lacks func(digest string) bool // ends, since a manifest cannot contain its own digest
	lacks = func(digest string) bool { return lost[ref.Digest(digest)] || slices.ContainsFunc(parts[digest], lacks) }
	for a := range state.Apps.All(snap) {
		if r := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release)); r != nil && a.Instances > 0 && lacks(r.Digest) {
			apps = append(apps, a.ID)
		}
	}
	return apps
}

// GivenUp returns a function that reports whether a blob is lost, and Lacking names no app for it.
func GivenUp(lost func() map[ref.Digest]bool) func(*state.Snapshot, ref.Digest) bool {
	return func(snap *state.Snapshot, d ref.Digest) bool {
		return lost()[d] && len(Lacking(snap, map[ref.Digest]bool{d: true})) == 0
	}
}

// propose proposes c and converts errors to those of the registry.
func (x Index) propose(ctx context.Context, c command.Command) error {
	_, err := command.Do(ctx, x.Proposer, c)
	var e *model.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &e) && e.Code == model.CodeNotFound:
		return registry.ErrManifestUnknown
	case errors.As(err, &e):
		return fmt.Errorf("%w: %w", registry.ErrDenied, err)
	}
	return fmt.Errorf("%w: %w", blob.ErrUnavailable, err)
}

// Configs reads the configurations of images. It implements api.Images.
type Configs struct {
	Index Index
	Blobs registry.Blobs
}

// maxConfig limits the documents that Configs reads, in bytes.
const maxConfig = 4 << 20

// Config returns the configuration of an image; of an index, the first one that says anything,
// since the index may also have signatures and the like.
func (c Configs) Config(ctx context.Context, repo, digest string) (api.ImageConfig, error) {
	m, err := c.Index.Manifest(ctx, repo, digest)
	if err != nil {
		return api.ImageConfig{}, err
	}
	for _, child := range m.Manifests {
		found, err := c.Config(ctx, repo, string(child))
		if err != nil || len(found.Labels)+len(found.Exposed)+len(found.Cmd) > 0 || found.Check != nil {
			return found, err
		}
	}
	if len(m.Manifests) > 0 {
		return api.ImageConfig{}, nil
	}
	var manifest registry.Document
	if err := c.read(ctx, m.Digest, &manifest); err != nil || manifest.Config == nil {
		return api.ImageConfig{}, err
	}
	return c.config(ctx, manifest.Config.Digest)
}

// config reads the configuration with a digest.
func (c Configs) config(ctx context.Context, d ref.Digest) (api.ImageConfig, error) {
	var doc struct {
		Config struct {
			Labels       map[string]string
			ExposedPorts map[string]struct{} // 5432/tcp
			Cmd          []string
			Healthcheck  struct {
				Test                           []string
				Interval, Timeout, StartPeriod time.Duration
				Retries                        int
			}
		}
	}
	err := c.read(ctx, d, &doc)
	h := doc.Config.Healthcheck
	return api.ImageConfig{Labels: doc.Config.Labels, Exposed: slices.Sorted(maps.Keys(doc.Config.ExposedPorts)),
		Cmd: doc.Config.Cmd, Check: model.DockerCheck(h.Test, h.Interval, h.Timeout, h.StartPeriod, h.Retries)}, err
}

func (c Configs) read(ctx context.Context, d ref.Digest, into any) error {
	content, err := c.Blobs.Open(ctx, d)
	if err != nil {
		return model.Errorf(model.CodeUnavailable, "a blob of the image cannot be read").Because("blob %s: %v", d, err).
			Try("push the image again, or wait for the masters to be back")
	}
	defer content.Close()
	return json.NewDecoder(io.LimitReader(content, maxConfig)).Decode(into)
}
