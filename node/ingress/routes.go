// Package ingress configures the proxies from the state: which instances serve
// which hosts and public ports. It also collects the counters of all proxies.
package ingress

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"appliance/discovery"
	"appliance/lb"
	"appliance/raft/model"
	"appliance/raft/state"
)

// published is an app that visitors reach, with its present release.
type published struct {
	app     *model.App
	release *model.Release
}

// publishedApps returns those with a route or a public port, the oldest first.
func publishedApps(snap *state.Snapshot) (out []published) {
	for a := range state.Apps.All(snap) {
		if rel := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release)); rel != nil && rel.Spec.Visited() {
			out = append(out, published{a, rel})
		}
	}
	slices.SortStableFunc(out, func(a, b published) int { return cmp.Compare(a.app.CreateIndex, b.app.CreateIndex) })
	return out
}

// ingressTable derives the proxies' routes and services from the state and the
// catalog. If two apps have the same host and path, the first one keeps it.
func ingressTable(apps []published, snap *state.Snapshot, catalog *discovery.Table) (routes []lb.Route, services []lb.Service) {
	taken := map[string]bool{}
	for _, p := range apps {
		a, rel := p.app, p.release
		made := map[int]bool{}
		serve := func(port int) (name string) {
			name = serviceName(a.ID, port)
			if !made[port] {
				made[port] = true
				services = append(services, backends(snap, catalog, a, name, port))
			}
			return name
		}
		for i, p := range rel.Spec.Ports {
			if p.Public != 0 {
				serve(i)
			}
		}
		for _, r := range rel.Spec.Published() {
			key := r.Place() // the proxy refuses a table with two routes for one
			if taken[key] || r.Port >= len(rel.Spec.Ports) {
				continue
			}
			taken[key] = true
			one := route(r, serve(r.Port))
			one.Pause = a.Pause
			routes = append(routes, one)
		}
	}
	return routes, services
}

// route returns the proxies' form of a route to a service.
func route(r model.Route, service string) lb.Route {
	out := lb.Route{Host: r.Host, PathPrefix: r.Path, Service: service, Options: lb.Options{
		ShowBackend: true, RedirectTLS: r.Redirect, HSTS: r.HSTS.D(), MaxBodyBytes: int64(r.MaxBody * (1 << 20))}}
	if r.Timeout != nil {
		out.Options.ResponseTimeout = r.Timeout.D()
	}
	if !r.Plain() {
		out.Rules = &r
	}
	return out
}

// serviceName returns the proxies' name for one port of an app.
func serviceName(app string, port int) string {
	if port == 0 {
		return app
	}
	return app + "#" + strconv.Itoa(port)
}

// backends returns the instances of one port. If no instance passes its checks,
// it returns those that have been ready before, since no backend at all would
// be worse.
func backends(snap *state.Snapshot, catalog *discovery.Table, a *model.App, name string, port int) lb.Service {
	s := lb.Service{Name: name}
	var unsure []lb.Backend
	offered := false
	for _, e := range catalog.App(a.ID) {
		if e.PortIndex != port || e.Task == "" {
			continue
		}
		b := lb.Backend{ID: e.Task, Addr: net.JoinHostPort(e.Addr, strconv.Itoa(e.Port)),
			Release: strconv.FormatUint(e.Release, 10), Node: e.Node, Draining: e.Draining, ProxyProtocol: proxyProtocol(snap, a.ID, e.Release, port)}
		if slices.ContainsFunc(s.Backends, func(o lb.Backend) bool { return o.ID == b.ID && o.Addr == b.Addr }) {
			continue // one task under two service names
		}
		switch {
		case e.Offered():
			offered = true
			s.Backends = append(s.Backends, b)
		case e.Draining:
			s.Backends = append(s.Backends, b)
		default:
			if t := state.Tasks.Get(snap, e.Task); t != nil && t.Status.State == model.TaskRunning && !t.Status.ReadyAt.IsZero() {
				unsure = append(unsure, b)
			}
		}
	}
	if !offered {
		for _, b := range unsure {
			if !slices.ContainsFunc(s.Backends, func(o lb.Backend) bool { return o.ID == b.ID }) {
				s.Backends = append(s.Backends, b)
			}
		}
	}
	s.Cause = fmt.Sprintf("none of the %d instances of %s is ready", a.Instances, a.ID)
	return s
}

// proxyProtocol returns the version in which instances of a release expect the
// visitor's address at a port, or 0.
func proxyProtocol(snap *state.Snapshot, app string, release uint64, port int) int {
	if rel := state.Releases.Get(snap, model.ReleaseKey(app, release)); rel != nil && port < len(rel.Spec.Ports) {
		return rel.Spec.Ports[port].ProxyProtocol
	}
	return 0
}

// trustedProxies returns the networks of the proxies in front of the cluster.
func trustedProxies(snap *state.Snapshot) (out []netip.Prefix) {
	for c := range state.Clusters.All(snap) {
		for _, s := range c.TrustedProxies {
			if p, err := netip.ParsePrefix(s); err == nil { // always, see command.TrustProxies
				out = append(out, p)
			}
		}
	}
	return out
}

// Routes keeps a proxy's table, and the proxies that it trusts, up to date.
type Routes struct {
	Store   *state.Store
	Catalog *discovery.Watcher
	Proxy   *lb.Proxy
	Log     *slog.Logger

	mu      sync.Mutex
	catalog uint64        // Index of the catalog in the proxy's table
	swapped chan struct{} // closed when there is a newer one; nil: nobody waits
}

// Fresh returns when the proxy's table reflects the state of now, or with the error of
// ctx.
func (i *Routes) Fresh(ctx context.Context) error {
	if err := i.Catalog.Fresh(ctx); err != nil {
		return err
	}
	want := i.Catalog.Current().Index
	for {
		at, swapped := i.current()
		if at >= want {
			return nil
		}
		select {
		case <-swapped:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// current returns the index of the catalog in the proxy's table, and a channel that is closed when there is another table.
func (i *Routes) current() (catalog uint64, swapped <-chan struct{}) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.swapped == nil {
		i.swapped = make(chan struct{})
	}
	return i.catalog, i.swapped
}

func (i *Routes) swap(table *lb.Table, catalog uint64) {
	i.Proxy.Swap(table)
	i.mu.Lock()
	defer i.mu.Unlock()
	i.catalog = catalog
	if i.swapped != nil {
		close(i.swapped)
		i.swapped = nil
	}
}

// Run replaces the proxy's table at every change until ctx ends. It calls first
// once the first table is in use.
func (i *Routes) Run(ctx context.Context, first func()) error {
	var apps []published
	var listed state.Version
	for {
		snap := i.Store.Snapshot()
		if snap.Changed(listed, state.Apps.Name, state.Releases.Name) { // most changes are those of tasks
			apps = publishedApps(snap)
		}
		listed = snap.Version()
		// The catalog is updated a moment after the state. Wait for it, so that
		// routes and backends match.
		fresh, cancel := context.WithTimeout(ctx, time.Second)
		_ = i.Catalog.Fresh(fresh) // after a timeout the catalog's change wakes this loop again
		cancel()
		catalog, changed := i.Catalog.View()
		i.Proxy.Trust(trustedProxies(snap))
		routes, services := ingressTable(apps, snap, catalog)
		table, err := lb.NewTable(routes, services)
		if err != nil {
			i.Log.Error("cannot update the routes", "err", err)
		} else {
			i.swap(table, catalog.Index)
		}
		if first != nil {
			first()
			first = nil
		}
		if err := i.wait(ctx, snap, changed); err != nil {
			return nil
		}
	}
}

func (i *Routes) wait(ctx context.Context, snap *state.Snapshot, changed <-chan struct{}) error {
	either, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = snap.Wait(either, state.Apps.Name, state.Releases.Name, state.Clusters.Name)
	}()
	select {
	case <-done:
	case <-changed:
		cancel()
		<-done
	}
	return ctx.Err()
}
