package certs

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/lb/certs/certstest"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/hook"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"

	"golang.org/x/crypto/acme"
)

// seal encrypts with a real key.
type seal struct {
	key pki.SealKey
	*commandtest.Cluster
}

func (s seal) Next(env, name string, value []byte) (*model.Secret, error) {
	next := &model.Secret{Name: name, Env: env, Version: 1, Key: s.key.ID(), UpdatedAt: time.Now()}
	if old := state.Secrets.Get(s.Store.Snapshot(), next.ID()); old != nil {
		next.Version = old.Version + 1
	}
	sealed, err := s.key.Seal(rand.Reader, next.ID(), next.Version, value)
	next.Value, next.Wrapped = sealed.Value, sealed.Wrapped
	return next, err
}

func (s seal) Open(secret *model.Secret) ([]byte, error) {
	return s.key.Open(secret.ID(), secret.Version, pki.Sealed{Value: secret.Value, Wrapped: secret.Wrapped})
}

func (s seal) PutSecret(ctx context.Context, p command.Proposer, env, name string, value []byte) (*model.Secret, error) {
	next, err := s.Next(env, name, value)
	if err == nil {
		_, err = command.Do(ctx, p, &command.PutSecret{Secret: *next})
	}
	return next, err
}

// cluster is a cluster with one ingress node, whose ports an ACME CA reaches.
type cluster struct {
	*commandtest.Cluster
	t      *testing.T
	seal   seal
	ca     *pki.CA
	keeper *Keeper
	front  *front
	asked  *recorder
}

// front serves as the ingress does.
type front struct {
	http, tls *httptest.Server
}

func (f *front) port(s *httptest.Server) int { return s.Listener.Addr().(*net.TCPAddr).Port }

func newCluster(t *testing.T) *cluster {
	t.Helper()
	key, err := pki.NewSealKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	w := &cluster{Cluster: commandtest.New(), t: t, asked: &recorder{next: http.DefaultTransport}}
	w.seal = seal{key, w.Cluster}
	if w.ca, err = pki.NewCA(rand.Reader, time.Now(), "c1"); err != nil {
		t.Fatal(err)
	}
	w.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1", Level: command.Speaks}})
	w.keeper = w.ingress(w.seal.Open, nil, nil)
	w.front = &front{
		http: httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			if !w.keeper.ServeChallenge(rw, r) {
				http.NotFound(rw, r)
			}
		})),
		tls: httptest.NewUnstartedServer(http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(rw, "hello") })),
	}
	w.front.tls.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)
	w.front.tls.TLS = &tls.Config{GetCertificate: w.keeper.GetCertificate, NextProtos: []string{"http/1.1", protocolALPN}}
	ln := tls.NewListener(w.front.tls.Listener, w.front.tls.TLS)
	srv := &http.Server{Handler: w.front.tls.Config.Handler, ErrorLog: w.front.tls.Config.ErrorLog}
	go func() { _ = srv.Serve(ln) }() // ends by Close
	t.Cleanup(func() { srv.Close(); w.front.http.Close() })
	return w
}

// ingress runs the keeper of a node.
func (w *cluster) ingress(open func(*model.Secret) ([]byte, error), masters func() []string, client *http.Client) *Keeper {
	k := New(Config{Store: w.Store, Open: open, Masters: masters, Client: client, Log: slog.New(slog.DiscardHandler), Known: func(context.Context) {},
		Default: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return nil, errors.New("no certificate") },
		Report:  func(string, string, string) {}})
	w.run(func(ctx context.Context) { _ = k.Run(ctx) })
	return k
}

// lead runs the orders of a leader until the test or stop ends it.
func (w *cluster) lead() (stop func()) {
	o := &Orders{Store: w.Store, Proposer: w.Cluster, Seal: w.seal, Log: slog.New(slog.DiscardHandler), transport: w.asked,
		Sign: func(key crypto.PublicKey, host string) ([]byte, string, error) {
			chain, err := w.ca.IssueHost(rand.Reader, time.Now(), key, host)
			return chain, w.ca.Digest().String(), err
		}}
	return w.run(o.Lead)
}

func (w *cluster) run(fn func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); fn(ctx) }()
	stop = func() { cancel(); <-done }
	w.t.Cleanup(stop)
	return stop
}

// pebble starts an ACME CA and makes it an issuer.
func (w *cluster) pebble(o certstest.Options) *certstest.CA {
	if o.HTTPPort == 0 {
		o.HTTPPort = w.front.port(w.front.http)
	}
	o.TLSPort = w.front.port(w.front.tls)
	ca := startCA(w.t, o)
	w.asked.trust(ca.Issuer.Roots)
	w.Must(&command.PutIssuer{Issuer: ca.Issuer})
	return ca
}

func startCA(t *testing.T, o certstest.Options) *certstest.CA {
	t.Helper()
	o.Listen, o.Target = "127.0.0.1", "127.0.0.1"
	ca, err := certstest.Run(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(ca.Close)
	return ca
}

func (w *cluster) deploy(app string, hosts ...string) {
	spec := model.AppSpec{ID: app, Instances: 1, Image: "web", Explicit: true, Ports: []model.Port{{Name: "http"}}}
	for _, h := range hosts {
		spec.Routes = append(spec.Routes, model.Route{Host: h})
	}
	w.Deploy(spec)
}

func (w *cluster) row(name string) *model.Certificate {
	return state.Certificates.Get(w.Store.Snapshot(), name)
}

func (w *cluster) until(what string, ok func() bool) {
	w.t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			for c := range state.Certificates.All(w.Store.Snapshot()) {
				w.t.Logf("%s %s %+v", c.Name, c.Source, c.Order)
			}
			w.t.Fatal("not in time: " + what)
		}
	}
}

// accepts reports whether a visitor who trusts roots accepts the certificate of a host.
func (w *cluster) accepts(host string, roots *x509.CertPool) bool {
	c, err := tls.Dial("tcp", w.front.tls.Listener.Addr().String(), &tls.Config{ServerName: host, RootCAs: roots})
	if err != nil {
		return false
	}
	c.Close()
	return true
}

func (w *cluster) ownRoots() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(w.ca.Cert)
	return pool
}

// recorder notes every host that is asked.
type recorder struct {
	next  http.RoundTripper
	mu    sync.Mutex
	hosts map[string]bool
}

func (r *recorder) trust(roots []byte) {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(roots)
	r.next = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}, DisableKeepAlives: true}
}

func (r *recorder) RoundTrip(req *http.Request) (*http.Response, error) {
	r.mu.Lock()
	if r.hosts == nil {
		r.hosts = map[string]bool{}
	}
	r.hosts[req.URL.Host] = true
	next := r.next
	r.mu.Unlock()
	return next.RoundTrip(req)
}

func TestEveryRouteHasACertificate(t *testing.T) {
	w := newCluster(t)
	ca := w.pebble(certstest.Options{})
	w.lead()
	w.deploy("/test/shop", "shop.example.com", "app-test", "wiki.internal", "192.0.2.7")
	for _, host := range []string{"app-test", "wiki.internal"} {
		w.until(host+" has one of the cluster's CA", func() bool { return w.accepts(host, w.ownRoots()) })
		if w.keeper.Trusted(host) {
			t.Errorf("visitors of %s are redirected to a certificate that their browsers do not trust", host)
		}
	}
	w.until("the public name has one of the public CA", func() bool { return w.accepts("shop.example.com", ca.Roots()) })
	if !w.keeper.Trusted("shop.example.com") || !w.keeper.Trusted("SHOP.example.com.") {
		t.Error("the public name is not trusted")
	}
	if c := w.row("192.0.2.7"); c == nil || !slices.Equal(c.Names, []string{"192.0.2.7"}) {
		t.Errorf("the address has %+v", c)
	}
	if n := ca.Log.Count("Added order"); n != 1 {
		t.Errorf("%d orders for one public name", n)
	}
}

// All ingress nodes have the keys of apps. None may pretend to be another node by them.
func TestNoAppIsANode(t *testing.T) {
	w, look := looker(t, nil)
	w.Must(&command.RegisterNode{Node: model.Node{ID: "m1", Name: "MM1", Addr: "192.0.2.1", Role: model.RoleMaster, Level: command.Speaks}})
	w.deploy("/test/shop", "mm1", "192.0.2.1", "localhost", "app-test")
	look()
	for c := range state.Certificates.All(w.Store.Snapshot()) {
		if c.Name != "app-test" {
			t.Errorf("%s has a certificate of the cluster's CA", c.Name)
		}
	}
}

// What cannot be renewed any more is replaced when it ends: visitors with the cluster's CA go on.
func TestExpiredCertificateWithoutAnIssuer(t *testing.T) {
	w, look := looker(t, nil)
	w.deploy("/test/shop", "shop.example.com")
	put(w.Cluster, "shop.example.com", model.CertACME)
	look()
	if c := w.row("shop.example.com"); c.Source != model.CertACME {
		t.Error("a certificate that browsers trust is replaced")
	}
	old := *w.row("shop.example.com")
	old.To, old.Version = time.Now().Add(-time.Minute), 2
	w.Must(&command.PutCertificate{Certificate: old, Key: model.Secret{Name: model.CertSecret(old.Name), Version: 2, Key: "k", Wrapped: []byte("x")}})
	look()
	if c := w.row("shop.example.com"); c.Source != model.CertCluster || c.To.Before(time.Now()) {
		t.Errorf("after its end: %s until %s", c.Source, c.To)
	}
}

// A CA that has many orders of an account refuses more for hours.
func TestOrdersPerHour(t *testing.T) {
	c := commandtest.New()
	o := &Orders{Store: c.Store, running: map[string]bool{}, wake: func() {}}
	now := time.Now()
	order := func(i int, at time.Time) time.Duration {
		name := fmt.Sprintf("shop-%d.example.com", i)
		if state.Certificates.Get(c.Store.Snapshot(), name) == nil {
			put(c, name, model.CertCluster)
		}
		wait := o.begin(state.Certificates.Get(c.Store.Snapshot(), name), at)
		if wait == 0 {
			o.end(name)
		}
		return wait
	}
	for i := range ordersPerHour {
		if wait := order(i, now.Add(time.Duration(i)*time.Second)); wait != 0 {
			t.Fatalf("order %d waits for %s", i, wait)
		}
	}
	later := now.Add(30 * time.Minute)
	wait := order(ordersPerHour, later)
	if wait < 30*time.Minute || wait > 31*time.Minute {
		t.Fatalf("one more waits for %s", wait)
	}
	if again := order(ordersPerHour, later.Add(wait)); again != 0 {
		t.Errorf("and then for %s", again)
	}
}

func TestUnordered(t *testing.T) {
	plain, hook := model.Issuer{Name: "le"}, model.Issuer{Name: "le", DNSHook: "/hook"}
	for _, c := range []struct {
		host    string
		issuers []model.Issuer
		want    string
	}{
		{"shop.example.com", []model.Issuer{plain}, ""}, {"app-test", nil, ""}, {"*.test", []model.Issuer{plain}, ""},
		{"shop.example.com", nil, "issuer add letsencrypt"}, {"*.example.com", []model.Issuer{plain, hook}, ""},
		{"*.example.com", []model.Issuer{plain}, "issuer add le --dns-hook"},
	} {
		if why, fix := Unordered(c.issuers, c.host); !strings.Contains(fix, c.want) || (why == "") != (c.want == "") {
			t.Errorf("%s: %q, %q, want %q", c.host, why, fix, c.want)
		}
	}
}

// An ACME library once sent its first retry to a CA that nobody had chosen. So every
// request is recorded, while orders succeed and fail, and anything that goes past the
// clients of the issuers fails the test.
func TestOnlyTheIssuersAreAsked(t *testing.T) {
	usual := http.DefaultTransport
	http.DefaultTransport = refuse{t}
	t.Cleanup(func() { http.DefaultTransport = usual })
	w := newCluster(t)
	ca := w.pebble(certstest.Options{})
	ca.DNS.AddDNSServFailRecord("broken.example.com")
	w.lead()
	w.deploy("/test/shop", "shop.example.com", "broken.example.com", "db.internal", "single")
	w.until("one order has failed", func() bool {
		c := w.row("broken.example.com")
		return c != nil && c.Order != nil && c.Order.Cause != ""
	})
	w.until("the other has not", func() bool { return w.keeper.Trusted("shop.example.com") })
	w.Must(&command.SetCertOrder{Name: "broken.example.com", Order: &model.CertOrder{Failures: 1, Asked: true}})
	w.until("the second attempt has failed", func() bool { return w.row("broken.example.com").Order.Failures == 2 })
	w.asked.mu.Lock()
	defer w.asked.mu.Unlock()
	for host := range w.asked.hosts {
		if !strings.Contains(ca.Issuer.Directory, "//"+host+"/") {
			t.Errorf("%s was asked", host)
		}
	}
	for _, r := range []string{"https://evil.example.com/order", "http://acme.example.com/order"} {
		req, _ := http.NewRequest("POST", r, nil)
		if _, err := (oneHost{"acme.example.com", refuse{t}}).RoundTrip(req); err == nil {
			t.Errorf("a CA can send the cluster to %s", r)
		}
	}
}

type answers string

func (a answers) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusBadGateway, Body: io.NopCloser(strings.NewReader(string(a)))}, nil
}

// What a CA answers goes into the state of all nodes and to terminals.
func TestAnswersOfCAsAreLimited(t *testing.T) {
	page := "<html>\n\x1b[2J" + strings.Repeat("busy ", maxAnswer)
	if why := explain(&acme.Error{StatusCode: http.StatusBadGateway, Detail: page}); len(why) > 2*maxCause || strings.ContainsAny(why, "\n\x1b") || !strings.Contains(why, "busy") {
		t.Errorf("the cause has %d bytes: %.80q", len(why), why)
	}
	req, err := http.NewRequest(http.MethodGet, "https://acme.example.com/", nil)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := (oneHost{"acme.example.com", answers(page)}).RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if n, err := io.Copy(io.Discard, resp.Body); err == nil || n > maxAnswer {
		t.Errorf("%d bytes were read: %v", n, err)
	}
}

// fullDisk is a log that refuses the first change of an order.
type fullDisk struct {
	command.Proposer
	refused bool
}

func (p *fullDisk) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	if _, order := c.(*command.SetCertOrder); order && !p.refused {
		p.refused = true
		return command.Result{}, errors.New("the disk is full")
	}
	return p.Proposer.Propose(ctx, c)
}

func TestOrderIsNotRepeatedBeforeItsFailureIsRecorded(t *testing.T) {
	key, err := pki.NewSealKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c := commandtest.New()
	put(c, "shop.example.com", model.CertCluster)
	o := &Orders{Store: c.Store, Proposer: &fullDisk{Proposer: c}, Seal: seal{key, c}, Log: slog.New(slog.DiscardHandler),
		transport: answers("busy"), issuers: map[string]*issuer{}}
	w := &cluster{Cluster: c, t: t}
	o.order(t.Context(), w.row("shop.example.com"), []model.Issuer{{Name: "ca", Directory: "https://acme.example.com/"}})
	if order := w.row("shop.example.com").Order; order == nil || order.Failures != 1 || order.Next.IsZero() {
		t.Errorf("the order ends with %+v", order)
	}
}

// limits is a CA that takes no new accounts for three hours.
type limits struct{}

func (limits) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.Header().Set("Replay-Nonce", "nonce")
	if r.Method == http.MethodPost {
		w.Header().Set("Retry-After", "10800")
		http.Error(w, `{"type":"urn:ietf:params:acme:error:rateLimited","detail":"too many registrations"}`, http.StatusTooManyRequests)
	} else {
		_, _ = io.WriteString(w, `{"newAccount":"https://acme.example.com/account","newOrder":"https://acme.example.com/order"}`)
	}
	return w.Result(), nil
}

func TestOrderWaitsAsLongAsTheCALimitsAccounts(t *testing.T) {
	w := newCluster(t)
	put(w.Cluster, "shop.example.com", model.CertCluster)
	o := &Orders{Store: w.Store, Proposer: w.Cluster, Seal: w.seal, Log: slog.New(slog.DiscardHandler), transport: limits{}, issuers: map[string]*issuer{}}
	began := time.Now()
	o.order(t.Context(), w.row("shop.example.com"), []model.Issuer{{Name: "ca", Directory: "https://acme.example.com/"}})
	if order := w.row("shop.example.com").Order; order.Next.Before(began.Add(3 * time.Hour)) {
		t.Errorf("after %q the next attempt is in %s", order.Cause, order.Next.Sub(began))
	}
}

type refuse struct{ t *testing.T }

func (r refuse) RoundTrip(req *http.Request) (*http.Response, error) {
	r.t.Errorf("%s was asked", req.URL)
	return nil, errors.New("refused")
}

// If port 80 is closed, the next attempt uses port 443.
func TestOrderByTLSOnly(t *testing.T) {
	w := newCluster(t)
	ca := w.pebble(certstest.Options{HTTPPort: 1})
	w.lead()
	w.deploy("/test/shop", "shop.example.com")
	w.until("the first attempt has failed", func() bool { c := w.row("shop.example.com"); return c != nil && c.Order != nil && c.Order.Cause != "" })
	failed := w.row("shop.example.com").Order
	if wait := time.Until(failed.Next); failed.Failures != 1 || wait < 20*time.Second || wait > time.Minute {
		t.Errorf("after a failure: %+v", failed)
	}
	if !w.accepts("shop.example.com", w.ownRoots()) {
		t.Error("until then it has no certificate of the cluster's CA")
	}
	if p := Problems(w.Store.Snapshot(), time.Now()); len(p) != 1 || !strings.Contains(p[0].Why, "pebble: ") {
		t.Errorf("the problems are %+v", p)
	}
	w.Must(&command.SetCertOrder{Name: "shop.example.com", Order: &model.CertOrder{Failures: failed.Failures, Asked: true}})
	w.until("the second attempt succeeds", func() bool { return w.accepts("shop.example.com", ca.Roots()) })
}

// A leader that ends in the middle of an order leaves no trace but the challenge; the
// next one orders.
func TestNextLeaderOrders(t *testing.T) {
	w := newCluster(t)
	ca := w.pebble(certstest.Options{})
	stop := w.lead()
	w.deploy("/test/shop", "shop.example.com")
	w.until("a challenge is pending", func() bool { c := w.row("shop.example.com"); return c != nil && c.Order != nil && c.Order.Token != "" })
	stop()
	if c := w.row("shop.example.com"); c.Source == model.CertCluster && c.Order.Cause != "" {
		t.Errorf("the end of a leader counts as a failure: %+v", c.Order)
	}
	w.lead()
	w.until("it is there", func() bool { return w.accepts("shop.example.com", ca.Roots()) })
}

// After two thirds of its life a certificate is replaced, and no visitor notices.
func TestRenewalWithoutAGap(t *testing.T) {
	w := newCluster(t)
	ca := w.pebble(certstest.Options{})
	stop := w.lead()
	w.deploy("/test/shop", "old.example.com", "young.example.com")
	w.until("both are there", func() bool {
		return w.accepts("old.example.com", ca.Roots()) && w.accepts("young.example.com", ca.Roots())
	})
	stop()
	const day = 24 * time.Hour
	old, young := w.age("old.example.com", 61*day), w.age("young.example.com", 59*day)
	w.lead()
	for end := time.Now().Add(time.Minute); w.row("old.example.com").Version == old; {
		if !w.accepts("old.example.com", ca.Roots()) {
			t.Fatal("a handshake failed during the renewal")
		}
		if time.Now().After(end) {
			t.Fatal("it is not renewed")
		}
	}
	if w.row("young.example.com").Version != young || w.row("young.example.com").Order != nil {
		t.Error("a certificate is renewed too early")
	}
}

// age pretends that a certificate with a life of 90 days is so old.
func (w *cluster) age(host string, by time.Duration) (version uint64) {
	next := *w.row(host)
	key, err := w.seal.Open(state.Secrets.Get(w.Store.Snapshot(), model.CertSecret(host)))
	if err != nil {
		w.t.Fatal(err)
	}
	secret, err := w.seal.Next("", model.CertSecret(host), key)
	if err != nil {
		w.t.Fatal(err)
	}
	next.Version, next.From = secret.Version, time.Now().Add(-by)
	next.To = next.From.Add(90 * 24 * time.Hour)
	w.Must(&command.PutCertificate{Certificate: next, Key: *secret})
	return next.Version
}

// Names below a wildcard need DNS-01, and a program that sets the record.
func TestWildcardByDNSHook(t *testing.T) {
	w := newCluster(t)
	ca := startCA(t, certstest.Options{HTTPPort: 1, TLSPort: 1})
	w.asked.trust(ca.Issuer.Roots)
	dir := t.TempDir()
	ca.Issuer.DNSHook = filepath.Join(dir, "hook")
	// The test plays the name server: it reads what the hook writes.
	script := fmt.Sprintf("#!/bin/sh\necho \"$1 $2 $3\" >> %s/calls\nwhile [ ! -e %s/ready ]; do sleep 0.05; done\n", dir, dir)
	if err := os.WriteFile(ca.Issuer.DNSHook, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	w.Must(&command.PutIssuer{Issuer: ca.Issuer})
	w.lead()
	w.deploy("/test/shop", "*.example.com")
	calls := func() []string {
		text, _ := os.ReadFile(filepath.Join(dir, "calls"))
		return strings.Fields(string(text))
	}
	w.until("the hook is called", func() bool { return len(calls()) >= 3 })
	c := calls()
	if c[0] != "present" || c[1] != "_acme-challenge.example.com." {
		t.Fatalf("the hook got %q", c)
	}
	ca.DNS.AddDNSTXTRecord(c[1], c[2])
	if err := os.WriteFile(filepath.Join(dir, "ready"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	w.until("it is there", func() bool { return w.accepts("shop.example.com", ca.Roots()) })
	w.until("the record is removed", func() bool { return len(calls()) == 6 && calls()[3] == "cleanup" && calls()[5] == c[2] })
	if w.accepts("a.b.example.com", ca.Roots()) {
		t.Error("a wildcard is for one level only")
	}
}

// A master cannot lead again before its last term has ended.
func TestLeaderDoesNotWaitForAHook(t *testing.T) {
	w := newCluster(t)
	ca := startCA(t, certstest.Options{HTTPPort: 1, TLSPort: 1})
	w.asked.trust(ca.Issuer.Roots)
	dir := t.TempDir()
	ca.Issuer.DNSHook = filepath.Join(dir, "hook")
	script := "#!/bin/sh\n[ $1 = present ] && exit\ntouch " + dir + "/cleanup\nexec sleep 300\n"
	if err := os.WriteFile(ca.Issuer.DNSHook, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	w.Must(&command.PutIssuer{Issuer: ca.Issuer})
	stop := w.lead()
	w.deploy("/test/shop", "shop.example.com")
	w.until("the order has failed for lack of a record", func() bool { _, err := os.Stat(filepath.Join(dir, "cleanup")); return err == nil })
	began := time.Now()
	stop()
	if took := time.Since(began); took > time.Minute {
		t.Errorf("the term took %s to end", took)
	}
}

func TestHooksOfOthersAreRefused(t *testing.T) {
	dir := t.TempDir()
	for name, mode := range map[string]os.FileMode{"group": 0o775, "others": 0o757, "plain": 0o644, "fine": 0o755} {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, []byte("#!/bin/sh\necho first >&2; echo why >&2; exit 3\n"), mode), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
		if err := hook.Check(path); (err == nil) != (name == "fine") {
			t.Errorf("%s: %v", name, err)
		}
	}
	open, link := filepath.Join(dir, "open"), filepath.Join(dir, "link")
	if err := errors.Join(os.Mkdir(open, 0o755), os.Chmod(open, 0o777), os.Symlink(filepath.Join(dir, "fine"), link), os.Symlink(link, filepath.Join(open, "link"))); err != nil {
		t.Fatal(err)
	}
	if err := hook.Check(link); err != nil {
		t.Errorf("a link: %v", err)
	}
	if err := hook.Check(filepath.Join(open, "link")); err == nil || !strings.Contains(err.Error(), "can write to "+open) {
		t.Errorf("in a directory of everybody: %v", err)
	}
	if hook.Check("hook") == nil || hook.Check(filepath.Join(dir, "missing")) == nil || hook.Check(dir) == nil {
		t.Error("a program that is not there is accepted")
	}
	err := runHook(t.Context(), filepath.Join(dir, "fine"), "present", "a.", "b")
	if err == nil || !strings.Contains(err.Error(), "why") || strings.Contains(err.Error(), "first") {
		t.Errorf("a hook that fails: %v", err)
	}
}

func TestIssuersAreTriedBeforeTheyAreStored(t *testing.T) {
	w := newCluster(t)
	ca := startCA(t, certstest.Options{HTTPPort: 1, TLSPort: 1, Binding: "kid-1"})
	o := &Orders{Store: w.Store, Proposer: w.Cluster, Seal: w.seal, Log: slog.New(slog.DiscardHandler)}
	change := func(fn func(*model.Issuer)) model.Issuer { i := ca.Issuer; fn(&i); return i }
	key, err := base64.RawURLEncoding.DecodeString(certstest.BindingKey)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name   string
		issuer model.Issuer
		key    []byte
		why    string
	}{
		{"no binding", ca.Issuer, nil, "external account binding"},
		{"a wrong key", change(func(i *model.Issuer) { i.KeyID = "kid-1" }), []byte("wrong"), "does not accept an account"},
		{"plain HTTP", change(func(i *model.Issuer) { i.Directory = "http://127.0.0.1/dir" }), nil, "not an https URL"},
		{"an unknown CA of the directory", change(func(i *model.Issuer) { i.Roots = nil }), nil, "--ca FILE"},
		{"a bad name", change(func(i *model.Issuer) { i.Name = "a b" }), nil, "letters, digits"},
		{"a bad hook", change(func(i *model.Issuer) { i.DNSHook = "rm" }), nil, "not absolute"},
		{"all is well", change(func(i *model.Issuer) { i.KeyID = "kid-1" }), key, ""},
		{"another address for messages", change(func(i *model.Issuer) { i.KeyID, i.Email = "kid-1", "ops@example.com" }), nil, ""},
		{"another binding without its key", change(func(i *model.Issuer) { i.KeyID = "kid-2" }), nil, "is missing"},
	} {
		t.Run(c.name, func(t *testing.T) {
			before := w.Store.Index()
			err := o.PutIssuer(t.Context(), w.Cluster, c.issuer, c.key)
			if c.why == "" {
				if err != nil || state.Secrets.Get(w.Store.Snapshot(), model.IssuerSecret("pebble")) == nil {
					t.Errorf("%v", err)
				}
			} else if err == nil || !strings.Contains(err.Error(), c.why) || w.Store.Index() != before {
				t.Errorf("%v, want %q and no change", err, c.why)
			}
		})
	}
}

// An operator replaces an account that the CA has closed by adding the issuer again.
func TestLeaderUsesTheNewAccountOfAnIssuer(t *testing.T) {
	w := newCluster(t)
	ca := w.pebble(certstest.Options{})
	o := &Orders{Store: w.Store, Proposer: w.Cluster, Seal: w.seal, Log: slog.New(slog.DiscardHandler), issuers: map[string]*issuer{}}
	old, err := o.issuer(t.Context(), ca.Issuer)
	if err == nil {
		err = old.acme.DeactivateReg(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	w.Must(&command.DeleteIssuer{Name: ca.Issuer.Name})
	if err := o.PutIssuer(t.Context(), w.Cluster, ca.Issuer, nil); err != nil {
		t.Fatal(err)
	}
	put(w.Cluster, "shop.example.com", model.CertCluster)
	if _, _, err := o.orderFrom(t.Context(), ca.Issuer, "shop.example.com", 0); err != nil {
		t.Error(err)
	}
}

func TestAddedCertificateIsServed(t *testing.T) {
	w := newCluster(t)
	ca := w.pebble(certstest.Options{})
	w.lead()
	w.deploy("/test/shop", "shop.example.com", "other.example.com")
	w.until("it is there", func() bool {
		return w.accepts("shop.example.com", ca.Roots()) && w.accepts("other.example.com", ca.Roots())
	})

	bought, err := pki.NewCA(rand.Reader, time.Now(), "bought")
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(bought.Cert)
	chain, key := pair(t, bought, "*.example.com")
	o := &Orders{Store: w.Store, Proposer: w.Cluster, Seal: w.seal}
	if _, err := o.Add(t.Context(), w.Cluster, append(key, chain...), key); err != nil { // as some keep both in one file
		t.Fatal(err)
	}
	w.until("it is served for all its names", func() bool { return w.accepts("shop.example.com", roots) && w.accepts("other.example.com", roots) })
	w.until("the ordered ones are gone", func() bool { return w.row("shop.example.com") == nil })
	if strings.Contains(string(w.row("*.example.com").Chain), "PRIVATE") {
		t.Error("the key is in the state, unencrypted")
	}
	_, otherKey := pair(t, bought, "*.example.com")
	if _, err := o.Add(t.Context(), w.Cluster, chain, otherKey); err == nil || !strings.Contains(err.Error(), "does not match") {
		t.Errorf("a key of another certificate: %v", err)
	}
	w.Must(&command.DeleteCertificate{Name: "*.example.com"})
	w.until("they are ordered again", func() bool { return w.accepts("shop.example.com", ca.Roots()) })
}

func pair(t *testing.T, ca *pki.CA, host string) (chain, key []byte) {
	t.Helper()
	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err == nil {
		chain, err = ca.IssueHost(rand.Reader, time.Now(), signer.Public(), host)
	}
	if err == nil {
		key, err = keyPEM(signer)
	}
	if err != nil {
		t.Fatal(err)
	}
	return chain, key
}

// An agent gets the keys from a master, if it serves visitors.
func TestAgentsFetchKeys(t *testing.T) {
	w := newCluster(t)
	w.lead()
	w.deploy("/test/shop", "app-test", "b-test")
	w.until("the master serves", func() bool { return w.keeper.find("app-test") != nil && w.keeper.find("b-test") != nil })
	for _, n := range []model.Node{{ID: "a1", Name: "a1", Ingress: true}, {ID: "a2", Name: "a2"}, {ID: "a3", Name: "a3", Ingress: true, Status: model.NodeLeft}} {
		n.Role, n.Level = model.RoleAgent, command.Speaks
		w.Must(&command.RegisterNode{Node: n})
	}
	w.Must(&command.SetNodeStatus{Node: "a3", Status: model.NodeLeft})
	asks := func(node string) *Keeper {
		master := httptest.NewTLSServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			w.keeper.ServeKeys().ServeHTTP(rw, r.WithContext(wire.WithPeer(r.Context(), wire.Peer{ID: node, Role: model.RoleAgent})))
		}))
		t.Cleanup(master.Close)
		return w.ingress(nil, func() []string { return []string{"127.0.0.1:1", master.Listener.Addr().String()} }, master.Client())
	}
	k := asks("a1")
	w.until("the agent serves", func() bool { return k.find("app-test") != nil && k.find("b-test") != nil })
	for _, node := range []string{"a2", "a3", "unknown"} {
		k := asks(node)
		if keys, err := k.keys(t.Context(), w.Store.Snapshot(), []*model.Certificate{w.row("app-test")}); err == nil || len(keys) > 0 {
			t.Errorf("%s got keys", node)
		}
	}
}

// put stores a certificate that is new and has no usable key.
func put(c *commandtest.Cluster, name string, source model.CertSource) {
	now := time.Now()
	c.Must(&command.PutCertificate{
		Certificate: model.Certificate{Name: name, Source: source, Chain: []byte("x"), Version: 1, From: now, To: now.Add(90 * 24 * time.Hour)},
		Key:         model.Secret{Name: model.CertSecret(name), Version: 1, Key: "k", Wrapped: []byte("x")}})
}

// Port 443 opens when the keys are there: otherwise the first visitors after a start would get the certificate of the
// node. After a disaster a master may lack some keys for ever.
func TestPortWaitsForKeys(t *testing.T) {
	ca, err := pki.NewCA(rand.Reader, time.Now(), "c1")
	if err != nil {
		t.Fatal(err)
	}
	chain, key := pair(t, ca, "shop.example.com")
	for _, lost := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, began := commandtest.New(), time.Now()
			const known, there = time.Minute, time.Minute + 3*time.Second
			k := New(Config{Store: c.Store, Known: func(context.Context) { time.Sleep(known) }, Report: func(string, string, string) {},
				Open: func(*model.Secret) ([]byte, error) {
					if lost || time.Since(began) < there {
						return nil, errors.New("the seal key is missing")
					}
					return key, nil
				}})
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() { defer close(done); _ = k.Run(ctx) }()
			time.Sleep(known / 2) // until now the state has no certificates
			c.Must(&command.PutCertificate{
				Certificate: model.Certificate{Name: "shop.example.com", Names: []string{"shop.example.com"}, Source: model.CertCluster, Chain: chain, Version: 1},
				Key:         model.Secret{Name: model.CertSecret("shop.example.com"), Version: 1, Key: "k", Wrapped: []byte("x")}})
			k.Await(ctx)
			waited, want := time.Since(began), there
			if lost {
				want = known + firstLoad
			}
			if waited != want || (k.find("shop.example.com") == nil) != lost {
				t.Errorf("keys lost %t: the port opens after %s, want %s", lost, waited, want)
			}
			cancel()
			<-done
		})
	}
}

// looker returns a cluster without a running leader, and the orders of one that looks on demand.
func looker(t *testing.T, trust *model.Trust) (w *cluster, look func(allowed ...model.Code)) {
	t.Helper()
	key, err := pki.NewSealKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	ca, err := pki.NewCA(rand.Reader, time.Now(), "c1")
	if err != nil {
		t.Fatal(err)
	}
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1", Level: command.Speaks, Trust: trust}})
	o := &Orders{Store: c.Store, Proposer: c, Seal: seal{key, c}, Sign: func(key crypto.PublicKey, host string) ([]byte, string, error) {
		chain, err := ca.IssueHost(rand.Reader, time.Now(), key, host)
		return chain, ca.Digest().String(), err
	}}
	return &cluster{Cluster: c, t: t}, func(allowed ...model.Code) {
		t.Helper()
		if _, err := o.look(t.Context(), c.Store.Snapshot(), time.Now(), &sync.WaitGroup{}); err != nil && !slices.Contains(allowed, model.CodeOf(err)) {
			t.Fatal(err)
		}
	}
}

// While the CA is rotated, the leader may not have the key of the next one yet.
func TestLeaderWithoutTheNewCADoesNotSignAgainAndAgain(t *testing.T) {
	w, look := looker(t, &model.Trust{CA: model.Ring{Active: "next"}})
	w.deploy("/test/shop", "app-test")
	for range 3 {
		look()
	}
	if c := w.row("app-test"); c == nil || c.Version != 1 {
		t.Errorf("after three looks: %+v", c)
	}
}

func TestFirstCertificateWaitsForTheUpgradeOfAllNodes(t *testing.T) {
	c := commandtest.New()
	o := &Orders{Version: "new"}
	for _, n := range []model.Node{{ID: "m1", Name: "m1", Version: "new"}, {ID: "m2", Name: "m2", Version: "old"}} {
		n.Status = model.NodeReady
		c.Must(&command.RegisterNode{Node: n})
	}
	if o.known(c.Store.Snapshot()) {
		t.Error("m2 would stop")
	}
	c.Must(&command.SetNodeStatus{Node: "m2", Status: model.NodeDown})
	if !o.known(c.Store.Snapshot()) {
		t.Error("a node that is down holds up all certificates")
	}
	c.Must(&command.SetNodeStatus{Node: "m2", Status: model.NodeReady})
	put(c, "shop.example.com", model.CertACME)
	if !o.known(c.Store.Snapshot()) {
		t.Error("no certificate is renewed during an upgrade")
	}
}

func TestCertificatesOfRemovedAppsMakeRoom(t *testing.T) {
	w, look := looker(t, nil)
	for i := range model.MaxCertificates {
		put(w.Cluster, fmt.Sprintf("review-%d.example.com", i), model.CertACME)
	}
	w.deploy("/test/shop", "app-test")
	look()
	if w.row("app-test") == nil {
		t.Error("a new app gets no certificate")
	}
}

func TestNameWithoutRoomHoldsUpNoRenewal(t *testing.T) {
	w, look := looker(t, nil)
	for i := range model.MaxCertificates - 1 {
		put(w.Cluster, fmt.Sprintf("added-%d.example.com", i), model.CertAdded)
	}
	old := model.Certificate{Name: "m-test", Source: model.CertCluster, Chain: []byte("x"), Version: 1, From: time.Now().Add(-time.Hour), To: time.Now()}
	w.Must(&command.PutCertificate{Certificate: old, Key: model.Secret{Name: model.CertSecret(old.Name), Version: 1, Key: "k", Wrapped: []byte("x")}})
	w.deploy("/test/shop", "a-test", old.Name, "z-test")
	look(model.CodeExhausted)
	if c := w.row(old.Name); c.Version != 2 {
		t.Errorf("it ends at %s", c.To)
	}
}

// "appliance cert renew" waits for the result. So what cannot happen is refused, an order
// in progress keeps its challenge, and the next leader knows of the request.
func TestRenew(t *testing.T) {
	c := commandtest.New()
	w := &cluster{Cluster: c, t: t}
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1", Level: command.Speaks}})
	w.deploy("/test/shop", "shop.example.com", "added.example.com")
	put(c, "shop.example.com", model.CertACME)
	put(c, "gone.example.com", model.CertACME)
	put(c, "added.example.com", model.CertAdded)
	o := &Orders{Store: c.Store, Proposer: c}
	for name, why := range map[string]string{"shop.example.com": "no CA", "gone.example.com": "no app", "added.example.com": "an operator", "none": "no certificate"} {
		if err := o.Renew(t.Context(), c, name); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("%s: %v, want %q", name, err, why)
		}
	}
	c.Must(&command.PutIssuer{Issuer: model.Issuer{Name: "pebble"}})
	if err := o.Renew(t.Context(), c, "shop.example.com"); err != nil {
		t.Fatal(err)
	}
	for _, order := range []*model.CertOrder{{Token: "token", Answer: "answer"}, {Failures: 1, Cause: "no address"}} {
		if err := o.note(t.Context(), "shop.example.com", order); err != nil {
			t.Fatal(err)
		}
		if !w.row("shop.example.com").Order.Asked {
			t.Errorf("the request is forgotten: %+v", w.row("shop.example.com").Order)
		}
		if order.Token == "" {
			continue
		}
		if err := o.Renew(t.Context(), c, "shop.example.com"); err != nil || w.row("shop.example.com").Order.Token != "token" {
			t.Errorf("the pending challenge is lost: %v", err)
		}
	}
}

// With --address https://NODE, a command line connects to the port of apps.
func TestAppsGetNoAPITokens(t *testing.T) {
	k := New(Config{Default: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &tls.Certificate{}, nil }})
	close(k.loaded)
	for host, ok := range map[string]bool{"other.example.com": true, wire.ClientTLS(pki.Digest{}).ServerName: false} {
		if _, err := k.GetCertificate(&tls.ClientHelloInfo{ServerName: host}); (err == nil) != ok {
			t.Errorf("%s: %v", host, err)
		}
	}
}

func TestPublicNames(t *testing.T) {
	for host, want := range map[string]bool{
		"shop.example.com": true, "example.co.uk": true, "*.example.org": true, "me.github.io": true, "xn--bcher-kva.example.de": true,
		"app-test": false, "localhost": false, "wiki.local": false, "db.internal": false, "a.test": false, "shop.example": false, "x.invalid": false,
		"nas.lan": false, "pi.home.arpa": false, "192.0.2.1": false, "co.uk": false, "com": false, "*": false, "x.onion": false, "srv.corp": false,
	} {
		if got := public(host); got != want {
			t.Errorf("%s: %t", host, got)
		}
	}
}

// A name whose CA looks at the DNS need not lead to the cluster.
func TestFixForADNSHook(t *testing.T) {
	w := &cluster{Cluster: commandtest.New(), t: t}
	w.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1", Issuers: []model.Issuer{{Name: "le", DNSHook: "/hook"}}}})
	w.deploy("/test/shop", "*.example.com")
	put(w.Cluster, "*.example.com", model.CertCluster)
	w.Must(&command.SetCertOrder{Name: "*.example.com", Order: &model.CertOrder{Failures: 1, Cause: "le: no record"}})
	if p := Problems(w.Store.Snapshot(), time.Now()); len(p) != 1 || !strings.Contains(p[0].Fix, "/hook") {
		t.Errorf("%+v", p)
	}
}

func TestProblems(t *testing.T) {
	now := time.Now()
	day := 24 * time.Hour
	for _, c := range []struct {
		name string
		cert model.Certificate
		want string
	}{
		{"new", model.Certificate{Source: model.CertACME, To: now.Add(80 * day)}, ""},
		{"renewed late", model.Certificate{Source: model.CertACME, To: now.Add(13 * day), Order: &model.CertOrder{Cause: "pebble: no address"}}, "pebble: no address"},
		{"added", model.Certificate{Source: model.CertAdded, To: now.Add(13 * day)}, "it was added"},
		{"added, with time left", model.Certificate{Source: model.CertAdded, To: now.Add(15 * day)}, ""},
		{"expired", model.Certificate{Source: model.CertAdded, To: now.Add(-day)}, "expired: it was added"},
		{"a short life", model.Certificate{Source: model.CertACME, From: now.Add(-day), To: now.Add(5 * day)}, ""},
		{"never ordered", model.Certificate{Source: model.CertCluster, To: now.Add(80 * day), Order: &model.CertOrder{Cause: "le: no"}}, "le: no"},
		{"of an app that is gone", model.Certificate{Name: "gone.example.com", Source: model.CertACME, To: now.Add(day)}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := commandtest.New()
			w.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1", Issuers: []model.Issuer{model.LetsEncrypt()}}})
			w.Deploy(model.AppSpec{ID: "/test/shop", Image: "web", Ports: []model.Port{{}}, Routes: []model.Route{{Host: "shop.example.com"}}})
			if c.cert.Name == "" {
				c.cert.Name = "shop.example.com"
			}
			if c.cert.From.IsZero() {
				c.cert.From = c.cert.To.Add(-90 * day)
			}
			c.cert.Chain, c.cert.Version = []byte("x"), 1
			w.Must(&command.PutCertificate{Certificate: c.cert, Key: model.Secret{Name: model.CertSecret(c.cert.Name), Version: 1, Key: "k", Wrapped: []byte("x")}})
			got := ""
			for _, p := range Problems(w.Store.Snapshot(), now) {
				if p.Expired {
					got += "expired: "
				}
				got += p.Why
			}
			if got != c.want && (c.want == "" || !strings.HasPrefix(got, c.want)) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
