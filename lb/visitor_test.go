package lb

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pires/go-proxyproto"
)

func TestAppsSeeTheVisitorBehindTrustedProxies(t *testing.T) {
	in := startIngress(t, Server{})
	var got http.Header
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) { got = r.Header })
	in.route(t, Options{}, b)
	for _, c := range []struct {
		name, trusted, chain, proto string
		want                        string // address and protocol
	}{
		{"nobody is trusted", "", "6.6.6.6", "https", "127.0.0.1 http"},
		{"another one is", "10.0.0.0/8", "6.6.6.6", "https", "127.0.0.1 http"},
		{"one proxy", "127.0.0.0/8", "9.9.9.9", "https", "9.9.9.9 https"},
		{"a forged start", "127.0.0.0/8", "6.6.6.6, 9.9.9.9", "https", "9.9.9.9 https"},
		{"two proxies", "127.0.0.0/8 10.0.0.0/8", "6.6.6.6,9.9.9.9, 10.1.1.1", "https", "9.9.9.9 https"},
		{"with a port", "127.0.0.0/8", "9.9.9.9:1234", "http", "9.9.9.9 http"},
		{"IPv6", "127.0.0.0/8", "[2001:db8::1]:1234", "https,http", "2001:db8::1 https"},
		{"an address that is none", "127.0.0.0/8", "unknown", "", "127.0.0.1 http"},
	} {
		var nets []netip.Prefix
		for n := range strings.FieldsSeq(c.trusted) {
			nets = append(nets, netip.MustParsePrefix(n))
		}
		in.Trust(nets)
		r := in.request(t, "GET", "/", nil)
		r.Header.Set("X-Forwarded-For", c.chain)
		r.Header.Set("X-Forwarded-Proto", c.proto)
		r.Header.Set("X-Real-Ip", "6.6.6.6")
		in.do(t, r)
		if is := got.Get("X-Forwarded-For") + " " + got.Get("X-Forwarded-Proto"); is != c.want || got.Get("X-Real-Ip") != got.Get("X-Forwarded-For") {
			t.Errorf("%s: %s, want %s", c.name, is, c.want)
		}
	}
}

// Many programs get headers as variables, in which an underscore is the same as a hyphen.
func TestUnderscoresForgeNoVisitor(t *testing.T) {
	in := startIngress(t, Server{})
	var got http.Header
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) { got = r.Header })
	in.route(t, Options{}, b)
	for _, trusted := range []string{"10.0.0.0/8", "127.0.0.0/8"} {
		in.Trust([]netip.Prefix{netip.MustParsePrefix(trusted)})
		r := in.request(t, "GET", "/", nil)
		for _, k := range []string{"X_Forwarded_For", "X-Forwarded_Proto", "X_Real_IP", "Own_Header"} {
			r.Header.Set(k, "6.6.6.6")
		}
		in.do(t, r)
		for k := range got {
			if strings.Contains(k, "_") != (k == "Own_header") {
				t.Errorf("trusted %s: the app gets %s", trusted, k)
			}
		}
	}
}

func proxyHeaderOf(t *testing.T, version byte, from, to string) []byte {
	t.Helper()
	addr := func(s string) net.Addr { return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(s)) }
	b, err := proxyproto.HeaderProxyFromAddrs(version, addr(from), addr(to)).Format()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestProxyHeaderOfTrustedProxiesOnly(t *testing.T) {
	in := startIngress(t, Server{})
	var got http.Header
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) { got = r.Header })
	in.route(t, Options{}, b)
	for _, c := range []struct {
		name    string
		trusted bool
		version byte // 0: no header
		port    string
		status  int
		want    string
	}{
		{"version 1", true, 1, "80", 200, "9.9.9.9 http"},
		{"version 2, of a proxy that has ended TLS", true, 2, "443", 200, "9.9.9.9 https"},
		{"none", true, 0, "", 200, "127.0.0.1 http"},
		{"not trusted: closed", false, 1, "80", 0, ""},
	} {
		in.Trust(nil)
		if c.trusted {
			in.Trust([]netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")})
		}
		conn, err := net.Dial("tcp", in.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if c.version > 0 {
			conn.Write(proxyHeaderOf(t, c.version, "9.9.9.9:1234", "192.0.2.1:"+c.port))
		}
		io.WriteString(conn, "GET / HTTP/1.1\r\nHost: app\r\nX-Forwarded-For: 6.6.6.6x\r\n\r\n")
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			resp = new(http.Response)
		}
		if is := got.Get("X-Forwarded-For") + " " + got.Get("X-Forwarded-Proto"); resp.StatusCode != c.status || c.want != "" && is != c.want {
			t.Errorf("%s: %d %s, want %s", c.name, resp.StatusCode, is, c.want)
		}
	}
}

// accept reads a PROXY header and a request from each connection to l, and
// answers with the visitor's address.
func accept(l net.Listener) {
	_ = http.Serve(&proxyproto.Listener{Listener: l}, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, r.RemoteAddr)
	}))
}

func TestBackendsGetTheVisitorsAddressFirst(t *testing.T) {
	for version := 1; version <= 2; version++ {
		in := startIngress(t, Server{})
		in.Trust([]netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")})
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go accept(l)
		in.route(t, Options{}, Backend{ID: "a", Addr: l.Addr().String(), ProxyProtocol: version})
		for _, visitor := range []string{"9.9.9.9", "8.8.8.8", "2001:db8::1"} { // each needs a connection of its own
			r := in.request(t, "GET", "/", nil)
			r.Header.Set("X-Forwarded-For", visitor)
			if code, body := in.do(t, r); code != 200 || body != net.JoinHostPort(visitor, "0") {
				t.Errorf("version %d: %d, the backend saw %s instead of %s", version, code, body, visitor)
			}
		}
		public := serveTCP(t, &TCPServer{Proxy: in.Proxy, Service: "svc"})
		c, err := net.Dial("tcp", public.String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.Write(proxyHeaderOf(t, 2, "9.9.9.9:1234", "192.0.2.1:25"))
		io.WriteString(c, "GET / HTTP/1.0\r\n\r\n")
		if all, err := io.ReadAll(c); err != nil || !bytes.HasSuffix(all, []byte("\r\n\r\n9.9.9.9:1234")) {
			t.Errorf("version %d: public port: %q, %v", version, all, err)
		}
	}
}

// A server that speaks first must not wait for a header that a trusted proxy may
// leave out.
func TestServerSpeaksFirstToTrustedProxy(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		io.WriteString(c, "220 hello\n")
		line, _ := bufio.NewReader(c).ReadString('\n')
		io.WriteString(c, "you said "+line)
	}()
	in := startIngress(t, Server{})
	in.Trust([]netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")})
	in.route(t, Options{}, Backend{ID: "a", Addr: l.Addr().String()})
	c, err := net.Dial("tcp", serveTCP(t, &TCPServer{Proxy: in.Proxy, Service: "svc"}).String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(proxyHeaderTimeout / 2))
	br := bufio.NewReader(c)
	if s, err := br.ReadString('\n'); s != "220 hello\n" {
		t.Fatalf("%q, %v", s, err)
	}
	io.WriteString(c, "hello\n")
	if s, err := br.ReadString('\n'); s != "you said hello\n" {
		t.Errorf("%q, %v", s, err)
	}
}

func TestHSTSByHTTPSOnly(t *testing.T) {
	in := startIngress(t, Server{})
	secure := in.serveTLS(t)
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/own" {
			w.Header().Set("Strict-Transport-Security", "max-age=1")
		}
		if r.URL.Path == "/broken" { // the proxy answers itself
			panic(http.ErrAbortHandler)
		}
	})
	in.route(t, Options{HSTS: time.Hour}, b)
	for url, want := range map[string]string{"http://" + in.addr + "/": "", "https://app/": "max-age=3600", "https://app/own": "max-age=1", "https://app/broken": "max-age=3600"} {
		r, _ := http.NewRequest("GET", url, nil)
		r.Host = "app"
		tr := secure
		if r.URL.Scheme == "http" {
			tr = &http.Transport{DisableKeepAlives: true}
		}
		resp, err := tr.RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if got := strings.Join(resp.Header["Strict-Transport-Security"], "|"); got != want {
			t.Errorf("%s: %q, want %q", url, got, want)
		}
	}
}

func TestTraceID(t *testing.T) {
	const trace, span = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
	const rest = "-" + trace + "-" + span + "-01"
	for parent, valid := range map[string]bool{
		"00" + rest: true, "01" + rest: true, "01" + rest + "-more": true,
		"": false, "ff" + rest: false, "0g" + rest: false, "00" + rest + "-more": false, "01" + rest + "0": false, "00" + rest[:len(rest)-1]: false,
		"00" + strings.ToUpper(rest): false, "01" + rest + ",01" + rest: false, "00" + strings.ReplaceAll(rest, "-", "0"): false,
		"00" + strings.Replace(rest, trace, strings.Repeat("0", 32), 1): false, "00" + strings.Replace(rest, span, strings.Repeat("0", 16), 1): false,
	} {
		if got := traceID(parent); (got == trace) != valid || !valid && got != "" {
			t.Errorf("%q: %q", parent, got)
		}
	}
}

// The app that a request has ended and the line in the access log name it in the same way, also if the engine had begun with it.
func TestFailedRequestKeepsItsID(t *testing.T) {
	log := NewAccessLog("mm1")
	in := startIngress(t, Server{})
	in.cfg.Access = log
	seen := make(chan string, 1)
	b, _ := backend(t, "a", func(_ http.ResponseWriter, r *http.Request) {
		seen <- r.Header.Get(requestID)
		panic(http.ErrAbortHandler)
	})
	in.route(t, Options{}, b)
	r := in.request(t, "POST", "/", nil)
	r.Header["Traceparent"] = slices.Repeat([]string{"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"}, 2)
	in.do(t, r)
	<-log.wake
	lines, _ := log.take(nil)
	if id := <-seen; lines[0].RequestID != id || lines[0].TraceID != "" {
		t.Errorf("the app got %s: %+v", id, lines[0])
	}
}

func TestAccessLogNamesTheVisitor(t *testing.T) {
	log := NewAccessLog("mm1")
	in := startIngress(t, Server{})
	in.cfg.Access = log
	in.Trust([]netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")})
	b, _ := backend(t, "a", named("a"))
	in.route(t, Options{}, b)
	r := in.request(t, "GET", "/", nil)
	r.Header.Set("X-Forwarded-For", "9.9.9.9")
	r.Header.Set("Traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")
	in.do(t, r)
	<-log.wake
	lines, _ := log.take(nil)
	if a := lines[0]; a.Client != "9.9.9.9" || a.TraceID != "4bf92f3577b34da6a3ce929d0e0e4736" || a.Release != "r1" {
		t.Errorf("%+v", a)
	}
}
