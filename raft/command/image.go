package command

import (
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// maxTagHistory is how many previous digests of a tag are kept.
const maxTagHistory = 20

// levelPushedAgain is the protocol level from which a manifest that is put again counts as new.
const levelPushedAgain = 3

// PutManifest adds a manifest and sets tags to it. For one that is known the time
// changes, which begins its grace period again: a release is about to use it.
type PutManifest struct {
	Manifest model.Manifest `json:"manifest"`
	Tags     []string       `json:"tags,omitempty"`
}

func (c *PutManifest) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	m := c.Manifest
	switch old := state.Manifests.Get(&tx.Snapshot, m.Key()); {
	case old == nil:
		state.Manifests.Put(tx, index, &m)
		record(tx, index, m.PushedAt, "image", m.Repo, "got "+m.Digest, map[string]string{"by": m.By})
	case m.PushedAt.After(old.PushedAt) && ClusterLevel(&tx.Snapshot) >= levelPushedAgain:
		next := *old
		next.PushedAt = m.PushedAt
		state.Manifests.Put(tx, index, &next)
	}
	for _, name := range c.Tags {
		tag := model.Tag{Repo: m.Repo, Name: name, Digest: m.Digest, PushedAt: m.PushedAt}
		if old := state.Tags.Get(&tx.Snapshot, tag.Key()); old != nil {
			tag.History = old.History
			if old.Digest != m.Digest {
				tag.History = append([]string{old.Digest}, old.History...)
			}
		}
		if len(tag.History) > maxTagHistory {
			tag.History = tag.History[:maxTagHistory]
		}
		state.Tags.Put(tx, index, &tag)
	}
	return nil, nil
}

// DeleteManifest removes a manifest and its tags. It is refused if a release
// uses the manifest.
type DeleteManifest struct {
	Repo   string    `json:"repo"`
	Digest string    `json:"digest"`
	At     time.Time `json:"at"`
	// UnusedAt, if given, is the index of the state in which nothing needed the manifest. If manifests, tags or releases
	// have changed since, the command does nothing.
	UnusedAt uint64 `json:"unusedAt,omitempty" level:"12"`
}

// LevelUnusedAt is the protocol level of DeleteManifest.UnusedAt.
const LevelUnusedAt = 12

func (c *DeleteManifest) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	if s := &tx.Snapshot; c.UnusedAt != 0 && max(state.Manifests.Index(s), state.Tags.Index(s), state.Releases.Index(s)) > c.UnusedAt {
		return nil, nil
	}
	key := c.Repo + "@" + c.Digest
	for r := range state.Releases.All(&tx.Snapshot) {
		if r.Digest == c.Digest {
			return nil, model.Errorf(model.CodeConflict, "manifest %s is in use", key).Because("release %d of %s runs it", r.Version, r.App)
		}
	}
	if !state.Manifests.Delete(tx, index, key) {
		return nil, model.Errorf(model.CodeNotFound, "manifest %s is not known", key)
	}
	for _, t := range collect(state.Tags.By(&tx.Snapshot, "repo", c.Repo)) {
		if t.Digest == c.Digest {
			state.Tags.Delete(tx, index, t.Key())
		}
	}
	record(tx, index, c.At, "image", c.Repo, "lost "+c.Digest, nil)
	return nil, nil
}

// DeleteTag removes one tag; the manifest stays.
type DeleteTag struct {
	Repo string `json:"repo"`
	Name string `json:"name"`
}

func (c *DeleteTag) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	if !state.Tags.Delete(tx, index, c.Repo+":"+c.Name) {
		return nil, model.Errorf(model.CodeNotFound, "tag %s:%s is not known", c.Repo, c.Name)
	}
	return nil, nil
}
