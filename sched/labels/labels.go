// Package labels converts the labels of an app to routes: those for Traefik, those for marathon-lb, and
// our own. Compose files and Marathon's API use it. What would leave an app less protected than its
// labels say is refused, or gets no route; DESIGN.md has the rules.
package labels

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"appliance/raft/model"
)

// App is what Read needs to know.
type App struct {
	Labels map[string]string
	// Others are the labels of the apps whose middlewares it may use.
	Others []map[string]string
	// Ports is how many it has. Port returns the position of one that a label for Traefik names.
	Ports int
	Port  func(text string) (int, error)
	// Host is that of the default route, which the app gets if its labels neither name a route nor
	// keep it from visitors; "": there is none.
	Host string
	// Routes are those that it has in any case.
	Routes []model.Route
	// Accept has the fields of refusals that the user agrees to do without, as has the label Accept.
	Accept []string
}

// AnyPort is the port of a route whose labels name none. The caller chooses it.
const AnyPort = -1

// Result is what labels say. The routes must not be used if there are refusals.
type Result struct {
	Routes   []model.Route
	Warnings []string
	Refusals []Refusal
}

// Refusal is a reason not to deploy an app.
type Refusal struct {
	Text  string
	Field string // by which the user may accept it; "": that is not possible
}

// route is one with its origin.
type route struct {
	model.Route
	name     string // of Traefik's router, of our own route, or marathon-lb's number
	text     bool   // the other proxy takes its path for the beginning of a text, also within a segment
	priority int    // in Traefik; 0: it is from elsewhere
	https    bool   // of a router that is not for http alone
}

type reader struct {
	App
	out       Result
	routes    []route
	fallback  model.Route     // the default route
	closed    bool            // there is no default route
	names     map[string]bool // of routes, also of those that are not published
	used      map[string]bool // middlewares
	unguarded []int           // ports, see unusedGuards
}

// Read returns the routes of an app. Their values are not validated.
func Read(app App) Result {
	rd := &reader{App: app, fallback: model.Route{Host: app.Host, Port: AnyPort}, closed: app.Host == "", names: map[string]bool{}, used: map[string]bool{}}
	own := lower(app.Labels, ownPrefix)
	rd.Accept = slices.Concat(app.Accept, list(own[Accept]))
	rd.traefik()
	rd.haproxy()
	for _, r := range slices.Backward(app.Routes) {
		if rd.find(&r) < 0 {
			rd.routes = slices.Insert(rd.routes, 0, route{Route: r})
		}
	}
	rd.own(own)
	rd.unusedGuards()
	for i := range rd.routes {
		rd.compare(&rd.routes[i])
		rd.out.Routes = append(rd.out.Routes, rd.routes[i].Route)
	}
	return rd.out
}

// ForRoutes reports whether a label is one that Read reads.
func ForRoutes(label string) bool {
	name := strings.ToLower(label)
	return haproxyLabel.MatchString(label) || label == haproxyGroup || name == Accept ||
		slices.ContainsFunc([]string{traefikPrefix, ownAll, ownOne}, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// AcceptGroups is the field by which groups of marathon-lb that seem to be internal get routes.
const AcceptGroups = "haproxy.group"

// maxNotes limits warnings, and refusals.
const maxNotes = 100

func (rd *reader) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); len(rd.out.Warnings) < maxNotes && !slices.Contains(rd.out.Warnings, text) {
		rd.out.Warnings = append(rd.out.Warnings, text)
	}
}

// ignore reports labels that nothing has taken.
func (rd *reader) ignore(prefix string, left settings) {
	for _, name := range slices.Sorted(maps.Keys(left)) {
		rd.warn("the label %s%s has no effect", prefix, name)
	}
}

func (rd *reader) refuse(format string, args ...any) {
	rd.refusal(Refusal{Text: fmt.Sprintf(format, args...)})
}

func (rd *reader) refusal(r Refusal) {
	if len(rd.out.Refusals) < maxNotes && !slices.Contains(rd.out.Refusals, r) {
		rd.out.Refusals = append(rd.out.Refusals, r)
	}
}

// unsupported refuses something without which the app would be less safe or incomplete, unless the user
// accepts that.
func (rd *reader) unsupported(field, format string, args ...any) {
	note := fmt.Sprintf(format, args...)
	if slices.Contains(rd.Accept, field) {
		rd.warn("%s has no effect%s", field, note)
	} else {
		rd.refusal(Refusal{field + " is not supported" + note, field})
	}
}

// find returns the position of the route with the same host and path, or -1.
func (rd *reader) find(r *model.Route) int {
	return slices.IndexFunc(rd.routes, func(o route) bool { return o.Place() == r.Place() })
}

// add adds a route for a place, and reports whether there is room for more. Of two for the same
// place the first counts.
func (rd *reader) add(r route, at place) bool {
	if len(rd.routes) >= maxPlaces {
		rd.refuse("the labels have more than %d combinations of hosts and paths", maxPlaces)
		return false
	}
	if r.Host, r.Path, r.ExactPath = at.host, at.path, at.exact; !at.exact {
		r.Path = strings.TrimSuffix(at.path, "/")
		r.text = r.Path != "" && r.Path == at.path
	}
	i := rd.find(&r.Route)
	if i < 0 {
		rd.routes = append(rd.routes, r)
		return true
	}
	first := &rd.routes[i]
	if r.Redirect != nil && (first.Redirect == nil || *r.Redirect) {
		first.Redirect = r.Redirect
	}
	r.Redirect = first.Redirect
	bare := model.Route{Host: r.Host, Path: r.Path, ExactPath: r.ExactPath, Port: r.Port, Redirect: r.Redirect, HSTS: r.HSTS}
	switch {
	case first.Bypasses(&r.Route) && (r.https || !first.https || r.priority == 0): // else the same is open by https in Traefik, too
		rd.refuse("the routes %s and %s are both for %s%s, but let in different visitors: remove one", first.name, r.name, r.Host, r.Path)
	case !reflect.DeepEqual(r.Route, bare) && !reflect.DeepEqual(r.Route, first.Route), r.Port != first.Port && r.Port != AnyPort && first.Port != AnyPort:
		rd.warn("the route %s has no effect: %s%s has another one already", r.name, r.Host, r.Path)
	}
	return true
}

// compare looks for requests that the other proxy gives to a route with a login or a list of addresses,
// and ours to one without.
func (rd *reader) compare(guarded *route) {
	for i := range rd.routes {
		open := &rd.routes[i]
		samePort := open.Port == guarded.Port || open.Port == AnyPort || guarded.Port == AnyPort
		if !samePort || !open.Bypasses(&guarded.Route) || !covers(open.Host, guarded.Host) && !covers(guarded.Host, open.Host) {
			continue
		}
		wins := !covers(open.Host, guarded.Host) || open.Host == guarded.Host && (open.ExactPath || len(open.Path) > len(guarded.Path))
		switch {
		case wins && open.priority != 0 && guarded.priority > open.priority && (open.takes(guarded.Path) || guarded.takes(open.Path) || guarded.text && strings.HasPrefix(open.Path, guarded.Path)):
			rd.unsupported("traefik.priority", ": Traefik prefers the router %s, but here the exact host and then the longest path count, so %s%s would be without its protection. Give %s the same middlewares, or a higher priority",
				guarded.name, open.Host, max(open.Path, guarded.Path), open.name)
		case guarded.text && open.Path != guarded.Path && open.takes(guarded.Path):
			guarded.TextPrefix = true
		}
	}
}

// takes reports whether a path matches that of the route.
func (r *route) takes(path string) bool { return path == r.Path || !r.ExactPath && below(path, r.Path) }

// covers reports whether all names of a host, which may be a pattern, match a pattern.
func covers(pattern, host string) bool {
	end, wild := strings.CutPrefix(pattern, "*")
	return pattern == host || wild && strings.HasSuffix(host, end)
}

// below reports whether a path begins with the segments of another one.
func below(path, prefix string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(prefix, "/")+"/")
}
