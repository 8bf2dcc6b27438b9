package lb

import (
	"net/http"
	"slices"
	"strings"
	"time"
)

// maxHeld limits the requests that wait for paused routes: each has a connection.
const maxHeld = 10000

// find sets the route of the request and returns its table. While the route is paused it waits.
// If it returns false, the client has its response.
func (x *exchange) find() (*snapshot, bool) {
	if !isHostField(x.r.Host) {
		x.badRequest("The Host header does not name a host.")
		return nil, false
	}
	for {
		live := x.p.live.Load()
		var ok bool
		if x.route, ok = live.table.Match(x.r.Host, x.r.URL.Path); !ok {
			x.out.status, x.wrote = http.StatusNotFound, true
			unknownHost(x.w, x.r)
			return nil, false
		}
		if path, _, _ := strings.Cut(requestTarget(x.r.RequestURI), "?"); live.table.evades(x.r.Host, path, &x.route) {
			x.badRequest("The path may lead out of its route, depending on who reads it.")
			return nil, false
		}
		if p := x.route.Pause; !p.Active(time.Now()) {
			if pool := live.pools[x.route.Service]; pool != nil {
				if !x.p.admit(live, pool) {
					continue
				}
				x.admitted = pool.tally
			}
			return live, true
		} else if p.Page != "" {
			return live, true
		}
		if o := x.route.options; o.fault == "" && o.guard(x, live.memories[o]) { // who may not pass takes nobody's place
			return nil, false
		}
		if !x.hold(live) {
			return nil, false
		}
	}
}

// hold waits until a pause ends, or the table is replaced.
func (x *exchange) hold(live *snapshot) bool {
	begin := time.Now()
	defer func() {
		x.p.held.Add(-1)
		x.held += time.Since(begin)
	}()
	if x.p.held.Add(1) > maxHeld {
		x.w.Header().Set("Retry-After", "1")
		x.page(http.StatusServiceUnavailable, "Overloaded", "Too many requests wait for a paused app.")
		return false
	}
	end := time.NewTimer(time.Until(x.route.Pause.Until))
	defer end.Stop()
	select {
	case <-live.replaced:
	case <-end.C:
	case <-x.r.Context().Done():
		x.cancel()
		return false
	}
	return true
}

// admit counts a request that no pause stops in the table live, unless there is a newer one. It increments first and checks
// second, while Paused looks at the table first: so no request reaches a backend after that has returned zero.
func (p *Proxy) admit(live *snapshot, to *pool) bool {
	to.admitted.Add(1)
	if p.live.Load() != live {
		to.admitted.Add(-1)
		return false
	}
	return true
}

// dismiss ends what admit has counted. It may be called again.
func (x *exchange) dismiss() {
	if x.admitted != nil {
		x.admitted.admitted.Add(-1)
		x.admitted = nil
	}
}

// Paused reports whether all routes to some services are paused, and how many of their requests are still in
// progress. Upgraded connections and those of public ports do not count.
func (p *Proxy) Paused(some func(service string) bool) (paused bool, requests int64) {
	live, now := p.live.Load(), time.Now()
	paused = !slices.ContainsFunc(live.table.Routes(), func(r Route) bool { return some(r.Service) && !r.Pause.Active(now) })
	for name, pool := range live.pools {
		if some(name) {
			requests += pool.admitted.Load()
		}
	}
	return paused, requests
}
