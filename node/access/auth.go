// Package access decides who may do what and records who made a change. On
// agents it forwards operators' requests to a master.
package access

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"appliance/node/api"
	"appliance/node/core"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/registry"
	"appliance/registry/blob"
)

// Control decides who may do what, for all APIs.
//
// Requests through the node's unix socket come from root and may do everything.
// Requests from this machine may read, and change apps and keys. Requests from
// other machines may read. They need a token to change anything, and to see the
// output and variables of apps, which may contain passwords. Tokens and nodes
// are managed by operators only. A request that an agent forwards to a master
// has only the rights of its token.
type Control struct {
	Store *state.Store
	// Sync returns when Store has everything that was acknowledged anywhere;
	// nil: Store always has.
	Sync func(context.Context) error
}

// syncWait limits the wait for the newest state.
const syncWait = 2 * time.Second

// rootKey marks requests that came through the unix socket.
type rootKey struct{}

// AsRoot marks the connections of the unix socket.
func AsRoot(ctx context.Context, _ net.Conn) context.Context {
	return context.WithValue(ctx, rootKey{}, true)
}

// API implements api.Authorize.
func (a Control) API(r *http.Request, need api.Need) error {
	if r.Context().Value(rootKey{}) != nil {
		return nil
	}
	if need.Write || need.Private {
		if err := sameSite(r); err != nil {
			return err
		}
	}
	policy, given, err := a.policy(r)
	if err != nil {
		return err
	}
	switch {
	case policy.Operator:
		return nil
	case !given && r.Context().Value(passedKey{}) != nil && need != (api.Need{}):
		return model.Errorf(model.CodeDenied, "Permission denied").Because("an agent of a large cluster leaves this to the masters, which need a token").
			Try("use a token, or run the command on a master")
	case need.Operator:
		return denied("only operators may do this", given)
	case need.Private && !given && !loopback(r):
		return denied("output, variables and specs of apps may contain passwords", given)
	case need.Private && !given && !need.Write && inDomain(r.Host):
		return model.Errorf(model.CodeDenied, "requests from other web sites are refused").Because("%s is not this node's own address", r.Host).
			Try("use a token, or this node's IP address")
	case need.Private && given && !policy.Read && !deploys(policy, need.Deploy):
		return denied("output, variables and specs of apps need the right to read, or to deploy to their environment", given)
	case !need.Write:
		return nil
	case need.Deploy != "" && deploys(policy, need.Deploy):
		return nil
	case need.Push && policy.Push, loopback(r) && !given:
		return nil
	}
	return denied("changes from another machine need a token that allows them", given)
}

// deploys reports whether a policy allows deployments to an environment, or to any if env
// is empty.
func deploys(p model.Policy, env string) bool {
	return env == "" && len(p.Deploy) > 0 || slices.Contains(p.Deploy, env) || slices.Contains(p.Deploy, "*")
}

// crossOrigin distinguishes a browser's request for one of our pages from one
// that another site's page makes.
var crossOrigin = http.NewCrossOriginProtection()

// sameSite refuses requests that another site's page makes through the browser
// of a trusted user. If that page has bound its own name to our address (DNS
// rebinding), the Host header shows it. Clients other than browsers send
// neither Origin nor Sec-Fetch-Site and are not affected.
func sameSite(r *http.Request) error {
	browser := r.Header.Get("Origin") != "" || r.Header.Get("Sec-Fetch-Site") != ""
	err := crossOrigin.Check(r)
	if err == nil && browser && !numericHost(r.Host) {
		err = fmt.Errorf("%s is not this node's own address", r.Host)
	}
	if err == nil {
		return nil
	}
	return model.Errorf(model.CodeDenied, "requests from other web sites are refused").Because("%v", err).
		Try("use the command line, or open this node's pages by its IP address")
}

// numericHost reports whether a Host header is an IP address or localhost.
func numericHost(hostport string) bool {
	host, _, err := net.SplitHostPort(hostport)
	if err != nil {
		host = strings.Trim(hostport, "[]")
	}
	return host == "localhost" || net.ParseIP(host) != nil
}

// inDomain reports whether a Host header is a name that another site may have
// bound to our address. sameSite does not see when its page only reads: by plain
// HTTP, browsers send neither Origin nor Sec-Fetch-Site then.
func inDomain(hostport string) bool { return strings.Contains(hostport, ".") && !numericHost(hostport) }

func denied(why string, given bool) error {
	e := model.Errorf(model.CodeDenied, "Permission denied").Because("%s", why)
	if given {
		return e.Try("use a token with that right")
	}
	return e.Try("use a token (Authorization: Bearer, X-Consul-Token, or Basic with the token as password), or run the command on a node")
}

// Dialect is API for the other APIs, which distinguish only reading and
// writing.
func (a Control) Dialect(r *http.Request, write bool) error {
	return a.API(r, api.Need{Write: write})
}

// policy returns what the token of a request allows. Clients take "not valid"
// as final, so that answer needs the newest state: the token may just have been
// created on another node.
func (a Control) policy(r *http.Request) (p model.Policy, given bool, err error) {
	secret := credential(r)
	if secret == "" {
		return p, false, nil
	}
	t := a.token(secret, time.Now())
	if _, _, _, isToken := pki.ParseAPIToken(secret); t == nil && a.Sync != nil && isToken {
		ctx, cancel := context.WithTimeout(r.Context(), syncWait)
		defer cancel()
		if err := a.Sync(ctx); err != nil {
			return p, true, model.Errorf(model.CodeUnavailable, "this node cannot check the token now").
				Because("the token is not in its state, and %s", core.Leaderless(err)).Try("try again in a moment")
		}
		t = a.token(secret, time.Now())
	}
	if t == nil {
		return p, true, model.Errorf(model.CodeDenied, "the token is not valid").Because("it is unknown, revoked or expired").
			Try("create one with: appliance token create")
	}
	if s, ok := r.Context().Value(actorKey{}).(*sender); ok {
		s.token.Store(t)
	}
	return t.Policy, true, nil
}

// credential returns the secret of a request, wherever its API has it, "" if
// there is none.
func credential(r *http.Request) string {
	if bearer, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
		return bearer
	}
	if _, pass, ok := r.BasicAuth(); ok {
		return pass
	}
	return r.Header.Get("X-Consul-Token")
}

// token returns the API token with that secret, nil if there is none.
func (a Control) token(text string, now time.Time) *model.APIToken {
	id, secret, _, ok := pki.ParseAPIToken(text)
	if !ok {
		return nil
	}
	t := state.APITokens.Get(a.Store.Snapshot(), id)
	if t == nil || subtle.ConstantTimeCompare(t.Hash, pki.HashSecret(secret)) != 1 {
		return nil
	}
	if !t.ExpiresAt.IsZero() && now.After(t.ExpiresAt) {
		return nil
	}
	return t
}

func loopback(r *http.Request) bool { return isLoopback(r.RemoteAddr) }

// local reports whether a request comes from the machine of a node, also through an agent, which may itself pull.
func local(r *http.Request) bool {
	from, passed := r.Context().Value(passedKey{}).(string)
	return passed && (isLoopback(from) || from == fromSocket) || !passed && loopback(r)
}

func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	return err == nil && ip != nil && ip.IsLoopback()
}

// Registry implements registry.Authorizer. Pulls are open on the machines of the
// cluster, and need any token from elsewhere. Pushes always need a token, because
// every process on a machine can connect to its loopback address.
func (a Control) Registry(ctx context.Context, r *http.Request, _ string, action registry.Action) error {
	reads := action == registry.Pull || action == registry.List
	if r.Context().Value(rootKey{}) != nil || reads && local(r) {
		return nil
	}
	p, given, err := a.policy(r)
	var e *model.Error
	switch {
	case model.CodeOf(err) == model.CodeUnavailable:
		return fmt.Errorf("%w: %w", blob.ErrUnavailable, err)
	case errors.As(err, &e), !given:
		return registry.ErrUnauthorized
	case p.Operator || p.Push && action != registry.Delete || reads || action == registry.Login:
		return nil
	}
	return fmt.Errorf("%w: the token does not allow to %s", registry.ErrDenied, action)
}
