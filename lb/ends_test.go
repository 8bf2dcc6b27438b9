package lb

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"appliance/raft/model"
)

// dialWith begins a connection with text. What is not over in ten seconds fails.
func dialWith(t *testing.T, addr, text string) (net.Conn, *bufio.Reader) {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(10 * time.Second))
	io.WriteString(c, text)
	return c, bufio.NewReader(c)
}

func TestRequestForAServiceThatIsRemovedMeanwhile(t *testing.T) {
	entered := make(chan struct{})
	var in *ingress
	in = startIngress(t, Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Body = &firstRead{r.Body, entered}
		in.ServeHTTP(w, r)
	})})
	b, _ := backend(t, "a", named("a"))
	in.rules(t, model.Route{Sticky: "lb"}, b)
	c, answer := dialWith(t, in.addr, "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 10000\r\n\r\n")
	<-entered
	empty, _ := NewTable(nil, nil)
	in.Swap(empty)
	c.Write(make([]byte, 10000))
	if resp, err := http.ReadResponse(answer, nil); err != nil || resp.StatusCode != http.StatusServiceUnavailable {
		t.Error(resp, err)
	}
}

// firstRead closes began when it is read.
type firstRead struct {
	io.ReadCloser
	began chan struct{}
}

func (f *firstRead) Read(p []byte) (int, error) {
	if f.began != nil {
		close(f.began)
		f.began = nil
	}
	return f.ReadCloser.Read(p)
}

// Also a request that the proxy answers itself must not keep its connection for ever.
func TestBodyThatNeverComes(t *testing.T) {
	in := startIngress(t, Server{stall: 100 * time.Millisecond})
	in.rules(t, model.Route{AllowIPs: []string{"192.0.2.1"}})
	for _, head := range []string{"POST / HTTP/1.1\r\nHost: unknown", "POST / HTTP/1.1\r\nHost: app", "OPTIONS * HTTP/1.1\r\nHost: app"} {
		for _, length := range []string{"Content-Length: 10000", "Transfer-Encoding: chunked"} {
			_, answer := dialWith(t, in.addr, head+"\r\n"+length+"\r\n\r\n")
			if got, err := io.ReadAll(answer); err != nil || len(got) == 0 {
				t.Errorf("%q with %s: %q, %v", head, length, got, err)
			}
		}
	}
}

func TestHalfAResponseDoesNotLookComplete(t *testing.T) {
	for name, version := range map[string]string{"the app dies, and the client knows no chunks": "1.0", "the client closes its side": "1.1"} {
		t.Run(name, func(t *testing.T) {
			die := make(chan struct{})
			b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
				io.WriteString(w, "half")
				w.(http.Flusher).Flush()
				select {
				case <-die:
				case <-r.Context().Done():
				}
				panic(http.ErrAbortHandler)
			})
			in := startIngress(t, Server{})
			in.rules(t, model.Route{Sticky: "lb"}, b)
			c, answer := dialWith(t, in.addr, "GET / HTTP/"+version+"\r\nHost: app\r\n\r\n")
			resp, err := http.ReadResponse(answer, nil)
			if err != nil {
				t.Fatal(err)
			}
			if version == "1.0" {
				close(die)
			} else {
				c.(halfCloser).CloseWrite()
			}
			if got, err := io.ReadAll(resp.Body); err == nil {
				t.Errorf("it got %q without an error", got)
			}
		})
	}
}

// When the process ends, the machine may no longer have the address to which the client is connected.
func TestServerThatEndsClosesUpgradedConnections(t *testing.T) {
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		c, _, _ := http.NewResponseController(w).Hijack()
		defer c.Close()
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		io.Copy(io.Discard, c)
	})
	in := &ingress{Proxy: New(Config{})}
	in.route(t, Options{}, b)
	in.Linger(10 * time.Millisecond)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- (&Server{Handler: in.Proxy, Proxy: in.Proxy, HTTP: l}).Run(ctx) }()
	_, answer := dialWith(t, l.Addr().String(), "GET / HTTP/1.1\r\nHost: app\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	if resp, err := http.ReadResponse(answer, nil); err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatal(resp, err)
	}
	stop()
	if _, err := io.ReadAll(answer); err != nil || <-ended != nil {
		t.Error(err)
	}
}
