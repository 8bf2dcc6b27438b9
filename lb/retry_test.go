package lb

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// fragile starts backends whose process ends when it gets a request for /kill.
func fragile(t *testing.T, n int) (backends []Backend, killed *atomic.Int64) {
	killed = new(atomic.Int64)
	for i := range n {
		var srv *httptest.Server
		b, s := backend(t, fmt.Sprint(i), func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/kill" {
				killed.Add(1)
				srv.Listener.Close()
				panic(http.ErrAbortHandler)
			}
			io.WriteString(w, "ok")
		})
		srv = s
		backends = append(backends, b)
	}
	return backends, killed
}

func TestGetThatKillsItsProcessKillsNoOther(t *testing.T) {
	in := startIngress(t, Server{})
	bs, killed := fragile(t, 4)
	in.route(t, Options{}, bs...)
	if code, _ := in.get(t, "/kill"); code != 502 || killed.Load() != 1 {
		t.Errorf("status %d, and %d backends are dead, want 1", code, killed.Load())
	}
	if code, _ := in.get(t, "/"); code != 200 {
		t.Errorf("the others answer %d", code)
	}
}

// On a pooled connection nobody knows whether the backend got the request.
func TestGetThatKillsItsProcessOnPooledConnections(t *testing.T) {
	in := startIngress(t, Server{})
	bs, killed := fragile(t, 4)
	in.route(t, Options{}, bs...)
	for range 8 {
		in.get(t, "/")
	}
	if code, _ := in.get(t, "/kill"); code != 502 || killed.Load() > 2 {
		t.Errorf("status %d, and %d backends are dead, want 2 at most", code, killed.Load())
	}
}

func TestLostGetIsSentToOneMoreBackend(t *testing.T) {
	in := startIngress(t, Server{})
	var hits atomic.Int64
	var bs []Backend
	for i := range 4 {
		b, _ := backend(t, fmt.Sprint(i), func(w http.ResponseWriter, r *http.Request) {
			hits.Add(1)
			panic(http.ErrAbortHandler)
		})
		bs = append(bs, b)
	}
	in.route(t, Options{}, bs...)
	if code, _ := in.get(t, "/"); code != 502 || hits.Load() != 2 {
		t.Errorf("status %d after %d backends, want 2", code, hits.Load())
	}
}

func TestSlowGetRunsOnce(t *testing.T) {
	in := startIngress(t, Server{})
	var hits atomic.Int64
	var bs []Backend
	for i := range 3 {
		b, _ := backend(t, fmt.Sprint(i), func(w http.ResponseWriter, r *http.Request) {
			hits.Add(1)
			<-r.Context().Done()
		})
		bs = append(bs, b)
	}
	in.route(t, Options{ResponseTimeout: 50 * time.Millisecond}, bs...)
	if code, _ := in.get(t, "/"); code != 504 || hits.Load() != 1 {
		t.Errorf("status %d after %d runs", code, hits.Load())
	}
}

// withoutDescriptors runs do while this process can open no file.
func withoutDescriptors(t *testing.T, do func()) {
	t.Helper()
	var was unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &was); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: was.Max}); err != nil {
		t.Fatal(err)
	}
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &was)
	do()
}

func TestNodeWithoutDescriptorsBlamesNoBackend(t *testing.T) {
	in := startIngress(t, Server{})
	in.route(t, Options{}) // opens the client's connection
	in.get(t, "/")
	b, _ := backend(t, "a", named("a"))
	in.route(t, Options{}, b)
	withoutDescriptors(t, func() {
		if code, _ := in.get(t, "/"); code != 503 {
			t.Errorf("got %d", code)
		}
	})
	if code, _ := in.get(t, "/"); code != 200 {
		t.Errorf("then %d", code)
	}
	if s := in.Targets()[0]; !s.Ejected.IsZero() {
		t.Errorf("the backend is ejected until %v", s.Ejected)
	}
	if n := in.Counts().Services["svc"].Releases["r1"].Failed; n != 0 {
		t.Errorf("the release has %d failures", n)
	}
}

func TestPortOutlivesLackOfDescriptors(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	in.route(t, Options{}, b)
	addr := serveTCP(t, &TCPServer{Proxy: in.Proxy, Service: "svc"})
	early, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(early)
	withoutDescriptors(t, func() {
		if err := unix.Connect(early, &unix.SockaddrInet4{Port: int(addr.Port()), Addr: addr.Addr().As4()}); err != nil {
			t.Error(err)
		}
		time.Sleep(2 * acceptPause)
	})
	resp, err := http.Get("http://" + addr.String())
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
}

// serveTCP runs s on a port of its own until the test ends.
func serveTCP(t *testing.T, s *TCPServer) netip.AddrPort {
	t.Helper()
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.Listener, s.drain = l, time.Millisecond
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := s.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return netip.MustParseAddrPort(l.Addr().String())
}

func TestTooLargeBodyEjectsNobody(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body) })
	in.route(t, Options{MaxBodyBytes: 100}, b)
	chunked := io.MultiReader(strings.NewReader(strings.Repeat("x", 200)))
	if code, _ := in.do(t, in.request(t, "POST", "/", chunked)); code != 413 {
		t.Errorf("got %d", code)
	}
	if s := in.Targets()[0]; !s.Ejected.IsZero() {
		t.Errorf("the backend is ejected until %v", s.Ejected)
	}
}
