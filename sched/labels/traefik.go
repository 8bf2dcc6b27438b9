package labels

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"appliance/raft/model"
)

// The prefixes of Traefik's labels.
const (
	traefikPrefix     = "traefik."
	traefikRouter     = traefikPrefix + "http.routers."
	traefikService    = traefikPrefix + "http.services."
	traefikMiddleware = traefikPrefix + "http.middlewares."
)

// HasRouters reports whether labels define a router for Traefik, or a frontend of its version 1.
func HasRouters(labels map[string]string) bool {
	all := lower(labels, traefikPrefix)
	return len(all.names(traefikRouter))+len(frontends(all)) > 0
}

// traefik reads the labels for Traefik.
func (rd *reader) traefik() {
	own := lower(rd.Labels, traefikPrefix)
	routers := own.names(traefikRouter)
	for _, name := range routers {
		rd.names[name] = true
	}
	enabled := own.take(traefikPrefix + "enable")
	if on, _ := strconv.ParseBool(enabled); enabled != "" && !on {
		rd.closed = true
		return
	}
	if tags := list(strings.ToLower(own.take(traefikPrefix + "tags"))); slices.ContainsFunc(tags, isPrivate) && rd.private("traefik.tags", tags) {
		rd.closed = true
		return
	}
	own.take(traefikPrefix + "docker.network") // every app can reach every other
	own.take(traefikPrefix + "swarm.network")
	defined := settings{}
	for _, labels := range append(slices.Clone(rd.Others), rd.Labels) {
		maps.Copy(defined, lower(labels, traefikMiddleware).below(traefikMiddleware))
	}
	mine := own.names(traefikMiddleware)
	own.drop(traefikMiddleware) // read where a router names them
	switch {
	case HasRouters(rd.Labels):
		rd.closed = true
	case len(mine)+len(own.below(traefikPrefix+"tcp."))+len(own.below(traefikPrefix+"udp.")) > 0 && !rd.closed:
		rd.closed = true
		rd.warn("there is no route %s, since the labels for Traefik have no router for http: add a label such as %sweb.rule=Host(`shop.example.com`)", rd.Host, traefikRouter)
	case !rd.closed:
		rd.service(own, "", &rd.fallback)
	case enabled != "":
		rd.warn("traefik.enable has no effect without a router: add a label such as %sweb.rule=Host(`shop.example.com`)", traefikRouter)
	}
	rd.routers(own, defined)
	rd.version1(own)
	if len(rd.Others) == 0 {
		for _, name := range slices.DeleteFunc(mine, func(name string) bool { return rd.used[name] }) {
			rd.warn("the Traefik middleware %s has no effect: no router of the app names it", name)
		}
	}
	rd.ignore("", own)
}

// private reports whether labels are for proxies that visitors do not reach, so that they get no route.
func (rd *reader) private(field string, proxies []string) bool {
	if slices.ContainsFunc(proxies, forVisitors) || slices.Contains(rd.Accept, field) {
		return false
	}
	rd.warn("what is for the proxies %s gets no route, since routes are for everybody; other apps reach it by its name. To publish it all the same, add the label %s=%s",
		strings.Join(proxies, ", "), Accept, field)
	return true
}

// notSecure matches names of entry points for http that contain the usual one for https.
var notSecure = regexp.MustCompile(`(in|un|non?[-_]?)secure`)

// forHTTPS reports whether the name of an entry point is a usual one for https.
func forHTTPS(name string) bool {
	return strings.Contains(notSecure.ReplaceAllString(name, ""), "secure") || strings.Contains(name, "https")
}

// routers adds the routes of all routers, and takes their labels and those of the services.
func (rd *reader) routers(own, defined settings) {
	var secure, plain []string
	entryPoints, onlyTLS := map[string]string{}, map[string]bool{} // by router
	for _, name := range own.names(traefikRouter) {
		at := traefikRouter + name + "."
		entries := strings.ToLower(own[at+"entrypoints"])
		entryPoints[name] = entries
		tls := len(own.below(at+"tls")) > 0 && !strings.EqualFold(own[at+"tls"], "false")
		onlyTLS[name] = tls || entries != "" && !slices.ContainsFunc(list(entries), func(entry string) bool { return !forHTTPS(entry) })
		if tls || forHTTPS(entries) {
			secure = append(secure, name)
		} else {
			plain = append(plain, name)
		}
	}
	// Those for https come first: the ones for http often do nothing but redirect to them. Those that redirect come last.
	var later, last []func()
	differ := len(slices.Compact(slices.Sorted(maps.Values(entryPoints)))) > 1
	for i, name := range slices.Concat(secure, plain) {
		r := route{name: name, https: i < len(secure)}
		places, foreign := rd.router(own, defined, &r)
		sure := foreign || !r.https && len(secure) > 0 && (entryPoints[name] != "" || !r.Guarded()) // without entry points it is for all
		// No label says which routers are for https if their entry point has that setting.
		maybe := !r.https && differ && entryPoints[name] != "" && !r.Guarded()
		switch {
		case r.Redirect != nil && r.RedirectTo == nil && (sure || maybe):
			last = append(last, func() {
				for _, p := range places {
					if sure || rd.guards(p) {
						rd.redirect(&r, p)
					} else {
						rd.place(r, []place{p})
					}
				}
			})
		case foreign:
			later = append(later, func() { rd.place(r, places) })
		default:
			if onlyTLS[name] && len(r.BasicAuth) > 0 { // also without a trusted certificate, nobody is asked for a password by http
				r.Redirect = new(true)
			}
			rd.place(r, places)
		}
	}
	for _, add := range slices.Concat(later, last) {
		add()
	}
	for _, name := range own.names(traefikService) {
		at := traefikService + name + ".loadbalancer."
		if own.take(at+"server.scheme") == "https" {
			rd.unsupported("traefik.scheme", ": the proxy speaks http with apps, not https")
		}
		if _, known := strategies[own[at+"strategy"]]; known {
			own.take(at + "strategy")
		}
		for _, done := range []string{"server.port", "sticky", "sticky.cookie", "sticky.cookie.name", "sticky.cookie.secure"} {
			own.take(at + done)
		}
		own.always(at + "sticky.cookie.httponly")
		own.always(at + "passhostheader")
	}
}

// router reads one router into a route, and returns the places for which it is, and whether it does not lead to the app.
func (rd *reader) router(own, defined settings, r *route) (places []place, foreign bool) {
	at := traefikRouter + r.name + "."
	if at := list(own.take(at + "entrypoints")); len(at) > 0 && !slices.ContainsFunc(at, forVisitors) {
		rd.unsupported("traefik.entrypoints", ": the router %s is for %s alone, but routes are for everybody. Leave it out, or limit who may use it by IPAllowList", r.name, strings.Join(at, ", "))
	}
	if options := own[at+"tls.options"]; options != "" && options != "default" {
		rd.unsupported("traefik.tls.options", ": %s may ask visitors for certificates, which the proxy does not", options)
	}
	own.drop(at + "tls")
	rule, used, to := own.take(at+"rule"), list(own.take(at+"middlewares")), strings.ToLower(own.take(at+"service"))
	if rule == "" && rd.Host != "" {
		rule = "Host(`" + rd.Host + "`)"
	}
	priority, _ := strconv.Atoi(own.take(at + "priority"))
	r.priority = cmp.Or(priority, len(rule)) // Traefik's default
	places, err := parseRule(rule)
	if err != nil {
		rd.unsupported("traefik.rule", ": %v. Write it as labels %sNAME.host and .path", err, ownOne)
		return nil, false
	}
	rd.middlewares(defined, used, &r.Route)
	name, provider, _ := strings.Cut(to, "@")
	foreign = !slices.Contains(providers, provider) || name != "" && len(own.below(traefikService+name+".")) == 0 &&
		slices.ContainsFunc(rd.Others, func(labels map[string]string) bool { return len(lower(labels, traefikService+name+".")) > 0 })
	if foreign && r.Redirect == nil && r.RedirectTo == nil { // such as noop@internal
		rd.unsupported("traefik.service", ": the router %s leads to %s, but routes lead to the app that has the labels. Move them there", r.name, to)
		return nil, true
	}
	if to := r.RedirectTo; foreign && to != nil {
		if to.Only = true; onlyScheme.MatchString(to.Regex + " " + to.URL) {
			yes := true
			r.Redirect, r.RedirectTo = &yes, nil
		}
	}
	rd.service(own, name, &r.Route)
	return places, foreign
}

// onlyScheme matches the pattern and the replacement of a redirect from http to https.
var onlyScheme = regexp.MustCompile(`^\^?http://\(\.[*+]\)\$? https://\$(1|\{1\})$`)

// strategies are Traefik's ways to choose an instance.
var strategies = map[string]string{"wrr": "", "p2c": model.BalanceLeastConn, "hrw": model.BalanceIP}

// service applies one of Traefik's services to a route; without a name, the only one.
func (rd *reader) service(own settings, name string, r *model.Route) {
	if all := own.names(traefikService); name == "" && len(all) > 1 && r.Redirect == nil && r.RedirectTo == nil {
		rd.refuse("there are several Traefik services (%s): name one in each router, as in %sNAME.service=%s", strings.Join(all, ", "), traefikRouter, all[0])
	} else if name == "" && len(all) == 1 {
		name = all[0]
	}
	o := own.below(traefikService + name + ".loadbalancer.")
	r.Port, r.Balance = AnyPort, strategies[o["strategy"]]
	if text := o["server.port"]; text != "" {
		var err error
		if r.Port, err = rd.Port(text); err != nil {
			rd.refuse("the Traefik service %s has the port %q: %v", name, text, err)
		}
	}
	if sticky := o.below("sticky"); len(sticky) > 0 && !strings.EqualFold(cmp.Or(sticky[""], sticky[".cookie"]), "false") {
		r.Sticky = cmp.Or(sticky[".cookie.name"], "sticky")
	}
}

// redirect applies a router that only sends visitors to https. It gets no route, since that would serve
// them there, without the middlewares of the routers for https.
func (rd *reader) redirect(r *route, p place) {
	found := false
	for i := range rd.routes {
		if o := &rd.routes[i]; p.has(o) {
			o.Redirect, found = r.Redirect, true
		}
	}
	if !found {
		rd.warn("the Traefik router %s has no effect for %s%s: there is no such router for https", r.name, p.host, p.path)
	}
}

// guards reports whether a route with a login or a list of addresses is for the path of a place, at one of its hosts.
func (rd *reader) guards(p place) bool {
	return slices.ContainsFunc(rd.routes, func(o route) bool { return p.has(&o) && below(p.path, o.Path) && o.Guarded() })
}

// has reports whether all requests of a route are for the place.
func (p place) has(r *route) bool {
	return covers(p.host, r.Host) && below(r.Path, p.path) && (!p.exact || r.ExactPath && r.Path == p.path)
}

// place adds the routes of a router.
func (rd *reader) place(r route, places []place) {
	prefixes := list(r.StripPrefix)
	for _, p := range places {
		if len(prefixes) > 1 {
			i := slices.IndexFunc(prefixes, func(prefix string) bool { return below(p.path, prefix) })
			if i < 0 {
				rd.refuse("the Traefik router %s removes one of several prefixes; name them in its rule, too", r.name)
				return
			}
			r.StripPrefix = prefixes[i]
		}
		if !rd.add(r, p) {
			return
		}
	}
}
