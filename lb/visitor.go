package lb

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// visitor is who sent a request, as seen in front of all trusted proxies.
type visitor struct {
	addr    netip.AddrPort // port 0: not known
	https   bool
	host    string // that the visitor asked for
	proxied bool   // the peer is a trusted proxy
}

// Trust sets the networks of the proxies in front of this one. What they say
// about visitors, in headers or by the PROXY protocol, is taken as true. What
// others say is dropped.
func (p *Proxy) Trust(networks []netip.Prefix) { p.proxies.Store(&networks) }

func (p *Proxy) trusts(addr netip.Addr) bool {
	networks := p.proxies.Load()
	return networks != nil && slices.ContainsFunc(*networks, func(n netip.Prefix) bool { return n.Contains(addr.Unmap().WithZone("")) })
}

func (p *Proxy) visitorOf(r *http.Request) visitor {
	v := visitor{https: r.Context().Value(overTLS{}) != nil, host: r.Host}
	if local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr); ok && local.Port == httpsPort {
		v.https = true // that is the port in a PROXY header: the proxy has ended TLS
	}
	v.addr, _ = netip.ParseAddrPort(r.RemoteAddr) // always valid from net/http's server
	if !p.trusts(v.addr.Addr()) {
		return v
	}
	v.proxied = true
	// Each proxy adds its peer at the end. What is left of the first one that is not trusted is a mere claim.
	hops := strings.Split(strings.Join(r.Header["X-Forwarded-For"], ","), ",")
	for i := len(hops) - 1; i >= 0 && p.trusts(v.addr.Addr()); i-- {
		hop, ok := parseHop(hops[i])
		if !ok {
			break
		}
		v.addr = hop
	}
	if proto := first(r.Header["X-Forwarded-Proto"]); proto != "" {
		v.https = strings.EqualFold(proto, "https") || strings.EqualFold(proto, "wss")
	}
	if host := first(r.Header["X-Forwarded-Host"]); host != "" {
		v.host = host
	}
	return v
}

const httpsPort = 443

// parseHop parses an element of X-Forwarded-For. Some proxies add the port.
func parseHop(s string) (netip.AddrPort, bool) {
	s = strings.TrimSpace(s)
	if ip, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		return netip.AddrPortFrom(ip, 0), true
	}
	ap, err := netip.ParseAddrPort(s)
	return ap, err == nil
}

// first returns the first element of a list in header fields.
func first(values []string) string {
	if len(values) == 0 {
		return ""
	}
	s, _, _ := strings.Cut(values[0], ",")
	return strings.TrimSpace(s)
}

// variableOf returns the name of a header with dashes for underscores: CGI, WSGI and PHP make one variable of both.
func variableOf(name string) string {
	return http.CanonicalHeaderKey(strings.ReplaceAll(name, "_", "-"))
}

// describe sets the headers that tell the app about the visitor. There is one
// address in them, so that an app finds the right one wherever it looks.
func (v *visitor) describe(h http.Header) {
	for k := range h {
		name := variableOf(k)
		if name == "Forwarded" || name == "X-Real-Ip" || strings.HasPrefix(name, "X-Forwarded-") && (name != k || !v.proxied) {
			delete(h, k)
		}
	}
	addr, proto := v.addr.Addr().Unmap().String(), "http"
	if v.https {
		proto = "https"
	}
	node := addr
	if strings.Contains(addr, ":") {
		node = `"[` + addr + `]"`
	}
	h["Forwarded"] = []string{"for=" + node + ";host=" + quoted(v.host) + ";proto=" + proto}
	h["X-Forwarded-For"] = []string{addr}
	h["X-Forwarded-Proto"] = []string{proto}
	h["X-Forwarded-Host"] = []string{v.host}
	h["X-Real-Ip"] = []string{addr}
}
