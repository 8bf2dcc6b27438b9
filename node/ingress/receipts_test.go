package ingress

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"appliance/lb"
	"appliance/raft/model"
	"appliance/raft/state"
)

// Requests that a release answers with 500 are failures, though the proxy did
// its part.
func TestReceiptCountsErrorsOfTheRelease(t *testing.T) {
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) }))
	t.Cleanup(app.Close)
	proxy := lb.New(lb.Config{Log: slog.New(slog.DiscardHandler)})
	serve := func(release string) {
		table, err := lb.NewTable([]lb.Route{{Host: "web", Service: "/test/web"}}, []lb.Service{{Name: "/test/web", Backends: []lb.Backend{
			{ID: "t" + release, Addr: strings.TrimPrefix(app.URL, "http://"), Release: release}}}})
		if err != nil {
			t.Fatal(err)
		}
		proxy.Swap(table)
	}
	ask := func(n int) {
		for range n {
			r := httptest.NewRequest("GET", "/", nil)
			r.Host = "web"
			proxy.ServeHTTP(httptest.NewRecorder(), r)
		}
	}
	serve("1")
	ask(30)
	r := &Receipts{Store: state.New(), Local: proxy, Log: slog.New(slog.DiscardHandler)}
	d := &model.Deployment{ID: "d1", App: "/test/web", From: 1, To: 2, StartedAt: time.Now()}
	r.Begin(d)
	ask(10)
	serve("2")
	ask(336)
	if got := r.Traffic(t.Context(), d, 1); got.New.Requests != 336 || got.New.Failed != 336 || got.Old.Failed != 10 || got.Before.Failed != 30 {
		t.Errorf("traffic %+v", got)
	}
	if got := r.Finish(d); got.Requests != 346 || got.Failed != 336 {
		t.Errorf("%d requests, %d failed", got.Requests, got.Failed)
	}
}

// The requests of the previous release are the measure for the new one.
func TestVisitorsWhoLeftBeforeADeploymentDoNotCountInIt(t *testing.T) {
	before, now := lb.Count{Requests: 100000, Canceled: 950}, lb.Count{Requests: 101000, Canceled: 960, Errors: 5}
	if got := served(since(now, before)); got.Requests != 990 || got.Failed != 5 {
		t.Errorf("%d of %d have failed, want 5 of 990", got.Failed, got.Requests)
	}
}
