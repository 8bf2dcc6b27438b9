package lb

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"appliance/raft/model"
)

// ask sends a request with a header and returns the response without its body.
func (in *ingress) ask(t testing.TB, method string, header map[string]string) *http.Response {
	t.Helper()
	r := in.request(t, method, "/", nil)
	for k, v := range header {
		r.Header.Set(k, v)
	}
	resp, err := in.http.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	return resp
}

func TestOnlySomeAddressesMayPass(t *testing.T) {
	in := startIngress(t, Server{})
	in.Trust([]netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")})
	b, _ := backend(t, "a", named("a"))
	for _, c := range []struct {
		allow, deny, from string
		want              int
	}{
		{"10.0.0.0/8", "", "10.1.2.3", 200}, {"10.0.0.0/8", "", "11.1.2.3", 403}, {"2001:db8::1", "", "2001:db8::1", 200},
		{"", "10.0.0.7", "10.0.0.7", 403}, {"", "10.0.0.7", "10.0.0.8", 200}, {"10.0.0.0/8", "10.0.0.7", "10.0.0.7", 403},
		{"::ffff:10.0.0.0/104", "", "10.1.2.3", 200}, {"", "::ffff:10.0.0.7", "10.0.0.7", 403},
	} {
		rule := model.Route{}
		if c.allow != "" {
			rule.AllowIPs = []string{c.allow}
		}
		if c.deny != "" {
			rule.DenyIPs = []string{c.deny}
		}
		in.rules(t, rule, b)
		if got := in.ask(t, "GET", map[string]string{"X-Forwarded-For": c.from}).StatusCode; got != c.want {
			t.Errorf("%+v: %d", c, got)
		}
	}
}

func TestBasicAuth(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	rule := model.Route{BasicAuth: []string{"me:" + string(nobody())}} // an empty password
	for range 2 {                                                      // a new table asks for the password again, or remembers it
		in.rules(t, rule, b)
		for _, c := range []struct {
			user, password string
			want           int
		}{{"me", "", 200}, {"me", "", 200}, {"me", "x", 401}, {"you", "", 401}, {"", "", 401}} {
			r := in.request(t, "GET", "/", nil)
			r.SetBasicAuth(c.user, c.password)
			if code, _ := in.do(t, r); code != c.want {
				t.Errorf("%+v: %d", c, code)
			}
		}
	}
	if resp := in.ask(t, "GET", nil); resp.StatusCode != 401 || resp.Header.Get("WWW-Authenticate") != `Basic realm="app", charset="UTF-8"` {
		t.Errorf("%d %v", resp.StatusCode, resp.Header)
	}
}

// People bring the hashes that they have for other proxies.
func TestPasswordHashes(t *testing.T) {
	for _, hash := range []string{
		"$2y$04$DHhQgWNjYuTKpRbp8/GqSOE.4dfQNuG30i8fUS53uT.qYWT/0uoXi", "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
		"$apr1$H6uskkkW$NNBs2U5LAblMB3OM9KekS/", "$1$abcdefgh$cHJi5PXp/ki/ktXzqlk6I1", "$5$abcdefgh$gruCpC7VkOTspMQTTSAR8mtlO9Upms.fwqE5y16JVM.",
		"$6$abcdefgh$ltjgWl6579NluT/Vi1nwEvcil.G5Nbc4NiXZaNGStk8PSwGfQv72N2CKPPrVACtLtip/cZ/1GM/O6IND4WQhG.",
	} {
		if !matches(hash, "secret") || matches(hash, "Secret") || matches(hash, "") || matches(hash, strings.Repeat("a", 1<<20)) {
			t.Errorf("%s: wrong passwords are right, or the right one is not", hash)
		}
	}
}

// A browser's first page is many requests with the same password, which takes long to check. That
// is not the time of the app.
func TestPasswordIsCheckedOnceForAll(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), 12)
	if err != nil {
		t.Fatal(err)
	}
	in.rules(t, model.Route{BasicAuth: []string{"me:" + string(hash)}}, b)
	var page sync.WaitGroup
	began := time.Now()
	for range 60 {
		page.Go(func() {
			r := in.request(t, "GET", "/", nil)
			r.SetBasicAuth("me", "secret")
			if code, _ := in.do(t, r); code != 200 {
				t.Error(code)
			}
		})
	}
	page.Wait()
	took := time.Since(began) // nearly all for the check, which every request awaits
	if app := in.Counts().Services["svc"].Total().Latency.Quantile(0.5); app > took/3 {
		t.Errorf("the app seems to need %v of %v", app, took)
	}
}

func TestCORS(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		if r.Method == "OPTIONS" {
			t.Error("the app got a question for the ingress")
		}
		w.Header().Set("Access-Control-Allow-Origin", "*")
	})
	in.rules(t, model.Route{CORS: &model.CORS{Origins: []string{"https://a.example.com", "https://*.b.example.com"}, Credentials: true,
		Expose: []string{"X-A"}, MaxAge: model.Duration(time.Hour)}}, b)
	for origin, allowed := range map[string]bool{"https://a.example.com": true, "https://x.b.example.com": true, "https://b.example.com": false,
		"https://.b.example.com": false, "http://a.example.com": false} {
		want := ""
		if allowed {
			want = origin
		}
		resp := in.ask(t, "GET", map[string]string{"Origin": origin})
		if h := resp.Header; h.Get("Access-Control-Allow-Origin") != want || h.Get("Vary") != "Origin" || allowed != (h.Get("Access-Control-Expose-Headers") == "X-A") {
			t.Errorf("%s: %v", origin, h)
		}
		resp = in.ask(t, "OPTIONS", map[string]string{"Origin": origin, "Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "x-b"})
		if h := resp.Header; resp.StatusCode != 204 || h.Get("Access-Control-Allow-Origin") != want || allowed != (h.Get("Access-Control-Allow-Methods") == "PUT") ||
			allowed != (h.Get("Access-Control-Allow-Headers") == "x-b") || allowed != (h.Get("Access-Control-Max-Age") == "3600") {
			t.Errorf("%s: %d %v", origin, resp.StatusCode, h)
		}
	}
	in.rules(t, model.Route{CORS: &model.CORS{Origins: []string{"*"}}}, b)
	if h := in.ask(t, "GET", nil).Header; h.Get("Access-Control-Allow-Origin") != "*" {
		t.Errorf("what caches keep of a request without an origin: %v", h)
	}
}

func TestMaintenancePage(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	in.rules(t, model.Route{Maintenance: "Back at <ten>."}, b)
	if code, body := in.get(t, "/"); code != 503 || !strings.Contains(body, "Back at <ten>.") {
		t.Errorf("%d %s", code, body)
	}
}

func TestRateLimit(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	rule := model.Route{RateLimit: &model.RateLimit{PerSecond: 0.001, Burst: 2}}
	for i, want := range []int{200, 200, 200, 429, 429} {
		in.rules(t, rule, b) // a new table forgets nothing
		if resp := in.ask(t, "GET", nil); resp.StatusCode != want || want == 429 && resp.Header.Get("Retry-After") == "" {
			t.Errorf("request %d: %d %v", i, resp.StatusCode, resp.Header)
		}
	}
}

func TestBucketsFillAgainAndAreLimited(t *testing.T) {
	m, now, limit := newMemory(), time.Now(), &model.RateLimit{PerSecond: 10}
	a, b := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
	for range 10 {
		if m.take(a, limit, now) > 0 {
			t.Fatal("less than the requests of a second")
		}
	}
	if wait := m.take(a, limit, now); wait != 100*time.Millisecond {
		t.Errorf("wait %s", wait)
	}
	if m.take(b, limit, now) > 0 || m.take(a, limit, now.Add(100*time.Millisecond)) > 0 {
		t.Error("another visitor, or a later request, is refused")
	}
	for i := range 2 * maxClients {
		m.take(netip.AddrFrom4([4]byte{1, byte(i >> 16), byte(i >> 8), byte(i)}), limit, now)
	}
	if len(m.full) > maxClients {
		t.Errorf("%d visitors are remembered", len(m.full))
	}
}

func TestRequestsAtTheSameTime(t *testing.T) {
	in := startIngress(t, Server{})
	begun, end := make(chan bool, 100), make(chan bool)
	b, _ := backend(t, "a", func(http.ResponseWriter, *http.Request) { begun <- true; <-end })
	in.rules(t, model.Route{MaxInFlight: 2}, b)
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() { in.ask(t, "GET", nil) })
		<-begun
	}
	if code := in.ask(t, "GET", nil).StatusCode; code != 429 {
		t.Errorf("%d", code)
	}
	close(end)
	wg.Wait()
	wait(t, "a free place", func() bool { return in.ask(t, "GET", nil).StatusCode == 200 })
}

func TestRequestsOfAllVisitorsAtTheSameTime(t *testing.T) {
	in := startIngress(t, Server{})
	in.Trust([]netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")})
	begun, end := make(chan bool, 100), make(chan bool)
	b, _ := backend(t, "a", func(http.ResponseWriter, *http.Request) { begun <- true; <-end })
	in.rules(t, model.Route{MaxInFlight: 1, MaxInFlightTotal: 2}, b)
	from := func(visitor string) int {
		r := in.request(t, "GET", "/", nil)
		r.Header.Set("X-Forwarded-For", visitor)
		code, _ := in.do(t, r)
		return code
	}
	var wg sync.WaitGroup
	for _, visitor := range []string{"192.0.2.1", "192.0.2.2"} {
		wg.Go(func() { from(visitor) })
		<-begun
		if code := from(visitor); code != 429 {
			t.Errorf("%s again: %d", visitor, code)
		}
	}
	if code := from("192.0.2.3"); code != 429 {
		t.Errorf("a third visitor: %d", code)
	}
	close(end)
	wg.Wait()
	wait(t, "a free place", func() bool { return from("192.0.2.3") == 200 })
}

func TestTextPrefixProtectsLongerNames(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	tab, err := NewTable([]Route{{Host: "app", Service: "svc"},
		{Host: "app", PathPrefix: "/admin", Service: "svc", Rules: &model.Route{TextPrefix: true, AllowIPs: []string{"192.0.2.1"}}}},
		[]Service{{Name: "svc", Backends: []Backend{b}}})
	if err != nil {
		t.Fatal(err)
	}
	in.Swap(tab)
	for path, want := range map[string]int{"/admin": 403, "/admin/a": 403, "/admin.php": 403, "/administrator": 403, "/ADMIN.php": 400, "/admi": 200, "/a/admin": 200} {
		r := in.request(t, "GET", path, nil)
		r.Close = true // so that each begins at the engine
		if code, _ := in.do(t, r); code != want {
			t.Errorf("%s: %d, want %d", path, code, want)
		}
	}
}

func TestExactPaths(t *testing.T) {
	in := startIngress(t, Server{})
	var services []Service
	for _, b := range three(t) {
		services = append(services, Service{Name: b.ID, Backends: []Backend{b}})
	}
	exact, slow := &model.Route{ExactPath: true}, &model.Route{Timeout: new(model.Duration(time.Hour))}
	tab, err := NewTable([]Route{{Host: "app", Service: "a"}, {Host: "app", Service: "b", Rules: exact},
		{Host: "app", PathPrefix: "/api", Service: "c", Rules: slow}, {Host: "app", PathPrefix: "/api", Service: "b", Rules: exact},
		{Host: "app", PathPrefix: "/dir/", Service: "b", Rules: exact},
		{Host: "app", PathPrefix: "/admin", Service: "b", Rules: &model.Route{ExactPath: true, AllowIPs: []string{"192.0.2.1"}}}}, services)
	if err != nil {
		t.Fatal(err)
	}
	in.Swap(tab)
	for path, want := range map[string]string{"/": "b", "/?x": "b", "/x": "a", "/api": "b", "/api/": "c", "/api/x": "c", "/dir": "a", "/dir/": "b", "/dir/x": "a",
		"/admin": "403", "/%61dmin": "403", "/admin/x": "a", "/admin;x": "400", "/ADMIN": "400",
		"/API/x": "a", "/;x": "a"} { // these get around no rule that protects
		r := in.request(t, "GET", path, nil)
		r.Close = true // so that each begins at the engine
		code, got := in.do(t, r)
		if code != 200 {
			got = strconv.Itoa(code)
		}
		if got != want {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
}

func TestNoOtherSpellingGetsAroundAnExactPath(t *testing.T) {
	b, _ := backend(t, "a", named("a"))
	for path, targets := range map[string][]string{
		"/":     {"/", "http://app", "http://app?x", "/.", "/x/..", "/%2e", "//"},
		"/dir":  {"/dir", "/dir/", "/dir//", "/dir/.", "/DIR/", "/dir/;x"},
		"/dir/": {"/dir/", "/dir", "/dir/.", "/dir/x/..", "/dir//"},
	} {
		in := startIngress(t, Server{})
		tab, err := NewTable([]Route{{Host: "app", Service: "svc"},
			{Host: "app", PathPrefix: path, Service: "svc", Rules: &model.Route{ExactPath: true, AllowIPs: []string{"192.0.2.1"}}}},
			[]Service{{Name: "svc", Backends: []Backend{b}}})
		if err != nil {
			t.Fatal(err)
		}
		in.Swap(tab)
		for _, target := range append(targets, "/dir/open") {
			w := httptest.NewRecorder()
			r := httptest.NewRequest("GET", target, nil)
			r.Host, r.RemoteAddr = "app", "192.0.2.2:1"
			if in.ServeHTTP(w, r); (w.Code == 200) != (target == "/dir/open") {
				t.Errorf("%s beside %s: %d", target, path, w.Code)
			}
		}
	}
}

// three returns instances that say their names.
func three(t *testing.T) (out []Backend) {
	for _, id := range []string{"a", "b", "c"} {
		b, _ := backend(t, id, named(id))
		out = append(out, b)
	}
	return out
}

func TestVisitorsReturnToTheirInstance(t *testing.T) {
	in := startIngress(t, Server{})
	all := three(t)
	in.rules(t, model.Route{Sticky: "lb"}, all...)
	resp := in.ask(t, "GET", nil)
	if len(resp.Cookies()) != 1 {
		t.Fatal(resp.Header)
	}
	cookie := resp.Cookies()[0]
	if !cookie.HttpOnly || cookie.Path != "/" || cookie.SameSite != 0 {
		t.Errorf("%+v", cookie)
	}
	if again := in.ask(t, "GET", map[string]string{"Cookie": cookie.String()}).Cookies(); len(again) > 0 {
		t.Errorf("a cookie again: %v", again)
	}
	bodies := map[string]bool{}
	for range 6 {
		r := in.request(t, "GET", "/", nil)
		r.AddCookie(cookie)
		_, body := in.do(t, r)
		bodies[body] = true
	}
	if len(bodies) != 1 {
		t.Errorf("one visitor reaches %v", bodies)
	}
	for id := range bodies { // its instance stops
		for i := range all {
			all[i].Draining = all[i].ID == id
		}
		in.rules(t, model.Route{Sticky: "lb"}, all...)
		r := in.request(t, "GET", "/", nil)
		r.AddCookie(cookie)
		if code, body := in.do(t, r); code != 200 || body == id {
			t.Errorf("%d by %s, which stops", code, body)
		}
	}
}

// An instance that breaks the request of one visitor keeps the others. One that breaks all loses them.
func TestOneFailureMovesNoOtherVisitor(t *testing.T) {
	in := startIngress(t, Server{})
	var broken atomic.Bool
	a, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		if broken.Load() {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("Connection", "close") // a pooled connection that breaks ejects nobody
		named("a")(w, r)
	})
	b, _ := backend(t, "b", named("b"))
	in.rules(t, model.Route{Sticky: "lb"}, a, b)
	post := func() string {
		r := in.request(t, "POST", "/", nil)
		r.AddCookie(&http.Cookie{Name: "lb", Value: mark("a")})
		_, body := in.do(t, r)
		return body
	}
	broken.Store(true)
	post()
	broken.Store(false)
	if got := post(); got != "a" {
		t.Errorf("after one failure: %q", got)
	}
	broken.Store(true)
	wait(t, "another instance", func() bool { return post() == "b" })
}

func TestEjectionEndsWithTheHeadOfAResponse(t *testing.T) {
	for name, rules := range map[string]model.Route{"engine": {}, "net/http": {Sticky: "lb"}} {
		in := startIngress(t, Server{})
		b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		})
		in.rules(t, rules, b)
		target := in.live.Load().pools["svc"].targets[0]
		target.fault(time.Now())
		resp, err := in.http.Do(in.request(t, "GET", "/", nil))
		if err != nil {
			t.Fatal(err)
		}
		if target.until.Load() != 0 {
			t.Errorf("%s: it is still ejected", name)
		}
		resp.Body.Close()
	}
}

func TestPreflightLeavesTheTurnToItsRequest(t *testing.T) {
	in := startIngress(t, Server{})
	in.rules(t, model.Route{CORS: &model.CORS{Origins: []string{"*"}}, RateLimit: &model.RateLimit{PerSecond: 0.01}}, three(t)...)
	header := map[string]string{"Origin": "https://other", "Access-Control-Request-Method": "POST"}
	for _, want := range []int{200, 429} {
		if before, got := in.ask(t, "OPTIONS", header).StatusCode, in.ask(t, "POST", header).StatusCode; before != 204 || got != want {
			t.Errorf("%d and %d, want 204 and %d", before, got, want)
		}
	}
}

func TestKeysStayWithTheirInstance(t *testing.T) {
	in := startIngress(t, Server{})
	all := three(t)
	at := func() map[string]string {
		out := map[string]string{}
		for i := range 60 {
			path := fmt.Sprint("/", i)
			_, out[path] = in.get(t, path)
		}
		return out
	}
	in.rules(t, model.Route{Balance: model.BalanceURI}, all...)
	before := at()
	share := map[string]int{}
	for path, id := range at() {
		share[id]++
		if before[path] != id {
			t.Errorf("%s moved", path)
		}
	}
	for _, b := range all {
		if share[b.ID] < 8 { // of 20 on average
			t.Errorf("%v", share)
		}
	}
	in.rules(t, model.Route{Balance: model.BalanceURI}, all[:2]...)
	for path, id := range at() {
		if before[path] != "c" && before[path] != id {
			t.Errorf("%s moved from %s, which is still there", path, before[path])
		}
	}
}

func TestRequestsWithoutTheirKeyGoInTurn(t *testing.T) {
	in := startIngress(t, Server{})
	all := three(t)
	for header, want := range map[string]int{"X-Tenant": 3, "host": 1} {
		in.rules(t, model.Route{Balance: model.BalanceHeader + header}, all...)
		seen := map[string]bool{}
		for range 9 {
			_, id := in.get(t, "/")
			seen[id] = true
		}
		if len(seen) != want {
			t.Errorf("%s: %v", header, seen)
		}
	}
}

func TestLeastConnections(t *testing.T) {
	in := startIngress(t, Server{})
	begun, end := make(chan bool, 9), make(chan bool)
	busy, _ := backend(t, "busy", func(http.ResponseWriter, *http.Request) { begun <- true; <-end })
	in.rules(t, model.Route{Balance: model.BalanceLeastConn}, busy)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(end)
	for range 3 {
		wg.Go(func() { in.ask(t, "GET", nil) })
		<-begun
	}
	free, _ := backend(t, "free", named("free"))
	in.rules(t, model.Route{Balance: model.BalanceLeastConn}, busy, free)
	for range 5 {
		if _, id := in.get(t, "/"); id != "free" {
			t.Fatalf("%q got a request", id)
		}
	}
}

// statusOf sends a request for a path as it is, on a new connection. Without plain, net/http's server gets it.
func (in *ingress) statusOf(t *testing.T, host, path string, plain bool) int {
	t.Helper()
	c, err := net.Dial("tcp", in.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	more := "TE: trailers\r\n"
	if plain {
		more = ""
	}
	fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: %s\r\n%s\r\n", path, host, more)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	defer resp.Body.Close()
	return resp.StatusCode
}

// An app may take other paths for those of a route with rules. They must not get around these.
func TestPathsCannotEvadeRules(t *testing.T) {
	in := startIngress(t, Server{})
	got := make(chan string, 1)
	b, _ := backend(t, "a", func(_ http.ResponseWriter, r *http.Request) { got <- r.RequestURI })
	rules := &model.Route{DenyIPs: []string{"127.0.0.1"}}
	tab, err := NewTable([]Route{
		{Host: "app", Service: "svc"}, {Host: "app", PathPrefix: "/admin", Service: "svc", Rules: rules}, {Host: "app", PathPrefix: "/A/Top", Service: "svc", Rules: rules},
		{Host: "closed", Service: "svc", Rules: rules}, {Host: "closed", PathPrefix: "/public", Service: "svc"},
		{Host: "*.wild", PathPrefix: "/admin", Service: "svc", Rules: rules}, {Host: "*", Service: "svc"},
		{Host: "inner", Service: "svc", Rules: &model.Route{AddPrefix: "/Pub;lic/x"}},
		{Host: "api", PathPrefix: "/api", Service: "svc", Rules: &model.Route{StripPrefix: "/api"}}, {Host: "api", PathPrefix: "/api/admin", Service: "svc", Rules: rules},
		{Host: "api", PathPrefix: "/café", Service: "svc", Rules: &model.Route{StripPrefix: "/caf%C3%A9"}},
		{Host: "free", Service: "svc"}, {Host: "free", PathPrefix: "/admin", Service: "svc"},
	}, []Service{{Name: "svc", Backends: []Backend{b}}})
	if err != nil {
		t.Fatal(err)
	}
	in.Swap(tab)
	for _, c := range []struct {
		want        int
		host, paths string
	}{
		{200, "app", `/ /?/../admin /a//b/../c/. /.well-known/x /a%2Fb;c=1\d /Some%20File /administrator /x/admin`},
		{403, "app", `/admin /%61dmin /admin//x /admin/x;jsessionid=1 /admin/a%2Fb /admin/X /admin/x/../y /A/Top /A/Top/x`},
		{400, "app", `//admin /x/../admin /x/%2e%2e/admin /./admin/x /x/..%2fadmin /admin/../x /admin;x /a%2Fb/../admin /x/..;/admin /x/..;a=b/admin /;x/admin
			/\admin /x\..\admin /x%5c..%5cadmin /admin%5cx /%2561dmin /%252561dmin /Admin /ADMIN/x /a/top /admin%2Fx /admin;%2Fx //x/admin /admin%00.png /admin%20 /admin%0a /admin%3Fx`},
		{400, "app", `/x/..;/admin/..%3B/..;/users /x\..\admin\a%5C..%5C..\..\users`},
		{200, "inner", `/ /a/../b /A%2Fb //x/y`},
		{400, "inner", `/../admin /%2e%2e/admin /a/..;/..;/y`},
		{200, "api", `/api /api/A%2Fb /api//x /caf%C3%A9/x`},
		{400, "api", `/api//x/admin`},
		{200, "closed", `/public /public/a%2Fb;c`},
		{403, "closed", `/ /x /publicity`},
		{400, "closed", `/public/../x /public/..;/x /public/..%2Fx /public%2Fx /public\..\x /PUBLIC`},
		{200, "a.wild", `/ /x`},
		{403, "a.wild", `/admin`},
		{400, "a.wild", `/x/../admin /admin;x`},
		{200, "free", `/x/../admin //admin /x/..;/admin /Admin /admin;x /x%2F..%2fadmin /\admin /%2561dmin /admin%00`},
	} {
		for path := range strings.FieldsSeq(c.paths) {
			for _, plain := range []bool{true, false} {
				if code := in.statusOf(t, c.host, path, plain); code != c.want {
					t.Errorf("%s%s, plain %v: %d, want %d", c.host, path, plain, code, c.want)
				}
				select {
				case uri := <-got:
					if uri != path && c.host != "inner" && c.host != "api" {
						t.Errorf("%s arrived as %s", path, uri)
					}
				default:
				}
			}
		}
	}
}

// What a visitor sends must not take long to be understood.
func TestReadingsAreLimited(t *testing.T) {
	for _, part := range []string{"/", "/.", "/..", "%25", "%2f", ";", `\`, "/a;%2f..%20//", `/%2525252e\.;%20/A`} {
		for _, n := range []int{1, 10, 1000, maxHeaderBytes / len(part)} {
			all, ok := readings("/" + strings.Repeat(part, n))
			if size := len(strings.Join(all, "")); len(all) > 2*maxReadings || size > 2*maxRead || n > 10000 && ok {
				t.Errorf("%d of %s: %d readings, %d bytes", n, part, len(all), size)
			}
		}
	}
}

func TestRoutesOfAnAppShareItsCookie(t *testing.T) {
	in, all, sticky := startIngress(t, Server{}), three(t), &model.Route{Sticky: "lb"}
	routes := []Route{{Host: "app", PathPrefix: "/api", Service: "svc", Rules: sticky}, {Host: "app", PathPrefix: "/socket", Service: "svc#1", Rules: sticky}}
	for want, routes := range map[string][]Route{"/": routes, "/api": append(routes[:2:2], Route{Host: "*", Service: "other", Rules: sticky})} {
		tab, err := NewTable(routes, []Service{{Name: "svc", Backends: all}})
		if err != nil {
			t.Fatal(err)
		}
		in.Swap(tab)
		resp, err := in.http.Do(in.request(t, "GET", "/api/x", nil))
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if got := resp.Cookies(); len(got) != 1 || got[0].Path != want {
			t.Errorf("with %d routes: %v, want the path %s", len(routes), got, want)
		}
	}
}
