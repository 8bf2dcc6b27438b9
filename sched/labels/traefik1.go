package labels

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// version1Label is a label of Traefik 1. One with a segment, as in traefik.admin.frontend.rule, is for one of
// several frontends, which have the other labels in common.
var version1Label = regexp.MustCompile(`^traefik\.(?:([\w-]+)\.)??((?:frontend|backend)\..+|backend|port|portindex|protocol)$`)

// frontends returns the segments that have one, or "" if only the app itself has.
func frontends(own settings) (out []string) {
	for name := range own {
		if m := version1Label.FindStringSubmatch(name); m != nil && strings.HasPrefix(m[2], "frontend.") {
			out = append(out, m[1])
		}
	}
	slices.Sort(out)
	if out = slices.Compact(out); len(out) > 1 && out[0] == "" {
		return out[1:]
	}
	return out
}

// options1 are the labels of version 1 that are options of middlewares in later ones.
var options1 = map[string]string{
	"frontend.auth.basic": "basicauth.users", "frontend.auth.basic.users": "basicauth.users", "frontend.auth.basic.usersfile": "basicauth.usersfile",
	"frontend.auth.basic.removeheader": "basicauth.removeheader", "frontend.auth.removeheader": "basicauth.removeheader", "frontend.auth.headerfield": "basicauth.headerfield",
	"frontend.whitelist.sourcerange": "ipallowlist.sourcerange", "frontend.whitelistsourcerange": "ipallowlist.sourcerange",
	"frontend.redirect.regex": "redirectregex.regex", "frontend.redirect.replacement": "redirectregex.replacement",
	"backend.buffering.maxrequestbodybytes": "buffering.maxrequestbodybytes",
}

// version1 reads the labels of Traefik 1, by writing them as those of later versions.
func (rd *reader) version1(own settings) {
	segments := frontends(own)
	if len(segments) == 0 && rd.closed {
		return
	}
	by := map[string]settings{"": {}}
	for _, segment := range segments {
		by[segment] = settings{}
	}
	for name := range own {
		if m := version1Label.FindStringSubmatch(name); m != nil && by[m[1]] != nil {
			by[m[1]][m[2]] = own.take(name)
		}
	}
	later := settings{}
	if len(segments) == 0 { // of the default route
		if backend1(by[""], "backend", later); len(later) > 0 {
			rd.service(later, "", &rd.fallback)
		}
		rd.ignore(traefikPrefix, by[""])
	}
	for _, segment := range segments {
		name, o := cmp.Or(segment, "frontend"), maps.Clone(by[""])
		maps.Copy(o, by[segment])
		rd.names[name] = true
		backend1(o, name, later)
		rd.frontend1(o, name, later)
		rd.ignore(traefikPrefix, o)
	}
	rd.routers(later, later.below(traefikMiddleware))
}

// backend1 writes a service.
func backend1(o settings, name string, later settings) {
	set := func(option, value string) {
		if value != "" {
			later[traefikService+name+".loadbalancer."+option] = value
		}
	}
	o.take("backend") // its name
	if index := o.take("portindex"); index != "" {
		set("server.port", "index:"+index)
	}
	set("server.port", o.take("port"))
	set("server.scheme", o.take("protocol"))
	if o.on("backend.loadbalancer.stickiness") || o.on("backend.loadbalancer.sticky") {
		set("sticky.cookie.name", cmp.Or(o.take("backend.loadbalancer.stickiness.cookiename"), "sticky"))
	}
}

// frontend1 writes a router, and one middleware with all that it does.
func (rd *reader) frontend1(o settings, name string, later settings) {
	router := traefikRouter + name + "."
	set := func(option, value string) {
		later[traefikMiddleware+name+"."+option], later[router+"middlewares"] = value, name
	}
	rule := o.take("frontend.rule")
	later[router+"rule"], later[router+"service"] = rule1(rule, set), name
	later[router+"priority"] = cmp.Or(o.take("frontend.priority"), strconv.Itoa(len(rule)))
	later[router+"entrypoints"] = o.take("frontend.entrypoints")
	o.always("frontend.passhostheader")
	if secure := o.on("frontend.headers.sslredirect"); o.take("frontend.redirect.entrypoint") != "" || secure {
		set("redirectscheme.scheme", "https")
	}
	if permanent := o.take("frontend.redirect.permanent"); o["frontend.redirect.regex"] != "" {
		set("redirectregex.permanent", permanent)
	}
	if by := o["backend.maxconn.extractorfunc"]; o["backend.maxconn.amount"] != "" && (by == "" || by == "request.host" || by == "client.ip") {
		set("inflightreq.amount", o.take("backend.maxconn.amount"))
		if o.take("backend.maxconn.extractorfunc") == "client.ip" {
			set("inflightreq.sourcecriterion.ipstrategy", "true")
		}
	}
	if sets := o.names("frontend.ratelimit.rateset."); len(sets) > 0 && o["frontend.ratelimit.extractorfunc"] == "client.ip" {
		o.take("frontend.ratelimit.extractorfunc")
		for _, option := range []string{"period", "average", "burst"} {
			set("ratelimit."+option, o.take("frontend.ratelimit.rateset."+sets[0]+"."+option))
		}
	}
	for _, label := range slices.Sorted(maps.Keys(o)) {
		option := strings.TrimPrefix(label, "frontend.")
		switch {
		case options1[label] != "":
			set(options1[label], o.take(label))
		case option == "headers.customrequestheaders", option == "headers.customresponseheaders":
			for header := range strings.SplitSeq(o.take(label), "||") {
				k, v, _ := strings.Cut(header, ":")
				set(option+"."+strings.TrimSpace(k), strings.TrimSpace(v))
			}
		case strings.HasPrefix(option, "headers."):
			set(option, o.take(label))
		case strings.HasPrefix(option, "auth."): // refused as forwardauth or digestauth
			kind, _, _ := strings.Cut(strings.TrimPrefix(option, "auth."), ".")
			set(kind+"auth."+option, o.take(label))
		}
	}
}

// rule1 converts a rule such as Host:a,b;PathPrefixStrip:/c. What changes the path becomes an option.
func rule1(rule string, set func(option, value string)) string {
	var all []string
	for part := range strings.SplitSeq(rule, ";") {
		matcher, values, _ := strings.Cut(part, ":")
		matcher, values = strings.TrimSpace(matcher), strings.TrimSpace(values)
		switch strings.ToLower(matcher) {
		case "":
			continue
		case "addprefix":
			set("addprefix.prefix", values)
			continue
		case "replacepath":
			set("replacepath.path", values)
			continue
		case "pathprefixstrip":
			set("stripprefix.prefixes", values)
			matcher = "PathPrefix"
		}
		all = append(all, matcher+"(`"+strings.Join(list(values), "`,`")+"`)")
	}
	return strings.Join(all, " && ")
}
