package api_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/discovery"
	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched"
)

// fixture is the API over a state without a log.
type fixture struct {
	*commandtest.Cluster
	server *api.Server
	images map[string]map[string]string // digest -> labels
	deny   error                        // the error of Authorize
	needs  []api.Need                   // the permissions that requests needed
	noSync error
	late   []command.Command // acknowledged elsewhere, and here only after the next Sync
	asOf   time.Time         // age of the state without a leader
}

const digest = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"

// newFixture returns a cluster with a master, two agents of test and one of
// production, and an image with an app spec.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	h := &fixture{Cluster: commandtest.New(), images: map[string]map[string]string{}}
	h.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1", Name: "house", VIP: "192.0.2.100", DefaultEnv: "test"}})
	h.Node("mm1", "192.0.2.1", model.RoleMaster)
	h.Node("ms1", "192.0.2.11", model.RoleAgent)
	h.Node("ms2", "192.0.2.12", model.RoleAgent)
	h.Must(&command.RegisterNode{Node: model.Node{ID: "id-ms3", Name: "ms3", Role: model.RoleAgent, Addr: "192.0.2.13", Status: model.NodeReady,
		Attributes: map[string]string{"env": "production"}, Capacity: model.Resources{CPUs: 4, Memory: 4096}}})
	h.push("web", "latest", digest, `{"instances": 2, "ports": [{"containerPort": 8000}], "routes": [{"host": "app-{env}"}]}`)
	log := slog.New(slog.DiscardHandler)
	h.server = &api.Server{Store: h.Store, Cluster: cluster{h}, Version: "v1", Log: log,
		Proposer:  &api.Admission{Next: h.Cluster, Store: h.Store, Admit: sched.Admit, Images: images{h}},
		Authorize: func(_ *http.Request, n api.Need) error { h.needs = append(h.needs, n); return h.deny }}
	return h
}

func (h *fixture) push(repo, tag, digest, spec string) {
	h.Must(&command.PutManifest{Manifest: model.Manifest{Repo: repo, Digest: digest, PushedAt: commandtest.Start}, Tags: []string{tag}})
	if spec != "" {
		h.images[digest] = map[string]string{api.SpecLabel: spec}
	}
}

// cluster is the fake node of the API.
type cluster struct{ *fixture }

func (cluster) Self() string           { return "id-mm1" }
func (cluster) Leader() string         { return "id-mm1" }
func (cluster) Fresh() bool            { return true }
func (cluster) Alive(node string) bool { return node != "id-ms2" }
func (cluster) VIPHolder() string      { return "id-mm1" }
func (cluster) Votes() []string        { return nil }
func (cluster) Warnings() []string     { return []string{"1 master: <b>join</b> more"} }

func (c cluster) Sync(context.Context) error {
	c.Must(c.late...)
	c.late = nil
	return c.noSync
}

func (c cluster) Confirm(ctx context.Context) (time.Time, bool) { return c.asOf, c.Sync(ctx) == nil }

func (c cluster) Catalog(context.Context) (*discovery.Table, error) {
	return discovery.Catalog(c.Store.Snapshot(), commandtest.NewLiveness()), nil
}

func (cluster) Logs(_ context.Context, t *model.Task, stream string, follow bool, tail int, w io.Writer) error {
	_, err := io.WriteString(w, t.ID+" "+stream+"\n")
	return err
}

func (cluster) Exec(w http.ResponseWriter, _ *http.Request, t *model.Task) error {
	_, err := io.WriteString(w, "in "+t.ID+", "+string(t.Status.State))
	return err
}

func (cluster) NewJoinToken(role model.Role, now time.Time) (string, model.JoinToken, error) {
	return "join-secret", model.JoinToken{ID: "j1", Role: role, CreatedAt: now}, nil
}

func (cluster) NewAPIToken(now time.Time) (string, model.APIToken, error) {
	return "api-secret", model.APIToken{ID: "a1", CreatedAt: now}, nil
}

type images struct{ *fixture }

func (i images) Config(_ context.Context, repo, digest string) (api.ImageConfig, error) {
	out := api.ImageConfig{Labels: i.fixture.images[digest], Exposed: []string{"5432/tcp"}}
	if repo == "checked" {
		out.Check = model.DockerCheck([]string{"CMD-SHELL", "curl -f localhost"}, 0, 0, 0, 0)
	}
	return out, nil
}

// call sends a request and decodes the answer into out unless that is nil.
func (h *fixture) call(t *testing.T, method, path, body string, out any) *http.Response {
	t.Helper()
	w := httptest.NewRecorder()
	h.server.Handler().ServeHTTP(w, httptest.NewRequest(method, api.Prefix+path, strings.NewReader(body)))
	resp := w.Result()
	if out != nil {
		if err := json.NewDecoder(resp.Body).Decode(out); err != nil {
			t.Fatalf("%s %s: %v", method, path, err)
		}
	}
	return resp
}

func TestDeployFromTheImage(t *testing.T) {
	h := newFixture(t)
	var acc api.Accepted
	if resp := h.call(t, "POST", "/deploy", `{"app": "web", "env": "test"}`, &acc); resp.StatusCode != 200 {
		t.Fatal(resp.Status)
	}
	if acc.App != "/test/web" || acc.Release != 1 || acc.Digest != digest || acc.Deployment == "" {
		t.Errorf("%+v", acc)
	}
	if want := (api.Need{Write: true, Deploy: "test"}); h.needs[0] != want {
		t.Errorf("it asked for %+v, want %+v", h.needs[0], want)
	}
	var v api.AppView
	h.call(t, "GET", "/apps/test/web", "", &v)
	if v.Instances != 2 || v.Hosts[0] != "app-test" || v.Deploying == nil {
		t.Errorf("%+v", v)
	}
}

func TestPromoteTakesTheDigestAndFillsTheEnvironment(t *testing.T) {
	h := newFixture(t)
	h.call(t, "POST", "/deploy", `{"app": "web", "env": "test"}`, nil)
	var f api.Failure
	if resp := h.call(t, "POST", "/promote", `{"app": "web", "from": "test", "to": "production"}`, &f); resp.StatusCode != 409 {
		t.Errorf("a release without a successful deployment: %s %v", resp.Status, f.Error)
	}
	d := state.Apps.Get(h.Store.Snapshot(), "/test/web").Deployment
	h.Must(&command.EndDeployment{ID: d, State: model.DeploymentSucceeded, At: time.Now()})
	h.push("web", "latest", strings.Replace(digest, "0", "f", 1), "") // the tag moves
	var acc api.Accepted
	if resp := h.call(t, "POST", "/promote", `{"app": "web", "from": "test", "to": "production"}`, &acc); resp.StatusCode != 200 || acc.Digest != digest {
		t.Errorf("%s %+v", resp.Status, acc)
	}
	var v api.AppView
	h.call(t, "GET", "/apps/production/web", "", &v)
	if v.Hosts[0] != "app-production" || v.Instances != 2 {
		t.Errorf("%+v", v)
	}
}

func TestPromotionMayNeedAReceipt(t *testing.T) {
	h := newFixture(t)
	h.Must(&command.PutEnvironment{Environment: model.Environment{Name: "production", RequireReceipt: true}})
	h.call(t, "POST", "/deploy", `{"app": "web", "env": "test"}`, nil)
	d := state.Apps.Get(h.Store.Snapshot(), "/test/web").Deployment
	end := func(passed bool) {
		h.Must(&command.EndDeployment{ID: d, State: model.DeploymentSucceeded, At: time.Now(), Receipt: &model.Receipt{Passed: passed}})
	}
	end(false)
	if resp := h.call(t, "POST", "/promote", `{"app": "web", "from": "test", "to": "production"}`, nil); resp.StatusCode != 403 {
		t.Error(resp.Status)
	}
	h.call(t, "POST", "/restart", `{"app": "web", "env": "test"}`, nil)
	d = state.Apps.Get(h.Store.Snapshot(), "/test/web").Deployment
	end(true)
	if resp := h.call(t, "POST", "/promote", `{"app": "web", "from": "test", "to": "production"}`, nil); resp.StatusCode != 200 {
		t.Error(resp.Status)
	}
}

// Every refusal has the right code and changes nothing.
func TestRefusals(t *testing.T) {
	cases := []struct {
		name, method, path, body string
		status                   int
		code                     model.Code
	}{
		{"unknown field", "POST", "/deploy", `{"app": "web", "env": "test", "imgae": "x"}`, 400, model.CodeInvalid},
		{"unknown field of the spec", "POST", "/deploy", `{"app": "web", "env": "test", "spec": {"instanses": 3}}`, 400, model.CodeInvalid},
		{"no JSON", "POST", "/deploy", `app=web`, 400, model.CodeInvalid},
		{"no body", "POST", "/deploy", ``, 400, model.CodeInvalid},
		{"a second document", "POST", "/deploy", `{"app": "web", "env": "test"} {"app": "web"}`, 400, model.CodeInvalid},
		{"too long", "POST", "/deploy", `{"app": "` + strings.Repeat("x", 2<<20) + `"}`, 400, model.CodeInvalid},
		{"no environment", "POST", "/deploy", `{"app": "web"}`, 400, model.CodeInvalid},
		{"two environments", "POST", "/deploy", `{"app": "/test/web", "env": "production"}`, 400, model.CodeInvalid},
		{"unknown environment", "POST", "/deploy", `{"app": "web", "env": "staging"}`, 404, model.CodeNotFound},
		{"unknown image", "POST", "/deploy", `{"app": "nothing", "env": "test"}`, 404, model.CodeNotFound},
		{"unknown tag", "POST", "/deploy", `{"app": "web", "env": "test", "image": "web:2"}`, 404, model.CodeNotFound},
		{"impossible constraint", "POST", "/deploy", `{"app": "web", "env": "test", "spec": {"image": "web", "constraints": [{"attribute": "x", "operator": "NEAR"}]}}`, 400, model.CodeInvalid},
		{"negative size", "POST", "/deploy", `{"app": "web", "env": "test", "instances": -1}`, 400, model.CodeInvalid},
		{"absurd size", "POST", "/deploy", `{"app": "web", "env": "test", "instances": 1000000}`, 400, model.CodeInvalid},
		{"scale of an unknown app", "POST", "/scale", `{"app": "web", "env": "test", "instances": 1}`, 404, model.CodeNotFound},
		{"rollback of an unknown app", "POST", "/rollback", `{"app": "web", "env": "test"}`, 404, model.CodeNotFound},
		{"restart of an unknown app", "POST", "/restart", `{"app": "web", "env": "test"}`, 404, model.CodeNotFound},
		{"stop of an unknown app", "POST", "/stop", `{"app": "web", "env": "test"}`, 404, model.CodeNotFound},
		{"stop of an environment", "POST", "/stop", `{"app": "/test"}`, 400, model.CodeInvalid},
		{"promote onto itself", "POST", "/promote", `{"app": "web", "from": "test", "to": "test"}`, 400, model.CodeInvalid},
		{"promote an unknown app", "POST", "/promote", `{"app": "web", "from": "test", "to": "production"}`, 404, model.CodeNotFound},
		{"drain of an unknown node", "POST", "/drain", `{"node": "ms9", "drain": true}`, 404, model.CodeNotFound},
		{"environment with a slash", "POST", "/environments", `{"name": "a/b"}`, 400, model.CodeInvalid},
		{"environment with a capital", "POST", "/environments", `{"name": "Test"}`, 400, model.CodeInvalid},
		{"join token for an unknown role", "POST", "/tokens/join", `{"role": "boss"}`, 400, model.CodeInvalid},
		{"token that has expired", "POST", "/tokens/join", `{"role": "agent", "ttl": "-1h"}`, 400, model.CodeInvalid},
		{"API token without a name", "POST", "/tokens/api", `{}`, 400, model.CodeInvalid},
		{"unknown token", "DELETE", "/tokens/x", ``, 404, model.CodeNotFound},
		{"unknown node", "DELETE", "/nodes/ms9", ``, 404, model.CodeNotFound},
		{"unknown volume", "DELETE", "/volumes/x", ``, 404, model.CodeNotFound},
		{"unknown environment to remove", "DELETE", "/environments/x", ``, 404, model.CodeNotFound},
		{"removal of the default environment", "DELETE", "/environments/test", ``, 409, model.CodeConflict},
		{"unknown app", "GET", "/apps/test/web", ``, 404, model.CodeNotFound},
		{"unknown task", "GET", "/logs/x", ``, 404, model.CodeNotFound},
		{"unknown deployment", "GET", "/deployments/x", ``, 404, model.CodeNotFound},
		{"progress of an unknown deployment", "GET", "/deployments/x/watch", ``, 404, model.CodeNotFound},
		{"unknown path", "GET", "/appz", ``, 404, model.CodeNotFound},
		{"wrong method", "PATCH", "/deploy", ``, 404, model.CodeNotFound},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			h := newFixture(t)
			before := h.Store.Index()
			var f api.Failure
			resp := h.call(t, c.method, c.path, c.body, &f)
			if resp.StatusCode != c.status || f.Error == nil || f.Error.Code != c.code {
				t.Errorf("%s %v, want %d %s", resp.Status, f.Error, c.status, c.code)
			}
			if snap := h.Store.Snapshot(); f.Error != nil && h.Store.Index() != before {
				for a := range state.Apps.All(snap) {
					t.Errorf("there is %s now", a.ID)
				}
				for tok := range state.JoinTokens.All(snap) {
					t.Errorf("there is token %s now", tok.ID)
				}
			}
		})
	}
}

// What a stream names may just have been made through another node, or through this one while it was behind.
func TestStreamsAskBeforeTheySayThatNothingIsThere(t *testing.T) {
	spec := model.DefaultSpec()
	spec.ID, spec.Image = "/test/web", "web"
	made := []command.Command{
		&command.CreateRelease{Release: model.Release{App: spec.ID, Spec: spec}, Instances: 1, Deployment: model.Deployment{ID: "x", Kind: "deploy"}},
		&command.CreateTasks{Tasks: []model.Task{{ID: "x", App: spec.ID, Env: "test", Release: 1}}},
		&command.EndDeployment{ID: "x", State: model.DeploymentSucceeded},
	}
	for _, route := range [][2]string{{"GET", "/deployments/x/watch"}, {"GET", "/logs/x"}, {"POST", "/exec/x"}} {
		h := newFixture(t)
		want := func(status int, when string) {
			t.Helper()
			if resp := h.call(t, route[0], route[1], "", nil); resp.StatusCode != status {
				t.Errorf("%s %s: %s", route[1], when, resp.Status)
			}
		}
		want(404, "before it is made")
		h.noSync = errors.New("no leader")
		want(503, "when nobody knows")
		h.noSync, h.late = nil, made
		want(200, "when it is made")
		h.noSync = errors.New("no leader")
		want(200, "when it is known, without a leader")
	}
}

func TestStreamsAskBeforeTheySayThatATaskHasNotStarted(t *testing.T) {
	spec := model.DefaultSpec()
	spec.ID, spec.Image = "/test/web", "web"
	h := newFixture(t)
	h.Must(&command.CreateRelease{Release: model.Release{App: spec.ID, Spec: spec}, Instances: 1, Deployment: model.Deployment{ID: "x", Kind: "deploy"}},
		&command.CreateTasks{Tasks: []model.Task{{ID: "x", App: spec.ID, Env: "test", Release: 1}}})
	want := func(state model.TaskState) {
		t.Helper()
		if said, _ := io.ReadAll(h.call(t, "POST", "/exec/x", "", nil).Body); string(said) != "in x, "+string(state) {
			t.Errorf("want %s: %s", state, said)
		}
	}
	h.noSync = errors.New("no leader")
	want(model.TaskStaging)
	h.noSync, h.late = nil, []command.Command{
		&command.Place{Placements: []model.Placement{{Task: "x", Node: "id-ms1"}}},
		&command.Observe{Node: "id-ms1", Statuses: []model.TaskStatus{{Task: "x", State: model.TaskRunning, Seq: 1}}},
	}
	want(model.TaskRunning)
}

func TestAllRoutesNeedPermission(t *testing.T) {
	h := newFixture(t)
	h.deny = model.Errorf(model.CodeDenied, "no")
	for _, c := range [][2]string{{"GET", "/status"}, {"GET", "/tokens"}, {"GET", "/logs/x"}, {"GET", "/deployments/x/watch"}, {"POST", "/exec/x"},
		{"POST", "/deploy"}, {"POST", "/promote"}, {"POST", "/scale"}, {"POST", "/rollback"}, {"POST", "/restart"}, {"POST", "/stop"},
		{"POST", "/drain"}, {"POST", "/nodes/set"}, {"POST", "/environments"}, {"POST", "/tokens/join"}, {"POST", "/tokens/api"},
		{"DELETE", "/tokens/x"}, {"DELETE", "/nodes/ms1"}, {"DELETE", "/volumes/x"}, {"DELETE", "/environments/x"}} {
		if resp := h.call(t, c[0], c[1], "{}", nil); resp.StatusCode != 403 {
			t.Errorf("%s %s: %s", c[0], c[1], resp.Status)
		}
	}
	for _, path := range []string{"/ui/", "/ui/apps", "/ui/changes"} {
		if w := h.page(path); w.Code != 403 {
			t.Errorf("%s: %d", path, w.Code)
		}
	}
}

func TestIssuersForEverybody(t *testing.T) {
	h := newFixture(t)
	h.Must(&command.PutIssuer{Issuer: model.Issuer{Name: "le", Directory: "https://acme.example.com/", Email: "ops@example.com", KeyID: "kid", DNSHook: "/hook"}})
	for _, private := range []bool{true, false} {
		h.server.Authorize = func(_ *http.Request, n api.Need) error {
			if n.Private && !private {
				return model.Errorf(model.CodeDenied, "no")
			}
			return nil
		}
		var list []model.Issuer
		h.call(t, "GET", "/issuers", "", &list)
		if len(list) != 1 || list[0].Directory == "" || (list[0].Email+list[0].KeyID+list[0].DNSHook != "") != private {
			t.Errorf("with a token %t: %+v", private, list)
		}
	}
}

func TestOperatorsOnly(t *testing.T) {
	h := newFixture(t)
	h.call(t, "GET", "/tokens", "", nil)
	h.call(t, "POST", "/tokens/api", `{"name": "x"}`, nil)
	h.call(t, "POST", "/drain", `{"node": "ms1"}`, nil)
	h.call(t, "POST", "/nodes/set", `{"node": "ms1", "ingress": true}`, nil)
	h.call(t, "DELETE", "/nodes/ms1", "", nil)
	operator := 0
	for _, n := range h.needs {
		if n.Operator {
			operator++
		}
	}
	if operator != 5 {
		t.Errorf("an operator was needed %d times, want 5: %+v", operator, h.needs)
	}
}

// What was just created on another node is not refused as unknown.
func TestOperatorsChangeWhatIsNew(t *testing.T) {
	h := newFixture(t)
	for path, made := range map[string]command.Command{
		"/tokens/j7": &command.PutJoinToken{Token: model.JoinToken{ID: "j7", Role: model.RoleAgent}},
		"/tokens/a7": &command.PutAPIToken{Token: model.APIToken{ID: "a7"}},
	} {
		h.late = []command.Command{made}
		if resp := h.call(t, "DELETE", path, "", nil); resp.StatusCode != 200 {
			t.Errorf("DELETE %s: %s", path, resp.Status)
		}
	}
	h.late = []command.Command{&command.RegisterNode{Node: model.Node{ID: "id-ms7", Name: "ms7", Role: model.RoleAgent}}}
	if resp := h.call(t, "POST", "/drain", `{"node": "ms7", "drain": true}`, nil); resp.StatusCode != 200 {
		t.Errorf("drain: %s", resp.Status)
	}
}

// Before a node leaves, its instances move.
func TestLeaveInTwoSteps(t *testing.T) {
	h := newFixture(t)
	for _, step := range []struct {
		body   string
		status model.NodeStatus
	}{{`{"drain": true}`, model.NodeReady}, {`{}`, model.NodeLeft}} {
		h.call(t, "POST", "/leave", step.body, nil)
		if n := state.Nodes.Get(h.Store.Snapshot(), "id-mm1"); !n.Drain || n.Status != step.status {
			t.Errorf("after %s: drain %v, status %s", step.body, n.Drain, n.Status)
		}
	}
}

// A later environment of the same name must not find the passwords of this one.
func TestSecretsEndWithTheirEnvironment(t *testing.T) {
	h := newFixture(t)
	for _, name := range []string{"staging", "empty"} {
		h.Must(&command.PutEnvironment{Environment: model.Environment{Name: name}})
	}
	for _, env := range []string{"staging", "test", ""} {
		h.Must(&command.PutSecret{Secret: model.Secret{Name: "pw", Env: env, Version: 1, Key: "seal", Wrapped: []byte("x")}})
	}
	for env, want := range map[string]api.RemovedEnvironment{"staging": {Removed: "staging", Secrets: []string{"pw"}}, "empty": {Removed: "empty"}} {
		var got api.RemovedEnvironment
		resp := h.call(t, "DELETE", "/environments/"+env, "", nil)
		if err := json.NewDecoder(resp.Body).Decode(&got); err != nil || resp.StatusCode != 200 || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %s, %+v, %v", env, resp.Status, got, err)
		}
	}
	for env, there := range map[string]bool{"staging": false, "test": true, "": true} {
		if s := state.Secrets.Get(h.Store.Snapshot(), model.SecretID(env, "pw")); (s != nil) != there {
			t.Errorf("the secret of %q: %v", env, s)
		}
	}
}

// An app and a project may have the same name.
func TestStopOfAnAppSparesTheProject(t *testing.T) {
	h := newFixture(t)
	for _, name := range []string{"web", "web/a", "web/b"} {
		if resp := h.call(t, "POST", "/deploy", `{"app": "`+name+`", "env": "test", "image": "web"}`, nil); resp.StatusCode != 200 {
			t.Fatal(resp.Status)
		}
	}
	for _, left := range []int{2, 0} {
		h.call(t, "POST", "/stop", `{"app": "web", "env": "test"}`, nil)
		if n := state.Apps.Count(h.Store.Snapshot()); n != left {
			t.Errorf("%d apps are left, want %d", n, left)
		}
	}
}

func TestSecretsAreShownOnce(t *testing.T) {
	h := newFixture(t)
	var tok api.Token
	h.call(t, "POST", "/tokens/join", `{"role": "agent", "ttl": "1h"}`, &tok)
	if tok.Token != "join-secret" || time.Until(tok.Expires) > time.Hour {
		t.Errorf("%+v", tok)
	}
	h.call(t, "POST", "/tokens/api", `{"name": "ci", "policy": {"deploy": ["test"]}}`, &tok)
	var list []map[string]any
	h.call(t, "GET", "/tokens", "", &list)
	raw, _ := json.Marshal(list)
	if len(list) != 2 || strings.Contains(string(raw), "secret") {
		t.Errorf("%s", raw)
	}
}

func TestRotationEndsTheOtherJoinTokensOfTheRole(t *testing.T) {
	for _, grace := range []time.Duration{0, time.Hour} {
		t.Run(grace.String(), func(t *testing.T) {
			h := newFixture(t)
			end := time.Now().UTC().Add(24 * time.Hour)
			for id, role := range map[string]model.Role{"a1": model.RoleAgent, "a2": model.RoleAgent, "m1": model.RoleMaster} {
				h.Must(&command.PutJoinToken{Token: model.JoinToken{ID: id, Role: role, ExpiresAt: end}})
			}
			token := func(id string) *model.JoinToken { return state.JoinTokens.Get(h.Store.Snapshot(), id) }
			if resp := h.call(t, "POST", "/tokens/join/rotate", `{"role": "agent", "grace": "-1h"}`, nil); resp.StatusCode != 400 || token("a1") == nil {
				t.Errorf("a grace below zero: %s", resp.Status)
			}
			var now api.RotatedToken
			h.call(t, "POST", "/tokens/join/rotate", `{"role": "agent", "grace": "`+grace.String()+`"}`, &now)
			if slices.Sort(now.Revoked); now.Token.Token == "" || token(now.ID) == nil || !slices.Equal(now.Revoked, []string{"a1", "a2"}) {
				t.Fatalf("%+v", now)
			}
			for _, id := range now.Revoked {
				switch old := token(id); {
				case grace == 0 && old != nil:
					t.Errorf("%s is still good", id)
				case grace > 0 && (old == nil || time.Until(old.ExpiresAt) > grace):
					t.Errorf("%s should last for %s: %+v", id, grace, old)
				}
			}
			if m := token("m1"); m == nil || !m.ExpiresAt.Equal(end) {
				t.Errorf("the token of another role: %+v", m)
			}
		})
	}
}

// between applies c just before the first proposed change.
type between struct {
	*fixture
	c    command.Command
	seen []command.Command
}

func (b *between) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	if len(b.seen) == 0 {
		b.Must(b.c)
	}
	b.seen = append(b.seen, c)
	return b.Cluster.Propose(ctx, c)
}

// A rotation is one log entry: it also ends tokens that were created since the
// request, and no token ends without the new one.
func TestRotationEndsTokensMadeMeanwhile(t *testing.T) {
	h := newFixture(t)
	for i := range 600 {
		h.Must(&command.PutJoinToken{Token: model.JoinToken{ID: fmt.Sprint("old", i), Role: model.RoleAgent}})
	}
	b := &between{fixture: h, c: &command.PutJoinToken{Token: model.JoinToken{ID: "meanwhile", Role: model.RoleAgent}}}
	h.server.Proposer.Next = b
	var now api.RotatedToken
	if resp := h.call(t, "POST", "/tokens/join/rotate", `{"role": "agent"}`, &now); resp.StatusCode != 200 || len(b.seen) != 1 {
		t.Fatalf("%s, %d changes", resp.Status, len(b.seen))
	}
	if len(now.Revoked) != 601 || !slices.Contains(now.Revoked, "meanwhile") {
		t.Errorf("%d are revoked", len(now.Revoked))
	}
	for tok := range state.JoinTokens.All(h.Store.Snapshot()) {
		if tok.ID != now.ID {
			t.Errorf("%s is still good", tok.ID)
		}
	}
	if level := command.Level(b.seen[0]); level != 2 {
		t.Errorf("it is proposed to clusters of level %d", level)
	}
}

func TestUnreachableLeader(t *testing.T) {
	h := newFixture(t)
	h.noSync = context.DeadlineExceeded
	var f api.Failure
	if resp := h.call(t, "POST", "/deploy", `{"app": "web", "env": "test"}`, &f); resp.StatusCode != 503 || f.Error.Fix == "" {
		t.Errorf("%s %v", resp.Status, f.Error)
	}
	if resp := h.call(t, "GET", "/apps?consistent", "", nil); resp.StatusCode != 503 {
		t.Errorf("consistent read: %s", resp.Status)
	}
}

// Reads are answered with and without a leader, and marked in the second case.
func TestReadsWithoutALeaderAreMarked(t *testing.T) {
	asOf := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	cases := []struct {
		name, query string
		leaderless  bool
		asOf        time.Time
		status      int
		stale       string
	}{
		{"default", "", false, asOf, 200, ""},
		{"stale", "?stale", false, asOf, 200, ""},
		{"consistent", "?consistent", false, asOf, 200, ""},
		{"default without a leader", "", true, asOf, 200, "2026-03-04T05:06:07Z"},
		{"default without a leader since the start", "", true, time.Time{}, 200, api.StaleUnknown},
		{"stale without a leader", "?stale", true, asOf, 200, ""},
		{"consistent without a leader", "?consistent", true, asOf, 503, ""},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			h := newFixture(t)
			h.asOf = c.asOf
			if c.leaderless {
				h.noSync = context.DeadlineExceeded
			}
			for _, path := range []string{"/status", "/apps", "/services", "/tokens", "/secrets", "/audit"} {
				resp := h.call(t, "GET", path+c.query, "", nil)
				if got := resp.Header.Get(api.StaleHeader); resp.StatusCode != c.status || got != c.stale {
					t.Errorf("%s: %s, stale %q", path, resp.Status, got)
				}
			}
		})
	}
}

func TestWatchEndsWithTheDeployment(t *testing.T) {
	h := newFixture(t)
	var acc api.Accepted
	h.call(t, "POST", "/deploy", `{"app": "web", "env": "test"}`, &acc)
	srv := httptest.NewServer(h.server.Handler())
	t.Cleanup(srv.Close)
	resp, err := http.Get(srv.URL + api.Prefix + "/deployments/" + acc.Deployment + "/watch")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	lines := json.NewDecoder(resp.Body)
	var p api.Progress
	if err := lines.Decode(&p); err != nil || p.Done {
		t.Fatalf("%+v: %v", p, err)
	}
	h.Task("t1", "/test/web", "ms1", 31000)
	if err := lines.Decode(&p); err != nil {
		t.Fatal(err)
	}
	h.Must(&command.EndDeployment{ID: acc.Deployment, State: model.DeploymentSucceeded, At: time.Now()})
	for !p.Done {
		if err := lines.Decode(&p); err != nil {
			t.Fatal(err)
		}
	}
	if p.Deployment.State != model.DeploymentSucceeded || len(p.Tasks) != 1 {
		t.Errorf("%+v", p)
	}
	if err := lines.Decode(&p); err != io.EOF {
		t.Errorf("the stream continues: %v", err)
	}
}

func TestLogs(t *testing.T) {
	h := newFixture(t)
	h.call(t, "POST", "/deploy", `{"app": "web", "env": "test"}`, nil)
	h.Task("t1", "/test/web", "ms1", 31000)
	for query, want := range map[string]string{"": "t1 stdout\n", "?stream=stderr": "t1 stderr\n"} {
		resp := h.call(t, "GET", "/logs/t1"+query, "", nil)
		if raw, _ := io.ReadAll(resp.Body); string(raw) != want {
			t.Errorf("%q", raw)
		}
	}
	if resp := h.call(t, "GET", "/logs/t1?stream=x", "", nil); resp.StatusCode != 400 {
		t.Error(resp.Status)
	}
}

// A TTL of 0 means no limit; without a TTL a join token is valid for a day.
func TestLifetimeOfTokens(t *testing.T) {
	h := newFixture(t)
	for body, ends := range map[string]bool{`{"role": "agent"}`: true, `{"role": "agent", "ttl": "0s"}`: false, `{"role": "agent", "ttl": "1h"}`: true} {
		var got api.Token
		if resp := h.call(t, "POST", "/tokens/join", body, &got); resp.StatusCode != 200 || got.Expires.IsZero() == ends {
			t.Errorf("%s: %s, until %v", body, resp.Status, got.Expires)
		}
	}
}

// While a cluster is being upgraded, releases are converted to what older nodes
// understand, alone and in a batch.
func TestReleaseForOlderNodes(t *testing.T) {
	h := newFixture(t) // its protocol level is 1
	spec, err := model.ParseSpec([]byte(`{"image": "web", "killGrace": 0, "upgrade": {"minHealth": 0, "maxOver": 0},
		"ports": [{"containerPort": 80}], "checks": [{"type": "tcp", "grace": 0, "killAfter": 7}]}`), model.DecodeStrict)
	if err != nil {
		t.Fatal(err)
	}
	for i, id := range []string{"/test/a", "/test/b"} {
		spec.ID = id
		var c command.Command = &command.CreateRelease{Release: model.Release{App: id, Spec: spec, Template: &spec}, Instances: 1}
		if i == 1 {
			if c, err = command.NewBatch(c); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := command.Do(t.Context(), h.server.Proposer, c); err != nil {
			t.Fatal(err)
		}
		rel := state.Releases.Get(h.Store.Snapshot(), model.ReleaseKey(id, 1))
		if level := command.Level(&command.CreateRelease{Release: *rel}); level > 1 {
			t.Errorf("%s needs level %d", id, level)
		}
		if s := rel.Spec.Settled(); s.KillGrace > 1 || s.Upgrade.MinHealth+s.Upgrade.MaxOver != 0 || s.Checks[0].Grace > 1 || rel.Digest != digest {
			t.Errorf("%s has other values: %+v", id, s)
		}
	}
}

func TestQuietLogBeginsAndFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, w := newFixture(t), httptest.NewRecorder()
		h.server.AccessLog = func(context.Context, string, int, bool, io.Writer) error {
			time.Sleep(20 * time.Second)
			return model.Errorf(model.CodeUnavailable, "a node is gone")
		}
		h.server.Handler().ServeHTTP(w, httptest.NewRequest("GET", api.Prefix+"/access?follow=1", nil))
		if failure := w.Result().Trailer.Get(api.FailureTrailer); !w.Flushed || w.Body.Len() > 0 || !strings.Contains(failure, "a node is gone") {
			t.Errorf("flushed %v, %q, %q", w.Flushed, w.Body, failure)
		}
	})
}

// raiseLevel lets the cluster use everything that this release can do.
func raiseLevel(h *fixture) { raiseLevelTo(h, command.Speaks) }

func raiseLevelTo(h *fixture, level int) {
	var nodes []command.NodeLevel
	for n := range state.Nodes.All(h.Store.Snapshot()) {
		nodes = append(nodes, command.NodeLevel{Node: n.ID, Level: command.Speaks})
	}
	h.Must(&command.RaiseLevel{Level: level, Nodes: nodes})
}
