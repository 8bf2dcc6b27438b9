package api

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"slices"
	"sort"
	"strings"
	"time"

	"appliance/discovery"
	"appliance/node/doctor"
	"appliance/raft/model"
	"appliance/raft/state"
)

//go:embed web
var web embed.FS

var pages = template.Must(template.New("").Funcs(template.FuncMap{
	"join": func(list []string) string { return strings.Join(list, ", ") },
	"short": func(d string) string {
		return strings.TrimPrefix(d, "sha256:")[:min(12, len(strings.TrimPrefix(d, "sha256:")))]
	},
	"since": func(t time.Time) string { return doctor.Ago(time.Since(t)) },
	"ms": func(d model.Duration) string {
		if d == 0 {
			return "none"
		}
		return d.D().Round(time.Millisecond).String()
	},
	"noPlace": NoPlace,
	"move": func(d *model.Deployment) string {
		if d.From == 0 || d.From == d.To {
			return fmt.Sprint(d.To)
		}
		return fmt.Sprintf("%d to %d", d.From, d.To)
	},
	"took": func(d *model.Deployment) string {
		if d.EndedAt.IsZero() {
			return "running"
		}
		return d.EndedAt.Sub(d.StartedAt).Round(time.Millisecond).String()
	},
	"attrs": func(m map[string]string) string {
		var out []string
		for k, v := range m {
			out = append(out, k+"="+v)
		}
		sort.Strings(out)
		return strings.Join(out, ", ")
	},
	"appState": uiAppState, "nodeState": uiNodeState, "taskState": uiTaskState,
}).ParseFS(web, "web/*.html"))

func uiAppState(v AppView) string {
	switch {
	case v.Waiting != nil && !Failing(v.Waiting):
		return fmt.Sprintf("%d without a place", v.Waiting.Tasks)
	case v.Deploying != nil:
		return v.Deploying.Kind + " is running"
	case v.LastReason != "":
		return "failing: " + v.LastReason
	case v.Ready+v.Completed < v.Instances:
		return "recovering"
	case v.Completed > 0:
		return "completed"
	}
	return "steady"
}

func uiNodeState(n NodeView) string {
	s := n.State()
	if n.Drain {
		s += ", draining"
	}
	return s
}

func uiTaskState(t TaskView) string {
	s := strings.ToLower(strings.TrimPrefix(string(t.Status.State), "TASK_"))
	if t.Ready {
		s += ", ready"
	} else if t.Stop && t.Live() {
		s += ", stopping"
	}
	return s
}

type navItem struct {
	Name, Href string
	Here       bool
}

// page is the data for a template.
type page struct {
	Title       string
	Nav         []navItem
	Status      Status
	Body        template.HTML
	App         AppView
	Why         *Why     // nil if App has no problem to show
	Env         []string // variables of App, masked; empty if the reader may not see them
	Deployments []*model.Deployment
	Services    []*discovery.Service
	Images      []ImageView
	Events      []*model.Event
	Net         *Net
}

// UI returns the web pages, to be mounted at /ui/. They work without
// JavaScript; with it they are updated at every change.
func (s *Server) UI() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /ui/{$}", s.page("Overview", "overview", func(r *http.Request, _ *state.Snapshot, p *page) error {
		p.Status.Volumes = s.withStatus(r.Context(), p.Status.Volumes)
		return nil
	}))
	mux.HandleFunc("GET /ui/apps", s.page("Apps", "appsPage", nil))
	mux.HandleFunc("GET /ui/nodes", s.page("Nodes", "nodesPage", nil))
	mux.HandleFunc("GET /ui/app/{id...}", s.page("App", "app", s.fillApp))
	mux.HandleFunc("GET /ui/health", s.page("Health", "health", func(_ *http.Request, _ *state.Snapshot, p *page) error {
		if c, ok := s.Cluster.(Checkups); ok {
			n := c.Net()
			p.Net = &n
		}
		return nil
	}))
	mux.HandleFunc("GET /ui/deployments", s.page("Deployments", "deploymentsPage", func(r *http.Request, snap *state.Snapshot, p *page) error {
		p.Deployments = s.deploymentList(snap, "")
		return nil
	}))
	mux.HandleFunc("GET /ui/services", s.page("Services", "services", func(r *http.Request, _ *state.Snapshot, p *page) error {
		table, _ := s.Cluster.Catalog(r.Context()) // the page is updated when the table is
		for _, name := range table.Names() {
			p.Services = append(p.Services, table.Service(name))
		}
		return nil
	}))
	mux.HandleFunc("GET /ui/images", s.page("Images", "images", func(_ *http.Request, snap *state.Snapshot, p *page) error {
		p.Images = s.imageViews(snap)
		return nil
	}))
	mux.HandleFunc("GET /ui/events", s.page("Events", "events", func(_ *http.Request, snap *state.Snapshot, p *page) error {
		p.Events = lastEvents(snap, 200)
		slices.Reverse(p.Events)
		return nil
	}))
	mux.HandleFunc("GET /ui/style.css", asset("style.css", "text/css"))
	mux.HandleFunc("GET /ui/live.js", asset("live.js", "text/javascript"))
	mux.HandleFunc("GET /ui/changes", s.changes)
	return mux
}

func (s *Server) fillApp(r *http.Request, snap *state.Snapshot, p *page) error {
	id := "/" + r.PathValue("id")
	a := state.Apps.Get(snap, id)
	if a == nil {
		return unknownApp(snap, id)
	}
	p.App = s.appView(snap, a, true)
	p.Title = id
	if rel := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release)); rel != nil && s.Authorize(r, readApps(a.Env)) == nil {
		p.Env = model.MaskedEnv(rel.Spec.Env)
	}
	if why := s.explained(r, snap, a); !why.Healthy || why.Fix != "" || why.FailedDeployment != nil {
		p.Why = why
	}
	slices.Reverse(p.App.Tasks)
	p.Deployments = s.deploymentList(snap, id)
	return nil
}

func asset(name, mime string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		raw, err := web.ReadFile("web/" + name)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", mime+"; charset=utf-8")
		w.Header().Set("Cache-Control", "max-age=300")
		_, _ = w.Write(raw)
	}
}

var navigation = []navItem{{"Overview", "/ui/", false}, {"Apps", "/ui/apps", false}, {"Nodes", "/ui/nodes", false}, {"Services", "/ui/services", false},
	{"Deployments", "/ui/deployments", false}, {"Images", "/ui/images", false}, {"Events", "/ui/events", false}, {"Health", "/ui/health", false}}

func (s *Server) page(title, body string, fill func(*http.Request, *state.Snapshot, *page) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := s.Authorize(r, Need{}); err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		snap := s.Store.Snapshot()
		p := page{Title: title, Nav: slices.Clone(navigation), Status: s.statusOf(snap)}
		for i := range p.Nav {
			href := p.Nav[i].Href
			p.Nav[i].Here = href == r.URL.Path || href == "/ui/apps" && strings.HasPrefix(r.URL.Path, "/ui/app/")
		}
		if fill != nil {
			if err := fill(r, snap, &p); err != nil {
				status := http.StatusInternalServerError
				if e, ok := errors.AsType[*model.Error](err); ok {
					status = statusOf[e.Code]
				}
				http.Error(w, err.Error(), status)
				return
			}
		}
		if err := render(w, body, &p); err != nil {
			s.Log.Error("cannot render page", "page", body, "err", err)
			http.Error(w, "this page cannot be shown; see the node's log: journalctl -u appliance", http.StatusInternalServerError)
		}
	}
}

func render(w http.ResponseWriter, body string, p *page) error {
	var inner, outer bytes.Buffer
	if err := pages.ExecuteTemplate(&inner, body, p); err != nil {
		return err
	}
	p.Body = template.HTML(inner.String()) // escaped by its own template
	if err := pages.ExecuteTemplate(&outer, "layout", p); err != nil {
		return err
	}
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Security-Policy", "default-src 'self'; frame-ancestors 'none'")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	_, _ = w.Write(outer.Bytes()) // an error means that the reader is gone
	return nil
}

const (
	// changeGap is the least time between two change events for a page.
	changeGap = 250 * time.Millisecond
	// changeBeat is the interval of events without a change, which keep the
	// connection alive.
	changeBeat = 15 * time.Second
)

// changes sends pages an event at every change of the state (server-sent
// events).
func (s *Server) changes(w http.ResponseWriter, r *http.Request) {
	if err := s.Authorize(r, Need{}); err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	rc := http.NewResponseController(w)
	ctx := r.Context()
	for ctx.Err() == nil {
		snap := s.Store.Snapshot()
		if _, err := fmt.Fprintf(w, "data: %d\n\n", snap.Index()); err != nil || rc.Flush() != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(changeGap):
		}
		wait, cancel := context.WithTimeout(ctx, changeBeat)
		_ = snap.Wait(wait, state.Apps.Name, state.Tasks.Name, state.Nodes.Name, state.Deployments.Name, state.Tags.Name, state.Volumes.Name)
		cancel()
	}
}
