package access

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"appliance/node/api"
	"appliance/node/core"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// PathPassed is where a master receives requests of an agent's users that only
// masters may handle. The agent's certificate gives no rights there: the token
// in the request decides, as on the master's own API.
const PathPassed = "/rpc/pass"

const (
	// passTimeout limits one request: a restore takes a master up to two
	// minutes, and the file must be sent first.
	passTimeout = 3 * time.Minute
	// maxPassed limits concurrent requests; an operator makes one at a time.
	maxPassed = 16
	// maxOrigin limits the length of the sender's address that an agent
	// reports.
	maxOrigin = 64
)

// passedHeaders are forwarded: the credential, the type of the body, and what a
// browser says about the page.
var passedHeaders = []string{"Authorization", "X-Consul-Token", "Content-Type", "Origin", "Sec-Fetch-Site"}

// Passer forwards operators' requests from an agent to a master. Neither the
// agent nor root on it has the right to them.
type Passer struct {
	Masters func() []string // wire addresses in order of preference
	Names   func() []string
	Access  Control
	Client  *http.Client
	busy    atomic.Int64 // concurrent requests
}

// Pass implements api.Server.Pass.
func (p *Passer) Pass(w http.ResponseWriter, r *http.Request) error {
	if credential(r) == "" {
		return model.Errorf(model.CodeDenied, "an agent cannot do this itself").
			Because("only operators may, and root on an agent is not one").
			Try("run it on a master (%s), or use an operator's token with --token or APPLIANCE_TOKEN; on a master, create one: appliance token create --name NAME --operator", strings.Join(p.Names(), " "))
	}
	if err := p.Access.known(r); err != nil { // an invalid token takes no slot, and its body is not read
		return err
	}
	defer p.busy.Add(-1)
	if p.busy.Add(1) > maxPassed {
		return model.Errorf(model.CodeExhausted, "this agent already forwards %d requests", maxPassed).Try("try again in a moment, or on a master")
	}
	ctx, cancel := context.WithTimeout(r.Context(), passTimeout)
	defer cancel()
	resp, err := p.send(ctx, r, http.MaxBytesReader(w, r.Body, command.MaxRestore+1)) // the master reports what is too long
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if kind := resp.Header.Get("Content-Type"); resp.StatusCode == http.StatusNotFound && !strings.HasPrefix(kind, "application/json") {
		return model.Errorf(model.CodeUnavailable, "the masters do not accept this from agents yet").
			Because("one of them has an older version; nothing was changed").Try("run it on a master (%s), or upgrade them: appliance upgrade", strings.Join(p.Names(), " "))
	}
	w.Header().Set("Content-Type", resp.Header.Get("Content-Type"))
	w.Header()["Content-Length"] = resp.Header["Content-Length"] // see shell.Duplex
	w.WriteHeader(resp.StatusCode)
	_, _ = io.Copy(w, resp.Body) // an error means that the client or the master is gone
	return nil
}

// known returns an error if a request's token is not valid.
func (a Control) known(r *http.Request) error {
	_, _, err := a.policy(r)
	return err
}

// send tries one master after the other until it can connect to one. A request
// that was sent is not repeated, since it may have been carried out.
func (p *Passer) send(ctx context.Context, r *http.Request, body io.Reader) (*http.Response, error) {
	why := "no address of a master is known"
	for _, addr := range p.Masters() {
		reached := false
		trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { reached = true }}
		out, err := http.NewRequestWithContext(httptrace.WithClientTrace(ctx, trace), r.Method, "https://"+addr+PathPassed+r.URL.EscapedPath(), io.NopCloser(body))
		if err != nil {
			return nil, err
		}
		out.URL.RawQuery, out.Host, out.ContentLength = r.URL.RawQuery, r.Host, r.ContentLength
		if r.ContentLength == 0 {
			out.Body = nil
		}
		for _, name := range passedHeaders {
			if v := r.Header[name]; len(v) > 0 {
				out.Header[name] = v
			}
		}
		out.Header.Set(headerFrom, origin(r))
		resp, err := p.Client.Do(out)
		if err == nil {
			return resp, nil
		}
		if reached {
			return nil, model.Errorf(model.CodeUnavailable, "it is not known whether the change was made").
				Because("the master at %s was asked and did not answer: %v", addr, err).Try("check the present state before you try again")
		}
		why = "the master at " + addr + " does not answer: " + dialed(err)
	}
	return nil, model.Errorf(model.CodeUnavailable, "no master can be reached").Because("%s; nothing was changed", why).
		Try("see which ones answer: appliance status")
}

// dialed returns why a connection failed, without the addresses.
func dialed(err error) string {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Err.Error()
	}
	return err.Error()
}

// passedKey marks requests that an agent forwards: only their token gives them
// rights. The value is the address of the sender, as the agent says.
type passedKey struct{}

// member returns an error unless a node belongs to the cluster. Clients take a denial as final, so it needs the newest
// state: the node may just have joined.
func (a Control) member(ctx context.Context, id string) error {
	belongs := func() bool {
		node := state.Nodes.Get(a.Store.Snapshot(), id)
		return node != nil && node.Status != model.NodeLeft
	}
	if !belongs() && a.Sync != nil {
		ctx, cancel := context.WithTimeout(ctx, syncWait)
		defer cancel()
		if err := a.Sync(ctx); err != nil {
			return model.Errorf(model.CodeUnavailable, "a master cannot check the forwarded request now").
				Because("the agent is no member in its state, and %s", core.Leaderless(err)).Try("try again in a moment")
		}
	}
	if !belongs() {
		return model.Errorf(model.CodeDenied, "only nodes of the cluster may forward requests")
	}
	return nil
}

// ServePassed serves on a master what agents forward to its API.
func (a Control) ServePassed(h http.Handler) http.Handler {
	return http.StripPrefix(PathPassed, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		peer, _ := wire.PeerFrom(r.Context())
		if err := a.member(r.Context(), peer.ID); err != nil {
			api.Refuse(w, err)
			return
		}
		if path, err := url.ParseRequestURI(r.Header.Get(headerPath)); err == nil {
			r = r.Clone(r.Context())
			r.URL.Path, r.URL.RawPath = path.Path, path.RawPath
		}
		from := r.Header.Get(headerFrom)
		sender := from
		from = from[:min(len(from), maxOrigin)] + " by " + peer.Name
		actor := func() model.Actor {
			return model.Actor{Who: a.who(r), From: from, Via: r.Method + " " + r.URL.Path}
		}
		ctx := context.WithValue(context.WithValue(r.Context(), passedKey{}, sender), actorKey{}, actor)
		h.ServeHTTP(w, r.WithContext(ctx))
	}))
}
