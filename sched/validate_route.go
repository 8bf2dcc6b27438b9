package sched

import (
	"maps"
	"net/netip"
	"net/textproto"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"appliance/raft/model"
)

const (
	maxRouteTime  = model.Duration(24 * time.Hour)
	maxBodyMiB    = 1 << 20
	maxHeaders    = 50 // of a route, each way
	maxPattern    = 1000
	maxHeaderText = 4096
	maxNetworks   = 1000
	maxUsers      = 100
	maxRate       = 1000000
	minRate       = 1.0 / (24 * 3600) // one a day
)

// validateRules checks what a route says about its requests.
func validateRules(f *faults, at string, r *model.Route) {
	if to := r.RedirectTo; to != nil {
		at := at + "/redirectTo"
		validatePattern(f, at, to.Regex, to.URL)
		u, err := url.Parse(to.URL)
		whole := err == nil && u.Host != "" && (u.Scheme == "http" || u.Scheme == "https")
		f.check(whole || to.Regex != "" && to.URL != "", at+"/url", "%q is not a whole address: write https://shop.example.com", to.URL)
		f.check(!strings.ContainsFunc(to.URL, unprintable), at+"/url", "%q has a space or a control character", to.URL)
	}
	validatePath(f, at+"/stripPrefix", r.StripPrefix)
	validatePath(f, at+"/addPrefix", r.AddPrefix)
	if p := r.ReplacePath; p != nil {
		f.check(p.Regex != "", at+"/replacePath/regex", "is missing: write a pattern such as ^/old/(.*)")
		validatePattern(f, at+"/replacePath", p.Regex, p.Replacement)
		f.check(!strings.ContainsFunc(p.Replacement, unprintable) && !strings.Contains(p.Replacement, "#"), at+"/replacePath/replacement",
			"%q has a space, a # or a control character: write it as %%20 or %%23", p.Replacement)
	}
	validateHeaders(f, at+"/requestHeaders", r.RequestHeaders)
	validateHeaders(f, at+"/responseHeaders", r.ResponseHeaders)
	f.check(r.Timeout == nil || *r.Timeout > 0 && *r.Timeout <= maxRouteTime, at+"/timeout", "must be above 0 and at most 24h; remove it for the default of 1m")
	validateVisitors(f, at, r)
	f.check(len(r.Maintenance) <= maxHeaderText, at+"/maintenance", "is longer than %d bytes", maxHeaderText)
	f.check(r.Sticky == "" || headerName.MatchString(r.Sticky), at+"/sticky", "%q cannot be the name of a cookie: write a word", r.Sticky)
	name, byHeader := strings.CutPrefix(r.Balance, model.BalanceHeader)
	f.check(byHeader && headerName.MatchString(name) || slices.Contains([]string{"", model.BalanceRoundRobin, model.BalanceLeastConn, model.BalanceIP, model.BalanceURI}, r.Balance),
		at+"/balance", "%q is not known; use round_robin, least_conn, ip_hash, uri_hash or \"header NAME\"", r.Balance)
	f.check(r.MaxBody >= 0 && r.MaxBody <= maxBodyMiB, at+"/maxBody", "is %g, write MiB from 0 (no limit) to %d", r.MaxBody, maxBodyMiB)
}

func unprintable(c rune) bool { return c <= ' ' || c == 0x7f }

func validatePath(f *faults, at, path string) {
	f.check(path == "" || path[0] == '/' && !strings.ContainsFunc(path, unprintable) && !strings.ContainsAny(path, "?#"), at, "%q is not a path: write /api", path)
}

// group is a reference in a replacement, which is empty if there is no such group: $1x is the group "1x".
var group = regexp.MustCompile(`\$(?:\$|(\w+)|\{(\w+)\})`)

// validatePattern checks a pattern, and that what replaces it names only groups that it has.
func validatePattern(f *faults, at, pattern, replacement string) {
	f.check(len(pattern)+len(replacement) <= maxPattern, at, "is longer than %d characters", maxPattern)
	if pattern == "" {
		return
	}
	re, err := regexp.Compile(pattern)
	if err != nil {
		f.add(at+"/regex", "%q: %v", pattern, err)
		return
	}
	for _, m := range group.FindAllStringSubmatch(replacement, -1) {
		name := m[1] + m[2]
		n, err := strconv.Atoi(name)
		f.check(name == "" || err == nil && n <= re.NumSubexp() || slices.Contains(re.SubexpNames(), name), at, "%q names the group %q, which %q does not have; before a letter or a digit write ${1}", replacement, name, pattern)
	}
}

// headerName is a token (RFC 9110, 5.6.2).
var headerName = regexp.MustCompile("^[!#$%&'*+.^_`|~0-9A-Za-z-]+$")

// framing are the headers with which a proxy marks connections and the ends of messages.
var framing = []string{"Connection", "Content-Length", "Expect", "Host", "Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade"}

func validateHeaders(f *faults, at string, headers map[string]string) {
	f.check(len(headers) <= maxHeaders, at, "are more than %d", maxHeaders)
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		f.check(headerName.MatchString(name), at, "%q is not the name of a header", name)
		f.check(!slices.Contains(framing, textproto.CanonicalMIMEHeaderKey(name)), at, "%s belongs to the proxy and cannot be set", name)
		value := headers[name]
		f.check(len(value) <= maxHeaderText && !strings.ContainsFunc(value, func(c rune) bool { return c < ' ' && c != '\t' || c == 0x7f }), at+"/"+name,
			"has a control character, or more than %d bytes", maxHeaderText)
	}
}

// login is a user and a password's hash, as htpasswd and mkpasswd write them. Proxies need up to
// 0.3 s for one of the highest cost.
var login = regexp.MustCompile(`^[^:[:cntrl:]]+:(` + strings.Join([]string{
	`\$2[aby]?\$(0[4-9]|1[0-2])\$[./A-Za-z0-9]{53}`,
	`\$(apr1|1)\$[./A-Za-z0-9]{1,8}\$[./A-Za-z0-9]{22}`,
	`\$5\$(rounds=[1-9][0-9]{3,4}\$)?[./A-Za-z0-9]{1,16}\$[./A-Za-z0-9]{43}`,
	`\$6\$(rounds=[1-9][0-9]{3,4}\$)?[./A-Za-z0-9]{1,16}\$[./A-Za-z0-9]{86}`,
	`\{SHA\}[+/A-Za-z0-9]{27}=`,
}, "|") + `)$`)

// origin is a scheme and a host, as browsers send it.
var origin = regexp.MustCompile(`^(\*|[a-z][a-z0-9+.-]*://(\*\.)?[a-z0-9.-]+(:\d+)?)$`)

// validateVisitors checks who may use a route.
func validateVisitors(f *faults, at string, r *model.Route) {
	networks := func(at string, list []string) {
		f.check(len(list) <= maxNetworks, at, "are more than %d", maxNetworks)
		for _, text := range list {
			_, err := netip.ParsePrefix(text)
			_, single := netip.ParseAddr(text)
			f.check(err == nil || single == nil, at, "%q is neither an address nor a network: write 10.0.0.7 or 10.0.0.0/8", text)
		}
	}
	networks(at+"/allowIPs", r.AllowIPs)
	networks(at+"/denyIPs", r.DenyIPs)
	f.check(len(r.BasicAuth) <= maxUsers, at+"/basicAuth", "are more than %d", maxUsers)
	for _, user := range r.BasicAuth {
		name, _, _ := strings.Cut(user, ":")
		f.check(login.MatchString(user), at+"/basicAuth", "%q has no hash of a password, or one of a cost above 12: write what \"htpasswd -nB %s\" prints", name, name)
	}
	if c := r.CORS; c != nil {
		f.check(len(c.Origins) > 0 && len(c.Origins) <= maxNetworks, at+"/cors/origins", "must be between 1 and %d", maxNetworks)
		for _, o := range c.Origins {
			f.check(origin.MatchString(o), at+"/cors/origins", "%q is not an origin: write https://app.example.com, https://*.example.com or *", o)
		}
		f.check(!c.Credentials || !slices.Contains(c.Origins, "*"), at+"/cors/credentials", "cannot be combined with the origin *: name the sites that may use them")
		for _, name := range slices.Concat(c.Methods, c.Headers, c.Expose) {
			f.check(headerName.MatchString(name), at+"/cors", "%q is not the name of a method or a header", name)
		}
		f.check(c.MaxAge >= 0, at+"/cors/maxAge", "is negative")
	}
	if l := r.RateLimit; l != nil {
		f.check(l.PerSecond >= minRate && l.PerSecond <= maxRate, at+"/rateLimit/perSecond", "must be between %g and %d", minRate, maxRate)
		f.check(l.Burst >= 0 && l.Burst <= maxRate, at+"/rateLimit/burst", "must be between 0 and %d", maxRate)
	}
	f.check(r.MaxInFlight >= 0, at+"/maxInFlight", "is negative")
	f.check(r.MaxInFlightTotal >= 0, at+"/maxInFlightTotal", "is negative")
}
