package lb

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"appliance/raft/model"
)

// A Route sends requests of one host and path prefix to a service.
type Route struct {
	// Host is an exact name ("app-test"), a wildcard for the labels below a
	// name ("*.example.com"), or "*" for every host. Case and port are ignored.
	Host string `json:"host"`
	// PathPrefix matches whole segments: "/api" takes /api and /api/x, not
	// /apix, unless Rules has TextPrefix or ExactPath. Empty is "/".
	PathPrefix string  `json:"pathPrefix,omitempty"`
	Service    string  `json:"service"`
	Options    Options `json:"options,omitzero"`
	// Rules is what the app file says about requests of this route; nil is nothing. Its
	// fields for finding the app, and those that are in Options, have no effect here.
	Rules *model.Route `json:"rules,omitempty"`

	Pause *model.Pause `json:"pause,omitempty"` // requests wait, or get a page

	name    string   // see model.Route.Place
	options *options // compiled Rules and Pause
}

// Options of one route. All may be left out.
type Options struct {
	// RedirectTLS answers plain HTTP with 308 to https; nil lets Config.Redirect decide.
	RedirectTLS *bool `json:"redirectTLS,omitempty"`
	// HSTS tells browsers for how long they shall use nothing but https (RFC 6797), unless
	// the app does; 0 is not at all.
	HSTS time.Duration `json:"hsts,omitempty"`
	// ResponseTimeout limits the wait for a response head; zero is
	// DefaultResponseTimeout. It does not limit the transfer of bodies.
	ResponseTimeout time.Duration `json:"responseTimeout,omitempty"`
	MaxBodyBytes    int64         `json:"maxBodyBytes,omitempty"` // request body; 0 is no limit
	// ShowBackend adds X-Appliance-Backend with the task id to responses.
	ShowBackend bool `json:"showBackend,omitempty"`
}

// DefaultResponseTimeout is also nginx's default (proxy_read_timeout).
const DefaultResponseTimeout = 60 * time.Second

// A Backend is one instance of a service.
type Backend struct {
	ID      string `json:"id"`   // task id, unique within a table
	Addr    string `json:"addr"` // "ip:port"
	Release string `json:"release"`
	Weight  int    `json:"weight,omitempty"` // share of requests; 0 is 1
	Node    string `json:"node,omitempty"`
	// ProxyProtocol is the version of the PROXY protocol, 1 or 2, in which the backend
	// expects the visitor's address before anything else; 0 is none.
	ProxyProtocol int `json:"proxyProtocol,omitempty"`
	// Draining backends get no new requests; those in flight continue.
	Draining bool `json:"draining,omitempty"`
}

// A Service is a named set of backends.
type Service struct {
	Name     string    `json:"name"`
	Backends []Backend `json:"backends"`
	// Cause is shown on the 503 page while the service has no backend that takes
	// requests, for example "3 instances are starting".
	Cause string `json:"cause,omitempty"`
}

// AppOf returns the app of a service. The services of its further ports are called APP#1 and so on.
func AppOf(service string) string {
	app, _, _ := strings.Cut(service, "#")
	return app
}

// maxWeight limits the length of a service's round-robin schedule.
const maxWeight = 1000

func (r *Route) normalize() error {
	host := cleanHost(r.Host)
	if host == "" {
		return fmt.Errorf("route to %q: no host: name one, or \"*\" for all", r.Service)
	}
	if rest := strings.TrimPrefix(host, "*."); host != "*" && strings.Contains(rest, "*") {
		return fmt.Errorf("route host %q: a wildcard is \"*\" or \"*.name\"", r.Host)
	}
	if r.Service == "" {
		return fmt.Errorf("route %s%s: no service named", r.Host, r.PathPrefix)
	}
	if r.PathPrefix != "" && r.PathPrefix[0] != '/' {
		return fmt.Errorf("route %s: path prefix %q must start with /", r.Host, r.PathPrefix)
	}
	if r.Options.ResponseTimeout < 0 || r.Options.MaxBodyBytes < 0 {
		return fmt.Errorf("route %s%s: negative limit", r.Host, r.PathPrefix)
	}
	r.Host = host
	if r.exact() {
		r.PathPrefix = cmp.Or(r.PathPrefix, "/")
	} else {
		r.PathPrefix = strings.TrimRight(r.PathPrefix, "/")
	}
	if r.Options.ResponseTimeout == 0 {
		r.Options.ResponseTimeout = DefaultResponseTimeout
	}
	r.name = (&model.Route{Host: r.Host, Path: r.PathPrefix, ExactPath: r.exact()}).Place()
	r.options = compile(r.Rules, r.Pause)
	return nil
}

func (b *Backend) normalize(service string) error {
	if b.ID == "" {
		return fmt.Errorf("service %s: backend %s has no task id", service, b.Addr)
	}
	ap, err := netip.ParseAddrPort(b.Addr)
	if err != nil || ap.Port() == 0 {
		return fmt.Errorf("service %s: backend %s: address %q is not ip:port", service, b.ID, b.Addr)
	}
	if b.Weight < 0 || b.Weight > maxWeight {
		return fmt.Errorf("service %s: backend %s: weight %d is not within 0..%d", service, b.ID, b.Weight, maxWeight)
	}
	if b.ProxyProtocol < 0 || b.ProxyProtocol > 2 {
		return fmt.Errorf("service %s: backend %s: there is no version %d of the PROXY protocol", service, b.ID, b.ProxyProtocol)
	}
	b.Weight = max(b.Weight, 1)
	return nil
}

func (r *Route) exact() bool { return r.Rules != nil && r.Rules.ExactPath }

// ruled reports whether the route has rules that a request must not get around.
func (r *Route) ruled() bool { return r.Rules != nil && (!r.options.forwards || r.Rules.MaxBody > 0) }

// plain reports whether requests of the route need nothing but to be forwarded.
func (r *Route) plain(now time.Time) bool {
	return r.options == nil || r.options.forwards && !r.Pause.Active(now)
}

// isHostField reports whether a Host header names one host, and perhaps its port (RFC 9110, 7.2).
// Apps would take the others for different ones.
func isHostField(h string) bool {
	name, port, _ := strings.Cut(h, ":")
	if strings.HasPrefix(h, "[") {
		var ok bool
		if name, port, ok = strings.Cut(h[1:], "]"); !ok || !strings.HasPrefix(port, ":") && port != "" {
			return false
		}
		port = strings.TrimPrefix(port, ":")
		_, err := netip.ParseAddr(name)
		name = ""
		if err != nil {
			return false
		}
	}
	return !strings.ContainsAny(name, "[]/?#@\\ \t") && strings.Trim(port, "0123456789") == ""
}

// cleanHost converts a Host header value to lower case and removes its port and
// final dot.
func cleanHost(h string) string {
	if strings.HasPrefix(h, "[") { // IPv6 literal
		if end := strings.IndexByte(h, ']'); end > 0 {
			h = h[1:end]
		}
	} else if i := strings.IndexByte(h, ':'); i >= 0 && strings.IndexByte(h[i+1:], ':') < 0 {
		h = h[:i]
	}
	return strings.ToLower(strings.TrimSuffix(h, "."))
}
