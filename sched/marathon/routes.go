package marathon

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/sched/labels"
)

// readLabels returns the routes that an app's labels stand for. A Marathon document cannot contain routes.
func readLabels(spec *model.AppSpec, accept ...string) labels.Result {
	app := labels.App{Accept: accept, Labels: spec.Labels, Ports: len(spec.Ports), Port: func(text string) (int, error) { return namedPort(spec, text) }}
	for _, r := range spec.DefaultRoutes() {
		app.Host = r.Host
	}
	read := labels.Read(app)
	for i := range read.Routes {
		if r := &read.Routes[i]; r.Port == labels.AnyPort {
			r.Port = 0 // as Traefik does for Marathon
		}
	}
	if len(read.Routes) > 0 && len(spec.Ports) == 0 {
		read.Warnings = append(read.Warnings, "the routes have no effect, since the app has no port: add one to portMappings or portDefinitions")
	}
	return read
}

// namedPort returns the position of a port that a label for Traefik names: 8080, index:1 or name:web.
func namedPort(spec *model.AppSpec, text string) (int, error) {
	for i, p := range spec.Ports {
		number := slices.ContainsFunc([]int{p.ContainerPort, p.HostPort, p.ServicePort}, func(n int) bool { return n != 0 && text == strconv.Itoa(n) })
		if number || text == "index:"+strconv.Itoa(i) || text == "name:"+p.Name {
			return i, nil
		}
	}
	return 0, fmt.Errorf("the app has no such port: name one of its %d by number, or as in index:0", len(spec.Ports))
}

// publish sets the routes of a spec to those that were read from its labels. old is the app's present spec, or nil.
func (c *call) publish(spec, old *model.AppSpec, read *labels.Result) error {
	var faults []string
	for _, r := range read.Refusals {
		if r.Field != "" {
			r.Text += "; to deploy without it, add " + r.Field + " to the label " + labels.Accept
		}
		faults = append(faults, r.Text)
	}
	if len(read.Routes) == 0 && len(spec.Ports) > 0 && command.ClusterLevel(c.snap) < model.LevelExplicit {
		faults = append(faults, "keep the app from visitors, but older nodes give every app with a port a route: finish the upgrade of the cluster first")
	}
	spec.Routes = read.Routes
	if old != nil && !publishedInAnyGroup(old) && len(faults) == 0 {
		faults = keepRoutes(spec, old, read)
	}
	if len(faults) > 0 {
		return invalid("Object is not valid", []detail{{"/labels", faults}})
	}
	return nil
}

// accepted returns the refusals that do not apply to the next spec of an app. old is its present one, or nil.
func accepted(spec, old *model.AppSpec) []string {
	if old != nil && publishedInAnyGroup(old) && maps.Equal(groups(spec), groups(old)) {
		return []string{labels.AcceptGroups}
	}
	return nil
}

// publishedInAnyGroup reports whether an app has the routes of its VHOST labels although its group seems to be internal, as
// older versions gave them. It keeps them as long as its groups stay the same.
func publishedInAnyGroup(old *model.AppSpec) bool {
	was := old.Published()
	has := func(accept ...string) bool {
		return slices.EqualFunc(was, readLabels(old, accept...).Routes, func(a, b model.Route) bool { return a.Host == b.Host && a.Port == b.Port })
	}
	return old.Marathon != nil && !sameJSON(was, old.DefaultRoutes()) && has(labels.AcceptGroups) && !has()
}

// groups returns the labels that name groups of marathon-lb.
func groups(spec *model.AppSpec) map[string]string {
	out := maps.Clone(spec.Labels)
	maps.DeleteFunc(out, func(name, _ string) bool {
		return !strings.HasPrefix(name, "HAPROXY_") || !strings.HasSuffix(name, "_GROUP")
	})
	return out
}

// keepRoutes keeps routes that do not come from labels, such as those of an app file, and keeps an app without routes
// from visitors. Labels replace that if they change, and then name a host or disable the app.
func keepRoutes(spec, old *model.AppSpec, read *labels.Result) (faults []string) {
	was, before := old.Published(), readLabels(old).Routes
	byLabels := slices.EqualFunc(was, before, func(a, b model.Route) bool {
		if a.Redirect == nil && old.Marathon != nil { // older versions found fewer redirects in labels
			a.Redirect = b.Redirect
		}
		return sameJSON(a, b)
	})
	switch {
	case len(was) == 0:
		byLabels = byLabels && old.Marathon != nil && len(old.Ports) > 0
	case old.Marathon != nil: // older versions gave the default route whatever the labels said
		byLabels = byLabels || sameJSON(was, old.DefaultRoutes())
	}
	unnamed := len(spec.Routes) > 0 && !slices.ContainsFunc(spec.Routes, func(r model.Route) bool { return r.Host != model.ServiceName(spec.ID) })
	switch same := sameJSON(spec.Routes, before); {
	case byLabels:
		return nil
	case sameJSON(spec.Routes, spec.DefaultRoutes()), len(was)+len(spec.Routes) == 0:
	case same, unnamed && len(was) == 0:
		read.Warnings = append(read.Warnings, "the labels for proxies have no effect, since the app keeps routes that do not come from them: see appliance routes")
	case unnamed:
		return []string{"the app has routes that do not come from its labels: change them in its app file, or replace them by a label that names a host, such as HAPROXY_0_VHOST"}
	default:
		return nil
	}
	spec.Routes = was
	return nil
}

// warn tells the client and the log what has no effect.
func (c *call) warn(app string, warnings []string) {
	const most, longest = 20, 400 // clients limit the size of headers
	for _, text := range warnings[:min(len(warnings), most)] {
		c.w.Header().Add("Warning", "299 - "+strconv.QuoteToASCII(text[:min(len(text), longest)]))
	}
	if len(warnings) > 0 {
		c.Log.Warn("parts of an app definition do not have their full effect", "app", app, "warnings", strings.Join(warnings, "; "))
	}
}
