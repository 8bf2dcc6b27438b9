package api_test

import (
	"context"
	"net/http"
	"slices"
	"testing"

	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
)

// The answer has what living masters have freed, and which masters will do it
// later.
func TestRemoveVolume(t *testing.T) {
	h := newFixture(t)
	h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
	if resp := h.call(t, http.MethodDelete, "/volumes/data", "", nil); resp.StatusCode != http.StatusConflict {
		t.Errorf("during an upgrade: %d", resp.StatusCode)
	}
	h.Raise()
	h.Must(&command.RegisterNode{Node: model.Node{ID: "id-ms2", Name: "mm2", Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks}})
	before := h.Store.Snapshot()
	go func() { // mm1 deletes its copy
		if before.Wait(context.Background(), state.RemovedVolumes.Name) == nil {
			h.Must(&command.VolumeFreed{Identity: "data", Node: "id-mm1", Bytes: 7 << 20, At: commandtest.Start})
		}
	}()
	var out api.VolumeRemoved
	h.call(t, http.MethodDelete, "/volumes/data", "", &out)
	if out.Removed != "data" || out.Freed != 7<<20 || !slices.Equal(out.Waiting, []string{"mm2"}) {
		t.Errorf("%+v", out)
	}
}
