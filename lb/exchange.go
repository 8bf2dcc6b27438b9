package lb

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"appliance/raft/shortage"
)

const (
	// maxAttempts and retryWindow limit the work that one request may cause:
	// enough to get past some stale connections and dead backends. The window
	// starts at the first failure, which may come late, when the node dies during
	// a long request.
	maxAttempts = 8
	retryWindow = 3 * time.Second
	roundPause  = 50 * time.Millisecond // before trying the same backends again
	// maxLost is how many backends may break off after they have got a request
	// before it is sent to another one: it may be what ends them.
	maxLost = 1
)

// exchange is the handling of one client request. Only the handler's goroutine
// uses it, and that of sender for streamed bodies.
type exchange struct {
	p     *Proxy
	w     http.ResponseWriter
	r     *http.Request
	start time.Time
	from  visitor

	route  Route
	pool   *pool
	target *target // last one tried
	header http.Header
	body   body
	out    outcome
	wrote  bool          // a response head went to the client
	held   time.Duration // by a pause of the route, or until its password was checked
	leave  func()        // ends what the route's rules count; nil: nothing
	passed *memory       // whose rules have let the request pass

	admitted *tally // that counts it
}

// outcome is recorded in the counters and the access log.
type outcome struct {
	status           int
	failed, canceled bool
	retries          int
	headAfter        time.Duration
	bytes            int64
}

// failure describes an attempt after which nothing was sent to the client.
type failure struct {
	err   error
	sent  bool // the backend may have seen the request
	stale bool // a pooled connection was found closed
}

// gone reports whether the backend may have ended because of the request: its connection broke,
// and nothing listens there any more.
func (f *failure) gone(ctx context.Context, t *target) bool {
	return f.sent && !f.stale && !isTimeout(f.err) && t.refuses(ctx)
}

func (x *exchange) serve() {
	if ctx := x.r.Context(); ctx.Err() != nil && !slotIn(ctx).hungUp() {
		// If sender.stop interrupts a body that has just ended, net/http treats the
		// connection as closed and cancels the context of all its later requests.
		x.r = x.r.WithContext(context.WithoutCancel(ctx))
	}
	x.from = x.p.visitorOf(x.r)
	if x.r.Method == http.MethodConnect {
		x.page(http.StatusMethodNotAllowed, "Method not allowed", "This is a reverse proxy: CONNECT has no target here.")
		return
	}
	if strings.ContainsAny(x.r.Method, " \t") || strings.ContainsAny(x.r.RequestURI, " #") {
		// Spaces are possible in HTTP/2 only, whose server takes any text. Backends get HTTP/1, where one ends the method or the path.
		x.badRequest("There is a space in the method or in the path, or a # in the path.")
		return
	}
	if requestTarget(x.r.RequestURI) == "" {
		x.badRequest("The request is for neither a path nor a URL.")
		return
	}
	if x.r.ProtoMajor == 1 && slices.ContainsFunc(x.r.Header["Upgrade"], func(to string) bool { return !strings.EqualFold(to, "h2c") }) {
		x.w.Header().Set("Connection", "close") // requests does not look at what follows
	}
	live, ok := x.find()
	if !ok {
		return
	}
	if x.redirects() {
		host := cleanHost(x.r.Host)
		if strings.Contains(host, ":") {
			host = "[" + host + "]"
		}
		x.redirect("https://"+host+requestTarget(x.r.RequestURI), http.StatusPermanentRedirect)
		return
	}
	x.pool = live.pools[x.route.Service]
	if o := x.route.options; o != nil && o.answers(x, live.memories[o]) {
		return
	}
	if x.pool == nil {
		x.unavailable(Service{Name: x.route.Service, Cause: "the service does not exist"})
		return
	}
	if len(x.pool.schedule) == 0 {
		x.unavailable(x.pool.service)
		return
	}
	if !x.body.prepare(x) {
		return
	}
	x.header = x.from.outgoing(x.r)
	if x.route.options != nil {
		x.route.options.forward(x)
	}
	x.attempts()
}

// redirects reports whether the visitor must use https. Not even a proxy that nobody
// trusts is told so if it says that he does: it would send him here again, for ever.
func (x *exchange) redirects() bool {
	if x.from.https || strings.EqualFold(first(x.r.Header["X-Forwarded-Proto"]), "https") {
		return false
	}
	return x.p.wantsTLS(&x.route.Options, x.r.Host)
}

// wantsTLS reports whether plain requests of a route are redirected.
func (p *Proxy) wantsTLS(o *Options, host string) bool {
	if o.RedirectTLS != nil {
		return *o.RedirectTLS
	}
	return p.cfg.Redirect != nil && p.cfg.Redirect(cleanHost(host))
}

// tries are the failed attempts of an exchange.
type tries struct {
	n       int
	tried   []*target     // in this round
	again   *target       // retry this one on a new connection
	lost    int           // backends that broke off after they had got the request
	timeout time.Duration // for connecting
	failing time.Time     // since then
}

// attempts tries backends until one answers or the limits are reached.
func (x *exchange) attempts() {
	s := tries{timeout: connectTimeout}
	if b := begunIn(x.r.Context()); b != nil { // the engine has tried one
		x.start, x.target, x.header[requestID] = b.start, b.target, []string{b.id}
		if !b.failure.stale {
			x.fault(b.target, b.failure.err)
		}
		if !x.failed(&s, b.target, b.failure) {
			return
		}
	}
	for ; ; s.n++ {
		t := s.again
		if t == nil {
			t = x.pick(s.tried)
		}
		switch {
		case t == nil && len(s.tried) == 0:
			x.unavailable(x.pool.service)
			return
		case t == nil: // all were tried: another round
			s.tried = s.tried[:0]
			s.timeout *= 2
			if !x.pause(roundPause) {
				return
			}
			continue
		case !t.begin():
			s.again = nil
			x.refresh()
			continue
		}
		x.target = t
		f := x.attempt(t, s.again != nil || s.lost > 0, s.timeout)
		if f == nil || !x.failed(&s, t, f) {
			return
		}
	}
}

// failed decides whether to try again after f. If not, the client has its response.
func (x *exchange) failed(s *tries, t *target, f *failure) (again bool) {
	if f.sent && !f.stale || s.again != nil { // again: it had got the request on the pooled connection
		s.lost++
	}
	s.again = nil
	if f.stale {
		s.again = t
	} else {
		s.tried = append(s.tried, t)
	}
	if x.r.Context().Err() != nil {
		x.cancel()
		return false
	}
	if s.failing.IsZero() {
		s.failing = time.Now()
	}
	if f.sent && !x.replayable() || x.body.started() || s.lost > maxLost || errors.Is(f.err, errResponseTimeout) ||
		s.n+1 >= maxAttempts || time.Since(s.failing) > retryWindow || f.gone(x.r.Context(), t) {
		x.fail(f.err)
		return false
	}
	x.out.retries++
	x.refresh()
	return true
}

// refresh loads the service's targets from the current table, between attempts.
func (x *exchange) refresh() {
	pl := x.p.live.Load().pools[x.route.Service]
	if pl == nil { // the old targets take no more requests
		pl = &pool{service: Service{Name: x.route.Service, Cause: "the service does not exist"}, tally: x.pool.tally, none: x.pool.none}
	}
	x.pool = pl
}

func (x *exchange) pause(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-x.r.Context().Done():
		x.cancel()
		return false
	}
}

// attempt tries one target. nil means that the client has its response.
func (x *exchange) attempt(t *target, fresh bool, timeout time.Duration) *failure {
	defer t.end() // also if the response is aborted by a panic
	if x.grpc() {
		return x.attemptH2(t)
	}
	ctx := x.r.Context()
	u, err := t.connect(ctx, !x.replayable(), fresh || t.proxyProtocol > 0, timeout)
	if err != nil {
		if ctx.Err() == nil {
			x.fault(t, err)
		}
		return &failure{err: err}
	}
	f := x.roundTrip(t, u)
	if f == nil {
		return nil
	}
	f.stale = u.reused && !isTimeout(f.err)
	if !f.stale && ctx.Err() == nil {
		x.fault(t, f.err)
	}
	return f
}

// answered ends the ejection of a target. The head of a response is enough: its body may last for hours.
func (p *Proxy) answered(t *target) {
	if t.healthy() {
		p.log.Info("backend answers again", "service", t.service, "task", t.id, "addr", t.addr)
	}
}

// fault ejects a target, if the error is its own. A response timeout is not:
// other requests may be fast.
func (x *exchange) fault(t *target, err error) {
	if errors.Is(err, errResponseTimeout) || isClientFault(err) || errors.Is(err, errOnlyHTTP2) || shortage.Is(err) {
		return
	}
	if t.fault(time.Now()) {
		x.p.log.Warn("backend ejected", "service", t.service, "task", t.id, "addr", t.addr, "cause", err)
	}
}

// replayable reports whether the request can be sent twice with the same effect
// as once (RFC 9110 section 9.2.2).
func (x *exchange) replayable() bool { return !x.body.stream && replayable(x.r.Method) }

func replayable(method string) bool {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return true
	}
	return false
}

// grpc reports whether the request needs HTTP/2 up to the backend. gRPC-Web does
// not.
func (x *exchange) grpc() bool {
	kind, ok := strings.CutPrefix(x.r.Header.Get("Content-Type"), "application/grpc")
	return ok && (kind == "" || kind[0] == '+' || kind[0] == ';')
}

func (x *exchange) upgrade() string {
	if x.r.ProtoMajor != 1 {
		return ""
	}
	return upgradeOf(x.r.Header)
}

// uri is the request target for the backend: that of the client, byte for byte, but
// for what the route's rules change.
func (x *exchange) uri() string {
	target := requestTarget(x.r.RequestURI)
	if x.route.options != nil {
		return x.route.options.rewrite(target)
	}
	return target
}

// requestTarget returns path and query of a request target, which may also be a URL (RFC
// 9112, 3.2). It is empty for anything else, such as "app:80".
func requestTarget(uri string) string {
	if strings.HasPrefix(uri, "/") {
		return uri
	}
	scheme, rest, ok := strings.Cut(uri, "://")
	if !ok || !strings.EqualFold(scheme, "http") && !strings.EqualFold(scheme, "https") {
		return ""
	}
	if i := strings.IndexAny(rest, "/?"); i < 0 {
		return "/"
	} else if rest = rest[i:]; rest[0] == '?' {
		return "/" + rest
	}
	return rest
}

// finish counts the request and logs it.
func (x *exchange) finish() {
	x.dismiss()
	if x.out.headAfter > 0 {
		x.out.headAfter -= x.held // else a pause would make a release look slow, which ends its deployment
	}
	x.counter().observe(&x.out, time.Now())
	if x.leave != nil {
		x.leave()
	}
	if x.p.cfg.Access == nil {
		return
	}
	path, _, _ := strings.Cut(requestTarget(x.r.RequestURI), "?")
	a := Access{
		Time: x.start, Client: x.from.addr.Addr().Unmap().String(), Method: x.r.Method, Host: x.r.Host, Path: path,
		Status: x.out.status, Bytes: x.out.bytes, Duration: time.Since(x.start),
		Route: x.route.name, Service: x.route.Service, Retries: x.out.retries, RequestID: x.header.Get(requestID),
		TraceID: traceID(strings.Join(x.r.Header["Traceparent"], ",")),
	}
	if x.target != nil {
		a.Backend, a.Release = x.target.id, x.target.release
	}
	x.p.cfg.Access.add(a)
}

func (x *exchange) counter() *releaseCount {
	switch {
	case x.target != nil:
		return x.target.count
	case x.pool != nil:
		return x.pool.none
	default:
		return x.p.ledger.row("", "")
	}
}

func (x *exchange) page(status int, title string, lines ...string) {
	x.out.status, x.wrote = status, true
	x.dress(x.w.Header())
	page(x.w, x.r, status, title, lines...)
}

func (x *exchange) badRequest(why string) {
	x.w.Header().Set("Connection", "close")
	x.page(http.StatusBadRequest, "Bad request", why)
}

func (x *exchange) unavailable(s Service) {
	x.out.status, x.out.failed, x.wrote = http.StatusServiceUnavailable, true, true
	x.target = nil
	x.dress(x.w.Header())
	noBackend(x.w, x.r, s)
}

// cancel ends an exchange whose client has disconnected. Returning without a
// response would make net/http send an empty 200.
func (x *exchange) cancel() {
	x.out.canceled = true
	if !x.wrote {
		x.out.status = 0
		panic(http.ErrAbortHandler)
	}
}

// incompleteBody answers a client that closed its side in the middle of the request
// body.
func (x *exchange) incompleteBody() {
	x.out.canceled = true
	x.w.Header().Set("Connection", "close")
	x.page(http.StatusRequestTimeout, "Request unfinished", "The request body is incomplete.")
}

// fail answers 502 or 504.
func (x *exchange) fail(err error) {
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		x.page(http.StatusRequestEntityTooLarge, "Request too large", "The limit of this route is exceeded.")
	case errors.Is(err, errClientBody) && x.r.ProtoMajor == 1 && isMalformed(err):
		x.out.canceled = true
		x.badRequest("The chunks of the request body are malformed.")
	case errors.Is(err, errClientBody):
		x.incompleteBody()
	case shortage.Is(err):
		x.out.failed = true
		x.target = nil // not a failure of the release
		x.w.Header().Set("Retry-After", "1")
		x.page(http.StatusServiceUnavailable, "Overloaded", "This node cannot open more connections.")
	case errors.Is(err, errNoHTTP2): // anybody can ask any app so, which is no failure of its release
		x.page(http.StatusUnsupportedMediaType, "No gRPC here", "The app does not speak HTTP/2, which gRPC needs.")
	case errors.Is(err, errOnlyHTTP2): // likewise
		x.page(http.StatusUnsupportedMediaType, "Only gRPC here", "The app speaks HTTP/2 only, which it gets for gRPC.")
	case isTimeout(err):
		x.out.failed = true
		x.page(http.StatusGatewayTimeout, "The app did not answer in time",
			"Service "+x.route.Service+" did not answer within the time limit of this route.")
	default:
		x.out.failed = true
		x.page(http.StatusBadGateway, "The app broke off the connection",
			"Service "+x.route.Service+" closed the connection before it answered, or could not be reached.")
	}
}

// isMalformed reports whether an HTTP/1 body could not be read because of what it is, and
// not because its rest did not come.
func isMalformed(err error) bool {
	var ne net.Error
	return err != errClientBody && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.As(err, &ne)
}

func isTimeout(err error) bool {
	var ne net.Error
	return errors.Is(err, errResponseTimeout) || errors.Is(err, context.DeadlineExceeded) || errors.As(err, &ne) && ne.Timeout()
}
