package lb

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"appliance/raft/model"
)

// echoApp starts a backend for gRPC that returns what it gets.
func echoApp(t *testing.T) *httptest.Server {
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		buf := make([]byte, 100)
		for err := http.NewResponseController(w).Flush(); err == nil; {
			var n int
			n, err = r.Body.Read(buf)
			_, _ = w.Write(buf[:n])
			_ = http.NewResponseController(w).Flush()
		}
	}))
	srv.Config.Protocols = onlyHTTP2()
	srv.Start()
	t.Cleanup(srv.Close)
	return srv
}

func onlyHTTP2() *http.Protocols {
	var p http.Protocols
	p.SetUnencryptedHTTP2(true)
	return &p
}

// echoStream starts such a backend, and a call of it.
func echoStream(t *testing.T, between func(app net.Addr) string) (srv *httptest.Server, messages io.Writer, resp *http.Response) {
	t.Helper()
	in, srv := startIngress(t, Server{}), echoApp(t)
	in.route(t, Options{}, Backend{ID: "a", Addr: between(srv.Listener.Addr())})
	messages, resp = in.call(t)
	return srv, messages, resp
}

// call begins a stream of gRPC.
func (in *ingress) call(t *testing.T) (messages io.Writer, resp *http.Response) {
	t.Helper()
	body, messages := io.Pipe()
	r, err := http.NewRequestWithContext(t.Context(), "POST", "http://"+in.addr+"/", body)
	if err != nil {
		t.Fatal(err)
	}
	r.Host = "app"
	r.Header.Set("Content-Type", "application/grpc")
	client := &http.Transport{Protocols: onlyHTTP2()}
	t.Cleanup(client.CloseIdleConnections)
	if resp, err = client.RoundTrip(r); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { resp.Body.Close() })
	return messages, resp
}

func say(t *testing.T, to io.Writer, answers io.Reader) {
	t.Helper()
	_, _ = io.WriteString(to, "ping")
	if _, err := io.ReadFull(answers, make([]byte, 4)); err != nil {
		t.Fatal(err)
	}
}

// The client of a stream may send nothing until it gets an answer.
func TestGRPCStreamEndsWithItsApp(t *testing.T) {
	app, messages, resp := echoStream(t, net.Addr.String)
	say(t, messages, resp.Body)
	app.CloseClientConnections()
	ended := make(chan error, 1)
	go func() {
		_, err := resp.Body.Read(make([]byte, 1))
		ended <- err
	}()
	select {
	case err := <-ended:
		if err == nil || err == io.EOF {
			t.Error("the stream looks complete:", err)
		}
	case <-time.After(20 * time.Second):
		t.Error("the client still waits")
	}
}

// An app may do nothing for some seconds: its node acknowledges.
func TestGRPCStreamSurvivesAPauseOfTheApp(t *testing.T) {
	t.Parallel()
	var answers sync.Mutex // held: the app is silent
	_, messages, resp := echoStream(t, func(app net.Addr) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			c, err := l.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			up, err := net.Dial("tcp", app.String())
			if err != nil {
				return
			}
			defer up.Close()
			go func() { _, _ = io.Copy(up, c) }()
			buf := make([]byte, 1<<10)
			for {
				n, err := up.Read(buf)
				answers.Lock()
				_, werr := c.Write(buf[:n])
				answers.Unlock()
				if err != nil || werr != nil {
					return
				}
			}
		}()
		return l.Addr().String()
	})
	say(t, messages, resp.Body)
	answers.Lock()
	time.AfterFunc(3*unackedTimeout, answers.Unlock)
	say(t, messages, resp.Body)
}

func TestGRPCStreamGoesToTheNextBackend(t *testing.T) {
	in, app, dead := startIngress(t, Server{}), echoApp(t), echoApp(t)
	dead.Close()
	in.route(t, Options{}, Backend{ID: "a", Addr: dead.Listener.Addr().String()}, Backend{ID: "b", Addr: app.Listener.Addr().String()})
	for range 2 {
		messages, resp := in.call(t)
		if resp.StatusCode != http.StatusOK {
			t.Fatal(resp.Status)
		}
		say(t, messages, resp.Body)
	}
}

// Counts of failures end deployments, so no visitor may be able to cause one.
func TestVisitorsCannotMakeAReleaseFail(t *testing.T) {
	const grpc = "POST / HTTP/1.1\r\nHost: app\r\nContent-Type: application/grpc\r\n"
	answering := func(h func(net.Conn)) string {
		b, _ := backend(t, "a", func(w http.ResponseWriter, _ *http.Request) {
			c, _, _ := http.NewResponseController(w).Hijack()
			defer c.Close()
			h(c)
		})
		return b.Addr
	}
	grpcOnly := echoApp(t).Listener.Addr().String()
	unary := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body) }))
	unary.Config.Protocols = onlyHTTP2()
	unary.Start()
	t.Cleanup(unary.Close)
	eager := answering(func(c net.Conn) { io.WriteString(c, "\x00\x00\x00\x04\x00\x00\x00\x00\x00") }) // as grpc-go
	webSocket := answering(func(c net.Conn) {
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	})
	for name, c := range map[string]struct {
		app, request string
		rules        *model.Route
		status       int
	}{
		"a page of an app for gRPC": {eager, "GET / HTTP/1.1\r\nHost: app\r\n\r\n", nil, 415},
		"the same with rules":       {eager, "GET / HTTP/1.1\r\nHost: app\r\n\r\n", &model.Route{Sticky: "lb"}, 415},
		"gRPC with bad chunks":      {unary.Listener.Addr().String(), grpc + "Transfer-Encoding: chunked\r\n\r\nzz\r\n", nil, 400},
		"gRPC with an upgrade":      {grpcOnly, grpc + "Connection: upgrade\r\nUpgrade: x\r\nContent-Length: 0\r\n\r\n", nil, 200},
		"a choice of protocols":     {webSocket, "GET / HTTP/1.1\r\nHost: app\r\nConnection: upgrade\r\nUpgrade: x, websocket\r\n\r\n", nil, 101},
	} {
		t.Run(name, func(t *testing.T) {
			in := startIngress(t, Server{})
			if in.route(t, Options{}, Backend{ID: "a", Addr: c.app}); c.rules != nil {
				in.rules(t, *c.rules, Backend{ID: "a", Addr: c.app})
			}
			conn, answer := dialWith(t, in.addr, c.request)
			if resp, err := http.ReadResponse(answer, nil); err != nil || resp.StatusCode != c.status {
				t.Fatal(resp, err)
			}
			conn.Close()
			wait(t, "the count", func() bool { return in.Counts().Services["svc"].Total().Requests == 1 })
			if n, ejected := in.Counts().Services["svc"].Total(), in.Targets()[0].Ejected; n.Errors > 0 || !ejected.IsZero() {
				t.Errorf("%d errors, ejected until %v", n.Errors, ejected)
			}
		})
	}
}
