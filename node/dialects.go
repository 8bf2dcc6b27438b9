package node

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/http/pprof"
	"runtime/debug"
	"strconv"
	"strings"

	"appliance/discovery/check"
	"appliance/discovery/consul"
	"appliance/node/access"
	"appliance/node/api"
	"appliance/node/core"
	"appliance/node/readiness"
	"appliance/node/replay"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/sched/marathon"
	"appliance/sched/mesos"
)

// The ports that the clients of each API expect.
const (
	portConsul   = "8500"
	portMarathon = "8080"
	portMesos    = "5050"
	portRegistry = "5000"
)

// dialects are the handlers that several ports share.
type dialects struct {
	consul   http.Handler
	marathon http.Handler
	mesos    http.Handler
	own      http.Handler // API and web pages
}

func (n *Node) makeDialects(admission command.Proposer) dialects {
	runner := check.New(check.Config{Store: n.store, Proposer: core.Applied{Next: n.proposer, Store: n.store}, Node: n.cfg.Name, Log: n.log})
	n.part("checks", runner.Run)
	d := dialects{
		consul: consul.New(consul.Config{
			NodeID: n.cfg.ID, Node: n.cfg.Name, Addr: n.cfg.Advertise, Version: n.version,
			Store: n.store, Catalog: n.catalog, Proposer: n.proposer, Checks: runner, Authorize: n.access.Dialect,
			Partly: n.partly, Fetch: n.fetch,
			ReadIndex: n.core.ReadIndex, Leader: n.ready.Leader, LastContact: n.ready.LastContact, Log: n.log,
		}),
		marathon: n.guarded(n.ready.Linearizable(&marathon.Server{
			Store: n.store, Proposer: admission, Log: n.log,
			NewID: pki.ShortID,
			MayReadEnv: func(r *http.Request, env string) bool {
				return n.access.API(r, api.Need{Private: true, Deploy: env}) == nil
			},
			DefaultEnv: func() string { return n.members.Cluster().DefaultEnv },
			Leader:     func() string { return n.leaderHostPort(portMarathon) },
		})),
	}
	if n.voter != nil {
		d.mesos = n.guarded(n.makeMesos())
	}
	own := http.NewServeMux()
	handler := n.api.Handler()
	own.Handle(api.Prefix+"/", handler)
	if n.voter != nil {
		n.rpc.Handle("POST "+pathNames, wire.Answer(n.serveNames))
	}
	own.Handle("/ui/", n.api.UI())
	own.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/ui/", http.StatusFound) })
	d.own = own
	if n.voter != nil {
		n.servePassed(d)
	}
	return d
}

// pathMesos is where the leader serves the calls of schedulers to other masters.
const pathMesos = "/rpc/mesos"

// makeMesos returns the handler of Mesos' API. It forwards calls for the leader, so that
// schedulers can connect to any master.
func (n *Node) makeMesos() http.Handler {
	toLeader := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = "https", n.leaderHostPort(strconv.Itoa(wire.Port))
			r.Out.URL.Path = pathMesos + r.In.URL.Path
			access.SetActor(r.In.Context(), r.Out.Header)
			r.Out.Header.Del("Authorization") // checked here; the leader trusts this master's certificate
		},
		Transport: n.dialer.BulkClient().Transport, FlushInterval: -1, // event streams
		ErrorLog: slog.NewLogLogger(n.log.Handler(), slog.LevelDebug),
	}
	srv := &mesos.Server{Self: n.cfg.ID, Addr: net.JoinHostPort(n.cfg.Advertise, portMesos), Store: n.store, Proposer: n.proposer, Log: n.log,
		NewID:      pki.ShortID,
		LeaderAddr: func() string { return n.leaderHostPort(portMesos) },
		ProxyToLeader: func(w http.ResponseWriter, r *http.Request) bool {
			if leader := n.core.LeaderID(); leader == "" || leader == n.cfg.ID || strings.HasPrefix(r.RequestURI, pathMesos) {
				return false
			}
			toLeader.ServeHTTP(w, r)
			return true
		}}
	n.voter.OnLeadership(func(ctx context.Context) { _ = srv.Run(ctx) }) // ends with ctx only
	n.rpc.Handle(pathMesos+"/", n.ready.Handler(wire.MastersOnly(access.ForActor(http.StripPrefix(pathMesos, srv)))))
	return srv
}

// guarded authorizes requests to APIs that do not do that themselves.
func (n *Node) guarded(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Mesos' operator API reads by POST.
		write := r.Method != http.MethodGet && r.Method != http.MethodHead && strings.TrimPrefix(r.URL.Path, "/master") != "/api/v1"
		if err := n.access.Dialect(r, write); model.CodeOf(err) == model.CodeUnavailable {
			readiness.Refuse(w, r, err)
			return
		} else if err != nil {
			w.Header().Set("WWW-Authenticate", `Basic realm="appliance"`)
			http.Error(w, err.Error(), http.StatusUnauthorized)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// with returns a handler that serves our API and pages at their paths, and dialect
// everywhere else.
func (d dialects) with(dialect http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch p := r.URL.Path; {
		case p == "/" && (dialect == nil || r.Method == http.MethodGet), strings.HasPrefix(p, "/ui/"), strings.HasPrefix(p, api.Prefix+"/"):
			d.own.ServeHTTP(w, r)
		case dialect != nil:
			dialect.ServeHTTP(w, r)
		default:
			http.NotFound(w, r)
		}
	})
}

// socketHandler returns the handler of the unix socket, which serves all APIs by path.
func (n *Node) socketHandler() http.Handler {
	d := n.dialects
	profiles := http.NewServeMux()
	profiles.HandleFunc("/debug/pprof/", pprof.Index)
	profiles.HandleFunc("/debug/pprof/profile", pprof.Profile)
	profiles.HandleFunc("/debug/pprof/trace", pprof.Trace)
	profiles.HandleFunc("/debug/pprof/free", func(http.ResponseWriter, *http.Request) { debug.FreeOSMemory() }) // for measurements of memory
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch p := r.URL.Path; {
		case p == api.Prefix+"/upgrade/install" && r.Method == http.MethodPost: // of this machine
			n.serveInstall(w, r)
		case strings.HasPrefix(p, "/v1/"):
			d.consul.ServeHTTP(w, r)
		case strings.HasPrefix(p, "/v2/"), p == "/ping":
			d.marathon.ServeHTTP(w, r)
		case strings.HasPrefix(p, "/debug/pprof/"): // the socket is for root only
			profiles.ServeHTTP(w, r)
		default:
			d.own.ServeHTTP(w, r)
		}
	})
}

func (n *Node) openDialects(context.Context) error {
	ports := map[string]http.Handler{portConsul: n.dialects.with(n.dialects.consul)}
	if n.voter != nil {
		ports[portMarathon] = n.dialects.with(n.dialects.marathon)
		ports[portMesos] = n.dialects.with(n.dialects.mesos)
	}
	for port, h := range ports {
		ln, err := listen(":"+port, "an API")
		if err != nil {
			return err
		}
		srv := n.httpServer(n.forwarding(h, ""))
		if port == portConsul {
			ln = replay.Listen(ln, srv, func(r *http.Request) bool { return !n.partly() && consul.Repeatable(r) })
		}
		n.part("port "+port, func(ctx context.Context) error { return serve(ctx, srv, ln) })
	}
	return n.openSecure()
}

// openSecure serves the registry and our API to other machines, by TLS only: at
// the port of the registry, which is where Docker expects it.
func (n *Node) openSecure() error {
	if n.cfg.Alone() {
		return nil // the registry's own port
	}
	ln, err := listen(net.JoinHostPort(n.cfg.Advertise, portRegistry), "the registry")
	if err != nil {
		return err
	}
	// A client with a token asks for the certificate of the CA that the token names.
	config := &tls.Config{GetCertificate: n.keys.GetJoinCertificate, MinVersion: tls.VersionTLS12}
	srv := n.httpServer(n.forwarding(n.dialects.with(n.registry), passedRegistry))
	n.part("registry for other machines", func(ctx context.Context) error { return serve(ctx, srv, tls.NewListener(ln, config)) })
	return nil
}

// leaderHostPort returns the leader's address with a port, "" if there is no leader.
func (n *Node) leaderHostPort(port string) string {
	leader := state.Nodes.Get(n.store.Snapshot(), n.core.LeaderID())
	if leader == nil {
		return ""
	}
	return net.JoinHostPort(leader.Addr, port)
}
