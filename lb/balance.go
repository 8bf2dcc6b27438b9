package lb

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"hash/fnv"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"appliance/raft/model"
)

// mark is the value by which a cookie names a target. It tells nothing about it.
func mark(id string) string {
	sum := sha256.Sum256([]byte(id))
	return hex.EncodeToString(sum[:8])
}

// pick chooses a target that is not in tried, by the route's rules if it has any.
func (x *exchange) pick(tried []*target) *target {
	now, o := time.Now(), x.route.options
	if o == nil {
		return x.pool.pick(tried, now, random)
	}
	if o.rules.Sticky != "" {
		for _, c := range x.r.CookiesNamed(o.rules.Sticky) {
			for _, t := range x.pool.targets {
				if t.mark == c.Value && !contains(tried, t) && (t.failedOnce() || t.available(now)) {
					return t
				}
			}
		}
	}
	var t *target
	switch balance := o.rules.Balance; balance {
	case "", model.BalanceRoundRobin:
	case model.BalanceLeastConn:
		t = x.pool.best(tried, now, func(i int) float64 { return -float64(x.pool.targets[i].inflight.Load()+1) / float64(x.pool.weights[i]) })
	default:
		if key := x.hashKey(balance); key != "" { // else in turn, as with HAProxy
			t = x.pool.hashed(tried, now, key)
		}
	}
	if t == nil {
		return x.pool.pick(tried, now, random)
	}
	return t
}

// hashKey returns what decides about the target of a request.
func (x *exchange) hashKey(balance string) string {
	switch balance {
	case model.BalanceIP:
		return visitorKey(x.from.addr.Addr().Unmap()).String()
	case model.BalanceURI:
		return requestTarget(x.r.RequestURI)
	}
	name := strings.TrimPrefix(balance, model.BalanceHeader)
	if strings.EqualFold(name, "Host") {
		return cleanHost(x.r.Host)
	}
	return x.r.Header.Get(name)
}

// hashed returns the target for a key: the same one on every node, as long as it is available. If
// targets come or go, only their own keys move (rendezvous hashing, with weights).
func (p *pool) hashed(tried []*target, now time.Time, key string) *target {
	return p.best(tried, now, func(i int) float64 {
		h := fnv.New64a()
		_, _ = h.Write([]byte(p.targets[i].mark))
		_, _ = h.Write([]byte(key))
		return -float64(p.weights[i]) / math.Log(unit(h.Sum64()))
	})
}

// unit spreads a hash evenly between 0 and 1, both excluded.
func unit(h uint64) float64 {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], h)
	sum := sha256.Sum256(b[:])
	return (float64(binary.BigEndian.Uint64(sum[:])>>11) + 0.5) / (1 << 53)
}

// best returns the available target with the highest score that is not in tried, nil if there is
// none. Of equal ones it takes turns.
func (p *pool) best(tried []*target, now time.Time, score func(i int) float64) *target {
	if len(p.targets) == 0 {
		return nil
	}
	tried = append([]*target(nil), tried...)
	start := int(p.next.Add(1) % uint64(len(p.targets)))
	for {
		first, highest := -1, 0.0
		for n := range p.targets {
			i := (start + n) % len(p.targets)
			if contains(tried, p.targets[i]) {
				continue
			}
			if s := score(i); first < 0 || s > highest {
				first, highest = i, s
			}
		}
		if first < 0 {
			return nil
		}
		if t := p.targets[first]; t.available(now) {
			return t
		}
		tried = append(tried, p.targets[first])
	}
}

// stick tells the client's browser which target it has got, unless it knows.
func (x *exchange) stick(name string, h http.Header) {
	for _, c := range x.r.CookiesNamed(name) {
		if c.Value == x.target.mark {
			return
		}
	}
	path := "/" // for all routes of the app, unless that would replace the cookie of another one
	rival := func(r Route) bool {
		return AppOf(r.Service) != AppOf(x.route.Service) && r.Rules != nil && r.Rules.Sticky == name
	}
	x.p.live.Load().table.each(x.r.Host, func(routes []Route) bool {
		if slices.ContainsFunc(routes, rival) {
			path = cmp.Or(x.route.PathPrefix, "/")
		}
		return false
	})
	c := http.Cookie{Name: name, Value: x.target.mark, Path: path, HttpOnly: true, Secure: x.from.https}
	if c.Secure { // it grants nothing, and a visitor who returns from a login at another site must have it
		c.SameSite = http.SameSiteNoneMode
	}
	h.Add("Set-Cookie", c.String())
}
