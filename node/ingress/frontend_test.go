package ingress

import (
	"bufio"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/lb"
	"appliance/lb/vip"
	"appliance/raft/command"
)

// noVIP is for nodes without a virtual address.
type noVIP struct{}

func (noVIP) Elect(ctx context.Context) error { <-ctx.Done(); return nil }
func (noVIP) Holds(time.Duration) bool        { return false }
func (noVIP) Moved() netip.Addr               { return netip.Addr{} }
func (noVIP) Linger(context.Context)          {}

// certs has one certificate for all hosts. Browsers trust it for shop.example.com.
type certs struct{ one *tls.Certificate }

func newCerts(t *testing.T) *certs {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	tmpl := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"shop.example.com"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &certs{&tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}}
}

func (c *certs) GetCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.one, nil }
func (c *certs) Trusted(host string) bool                                      { return host == "shop.example.com" }
func (c *certs) ServeChallenge(w http.ResponseWriter, r *http.Request) bool {
	ours := strings.HasPrefix(r.URL.Path, "/.well-known/acme-challenge/")
	if ours {
		io.WriteString(w, "proof")
	}
	return ours
}

// Port 443 has the apps with routes, until one app takes it for itself, and when
// another program has left it.
func TestHTTPS(t *testing.T) {
	taken80, taken := listen(t), listen(t) // by another program
	was, wasPlain := https, plain
	https.number, plain.number = taken.Addr().(*net.TCPAddr).Port, taken80.Addr().(*net.TCPAddr).Port
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, r.Header.Get("X-Forwarded-Proto"))
	}))
	defer app.Close()

	c, quiet := newCluster(), slog.New(slog.DiscardHandler)
	var front *Frontend
	proxy := lb.New(lb.Config{Log: quiet, Redirect: func(host string) bool { return front.Redirects(host) }})
	backend := lb.Backend{ID: "a", Addr: app.Listener.Addr().String()}
	table, err := lb.NewTable([]lb.Route{{Host: "*", Service: "web"}}, []lb.Service{{Name: "web", Backends: []lb.Backend{backend}}, {Name: "/test/own"}})
	if err != nil {
		t.Fatal(err)
	}
	proxy.Swap(table)
	problems := make(chan string, 100)
	ports := &PublicPorts{Store: c.Store, Sockets: &lb.Sockets{}, Proxy: proxy, Log: quiet, Known: func(context.Context) {}, Report: func(part, why, fix string) {
		if why != "" {
			problems <- part + ": " + why + ": " + fix
		}
	}}
	front = &Frontend{Proxy: proxy, Ports: ports, VIP: noVIP{}, Certs: newCerts(t), Ready: func(context.Context) error { return nil }, Log: quiet}
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := front.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	defer func() { cancel(); serving.Wait(); https, plain = was, wasPlain }()
	if p := <-problems; !strings.Contains(p, "--ingress=false") {
		t.Error(p)
	}
	taken80.Close()

	client := &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
			DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
				if strings.HasSuffix(addr, ":443") {
					return net.Dial("tcp", fmt.Sprint("127.0.0.1:", https.number))
				}
				return net.Dial("tcp", fmt.Sprint("127.0.0.1:", plain.number))
			}},
	}
	get := func(url string) string {
		resp, err := client.Get(url)
		if err != nil {
			return "no answer"
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		if resp.StatusCode >= 300 {
			return fmt.Sprint(resp.StatusCode, " ", resp.Header.Get("Location"))
		}
		return string(body)
	}
	expect := func(url, want string) {
		t.Helper()
		got := ""
		for end := time.Now().Add(2 * publicPortsEvery); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
			if got = get(url); got == want {
				return
			}
		}
		t.Errorf("%s: %q, want %q", url, got, want)
	}

	if p := <-problems; !strings.Contains(p, "/tcp: ") || !strings.Contains(p, "no HTTPS") {
		t.Error(p)
	}
	expect("http://shop.example.com/", "http") // a redirect would lead to the other program
	serves := func(want vip.Health) {
		t.Helper()
		for end := time.Now().Add(publicPortsEvery); front.Health() != want; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("health %d, want %d", front.Health(), want)
			}
		}
	}
	serves(vip.ServesPart)
	taken.Close()
	expect("https://shop.example.com/", "https")
	serves(vip.Serves)
	expect("http://shop.example.com/x", "308 https://shop.example.com/x")
	expect("http://shop.example.com/.well-known/acme-challenge/1", "proof")
	expect("http://shop-test/", "http")
	own := web("/test/own")
	own.Ports[0].Public = https.number
	c.Deploy(own)
	expect("http://shop.example.com/", "http")
	expect("https://shop.example.com/", "no answer")
	c.Must(&command.DeleteApp{App: "/test/own", At: time.Now()})
	expect("https://shop.example.com/", "https")
}

// Another program may restart at any time, and must find its port free.
func TestPortOfAnotherProgram(t *testing.T) {
	theirs, ours := listen(t), listen(t)
	was := https
	https.number = theirs.Addr().(*net.TCPAddr).Port
	theirs.Close()
	ours.Close()
	c, quiet := newCluster(), slog.New(slog.DiscardHandler)
	own := web("/test/own")
	own.Ports[0].Public = ours.Addr().(*net.TCPAddr).Port
	c.Deploy(own)
	proxy := lb.New(lb.Config{Log: quiet})
	opened := make(chan string, 100)
	ports := &PublicPorts{Store: c.Store, Proxy: proxy, Sockets: new(lb.Sockets), Log: quiet, Known: func(context.Context) {}, Report: func(part, _, _ string) { opened <- part }}
	front := &Frontend{Proxy: proxy, Ports: ports, VIP: noVIP{}, Certs: newCerts(t), NoHTTPS: true, Ready: func(context.Context) error { return nil }, Log: quiet}
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := front.serve(ctx, listen(t)); err != nil {
			t.Error(err)
		}
	})
	defer func() { cancel(); serving.Wait(); https = was }()
	if got := <-opened; !strings.Contains(got, fmt.Sprint(own.Ports[0].Public)) {
		t.Errorf("it opens %s", got)
	}
	select {
	case got := <-opened: // both are opened in the same look
		t.Errorf("it opens %s, too", got)
	case <-time.After(100 * time.Millisecond):
	}
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	ln, err := net.Listen("tcp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	return ln
}

// A node that has just started learns which proxies it trusts with its routes.
func TestFirstConnectionsOfTrustedProxies(t *testing.T) {
	quiet := slog.New(slog.DiscardHandler)
	proxy := lb.New(lb.Config{Log: quiet})
	started := make(chan struct{})
	front := &Frontend{Proxy: proxy, VIP: noVIP{}, Log: quiet,
		Ports: &PublicPorts{Store: newCluster().Store, Sockets: &lb.Sockets{}, Proxy: proxy, Log: quiet, Known: func(context.Context) {}, Report: func(string, string, string) {}},
		Ready: func(ctx context.Context) error {
			select {
			case <-started:
			case <-ctx.Done():
			}
			return ctx.Err()
		}}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := front.serve(ctx, ln); err != nil {
			t.Error(err)
		}
	})
	defer func() { cancel(); serving.Wait() }()
	c, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, _ = io.WriteString(c, "PROXY TCP4 192.0.2.1 192.0.2.2 1234 80\r\nGET / HTTP/1.1\r\nHost: unknown\r\nConnection: close\r\n\r\n")
	time.Sleep(50 * time.Millisecond) // enough for a server that does not wait
	proxy.Trust([]netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")})
	close(started)
	if got, _ := io.ReadAll(c); !strings.HasPrefix(string(got), "HTTP/1.1 404 ") {
		t.Errorf("%q", got)
	}
}

// movedVIP is for a node that has lost the virtual address, but serves its connections.
type movedVIP struct{ noVIP }

func (movedVIP) Moved() netip.Addr { return netip.MustParseAddr("127.0.0.9") }

// visited is a frontend with one app, which has all routes and a public TCP port.
type visited struct {
	http, https, tcp int // its ports
	front            *Frontend
	handled          atomic.Int32 // requests that the engine has left to net/http
	stop             func()
	ended            chan struct{}
}

func visit(t *testing.T, vip Candidate, app http.HandlerFunc) *visited {
	t.Helper()
	backend := httptest.NewServer(app)
	t.Cleanup(backend.Close)
	web80, tls443, public := listen(t), listen(t), listen(t)
	number := func(l net.Listener) int { return l.Addr().(*net.TCPAddr).Port }
	v := &visited{http: number(web80), https: number(tls443), tcp: number(public), ended: make(chan struct{})}
	tls443.Close()
	public.Close()
	was := https
	https.number = v.https
	c, quiet, own := newCluster(), slog.New(slog.DiscardHandler), web("/test/own")
	own.Ports[0].Public = v.tcp
	c.Deploy(own)
	service := lb.Service{Name: "/test/own", Backends: []lb.Backend{{ID: "a", Addr: backend.Listener.Addr().String()}}}
	table, err := lb.NewTable([]lb.Route{{Host: "*", Service: service.Name}}, []lb.Service{service})
	if err != nil {
		t.Fatal(err)
	}
	proxy := lb.New(lb.Config{Log: quiet})
	proxy.Swap(table)
	opened := make(chan string, 100)
	v.front = &Frontend{Proxy: proxy, VIP: vip, Certs: newCerts(t), Log: quiet,
		Ports: &PublicPorts{Store: c.Store, Sockets: &lb.Sockets{}, Proxy: proxy, Log: quiet, Known: func(context.Context) {}, Report: func(_, why, _ string) { opened <- why }},
		Ready: func(context.Context) error { v.handled.Add(1); return nil }}
	var ctx context.Context
	ctx, v.stop = context.WithCancel(t.Context())
	go func() {
		defer close(v.ended)
		if err := v.front.serve(ctx, web80); err != nil {
			t.Error(err)
		}
	}()
	t.Cleanup(func() { v.stop(); <-v.ended; https = was })
	if why := <-opened + <-opened; why != "" {
		t.Fatal(why)
	}
	return v
}

// dial connects to one of the ports, and sends a PROXY header, which may be empty, and a request.
func (v *visited) dial(t *testing.T, host string, port int, header, text string) (net.Conn, *http.Response) {
	t.Helper()
	c, err := net.Dial("tcp", fmt.Sprint(host, ":", port))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	_, _ = io.WriteString(c, header)
	if port == v.https {
		c = tls.Client(c, &tls.Config{InsecureSkipVerify: true})
	}
	_, _ = io.WriteString(c, text)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	return c, resp
}

// Visitors of the node's own address have no reason to connect again.
func TestClientsFollowTheVirtualAddress(t *testing.T) {
	const get = "GET / HTTP/1.1\r\nHost: app\r\n\r\n"
	v := visit(t, movedVIP{}, func(http.ResponseWriter, *http.Request) {})
	for _, header := range []string{"", "PROXY TCP4 192.0.2.1 192.0.2.2 1234 80\r\n"} {
		if header != "" {
			v.front.Proxy.Trust([]netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")})
		}
		for _, port := range []int{v.http, v.https} {
			for host, closes := range map[string]bool{"127.0.0.9": true, "127.0.0.1": false} {
				if _, resp := v.dial(t, host, port, header, get); resp.StatusCode != http.StatusOK || resp.Close != closes {
					t.Errorf("%s, by TLS %v, %q: %s, closes: %v", host, port == v.https, header, resp.Status, resp.Close)
				}
			}
		}
	}
	v.front.Proxy.Trust(nil)
	before := v.handled.Load()
	if v.dial(t, "127.0.0.1", v.http, "", get); v.handled.Load() != before {
		t.Error("the engine does not serve the node's own address")
	}
}

// A stop gives upgraded connections and those to public ports as long as requests.
func TestStopWaitsForAllConnections(t *testing.T) {
	for _, kind := range []string{"http", "https", "tcp"} {
		t.Run(kind, func(t *testing.T) {
			v := visit(t, noVIP{}, func(w http.ResponseWriter, _ *http.Request) {
				c, _, err := http.NewResponseController(w).Hijack()
				if err != nil {
					t.Error(err)
					return
				}
				defer c.Close()
				_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				_, _ = io.Copy(c, c)
			})
			port := map[string]int{"http": v.http, "https": v.https, "tcp": v.tcp}[kind]
			c, _ := v.dial(t, "127.0.0.1", port, "", "GET / HTTP/1.1\r\nHost: app\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
			v.stop()
			select {
			case <-v.ended:
				t.Fatal("it has ended, and with it the process would")
			case <-time.After(3 * time.Second):
			}
			_, _ = io.WriteString(c, "x")
			if _, err := c.Read(make([]byte, 1)); err != nil {
				t.Error(err)
			}
			c.Close()
			select {
			case <-v.ended:
			case <-time.After(5 * time.Second):
				t.Error("it waits without a connection")
			}
		})
	}
}

// An open port is not enough: the process must answer, and no app may get that request.
func TestFrontendAsksItself(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("an app got the request") }))
	defer srv.Close()
	if err := ask(t.Context(), srv.Listener.Addr()); err != nil {
		t.Error(err)
	}
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if ask(ctx, silent.Addr()) == nil {
		t.Error("a port that does not answer serves")
	}
}
