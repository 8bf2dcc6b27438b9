package demo

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"appliance/raft/sleep"
)

// busyFile is the app file of cmd/busy, without the host name for HTTPS. The limit is above the longest request, on a slow
// machine, too.
const busyFile = `name: busy
build:
  files: {busy: /busy}
  entrypoint: [/busy]
app:
  instances: 3
  resources: {cpus: 0.01, mem: 32}
  ports: [{containerPort: 8000}, {containerPort: 9000, public: 19000}]
  checks: [{type: http, path: /}]
  routes: [{host: "busy-{env}"}, {host: %s}]
  drain: 1m
`

// Busy is the app cmd/busy at the virtual IP address. Its visitors use the proxy in all ways: short and slow requests,
// downloads and uploads by HTTP/1.1 and HTTP/2, with and without TLS, gRPC, WebSockets and a public TCP port.
type Busy struct {
	s             *Demo
	web, tls, tcp string      // addresses
	trusted       *tls.Config // not changed
}

// DeployBusy deploys it in a running lab, with a certificate of the cluster's CA.
func (s *Demo) DeployBusy(ctx context.Context) (*Busy, error) {
	if err := s.open(); err != nil {
		return nil, err
	}
	root, err := s.run(ctx, "ca", "cert")
	if err != nil {
		return nil, err
	}
	return s.deployBusy(ctx, "busy.internal", root)
}

// deployBusy returns when the app answers at host with a certificate of the CA root (PEM).
func (s *Demo) deployBusy(ctx context.Context, host, root string) (*Busy, error) {
	program, err := os.ReadFile(filepath.Join(filepath.Dir(s.o.Binary), "busy"))
	if err != nil {
		return nil, fmt.Errorf("the app with long requests is missing: %w: make build builds it", err)
	}
	dir, err := os.MkdirTemp("", "busy")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	for name, content := range map[string][]byte{"busy": program, "appliance.yaml": fmt.Appendf(nil, busyFile, host)} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o755); err != nil {
			return nil, err
		}
	}
	if _, err := s.run(ctx, "build", dir); err != nil {
		return nil, err
	}
	if _, err := s.run(ctx, "deploy", "busy", "--env", envTest); err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(root))
	vip := s.cluster.VIP.String()
	b := &Busy{s: s, web: s.vip(), tls: net.JoinHostPort(vip, "443"), tcp: net.JoinHostPort(vip, "19000"),
		trusted: &tls.Config{RootCAs: roots, ServerName: host}}
	return b, await(ctx, stepTime, func(ctx context.Context) error {
		return errors.Join(b.client("https", false, true).page(ctx), b.connection(ctx, 100*time.Millisecond))
	})
}

// Remove removes the app from the cluster.
func (b *Busy) Remove(ctx context.Context) error {
	_, err := b.s.run(ctx, "stop", "busy", "--env", envTest)
	return err
}

// Probe requests a page on a new connection. It fails if the first packet is lost, which the kernel would repeat after a second.
func (b *Busy) Probe(ctx context.Context) error {
	c := b.client("http", false, true)
	c.Transport.(*http.Transport).DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, 900*time.Millisecond)
		defer cancel()
		return dialBusy(ctx, b.web)
	}
	return c.page(ctx)
}

// Crowd describes the visitors of Busy.
type Crowd struct {
	Each     int           // at most so many visitors of each kind
	Transfer time.Duration // length of downloads, uploads, calls and connections
	Fresh    bool          // each request has a new connection
}

// ErrHung says that a visit got neither its response nor a reset.
var ErrHung = errors.New("it did not end in time")

// Visit uses the app until stop is closed, and returns when all visits have ended. Each kind of visit is made at least
// once. The end of ctx interrupts them. report is called at the end of each other one, concurrently.
func (b *Busy) Visit(ctx context.Context, c Crowd, stop <-chan struct{}, report func(kind string, began time.Time, err error)) {
	var visitors sync.WaitGroup
	kinds, closeIdle := b.kinds(c)
	defer closeIdle()
	for _, kind := range kinds {
		n := min(kind.visitors, c.Each)
		for i := range n {
			visitors.Go(func() {
				pause := time.Duration(i) * c.Transfer / time.Duration(n) // so that some are always at their end
				for first := i == 0; first || waited(ctx, stop, pause); first, pause = false, kind.pause {
					began := time.Now()
					visit, cancel := context.WithTimeout(ctx, 2*c.Transfer+visitTime)
					err := kind.visit(visit)
					if err != nil && visit.Err() != nil {
						err = fmt.Errorf("%w: %v", ErrHung, err)
					}
					cancel()
					if ctx.Err() == nil {
						report(kind.name, began, err)
					}
					if err != nil {
						sleep.For(ctx, 20*time.Millisecond) // refused connections would use a whole processor
					}
				}
			})
		}
	}
	visitors.Wait()
}

// waited waits for d, and reports whether neither ctx has ended nor stop is closed.
func waited(ctx context.Context, stop <-chan struct{}, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-stop:
	case <-time.After(d):
	}
	select {
	case <-stop:
		return false
	default:
		return ctx.Err() == nil
	}
}

// visitKind is one way to use the app.
type visitKind struct {
	name     string
	visitors int
	pause    time.Duration
	visit    func(context.Context) error
}

func (b *Busy) kinds(c Crowd) (list []visitKind, closeIdle func()) {
	type visit = func(context.Context) error
	const short = 20 * time.Millisecond
	steps := int64(c.Transfer / (100 * time.Millisecond))
	slow := func(by visitorsClient, path string) visit {
		return func(ctx context.Context) error {
			return by.send(ctx, "POST", path+"?for=3s", strings.NewReader("x"), 1, "1")
		}
	}
	download := func(by visitorsClient) visit {
		return func(ctx context.Context) error {
			return by.send(ctx, "GET", "/download?for="+c.Transfer.String(), nil, 0, strings.Repeat("x", int(steps)))
		}
	}
	upload := func(by visitorsClient, step int64) visit {
		return func(ctx context.Context) error {
			return by.send(ctx, "POST", "/slow", &slowly{step: step, left: steps * step}, steps*step, fmt.Sprint(steps*step))
		}
	}
	plain, h2 := b.client("http", false, c.Fresh), b.client("http", true, c.Fresh)
	secure, secureH2 := b.client("https", false, c.Fresh), b.client("https", true, c.Fresh)
	closeIdle = func() {
		for _, c := range []visitorsClient{plain, h2, secure, secureH2} {
			c.CloseIdleConnections()
		}
	}
	return []visitKind{
		{"page", 4, short, plain.page},
		{"slow POST", 4, 0, slow(plain, "/slow")},
		{"slow POST by name", 4, 0, slow(plain, "/by-name")},
		{"download", 4, 0, download(plain)},
		{"upload", 4, 0, upload(plain, 16<<10)},
		{"small upload", 4, 0, upload(plain, 1)}, // from which the proxy keeps a copy
		{"page by HTTP/2", 2, short, h2.page},
		{"slow POST by HTTP/2", 2, 0, slow(h2, "/slow")},
		{"download by HTTP/2", 2, 0, download(h2)},
		{"page by HTTPS", 2, short, secure.page},
		{"download by HTTPS", 2, 0, download(secure)},
		{"upload by HTTPS", 2, 0, upload(secure, 16<<10)},
		{"page by HTTPS and HTTP/2", 2, short, secureH2.page},
		{"download by HTTPS and HTTP/2", 2, 0, download(secureH2)},
		{"upload by HTTPS and HTTP/2", 2, 0, upload(secureH2, 16<<10)},
		{"gRPC call", 4, 0, func(ctx context.Context) error { return secureH2.call(ctx, c.Transfer) }},
		{"WebSocket", 4, 0, func(ctx context.Context) error { return b.webSocket(ctx, false, c.Transfer) }},
		{"WebSocket by HTTPS", 4, 0, func(ctx context.Context) error { return b.webSocket(ctx, true, c.Transfer) }},
		{"TCP connection", 4, 0, func(ctx context.Context) error { return b.connection(ctx, c.Transfer) }},
	}, closeIdle
}

// dialBusy connects with a keep-alive probe each second. A visitor who only receives learns from the answer to one that the
// machine with its connection is lost.
func dialBusy(ctx context.Context, addr string) (net.Conn, error) {
	probes := net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 60}
	return (&net.Dialer{Timeout: visitTime, KeepAliveConfig: probes}).DialContext(ctx, "tcp", addr)
}

type visitorsClient struct {
	*http.Client
	base string
}

// client speaks HTTP/2 only, or HTTP/1.1 only.
func (b *Busy) client(scheme string, h2, fresh bool) visitorsClient {
	var protocols http.Protocols
	protocols.SetHTTP1(!h2)
	protocols.SetHTTP2(h2)
	protocols.SetUnencryptedHTTP2(h2)
	addr, host := b.web, "busy-"+envTest
	if scheme == "https" {
		addr, host = b.tls, b.trusted.ServerName
	}
	return visitorsClient{base: scheme + "://" + host, Client: &http.Client{Transport: &http.Transport{
		DisableKeepAlives: fresh, MaxIdleConnsPerHost: 100, Protocols: &protocols, TLSClientConfig: b.trusted.Clone(),
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dialBusy(ctx, addr) }}}}
}

func (c visitorsClient) page(ctx context.Context) error {
	return c.send(ctx, "GET", "/", nil, 0, "here I am")
}

// send sends a request of size bytes and checks the response.
func (c visitorsClient) send(ctx context.Context, method, path string, body io.Reader, size int64, want string) error {
	req, err := http.NewRequestWithContext(ctx, method, c.base+path, body)
	if err != nil {
		return err
	}
	req.ContentLength = size
	if s, ok := body.(*slowly); ok {
		again := *s
		req.GetBody = func() (io.ReadCloser, error) { s := again; return io.NopCloser(&s), nil }
	}
	resp, err := c.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	got, err := io.ReadAll(resp.Body)
	if err == nil && (resp.StatusCode != http.StatusOK || strings.TrimSpace(string(got)) != want) {
		err = fmt.Errorf("%s with %d bytes: %.100q", resp.Status, len(got), got)
	}
	return err
}

// slowly returns up to step bytes each tenth of a second.
type slowly struct{ step, left int64 }

func (s *slowly) Read(p []byte) (int, error) {
	if s.left == 0 {
		return 0, io.EOF
	}
	time.Sleep(100 * time.Millisecond)
	n := min(s.step, s.left, int64(len(p)))
	s.left -= n
	return int(n), nil
}

// call makes a gRPC call that takes d, in which client and app send messages in turn (gRPC over HTTP/2, without its framing of
// messages, which no proxy looks at).
func (c visitorsClient) call(ctx context.Context, d time.Duration) error {
	body, messages := io.Pipe()
	defer func() { messages.Close() }()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.base+"/busy.Echo/Talk", body)
	if err != nil {
		return err
	}
	// gRPC clients repeat a call that crossed a GOAWAY, and so was not taken (gRFC A6, transparent retries).
	req.GetBody = func() (again io.ReadCloser, _ error) {
		again, messages = io.Pipe()
		return again, nil
	}
	req.Header.Set("Content-Type", "application/grpc")
	req.Header.Set("TE", "trailers")
	resp, err := c.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	answers := bufio.NewReader(resp.Body)
	if err := talk(messages, answers, d); err != nil {
		return fmt.Errorf("%s: %w", resp.Status, err)
	}
	messages.Close()
	rest, err := io.ReadAll(answers)
	if status := resp.Trailer.Get("Grpc-Status"); err != nil || len(rest) > 0 || status != "0" {
		return fmt.Errorf("the call ended with status %q and %q: %v", status, rest, err)
	}
	return nil
}

// webSocket keeps a WebSocket for d.
func (b *Busy) webSocket(ctx context.Context, secure bool, d time.Duration) error {
	addr, host := b.web, "busy-"+envTest
	if secure {
		addr, host = b.tls, b.trusted.ServerName
	}
	return connected(ctx, addr, func(c net.Conn) error {
		if secure {
			c = tls.Client(c, b.trusted)
		}
		if _, err := io.WriteString(c, "GET /echo HTTP/1.1\r\nHost: "+host+"\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"); err != nil {
			return err
		}
		answers := bufio.NewReader(c)
		resp, err := http.ReadResponse(answers, nil)
		if err != nil {
			return err
		}
		if resp.StatusCode != http.StatusSwitchingProtocols {
			return errors.New(resp.Status)
		}
		return talk(c, answers, d)
	})
}

// connection keeps a connection to the public TCP port for d.
func (b *Busy) connection(ctx context.Context, d time.Duration) error {
	return connected(ctx, b.tcp, func(c net.Conn) error { return talk(c, bufio.NewReader(c), d) })
}

// connected calls use with a connection, which ends with ctx.
func connected(ctx context.Context, addr string, use func(net.Conn) error) error {
	c, err := dialBusy(ctx, addr)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	return use(c)
}

// talk sends lines for d and expects every one back.
func talk(to io.Writer, answers *bufio.Reader, d time.Duration) error {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if _, err := io.WriteString(to, "hello\n"); err != nil {
			return err
		}
		if line, err := answers.ReadString('\n'); err != nil || line != "hello\n" {
			return fmt.Errorf("%q: %w", line, err)
		}
	}
	return nil
}
