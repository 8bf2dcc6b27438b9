package dns

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"appliance/discovery"
	"appliance/raft/model"

	"github.com/miekg/dns"
)

// Answer returns the reply to a query. Over udp its size is limited. It blocks
// only for names that recursors must resolve, and briefly while the catalog is
// incomplete.
func (s *Server) Answer(req *dns.Msg, udp bool) *dns.Msg {
	if refused := refuse(req); refused != nil {
		return refused
	}
	if !s.known() {
		return s.answerUnknown(req, udp)
	}
	m := s.own(req)
	if s.partly() && (!m.Authoritative || m.Rcode == dns.RcodeNameError) && s.cfg.Ask(strings.ToLower(strings.TrimSuffix(req.Question[0].Name, "."))) {
		m = s.own(req)
	}
	if !m.Authoritative {
		return s.recurse(req, m, udp)
	}
	s.resolved(m)
	finish(req, m, udp)
	return m
}

func (s *Server) resolved(m *dns.Msg) {
	if s.cfg.Resolved != nil && len(m.Answer) > 0 {
		s.cfg.Resolved(strings.ToLower(strings.TrimSuffix(m.Question[0].Name, ".")))
	}
}

func (s *Server) partly() bool { return s.cfg.Partly != nil && s.cfg.Partly() }

// own returns the reply for a name of the cluster. For others it is empty and not authoritative.
func (s *Server) own(req *dns.Msg) *dns.Msg {
	q := req.Question[0]
	name := strings.ToLower(q.Name)
	m := new(dns.Msg)
	m.SetReply(req)
	m.Compress = true
	m.RecursionAvailable = len(s.cfg.Recursors) > 0
	prefix, ours := s.inZone(name)
	if ours {
		s.zoneAt(m, q, prefix, s.cfg.Catalog.Current())
	}
	m.Authoritative = ours || s.host(m, q, name) || s.app(m, q, name) || q.Qtype == dns.TypePTR && s.pointer(m, q, name)
	return m
}

// Apps returns the apps on which the reply to a name depends, for another server that lacks them.
func (s *Server) Apps(name string) (apps []string) {
	t := s.cfg.Catalog.Current()
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	prefix, ours := s.inZone(name + ".")
	l := parse(prefix)
	if addr, ok := reverse(name); ok {
		return some(t.AppAt(addr))
	}
	if !ours {
		l = lookup{kind: kindVirtual, name: name}
	}
	if ip, ok := t.Resolve(l.name); ok && l.kind == kindVirtual {
		return some(t.AppAt(ip))
	}
	if service := t.Find(l.name); ours && service != nil && (l.kind == kindService || l.kind == kindVirtual) {
		for _, e := range service.Endpoints {
			apps = append(apps, e.App)
		}
	}
	slices.Sort(apps)
	return some(slices.Compact(apps)...)
}

// some returns the names that are not empty.
func some(names ...string) []string {
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// known waits for up to knownWait until the catalog is complete.
func (s *Server) known() bool {
	if s.isKnown() {
		return true
	}
	select {
	case s.waiting <- struct{}{}:
		defer func() { <-s.waiting }()
	default:
		return false
	}
	select {
	case <-s.cfg.Known:
		return true
	case <-time.After(knownWait):
		return false
	}
}

func (s *Server) isKnown() bool {
	if s.cfg.Known == nil {
		return true
	}
	select {
	case <-s.cfg.Known:
		return true
	default:
		return false
	}
}

// answerUnknown replies while the catalog is incomplete: a positive answer of a
// recursor is correct, but a negative one might concern a name of the cluster.
func (s *Server) answerUnknown(req *dns.Msg, udp bool) *dns.Msg {
	m := new(dns.Msg)
	m.SetReply(req)
	if _, ours := s.inZone(strings.ToLower(req.Question[0].Name)); !ours && len(s.cfg.Recursors) > 0 {
		if a := s.recurse(req, m, udp); a.Rcode == dns.RcodeSuccess && len(a.Answer) > 0 {
			return a
		}
		m = new(dns.Msg)
		m.SetReply(req)
	}
	m.Rcode = dns.RcodeServerFailure
	finish(req, m, udp)
	return m
}

// refuse returns the error reply to an invalid or unsupported query, nil for
// others.
func refuse(req *dns.Msg) *dns.Msg {
	code := -1
	opt := req.IsEdns0()
	switch {
	case len(req.Question) != 1:
		code = dns.RcodeFormatError
	case req.Opcode != dns.OpcodeQuery, req.Question[0].Qtype == dns.TypeAXFR, req.Question[0].Qtype == dns.TypeIXFR:
		code = dns.RcodeNotImplemented
	case req.Question[0].Qclass != dns.ClassINET && req.Question[0].Qclass != dns.ClassANY:
		code = dns.RcodeRefused
	case opt != nil && opt.Version() != 0:
		code = dns.RcodeBadVers
	}
	if code < 0 {
		return nil
	}
	m := new(dns.Msg)
	m.SetRcode(req, code)
	if opt != nil {
		m.SetEdns0(maxUDP, false)
	}
	return m
}

// inZone returns the labels before the zone.
func (s *Server) inZone(name string) (prefix string, ours bool) {
	if name == s.cfg.Domain {
		return "", true
	}
	return strings.CutSuffix(name, "."+s.cfg.Domain)
}

// zoneAt answers for a name in the zone from the table t.
func (s *Server) zoneAt(m *dns.Msg, q dns.Question, prefix string, t *discovery.Table) {
	l := parse(prefix)
	known := l.kind != kindNone && (l.dc == "" || strings.EqualFold(l.dc, s.cfg.Datacenter))
	if known {
		switch l.kind {
		case kindApex:
			s.apex(m, q, t)
		case kindNS:
			s.nameserver(m, q, t)
		case kindService:
			known = s.service(m, q, t, l)
		case kindNode:
			known = s.node(m, q, t, l.name)
		case kindAddr:
			m.Answer = addressRR(q, q.Name, l.addr, s.cfg.NodeTTL)
		case kindVirtual:
			known = s.virtual(m, q, t, l.name)
		}
	}
	if !known {
		m.Rcode = dns.RcodeNameError
	}
	if len(m.Answer) == 0 {
		m.Ns = append(m.Ns, s.soa())
	}
}

func (s *Server) apex(m *dns.Msg, q dns.Question, t *discovery.Table) {
	if q.Qtype == dns.TypeSOA || q.Qtype == dns.TypeANY {
		m.Answer = append(m.Answer, s.soa())
	}
	if q.Qtype == dns.TypeNS || q.Qtype == dns.TypeANY || q.Qtype == dns.TypeSOA {
		ns, glue := s.nameservers(t)
		if q.Qtype == dns.TypeSOA {
			m.Ns = ns
		} else {
			m.Answer = append(m.Answer, ns...)
		}
		m.Extra = append(m.Extra, glue...)
	}
}

// maxNS is how many masters are returned as name servers.
const maxNS = 3

func (s *Server) nameservers(t *discovery.Table) (ns, glue []dns.RR) {
	masters := append([]*discovery.Endpoint(nil), t.Service("consul").Offered()...)
	s.cfg.Shuffle(len(masters), func(i, j int) { masters[i], masters[j] = masters[j], masters[i] })
	for _, e := range masters[:min(maxNS, len(masters))] {
		name := s.nodeName(e.Node)
		ns = append(ns, &dns.NS{Hdr: header(s.cfg.Domain, dns.TypeNS, s.cfg.NodeTTL), Ns: name})
		glue = append(glue, anyAddress(name, e.Addr, s.cfg.NodeTTL)...)
	}
	return ns, glue
}

// nameserver resolves the name in the SOA to the masters.
func (s *Server) nameserver(m *dns.Msg, q dns.Question, t *discovery.Table) {
	for _, e := range t.Service("consul").Offered() {
		if addr, err := netip.ParseAddr(e.Addr); err == nil {
			m.Answer = append(m.Answer, addressRR(q, q.Name, addr, s.cfg.NodeTTL)...)
		}
	}
}

func (s *Server) node(m *dns.Msg, q dns.Question, t *discovery.Table, name string) bool {
	n := s.view(t).node(t, name)
	if n == nil {
		return false
	}
	m.Answer = s.addressOrName(m, q, n.Addr, s.cfg.NodeTTL)
	switch q.Qtype {
	case dns.TypeTXT, dns.TypeANY:
		m.Answer = append(m.Answer, metaTXT(q.Name, n, s.cfg.NodeTTL)...)
	}
	return true
}

// host answers the host names of routes.
func (s *Server) host(m *dns.Msg, q dns.Question, name string) bool {
	if s.cfg.Hosts == nil {
		return false
	}
	addrs, ok := s.cfg.Hosts(strings.TrimSuffix(name, "."))
	if !ok {
		return false
	}
	for _, addr := range addrs {
		m.Answer = append(m.Answer, addressRR(q, q.Name, addr, s.cfg.NodeTTL)...)
	}
	return true
}

// virtual answers with the cluster IP of an app, which may have another name in
// the catalog (SERVICE_NAME).
func (s *Server) virtual(m *dns.Msg, q dns.Question, t *discovery.Table, name string) bool {
	ip, ok := t.Resolve(name)
	if svc := t.Find(name); !ok && svc != nil && len(svc.Endpoints) > 0 {
		ip, ok = t.ClusterIP(svc.Endpoints[0].App)
	}
	if ok {
		m.Answer = addressRR(q, q.Name, ip, s.cfg.NodeTTL)
	}
	return ok
}

// app answers names such as db.test without the zone: resolvers do not append
// their search domains to a name with a dot, or do so last.
func (s *Server) app(m *dns.Msg, q dns.Question, name string) bool {
	name = strings.TrimSuffix(name, ".")
	ip, ok := s.cfg.Catalog.Current().Resolve(name)
	if !ok || !strings.Contains(name, ".") {
		return false
	}
	m.Answer = addressRR(q, q.Name, ip, s.cfg.NodeTTL)
	return true
}

// pointer answers reverse lookups for the address of an app, a node or else a
// service.
func (s *Server) pointer(m *dns.Msg, q dns.Question, name string) bool {
	addr, ok := reverse(strings.TrimSuffix(name, "."))
	if !ok {
		return false
	}
	t := s.cfg.Catalog.Current()
	name = ""
	switch target := s.view(t).byAddr[addr]; {
	case t.AppAt(addr) != "":
		name = model.AppDomain(t.AppAt(addr)) + ".virtual." + s.cfg.Domain
	case target.node != "":
		name = s.nodeName(target.node)
	case target.service != "":
		name = dns.Fqdn(strings.ToLower(target.service) + ".service." + s.cfg.Domain)
	default:
		return false
	}
	m.Answer = append(m.Answer, &dns.PTR{Hdr: header(q.Name, dns.TypePTR, s.cfg.NodeTTL), Ptr: name})
	return true
}

// finish limits the size of the reply to what transport and client accept, sets
// TC if records were left out, and adds the OPT record.
func finish(req, m *dns.Msg, udp bool) {
	size := dns.MaxMsgSize
	if udp {
		size = dns.MinMsgSize
	}
	if opt := req.IsEdns0(); opt != nil {
		if udp {
			size = min(max(int(opt.UDPSize()), dns.MinMsgSize), maxUDP)
		}
		m.SetEdns0(maxUDP, opt.Do())
		echoSubnet(opt, m.IsEdns0())
	}
	m.Truncate(size)
}

// echoSubnet answers a client-subnet option (RFC 7871) with scope 0: the answer
// is the same for all clients.
func echoSubnet(asked, answer *dns.OPT) {
	for _, o := range asked.Option {
		if subnet, ok := o.(*dns.EDNS0_SUBNET); ok {
			echo := *subnet
			echo.SourceScope = 0
			answer.Option = append(answer.Option, &echo)
		}
	}
}
