package lb

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft/model"
)

// startEngine is an ingress that counts the requests that the engine hands over.
func startEngine(t *testing.T) (in *ingress, over *atomic.Int64) {
	over = new(atomic.Int64)
	in = startIngress(t, Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		over.Add(1)
		in.ServeHTTP(w, r)
	})})
	return in, over
}

// Each kind of response arrives whole, and in order, on one connection.
func TestEngineServesPlainRequests(t *testing.T) {
	in, over := startEngine(t)
	big := bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
	answers := map[string]string{
		"/length":  "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
		"/chunks":  "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-T\r\n\r\n1;x\r\no\r\n1\r\nk\r\n0\r\nX-T: 1\r\n\r\n",
		"/none":    "HTTP/1.1 204 No Content\r\n\r\n",
		"/cached":  "HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n",
		"/early":   "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
		"/lines":   "HTTP/1.1 200 OK\nContent-Length: 2\n\nok",
		"/old":     "HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok",
		"/big":     fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(big), big),
		"/long":    "HTTP/1.1 200 OK\r\nX-Long: " + strings.Repeat("x", 100<<10) + "\r\nContent-Length: 2\r\n\r\nok",
		"/pieces":  "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
		"/closing": "HTTP/1.1 200 OK\r\nConnection: close, X-Hop\r\nX-Hop: 1\r\nContent-Length: 2\r\n\r\nok",
		"/rest":    "HTTP/1.1 200 OK\r\n\r\nok",
	}
	in.route(t, Options{ShowBackend: true}, scripted(t, answers))
	c, err := net.Dial("tcp", in.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	br := bufio.NewReader(c)
	for _, path := range []string{"/length", "/chunks", "/none", "/cached", "/early", "/lines", "/old", "/big", "/long", "/pieces", "/closing", "/length", "/rest"} {
		fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: app\r\n\r\n", path)
		resp, err := http.ReadResponse(br, nil)
		if err == nil && resp.StatusCode == 103 {
			resp, err = http.ReadResponse(br, nil)
		}
		if err != nil {
			t.Fatal(path, err)
		}
		body, err := io.ReadAll(resp.Body)
		want := "ok"
		switch path {
		case "/none", "/cached":
			want = ""
		case "/big":
			want = string(big)
		}
		if string(body) != want || err != nil || resp.Header.Get("X-Hop") != "" || len(resp.Header[requestID]) != 1 || resp.Header.Get(backendField) != "scripted" {
			t.Errorf("%s: %d bytes, %v, %v", path, len(body), err, resp.Header)
		}
		if resp.Close != (path == "/rest") {
			t.Errorf("%s: close %v", path, resp.Close)
		}
	}
	if n := over.Load(); n > 0 {
		t.Errorf("%d requests were handed over", n)
	}
	wait(t, "counts", func() bool { return in.Counts().Services["svc"].Total().Requests == 13 })
}

// scripted starts a backend with an answer for each path, in two pieces for /pieces.
func scripted(t *testing.T, answers map[string]string) Backend {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				for br := bufio.NewReader(c); ; {
					r, err := http.ReadRequest(br)
					if err != nil {
						return
					}
					answer := answers[r.URL.Path]
					if r.URL.Path == "/pieces" {
						for i := range len(answer) {
							_, _ = io.WriteString(c, answer[i:i+1])
							time.Sleep(100 * time.Microsecond)
						}
						continue
					}
					_, _ = io.WriteString(c, answer)
					if r.URL.Path == "/rest" || r.URL.Path == "/closing" || r.URL.Path == "/old" {
						return
					}
				}
			}()
		}
	}()
	return Backend{ID: "scripted", Addr: l.Addr().String()}
}

// Requests that come together, or byte by byte, have their responses in order.
func TestEngineKeepsTheOrderOfRequests(t *testing.T) {
	in, over := startEngine(t)
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s%s", r.URL.Path, body)
	})
	in.route(t, Options{}, b)
	const text = "GET /1 HTTP/1.1\r\nHost: app\r\n\r\nPOST /2 HTTP/1.1\r\nHost: app\r\nContent-Length: 3\r\n\r\nabc" +
		"GET /3 HTTP/1.1\r\nHost: app\r\nConnection: close\r\n\r\n"
	for name, write := range map[string]func(io.Writer){
		"at once": func(w io.Writer) { _, _ = io.WriteString(w, text) },
		"by bytes": func(w io.Writer) {
			for i := range len(text) {
				_, _ = io.WriteString(w, text[i:i+1])
			}
		},
	} {
		c, err := net.Dial("tcp", in.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		go write(c)
		br := bufio.NewReader(c)
		for _, want := range []string{"/1", "/2abc", "/3"} {
			resp, err := http.ReadResponse(br, nil)
			if err != nil {
				t.Fatal(name, err)
			}
			if body, err := io.ReadAll(resp.Body); string(body) != want || err != nil {
				t.Errorf("%s: %q instead of %q, %v", name, body, want, err)
			}
		}
		if _, err := br.ReadByte(); err != io.EOF {
			t.Errorf("%s: the connection does not end: %v", name, err)
		}
	}
	if n := over.Load(); n > 0 {
		t.Errorf("%d requests were handed over", n)
	}
}

// A client that takes its time gets all bytes, and holds up nobody.
func TestEngineWaitsForSlowClients(t *testing.T) {
	in, over := startEngine(t)
	const size = 16 << 20
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/length" {
			w.Header().Set("Content-Length", fmt.Sprint(size))
		}
		_, _ = io.Copy(w, io.LimitReader(&pattern{}, size))
	})
	in.route(t, Options{}, b)
	h := sha256.New()
	_, _ = io.Copy(h, io.LimitReader(&pattern{}, size))
	want := string(h.Sum(nil))
	for _, path := range []string{"/length", "/chunks"} {
		resp, err := in.http.Do(in.request(t, "GET", path, nil))
		if err != nil {
			t.Fatal(err)
		}
		h.Reset()
		for n := range 8 {
			_, err = io.CopyN(h, resp.Body, size/8)
			if time.Sleep(5 * time.Millisecond); n == 4 {
				in.get(t, "/other")
			}
		}
		if string(h.Sum(nil)) != want || err != nil {
			t.Errorf("%s: other bytes, %v", path, err)
		}
		resp.Body.Close()
	}
	if n := over.Load(); n > 0 {
		t.Errorf("%d requests were handed over", n)
	}
}

// Whatever goes wrong with a backend, the request ends as it does without the engine.
func TestEngineLeavesFailuresToTheHandler(t *testing.T) {
	in, over := startEngine(t)
	var dropped atomic.Bool
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/drop" && !dropped.Swap(true) {
			panic(http.ErrAbortHandler)
		}
		_, _ = io.Copy(w, r.Body)
	})
	in.route(t, Options{}, b)
	in.get(t, "/") // leaves a connection
	if code, _ := in.get(t, "/drop"); code != 200 || over.Load() != 1 {
		t.Errorf("a broken connection: %d, %d handed over", code, over.Load())
	}
	if c := in.Counts().Services["svc"].Total(); c.Retried != 1 || c.Failed != 0 {
		t.Errorf("retried %d, failed %d", c.Retried, c.Failed)
	}
	gone, srv := backend(t, "gone", named("gone"))
	srv.Close()
	in.route(t, Options{}, gone)
	if code, _ := in.do(t, in.request(t, "POST", "/", strings.NewReader("x"))); code != 502 {
		t.Errorf("nothing listens: %d", code)
	}
	if s := in.Targets(); s[0].Ejected.IsZero() && s[len(s)-1].Ejected.IsZero() {
		t.Error("nobody is ejected")
	}
}

// Whenever a client or a backend leaves, nothing of the request remains.
func TestEngineForgetsNoConnection(t *testing.T) {
	in := startIngress(t, Server{crowded: 2})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/big":
			w.Header().Set("Content-Length", "1000000")
			_, _ = w.Write(make([]byte, 1000000))
		case "/chunks":
			for range 20 {
				_, _ = w.Write(make([]byte, 10000))
				_ = http.NewResponseController(w).Flush()
			}
		case "/broken":
			w.Header().Set("Content-Length", "1000000")
			_, _ = w.Write(make([]byte, 100000))
			panic(http.ErrAbortHandler)
		case "/wait":
			<-r.Context().Done()
		}
	})
	in.route(t, Options{}, b)
	in.get(t, "/")
	in.http.CloseIdleConnections()
	in.mu.Lock()
	e := in.engines[0]
	in.mu.Unlock()
	paths := []string{"/", "/big", "/chunks", "/broken", "/wait", "/"}
	var clients sync.WaitGroup
	for i := range 16 {
		clients.Go(func() {
			r := rand.New(rand.NewPCG(1, uint64(i)))
			for range 40 {
				c, err := net.Dial("tcp", in.addr)
				if err != nil {
					t.Error(err)
					return
				}
				text := fmt.Sprintf("GET %s HTTP/1.1\r\nHost: app\r\n\r\n", paths[r.IntN(len(paths))])
				if r.IntN(4) == 0 {
					text += text
				}
				_, _ = io.WriteString(c, text[:len(text)-r.IntN(2)*r.IntN(30)])
				_ = c.SetReadDeadline(time.Now().Add(time.Duration(r.IntN(5)) * time.Millisecond))
				_, _ = io.CopyN(io.Discard, c, r.Int64N(1200000))
				if r.IntN(3) == 0 {
					_ = c.(*net.TCPConn).CloseWrite()
				}
				c.Close()
			}
		})
	}
	clients.Wait()
	wait(t, "end of all", func() bool {
		n := int32(len(e.slots)) + int32(in.InFlight("a"))
		for _, w := range e.workers {
			n += w.clients.Load()
		}
		return n == 0
	})
	if code, _ := in.get(t, "/"); code != 200 {
		t.Errorf("then %d", code)
	}
}

// On a busy node a client may be gone before its request is looked at.
func TestClientLeavesBeforeItsRequestBegins(t *testing.T) {
	var proxy atomic.Pointer[Proxy]
	ended := make(chan struct{})
	in := startIngress(t, Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(ended)
		<-r.Context().Done()
		proxy.Load().ServeHTTP(w, r)
	})})
	proxy.Store(in.Proxy)
	in.Trust([]netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}) // the engine leaves such clients to Handler
	b, _ := backend(t, "a", func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-r.Context().Done():
		case <-time.After(10 * time.Second):
			t.Error("the backend still works on the request")
		}
	})
	in.route(t, Options{}, b)
	c, err := net.Dial("tcp", in.addr)
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: app\r\n\r\n")
	c.Close()
	<-ended
}

// lastRead calls a function before it says that a body has ended.
type lastRead func()

func (f lastRead) Read([]byte) (int, error) { f(); return 0, io.EOF }

// The end of an upload sets the time limit for the response, and must not undo that of a client that has left.
func TestClientLeavesAsItsUploadEnds(t *testing.T) {
	in := startIngress(t, Server{})
	uploaded := make(chan struct{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		uploaded <- struct{}{}
		select {
		case <-r.Context().Done():
		case <-time.After(10 * time.Second):
			t.Error("the backend still works on the request")
		}
	})
	in.route(t, Options{}, b)
	for i := 0; i < 300 && !t.Failed(); i++ {
		ctx, leave := context.WithCancel(t.Context())
		r := httptest.NewRequestWithContext(ctx, "POST", "/", io.MultiReader(bytes.NewReader(make([]byte, replayLimit+1)), lastRead(func() {
			<-uploaded
			leave()
			runtime.Gosched()
		})))
		r.Host, r.ContentLength = "app", replayLimit+1
		func() {
			defer func() { _ = recover() }() // http.ErrAbortHandler
			in.ServeHTTP(withDeadlines{httptest.NewRecorder()}, r)
		}()
		leave()
	}
}

type withDeadlines struct{ http.ResponseWriter }

func (withDeadlines) SetReadDeadline(time.Time) error { return nil }

// Clients of a crowded worker move to others between their requests.
func TestEngineUsesAllWorkers(t *testing.T) {
	in := startIngress(t, Server{crowded: 1})
	b, _ := backend(t, "a", named("a"))
	in.route(t, Options{}, b)
	in.get(t, "/")
	in.mu.Lock()
	workers := in.engines[0].workers
	in.mu.Unlock()
	stop := in.load(t, 32, func() *http.Request { return in.request(t, "GET", "/", nil) })
	wait(t, "clients of each worker", func() bool {
		return !slices.ContainsFunc(workers, func(w *worker) bool { return w.clients.Load() == 0 })
	})
	time.Sleep(50 * time.Millisecond)
	if ok, failures := stop(); ok == 0 || len(failures) > 0 {
		t.Errorf("%d good, %d failed: %v", ok, len(failures), failures)
	}
}

func TestEngineStopsInOrder(t *testing.T) {
	entered, release := make(chan struct{}), make(chan struct{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		entered <- struct{}{}
		<-release
		_, _ = io.WriteString(w, "done")
	})
	p := New(Config{})
	tab, _ := NewTable([]Route{{Host: "*", Service: "s"}}, []Service{{Name: "s", Backends: []Backend{b}}})
	p.Swap(tab)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() {
		ended <- (&Server{Handler: p, Proxy: p, HTTP: l, Direct: func() bool { return true }}).Run(ctx)
	}()
	got := make(chan string)
	go func() {
		resp, err := http.Get("http://" + l.Addr().String())
		if err != nil {
			got <- err.Error()
			return
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		got <- fmt.Sprintf("%s %v", body, resp.Close)
	}()
	<-entered
	cancel()
	wait(t, "listener to close", func() bool {
		c, err := net.Dial("tcp", l.Addr().String())
		if err == nil {
			c.Close()
		}
		return err != nil
	})
	close(release)
	if s := <-got; s != "done true" {
		t.Errorf("the request in progress: %s", s)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.engines) > 0 {
		t.Error("the proxy still knows the engine")
	}
}

// Limits of time and size are the most common rules, and cost nothing.
func TestEngineServesRoutesWithLimits(t *testing.T) {
	in, over := startEngine(t)
	b, _ := backend(t, "a", named("a"))
	limit := model.Duration(time.Minute)
	tab, err := NewTable([]Route{{Host: "app", Service: "svc", Options: Options{ResponseTimeout: limit.D(), MaxBodyBytes: 4},
		Rules: &model.Route{Host: "app", Timeout: &limit, MaxBody: 4.0 / (1 << 20)}}}, []Service{{Name: "svc", Backends: []Backend{b}}})
	if err != nil {
		t.Fatal(err)
	}
	in.Swap(tab)
	if code, _ := in.do(t, in.request(t, "POST", "/", strings.NewReader("1234"))); code != 200 || over.Load() != 0 {
		t.Errorf("%d, %d handed over", code, over.Load())
	}
	if code, _ := in.do(t, in.request(t, "POST", "/", strings.NewReader("12345"))); code != 413 {
		t.Error(code)
	}
}

// What the engine takes for a plain request, net/http takes for the same one, and the
// backend gets the same fields.
func FuzzPlainRequest(f *testing.F) {
	f.Add("GET", "a%2Fb?c", "Connection", "keep-alive", "X-Forwarded-For: a\r\nA:  b ")
	f.Add("POST", "", "content-length", "0", "x_real_ip: a\r\nX-Request-Id: 7")
	f.Add("GET", "//%", "Connection", "close", "Keep-Alive: 5\r\nProxy-Connection: a\r\nForwarded: b")
	f.Fuzz(func(t *testing.T, method, path, name, value, fields string) {
		b := fmt.Appendf(nil, "%s /%s HTTP/1.1\r\nHost: app\r\n%s: %s\r\n%s\r\n\r\n", method, path, name, value, fields)
		size := headEnd(b, 0)
		var h head
		if size == 0 || h.parse(b[:size]) != nil {
			return
		}
		var q plainRequest
		out, ok := q.read(&h, nil)
		_, by, routed := q.route()
		if !ok || !routed {
			return
		}
		r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(b[:size])))
		if err != nil {
			t.Fatalf("%q: %v", b[:size], err)
		}
		if r.Method != string(q.method) || r.Host != string(q.host) || r.URL.Path != by || max(q.length, 0) != r.ContentLength ||
			len(r.TransferEncoding) > 0 || r.Close != q.close || r.RequestURI != string(q.path) {
			t.Fatalf("%+v is %+v", q, r)
		}
		got, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(append(out, "\r\n"...))))
		if err != nil {
			t.Fatalf("%q: %v", out, err)
		}
		v := visitor{host: r.Host}
		want, added := v.outgoing(r), http.Header{}
		v.describe(added)
		maps.DeleteFunc(want, func(k string, _ []string) bool { return added[k] != nil || k == requestID && q.id == nil })
		delete(got.Header, "Content-Length")
		if !reflect.DeepEqual(got.Header, want) || got.RequestURI != r.RequestURI || got.Host != r.Host {
			t.Errorf("%q: %v, want %v", b[:size], got.Header, want)
		}
	})
}

// What the engine takes for a response, net/http takes for the same one, and the client
// gets the same fields.
func FuzzAnswer(f *testing.F) {
	f.Add("1 200 OK", "Connection", "close, A", "A: b\r\nKeep-Alive: 5\r\nContent-Length: 5")
	f.Add("1 200 OK", "Connection", "00 ,Upgrade", "00: a\nTe: b")
	f.Add("0 404", "Transfer-Encoding", "chunked", "X-Appliance-Backend: a")
	f.Add("1 304 Not Modified", "Transfer-Encoding", "chunked", "Content-Length: 5\nUpgrade: a")
	f.Fuzz(func(t *testing.T, status, name, value, fields string) {
		b := fmt.Appendf(nil, "HTTP/1.%s\r\n%s: %s\r\n%s\r\n\r\n", status, name, value, fields)
		size := headEnd(b, 0)
		var h head
		var a answer
		if size == 0 || h.parse(b[:size]) != nil || a.read(&h) != nil {
			return
		}
		ask := httptest.NewRequest("GET", "/", nil)
		r, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(b[:size])), ask)
		if err != nil {
			return // it is stricter with the numbers of versions and lengths
		}
		body := a.body(false)
		if r.StatusCode != a.status || len(r.TransferEncoding) > 0 && !a.chunked || !a.chunked && a.status >= 200 && r.ContentLength != max(body.left, -1) {
			t.Fatalf("%q: %+v is %+v", b[:size], a, r)
		}
		out := append(a.write(&h, nil, true), "\r\n"...)
		got, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(out)), ask)
		if err != nil {
			t.Fatalf("%q: %v", out, err)
		}
		r.Header["Connection"] = []string{string(a.hops)} // ReadResponse has removed it
		stripHops(r.Header)
		delete(r.Header, backendField)
		if a.chunked {
			delete(r.Header, "Content-Length")
		}
		if !reflect.DeepEqual(got.Header, r.Header) {
			t.Errorf("%q: %v, want %v", b[:size], got.Header, r.Header)
		}
	})
}
