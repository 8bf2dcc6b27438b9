package lb

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"appliance/raft/model"
)

// shares reports whether scripts of an origin may use the route. An origin is a scheme, a host
// and perhaps a port (RFC 6454).
func shares(c *model.CORS, origin string) bool {
	return slices.ContainsFunc(c.Origins, func(o string) bool {
		before, after, wild := strings.Cut(o, "*")
		return o == "*" || strings.EqualFold(o, origin) ||
			wild && len(origin) > len(o)-1 && strings.HasPrefix(origin, before) && strings.HasSuffix(origin, after) // http://*.a.b
	})
}

// preflight reports whether a request asks only what scripts may do, which the ingress answers.
func preflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header.Get("Origin") != "" && r.Header.Get("Access-Control-Request-Method") != ""
}

// share sets the headers of the CORS protocol, as the Fetch standard defines it. Those of the
// app do not count.
func share(c *model.CORS, r *http.Request, h http.Header) {
	for k := range h {
		if strings.HasPrefix(k, "Access-Control-") {
			delete(h, k)
		}
	}
	all := slices.Contains(c.Origins, "*")
	if !all {
		h.Add("Vary", "Origin")
	}
	origin := r.Header.Get("Origin")
	if !all && (origin == "" || !shares(c, origin)) { // without Vary, caches use a response for all origins
		return
	}
	if all {
		origin = "*"
	}
	set := func(name, value string) {
		if value != "" {
			h["Access-Control-"+name] = []string{value}
		}
	}
	set("Allow-Origin", origin)
	if c.Credentials {
		set("Allow-Credentials", "true")
	}
	if !preflight(r) {
		set("Expose-Headers", strings.Join(c.Expose, ", "))
		return
	}
	or := func(list []string, asked string) string {
		if len(list) > 0 {
			return strings.Join(list, ", ")
		}
		return r.Header.Get("Access-Control-Request-" + asked)
	}
	set("Allow-Methods", or(c.Methods, "Method"))
	set("Allow-Headers", or(c.Headers, "Headers"))
	if c.MaxAge > 0 {
		set("Max-Age", strconv.Itoa(int(c.MaxAge.D().Seconds())))
	}
}
