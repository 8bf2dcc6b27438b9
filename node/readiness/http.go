package readiness

import (
	"encoding/json"
	"net/http"
	"strings"

	"appliance/node/api"
	"appliance/node/core"
)

// Handler has requests wait for the gate, and refuses them if it stays closed.
func (g *Gate) Handler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !AboutItself(r.URL.Path) {
			if err := g.Pass(r.Context()); err != nil {
				Refuse(w, r, err)
				return
			}
		}
		h.ServeHTTP(w, r)
	})
}

// AboutItself reports whether the answer of a path is about this node and does not need
// the state. Operators use these to find out why the gate is closed.
func AboutItself(path string) bool {
	switch path {
	case api.Prefix + "/doctor", api.Prefix + "/net", api.Prefix + "/leave", "/ping":
		return true
	}
	return strings.HasPrefix(path, "/debug/pprof/")
}

// Refuse answers with an error after which clients of the request's API retry.
func Refuse(w http.ResponseWriter, r *http.Request, err error) {
	h, p := w.Header(), r.URL.Path
	h.Set("Retry-After", "1")
	switch {
	case strings.HasPrefix(p, "/v1/"): // Consul's libraries retry only after this
		http.Error(w, "No cluster leader", http.StatusInternalServerError)
	case strings.HasPrefix(p, "/v2/"): // Marathon's form, and that of registries
		h.Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusServiceUnavailable)
		type entry struct {
			Code    string `json:"code"`
			Message string `json:"message"`
		}
		_ = json.NewEncoder(w).Encode(struct { // the client is gone if this fails
			Message string  `json:"message"`
			Errors  []entry `json:"errors"`
		}{err.Error(), []entry{{"UNAVAILABLE", err.Error()}}})
	case strings.HasPrefix(p, api.Prefix+"/"), strings.HasPrefix(p, "/rpc/"):
		api.Refuse(w, err)
	default:
		h.Set("Refresh", "1") // a browser reloads the page
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

// Linearizable makes the requests of Marathon's API linearizable. While there is no leader,
// reads are answered from the local state and marked as stale; so are, without a mark,
// those with ?stale. A change is refused unless the state is current, because it is made
// from the app's last release, which this node may not have yet.
func (g *Gate) Linearizable(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reads := r.Method == http.MethodGet || r.Method == http.MethodHead
		switch {
		case !strings.HasPrefix(r.URL.Path, "/v2/"):
		case !reads:
			if err := g.linearize(r.Context(), changeWait); err != nil {
				Refuse(w, r, core.Unavailable(err))
				return
			}
		case r.URL.Path != "/v2/events" && !r.URL.Query().Has("stale"):
			if led, confirmed := g.Confirm(r.Context()); !confirmed {
				api.MarkStale(w.Header(), led)
			}
		}
		h.ServeHTTP(w, r)
	})
}
