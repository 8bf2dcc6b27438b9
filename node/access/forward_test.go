package access

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"appliance/node/api"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/wire"
	"appliance/registry"
)

// What an agent forwards has the rights of its token at the master, whoever sends it; what is public needs none. The agent
// cannot be made to send a header that masters believe.
func TestForwardedRequests(t *testing.T) {
	a, secret := tokens(t, policies)
	c := &commandtest.Cluster{Store: a.Store}
	c.Node("ms1", "192.0.2.1", model.RoleAgent)
	apis := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		need := map[string]api.Need{"/v1/kv/a": {}, "/v1/secret": {Private: true}, "/v1/write": {Write: true}}[strings.TrimPrefix(r.URL.Path, "/registry")]
		if err := a.API(r, need); err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		actor, _ := actorOf(r.Context())
		body, _ := io.ReadAll(r.Body)
		_, _ = io.WriteString(w, r.URL.Path+"?"+r.URL.RawQuery+" "+string(body)+" "+actor.From)
	})
	rpc := http.NewServeMux()
	master := httptest.NewTLSServer(rpc)
	rpc.Handle(PathPassed+"/", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(headerWho) != "" {
			t.Error("a header of the sender has arrived")
		}
		peer := wire.Peer{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent}
		a.ServePassed(apis).ServeHTTP(w, r.WithContext(wire.WithPeer(r.Context(), peer)))
	}))
	defer master.Close()
	broken := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer broken.Close()
	breaks := broken.Listener.Addr().String()
	refuse := func(w http.ResponseWriter, r *http.Request, err error) {
		if !strings.HasPrefix(r.URL.Path, "/v1/") {
			t.Errorf("%s is refused instead of the path that was asked for", r.URL.Path)
		}
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
	alive, away := master.Listener.Addr().String(), "127.0.0.1:1"
	for _, tc := range []struct {
		name, method, path, token, below string
		masters                          []string
		code                             int
		body                             string
	}{
		{"public", "GET", "/v1/kv/a?raw&x=%2F", "", "", []string{away, alive}, 200, "/v1/kv/a?raw&x=%2F  127.0.0.1:9 by ms1"},
		{"below the registry", "GET", "/v1/kv/a", "", "/registry", []string{alive}, 200, "/registry/v1/kv/a?  127.0.0.1:9 by ms1"},
		{"private, from this machine", "GET", "/v1/secret", "", "", []string{alive}, 403, ""},
		{"private", "GET", "/v1/secret", "reader", "", []string{alive}, 200, "/v1/secret?  127.0.0.1:9 by ms1"},
		{"change from this machine", "PUT", "/v1/write", "", "", []string{alive}, 403, ""},
		{"change by a reader", "PUT", "/v1/write", "reader", "", []string{alive}, 403, ""},
		{"change by an operator", "PUT", "/v1/write", "operator", "", []string{alive}, 200, "/v1/write? body 127.0.0.1:9 by ms1"},
		{"change while the first master is away", "PUT", "/v1/write", "operator", "", []string{away, alive}, 200, "/v1/write? body 127.0.0.1:9 by ms1"},
		{"change that a master may have made", "PUT", "/v1/write", "operator", "", []string{breaks, alive}, 503, ""},
		{"the same without a body", "POST", "/v1/write", "operator", "", []string{breaks, alive}, 503, ""},
		{"read from a master that breaks", "GET", "/v1/kv/a", "", "", []string{breaks, alive}, 200, ""},
		{"key with an unusual name", "GET", "/v1/kv//a/../%2Fb%20", "", "", []string{alive}, 200, "/v1/kv//a/..//b ?  127.0.0.1:9 by ms1"},
		{"no master", "GET", "/v1/kv/a", "", "", nil, 503, ""},
	} {
		var body io.Reader
		if tc.method == "PUT" {
			body = strings.NewReader("body")
		}
		r := httptest.NewRequest(tc.method, tc.path, body)
		r.RemoteAddr = "127.0.0.1:9"
		r.Header.Set(headerWho, "root")
		if tc.token != "" {
			r.Header.Set("Authorization", "Bearer "+secret[tc.token])
		}
		w := httptest.NewRecorder()
		NewForwarder(func() []string { return tc.masters }, master.Client(), refuse, slog.New(slog.DiscardHandler)).Serve(w, r, tc.below)
		if w.Code != tc.code || tc.body != "" && w.Body.String() != tc.body {
			t.Errorf("%s: %d %q", tc.name, w.Code, w.Body)
		}
	}
}

// Images are open on the machines of the cluster only, also if an agent asks a master for them.
func TestForwardedPulls(t *testing.T) {
	a, secret := tokens(t, policies)
	for _, tc := range []struct {
		from, token string
		open        bool
	}{
		{"127.0.0.1:9", "", true},
		{fromSocket, "", true},
		{"192.0.2.9:9", "", false},
		{"192.0.2.9:9", "wrong", false},
		{"192.0.2.9:9", secret["reader"], true},
		{"", "", false},
	} {
		r := httptest.NewRequest("GET", "/v2/a/manifests/latest", nil)
		r.RemoteAddr = "127.0.0.1:9" // an agent on the master's machine
		if tc.token != "" {
			r.SetBasicAuth("x", tc.token)
		}
		r = r.WithContext(context.WithValue(r.Context(), passedKey{}, tc.from))
		for _, action := range []registry.Action{registry.Pull, registry.List} {
			if err := a.Registry(r.Context(), r, "a", action); (err == nil) != tc.open {
				t.Errorf("%s from %q with token %q: %v", action, tc.from, tc.token, err)
			}
		}
	}
}

// The agent may just have joined by another master. Clients do not repeat a request that was denied.
func TestOnlyACurrentStateSaysThatAForwarderIsNoMember(t *testing.T) {
	c := commandtest.New()
	for _, tc := range []struct {
		name string
		sync func() error
		code int
	}{
		{"no leader", func() error { return errors.New("no leader") }, http.StatusServiceUnavailable},
		{"no member", func() error { return nil }, http.StatusForbidden},
		{"just joined", func() error { c.Node("ms1", "192.0.2.1", model.RoleAgent); return nil }, http.StatusOK},
		{"known, without a leader", func() error { return errors.New("no leader") }, http.StatusOK},
	} {
		a := Control{Store: c.Store, Sync: func(context.Context) error { return tc.sync() }}
		ctx := wire.WithPeer(t.Context(), wire.Peer{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent})
		w := httptest.NewRecorder()
		a.ServePassed(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})).ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", PathPassed+"/v1/kv/a", nil))
		if w.Code != tc.code {
			t.Errorf("%s: %d %s", tc.name, w.Code, w.Body)
		}
	}
}
