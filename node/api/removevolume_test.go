package api_test

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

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

// A script can remove a volume right after it has stopped its app. That of an app which only restarts stays.
func TestRemoveVolumeOfAnAppThatStops(t *testing.T) {
	spec := model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}}
	stop := func(h *fixture) { h.Must(&command.DeleteApp{App: spec.ID, At: commandtest.Start}) }
	for name, c := range map[string]struct {
		before func(*fixture)
		ends   time.Duration
		status int
		why    string
	}{
		"runs":        {func(*fixture) {}, time.Second, http.StatusConflict, "stop the app first"},
		"restarts":    {func(h *fixture) { h.Stop("db.1") }, time.Second, http.StatusConflict, "stop the app first"},
		"has crashed": {func(h *fixture) { h.Observe("db.1", model.TaskFailed, nil) }, time.Minute, http.StatusConflict, "next instance"},
		"ends":        {stop, 10 * time.Second, http.StatusOK, ""},
		"ends slowly": {stop, time.Minute, http.StatusConflict, "still stopping"},
		"is deployed again": {func(h *fixture) { stop(h); time.AfterFunc(time.Second, func() { h.Deploy(spec) }) },
			10 * time.Second, http.StatusConflict, "stop the app first"},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := newFixture(t)
			h.Raise()
			h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
			h.Deploy(spec)
			h.Run("db.1", spec.ID, "ms1")
			c.before(h)
			defer time.AfterFunc(c.ends, func() { h.Observe("db.1", model.TaskKilled, nil) }).Stop()
			resp := h.call(t, http.MethodDelete, "/volumes/data", "", nil)
			body, _ := io.ReadAll(resp.Body)
			if resp.StatusCode != c.status || !strings.Contains(string(body), c.why) {
				t.Errorf("%s: %d %s", name, resp.StatusCode, body)
			}
		})
	}
}
