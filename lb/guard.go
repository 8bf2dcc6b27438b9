package lb

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"math"
	"net/http"
	"net/netip"
	"runtime"
	"strconv"
	"sync"
	"time"

	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sync/singleflight"

	"appliance/raft/model"
)

const (
	// maxClients limits the visitors of a route whose requests are counted. When it is
	// reached, the one who was quiet for longest among some is forgotten.
	maxClients = 16 << 10
	sampled    = 8
	// maxLogins limits the logins of a route that are remembered.
	maxLogins = 4096
	// loginWait is how long a login may wait until its password is checked.
	loginWait = 5 * time.Second
)

// memory is what a route remembers of its visitors. It stays when the table is replaced,
// unless the route's rules change.
type memory struct {
	mu      sync.Mutex
	full    map[netip.Addr]time.Time // when a visitor's bucket is full again
	open    map[netip.Addr]int       // requests in progress
	total   int                      // their sum
	key     [sha256.Size]byte
	allowed map[[sha256.Size]byte]bool // logins whose password was right
	checks  singleflight.Group         // by login: browsers send many requests at once
}

func newMemory() *memory {
	m := &memory{full: map[netip.Addr]time.Time{}, open: map[netip.Addr]int{}, allowed: map[[sha256.Size]byte]bool{}}
	_, _ = rand.Read(m.key[:]) // never fails
	return m
}

// networks parses addresses and networks.
func networks(texts []string) (out []netip.Prefix, err error) {
	for _, text := range texts {
		n, e := netip.ParsePrefix(text)
		if addr, single := netip.ParseAddr(text); single == nil {
			n, e = addr.Prefix(addr.BitLen())
		}
		if a := n.Addr(); a.Is4In6() && n.Bits() >= 96 { // visitors have the short form
			n = netip.PrefixFrom(a.Unmap(), n.Bits()-96)
		}
		if e != nil {
			err = e
		}
		out = append(out, n)
	}
	return out, err
}

func within(networks []netip.Prefix, addr netip.Addr) bool {
	for _, n := range networks {
		if n.Contains(addr) {
			return true
		}
	}
	return false
}

// visitorKey is what limits count: an address, or the /64 that a host has in IPv6.
func visitorKey(addr netip.Addr) netip.Addr {
	if addr.Is6() {
		p, _ := addr.Prefix(64) // valid for every IPv6 address
		return p.Addr()
	}
	return addr
}

// guard answers requests of visitors that may not pass, and reports whether it did. It looks at
// each request once.
func (o *options) guard(x *exchange, m *memory) bool {
	if x.passed == m {
		return false
	}
	if x.leave != nil { // the rules have changed during a pause
		x.leave()
		x.leave = nil
	}
	x.passed = m
	addr := x.from.addr.Addr().Unmap().WithZone("")
	if o.allow != nil && !within(o.allow, addr) || within(o.deny, addr) {
		x.page(http.StatusForbidden, "Forbidden", "This address may not use the app: "+addr.String()+".")
		return true
	}
	if limit := o.rules.RateLimit; limit != nil && !o.preflight(x.r) { // it would take the turn of the request that it announces
		if wait := m.take(visitorKey(addr), limit, x.start); wait > 0 {
			x.w.Header().Set("Retry-After", strconv.Itoa(int(wait/time.Second)+1))
			x.page(http.StatusTooManyRequests, "Too many requests", fmt.Sprintf("Wait %s.", wait.Round(time.Millisecond)))
			return true
		}
	}
	if each, all := o.rules.MaxInFlight, o.rules.MaxInFlightTotal; each > 0 || all > 0 {
		if most := m.enter(visitorKey(addr), each, all); most > 0 {
			x.w.Header().Set("Retry-After", "1")
			x.page(http.StatusTooManyRequests, "Too many requests", fmt.Sprintf("Only %d at the same time are allowed.", most))
			return true
		}
		x.leave = func() { m.exit(visitorKey(addr)) }
	}
	return false
}

// take takes a token from a visitor's bucket, or returns how long to wait for one. The
// time at which the bucket will be full again says how many there are.
func (m *memory) take(client netip.Addr, limit *model.RateLimit, now time.Time) (wait time.Duration) {
	each := time.Duration(float64(time.Second) / limit.PerSecond) // brings a token back
	all := time.Duration(math.Ceil(limit.PerSecond)+float64(limit.Burst)) * each
	m.mu.Lock()
	defer m.mu.Unlock()
	full := m.full[client]
	if full.Before(now) {
		full = now
	}
	if wait = full.Add(each).Sub(now) - all; wait > 0 {
		return wait
	}
	if _, known := m.full[client]; !known && len(m.full) >= maxClients {
		m.forget()
	}
	m.full[client] = full.Add(each)
	return 0
}

// forget removes the one of some visitors, in random order, who has been quiet for longest.
func (m *memory) forget() {
	var oldest netip.Addr
	n := 0
	for client, full := range m.full {
		if n == 0 || full.Before(m.full[oldest]) {
			oldest = client
		}
		if n++; n == sampled {
			break
		}
	}
	delete(m.full, oldest)
}

// enter counts a request in progress, or returns the limit that is reached: that for each visitor, or that for all. 0 is none.
func (m *memory) enter(client netip.Addr, each, all int) (reached int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case each > 0 && m.open[client] >= each:
		return each
	case all > 0 && m.total >= all:
		return all
	}
	m.open[client]++
	m.total++
	return 0
}

func (m *memory) exit(client netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.total--
	if m.open[client]--; m.open[client] == 0 {
		delete(m.open, client)
	}
}

// hashing limits the passwords that are checked at a time: it is slow on purpose.
var hashing = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))

// nobody is the hash for names that do not exist, so that they take as long.
var nobody = sync.OnceValue(func() []byte {
	hash, _ := bcrypt.GenerateFromPassword(nil, bcrypt.MinCost+1) // as htpasswd does
	return hash
})

// login answers requests without a valid name and password (RFC 7617), and reports whether it did.
func (o *options) login(x *exchange, m *memory) bool {
	name, password, given := x.r.BasicAuth()
	if given {
		begin := time.Now()
		ok, err := m.allows(o.users[name], name, password)
		x.held += time.Since(begin)
		if x.r.Context().Err() != nil {
			x.cancel()
			return true
		}
		if err != nil {
			x.w.Header().Set("Retry-After", "1")
			x.page(http.StatusServiceUnavailable, "Overloaded", err.Error())
			return true
		}
		if ok {
			return false
		}
	}
	x.w.Header().Set("WWW-Authenticate", `Basic realm="`+cleanHost(x.r.Host)+`", charset="UTF-8"`)
	x.page(http.StatusUnauthorized, "Login required", "This route asks for a name and a password.")
	return true
}

// allows reports whether a password is right; hash is nil for a name that does not exist.
func (m *memory) allows(hash []byte, name, password string) (bool, error) {
	mac := hmac.New(sha256.New, m.key[:])
	fmt.Fprintf(mac, "%d %s %s", len(name), name, password)
	login := [sha256.Size]byte(mac.Sum(nil))
	m.mu.Lock()
	known := m.allowed[login]
	m.mu.Unlock()
	if known {
		return true, nil
	}
	right, err, _ := m.checks.Do(string(login[:]), func() (any, error) {
		ok, err := checkPassword(hash, password)
		if ok {
			m.mu.Lock()
			defer m.mu.Unlock()
			if len(m.allowed) >= maxLogins {
				clear(m.allowed)
			}
			m.allowed[login] = true
		}
		return ok, err
	})
	return right.(bool), err
}

// checkPassword waits until fewer others are checked.
func checkPassword(hash []byte, password string) (bool, error) {
	late := time.NewTimer(loginWait)
	defer late.Stop()
	select {
	case hashing <- struct{}{}:
		defer func() { <-hashing }()
	case <-late.C:
		return false, fmt.Errorf("too many passwords are being checked")
	}
	if hash == nil {
		_ = bcrypt.CompareHashAndPassword(nobody(), []byte(password))
		return false, nil
	}
	return matches(string(hash), password), nil
}
