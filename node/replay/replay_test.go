package replay_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/replay"
	"appliance/raft/wire/wiretest"
)

// echo answers with the request, so that one that is taken for another shows. It counts those that net/http's server has read.
func echo(read *int) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, ok := w.(http.Flusher); ok {
			*read++
		}
		if r.URL.Path == "/slow" {
			select {
			case <-r.Context().Done():
			case <-time.After(5 * time.Second):
			}
		}
		body, err := io.ReadAll(r.Body)
		w.Header().Set("X-Path", r.URL.Path)
		w.Header().Set("X-Length", fmt.Sprint(r.ContentLength))
		if strings.HasPrefix(r.URL.Path, "/missing") {
			w.WriteHeader(http.StatusNotFound)
		}
		fmt.Fprintf(w, "%s %s %s %s %v %s %q %v %v", r.Method, r.RequestURI, r.URL, r.Host, r.Header, r.Proto, body, err, r.Context().Err())
	})
}

type exchange struct {
	server  *http.Server
	pipes   *wiretest.Pipes
	stopped chan error
	read    int
}

func newExchange(known bool) *exchange {
	e := &exchange{pipes: wiretest.NewPipes(), stopped: make(chan error, 1)}
	e.server = &http.Server{Handler: echo(&e.read), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute}
	ln := net.Listener(e.pipes)
	if known {
		ln = replay.Listen(ln, e.server, func(r *http.Request) bool { return !strings.HasPrefix(r.URL.Path, "/never") })
	}
	go func() { e.stopped <- e.server.Serve(ln) }()
	return e
}

// say sends pieces on one connection and returns the responses.
func (e *exchange) say(t *testing.T, pieces ...string) string {
	t.Helper()
	client := e.pipes.Dial()
	var raw bytes.Buffer
	done := make(chan struct{})
	go func() {
		_, _ = io.Copy(&raw, client)
		close(done)
	}()
	for _, p := range pieces {
		_, _ = io.WriteString(client, p) // the server may have closed it
		synctest.Wait()
	}
	client.Close()
	<-done
	var out strings.Builder
	for in := bufio.NewReader(&raw); ; {
		resp, err := http.ReadResponse(in, nil)
		if err != nil {
			fmt.Fprintln(&out, "end:", err)
			return out.String()
		}
		body, err := io.ReadAll(resp.Body)
		if date, err := http.ParseTime(resp.Header.Get("Date")); err == nil && time.Since(date).Abs() < time.Minute {
			resp.Header.Set("Date", "now")
		}
		fmt.Fprintln(&out, resp.Status, resp.Header, resp.ContentLength, resp.Close, string(body), err)
	}
}

func (e *exchange) stop(t *testing.T) {
	e.server.Close()
	if err := <-e.stopped; err != http.ErrServerClosed {
		t.Error(err)
	}
}

// put returns a request with a body.
func put(target, body string) string {
	return fmt.Sprintf("PUT %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", target, len(body), body)
}

const known = "GET /a?b=%20 HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n"

func TestRepeatedRequestsAreNotReadAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newExchange(true)
		defer e.stop(t)
		e.say(t, known, "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nab", known, known)
		e.say(t, known, known)
		e.say(t, "GET /slow HTTP/1.1\r\nHost: x\r\n\r\n", "G", "ET /b HTTP/1.1\r\nHost: x\r\n\r\n", known, known) // early
		if e.read != 4 {
			t.Errorf("net/http has read %d requests", e.read)
		}
		e.say(t, put("/b", "cd"), put("/b/c?d=e&f", "ef"), put("/", "123"), put("/c", "456"), put("/c%20", "789"), put("/c%20", "789"))
		if e.read != 6 { // one with another length, one with a path that net/http must read
			t.Errorf("net/http has read %d requests", e.read)
		}
	})
}

// A server that stops lets clients have the responses that are in progress, but does not wait for those that do not read.
func TestStopWithRepeatedRequest(t *testing.T) {
	for _, reads := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			e := newExchange(true)
			client := e.pipes.Dial()
			defer client.Close()
			in := bufio.NewReader(client)
			const slow = "GET /slow HTTP/1.1\r\nHost: x\r\n\r\n"
			for range 2 {
				synctest.Wait()
				_, _ = io.WriteString(client, slow)
				if resp, err := http.ReadResponse(in, nil); err != nil {
					t.Fatal(err)
				} else if _, err := io.Copy(io.Discard, resp.Body); err != nil {
					t.Fatal(err)
				}
			}
			_, _ = io.WriteString(client, slow)
			synctest.Wait()
			began := time.Now()
			go func() {
				if reads {
					resp, err := http.ReadResponse(in, nil)
					if err != nil || resp.StatusCode != http.StatusOK {
						t.Errorf("%+v %v", resp, err)
					}
				}
			}()
			if err := e.server.Shutdown(t.Context()); err != nil {
				t.Error(err)
			}
			if took := time.Since(began); took > 2*time.Second {
				t.Errorf("it took %v", took)
			}
			if err := <-e.stopped; err != http.ErrServerClosed {
				t.Error(err)
			}
			if e.read != 1 {
				t.Errorf("net/http has read %d requests", e.read)
			}
		})
	}
}

// Whatever a client sends, it gets the responses that net/http's server alone would give.
func FuzzSameAsNetHTTP(f *testing.F) {
	for _, stream := range []string{
		known + "|" + known + "|" + known,
		known + "|" + known + known + "|" + known + "|" + known,
		known + "|GE|" + known[2:] + "|" + known,
		known + "|" + known + "GE|" + known[2:] + "|" + known,
		known + "|" + known + "POST / HTTP/1.1\r\n|" + known + "|" + known,
		known + "|" + known + "X|" + known + "|" + known,
		known + "|" + known + "GET / HTTP/1.1\r\nHost: y\r\n|\r\n" + known + "|" + known + "|" + known,
		known + "|GET / HTTP/1.1\nHost: y\n\n" + known + "|" + known,
		known + "|POST / HTTP/1.1\r\nHost: y\r\nContent-Length: " + fmt.Sprint(len(known)) + "\r\n\r\n|" + known + "|" + known,
		known + "|POST / HTTP/1.1\r\nHost: y\r\nTransfer-Encoding: chunked\r\n\r\n|" + known + "|0\r\n\r\n|" + known,
		known + "|GET / HTTP/1.1\r\nHost: y\r\nContent-Length: 3\r\n\r\n|abc|" + known,
		"GET / HTTP/1.0\r\n\r\n|GET / HTTP/1.0\r\n\r\n",
		"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n|GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
		"GET / HTTP/1.1\r\nHost: y\r\nConnection: close\r\n\r\n|" + known,
		"HEAD / HTTP/1.1\r\nHost: y\r\n\r\n|HEAD / HTTP/1.1\r\nHost: y\r\n\r\n",
		"GET /missing HTTP/1.1\r\nHost: y\r\n\r\n|GET /missing HTTP/1.1\r\nHost: y\r\n\r\n",
		"GET /never HTTP/1.1\r\nHost: y\r\n\r\n|GET /never HTTP/1.1\r\nHost: y\r\n\r\n",
		"GET / HTTP/1.1\r\nHost: y\r\nExpect: 100-continue\r\n\r\n|GET / HTTP/1.1\r\nHost: y\r\nExpect: 100-continue\r\n\r\n",
		put("/a%0D%0Ab:%20c%0A", "") + "|" + put("/a%0D%0Ab:%20c%0A", "") + "|" + put("/%20", "") + "|" + put("/%20", ""),
		"OPTIONS * HTTP/1.1\r\nHost: y\r\n\r\n|" + known,
		put("/a", "bc") + "|" + put("//b/../c?d=e&f?", "") + "|" + put("//b/../c?d=e&f?", "de") + "|" + put("/?", "de") + "|" + put("/??", "de") + "|" + put("/never", "de") + "|" + put("/missing?x", "de"),
		put("/a", "bc") + "|" + put("/a", "bc")[:40] + "|" + put("/a", "bc")[40:] + "|" + put("/a", "bc") + put("/a", "bc") + "|" + put("/a", "bcd"),
		put("/a", "bc") + "|" + put("http://y/a", "bc") + "|" + put("*", "bc") + "|" + put("", "bc") + "|" + put("/%", "bc") + "|" + put("/a#b", "bc") + "|" + put("/a b", "bc"),
		put("/a", "bc") + "|" + put("/a", "b\r\n\r\n") + "|" + strings.Replace(put("/a", "bc"), "PUT", "put", 1) + "|" + strings.Replace(put("/a", "bc"), "PUT ", "PUT  ", 1),
		"\r\n" + known + "|" + known,
		known + "|\r\n" + known + "|" + known,
		"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n|G|" + known[1:] + "|" + known + "|" + known,
		"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n|" + known + "|" + known + "|" + known,
	} {
		f.Add(stream)
	}
	f.Fuzz(func(t *testing.T, stream string) {
		pieces := strings.Split(stream, "|")
		if len(pieces) > 16 || len(stream) > 4<<10 {
			return
		}
		pieces = slices.DeleteFunc(pieces, func(p string) bool { return p == "" })
		synctest.Test(t, func(t *testing.T) {
			plain, tested := newExchange(false), newExchange(true)
			defer plain.stop(t)
			defer tested.stop(t)
			for range 2 { // the second connection begins with requests that are known
				if want, got := plain.say(t, pieces...), tested.say(t, pieces...); got != want {
					t.Errorf("%q:\n%s\nwant\n%s", pieces, got, want)
				}
			}
		})
	})
}
