package api_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/registry"
	"appliance/registry/mirror"
	"appliance/registry/ref"
	"appliance/sched"
)

// stored has only the images that are in the state, each with a health check.
type stored struct{ *fixture }

func (s stored) Config(ctx context.Context, repo, digest string) (api.ImageConfig, error) {
	if state.Manifests.Get(s.Store.Snapshot(), repo+"@"+digest) == nil {
		return api.ImageConfig{}, registry.ErrManifestUnknown
	}
	return images(s).Config(ctx, "checked", digest)
}

// A master fetches the image, and the node that deploys it learns of that a moment later.
func TestImageThatWasJustFetchedKeepsItsCheck(t *testing.T) {
	h := newFixture(t)
	h.server.Proposer = &api.Admission{Next: h.Cluster, Store: h.Store, Admit: sched.Admit, Images: stored{h}, Sync: cluster{h}.Sync,
		Fetch: func(_ context.Context, image ref.Reference) (ref.Digest, error) {
			h.late = []command.Command{&command.PutManifest{Manifest: model.Manifest{Repo: image.Local(), Digest: digest}}}
			return digest, nil
		}}
	h.call(t, "POST", "/deploy", `{"app": "db", "env": "test", "image": "example.org/db:1"}`, nil)
	if rel := state.Releases.Get(h.Store.Snapshot(), model.ReleaseKey("/test/db", 1)); rel == nil || len(rel.Spec.Checks) != 1 {
		t.Errorf("%+v", rel)
	}
}

// An image that the cluster's registry does not have comes from another one,
// once. A missing tag of an own image never does.
func TestImagesOfOtherRegistries(t *testing.T) {
	h := newFixture(t)
	h.push("private.example.org/team/app", "v1", digest, "") // as `appliance push` does
	other := strings.Replace(digest, "0", "f", 1)
	var fetched []string
	pending := true
	h.server.Proposer = &api.Admission{Next: h.Cluster, Store: h.Store, Admit: sched.Admit, Images: images{h}, Sync: cluster{h}.Sync,
		Fetch: func(_ context.Context, image ref.Reference) (ref.Digest, error) {
			fetched = append(fetched, image.String())
			if pending {
				return "", model.Errorf(model.CodePending, "wait")
			}
			return ref.Digest(other), nil
		}}
	var f api.Failure
	if resp := h.call(t, "POST", "/deploy", `{"app": "db", "env": "test", "image": "postgres:17"}`, &f); resp.StatusCode != 503 || f.Error.Code != model.CodePending {
		t.Fatalf("%s %v", resp.Status, f.Error)
	}
	if state.Apps.Get(h.Store.Snapshot(), "/test/db") != nil {
		t.Fatal("an app without an image")
	}
	pending = false
	for _, tc := range []struct{ image, digest string }{{"postgres:17", other}, {"ghcr.io/team/db:2", other}, {"web", digest}, {"127.0.0.1:5000/web", digest},
		{"private.example.org/team/app:v1", digest}} {
		var acc api.Accepted
		if resp := h.call(t, "POST", "/deploy", `{"app": "db", "env": "test", "image": "`+tc.image+`"}`, &acc); resp.StatusCode != 200 || acc.Digest != tc.digest {
			t.Errorf("%s: %s %+v", tc.image, resp.Status, acc)
		}
	}
	if resp := h.call(t, "POST", "/deploy", `{"app": "db", "env": "test", "image": "web:typo"}`, nil); resp.StatusCode != 404 {
		t.Error("a missing tag of an own image:", resp.Status)
	}
	if resp := h.call(t, "POST", "/deploy", `{"app": "db", "env": "test", "image": "127.0.0.1:5000/missing"}`, nil); resp.StatusCode != 404 {
		t.Error("an image that is named with the address of the cluster's registry, and is not there:", resp.Status)
	}
	h.call(t, "POST", "/deploy", `{"app": "copy", "env": "test", "image": "127.0.0.1:5000/web"}`, nil)
	if a := state.Apps.Get(h.Store.Snapshot(), "/test/copy"); a == nil || a.Instances != 2 {
		t.Errorf("the spec in the image has no effect if the registry's address is in its name: %+v", a)
	}
	if want := "postgres:17 postgres:17 ghcr.io/team/db:2"; strings.Join(fetched, " ") != want {
		t.Errorf("fetched %q, want %q", fetched, want)
	}
	for image, want := range map[string]api.FoundImage{"web": {Repo: "web", Digest: digest}, "localhost:5000/web": {Repo: "web", Digest: digest},
		"192.0.2.1:5000/web": {Repo: "web", Digest: digest}, "mm1:5000/web": {Repo: "web", Digest: digest}, "ghcr.io/team/base:1": {Repo: "ghcr.io/team/base", Digest: other}} {
		var found api.FoundImage
		if h.call(t, "POST", "/images/fetch", `{"image": "`+image+`"}`, &found); found != want {
			t.Errorf("%s is at %+v", image, found)
		}
	}
	fetched = nil
	if resp := h.call(t, "POST", "/restart", `{"app": "db", "env": "test"}`, nil); resp.StatusCode != 200 || fetched != nil {
		t.Errorf("a restart: %s, fetched %q", resp.Status, fetched)
	}
}

// logins are the registries of a test.
type logins map[string]*mirror.Host

func (l logins) Registries() (out []*mirror.Host, err error) {
	for _, h := range l {
		out = append(out, h)
	}
	return out, nil
}

func (l logins) PutRegistry(_ context.Context, _ command.Proposer, h *mirror.Host) error {
	l[h.Name] = h
	return nil
}

func (l logins) RemoveRegistry(_ context.Context, _ command.Proposer, name string) error {
	delete(l, name)
	return nil
}

// local is call for a request of this machine: passwords need TLS from others.
func (h *fixture) local(t *testing.T, method, path, body string) *http.Response {
	t.Helper()
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, api.Prefix+path, strings.NewReader(body))
	r.RemoteAddr = "127.0.0.1:9"
	h.server.Handler().ServeHTTP(w, r)
	return w.Result()
}

func TestRegistriesNeverShowPasswords(t *testing.T) {
	h := newFixture(t)
	all := logins{}
	h.server.Registries = all
	for _, call := range [][]string{{"POST", "/registries", `{"name": "ghcr.io", "user": "ci", "password": "hunter2"}`}, {"GET", "/registries", ""},
		{"POST", "/registries", `{"pasword": "hunter2"}`}} {
		resp := h.local(t, call[0], call[1], call[2])
		body := new(strings.Builder)
		resp.Write(body)
		if strings.Contains(body.String(), "hunter2") || resp.StatusCode == 200 && !strings.Contains(body.String(), "ghcr.io") {
			t.Errorf("%s %s: %s", call[0], call[1], body)
		}
	}
	if resp := h.call(t, "POST", "/registries", `{"name": "ghcr.io", "user": "ci", "password": "hunter2"}`, nil); resp.StatusCode != http.StatusForbidden {
		t.Error("a password without TLS:", resp.Status)
	}
	for _, need := range h.needs {
		if !need.Operator || !need.Write {
			t.Errorf("%+v is enough", need)
		}
	}
	if resp := h.call(t, "DELETE", "/registries/ghcr.io", "", nil); resp.StatusCode != http.StatusOK || len(all) > 0 {
		t.Error(resp.Status, all)
	}
}

// Logins are stored as secrets, which apps and `secret` must not reach.
func TestRegistryLoginsAreNoSecretsOfApps(t *testing.T) {
	h := newFixture(t)
	name := model.RegistrySecrets + "ghcr.io"
	h.Must(&command.PutSecret{Secret: model.Secret{Name: name, Version: 1, Key: "k", Value: []byte("v"), Wrapped: []byte("w")}})
	if resp := h.call(t, "POST", "/deploy", `{"app": "x", "env": "test", "spec": {"image": "web", "secrets": {"P": "`+name+`"}}}`, nil); resp.StatusCode != 400 {
		t.Error("an app gets the login:", resp.Status)
	}
	var list []api.SecretView
	if h.call(t, "GET", "/secrets", "", &list); len(list) > 0 {
		t.Error(list)
	}
	if resp := h.local(t, "POST", "/secrets", `{"name": "`+name+`", "value": "eA=="}`); resp.StatusCode != 400 {
		t.Error("it can be replaced:", resp.Status)
	}
	if resp := h.call(t, "DELETE", "/secrets/"+name, "", nil); resp.StatusCode != 404 {
		t.Error("it can be removed:", resp.Status)
	}
}

// An app without checks gets that of its image, if it runs the image's own program.
func TestCheckOfTheImage(t *testing.T) {
	for _, c := range []struct {
		name, spec string
		checks     int
	}{
		{"none", `{}`, 1},
		{"its own", `{"checks": [{"type": "command", "command": ["true"]}, {"type": "command", "command": ["true"]}]}`, 2},
		{"switched off", `{"checks": [{"type": "none"}]}`, 0},
		{"another program", `{"args": ["worker"]}`, 0},
		{"a job", `{"once": true}`, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newFixture(t)
			h.push("checked", "latest", digest, "")
			if resp := h.call(t, "POST", "/deploy", `{"app": "checked", "env": "production", "spec": `+c.spec+`}`, nil); resp.StatusCode != http.StatusOK {
				t.Fatal(resp.Status)
			}
			for _, again := range []string{"", "/restart"} {
				if again != "" {
					h.call(t, "POST", again, `{"app": "checked", "env": "production"}`, nil)
				}
				a := state.Apps.Get(h.Store.Snapshot(), "/production/checked")
				if rel := state.Releases.Get(h.Store.Snapshot(), model.ReleaseKey(a.ID, a.Release)); len(rel.Spec.Checks) != c.checks {
					t.Errorf("%d checks after %q: %+v", len(rel.Spec.Checks), again, rel.Spec.Checks)
				}
			}
		})
	}
}
