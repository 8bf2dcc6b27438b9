package ingress

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/lb"
	"appliance/raft/model"
)

func listenAsEarlier(t *testing.T, e Earlier) net.Listener {
	t.Helper()
	ln, err := e.Listen()
	if err != nil {
		t.Fatal(err)
	}
	return ln
}

// A process that another one has replaced sends a stopping task nothing new, and says when
// the last request on it has ended.
func TestEarlierProcessesFinishTheirRequests(t *testing.T) {
	answer := make(chan struct{})
	app := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-answer }))
	defer app.Close()
	proxy := lb.New(lb.Config{Log: slog.New(slog.DiscardHandler)})
	table, err := lb.NewTable([]lb.Route{{Host: "*", Service: "web"}},
		[]lb.Service{{Name: "web", Backends: []lb.Backend{{ID: "a", Addr: app.Listener.Addr().String()}}}})
	if err != nil {
		t.Fatal(err)
	}
	proxy.Swap(table)
	get := func() int {
		w := httptest.NewRecorder()
		proxy.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		return w.Code
	}

	e := Earlier{Dir: t.TempDir()}
	e.withdraw(t.Context(), "a")() // there is none
	ctx, end := context.WithCancel(t.Context())
	stopped, ended := make(chan struct{}), make(chan error, 1)
	ln := listenAsEarlier(t, e)
	go func() { ended <- e.Serve(ctx, ln, proxy, func() { close(stopped) }) }()
	got := make(chan int, 1)
	go func() { got <- get() }()
	for proxy.InFlight("a") == 0 {
		time.Sleep(time.Millisecond)
	}
	successor := &Drains{Proxy: lb.New(lb.Config{Log: slog.New(slog.DiscardHandler)}), Earlier: e}
	for app, want := range map[string]int64{"web": 1, "other": 0} {
		for tries := 0; successor.paused(ctx, pausedRequest{App: app}).Requests != want; tries++ {
			if tries == 5 { // a busy machine may be later than earlierTimeout
				t.Fatalf("a pause of %s does not wait for %d requests", app, want)
			}
		}
	}
	drained := make(chan struct{})
	wait := e.withdraw(t.Context(), "a")
	go func() { wait(); close(drained) }()
	if code := get(); code != http.StatusServiceUnavailable {
		t.Errorf("a new request was answered with %d", code)
	}
	select {
	case <-drained:
		t.Error("drained with a request in progress")
	case <-time.After(50 * time.Millisecond):
	}
	close(answer)
	<-drained
	if code := <-got; code != http.StatusOK {
		t.Errorf("the request was answered with %d", code)
	}
	e.Stop()
	<-stopped
	end()
	if err := <-ended; err != nil {
		t.Error(err)
	}
	e.withdraw(t.Context(), "a")()
}

// A pause is for replacing instances, and may outlast the process in which requests wait.
func TestHeldRequestsOfEarlierProcessesGoOn(t *testing.T) {
	app := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer app.Close()
	table := func(pause *model.Pause, tasks ...string) *lb.Table {
		web := lb.Service{Name: "web"}
		for _, id := range tasks {
			web.Backends = append(web.Backends, lb.Backend{ID: id, Addr: app.Listener.Addr().String()})
		}
		rules := &model.Route{Timeout: new(model.Duration(time.Minute)), CORS: &model.CORS{Origins: []string{"*"}}}
		out, err := lb.NewTable([]lb.Route{{Host: "*", Service: "web", Pause: pause, Rules: rules, Options: lb.Options{ShowBackend: true}}}, []lb.Service{web})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	quiet := lb.Config{Log: slog.New(slog.DiscardHandler)}
	old, routes, e := lb.New(quiet), &Routes{Proxy: lb.New(quiet), Log: quiet.Log}, Earlier{Dir: t.TempDir()}
	paused := table(&model.Pause{Until: time.Now().Add(time.Hour)}, "a")
	old.Swap(paused)
	routes.swap(paused, 1)
	ctx, end := context.WithTimeout(t.Context(), time.Minute)
	var parts sync.WaitGroup
	defer parts.Wait()
	defer end()
	ln := listenAsEarlier(t, e)
	parts.Go(func() { e.Follow(ctx, routes) }) // the successor may be the first
	parts.Go(func() { _ = e.Serve(ctx, ln, old, nil) })
	e.withdraw(ctx, "a")()
	next := table(nil, "a", "b") // made before a was to stop
	defer time.AfterFunc(50*time.Millisecond, func() { routes.swap(next, 2) }).Stop()
	for range 4 {
		w := httptest.NewRecorder()
		old.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/", nil))
		if got := w.Header().Get("X-Appliance-Backend"); got != "b" {
			t.Fatalf("%d from %q", w.Code, got)
		}
	}
	if _, err := readTable(strings.NewReader(`{"routes":[{"host":"*","service":"web","rules":{"laterGuard":true}}]}`), nil); err == nil {
		t.Error("a rule of a later version is ignored")
	}
}
