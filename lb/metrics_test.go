package lb

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"appliance/raft/model"
)

// A client that does not read its metrics does not stop the log.
func TestSlowReaderOfMetrics(t *testing.T) {
	log := NewAccessLog("mm1")
	for i := range maxRoutes + 10 { // more than fits into any buffer
		log.count(&Access{Route: strconv.Itoa(i), Status: 200})
	}
	r, w := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = log.WriteMetrics(w)
	}()
	if _, err := r.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	log.count(&Access{Route: "a", Status: 200})
	r.Close()
	<-done
	if n := len(log.routes); n > maxRoutes {
		t.Errorf("%d routes", n)
	}
}

// After thousands of releases the newest are still counted.
func TestOldReleasesAreForgotten(t *testing.T) {
	p := New(Config{})
	for i := range maxReleases + 10 {
		tab, err := NewTable(nil, []Service{{Name: "svc", Backends: []Backend{{ID: "a", Addr: "127.0.0.1:1", Release: strconv.Itoa(i)}}}})
		if err != nil {
			t.Fatal(err)
		}
		p.Swap(tab)
	}
	last := strconv.Itoa(maxReleases + 9)
	p.ledger.row("svc", last).observe(&outcome{status: 200}, time.Now())
	if got := p.Counts().Services["svc"].Releases[last].Requests; got != 1 || len(p.ledger.rows) > maxReleases {
		t.Errorf("%d requests, %d rows", got, len(p.ledger.rows))
	}
}

func TestMetrics(t *testing.T) {
	in := startIngress(t, Server{})
	log := NewAccessLog("mm1")
	in.cfg.Access = log
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/none" {
			w.WriteHeader(404)
		}
	})
	in.route(t, Options{}, b)
	for _, path := range []string{"/", "/", "/none"} {
		in.get(t, path)
	}
	var out strings.Builder
	want := []string{`appliance_ingress_requests_total{service="svc",release="r1",code="2xx"} 2`, `code="4xx"} 1`, `appliance_ingress_failed_total{service="svc",release="r1"} 0`,
		`appliance_ingress_response_seconds_bucket{service="svc",release="r1",le="+Inf"} 3`, `appliance_ingress_response_seconds_count{service="svc",release="r1"} 3`}
	wait(t, "three requests", func() bool {
		out.Reset()
		if err := in.Counts().WriteMetrics(&out); err != nil {
			t.Fatal(err)
		}
		return strings.Contains(out.String(), want[4])
	})
	ctx, stop := context.WithCancel(t.Context())
	stop()
	if err := errors.Join(log.Run(ctx, io.Discard), log.WriteMetrics(&out)); err != nil {
		t.Fatal(err)
	}
	want = append(want, `appliance_ingress_route_requests_total{route="app",release="r1",code="2xx"} 2`,
		`appliance_ingress_route_duration_seconds_count{route="app",release="r1"} 3`,
		// so that the first errors are an increase
		`appliance_ingress_route_requests_total{route="app",release="r1",code="5xx"} 0`, `appliance_ingress_requests_total{service="svc",release="r1",code="5xx"} 0`,
		`appliance_ingress_failed_total{service="svc",release=""} 0`)
	for _, line := range want {
		if !strings.Contains(out.String(), line+"\n") {
			t.Errorf("no %s in\n%s", line, out.String())
		}
	}
}

func TestDurationsOfRoutes(t *testing.T) {
	log := NewAccessLog("mm1")
	for _, d := range []time.Duration{5 * time.Millisecond, 120 * time.Millisecond, time.Minute} {
		log.count(&Access{Route: "a/b", Release: "1", Status: 200, Duration: d})
	}
	log.count(&Access{Route: "a/b", Release: "1", Status: 101, Duration: time.Hour})
	var out strings.Builder
	if err := log.WriteMetrics(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`le="0.005"} 1`, `le="0.1"} 1`, `le="0.25"} 2`, `le="10"} 2`, `le="+Inf"} 3`, `_sum{route="a/b",release="1"} 60.125`} {
		if !strings.Contains(out.String(), want+"\n") {
			t.Errorf("no %s in\n%s", want, &out)
		}
	}
}

func TestLogHasPathsAsTheyCame(t *testing.T) {
	for name, rules := range map[string]model.Route{"engine": {}, "net/http": {Sticky: "lb"}} {
		in := startIngress(t, Server{})
		log := NewAccessLog("mm1")
		in.cfg.Access = log
		in.rules(t, rules, three(t)...)
		in.get(t, "/a%2Fb?secret")
		in.get(t, "/") // on the same connection, so the first has ended
		ctx, stop := context.WithCancel(t.Context())
		stop()
		var out strings.Builder
		if err := log.Run(ctx, &out); err != nil || !strings.Contains(out.String(), `"path":"/a%2Fb"`) {
			t.Errorf("%s: %s%v", name, &out, err)
		}
	}
}
