package lb

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"appliance/raft/sleep"
)

// Config of a Proxy. The zero value works.
type Config struct {
	Log *slog.Logger // ejections and recoveries of backends; nil is slog.Default
	// Access receives a line per request; nil is none. The caller runs it.
	Access *AccessLog
	// Redirect reports whether plain requests for a host are redirected to https,
	// if the route does not say; nil is none.
	Redirect func(host string) bool
}

// A Proxy is an http.Handler that forwards to the backends of its table.
type Proxy struct {
	cfg    Config
	log    *slog.Logger
	ledger ledger
	h2     *http.Transport
	live   atomic.Pointer[snapshot]

	visitors atomic.Int64 // see Visitors
	linger   atomic.Int64 // see Linger, in nanoseconds

	proxies atomic.Pointer[[]netip.Prefix] // see Trust
	unread  time.Duration                  // how long an HTTP/2 client may take no more of a response: clientUnacked, or less in tests

	mu      sync.Mutex // serializes Swap
	targets map[targetKey]*target
	tallies map[string]*tally // per service
	engines []*engine         // that are running

	held  atomic.Int64                  // requests of paused routes
	ended atomic.Pointer[chan struct{}] // closed and replaced when a closed target has nothing in flight any more
}

type targetKey struct{ id, addr string }

// snapshot is one table with its targets.
type snapshot struct {
	table    *Table
	pools    map[string]*pool
	memories map[*options]*memory
	replaced chan struct{} // closed when there is a newer one
}

// New makes a proxy with an empty table.
func New(cfg Config) *Proxy {
	p := &Proxy{cfg: cfg, log: cfg.Log, unread: clientUnacked, targets: map[targetKey]*target{}, tallies: map[string]*tally{}}
	if p.log == nil {
		p.log = slog.Default()
	}
	p.h2 = newH2C()
	first := make(chan struct{})
	p.ended.Store(&first)
	empty, _ := NewTable(nil, nil) // an empty table is valid
	p.Swap(empty)
	return p
}

// Swap replaces the current table. When it returns, no request starts on a
// backend that is draining or missing in t; those in flight continue, and
// InFlight counts them.
func (p *Proxy) Swap(t *Table) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next := &snapshot{table: t, pools: make(map[string]*pool, len(t.services)), memories: p.remember(t), replaced: make(chan struct{})}
	seen := make(map[targetKey]bool, len(p.targets))
	var closing []*target
	for _, s := range t.services {
		pl := &pool{service: s, tally: p.tally(s.Name), none: p.ledger.row(s.Name, ""), plain: true}
		for _, b := range s.Backends {
			k := targetKey{b.ID, b.Addr}
			seen[k] = true
			tg := p.target(k, s.Name, b)
			if b.Draining {
				closing = append(closing, tg)
				continue
			}
			tg.closed.Store(false)
			pl.targets = append(pl.targets, tg)
			pl.weights = append(pl.weights, b.Weight)
			pl.plain = pl.plain && b.ProxyProtocol == 0
		}
		if len(pl.weights) > 0 {
			pl.schedule = schedule(pl.weights)
		}
		next.pools[s.Name] = pl
	}
	if old := p.live.Swap(next); old != nil {
		close(old.replaced)
	}
	// Close targets only after storing the table: a request that finds its target
	// closed loads the table again, and must get this one.
	for _, tg := range closing {
		tg.closed.Store(true)
		tg.reap(true) // an instance that stops may wait for the end of its connections
	}
	for k, tg := range p.targets {
		if !seen[k] {
			tg.closed.Store(true)
			tg.reap(true)
			if tg.inflight.Load() == 0 {
				delete(p.targets, k)
			}
		}
	}
	used := map[releaseKey]bool{{}: true}
	for name := range t.services {
		used[releaseKey{name, ""}] = true
	}
	for _, tg := range p.targets {
		used[releaseKey{tg.service, tg.release}] = true
	}
	p.ledger.forget(used)
	for name := range p.tallies {
		if _, ok := t.services[name]; !ok {
			delete(p.tallies, name)
		}
	}
	for _, e := range p.engines {
		e.reap()
	}
}

// remember returns the memories of a table's routes: those of the present table, if the rules
// are the same.
func (p *Proxy) remember(t *Table) map[*options]*memory {
	out := map[*options]*memory{}
	now := p.live.Load()
	for host, routes := range t.hosts {
		for _, r := range routes {
			if r.options == nil {
				continue
			}
			out[r.options] = newMemory()
			if now == nil {
				continue
			}
			for _, old := range now.table.hosts[host] {
				if old.PathPrefix == r.PathPrefix && reflect.DeepEqual(old.Rules, r.Rules) {
					out[r.options] = now.memories[old.options]
				}
			}
		}
	}
	return out
}

func (p *Proxy) tally(service string) *tally {
	if p.tallies[service] == nil {
		p.tallies[service] = new(tally)
	}
	return p.tallies[service]
}

func (p *Proxy) target(k targetKey, service string, b Backend) *target {
	tg := p.targets[k]
	if tg == nil || tg.service != service || tg.release != b.Release {
		if tg != nil {
			tg.reap(true)
		}
		tg = &target{id: b.ID, mark: mark(b.ID), addr: b.Addr, service: service, release: b.Release, proxyProtocol: b.ProxyProtocol,
			count: p.ledger.row(service, b.Release), quiet: p.quiet}
		p.targets[k] = tg
	}
	tg.keep()
	return tg
}

// Table returns the current table.
func (p *Proxy) Table() *Table { return p.live.Load().table }

// Counts returns the counts since New.
func (p *Proxy) Counts() Counts { return p.ledger.snapshot() }

// A TargetStatus is a backend as this proxy sees it.
type TargetStatus struct {
	ID       string    `json:"id"`
	Addr     string    `json:"addr"`
	Service  string    `json:"service"`
	Release  string    `json:"release"`
	InFlight int64     `json:"inFlight"`
	Closed   bool      `json:"closed,omitempty"` // draining or gone from the table
	Ejected  time.Time `json:"ejected,omitzero"` // end of the ejection
}

// Targets lists the backends of the table, and removed ones that still have
// requests in flight.
func (p *Proxy) Targets() []TargetStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make([]TargetStatus, 0, len(p.targets))
	for _, t := range p.targets {
		s := TargetStatus{ID: t.id, Addr: t.addr, Service: t.service, Release: t.release, InFlight: t.inflight.Load(), Closed: t.closed.Load()}
		if u := t.until.Load(); u != 0 {
			s.Ejected = time.Unix(0, u).UTC()
		}
		out = append(out, s)
	}
	return out
}

// InFlight returns the number of requests that a task is serving through this
// proxy, with upgraded connections and those of public TCP ports. After a Swap that
// drains the task, zero means that it may be stopped.
func (p *Proxy) InFlight(id string) (n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for k, t := range p.targets {
		if k.id == id {
			n += t.inflight.Load()
		}
	}
	return n
}

// Drained returns when InFlight of a task that drains is zero, or with the error of
// ctx.
func (p *Proxy) Drained(ctx context.Context, id string) error {
	for {
		ended := *p.ended.Load() // before the count, so that no end is missed
		if p.InFlight(id) == 0 {
			return nil
		}
		select {
		case <-ended:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Withdraw takes a task out of the table, for a proxy whose table nobody replaces any
// more.
func (p *Proxy) Withdraw(id string) {
	t := p.Table()
	services := t.Services()
	for _, s := range services {
		for j := range s.Backends {
			s.Backends[j].Draining = s.Backends[j].Draining || s.Backends[j].ID == id
		}
	}
	if next, err := NewTable(t.Routes(), services); err == nil { // always: t was made in the same way
		p.Swap(next)
	}
}

// Visitors returns the number of connections that are open at the ports of this
// proxy's servers, with those that are idle.
func (p *Proxy) Visitors() int64 { return p.visitors.Load() }

// Linger sets how long connections may continue after their server has stopped, if
// that is not the usual time.
func (p *Proxy) Linger(d time.Duration) { p.linger.Store(int64(d)) }

func (p *Proxy) patience(usual time.Duration) time.Duration {
	if p == nil {
		return usual
	}
	return cmp.Or(time.Duration(p.linger.Load()), usual)
}

// quiet wakes all calls of Drained.
func (p *Proxy) quiet() {
	next := make(chan struct{})
	close(*p.ended.Swap(&next))
}

// reapEvery is the interval between checks of idle connections.
const reapEvery = time.Second

// Run closes upstream connections that have been idle for too long, and all of
// them when ctx ends.
func (p *Proxy) Run(ctx context.Context) error {
	for sleep.For(ctx, sleep.Next(reapEvery)) == nil {
		p.reap(false)
	}
	p.reap(true)
	return nil
}

func (p *Proxy) reap(all bool) {
	if all {
		p.h2.CloseIdleConnections()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	listed := p.live.Load()
	for k, t := range p.targets {
		t.reap(all)
		if t.closed.Load() && t.inflight.Load() == 0 && !listed.has(k) {
			delete(p.targets, k)
		}
	}
}

func (s *snapshot) has(k targetKey) bool {
	for _, svc := range s.table.services {
		for _, b := range svc.Backends {
			if b.ID == k.id && b.Addr == k.addr {
				return true
			}
		}
	}
	return false
}

// ServeHTTP forwards one request.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x := exchange{p: p, w: w, r: r, start: time.Now()}
	func() {
		defer x.finish() // also if the handler panics with ErrAbortHandler
		x.serve()
	}()
	x.linger()
}

func random(n int) int { return rand.IntN(n) }
