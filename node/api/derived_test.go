package api_test

import (
	"net/http"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// These tests are about releases that are derived from another one: by restart, promote and run.

// deployed deploys the app web with a spec, and lets that succeed.
func (h *fixture) deployed(t *testing.T, env, spec string) {
	t.Helper()
	var f api.Failure
	if resp := h.call(t, "POST", "/deploy", `{"app": "web", "env": "`+env+`", "spec": `+spec+`}`, &f); resp.StatusCode != http.StatusOK {
		t.Fatal(resp.Status, f.Error)
	}
	h.succeed("/" + env + "/web")
}

func (h *fixture) succeed(app string) {
	h.Must(&command.EndDeployment{ID: state.Apps.Get(h.Store.Snapshot(), app).Deployment, State: model.DeploymentSucceeded, At: time.Now()})
}

func (h *fixture) spec(app string) model.AppSpec {
	snap := h.Store.Snapshot()
	return state.Releases.Get(snap, model.ReleaseKey(app, state.Apps.Get(snap, app).Release)).Spec
}

func TestRestartNeedsNoNodeThatHadTheImage(t *testing.T) {
	h := newFixture(t)
	h.deployed(t, "test", `{"image": "192.0.2.12:5000/web"}`)
	h.Status("ms2", model.NodeDown)
	h.Must(&command.RemoveNode{Node: "id-ms2"})
	if resp := h.call(t, "POST", "/restart", `{"app": "web", "env": "test"}`, nil); resp.StatusCode != http.StatusOK || h.spec("/test/web").Image != "web" {
		t.Error(resp.Status, h.spec("/test/web").Image)
	}
}

func TestPromotionAfterAChangeByMarathonKeepsItsOwnVolume(t *testing.T) {
	for _, source := range []string{`"name": "db-{env}"`, `"nfs": "files:/db-{env}"`, `"hostPath": "/srv/db-{env}"`} {
		h := newFixture(t)
		raiseLevel(h)
		h.deployed(t, "test", `{"image": "web", "volumes": [{`+source+`, "path": "/data"}]}`)
		promote := func() int {
			return h.call(t, "POST", "/promote", `{"app": "web", "from": "test", "to": "production"}`, nil).StatusCode
		}
		if status := promote(); status != http.StatusOK {
			t.Fatal(source, status)
		}
		own, changed := h.spec("/production/web").Volumes[0], h.spec("/test/web")
		changed.Marathon = []byte("{}")
		h.Must(&command.CreateRelease{Release: model.Release{App: changed.ID, Spec: changed, Digest: digest}, Instances: 1, Deployment: model.Deployment{ID: "changed"}})
		h.succeed(changed.ID)
		if status, now := promote(), h.spec("/production/web").Volumes[0]; status != http.StatusConflict || now != own {
			t.Errorf("%d, %+v", status, now)
		}
	}
}

func TestRunBesideTheWriterOfAVolumeWithASize(t *testing.T) {
	h := newFixture(t)
	raiseLevel(h)
	h.deployed(t, "test", `{"image": "web", "volumes": [{"name": "db", "path": "/data", "size": 100}]}`)
	var f api.Failure
	if resp := h.call(t, "POST", "/run", `{"app": "web", "env": "test"}`, &f); resp.StatusCode != http.StatusOK {
		t.Error(resp.Status, f.Error)
	}
}
