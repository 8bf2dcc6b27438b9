package consul

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"appliance/discovery"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// Limits; those that Consul has too are the same.
const (
	maxValue    = 512 << 10 // bytes of one KV value
	maxTxnOps   = 128
	maxTxnBody  = 512 << 10
	maxBody     = 1 << 20 // any other request
	maxEvent    = 300     // payload of a user event
	maxBlocking = 16384   // blocking queries at once; each costs a goroutine and some KB
	maxMemo     = 4096    // cached answers

	maxMemoBody  = 1 << 20  // bytes of one
	maxMemoBytes = 32 << 20 // bytes of all

	defaultWait  = 5 * time.Minute
	maxWait      = 10 * time.Minute
	writeTimeout = 15 * time.Second
	readTimeout  = 7 * time.Second // of a read index
)

// Updater receives the heartbeats of TTL checks; *check.Runner implements it.
type Updater interface {
	Update(ctx context.Context, check, status, output string) error
}

// Config of a Server.
type Config struct {
	Store    *state.Store
	Catalog  *discovery.Watcher
	Proposer command.Proposer
	Checks   Updater
	// ReadIndex returns the index for which a linearizable read must wait; an
	// error means that there is no leader.
	ReadIndex func(context.Context) (uint64, error)
	// Leader is the node id of the leader, empty if none is known.
	Leader func() string
	// LastContact reports whether this node has no leader, and for how long. Then
	// catalog and health are answered from its own state, which the headers say,
	// unless the request asks for consistency. nil: never.
	LastContact func() (since time.Duration, away bool)
	// Authorize may refuse a request; the text of its error follows
	// "Permission denied". nil allows everything.
	Authorize func(r *http.Request, write bool) error

	NodeID     string
	Node       string // name
	Addr       string // IP address
	Datacenter string // default "dc1"
	Version    string
	// Stale makes stale reads the default for catalog and health, as Consul's
	// discovery_max_stale does.
	Stale bool
	// Partly reports whether Store lacks the keys, and the sessions of other nodes. Then Fetch is called to get the answer
	// of a master to a GET request, and the server must not be asked to read anything else. nil: Store is complete.
	Partly func() bool
	Fetch  func(ctx context.Context, path string, answer any) error
	Log    *slog.Logger
}

func (s *Server) partly() bool { return s.cfg.Partly != nil && s.cfg.Partly() }

// Server is the HTTP handler of the API. Safe for concurrent use.
type Server struct {
	cfg      Config
	routes   *routes
	memo     *memo
	blocking atomic.Int64
}

// New returns the handler of /v1/.
func New(cfg Config) *Server {
	if cfg.Datacenter == "" {
		cfg.Datacenter = "dc1"
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Authorize == nil {
		cfg.Authorize = func(*http.Request, bool) error { return nil }
	}
	s := &Server{cfg: cfg, memo: newMemo()}
	s.routes = s.table()
	return s
}

// failure is an error with its HTTP status; the text is the response body.
type failure struct {
	code int
	text string
}

func (f *failure) Error() string { return f.text }

func fail(code int, text string) error { return &failure{code, text} }

// errNoLeader must be a 500 with exactly this text: the client libraries retry
// only on 500.
var errNoLeader = &failure{http.StatusInternalServerError, "No cluster leader"}

// toFailure converts an error to the response that Consul's clients expect.
func toFailure(err error) *failure {
	if f, ok := errors.AsType[*failure](err); ok {
		return f
	}
	code := http.StatusInternalServerError
	switch model.CodeOf(err) {
	case model.CodeNotFound:
		code = http.StatusNotFound
	case model.CodeInvalid, model.CodeConflict:
		code = http.StatusBadRequest
	case model.CodeDenied:
		code = http.StatusForbidden
	case model.CodeExhausted:
		code = http.StatusRequestEntityTooLarge
	case model.CodeUnavailable:
		return errNoLeader
	}
	return &failure{code, err.Error()}
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r.Form = r.URL.Query() // once; ParseForm would also read bodies
	rt, ok := s.routes.find(r.URL.Path)
	if !ok {
		s.fail(w, fail(http.StatusNotFound, "Invalid URL path: not a recognized HTTP API endpoint"))
		return
	}
	h := rt.methods[r.Method]
	if r.Method == http.MethodHead {
		h = rt.methods[http.MethodGet] // net/http omits the body
	}
	if h == nil {
		w.Header().Set("Allow", rt.allow())
		if r.Method == http.MethodOptions {
			return
		}
		s.fail(w, fail(http.StatusMethodNotAllowed, "method "+r.Method+" not allowed"))
		return
	}
	if err := s.admit(r, rt); err != nil {
		s.fail(w, err)
		return
	}
	if err := h(w, r); err != nil {
		s.fail(w, err)
	}
}

// admit checks the token and the datacenter, and refuses parameters of Consul
// Enterprise.
func (s *Server) admit(r *http.Request, rt *route) error {
	write := r.Method != http.MethodGet && r.Method != http.MethodHead
	if err := s.cfg.Authorize(r, write); model.CodeOf(err) == model.CodeUnavailable {
		return errNoLeader // clients would not retry after a denial
	} else if err != nil {
		return fail(http.StatusForbidden, "Permission denied: "+err.Error())
	}
	q := r.Form
	for _, name := range []string{"dc", "datacenter"} {
		if dc := q.Get(name); dc != "" && dc != s.cfg.Datacenter {
			return fail(http.StatusInternalServerError, "No path to datacenter")
		}
	}
	for _, name := range []string{"ns", "partition", "peer", "sameness-group"} {
		if v := q.Get(name); v != "" && v != "default" {
			return fail(http.StatusBadRequest, "Invalid query parameter: \""+name+"\" - it is a Consul Enterprise feature")
		}
	}
	return nil
}

func (s *Server) fail(w http.ResponseWriter, err error) {
	f := toFailure(err)
	h := w.Header()
	h.Set("Content-Type", "text/plain; charset=utf-8")
	h.Set("X-Content-Type-Options", "nosniff")
	if h.Get("X-Consul-Index") == "" && f.text == "No path to datacenter" {
		h.Set("X-Consul-Index", "1")
		h.Set("X-Consul-KnownLeader", "false")
	}
	w.WriteHeader(f.code)
	w.Write([]byte(f.text))
}

// propose commits a write and waits until this node's state and catalog reflect it.
func (s *Server) propose(ctx context.Context, c command.Command) (command.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	res, err := s.cfg.Proposer.Propose(ctx, c)
	if err != nil {
		return res, writeError(err)
	}
	if res.Err != nil {
		return res, res.Err
	}
	if err := s.cfg.Store.WaitIndex(ctx, res.Index); err != nil {
		return res, writeError(err)
	}
	if _, keys := c.(*command.KVTxn); keys {
		return res, nil // the catalog has none
	}
	if err := s.cfg.Catalog.Fresh(ctx); err != nil {
		return res, writeError(err)
	}
	return res, nil
}

// writeError converts errors of the transport to the text on which clients
// retry; other errors are returned unchanged.
func writeError(err error) error {
	switch model.CodeOf(err) {
	case model.CodeUnavailable:
		return errNoLeader
	case model.CodeInternal:
		return fail(http.StatusInternalServerError, "rpc error making call: "+err.Error())
	}
	return err
}

// leader returns the leader's address in Consul's form, "" if there is none.
func (s *Server) leader() string {
	if n := s.leadingNode(); n != nil {
		return net.JoinHostPort(n.Addr, serverPort)
	}
	return ""
}

// leadingNode returns the leader, nil if there is none.
func (s *Server) leadingNode() *discovery.Node {
	if s.cfg.Leader == nil {
		return nil
	}
	id := s.cfg.Leader()
	if id == "" {
		return nil
	}
	return s.cfg.Catalog.Current().NodeByID(id)
}

// serverPort is the RPC port of Consul's servers. It only appears in addresses,
// in the form that clients expect.
const serverPort = "8300"
