package api

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// Planned is the answer to a deployment with Plan: what it would change.
type Planned struct {
	App       string `json:"app"`
	Release   uint64 `json:"release"`   // present one, 0: none
	Instances int    `json:"instances"` // present number
	// Stable reports whether the present release has succeeded.
	Stable bool `json:"stable"`
	// Deployment is the one in progress, if any.
	Deployment string   `json:"deployment,omitempty"`
	Changes    []Change `json:"changes,omitempty"`
	// Exposed has the ports that the image exposes, such as 5432/tcp; Cmd and Check are
	// its own, whether or not the release uses them.
	Exposed []string     `json:"exposed,omitempty"`
	Cmd     []string     `json:"cmd,omitempty"`
	Check   *model.Check `json:"check,omitempty"`
}

// Change is a field of the release that would be another one. The values are JSON, and absent
// if the field is.
type Change struct {
	Field string          `json:"field"` // such as env.GREETING, or digest of the image
	From  json.RawMessage `json:"from,omitempty"`
	To    json.RawMessage `json:"to,omitempty"`
}

// plan compares a release with the present one of its app. It is refused if the release would
// be. An image of another registry is fetched, so the deployment need not do that.
func (s *Server) plan(ctx context.Context, next *command.CreateRelease) (any, error) {
	if err := s.Proposer.admit(ctx, next); err != nil {
		return nil, err
	}
	snap := s.Store.Snapshot()
	out := Planned{App: next.Release.App}
	var old model.Release
	if a := state.Apps.Get(snap, out.App); a != nil {
		out.Release, out.Instances, out.Stable, out.Deployment = a.Release, a.Instances, a.Stable == a.Release, a.Deployment
		if rel := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release)); rel != nil {
			old = *rel
			old.Spec.Instances = a.Instances
		}
	}
	image, err := s.Proposer.imageConfig(ctx, &next.Release)
	if err != nil {
		return nil, err
	}
	out.Exposed, out.Cmd, out.Check = image.Exposed, image.Cmd, image.Check
	out.Changes, err = changes(&old, &next.Release)
	return out, err
}

func changes(from, to *model.Release) ([]Change, error) {
	var sides [2]any
	for i, r := range []*model.Release{from, to} {
		mounts := map[string]model.VolumeMount{} // by path, so that a change of any is shown
		for _, m := range r.Spec.Volumes {
			mounts[m.Path] = m
		}
		raw, err := json.Marshal(struct {
			Digest  string                       `json:"digest,omitempty"`
			Volumes map[string]model.VolumeMount `json:"volumes,omitempty"`
			*model.AppSpec
		}{r.Digest, mounts, &r.Spec})
		if err != nil {
			return nil, err
		}
		dec := json.NewDecoder(bytes.NewReader(raw))
		dec.UseNumber()
		if err := dec.Decode(&sides[i]); err != nil {
			return nil, err
		}
	}
	return compare(nil, "", sides[0], sides[1])
}

// compare appends the fields in which two JSON values differ. Lists count as one value.
func compare(out []Change, at string, from, to any) ([]Change, error) {
	a, object := from.(map[string]any)
	b, both := to.(map[string]any)
	if !object && !both {
		old, err := encoded(from)
		if err != nil {
			return out, err
		}
		now, err := encoded(to)
		if !bytes.Equal(old, now) {
			out = append(out, Change{at, old, now})
		}
		return out, err
	}
	names := slices.Collect(maps.Keys(a))
	for name := range b {
		if _, known := a[name]; !known {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	for _, name := range names {
		path := name
		if at != "" {
			path = at + "." + name
		}
		var err error
		if out, err = compare(out, path, a[name], b[name]); err != nil {
			return out, err
		}
	}
	return out, nil
}

func encoded(v any) (json.RawMessage, error) {
	if v == nil {
		return nil, nil
	}
	return json.Marshal(v)
}
