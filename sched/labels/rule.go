package labels

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// place is what a rule matches. The path is as it was written, perhaps with a / at its end.
type place struct {
	host, path string
	exact      bool // the path is no prefix
}

// ruleToken is a part of a rule: an operator, a bracket, a matcher's name or an argument.
var ruleToken = regexp.MustCompile("^\\s*(&&|\\|\\||[(),]|[A-Za-z]+|`[^`]*`|\"[^\"]*\")")

// anyLabel is a pattern for any host, or any below a name, in the forms of Traefik 2 and 3:
// {host:.+} and ^[^.]+\.example\.com$.
var anyLabel = regexp.MustCompile(`^\^?(?:\{\w+:)?(?:\.|\[[^\]]+\]|\\w)[+*]\}?((?:\\?\.[\w-]+)*)\$?$`)

// maxPlaces limits what && multiplies. An app may have fewer routes.
const maxPlaces = 1000

// ruleParser reads rules such as Host(`a`) && (PathPrefix(`/b`) || PathPrefix(`/c`)).
type ruleParser struct{ rest string }

// token returns the next part and what follows it, "" if there is none.
func (p *ruleParser) token() (t, rest string) {
	m := ruleToken.FindStringSubmatch(p.rest)
	if m == nil {
		return "", p.rest
	}
	return m[1], p.rest[len(m[0]):]
}

func (p *ruleParser) peek() string {
	t, _ := p.token()
	return t
}

func (p *ruleParser) next() (t string) {
	t, p.rest = p.token()
	return t
}

// parseRule returns the hosts and paths that a rule matches.
func parseRule(rule string) ([]place, error) {
	p := &ruleParser{rule}
	out, err := p.any()
	if err == nil && strings.TrimSpace(p.rest) != "" {
		err = fmt.Errorf("%q cannot be read from %q on", rule, p.rest)
	}
	for i := range out {
		if out[i].host == "" {
			out[i].host = "*"
		}
	}
	return out, err
}

func (p *ruleParser) any() ([]place, error) {
	out, err := p.all()
	for err == nil && p.peek() == "||" {
		p.next()
		var more []place
		more, err = p.all()
		out = append(out, more...)
	}
	return out, err
}

func (p *ruleParser) all() ([]place, error) {
	out, err := p.one()
	for err == nil && p.peek() == "&&" {
		p.next()
		var right []place
		if right, err = p.one(); err != nil {
			break
		}
		if len(out)*len(right) > maxPlaces {
			return nil, fmt.Errorf("it has more than %d combinations of hosts and paths", maxPlaces)
		}
		var both []place
		for _, a := range out {
			for _, b := range right {
				if a.host != "" && b.host != "" || a.path != "" && b.path != "" {
					return nil, fmt.Errorf("two hosts or two paths cannot apply at the same time")
				}
				both = append(both, place{a.host + b.host, a.path + b.path, a.exact || b.exact})
			}
		}
		out = both
	}
	return out, err
}

func (p *ruleParser) one() ([]place, error) {
	if p.peek() == "(" {
		p.next()
		out, err := p.any()
		if t := p.next(); err == nil && t != ")" {
			err = fmt.Errorf("a ) is missing")
		}
		return out, err
	}
	name := p.next()
	matcher := strings.ToLower(name)
	if !slices.Contains([]string{"host", "hostregexp", "path", "pathprefix"}, matcher) {
		return nil, fmt.Errorf("only Host, HostRegexp, Path and PathPrefix can be converted, not %q", name+p.rest)
	}
	var out []place
	for t := p.next(); t != ")"; t = p.next() {
		switch {
		case t == "":
			return nil, fmt.Errorf("a ) is missing after %s", name)
		case t[0] != '`' && t[0] != '"':
		case matcher == "host":
			out = append(out, place{host: strings.ToLower(t[1 : len(t)-1])})
		case matcher == "hostregexp":
			m := anyLabel.FindStringSubmatch(t[1 : len(t)-1])
			if m == nil {
				return nil, fmt.Errorf("of the patterns for hosts only those for all names, or all below one, can be converted, not %s", t)
			}
			out = append(out, place{host: "*" + strings.ToLower(strings.ReplaceAll(m[1], `\`, ""))})
		case strings.Contains(t, "{"):
			return nil, fmt.Errorf("a path with a pattern cannot be converted: %s", t)
		default:
			out = append(out, place{path: t[1 : len(t)-1], exact: matcher == "path"})
		}
	}
	return out, nil
}
