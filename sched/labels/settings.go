package labels

import (
	"maps"
	"regexp"
	"slices"
	"strings"
)

// settings are labels, or the part of their names below a prefix, with their values.
type settings map[string]string

// lower returns the labels with a prefix, with names in lower case: Traefik reads them so.
func lower(labels map[string]string, prefix string) settings {
	out := settings{}
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		if name := strings.ToLower(k); strings.HasPrefix(name, prefix) {
			out[name] = strings.TrimSpace(labels[k])
		}
	}
	return out
}

// take returns a value and removes it: what is left has no effect.
func (s settings) take(name string) string {
	v := s[name]
	delete(s, name)
	return v
}

// on is take for a switch.
func (s settings) on(name string) bool { return strings.EqualFold(s.take(name), "true") }

// always takes a switch for what the proxy always does, if it is on.
func (s settings) always(name string) {
	if strings.EqualFold(s[name], "true") {
		delete(s, name)
	}
}

func (s settings) drop(prefix string) {
	maps.DeleteFunc(s, func(name, _ string) bool { return strings.HasPrefix(name, prefix) })
}

// names returns what follows a prefix up to the next dot, sorted.
func (s settings) names(prefix string) []string {
	var out []string
	for name := range s {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			rest, _, _ = strings.Cut(rest, ".")
			out = append(out, rest)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// below returns the settings with a prefix, without it.
func (s settings) below(prefix string) settings {
	out := settings{}
	for name, v := range s {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			out[rest] = v
		}
	}
	return out
}

// The names of Traefik's entry points and of marathon-lb's groups are free. These are usual for what visitors use, and for what they must not.
var (
	visitorsName = regexp.MustCompile(`web|http|secure|public|external`)
	privateName  = regexp.MustCompile(`intern|priv|local|lan|admin|vpn`)
	otherWord    = regexp.MustCompile(`internet|internation|balanc|land|lang|plan`) // with a private name in it
)

// isPrivate takes a name in lower case.
func isPrivate(name string) bool {
	return privateName.MatchString(otherWord.ReplaceAllString(name, " "))
}

func forVisitors(name string) bool {
	name = strings.ToLower(name)
	return visitorsName.MatchString(name) && !isPrivate(name)
}

func list(text string) []string {
	return slices.DeleteFunc(strings.Split(strings.ReplaceAll(text, " ", ""), ","), func(s string) bool { return s == "" })
}
