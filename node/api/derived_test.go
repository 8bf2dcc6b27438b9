package api_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// These tests are about releases that are derived from another one: by restart, promote, rollback, run and a deployment
// without a file.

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
	return state.PresentRelease(h.Store.Snapshot(), app).Spec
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

// changedByMarathon gives the app web of test a release as that API makes it: without a template.
func (h *fixture) changedByMarathon() {
	spec := h.spec("/test/web")
	spec.Marathon = []byte(`{"id": "/test/web"}`)
	h.Must(&command.CreateRelease{Release: model.Release{App: spec.ID, Spec: spec, Digest: digest}, Instances: 1, Deployment: model.Deployment{ID: "changed"}})
	h.succeed(spec.ID)
}

func TestPromotionAfterAChangeByMarathon(t *testing.T) {
	for fields, want := range map[string]int{
		`"volumes": [{"name": "db-{env}", "path": "/data", "readOnly": true}]`:   http.StatusConflict,
		`"volumes": [{"name": "db", "path": "/data"}]`:                           http.StatusConflict,
		`"volumes": [{"nfs": "files:/db", "path": "/data"}]`:                     http.StatusConflict,
		`"volumes": [{"hostPath": "/srv/db-{env}", "path": "/data"}]`:            http.StatusConflict,
		`"env": {"DATABASE": "db.{env}"}`:                                        http.StatusConflict,
		`"volumes": [{"nfs": "files:/photos", "path": "/data", "shared": true}]`: http.StatusOK,
		`"volumes": [{"hostPath": "/var/log/web", "path": "/data"}]`:             http.StatusOK,
		`"env": {"DATABASE": "db"}`:                                              http.StatusOK,
	} {
		h := newFixture(t)
		raiseLevel(h)
		h.deployed(t, "test", `{"image": "web", `+fields+`}`)
		h.changedByMarathon()
		if resp := h.call(t, "POST", "/promote", `{"app": "web", "from": "test", "to": "production"}`, nil); resp.StatusCode != want {
			t.Errorf("%s: %s", fields, resp.Status)
		} else if want == http.StatusOK && string(h.spec("/production/web").Marathon) != `{"id":"/production/web"}` {
			t.Errorf("its document is %s", h.spec("/production/web").Marathon)
		}
	}
}

func TestRollbackStartsNoSecondWriterOfAnExport(t *testing.T) {
	h := newFixture(t)
	raiseLevel(h)
	for _, step := range [][2]string{{"test", "db"}, {"test", "db-test"}, {"production", "db"}} {
		h.deployed(t, step[0], `{"image": "web", "volumes": [{"nfs": "files:/`+step[1]+`", "path": "/data"}]}`)
	}
	var f api.Failure
	if h.call(t, "POST", "/rollback", `{"app": "web", "env": "test"}`, &f); !strings.Contains(fmt.Sprint(f.Error), "may not write to files:/db") {
		t.Error(f.Error)
	}
}

func TestImageWithoutSettingsKeepsTheVolumes(t *testing.T) {
	h := newFixture(t)
	h.push("web", "2", digest, "{}")
	h.deployed(t, "test", `{"image": "web:2", "volumes": [{"name": "db", "path": "/data"}]}`)
	resp := h.call(t, "POST", "/deploy", `{"app": "web", "env": "test"}`, nil)
	if spec := h.spec("/test/web"); resp.StatusCode != http.StatusOK || len(spec.Volumes) != 1 || spec.Image != "web" {
		t.Errorf("%s: %+v", resp.Status, spec)
	}
}

func TestPlanNamesTheVolumeThatChanges(t *testing.T) {
	h := newFixture(t)
	const spec = `{"image": "web", "volumes": [{"name": "a", "path": "/a"}, {"name": %q, "path": "/b"}]}`
	h.deployed(t, "test", fmt.Sprintf(spec, "b"))
	var plan api.Planned
	h.call(t, "POST", "/deploy", `{"app": "web", "env": "test", "plan": true, "spec": `+fmt.Sprintf(spec, "c")+`}`, &plan)
	if got := fmt.Sprintf("%s", plan.Changes); got != `[{volumes./b.name "b" "c"}]` {
		t.Error(got)
	}
}

func TestRunBesideTheWritersOfAVolume(t *testing.T) {
	for _, byMarathon := range []bool{false, true} {
		h := newFixture(t)
		raiseLevel(h)
		if byMarathon { // several instances, and no shared: true
			h.Must(&command.CreateRelease{Instances: 2, Deployment: model.Deployment{ID: "d"}, Release: model.Release{App: "/test/web", Digest: digest,
				Spec: model.AppSpec{ID: "/test/web", Image: "web", Instances: 2, Marathon: []byte("{}"), Volumes: []model.VolumeMount{{Name: "db", Path: "/data"}}}}})
		} else {
			h.deployed(t, "test", `{"image": "web", "volumes": [{"name": "db", "path": "/data", "size": 100}]}`)
		}
		var f api.Failure
		if resp := h.call(t, "POST", "/run", `{"app": "web", "env": "test"}`, &f); resp.StatusCode != http.StatusOK {
			t.Error(resp.Status, f.Error)
		}
	}
}
