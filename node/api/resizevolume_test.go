package api_test

import (
	"fmt"
	"net/http"
	"testing"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// A limit that the next instance would replace is refused.
func TestResizeVolumeOfAnAppWithASize(t *testing.T) {
	h := newFixture(t)
	h.Raise()
	h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: []string{"id-mm1"}, MaxBytes: 20 << 20}})
	h.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Explicit: true, Volumes: []model.VolumeMount{{Name: "data", Path: "/data", Size: 18}}})
	if resp := h.call(t, http.MethodPost, "/volumes/resize", `{"name": "data", "maxBytes": 0}`, nil); resp.StatusCode != http.StatusConflict {
		t.Errorf("while the app has no instance: status %d", resp.StatusCode)
	}
	h.Run("db.1", "/test/db", "mm1")
	for size, allowed := range map[uint64]bool{0: false, 17 << 20: false, 18 << 20: true, 1 << 30: true} {
		resp := h.call(t, http.MethodPost, "/volumes/resize", fmt.Sprintf(`{"name": "data", "maxBytes": %d}`, size), nil)
		if now := state.Volumes.Get(h.Store.Snapshot(), "data").MaxBytes; (resp.StatusCode == http.StatusConflict) == allowed || (now == size) != allowed {
			t.Errorf("%d: status %d, the limit is %d", size, resp.StatusCode, now)
		}
	}
}
