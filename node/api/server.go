package api

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"appliance/discovery"
	"appliance/node/shell"
	"appliance/raft/model"
	"appliance/raft/state"
)

// Cluster is what the API needs from the node besides the replicated state.
type Cluster interface {
	// Self returns this node's id.
	Self() string
	// Leader returns the leader's node id, "" if none is known.
	Leader() string
	// Fresh reports whether the state follows a master.
	Fresh() bool
	// Sync returns when the local state has everything that was acknowledged
	// anywhere before the call.
	Sync(ctx context.Context) error
	// Confirm is Sync for reads that are answered in any case: it waits for a short time only. If no leader confirms
	// the state, asOf is the time when this node last knew a leader, zero if never since its start.
	Confirm(ctx context.Context) (asOf time.Time, confirmed bool)
	Alive(node string) bool
	// Catalog returns the table of services. It waits for a short time until the table is as new as the local state;
	// the error says that it may be older.
	Catalog(ctx context.Context) (*discovery.Table, error)
	VIPHolder() string // node id, "" if not known
	Votes() []string   // ids of the voting masters
	Warnings() []string
	// Logs streams a task's output file ("stdout" or "stderr") from the node
	// that has it.
	Logs(ctx context.Context, task *model.Task, stream string, follow bool, tail int, w io.Writer) error
	// Exec runs a command in the container of a task, for a request of shell.Run.
	Exec(w http.ResponseWriter, r *http.Request, task *model.Task) error
	// NewJoinToken and NewAPIToken create secrets; only their hashes are
	// stored.
	NewJoinToken(role model.Role, now time.Time) (secret string, t model.JoinToken, err error)
	NewAPIToken(now time.Time) (secret string, t model.APIToken, err error)
}

// Images reads the cluster's registry.
type Images interface {
	// Config returns what an image says about how to run it. The error is
	// registry.ErrNameUnknown or ErrManifestUnknown if the registry does not have it.
	Config(ctx context.Context, repo, digest string) (ImageConfig, error)
}

// Blobs says whether the other masters have the files of images; see peer.Service.
type Blobs interface {
	CheckSpare(ctx context.Context) error
	CheckAvailable(ctx context.Context) error
}

// ImageConfig is what an image says about how to run it.
type ImageConfig struct {
	Labels  map[string]string
	Exposed []string     // ports, such as 5432/tcp
	Cmd     []string     // CMD, which is appended to the entrypoint
	Check   *model.Check // HEALTHCHECK, nil if there is none
}

// Authorize decides whether a request is allowed. Its error is the answer to
// the caller.
type Authorize func(r *http.Request, need Need) error

// Need is the permission that a request needs.
type Need struct {
	Write    bool
	Operator bool   // for tokens and nodes
	Deploy   string // the environment to deploy to
	Push     bool   // writes images only
	Private  bool   // reads output, environment variables and specs of apps
}

// readApps is the permission to read the output, variables and specs of an environment's apps, or if env is empty of
// some environment's.
func readApps(env string) Need { return Need{Private: true, Deploy: env} }

// Server is the API's handler.
type Server struct {
	Store    *state.Store
	Proposer *Admission
	Cluster  Cluster
	Secrets  Secrets
	// Registries, Certificates and Backups are nil on agents.
	Registries   Registries
	Certificates Certificates
	Backups      Backups
	Volumes      Volumes
	Blobs        Blobs // nil: no images need be kept
	Authorize    Authorize
	Version      string
	Upgrade      Upgrader // nil: no routes for upgrades
	// AccessLog copies the access log of all ingress nodes to w, or that of one app: its last
	// lines, all if tail is 0, or new ones.
	AccessLog func(ctx context.Context, app string, tail int, follow bool, w io.Writer) error
	Metrics   func(w io.Writer) error // of this node's ingress, for Prometheus
	// Paused waits for the pause of an app or a project, see ingress.Drains.Paused; nil: nothing waits.
	Paused func(ctx context.Context, app string, wait time.Duration) (requests int64, unconfirmed []string)
	// Answers asks a node directly, for a few seconds at most. Cluster.Alive is seconds late, and true for a node that was
	// not met since the start. A master that answers but cannot follow the log does not count. nil: Alive must do.
	Answers func(ctx context.Context, node string) bool
	// CheckVIP returns an error if this master could not hold an address; nil: any is possible.
	CheckVIP func(address string) error
	// Pass sends a request that only masters may handle to one of them, with
	// the sender's credential. It writes the answer, or returns an error. nil
	// on masters.
	Pass func(w http.ResponseWriter, r *http.Request) error
	Term func() uint64 // of the last applied entry; nil: 0
	Log  *slog.Logger
	mux  *http.ServeMux
	jobs sync.Map // of EndBackups: a channel that is closed at the end -> context.CancelCauseFunc

	stopping atomic.Bool // EndBackups was called
}

// maxBody limits a request in bytes; specs are much smaller.
const maxBody = 1 << 20

// writeTimeout limits one change from request to commit.
const writeTimeout = 15 * time.Second

// Handler returns the API below Prefix.
func (s *Server) Handler() http.Handler {
	s.mux = http.NewServeMux()
	s.get("/status", s.status)
	s.get("/nodes", s.nodes)
	s.get("/apps", s.apps)
	s.get("/apps/{id...}", s.app)
	s.get("/tasks", s.tasks)
	s.get("/deployments", s.deployments)
	s.get("/deployments/{id}", s.deployment)
	s.getFor(readApps(""), "/releases", s.releases)
	s.get("/services", s.services)
	s.get("/routes", s.routes)
	s.get("/images", s.images)
	s.get("/events", s.events)
	s.get("/environments", s.environments)
	s.get("/why", s.why)
	s.raw("GET", "/deployments/{id}/watch", Need{}, s.watch)
	s.raw("GET", "/logs/{task}", readApps(""), s.logs)
	s.raw("GET", "/metrics", Need{}, func(w http.ResponseWriter, _ *http.Request) error {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		return s.Metrics(w)
	})
	s.raw("GET", "/access", readApps(""), s.accessLog)
	s.raw("POST", "/exec/{task}", readApps(""), s.exec)
	s.post("/deploy", func(r *DeployRequest) Need { return Need{Write: true, Deploy: envOf(r.App, r.Env)} }, s.deploy)
	s.post("/run", func(r *RunRequest) Need { return Need{Write: true, Private: true, Deploy: envOf(r.App, r.Env)} }, s.run)
	s.post("/images/fetch", func(*ImageRequest) Need { return Need{Write: true, Push: true} }, s.fetchImage)
	s.post("/promote", func(r *PromoteRequest) Need { return Need{Write: true, Deploy: r.To} }, s.promote)
	s.post("/scale", func(r *ScaleRequest) Need { return Need{Write: true, Deploy: envOf(r.App, r.Env)} }, s.scale)
	s.post("/pause", func(r *PauseRequest) Need { return Need{Write: true, Deploy: envOf(r.App, r.Env)} }, s.pause)
	s.post("/rollback", func(r *RollbackRequest) Need { return Need{Write: true, Deploy: envOf(r.App, r.Env)} }, s.rollback)
	s.post("/restart", func(r *RollbackRequest) Need { return Need{Write: true, Deploy: envOf(r.App, r.Env)} }, s.restart)
	s.post("/stop", func(r *StopRequest) Need { return Need{Write: true, Deploy: envOf(r.App, r.Env)} }, s.stop)
	s.post("/leave", func(*LeaveRequest) Need { return operator }, s.leave) // it is this node that leaves, so no other can handle it
	s.operate("/drain", s.drain)
	s.operate("/nodes/set", s.setNode)
	s.operate("/environments", s.putEnvironment)
	s.operateRaw("DELETE", "/environments/{name}", s.removeEnvironment)
	s.operate("/tokens/join", s.joinToken)
	s.operate("/tokens/api", s.apiToken)
	s.get("/tokens", s.tokens)
	s.operateRaw("DELETE", "/tokens/{id}", s.revoke)
	s.operateRaw("DELETE", "/nodes/{name}", s.removeNode)
	s.raw("GET", "/audit", Need{Operator: true}, s.current(s.audit))
	s.get("/autopilot", s.autopilot)
	s.operate("/autopilot", s.setAutopilot)
	s.get("/ports", s.ports)
	s.operate("/ports", s.openHostPorts)
	s.operate("/proxies", s.trustProxies)
	s.operate("/vip", s.setVIP)
	s.snapshotRoutes()
	s.backupRoutes()
	s.volumeRoutes()
	s.trustRoutes()
	s.secretRoutes()
	s.registryRoutes()
	s.certificateRoutes()
	s.checkupRoutes()
	s.upgradeRoutes()
	s.mux.HandleFunc(Prefix+"/", func(w http.ResponseWriter, r *http.Request) {
		fail(w, model.Errorf(model.CodeNotFound, "there is no %s %s", r.Method, r.URL.Path).Try("see the commands: appliance --help"))
	})
	return Duplex(s.mux)
}

// Duplex applies shell.Duplex to requests of this API whose body has no length, such as those of shell.Run. Handler does
// that itself; a handler in front of it that may refuse or forward requests needs it, too.
func Duplex(next http.Handler) http.Handler {
	duplex := shell.Duplex(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength < 0 && strings.HasPrefix(r.URL.Path, Prefix+"/") {
			duplex.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// get mounts a handler for reading, see current.
func (s *Server) get(path string, fn func(r *http.Request, snap *state.Snapshot) (any, error)) {
	s.getFor(Need{}, path, fn)
}

func (s *Server) getFor(need Need, path string, fn func(r *http.Request, snap *state.Snapshot) (any, error)) {
	s.raw("GET", path, need, s.current(func(w http.ResponseWriter, r *http.Request) error {
		v, err := fn(r, s.Store.Snapshot())
		if err != nil {
			return err
		}
		return answer(w, http.StatusOK, v)
	}))
}

func (s *Server) raw(method, path string, need Need, fn handler) {
	s.mux.HandleFunc(method+" "+Prefix+path, s.authorized(need, fn))
}

// handler answers a request or returns an error.
type handler func(w http.ResponseWriter, r *http.Request) error

// authorized wraps fn with the check of permissions.
func (s *Server) authorized(need Need, fn handler) http.HandlerFunc {
	return answered(func(w http.ResponseWriter, r *http.Request) error {
		if err := s.Authorize(r, need); err != nil {
			return err
		}
		return fn(w, r)
	})
}

// answered sends the error of fn, also if the request's context has ended: the client may still read, and no answer is "200 OK".
func answered(fn handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := fn(w, r); err != nil {
			fail(w, err)
		}
	}
}

// post mounts a handler for changes with a strict JSON body.
func (s *Server) post[T any](path string, need func(*T) Need, fn func(ctx context.Context, req *T) (any, error)) {
	s.mux.HandleFunc("POST "+Prefix+path, s.decoded(need, fn))
}

// decoded wraps fn with the check of permissions and a strict JSON body.
func (s *Server) decoded[T any](need func(*T) Need, fn func(ctx context.Context, req *T) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		req := new(T)
		if err := strict(http.MaxBytesReader(w, r.Body, maxBody), req); err != nil {
			fail(w, model.Errorf(model.CodeInvalid, "the request is not valid").Because("%v", err).
				Try("check the spelling of its fields"))
			return
		}
		if err := s.Authorize(r, need(req)); err != nil {
			fail(w, err)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
		defer cancel()
		v, err := fn(ctx, req)
		if err != nil {
			fail(w, err)
			return
		}
		if err := answer(w, http.StatusOK, v); err != nil {
			s.Log.Debug("answer not delivered", "err", err)
		}
	}
}

// strict decodes exactly one JSON document and refuses unknown fields.
func strict(body io.Reader, v any) error {
	dec := json.NewDecoder(body)
	dec.DisallowUnknownFields()
	if err := dec.Decode(v); err != nil {
		return err
	}
	if _, err := dec.Token(); err != io.EOF {
		return errors.New("there is more after the JSON document")
	}
	return nil
}

func answer(w http.ResponseWriter, status int, v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(raw)+1)) // see shell.Duplex
	w.WriteHeader(status)
	_, err = w.Write(append(raw, '\n'))
	return err
}

var statusOf = map[model.Code]int{
	model.CodeInvalid: 400, model.CodeDenied: 403, model.CodeNotFound: 404, model.CodeConflict: 409,
	model.CodeUnplaceable: 422, model.CodePending: 503, model.CodeExhausted: 507, model.CodeUnavailable: 503, model.CodeInternal: 500,
}

// Refuse answers a request with err.
func Refuse(w http.ResponseWriter, err error) { fail(w, err) }

// explained returns an error as clients get it.
func explained(err error) *model.Error {
	var e *model.Error
	if !errors.As(err, &e) {
		e = model.Errorf(model.CodeInternal, "%v", err)
		if errors.Is(err, context.DeadlineExceeded) {
			e = model.Errorf(model.CodeUnavailable, "the cluster did not answer in time").Because("%v", err).
				Try("a majority of the masters must answer; see which ones do: appliance status")
		} else if errors.Is(err, context.Canceled) {
			e = model.Errorf(model.CodeUnavailable, "the request was interrupted").Because("the node stops, or the client has closed its side of the connection").
				Try("check the present state before you try again")
		}
	}
	return e
}

func fail(w http.ResponseWriter, err error) {
	e := explained(err)
	status := statusOf[e.Code]
	if status == 0 {
		status = http.StatusInternalServerError // a code that only a newer leader knows
	}
	_ = answer(w, status, Failure{Error: e}) // an error means that the client is gone
}
