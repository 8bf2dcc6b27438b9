package lb

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode"
)

func selfSigned(t testing.TB, name string) *tls.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	tmpl := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{name}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// serveTLS serves in by TLS, too, and returns a client that connects there
// whatever the URL says. It speaks HTTP/2.
func (in *ingress) serveTLS(t *testing.T) *http.Transport {
	t.Helper()
	addr := in.listenTLS(t)
	tr := &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("tcp", addr) },
	}
	t.Cleanup(tr.CloseIdleConnections)
	return tr
}

// listenTLS returns the address of a port for TLS.
func (in *ingress) listenTLS(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cert := selfSigned(t, "app")
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		s := Server{Handler: in.Proxy, Proxy: in.Proxy, TLS: l, Log: slog.New(slog.DiscardHandler),
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return cert, nil }}
		if err := s.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() {
		cancel()
		wg.Wait()
	})
	return l.Addr().String()
}

func TestTLSChoosesCertificateAndProtocol(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	certs := map[string]*tls.Certificate{"app": selfSigned(t, "app"), "other": selfSigned(t, "other")}
	in := startIngress(t, Server{TLS: l, GetCertificate: func(h *tls.ClientHelloInfo) (*tls.Certificate, error) {
		return certs[h.ServerName], nil
	}})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		w.Header().Set("X-Len", http.StatusText(200)+r.Header.Get("X-Forwarded-Proto"))
		if n > 0 {
			w.WriteHeader(201)
		}
	})
	in.route(t, Options{}, b)
	for _, name := range []string{"app", "other"} {
		tr := &http.Transport{
			TLSClientConfig: &tls.Config{InsecureSkipVerify: true, ServerName: name}, ForceAttemptHTTP2: true,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return net.Dial("tcp", l.Addr().String()) },
		}
		defer tr.CloseIdleConnections()
		resp, err := (&http.Client{Transport: tr}).Post("https://app/", "", io.MultiReader(strings.NewReader("x")))
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if got := resp.TLS.PeerCertificates[0].DNSNames[0]; got != name || resp.ProtoMajor != 2 {
			t.Errorf("asked for %s: certificate %s over %s", name, got, resp.Proto)
		}
		if resp.StatusCode != 201 || resp.Header.Get("X-Len") != "OKhttps" {
			t.Errorf("%d %v", resp.StatusCode, resp.Header)
		}
	}
}

func TestRedirectToTLS(t *testing.T) {
	in := startIngress(t, Server{})
	in.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	yes, no := true, false
	b, _ := backend(t, "a", named("a"))
	for _, c := range []struct {
		route   *bool
		trusted bool // by browsers
		proto   string
		proxies string // that are trusted
		want    int
	}{
		{nil, true, "", "127.0.0.0/8", 308}, {nil, false, "", "127.0.0.0/8", 200}, {&yes, false, "", "127.0.0.0/8", 308}, {&no, true, "", "127.0.0.0/8", 200},
		{&yes, true, "https", "127.0.0.0/8", 200}, // a proxy in front has ended TLS
		{nil, true, "https", "10.0.0.0/8", 200},   // also one that is not trusted yet
		{nil, true, "http", "10.0.0.0/8", 308},
	} {
		in.cfg.Redirect = func(host string) bool { return c.trusted && host == "app" }
		in.Trust([]netip.Prefix{netip.MustParsePrefix(c.proxies)})
		in.route(t, Options{RedirectTLS: c.route}, b)
		r := in.request(t, "GET", "/x?y=1", nil)
		if c.proto != "" {
			r.Header.Set("X-Forwarded-Proto", c.proto)
		}
		resp, err := in.http.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != c.want || c.want == 308 && resp.Header.Get("Location") != "https://app/x?y=1" {
			t.Errorf("%+v: %d to %s", c, resp.StatusCode, resp.Header.Get("Location"))
		}
	}
}

func TestRedirectToTLSKeepsTheHost(t *testing.T) {
	in := startIngress(t, Server{})
	in.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	yes := true
	table, err := NewTable([]Route{{Host: "*", Service: "svc", Options: Options{RedirectTLS: &yes}}}, []Service{{Name: "svc"}})
	if err != nil {
		t.Fatal(err)
	}
	in.Swap(table)
	for host, want := range map[string]string{"app:80": "https://app/", "[2001:db8::1]": "https://[2001:db8::1]/", "[2001:db8::1]:80": "https://[2001:db8::1]/"} {
		r := in.request(t, "GET", "/", nil)
		r.Host = host
		resp, err := in.http.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if got := resp.Header.Get("Location"); got != want {
			t.Errorf("%s: %s, want %s", host, got, want)
		}
	}
}

func TestGRPCStreamsBothWaysWithTrailers(t *testing.T) {
	in := startIngress(t, Server{})
	secure := in.serveTLS(t)
	var p http.Protocols
	p.SetUnencryptedHTTP2(true)
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor != 2 || r.Header.Get("Te") != "trailers" {
			t.Errorf("%s, TE %q", r.Proto, r.Header.Get("Te"))
		}
		w.Header().Set("Trailer", "Grpc-Status")
		buf := make([]byte, 4)
		for {
			n, err := r.Body.Read(buf)
			w.Write(bytes.ToUpper(buf[:n]))
			http.NewResponseController(w).Flush()
			if err != nil {
				break
			}
		}
		w.Header().Set("Grpc-Status", "0")
	}))
	srv.Config.Protocols = &p
	srv.Start()
	t.Cleanup(srv.Close)
	in.route(t, Options{}, Backend{ID: "a", Addr: srv.Listener.Addr().String()})

	plain := &http.Transport{Protocols: &p}
	defer plain.CloseIdleConnections()
	callGRPC(t, plain, "http://"+in.addr)
	callGRPC(t, secure, "https://app")
}

// Whoever calls a web app by gRPC must neither take its instances away from others nor have its
// release rolled back.
func TestGRPCToAWebAppIsNotItsFailure(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	in.route(t, Options{}, b)
	r := in.request(t, "POST", "/", strings.NewReader("x"))
	r.Header.Set("Content-Type", "application/grpc")
	if code, _ := in.do(t, r); code != http.StatusUnsupportedMediaType {
		t.Errorf("status %d", code)
	}
	if n := in.Counts().Services["svc"].Total(); n.Requests != 1 || n.Errors > 0 {
		t.Errorf("%d of %d requests count as failed", n.Errors, n.Requests)
	}
	if ejected := in.Targets()[0].Ejected; !ejected.IsZero() {
		t.Error("ejected until", ejected)
	}
}

func callGRPC(t *testing.T, tr *http.Transport, url string) {
	t.Helper()
	pr, pw := io.Pipe()
	r, err := http.NewRequest("POST", url+"/pkg.Service/Method", pr)
	if err != nil {
		t.Fatal(err)
	}
	r.Host = "app"
	r.Header.Set("Te", "trailers")
	r.Header.Set("Content-Type", "application/grpc+proto")
	go io.WriteString(pw, "ping")
	resp, err := tr.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	buf := make([]byte, 4)
	for _, want := range []string{"PING", "PONG"} { // the response arrives while the request body is still open
		if _, err := io.ReadFull(resp.Body, buf); err != nil || string(buf) != want {
			t.Fatalf("%q, %v", buf, err)
		}
		if want == "PING" {
			io.WriteString(pw, "pong")
		}
	}
	pw.Close()
	if rest, err := io.ReadAll(resp.Body); err != nil || len(rest) > 0 || resp.Trailer.Get("Grpc-Status") != "0" {
		t.Errorf("rest %q, %v, trailer %v", rest, err, resp.Trailer)
	}
}

func TestShutdownLetsRequestsEnd(t *testing.T) {
	entered, release := make(chan struct{}), make(chan struct{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		close(entered)
		<-release
		io.WriteString(w, "done")
	})
	p := New(Config{})
	tab, _ := NewTable([]Route{{Host: "*", Service: "s"}}, []Service{{Name: "s", Backends: []Backend{b}}})
	p.Swap(tab)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := (&Server{Handler: p, HTTP: l}).Run(ctx); err != nil {
			t.Error(err)
		}
	})
	wg.Go(func() {
		resp, err := http.Get("http://" + l.Addr().String())
		if err != nil {
			t.Error(err)
			return
		}
		defer resp.Body.Close()
		if got, _ := io.ReadAll(resp.Body); string(got) != "done" {
			t.Errorf("got %q", got)
		}
	})
	<-entered
	cancel()
	wait(t, "listener to close", func() bool {
		c, err := net.Dial("tcp", l.Addr().String())
		if err == nil {
			c.Close()
		}
		return err != nil
	})
	close(release)
	wg.Wait()
	p.reap(true)
}

// Browsers keep connections open that they do not use.
func TestShutdownClosesIdleHTTP2(t *testing.T) {
	b, _ := backend(t, "a", named("a"))
	p := New(Config{})
	tab, _ := NewTable([]Route{{Host: "*", Service: "s"}}, []Service{{Name: "s", Backends: []Backend{b}}})
	p.Swap(tab)
	defer p.reap(true)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- (&Server{Handler: p, HTTP: l}).Run(ctx) }()
	tr := &http.Transport{Protocols: new(http.Protocols)}
	tr.Protocols.SetUnencryptedHTTP2(true)
	defer tr.CloseIdleConnections()
	resp, err := (&http.Client{Transport: tr}).Get("http://" + l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	io.Copy(io.Discard, resp.Body)
	resp.Body.Close()
	cancel()
	select {
	case err := <-ended:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(drainLimit / 2):
		t.Error("it waits for a connection without requests")
	}
}

// What visitors send cannot control a terminal.
func TestAccessLogHasNoControlCharacters(t *testing.T) {
	path := "/\x1b[2J\u009b2J\x7f\u202eä𝄞"
	line := NewAccessLog("mm1").append(nil, &Access{Path: path})
	if i := bytes.IndexFunc(line[:len(line)-1], func(r rune) bool { return !unicode.IsPrint(r) }); i >= 0 {
		t.Errorf("%q", line)
	}
	var a struct{ Path string }
	if err := json.Unmarshal(line, &a); err != nil || a.Path != path {
		t.Errorf("%q, %v", a.Path, err)
	}
}

func TestAccessLogCutsLongTexts(t *testing.T) {
	l, long := NewAccessLog("mm1"), strings.Repeat("ä", maxHeaderBytes/2)
	l.add(Access{Method: long, Host: long, Path: "/" + long})
	if line := l.append(nil, &l.queue[0]); len(line) > 16<<10 || !json.Valid(line) {
		t.Errorf("%d bytes: %.100s", len(line), line)
	}
}

func TestAccessLogWritesLinesAndCountsDrops(t *testing.T) {
	log := NewAccessLog("mm1")
	for i := range accessQueue + 3 {
		log.add(Access{Status: 200, Path: "/x\"\n", Bytes: int64(i)})
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	var out bytes.Buffer
	if err := log.Run(ctx, &out); err != nil {
		t.Fatal(err)
	}
	dec, n := json.NewDecoder(&out), 0
	for ; dec.More(); n++ {
		var a struct {
			Node, Path     string
			Bytes, Dropped int
		}
		if err := dec.Decode(&a); err != nil || a.Node != "mm1" {
			t.Fatal(a, err)
		}
		if ok := a.Bytes == n && a.Path == "/x\"\n"; n < accessQueue && !ok || n == accessQueue && a.Dropped != 3 {
			t.Fatalf("line %d: %+v", n, a)
		}
	}
	if n != accessQueue+1 {
		t.Errorf("%d lines", n)
	}
}
