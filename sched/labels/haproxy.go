package labels

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"appliance/raft/model"
)

// haproxyGroup names the proxies for all ports that do not name their own.
const haproxyGroup = "HAPROXY_GROUP"

var (
	// haproxyLabel is one of marathon-lb's labels for a port.
	haproxyLabel = regexp.MustCompile(`^HAPROXY_\d+_`)
	// guarding is a piece of HAProxy's configuration that keeps visitors out.
	guarding = regexp.MustCompile(`(?:^|\s)(?:deny|reject|tarpit|silent-drop|block|auth|src|userlist|verify\s+required)(?:\s|$)|http_auth`)
	byHeader = regexp.MustCompile(`^hdr\(([^()]+)\)$`)
)

// hstsTime is what marathon-lb sends.
const hstsTime = model.Duration(15768000 * time.Second)

// balances are HAProxy's names for the ways to choose an instance.
var balances = map[string]string{"roundrobin": "", "static-rr": "", "leastconn": model.BalanceLeastConn, "source": model.BalanceIP, "uri": model.BalanceURI}

// haproxy reads marathon-lb's labels: HAPROXY_<n>_VHOST, _PATH and those that say more about them. Without
// any host they are for the default route.
func (rd *reader) haproxy() {
	left := settings{}
	for name, v := range rd.Labels {
		if haproxyLabel.MatchString(name) {
			left[name] = strings.TrimSpace(v)
			rd.closed = rd.closed || strings.HasSuffix(name, "_VHOST") && left[name] != ""
		}
	}
	for i := range max(rd.Ports, 1) {
		at := "HAPROXY_" + strconv.Itoa(i) + "_"
		o := left.below(at)
		left.drop(at)
		rd.names[strconv.Itoa(i)] = len(o) > 0
		hosts, r := words(strings.ToLower(o.take("VHOST"))), route{name: strconv.Itoa(i), Port: i}
		fallback := !rd.closed && i == max(rd.fallback.Port, 0)
		groups := words(cmp.Or(o.take("GROUP"), rd.Labels[haproxyGroup]))
		_, said := o["ENABLED"]
		switch {
		case said && !yes(o.take("ENABLED")), (fallback || len(hosts) > 0) && len(groups) > 0 && rd.private(AcceptGroups, groups):
			rd.closed = rd.closed || fallback
		case len(hosts) > 0:
			rd.vhosts(at, o, r, hosts)
		case fallback && (strings.EqualFold(o["MODE"], "tcp") || !slices.Contains([]string{"", "*", "0.0.0.0"}, o["BIND_ADDR"])):
			rd.closed = true
			rd.warn("there is no route %s, since %sMODE or %[2]sBIND_ADDR is for a service port, and those are not opened; other apps reach it by its name. For a route add %[2]sVHOST", rd.Host, at)
		case fallback && len(o) > 0:
			rd.closed, r.Route = true, rd.fallback
			rd.vhosts(at, o, r, []string{rd.Host})
		default:
			rd.ignore(at, o)
		}
		if o["AUTH"]+o["BACKEND_NETWORK_ALLOWED_ACL"] != "" {
			rd.unguarded = append(rd.unguarded, i)
		}
	}
	rd.ignore("", left)
}

// unusedGuards refuses open routes to a port whose login or list of addresses for marathon-lb has got no route.
func (rd *reader) unusedGuards() {
	for _, port := range rd.unguarded {
		if slices.ContainsFunc(rd.routes, func(r route) bool {
			return (r.Port == port || r.Port == AnyPort) && len(r.BasicAuth)+len(r.AllowIPs) == 0
		}) {
			rd.refuse("HAPROXY_%d_AUTH and HAPROXY_%[1]d_BACKEND_NETWORK_ALLOWED_ACL need HAPROXY_%[1]d_VHOST; to protect all routes, write %sbasicAuth or %[2]sallowIPs", port, ownAll)
		}
	}
}

// vhosts adds the routes of one port. Its labels begin with at.
func (rd *reader) vhosts(at string, o settings, r route, hosts []string) {
	r.StripPrefix = o.take("HTTP_BACKEND_PROXYPASS_PATH")
	r.AllowIPs = append(r.AllowIPs, words(o.take("BACKEND_NETWORK_ALLOWED_ACL"))...)
	if text := o.take("REDIRECT_TO_HTTPS"); text != "" {
		on := yes(text)
		r.Redirect = &on
	}
	if yes(o.take("USE_HSTS")) {
		r.HSTS = hstsTime
	}
	if yes(o.take("STICKY")) {
		r.Sticky = "mesosphere_server_id" // as marathon-lb names it
	}
	if login := o.take("AUTH"); login != "" { // realm:name:hash
		_, user, _ := strings.Cut(login, ":")
		r.BasicAuth = []string{user}
	}
	if to := o.take("HTTP_BACKEND_REDIR"); to != "" { // of the root only
		if to = strings.ReplaceAll(to, "$", "$$"); !strings.Contains(to, "://") {
			to = "${1}/" + strings.TrimPrefix(to, "/")
		}
		r.RedirectTo = &model.RedirectTo{Regex: `^(https?://[^/]+)/(\?.*)?$`, URL: to, Permanent: true}
	}
	if m := byHeader.FindStringSubmatch(o["BALANCE"]); m != nil {
		r.Balance = model.BalanceHeader + m[1]
		o.take("BALANCE")
	} else if _, known := balances[o["BALANCE"]]; known {
		r.Balance = balances[o.take("BALANCE")]
	}
	if strings.EqualFold(o["MODE"], "http") {
		o.take("MODE")
	}
	paths := slices.DeleteFunc(words(o.take("PATH")), func(word string) bool { return word == "-i" }) // HAProxy's for: in capital letters, too
	if len(paths) == 0 {
		paths = []string{""}
	}
	for _, name := range slices.Sorted(maps.Keys(o)) {
		if guarding.MatchString(o[name]) {
			o.take(name)
			rd.unsupported("haproxy.template", ": %s%s seems to keep visitors out, but HAProxy's configuration cannot be read. Write what it does as labels %sFIELD", at, name, ownAll)
		}
	}
	rd.ignore(at, o)
	for _, host := range hosts {
		for _, path := range paths {
			if !rd.add(r, place{host: host, path: path}) {
				return
			}
		}
	}
}

// yes reads a switch as marathon-lb does.
func yes(text string) bool {
	return slices.Contains([]string{"true", "t", "yes", "y"}, strings.ToLower(text))
}

// words splits a list with commas or spaces.
func words(text string) []string {
	return strings.Fields(strings.ReplaceAll(text, ",", " "))
}
