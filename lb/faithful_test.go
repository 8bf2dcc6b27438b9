package lb

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/textproto"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

// exchanged is what came of the bytes of a client.
type exchanged struct {
	status int
	line   string // the request line that the backend got
	open   bool   // the connection takes another request
}

// send sends text as it is, and then a second request.
func send(t *testing.T, to load, text string, heads <-chan string) (got exchanged) {
	t.Helper()
	c, err := to.dial()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	for len(heads) > 0 {
		<-heads
	}
	_, _ = io.WriteString(c, text)
	br := bufio.NewReader(c)
	resp, err := http.ReadResponse(br, nil)
	if err != nil {
		return got
	}
	_, _ = io.Copy(io.Discard, resp.Body)
	got.status = resp.StatusCode
	select {
	case head := <-heads:
		got.line, _, _ = strings.Cut(head, "\r\n")
	default:
	}
	if resp.Close {
		return got
	}
	_, _ = io.WriteString(c, "GET /second HTTP/1.1\r\nHost: app\r\n\r\n")
	if resp, err = http.ReadResponse(br, nil); err == nil {
		got.open = resp.StatusCode == 200
	}
	return got
}

// faithful are requests and what must come of them. Without a line they must be refused,
// and the connection must not be used again.
var faithful = []struct {
	name, request string
	want          exchanged
	others        bool // nginx and HAProxy do the same
}{
	{"escapes and reserved characters", "GET /a%2Fb|c?x=|%7c HTTP/1.1\r\nHost: app\r\n\r\n", exchanged{200, "GET /a%2Fb|c?x=|%7c HTTP/1.1", true}, true},
	{"dots and slashes", "GET //a/../b//c/. HTTP/1.1\r\nHost: app\r\n\r\n", exchanged{200, "GET //a/../b//c/. HTTP/1.1", true}, true},
	{"an empty query", "GET /a? HTTP/1.1\r\nHost: app\r\n\r\n", exchanged{200, "GET /a? HTTP/1.1", true}, true},
	{"a URL", "GET http://app/a|b HTTP/1.1\r\nHost: app\r\n\r\n", exchanged{200, "GET /a|b HTTP/1.1", true}, false},
	{"a body", "POST /a HTTP/1.1\r\nHost: app\r\nContent-Length: 3\r\n\r\nabc", exchanged{200, "POST /a HTTP/1.1", true}, true},
	{"chunks", "POST /a HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n", exchanged{200, "POST /a HTTP/1.1", true}, true},
	{"neither path nor URL", "GET app:80 HTTP/1.1\r\nHost: app\r\n\r\n", exchanged{}, true},
	{"a host as path", "GET host:80 HTTP/1.1\r\nHost: app\r\n\r\n", exchanged{status: 400}, true},
	{"a fragment", "GET /a#b HTTP/1.1\r\nHost: app\r\n\r\n", exchanged{status: 400}, false},
	{"length and chunks", "POST /a HTTP/1.1\r\nHost: app\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", exchanged{}, true},
	{"chunks in HTTP/1.0", "POST /a HTTP/1.0\r\nHost: app\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", exchanged{}, true},
	{"two lengths", "POST /a HTTP/1.1\r\nHost: app\r\nContent-Length: 0\r\nContent-Length: 5\r\n\r\n", exchanged{}, true},
	{"a signed length", "POST /a HTTP/1.1\r\nHost: app\r\nContent-Length: +0\r\n\r\n", exchanged{}, true},
	{"a folded line", "GET /a HTTP/1.1\r\nHost: app\r\nX: a\r\n b\r\n\r\n", exchanged{}, false},
	{"a space before the colon", "POST /a HTTP/1.1\r\nHost: app\r\nContent-Length : 3\r\n\r\nabc", exchanged{}, true},
	{"no host", "GET /a HTTP/1.1\r\n\r\n", exchanged{}, false},
	{"two hosts", "GET /a HTTP/1.1\r\nHost: app\r\nHost: other\r\n\r\n", exchanged{}, false},
	{"malformed chunks", "POST /a HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: chunked\r\n\r\nxyz\r\n", exchanged{status: 400}, true},
	{"a malformed later chunk", "POST /a HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nab\r\n0\r\n\r\n", exchanged{status: 400}, true},
	{"another coding", "POST /a HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", exchanged{}, false},
}

// fits reports whether that came of a request, or what is as safe.
func (want exchanged) fits(got exchanged, exactly bool) bool {
	if want.line != "" {
		return got == want
	}
	return !got.open && (got.status == want.status || want.status == 0 || !exactly)
}

// Bytes pass as they came, and nobody can see the end of a request elsewhere.
func TestRequestsAreTakenAsTheRFCSays(t *testing.T) {
	in := startIngress(t, Server{})
	b, heads := recorder(t)
	in.route(t, Options{}, b)
	ways, others := in.ways(t), peers(t, b.Addr)
	std := httptest.NewServer(tunedReverseProxy(b.Addr))
	defer std.Close()
	for _, c := range faithful {
		for _, way := range ways {
			if got := send(t, way, c.request, heads); !c.want.fits(got, true) {
				t.Errorf("%s: %+v: %+v, want %+v", c.name, way, got, c.want)
			}
		}
		for _, p := range others {
			if got := send(t, load{addr: p.http}, c.request, heads); c.others && !c.want.fits(got, false) {
				t.Errorf("%s: %s: %+v, want %+v", c.name, p.name, got, c.want)
			}
		}
		got := send(t, load{addr: std.Listener.Addr().String()}, c.request, heads)
		if differs := slices.Contains(notNetHTTP, c.name); c.want.fits(got, false) == differs {
			t.Errorf("%s: net/http: %+v; we have %+v, and expected a difference: %t", c.name, got, c.want, differs)
		}
	}
}

// notNetHTTP are the requests of faithful with which net/http's ReverseProxy does something else.
var notNetHTTP = []string{"escapes and reserved characters", "a URL", "neither path nor URL", "a host as path", "a fragment", "length and chunks", "a folded line"}

// ways returns how HTTP/1 clients reach the proxy: at the engine, and by TLS at net/http's server.
func (in *ingress) ways(t testing.TB) []load {
	return []load{{addr: in.addr}, {addr: in.listenTLS(t), tls: true}}
}

// The app gets a target as it came, without scheme and host, or nothing. That does not depend on the way.
func FuzzTarget(f *testing.F) {
	for _, seed := range []string{"/a%2Fb|c?x=|%7c", "//a/../b", "/%", "/\xff?%", "app:80", "*", "http://app", "HTTP://app?a/b", "http://u@app/a|b", "ftp://app/a", "/a#b"} {
		f.Add(seed)
	}
	in := startIngress(f, Server{})
	b, heads := recorder(f)
	in.route(f, Options{}, b)
	ways := in.ways(f)
	authority := regexp.MustCompile(`^(?i:https?)://[^/?]*/?`)
	f.Fuzz(func(t *testing.T, target string) {
		if strings.Contains(target, "\n") || len(target) > 4<<10 {
			return
		}
		text := "GET " + target + " HTTP/1.1\r\nHost: app\r\n\r\n"
		got := send(t, ways[0], text, heads)
		if other := send(t, ways[1], text, heads); got.line != other.line {
			t.Fatalf("%q: %+v, by TLS %+v", target, got, other)
		}
		want := authority.ReplaceAllLiteralString(target, "/")
		if got.line != "" && (got.line != "GET "+want+" HTTP/1.1" || want[0] != '/') || got.line == "" && got.status == 200 {
			t.Fatalf("%q: %+v", target, got)
		}
	})
}

// Malformed chunks are a bad request, which ends its connection and is not complete for the app.
func FuzzChunkedRequest(f *testing.F) {
	for _, seed := range []string{"xyz\r\n", "1\r\nab\r\n", "1\r\na\r\n", "1\na\n", "1;a\nb\r\n", "-1\r\n", "1 \r\na\r\n", "ffffffffffffffffff\r\n", "0\r\nno trailer\r\n"} {
		f.Add(seed)
	}
	in := startIngress(f, Server{})
	b, heads := recorder(f)
	in.route(f, Options{}, b)
	ways := in.ways(f)
	f.Fuzz(func(t *testing.T, chunks string) {
		text := "POST /a HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks + "0\r\n\r\n"
		r, _ := http.ReadRequest(bufio.NewReader(io.MultiReader(strings.NewReader(text), iotest.ErrReader(os.ErrDeadlineExceeded))))
		if _, err := io.Copy(io.Discard, r.Body); err == nil || errors.Is(err, os.ErrDeadlineExceeded) || strings.Contains(err.Error(), "trailer") || len(chunks) > 2<<10 {
			return // well-formed, as far as it has come
		}
		for _, way := range ways {
			if got := send(t, way, text, heads); got != (exchanged{status: 400}) {
				t.Fatalf("%q: %+v: %+v", chunks, way, got)
			}
		}
	})
}

// However the bytes of a connection arrive, net/http's server gets no request whose end is doubtful.
func FuzzRequests(f *testing.F) {
	for i, first := range faithful {
		f.Add([]byte(faithful[i%6].request+first.request), uint8(i))
	}
	f.Fuzz(func(t *testing.T, sent []byte, piece uint8) {
		var pieces []io.Reader
		for p := range slices.Chunk(sent, int(piece)+1) {
			pieces = append(pieces, bytes.NewReader(p))
		}
		passed, _ := io.ReadAll(&requests{in: io.MultiReader(pieces...)})
		if rest, _ := bytes.CutSuffix(passed, []byte("?\n\n")); !bytes.HasPrefix(sent, rest) {
			t.Fatalf("%q became %q", sent, passed)
		}
		left := bytes.NewReader(passed)
		for br := bufio.NewReader(left); ; {
			raw := bytes.TrimLeft(passed[len(passed)-left.Len()-br.Buffered():], "\r\n")
			left.Reset(raw)
			br.Reset(left)
			r, err := http.ReadRequest(br)
			if err != nil || r.ProtoMajor != 1 {
				return
			}
			_, fields, _ := bytes.Cut(raw, []byte("\n"))
			h, _ := textproto.NewReader(bufio.NewReader(bytes.NewReader(fields))).ReadMIMEHeader()
			if h["Transfer-Encoding"] != nil && (h["Content-Length"] != nil || r.ProtoMinor == 0) {
				t.Fatalf("the server gets %q of %q", raw, sent)
			}
			if _, err := io.Copy(io.Discard, r.Body); err != nil || h["Upgrade"] != nil { // it closes the connection
				return
			}
		}
	})
}

// Some servers want a length with each DELETE, and do not take none for 0.
func TestLengthZeroArrives(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header["Content-Length"]) })
	in.route(t, Options{}, b)
	for _, also := range []string{"", "Te: trailers\r\n"} { // with this net/http's server gets it
		c, err := net.Dial("tcp", in.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		_, _ = io.WriteString(c, "DELETE /a HTTP/1.1\r\nHost: app\r\nContent-Length: 0\r\nConnection: close\r\n"+also+"\r\n")
		if got, _ := io.ReadAll(c); !strings.HasSuffix(string(got), "[0]") {
			t.Errorf("with %q: %s", also, got)
		}
	}
}

// recorder starts a backend that keeps its connections, and returns the heads that it gets.
func recorder(t testing.TB) (b Backend, heads <-chan string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	got := make(chan string, 10)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go record(c, got)
		}
	}()
	return Backend{ID: "recorder", Addr: l.Addr().String()}, got
}

func record(c net.Conn, got chan<- string) {
	defer c.Close()
	var seen bytes.Buffer
	br := bufio.NewReader(io.TeeReader(c, &seen))
	for {
		r, err := http.ReadRequest(br)
		if err != nil {
			return
		}
		line, _, _ := strings.Cut(seen.String(), "\r\n")
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			return
		}
		got <- line
		seen.Reset()
		fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
	}
}

// slowApp answers with a known length, in pieces of the sizes in the query. It sends each when next says so.
func slowApp(t testing.TB) (b Backend, next chan<- struct{}) {
	asked := make(chan struct{})
	b, _ = backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		var sizes []int
		_ = json.Unmarshal([]byte(r.URL.RawQuery), &sizes)
		length := 0
		for _, n := range sizes {
			length += n
		}
		w.Header().Set("Content-Length", strconv.Itoa(length))
		w.Header().Set("X-Accel-Buffering", "no") // nginx collects answers by default
		for i, n := range sizes {
			_ = http.NewResponseController(w).Flush()
			select {
			case <-asked:
			case <-r.Context().Done():
				return
			}
			_, _ = w.Write(bytes.Repeat([]byte{byte(i)}, n))
		}
	})
	return b, asked
}

// readInPieces asks slowApp for the next piece only when it has got the one before.
func readInPieces(from load, next chan<- struct{}, sizes []int, patience time.Duration) error {
	c, err := from.dial()
	if err != nil {
		return err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(patience))
	query, _ := json.Marshal(sizes)
	fmt.Fprintf(c, "GET /?%s HTTP/1.1\r\nHost: app\r\n%s\r\n", query, from.fields)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return err
	}
	for i, n := range sizes {
		select {
		case next <- struct{}{}:
		case <-time.After(patience):
			return fmt.Errorf("the app does not wait for piece %d", i)
		}
		got := make([]byte, n)
		if _, err := io.ReadFull(resp.Body, got); err != nil || bytes.Count(got, []byte{byte(i)}) != n {
			return fmt.Errorf("piece %d is not as it was sent: %v", i, err)
		}
	}
	return nil
}

// A proxy must not collect an answer before it passes it on, however long it will be.
func FuzzSlowAnswer(f *testing.F) {
	for _, last := range []uint32{1, spliceFrom - 3, 3 * spliceFrom} {
		f.Add(uint32(0), uint32(0), uint32(0), last-1)
		f.Add(last, uint32(0), last, uint32(0))
	}
	in := startIngress(f, Server{})
	b, next := slowApp(f)
	in.route(f, Options{}, b)
	ways := append(in.ways(f), load{addr: in.addr, fields: "Te: trailers\r\n"}) // handed over
	f.Fuzz(func(t *testing.T, a, b, c, d uint32) {
		var sizes []int
		for _, n := range []uint32{a, b, c, d} {
			sizes = append(sizes, int(n%(2<<20))+1)
		}
		for _, way := range ways {
			if err := readInPieces(way, next, sizes, 20*time.Second); err != nil {
				t.Fatalf("%v: %+v: %v", sizes, way, err)
			}
		}
	})
}

// So it is by HTTP/2, and with nginx and HAProxy. net/http's ReverseProxy waits until its buffer is full.
func TestSlowAnswerOfKnownLengthArrivesInPieces(t *testing.T) {
	in := startIngress(t, Server{})
	b, next := slowApp(t)
	in.route(t, Options{}, b)
	h2, others := in.serveTLS(t), peers(t, b.Addr)
	for _, length := range []int{4, spliceFrom, 3 * spliceFrom} {
		sizes := []int{1, 1, 1, length - 3}
		for _, p := range others {
			if err := readInPieces(load{addr: p.http}, next, sizes, 20*time.Second); err != nil {
				t.Errorf("%s: %d bytes: %v", p.name, length, err)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		r, _ := http.NewRequestWithContext(ctx, "GET", fmt.Sprintf("https://app/?[1,1,1,%d]", sizes[3]), nil)
		resp, err := h2.RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		for _, n := range sizes {
			next <- struct{}{}
			if _, err := io.ReadFull(resp.Body, make([]byte, n)); err != nil || resp.ProtoMajor != 2 {
				t.Fatalf("%s: %d bytes: %v", resp.Proto, length, err)
			}
		}
	}
	std := httptest.NewServer(tunedReverseProxy(b.Addr))
	defer std.Close()
	if readInPieces(load{addr: std.Listener.Addr().String()}, next, []int{1, 1}, 300*time.Millisecond) == nil {
		t.Error("net/http does not collect answers any more")
	}
}
