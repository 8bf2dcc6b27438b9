package compose

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"appliance/raft/model"
	routing "appliance/sched/labels"

	"github.com/compose-spec/compose-go/v2/types"
)

// routes converts the labels for proxies to routes. They are no labels of the app then. It returns the
// positions of the routes whose labels name no port.
func (c *converter) routes(s *types.ServiceConfig, spec *model.AppSpec) (portless []int) {
	defer maps.DeleteFunc(spec.Labels, func(name, _ string) bool { return routing.ForRoutes(name) })
	if c.replaced(s) {
		if slices.ContainsFunc(slices.Concat([]string(s.Command), slices.Sorted(maps.Keys(s.Environment))), entryMiddlewares.MatchString) {
			c.unsupported(s.Name, "traefik.entrypoints.middlewares", ": all routes would be without them. Name them in the labels of each router")
		}
		if routing.HasRouters(spec.Labels) {
			c.warn(s.Name, "its own routers for Traefik have no effect: there is no dashboard, and visitors are sent to https where there is a certificate")
		}
		return nil
	}
	if c.hidden(spec.Labels) {
		c.warn(s.Name, "its routers for Traefik have no effect: Traefik has exposedByDefault=false, and the label traefik.enable=true is missing")
		spec.Labels["traefik.enable"] = "false"
	}
	app := routing.App{Labels: spec.Labels, Others: c.allLabels(), Ports: len(spec.Ports), Routes: spec.Routes, Accept: c.accepted}
	app.Port = func(text string) (int, error) {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 || n > 65535 {
			return 0, errors.New("write the number of a port in the container")
		}
		return port(spec, n, ""), nil
	}
	read := routing.Read(app)
	for _, text := range read.Warnings {
		c.warn(s.Name, "%s", text)
	}
	for _, r := range read.Refusals {
		if c.refuse(s.Name, "%s", r.Text); r.Field != "" {
			c.acceptable = append(c.acceptable, r.Field)
		}
	}
	own, _ := s.Extensions[Extension].(map[string]any)
	if _, replaced := own["routes"]; replaced {
		if slices.ContainsFunc(read.Routes, guarded) {
			c.unsupported(s.Name, "labels.routes", fmt.Sprintf(": the routes in %s replace those of the labels, with their logins and lists of addresses. Use only one of the two", Extension))
		}
		return nil
	}
	spec.Routes = read.Routes
	secure := routing.HasRouters(spec.Labels) && c.traefikHas(allToHTTPS)
	for i, r := range spec.Routes {
		if secure && r.Redirect == nil {
			spec.Routes[i].Redirect = new(true)
		}
		if r.Port == routing.AnyPort {
			portless, spec.Routes[i].Port = append(portless, i), 0
		}
	}
	return portless
}

// entryMiddlewares matches the option or variable by which Traefik applies middlewares to all routers of an entry point.
var entryMiddlewares = regexp.MustCompile(`(?i)entrypoints[._].*[._]http[._]middlewares`)

// notByDefault matches the option or variable by which Traefik serves only what has the label traefik.enable.
var notByDefault = regexp.MustCompile(`(?i)providers[._](docker|swarm)[._]exposedbydefault=false`)

// allToHTTPS matches the option or variable by which Traefik redirects all requests of an entry point.
var allToHTTPS = regexp.MustCompile(`(?i)entrypoints[._].*[._]http[._]redirections[._]entrypoint[._]to=`)

// hidden reports whether the project's Traefik would ignore the routers of these labels.
func (c *converter) hidden(labels map[string]string) bool {
	enable := func(name string) bool { return strings.EqualFold(name, "traefik.enable") }
	return routing.HasRouters(labels) && !slices.ContainsFunc(slices.Collect(maps.Keys(labels)), enable) && c.traefikHas(notByDefault)
}

// traefikHas reports whether the project's Traefik has an option in its command or its variables.
func (c *converter) traefikHas(option *regexp.Regexp) bool {
	for _, s := range c.Services {
		if c.replaced(&s) && slices.ContainsFunc(slices.Concat([]string(s.Command), s.Environment.ToMapping().Values()), option.MatchString) {
			return true
		}
	}
	return false
}

func guarded(r model.Route) bool { return r.Guarded() }

// choosePorts gives routes whose labels name no port the lowest one for TCP, as Traefik does.
func (s *Service) choosePorts() {
	for _, i := range s.portless {
		s.Spec.Routes[i].Port = max(0, s.lowestPort())
	}
}

// lowestPort returns the position of the lowest port for TCP, or -1.
func (s *Service) lowestPort() int {
	at := -1
	for i, p := range s.Spec.Ports {
		if p.Protocol != "udp" && (at < 0 || p.ContainerPort < s.Spec.Ports[at].ContainerPort) {
			at = i
		}
	}
	return at
}

// Warnings returns what the user should know about the routes. Call it after Complete, which may add ports.
func (s *Service) Warnings() (out []string) {
	warn := func(format string, args ...any) {
		if text := s.Name + ": " + fmt.Sprintf(format, args...); !slices.Contains(out, text) {
			out = append(out, text)
		}
	}
	for i, r := range s.Spec.Routes {
		switch {
		case r.Port < 0:
		case r.Port >= len(s.Spec.Ports) || slices.Contains(s.portless, i) && s.lowestPort() < 0:
			warn("the route %s%s has no effect, since neither the file nor the image names a TCP port for it: add one, as in expose: [8000]", r.Host, r.Path)
		case !guarded(r):
		case s.Spec.Ports[r.Port].Public != 0:
			warn("port %d is open to everybody, without the login or the list of addresses of %s%s: write it as expose instead of ports", s.Spec.Ports[r.Port].Public, r.Host, r.Path)
		case r.Host != anyHost && slices.ContainsFunc(s.Spec.Routes, func(o model.Route) bool { return o.Host == anyHost && o.Path == "" && o.Port == r.Port && !guarded(o) }):
			warn("port 80 is open for all other host names, without the login or the list of addresses of %s%s: write it as expose instead of ports", r.Host, r.Path)
		}
	}
	return out
}

// replaced reports whether a service is Traefik itself, whose work the cluster's proxy does.
func (c *converter) replaced(s *types.ServiceConfig) bool {
	return traefikImage.MatchString(s.Image) && slices.ContainsFunc(c.allLabels(), routing.HasRouters)
}

var traefikImage = regexp.MustCompile(`(^|/)traefik([:@][^/]*)?$`)

// allLabels returns the labels of all services.
func (c *converter) allLabels() (out []map[string]string) {
	for _, name := range c.ServiceNames() {
		s := c.Services[name]
		if out = append(out, s.Labels); s.Deploy != nil {
			out = append(out, s.Deploy.Labels)
		}
	}
	return out
}
