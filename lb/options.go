package lb

import (
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"appliance/raft/model"
)

// options are the compiled rules of a route. Plain routes have none, so that their
// requests do not pay for them.
type options struct {
	rules     *model.Route
	pause     *model.Pause
	forwards  bool           // the rules ask for nothing but what Options has
	fault     string         // why the rules cannot be applied; then no request reaches the app
	redirect  *regexp.Regexp // nil: every address
	replace   *regexp.Regexp
	allow     []netip.Prefix // nil: everybody
	deny      []netip.Prefix
	users     map[string][]byte // hashes of passwords, by name
	requests  http.Header       // for the app; without a value: removed
	responses http.Header       // for visitors, likewise
}

// compile never fails: a table with one route that cannot be applied still has the others.
func compile(rules *model.Route, pause *model.Pause) *options {
	if rules == nil && pause == nil {
		return nil
	}
	if rules == nil {
		rules = &model.Route{}
	}
	o := &options{rules: rules, pause: pause, requests: headers(rules.RequestHeaders), responses: headers(rules.ResponseHeaders)}
	rest := *rules
	rest.Timeout, rest.MaxBody, rest.ExactPath = nil, 0, false
	o.forwards = rest.Plain()
	pattern := func(text string) *regexp.Regexp {
		re, err := regexp.Compile(text)
		if err != nil {
			o.fault = err.Error()
		}
		return re
	}
	var err error
	if o.allow, err = networks(rules.AllowIPs); err != nil {
		o.fault = err.Error()
	}
	if o.deny, err = networks(rules.DenyIPs); err != nil {
		o.fault = err.Error()
	}
	for _, user := range rules.BasicAuth {
		if o.users == nil {
			o.users = map[string][]byte{}
		}
		name, hash, _ := strings.Cut(user, ":")
		o.users[name] = []byte(hash)
	}
	if to := rules.RedirectTo; to != nil && to.Regex != "" {
		o.redirect = pattern(to.Regex)
	}
	if rules.ReplacePath != nil {
		o.replace = pattern(rules.ReplacePath.Regex)
	}
	return o
}

func headers(in map[string]string) http.Header {
	out := http.Header{}
	for _, k := range slices.Sorted(maps.Keys(in)) { // all nodes choose the same of two that differ in case
		v := in[k]
		k = http.CanonicalHeaderKey(k)
		if out[k] = nil; v != "" {
			out[k] = []string{v}
		}
	}
	return out
}

// preflight reports whether a request is one of CORS that the ingress answers.
func (o *options) preflight(r *http.Request) bool { return o.rules.CORS != nil && preflight(r) }

// answers responds to a request that is not for the app, and reports whether it was one.
func (o *options) answers(x *exchange, m *memory) bool {
	if o.fault != "" {
		x.out.failed = true
		x.page(http.StatusServiceUnavailable, "Route not usable", "Its rules cannot be applied: "+o.fault)
		return true
	}
	if o.guard(x, m) {
		return true
	}
	if o.preflight(x.r) { // without a login: browsers send none
		x.out.status, x.wrote = http.StatusNoContent, true
		x.dress(x.w.Header())
		x.w.WriteHeader(http.StatusNoContent)
		return true
	}
	text := o.rules.Maintenance
	if o.pause.Active(x.start) && o.pause.Page != "" {
		text = o.pause.Page
	}
	if text != "" {
		x.w.Header().Set("Retry-After", "60")
		x.page(http.StatusServiceUnavailable, "Maintenance", text)
		return true
	}
	if o.users != nil && o.login(x, m) {
		return true
	}
	if to := o.elsewhere(x); to != "" {
		status := http.StatusTemporaryRedirect
		if o.rules.RedirectTo.Permanent {
			status = http.StatusPermanentRedirect
		}
		x.redirect(to, status)
		return true
	}
	if to := o.rules.RedirectTo; to != nil && to.Only {
		x.page(http.StatusNotFound, "Not found", "This route only redirects, and has no rule for this address.")
		return true
	}
	return false
}

// elsewhere returns the address to which a request is redirected, "" if it is not. One that
// leads to itself is not, since browsers would go round in circles.
func (o *options) elsewhere(x *exchange) string {
	rule := o.rules.RedirectTo
	if rule == nil {
		return ""
	}
	target := requestTarget(x.r.RequestURI)
	from := "http://" + x.from.host + target
	if x.from.https {
		from = "https://" + x.from.host + target
	}
	to := rule.URL
	if o.redirect != nil {
		if !o.redirect.MatchString(from) {
			return ""
		}
		to = o.redirect.ReplaceAllString(from, to)
	} else if u, err := url.Parse(to); err == nil && u.Path == "" && u.RawQuery == "" {
		to += target
	}
	if to == from {
		return ""
	}
	return to
}

// rewrite returns the target of a request, path and query, as the app gets it.
func (o *options) rewrite(target string) string {
	path, query, asked := strings.Cut(target, "?")
	path, _ = o.strip(path)
	if o.replace != nil {
		path = o.replace.ReplaceAllString(path, o.rules.ReplacePath.Replacement)
	}
	path = strings.TrimSuffix(o.rules.AddPrefix, "/") + "/" + strings.TrimPrefix(path, "/")
	switch {
	case !asked:
		return path
	case strings.Contains(path, "?"):
		return path + "&" + query
	}
	return path + "?" + query
}

// strip removes the route's prefix from a path, if that begins with it. Whole segments count.
func (o *options) strip(path string) (rest string, stripped bool) {
	prefix := strings.TrimSuffix(o.rules.StripPrefix, "/")
	if prefix == "" {
		return path, false
	}
	cut := func(path string) (string, bool) {
		rest, ok := strings.CutPrefix(path, prefix)
		return rest, ok && (rest == "" || rest[0] == '/')
	}
	if rest, ok := cut(path); ok {
		return rest, true
	}
	if plain, err := url.PathUnescape(path); err == nil { // the prefix may be escaped
		if rest, ok := cut(plain); ok {
			return (&url.URL{Path: rest}).EscapedPath(), true
		}
	}
	return path, false
}

// forward changes the header that the app gets.
func (o *options) forward(x *exchange) {
	path, _, _ := strings.Cut(requestTarget(x.r.RequestURI), "?")
	if _, stripped := o.strip(path); stripped {
		x.header["X-Forwarded-Prefix"] = []string{o.rules.StripPrefix}
	}
	for k := range x.header {
		for set := range o.requests {
			if len(set) == len(k) && variableOf(set) == variableOf(k) {
				delete(x.header, k)
			}
		}
	}
	maps.Copy(x.header, o.requests)
}

// dress changes the header of a response, also of one that the ingress has made itself.
func (x *exchange) dress(h http.Header) {
	if x.r.ProtoMajor == 1 && x.body.stream && !x.body.ended.Load() {
		defer h.Set("Connection", "close") // net/http would take what the client has not sent yet of the body for the next request
	}
	if age := x.route.Options.HSTS; age > 0 && x.from.https && h["Strict-Transport-Security"] == nil {
		h["Strict-Transport-Security"] = []string{fmt.Sprintf("max-age=%d", int64(age.Seconds()))}
	}
	o := x.route.options
	if o == nil {
		return
	}
	if o.rules.CORS != nil {
		share(o.rules.CORS, x.r, h)
	}
	if o.rules.Sticky != "" && x.out.headAfter > 0 { // the app has responded
		x.stick(o.rules.Sticky, h)
	}
	maps.Copy(h, o.responses) // without a value net/http adds none of its own
}

// redirect sends the client to another URL.
func (x *exchange) redirect(to string, status int) {
	x.out.status, x.wrote = status, true
	x.dress(x.w.Header())
	http.Redirect(x.w, x.r, to, status)
}
