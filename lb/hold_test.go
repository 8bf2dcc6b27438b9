package lb

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft/model"
)

func TestPausedRequestsWait(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	pause := func(p *model.Pause) {
		t.Helper()
		tab, err := NewTable([]Route{{Host: "app", Service: "svc", Pause: p}}, []Service{{Name: "svc", Backends: []Backend{b}}})
		if err != nil {
			t.Fatal(err)
		}
		in.Swap(tab)
	}
	pause(&model.Pause{Until: time.Now().Add(time.Hour)})
	got := make(chan int)
	for range 3 {
		go func() {
			code, _ := in.get(t, "/")
			got <- code
		}()
	}
	wait(t, "three requests that wait", func() bool { return in.held.Load() == 3 })
	pause(&model.Pause{Until: time.Now().Add(time.Hour)}) // another table, the same pause
	select {
	case code := <-got:
		t.Fatalf("%d during the pause", code)
	case <-time.After(50 * time.Millisecond):
	}
	pause(nil)
	for range 3 {
		if code := <-got; code != 200 {
			t.Errorf("%d after the pause", code)
		}
	}
	pause(&model.Pause{Until: time.Now().Add(100 * time.Millisecond)}) // ends by itself
	if code, _ := in.get(t, "/"); code != 200 || in.held.Load() != 0 {
		t.Errorf("%d, %d requests wait", code, in.held.Load())
	}
	pause(&model.Pause{Page: "Back at ten."})
	if code, body := in.get(t, "/"); code != 503 || !strings.Contains(body, "Back at ten.") {
		t.Errorf("%d %s", code, body)
	}
}

// Visitors who may not pass take no places of those who wait, and a request counts once.
func TestOnlyVisitorsWhoMayPassWait(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	swap := func(rules model.Route, p *model.Pause) {
		t.Helper()
		tab, err := NewTable([]Route{{Host: "app", Service: "svc", Pause: p, Rules: &rules}}, []Service{{Name: "svc", Backends: []Backend{b}}})
		if err != nil {
			t.Fatal(err)
		}
		in.Swap(tab)
	}
	long := &model.Pause{Until: time.Now().Add(time.Hour)}
	swap(model.Route{DenyIPs: []string{"127.0.0.1"}}, long)
	if code, _ := in.get(t, "/"); code != 403 {
		t.Errorf("%d for an address that is denied", code)
	}
	limited := model.Route{RateLimit: &model.RateLimit{PerSecond: 0.001, Burst: 2}}
	swap(limited, long)
	got := make(chan int)
	for range 5 {
		go func() {
			code, _ := in.get(t, "/")
			got <- code
		}()
	}
	for range 2 {
		if code := <-got; code != 429 {
			t.Errorf("%d above the limit", code)
		}
	}
	wait(t, "three requests that wait", func() bool { return in.held.Load() == 3 })
	swap(limited, nil)
	for range 3 {
		if code := <-got; code != 200 {
			t.Errorf("%d after the pause", code)
		}
	}
}

func TestPausesMakeNoReleaseSlow(t *testing.T) {
	p := New(Config{})
	x := exchange{p: p, start: time.Now(), held: time.Hour, out: outcome{status: 200, headAfter: time.Hour + time.Millisecond}}
	x.finish()
	if slowest := p.ledger.row("", "").snapshot().Latency.Quantile(1); slowest > time.Minute {
		t.Errorf("%s", slowest)
	}
}

// When Paused says so, the app has no request and gets none: its database can be switched. A WebSocket stays.
func TestPausedTellsWhenTheAppIsQuiet(t *testing.T) {
	in := startIngress(t, Server{})
	var begun, ended atomic.Int64
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "" {
			c, _, _ := http.NewResponseController(w).Hijack()
			defer c.Close()
			fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
			_, _ = io.Copy(c, c)
			return
		}
		time.Sleep(time.Duration(begun.Add(1)%3) * time.Millisecond)
		ended.Add(1)
	})
	pause := func(p *model.Pause) {
		tab, err := NewTable([]Route{{Host: "app", Service: "svc", Pause: p}, {Host: "other", Service: "other"}},
			[]Service{{Name: "svc", Backends: []Backend{b}}, {Name: "other"}})
		if err != nil {
			t.Fatal(err)
		}
		in.Swap(tab)
	}
	quiet := func() bool {
		paused, requests := in.Paused(func(service string) bool { return service == "svc" })
		return paused && requests == 0
	}
	pause(nil)
	socket, err := net.Dial("tcp", in.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	fmt.Fprint(socket, "GET / HTTP/1.1\r\nHost: app\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
	if resp, err := http.ReadResponse(bufio.NewReader(socket), nil); err != nil || resp.StatusCode != 101 || quiet() {
		t.Fatal(resp, err, quiet())
	}
	var n atomic.Int64
	stop := in.load(t, 8, func() *http.Request {
		r := in.request(t, "GET", "/", nil)
		r.Close = n.Add(1)%3 == 0 // new connections begin at the engine
		return r
	})
	for range 50 {
		from := begun.Load()
		wait(t, "requests", func() bool { return begun.Load() > from+20 })
		pause(&model.Pause{Until: time.Now().Add(time.Hour)})
		wait(t, "the pause", quiet)
		done := ended.Load()
		time.Sleep(5 * time.Millisecond)
		if begun.Load() != done {
			t.Errorf("%d requests were at the app during the pause", begun.Load()-done)
		}
		pause(nil)
	}
	if _, failures := stop(); len(failures) > 0 {
		t.Error(failures)
	}
}
