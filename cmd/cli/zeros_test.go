package cli

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"appliance/cmd/compose"
	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched"
	"appliance/sched/schedtest"
)

// refused are the numbers that cannot be zero; the error must name them.
var refused = []string{"upgrade.deadline", "checks.interval", "checks.timeout", "routes.timeout", "routes.rateLimit.perSecond"}

// TestZerosSurvive sets every number of an app file to zero, one after the other. It finds them by reflection, so that
// new fields are included, and checks that the zero passes the image's label, a Compose file and the release unchanged.
func TestZerosSurvive(t *testing.T) {
	for _, path := range numbers(reflect.TypeFor[model.AppSpec](), nil) {
		name := strings.Join(path, ".")
		t.Run(name, func(t *testing.T) {
			app := map[string]any{
				"ports": []any{map[string]any{"containerPort": 80}}, "routes": []any{map[string]any{"host": "web", "cors": map[string]any{"origins": []any{"*"}}, "rateLimit": map[string]any{"perSecond": 1}}},
				"checks": []any{map[string]any{"type": "tcp"}}, "container": map[string]any{"tmpfs": []any{map[string]any{"path": "/tmp"}}},
				"volumes": []any{map[string]any{"name": "data", "path": "/data"}},
			}
			setZero(app, path)
			f := fileOf(t, map[string]any{"name": "web", "app": app})
			spec, err := imageSpec(f, t.TempDir(), nil)
			if err != nil {
				t.Fatal(err)
			}
			r := newReleases(t, spec.Config.Labels)
			for _, req := range []api.DeployRequest{{App: "web", Env: "test"}, {App: "web", Env: "test", Spec: f.App}, {App: "web", Env: "test", Spec: composed(t, app)}} {
				status, body := r.post(t, "/deploy", req)
				if slices.Contains(refused, name) {
					if status != http.StatusBadRequest || !strings.Contains(body, path[len(path)-1]) {
						t.Errorf("%d %s", status, body)
					}
					continue
				}
				if status != http.StatusOK {
					t.Fatalf("%d %s", status, body)
				}
				r.isZero(t, path)
				if status, body := r.post(t, "/restart", api.RollbackRequest{App: "web", Env: "test"}); status != http.StatusOK {
					t.Fatalf("%d %s", status, body)
				}
				r.isZero(t, path)
			}
		})
	}
}

// composed returns the spec of a service in a Compose file whose extension has the fields of an app file.
func composed(t *testing.T, app map[string]any) json.RawMessage {
	t.Helper()
	raw, err := json.Marshal(map[string]any{"name": "shop", "services": map[string]any{"web": map[string]any{"image": "web", compose.Extension: app}}})
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "compose.yaml")
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	loaded, err := compose.Load(t.Context(), compose.Options{Files: []string{path}})
	if err != nil {
		t.Fatal(err)
	}
	p, err := compose.Convert(loaded, compose.Machine{})
	if err != nil {
		t.Fatal(err)
	}
	spec, err := p.Services[0].Document()
	if err != nil {
		t.Fatal(err)
	}
	return spec
}

// numbers returns the paths of all numbers in a type, by their names in JSON.
func numbers(typ reflect.Type, at []string) (out [][]string) {
	switch typ.Kind() {
	case reflect.Pointer, reflect.Slice:
		return numbers(typ.Elem(), at)
	case reflect.Struct:
		for field := range typ.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			out = append(out, numbers(field.Type, append(slices.Clone(at), name))...)
		}
	case reflect.Int, reflect.Int64, reflect.Uint64, reflect.Float64:
		return [][]string{at}
	}
	return out
}

// setZero sets the value at path to zero; in a list, that of the first element.
func setZero(doc map[string]any, path []string) {
	if len(path) == 1 {
		doc[path[0]] = 0
		return
	}
	switch next := doc[path[0]].(type) {
	case map[string]any:
		setZero(next, path[1:])
	case []any:
		setZero(next[0].(map[string]any), path[1:])
	default:
		below := map[string]any{}
		doc[path[0]] = below
		setZero(below, path[1:])
	}
}

func fileOf(t *testing.T, doc any) *appFile {
	t.Helper()
	raw, err := json.Marshal(doc)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "appliance.yaml")
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := loadAppFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// releases is the API of a cluster with one image.
type releases struct {
	*schedtest.Cluster
	handler http.Handler
}

type labels map[string]string

func (l labels) Config(context.Context, string, string) (api.ImageConfig, error) {
	return api.ImageConfig{Labels: l}, nil
}

func newReleases(t *testing.T, image map[string]string) releases {
	c := schedtest.New(t)
	c.AddAgent(t, "ms1", "test")
	c.Must(t, &command.InitCluster{Cluster: model.Cluster{ID: "c1", Name: "house", Level: command.Speaks}})
	c.Must(t, &command.PutManifest{Manifest: model.Manifest{Repo: "web", Digest: digest}, Tags: []string{"latest"}})
	return releases{c, (&api.Server{Store: c.Store, Cluster: cluster{c, nil}, Log: slog.New(slog.DiscardHandler),
		Proposer:  &api.Admission{Next: c, Store: c.Store, Admit: sched.Admit, Images: labels(image)},
		Authorize: func(*http.Request, api.Need) error { return nil }}).Handler()}
}

func (r releases) post(t *testing.T, path string, req any) (int, string) {
	t.Helper()
	raw, err := json.Marshal(req)
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	r.handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, api.Prefix+path, strings.NewReader(string(raw))))
	return w.Code, w.Body.String()
}

// isZero checks the value in the newest release, read as the scheduler and the agents do.
func (r releases) isZero(t *testing.T, path []string) {
	t.Helper()
	s := r.Store.Snapshot()
	app := state.Apps.Get(s, "/test/web")
	rel := state.Releases.Get(s, model.ReleaseKey(app.ID, app.Release))
	v := reflect.ValueOf(rel.Spec.Settled())
	for _, name := range path {
		for v.Kind() == reflect.Pointer || v.Kind() == reflect.Slice {
			if v.Kind() == reflect.Slice {
				v = v.Index(0)
			} else {
				v = v.Elem()
			}
		}
		v = v.FieldByIndex(fieldNamed(t, v.Type(), name))
	}
	if v.Kind() == reflect.Pointer { // nil would be the default
		v = v.Elem()
	}
	if !v.IsValid() || !v.IsZero() {
		t.Errorf("release %d has %v", rel.Version, v)
	}
}

func fieldNamed(t *testing.T, typ reflect.Type, name string) []int {
	t.Helper()
	for i := range typ.NumField() {
		if tag, _, _ := strings.Cut(typ.Field(i).Tag.Get("json"), ","); tag == name {
			return []int{i}
		}
	}
	t.Fatalf("%s has no field %s", typ, name)
	return nil
}
