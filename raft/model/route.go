package model

import (
	"cmp"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"time"
)

// Route makes an app reachable by the ingress proxies. What follows hsts is for single routes; the proxies apply it in the
// order that lb/DESIGN.md tells.
type Route struct {
	Host string `json:"host"`           // shop.example.com, *.example.com or *; {env} in it is replaced
	Path string `json:"path,omitempty"` // prefix; default: /
	Port int    `json:"port,omitempty"` // position in ports, from 0
	// Redirect is nil for the default.
	Redirect *bool    `json:"redirect,omitempty" level:"3"` // sends visitors from http to https; default: if their browsers trust the certificate
	HSTS     Duration `json:"hsts,omitempty" level:"3"`     // for how long browsers use nothing but https after a visit, such as 4320h

	TextPrefix bool `json:"textPrefix,omitempty" level:"6"` // path also matches within a segment: /admin takes /admin.php, too
	ExactPath  bool `json:"exactPath,omitempty" level:"9"`  // path matches only itself: /admin takes neither /admin/ nor /admin/users

	RedirectTo      *RedirectTo       `json:"redirectTo,omitempty" level:"4"`      // sends visitors to another address; a text is its url
	StripPrefix     string            `json:"stripPrefix,omitempty" level:"4"`     // is removed from the path before the app gets it; the app finds it in X-Forwarded-Prefix
	ReplacePath     *ReplacePath      `json:"replacePath,omitempty" level:"4"`     // changes the path by a pattern, after stripPrefix
	AddPrefix       string            `json:"addPrefix,omitempty" level:"4"`       // is put before the path that the app gets, after the other changes
	RequestHeaders  map[string]string `json:"requestHeaders,omitempty" level:"4"`  // the app gets them instead of the visitor's; an empty text removes one
	ResponseHeaders map[string]string `json:"responseHeaders,omitempty" level:"4"` // visitors get them instead of the app's; an empty text removes one
	Timeout         *Duration         `json:"timeout,omitempty" level:"4"`         // how long the app may take to begin its response; default 1m
	MaxBody         float64           `json:"maxBody,omitempty" level:"4"`         // MiB that a request may send; 0: no limit

	AllowIPs         []string   `json:"allowIPs,omitempty" level:"4"`         // addresses and networks of visitors, such as 10.0.0.0/8; all others get 403
	DenyIPs          []string   `json:"denyIPs,omitempty" level:"4"`          // addresses and networks of visitors that get 403
	BasicAuth        []string   `json:"basicAuth,omitempty" level:"4"`        // users who must log in, as "htpasswd -nB NAME" writes them: NAME:$2y$05$...
	CORS             *CORS      `json:"cors,omitempty" level:"4"`             // lets scripts of other web sites read responses; a list is its origins
	Maintenance      string     `json:"maintenance,omitempty" level:"4"`      // visitors see this text, with status 503, instead of the app
	RateLimit        *RateLimit `json:"rateLimit,omitempty" level:"4"`        // requests of one visitor on each node with ingress; more get 429. a number is its perSecond
	MaxInFlight      int        `json:"maxInFlight,omitempty" level:"4"`      // requests of one visitor at the same time on each node with ingress; more get 429. 0: no limit
	MaxInFlightTotal int        `json:"maxInFlightTotal,omitempty" level:"6"` // the same for all visitors together
	Sticky           string     `json:"sticky,omitempty" level:"4"`           // name of a cookie by which a visitor returns to the same instance
	Balance          string     `json:"balance,omitempty" level:"4"`          // which instance gets a request: round_robin (default), least_conn, or always the same for ip_hash, uri_hash or "header NAME"
}

// CORS says which other web sites may use a route from their scripts, as the Fetch standard defines it.
type CORS struct {
	Origins     []string `json:"origins"`               // https://app.example.com, https://*.example.com, or * for all
	Methods     []string `json:"methods,omitempty"`     // default: all
	Headers     []string `json:"headers,omitempty"`     // that scripts may send; default: all
	Expose      []string `json:"expose,omitempty"`      // headers of responses that scripts may read, besides the usual ones
	Credentials bool     `json:"credentials,omitempty"` // browsers send cookies, too
	MaxAge      Duration `json:"maxAge,omitempty"`      // for how long browsers remember this
}

// RateLimit is a token bucket, which holds the requests of a second and the burst.
type RateLimit struct {
	PerSecond float64 `json:"perSecond"`       // on average; 0.1 is one every ten seconds
	Burst     int     `json:"burst,omitempty"` // requests that may come at once besides these
}

// The ways to choose an instance. BalanceHeader is followed by the name of a header.
const (
	BalanceRoundRobin = "round_robin"
	BalanceLeastConn  = "least_conn"
	BalanceIP         = "ip_hash"
	BalanceURI        = "uri_hash"
	BalanceHeader     = "header "
)

// RedirectTo is the address to which a route sends its visitors.
type RedirectTo struct {
	URL       string `json:"url"`                      // https://shop.example.com keeps path and query, https://shop.example.com/ and longer ones do not; $1 is the first group of regex
	Regex     string `json:"regex,omitempty"`          // only addresses that match, such as ^https?://[^/]+/old/(.*); the others reach the app
	Permanent bool   `json:"permanent,omitempty"`      // browsers remember it: status 308 instead of 307
	Only      bool   `json:"only,omitempty" level:"7"` // no request reaches the app: those that are not redirected get status 404
}

// ReplacePath replaces what matches in a path.
type ReplacePath struct {
	Regex       string `json:"regex"`       // as in ^/old/(.*)
	Replacement string `json:"replacement"` // as in /new/$1; a ? begins the query, to which that of the request is added
}

// Pause stops the requests of an app's visitors, whatever its release says. Written by masters.
type Pause struct {
	Until time.Time `json:"until,omitzero"` // then they reach the app again; zero: not by itself, only with Page
	Page  string    `json:"page,omitempty"` // visitors see this text, with status 503; "": their requests wait
}

// Active reports whether requests are stopped; p may be nil.
func (p *Pause) Active(now time.Time) bool {
	return p != nil && (p.Until.IsZero() || now.Before(p.Until))
}

// shortForms are the fields of a route that people may write as a single value, with the field
// that it stands for.
var shortForms = map[string]string{"redirectTo": "url", "cors": "origins", "rateLimit": "perSecond"}

// longForm returns a route without short forms. What is not valid is left to the decoder.
func longForm(route json.RawMessage) json.RawMessage {
	var fields map[string]json.RawMessage
	if json.Unmarshal(route, &fields) != nil {
		return route
	}
	for name, inner := range shortForms {
		if v := fields[name]; len(v) > 0 && v[0] != '{' && v[0] != 'n' { // an object, null
			fields[name], _ = json.Marshal(map[string]json.RawMessage{inner: v}) // cannot fail: it was decoded from JSON
		}
	}
	route, _ = json.Marshal(fields)
	return route
}

// Place names the requests that a route is for, such as shop.example.com/api. An exact path is followed by $.
// A place has one route.
func (r *Route) Place() string {
	if r.ExactPath {
		return strings.ToLower(r.Host) + cmp.Or(r.Path, "/") + "$"
	}
	return strings.ToLower(r.Host) + strings.TrimRight(r.Path, "/")
}

// Guarded reports whether a route has a login or a list of addresses.
func (r *Route) Guarded() bool { return len(r.BasicAuth)+len(r.AllowIPs)+len(r.DenyIPs) > 0 }

// Bypasses reports whether a route lacks a login or a list of addresses that another one has. r may be nil.
func (r *Route) Bypasses(guarded *Route) bool {
	if r == nil {
		return guarded.Guarded()
	}
	lacks := func(have, want []string) bool { return len(want) > 0 && !slices.Equal(have, want) }
	return lacks(r.BasicAuth, guarded.BasicAuth) || lacks(r.AllowIPs, guarded.AllowIPs) || lacks(r.DenyIPs, guarded.DenyIPs)
}

// Plain reports whether a route does nothing but forward requests, and send visitors to https.
func (r *Route) Plain() bool {
	return reflect.DeepEqual(*r, Route{Host: r.Host, Path: r.Path, Port: r.Port, Redirect: r.Redirect, HSTS: r.HSTS})
}
