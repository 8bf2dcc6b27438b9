package api

import (
	"cmp"
	"encoding/json"
	"slices"

	"appliance/raft/model"
	"appliance/raft/state"
)

// promotedTemplate returns the spec with which a release becomes one of the app with an id, in another environment. It
// refuses one that would lead that app to the data of the release's own.
func promotedTemplate(snap *state.Snapshot, rel *model.Release, id string) (model.AppSpec, error) {
	template := templateOf(rel)
	if err := cmp.Or(checkEnvNotFilled(snap, rel, id), checkOwnVolumes(snap, rel, id)); err != nil || template.Marathon == nil {
		return template, err
	}
	var doc map[string]json.RawMessage // its id decides which of Marathon's groups has the app
	err := json.Unmarshal(template.Marathon, &doc)
	if _, has := doc["id"]; has {
		doc["id"], _ = json.Marshal(id) // a string cannot fail
		template.Marathon, err = json.Marshal(doc)
	}
	return template, err
}

// checkEnvNotFilled refuses a release in which Marathon's API has replaced {env} for good: that API shows the filled
// values, and gets them back. Other releases tell where {env} was: those of the same app, and of the app with an id.
func checkEnvNotFilled(snap *state.Snapshot, rel *model.Release, id string) error {
	if rel.Spec.Marathon == nil {
		return nil
	}
	env, _ := model.SplitAppID(rel.App)
	values := templateOf(rel).EnvFields()
	for _, app := range []string{rel.App, id} {
		for other := range state.Releases.By(snap, "app", app) {
			for _, marked := range templateOf(other).EnvFields() {
				if filled := model.FillEnv(marked, env); filled != marked && slices.Contains(values, filled) && !slices.Contains(values, marked) {
					return model.Errorf(model.CodeConflict, "%s would get a value that is meant for %s", id, env).
						Because("release %d of %s was made through Marathon's API, which has filled in an {env} of release %d of %s", rel.Version, rel.App, other.Version, app).
						Try("deploy the app's file again, and promote that")
				}
			}
		}
	}
	return nil
}

// checkOwnVolumes refuses a promotion after which the app with an id would begin to write to a volume of the promoted release.
// For specs that say which volumes are shared the log decides. Those of Marathon's API do not, and have lost their {env}.
func checkOwnVolumes(snap *state.Snapshot, rel *model.Release, id string) error {
	if rel.Spec.DeclaresShared() {
		return nil
	}
	env, _ := model.SplitAppID(id)
	var present []model.VolumeMount
	if r := state.PresentRelease(snap, id); r != nil {
		present = r.Spec.Volumes
	}
	for _, m := range templateOf(rel).InEnv(env).Volumes {
		if m.Name == "" && m.Shared || m.HostPath != "" && rel.Spec.PinnedTo() == "" { // that is meant, or may be another node's
			continue
		}
		place := cmp.Or(m.Name, m.Outside())
		same := func(o model.VolumeMount) bool { return cmp.Or(o.Name, o.Outside()) == place }
		if place != "" && !m.ReadOnly && slices.ContainsFunc(rel.Spec.Volumes, same) && !slices.ContainsFunc(present, same) {
			return model.Errorf(model.CodeConflict, "%s would write to %s, as %s does", id, place, rel.App).
				Because("its name has no {env} in release %d; a change through Marathon's API fills that in", rel.Version).
				Try("deploy the app's file again, with {env} in that name, and promote that; if both are meant to have these files, create %s with them first", id)
		}
	}
	return nil
}
