// Package marathon implements the REST API v2 of Marathon (1.4 and later), so that existing
// templates, scripts and load balancers continue to work. Every node can serve it; changes
// go through the Proposer.
//
// DESIGN.md lists the differences from Marathon.
package marathon

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

const (
	// maxBody is the size limit of a request; a log entry may have 1 MiB.
	maxBody = 512 << 10
	// writeTimeout is the timeout of a proposal.
	writeTimeout = 20 * time.Second
	// Version is the reported version of Marathon. Clients enable features by it.
	Version = "1.4.14"
	// timeFormat is the format of versions and of all times in responses.
	timeFormat = "2006-01-02T15:04:05.000Z"
)

// Server is the http.Handler. Fields are set before the first request.
type Server struct {
	Store    *state.Store
	Proposer command.Proposer
	NewID    func() string // ids of deployments
	Log      *slog.Logger
	// DefaultEnv returns the environment for apps whose id does not begin with one;
	// nil or "": they are refused.
	DefaultEnv func() string
	// Leader returns host:port of the leader, "" if there is none; nil: unknown.
	Leader func() string
	// Admit checks a valid spec against the cluster and resolves its image to a digest;
	// nil: every valid spec is accepted.
	Admit func(ctx context.Context, spec *model.AppSpec) (digest string, err error)

	// MayReadEnv reports whether the client may read the variables of apps in env, which may
	// contain passwords. Otherwise responses omit them. nil: every client may.
	MayReadEnv func(r *http.Request, env string) bool

	streams atomic.Int32 // open event streams
}

func (s *Server) defaultEnv() string {
	if s.DefaultEnv == nil {
		return ""
	}
	return s.DefaultEnv()
}

// call is one request with its response.
type call struct {
	*Server
	w    http.ResponseWriter
	r    *http.Request
	snap *state.Snapshot
	now  time.Time
	made uint64 // log index of the request's last change
}

// ServeHTTP implements http.Handler for /v2/..., /ping and /metrics.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, maxBody)
	c := &call{Server: s, w: w, r: r, snap: s.Store.Snapshot(), now: time.Now().UTC()}
	if s.Leader != nil {
		if l := s.Leader(); l != "" {
			w.Header().Set("X-Marathon-Leader", "http://"+l)
		}
	}
	if err := c.route(); err != nil {
		c.fail(err)
	}
}

// route dispatches by resource. http.ServeMux cannot do it, because ids contain slashes,
// also double ones, and are followed by other path elements.
func (c *call) route() error {
	p := path.Clean("/" + c.r.URL.Path)
	resource, rest, _ := strings.Cut(strings.TrimPrefix(p, "/v2/"), "/")
	if !strings.HasPrefix(p, "/v2/") {
		resource, rest = p, ""
	}
	switch resource {
	case "apps":
		return c.apps(rest)
	case "groups":
		return c.groups(rest)
	case "deployments":
		return c.deployments(rest)
	case "tasks":
		return c.tasks(rest)
	case "queue":
		return c.queue(rest)
	case "info":
		return c.get(c.info)
	case "leader":
		return c.get(c.leader)
	case "events":
		return c.get(c.events)
	case "plugins":
		return c.get(func() error { return c.reply(http.StatusOK, map[string]any{"plugins": []any{}}) })
	case "/ping":
		return c.get(c.ping)
	case "/metrics":
		return c.get(c.metrics)
	}
	return notFound("URI not found: %s", p)
}

func (c *call) get(f func() error) error {
	if c.r.Method != http.MethodGet && c.r.Method != http.MethodHead {
		return errMethod
	}
	return f()
}

func (c *call) reply(status int, body any) error {
	c.w.Header().Set("Content-Type", "application/json")
	c.w.WriteHeader(status)
	return ignore(json.NewEncoder(c.w).Encode(body))
}

// ignore drops the error of writing a response: the client is gone.
func ignore(error) error { return nil }

func (c *call) flag(name string) bool { return c.r.URL.Query().Get(name) == "true" }

// propose commits a command. A refusal is an error too.
func (c *call) propose(cmd command.Command) (command.Result, error) {
	ctx, cancel := context.WithTimeout(c.r.Context(), writeTimeout)
	defer cancel()
	res, err := command.Do(ctx, c.Proposer, cmd)
	c.made = res.Index
	return res, err
}

func stamp(t time.Time) string { return t.UTC().Format(timeFormat) }

// stampOrNil returns nil for the zero time.
func stampOrNil(t time.Time) any {
	if t.IsZero() {
		return nil
	}
	return stamp(t)
}

// resolve converts a client's id to the id in the state: it adds the default environment if
// the first part is not an environment.
func (c *call) resolve(id string) string {
	id = path.Clean("/" + id)
	env, _ := model.SplitAppID(id)
	if c.defaultEnv() == "" || state.Environments.Get(c.snap, env) != nil {
		return id
	}
	return model.AppID(c.defaultEnv(), id)
}
