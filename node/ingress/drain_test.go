package ingress

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/discovery"
	"appliance/lb"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/wire/wiretest"
)

// A task may stop, and a pause is complete, when the proxy of every node has finished with it. Nodes that cannot
// say so are not waited for.
func TestDrainsWaitForAllProxies(t *testing.T) {
	answer := make(chan struct{})
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { <-answer }))
	t.Cleanup(app.Close)
	at := app.Listener.Addr().(*net.TCPAddr)

	c := commandtest.New()
	node := func(name, addr string) {
		c.Must(&command.RegisterNode{At: commandtest.Start, Node: model.Node{ID: "id-" + name, Name: name, Role: model.RoleAgent, Addr: addr,
			Status: model.NodeReady, Ingress: true, Capacity: model.Resources{CPUs: 1, Memory: 1024}, PortRange: [2]int{1, 65535}}})
	}
	quiet := slog.New(slog.DiscardHandler)
	catalog := discovery.Watch(t.Context(), c.Store, nil)
	newDrains := func() *Drains {
		proxy := lb.New(lb.Config{Log: quiet})
		routes := &Routes{Store: c.Store, Catalog: catalog, Proxy: proxy, Log: quiet}
		return &Drains{Store: c.Store, Routes: routes, Proxy: proxy, Log: quiet, Alive: func(string) bool { return true }}
	}
	here, there := newDrains(), newDrains()
	serve := func(name string, h http.Handler) *httptest.Server {
		srv := httptest.NewUnstartedServer(h)
		srv.EnableHTTP2 = true
		srv.StartTLS()
		t.Cleanup(srv.Close)
		node(name, srv.Listener.Addr().String())
		return srv
	}
	mux := http.NewServeMux()
	mux.Handle("GET "+PathDrain, there)
	mux.Handle("POST "+PathPaused, there.PausedHandler())
	here.Client, here.Self = serve("there", mux).Client(), "id-here"
	node("here", at.IP.String())
	c.Deploy(web("/test/web", model.Route{Host: "web"}))
	c.Task("a", "/test/web", "here", at.Port)
	observe(c, "a", 1, &yes, true)
	for _, d := range []*Drains{here, there} {
		go func() { _ = d.Routes.Run(t.Context(), nil) }()
	}

	got := make(chan int, 1)
	go func() {
		r := httptest.NewRequest("POST", "/", strings.NewReader("x"))
		r.Host = "web"
		w := httptest.NewRecorder()
		for w.Code = 404; w.Code == 404; { // until the proxy has its routes
			w = httptest.NewRecorder()
			there.Proxy.ServeHTTP(w, r)
		}
		got <- w.Code
	}()
	for there.Proxy.InFlight("a") == 0 {
		time.Sleep(time.Millisecond) // the test's own timeout ends this
	}
	drained := func(limit time.Duration) bool {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		here.Wait(ctx, "a")
		return ctx.Err() == nil
	}
	if drained(100 * time.Millisecond) {
		t.Fatal("a task that is not stopping is drained")
	}
	paused := func(wait time.Duration) string { return fmt.Sprint(here.Paused(t.Context(), "/test", wait)) }
	if got := paused(50 * time.Millisecond); got != "1 [here there]" {
		t.Errorf("without a pause: %s", got)
	}
	c.Must(&command.PauseRoutes{App: "/test/web", Pause: &model.Pause{Page: "later"}, At: commandtest.Start})
	for paused(50*time.Millisecond) != "1 []" { // in force, with a request in progress
	}
	c.Stop("a")
	if drained(300 * time.Millisecond) {
		t.Fatal("drained while another node has a request in progress")
	}
	close(answer)
	if !drained(time.Minute) {
		t.Error("never drained")
	}
	if code := <-got; code != http.StatusOK {
		t.Errorf("the request was answered with %d", code)
	}

	if got := paused(time.Minute); got != "0 []" {
		t.Errorf("after the request: %s", got)
	}

	serve("old", http.NotFoundHandler())
	if got := paused(time.Minute); got != "0 [old]" {
		t.Errorf("with an older version: %s", got)
	}
	serve("broken", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusOK)
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}))
	began := time.Now()
	if !drained(time.Minute) || time.Since(began) > answerTimeout {
		t.Errorf("an older version and a node that restarts delay a stop by %s", time.Since(began))
	}
	serve("hangs", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	if !drained(time.Minute) {
		t.Error("a node that does not answer delays a stop for ever")
	}
}

// A node leads its apps' connections to an instance until its own state and its kernel know of the stop.
func TestDrainsWaitForNodesThatAreBehind(t *testing.T) {
	const s, never = time.Second, time.Hour
	type stop struct{ after, limit, known, inKernel, want time.Duration } // want is when the task may end
	stalled, cutOff := stop{known: 6 * s, inKernel: 6 * s, want: 6 * s}, stop{known: never, want: withdrawTimeout}
	for name, tc := range map[string]struct {
		ingress bool
		nodes   int // more of them, which are down
		stops   []stop
	}{
		"its master has stalled":                {ingress: true, stops: []stop{stalled, stalled}},
		"its kernel is slow":                    {ingress: true, stops: []stop{{inKernel: 3 * s, want: 3 * s}}},
		"its kernel refuses the rules":          {ingress: true, stops: []stop{{inKernel: never, want: withdrawTimeout}, {inKernel: never, want: lateTimeout}}},
		"it is cut off, and returns":            {ingress: true, stops: []stop{cutOff, {known: never, want: lateTimeout}, {after: lateFor}, stalled}},
		"it is cut off, and the limit is short": {ingress: true, stops: []stop{{limit: 5 * s, known: never, want: 5 * s}, {after: s, limit: 5 * s, known: never, want: lateTimeout}}},
		"it has no ingress":                     {stops: []stop{stalled}},
		"it has no ingress, in a large cluster": {nodes: askAllBelow, stops: []stop{{known: never}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				open := func(self string) (*commandtest.Cluster, *Drains) {
					c := commandtest.New()
					c.Node("here", "192.0.2.1", model.RoleAgent)
					c.Node("there", "192.0.2.2", model.RoleAgent)
					c.Must(&command.SetNode{Node: "id-there", Ingress: &tc.ingress})
					for i := range tc.nodes {
						c.Node(fmt.Sprint("n", i), fmt.Sprint("198.51.100.", i), model.RoleAgent)
						c.Status(fmt.Sprint("n", i), model.NodeDown)
					}
					c.Deploy(web("/test/web"))
					quiet := slog.New(slog.DiscardHandler)
					routes := &Routes{Store: c.Store, Catalog: discovery.Watch(t.Context(), c.Store, nil), Proxy: lb.New(lb.Config{Log: quiet}), Log: quiet}
					go func() { _ = routes.Run(t.Context(), nil) }()
					return c, &Drains{Store: c.Store, Routes: routes, Proxy: routes.Proxy, Self: self, Log: quiet, Alive: func(string) bool { return true }}
				}
				ours, here := open("id-here")
				theirs, there := open("id-there")
				here.Client = pipedTo(t, there)
				for i, stop := range tc.stops {
					time.Sleep(stop.after)
					task, began := fmt.Sprint("t", i), time.Now()
					ours.Task(task, "/test/web", "here", 31000+i)
					theirs.Task(task, "/test/web", "here", 31000+i)
					ours.Stop(task)
					defer time.AfterFunc(stop.known, func() { theirs.Stop(task) }).Stop()
					there.Rules = func(ctx context.Context, _ *discovery.Table) error {
						return sleep.For(ctx, time.Until(began.Add(stop.inKernel)))
					}
					ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(stop.limit, model.DefaultDrain))
					here.Wait(ctx, task)
					cancel()
					if took := time.Since(began); took < stop.want || took > stop.want+s/2 {
						t.Errorf("stop %d took %s, want %s", i, took, stop.want)
					}
				}
			})
		})
	}
}

// pipedTo returns a client whose requests go to h through memory. Unlike throughMemory it streams.
func pipedTo(t *testing.T, h http.Handler) *http.Client {
	ln, srv := wiretest.NewPipes(), &http.Server{Handler: h}
	go func() { _ = srv.Serve(ln) }()
	t.Cleanup(func() { srv.Close() })
	return &http.Client{Transport: &http.Transport{DisableKeepAlives: true,
		DialTLSContext: func(context.Context, string, string) (net.Conn, error) { return ln.Dial(), nil }}}
}
