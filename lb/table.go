package lb

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// A Table is an immutable set of routes and services.
type Table struct {
	hosts    map[string][]Route // per host, longest path prefix first, and of equal ones the exact one
	services map[string]Service
	names    []string // hosts, sorted
	wary     bool     // any path may be taken for that of another route: one has capitals, or is exact and guarded
}

// NewTable validates and indexes routes and services. It keeps no reference to
// the arguments. The error is the first one found.
func NewTable(routes []Route, services []Service) (*Table, error) {
	t := &Table{hosts: map[string][]Route{}, services: map[string]Service{}}
	owner := map[string]string{} // backend id -> service
	for _, s := range services {
		if s.Name == "" {
			return nil, fmt.Errorf("service without a name")
		}
		if _, dup := t.services[s.Name]; dup {
			return nil, fmt.Errorf("service %s: defined twice", s.Name)
		}
		s.Backends = slices.Clone(s.Backends)
		for i := range s.Backends {
			b := &s.Backends[i]
			if err := b.normalize(s.Name); err != nil {
				return nil, err
			}
			key := b.ID + " " + b.Addr
			if other, dup := owner[key]; dup {
				return nil, fmt.Errorf("backend %s at %s: in service %s and again in %s", b.ID, b.Addr, other, s.Name)
			}
			owner[key] = s.Name
		}
		t.services[s.Name] = s
	}
	for _, r := range routes {
		if err := r.normalize(); err != nil {
			return nil, err
		}
		for _, have := range t.hosts[r.Host] {
			if have.name == r.name {
				return nil, fmt.Errorf("route %s: goes to service %s and again to %s", r.name, have.Service, r.Service)
			}
		}
		t.hosts[r.Host] = append(t.hosts[r.Host], r)
		t.wary = t.wary || strings.ToLower(r.PathPrefix) != r.PathPrefix || r.exact() && r.Rules.Guarded()
	}
	for h, rs := range t.hosts {
		slices.SortFunc(rs, func(a, b Route) int { return cmp.Or(len(b.PathPrefix)-len(a.PathPrefix), len(b.name)-len(a.name)) })
		t.names = append(t.names, h)
	}
	slices.Sort(t.names)
	return t, nil
}

// Match finds the route of a request: that of the exact host, else of the
// longest wildcard, else of "*"; within a host that of the longest path prefix.
// If no route of a host matches the path, the next wider pattern is tried.
func (t *Table) Match(host, path string) (Route, bool) { return t.match(host, path, false) }

// match is Match. With fold, capital letters are the same as small ones.
func (t *Table) match(host, path string, fold bool) (r Route, ok bool) {
	t.each(host, func(routes []Route) bool {
		r, ok = matchPath(routes, cmp.Or(path, "/"), fold) // a URL may lack its path
		return ok
	})
	return r, ok
}

// maxName is the length of the longest host name (RFC 1035, 2.3.4).
const maxName = 253

// each calls found with the routes of each pattern for a host, until it returns true.
func (t *Table) each(host string, found func([]Route) bool) {
	host = cleanHost(host)
	if found(t.hosts[host]) {
		return
	}
	for rest := host; len(host) <= maxName; {
		i := strings.IndexByte(rest, '.')
		if i < 0 {
			break
		}
		if found(t.hosts["*"+rest[i:]]) {
			return
		}
		rest = rest[i+1:]
	}
	found(t.hosts["*"])
}

func matchPath(routes []Route, path string, fold bool) (Route, bool) {
	for _, r := range routes {
		n := len(r.PathPrefix)
		if len(path) >= n && (path[:n] == r.PathPrefix || fold && strings.EqualFold(path[:n], r.PathPrefix)) &&
			(len(path) == n || !r.exact() && (n == 0 || path[n] == '/' || r.Rules != nil && r.Rules.TextPrefix)) {
			return r, true
		}
	}
	return Route{}, false
}

// Hosts returns the routed host names, sorted.
func (t *Table) Hosts() []string { return slices.Clone(t.names) }

// Routes returns all routes, by host and then longest prefix first.
func (t *Table) Routes() []Route {
	var out []Route
	for _, h := range t.names {
		out = append(out, t.hosts[h]...)
	}
	return out
}

// Services returns copies of all services, in any order.
func (t *Table) Services() (out []Service) {
	for name := range t.services {
		s, _ := t.Service(name)
		out = append(out, s)
	}
	return out
}

// Service returns a service of the table by name.
func (t *Table) Service(name string) (Service, bool) {
	s, ok := t.services[name]
	s.Backends = slices.Clone(s.Backends)
	return s, ok
}
