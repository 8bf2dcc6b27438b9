package lb

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// maxReadings limits the readings of a path, and maxRead their bytes in all. No browser sends a
// path with more.
const (
	maxReadings = 64
	maxRead     = 32 << 10
)

// evades reports whether the app may take a path for one of another route with other rules. It
// gets /x/../admin as it came, although that is not below /admin here. The path is that of the
// request, with its escapes; found is its route.
func (t *Table) evades(host, path string, found *Route) bool {
	if !odd(path) && !t.wary || !t.ruled(host) {
		return false
	}
	all, ok := readings(path)
	if o := found.options; o != nil && ok {
		var more []string
		more, ok = o.rewrittenReadings(path)
		all = append(all, more...)
	}
	return !ok || slices.ContainsFunc(all, func(p string) bool {
		for _, fold := range [...]bool{false, true} {
			other, _ := t.match(host, p, fold)
			if (other.ruled() || found.ruled()) && !strings.EqualFold(other.name, found.name) {
				return true
			}
			if twin, _ := t.match(host, otherEnd(p), fold); twin.exact() && !found.exact() && found.Rules.Bypasses(twin.Rules) {
				return true
			}
		}
		return false
	})
}

// otherEnd adds a slash to a path, or removes its last one: many frameworks take both for the same.
func otherEnd(path string) string {
	if rest, ok := strings.CutSuffix(path, "/"); ok {
		return rest
	}
	return path + "/"
}

// rewrittenReadings returns the paths of requests that the app may take the rewritten path for. ok is false if that is
// too much, or if the path leads out of a prefix that is added.
func (o *options) rewrittenReadings(path string) (all []string, ok bool) {
	if add := unescaped(strings.TrimSuffix(o.rules.AddPrefix, "/")); add != "" {
		const stand = "/p" // for each of its parts, which may be odd themselves
		root := strings.Repeat(stand, strings.Count(add, "/"))
		rest := strings.TrimPrefix(o.rewrite(path), strings.TrimSuffix(o.rules.AddPrefix, "/"))
		if all, ok = readings(root + rest); !ok || slices.ContainsFunc(all, func(p string) bool { return !strings.HasPrefix(p+"/", root+"/") }) {
			return nil, false
		}
	}
	rest, stripped := o.strip(path)
	if !stripped {
		return nil, true
	}
	all, ok = readings(rest)
	for i := range all {
		all[i] = unescaped(strings.TrimSuffix(o.rules.StripPrefix, "/")) + all[i]
	}
	return all, ok
}

// ruled reports whether a route that requests for a host may have has rules.
func (t *Table) ruled(host string) (ruled bool) {
	t.each(host, func(routes []Route) bool {
		ruled = slices.ContainsFunc(routes, func(r Route) bool { return r.ruled() })
		return ruled
	})
	return ruled
}

// odd reports whether programs may read a path in different ways.
func odd(path string) bool {
	for i := range len(path) {
		switch c := path[i]; {
		case c == '%', c == ';', c == '\\', 'A' <= c && c <= 'Z':
			return true
		case c == '/' && i+1 < len(path) && (path[i+1] == '/' || path[i+1] == '.'):
			return true
		}
	}
	return false
}

// habits are what programs do with a path before they look at it: each some of it, in any order.
var habits = [...]func(string) string{
	unescaped,
	withoutDots,
	withoutParameters,
	func(p string) string { return strings.ReplaceAll(p, "//", "/") },
	func(p string) string { return strings.ReplaceAll(p, `\`, "/") },
	func(p string) string { // for a URL without its scheme
		if rest, ok := strings.CutPrefix(p, "//"); ok && strings.Contains(rest, "/") {
			return rest[strings.IndexByte(rest, '/'):]
		}
		return p
	},
	func(p string) string { // where it ends for C, and in a URL
		if i := strings.IndexAny(p, "\x00?#"); i >= 0 {
			return p[:i]
		}
		return p
	},
	func(p string) string {
		return strings.Map(func(c rune) rune {
			if c <= ' ' {
				return -1
			}
			return c
		}, p)
	},
}

// keptEscapes are those that programs replace late, or never: some take an escaped slash for a part of a name, or look at
// semicolons, backslashes and dots first.
var keptEscapes = [...]*regexp.Regexp{regexp.MustCompile(`(?i)%(2f)`), regexp.MustCompile(`(?i)%(2f|3b|5c)`), regexp.MustCompile(`(?i)%(2f|3b|5c|2e)`)}

// readings returns what programs may take a path for. ok is false if that is too much.
func readings(path string) (all []string, ok bool) {
	for _, kept := range keptEscapes {
		if p := unescaped(kept.ReplaceAllString(path, "%25$1")); !slices.Contains(all, p) {
			all = append(all, p)
		}
	}
	for i := 0; i < len(all); i++ {
		for _, read := range habits {
			if p := read(all[i]); !slices.Contains(all, p) {
				all = append(all, p)
			}
		}
		if len(all) > maxReadings || len(all)*len(path) > maxRead {
			return nil, false
		}
	}
	return all, true
}

// unescaped replaces the valid escapes.
func unescaped(path string) string {
	if !strings.Contains(path, "%") {
		return path
	}
	out := make([]byte, 0, len(path))
	for i := 0; i < len(path); i++ {
		if path[i] == '%' && i+2 < len(path) {
			if c, err := strconv.ParseUint(path[i+1:i+3], 16, 8); err == nil {
				out = append(out, byte(c))
				i += 2
				continue
			}
		}
		out = append(out, path[i])
	}
	return string(out)
}

// withoutDots resolves . and .. (RFC 3986, 5.2.4).
func withoutDots(path string) string {
	if !strings.Contains(path, "/.") {
		return path
	}
	var out []string // the first part is empty: a path begins with a slash
	for part := range strings.SplitSeq(path, "/") {
		switch {
		case part == "..":
			out = out[:max(1, len(out)-1)]
		case part != ".":
			out = append(out, part)
		}
	}
	if strings.HasSuffix(path, "/.") || strings.HasSuffix(path, "/..") {
		out = append(out, "")
	}
	return strings.Join(out, "/")
}

// withoutParameters removes what follows a semicolon in each part of a path, as Java's servers do.
func withoutParameters(path string) string {
	name, rest, found := strings.Cut(path, ";")
	out := []string{name}
	for found {
		_, rest, found = strings.Cut(rest, "/")
		if found {
			name, rest, found = strings.Cut(rest, ";")
			out = append(out, "/", name)
		}
	}
	return strings.Join(out, "")
}
