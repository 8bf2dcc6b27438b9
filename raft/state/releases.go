package state

import "appliance/raft/model"

// PresentRelease returns the release that the app with an id shall run, nil if there is no such app.
func PresentRelease(s *Snapshot, app string) *model.Release {
	if a := Apps.Get(s, app); a != nil {
		return Releases.Get(s, model.ReleaseKey(app, a.Release))
	}
	return nil
}
