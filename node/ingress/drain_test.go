package ingress

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"appliance/discovery"
	"appliance/lb"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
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
