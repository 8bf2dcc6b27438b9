package lb

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"golang.org/x/sys/unix"
)

// lateWriter is a connection to an app that has answered and closed it before it gets more
// than the first piece of a request.
type lateWriter struct {
	*net.TCPConn
	t     *testing.T
	begun bool
}

func (c *lateWriter) Write(b []byte) (int, error) {
	if c.begun {
		raw, err := c.SyscallConn()
		if err != nil {
			return 0, err
		}
		wait(c.t, "the end of the connection", func() bool {
			const tcpClose = 7
			state := uint8(tcpClose)
			_ = raw.Control(func(fd uintptr) {
				if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
					state = info.State
				}
			})
			return state == tcpClose
		})
	}
	c.begun = true
	return c.TCPConn.Write(b)
}

// Many apps answer an upload that they do not want, and close the connection at once. The
// kernel resets it then, since there is more to read.
func TestAnswerOfAppThatReadsNoMore(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	in := startIngress(t, Server{})
	in.route(t, Options{}, Backend{ID: "a", Addr: l.Addr().String()})
	for _, size := range []int{3 * ioBuffer, replayLimit, 1 << 20} {
		for range 20 { // of a large body the proxy reads the answer meanwhile
			to, err := net.Dial("tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			from, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			go func() {
				_, _ = from.Read(make([]byte, 1))
				_, _ = io.WriteString(from, "HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\n\r\nno")
				from.Close()
			}()
			in.mu.Lock()
			for _, target := range in.targets {
				target.put(newUpstream(&lateWriter{TCPConn: to.(*net.TCPConn), t: t}))
			}
			in.mu.Unlock()
			c := upload(t, in.addr, fmt.Sprintf("Content-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size)))
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			if err != nil {
				t.Fatalf("%d bytes: %v", size, err)
			}
			if body, err := io.ReadAll(resp.Body); resp.StatusCode != 413 || string(body) != "no" || err != nil {
				t.Fatalf("%d bytes: %d %q, %v", size, resp.StatusCode, body, err)
			}
		}
	}
}

// upload sends a request for which the engine is not enough.
func upload(t *testing.T, addr, rest string) net.Conn {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	go io.WriteString(c, "POST / HTTP/1.1\r\nHost: app\r\nTE: trailers\r\n"+rest)
	return c
}

// After a response that came early, the rest of the request's body must not be taken for
// another request, however late the client sends it.
func TestNoRequestAfterAnEarlyAnswer(t *testing.T) {
	in := startIngress(t, Server{})
	for what, answer := range map[string]string{"an answer": "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nno", "an interrupted request": ""} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				_, _ = c.Read(make([]byte, ioBuffer))
				_, _ = io.WriteString(c, answer)
				if answer == "" {
					c.Close()
				}
				defer c.Close()
			}
		}()
		in.route(t, Options{}, Backend{ID: what, Addr: l.Addr().String()})
		for _, rest := range []string{"Content-Length: 100000\r\n\r\nx", "Transfer-Encoding: chunked\r\n\r\n10000\r\nx"} {
			c := upload(t, in.addr, rest)
			br := bufio.NewReader(c)
			resp, err := http.ReadResponse(br, nil)
			if err != nil {
				t.Errorf("%s, %q: %v", what, rest, err)
				continue
			}
			_, _ = io.Copy(io.Discard, resp.Body)
			if _, err := br.ReadByte(); !resp.Close || isTimeout(err) {
				t.Errorf("%s, %q: %s, and the server waits for another request: %v", what, rest, resp.Status, err)
			}
		}
	}
}

// The response timeout is for the head of a response. One that begins before the end of its
// request may go on for longer.
func TestResponseOutlastsItsRequest(t *testing.T) {
	const timeout = 30 * time.Millisecond
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		rc := http.NewResponseController(w)
		_ = rc.EnableFullDuplex()
		_ = rc.Flush()
		_, _ = io.Copy(io.Discard, r.Body)
		<-time.After(4 * timeout)
		_, _ = io.WriteString(w, "late")
	})
	in.route(t, Options{ResponseTimeout: timeout}, b)
	body, end := io.Pipe()
	resp, err := in.http.Do(in.request(t, "POST", "/", body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	end.Close()
	if got, err := io.ReadAll(resp.Body); string(got) != "late" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}

// An app may accept another protocol before it has the body of the request, after which that
// begins.
func TestUpgradeBeforeTheEndOfTheRequest(t *testing.T) {
	in := startIngress(t, Server{})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	in.route(t, Options{}, Backend{ID: "a", Addr: l.Addr().String()})
	c := upload(t, in.addr, "Connection: upgrade\r\nUpgrade: echo\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n")
	app, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer app.Close()
	_ = app.SetDeadline(time.Now().Add(10 * time.Second))
	from := bufio.NewReader(app)
	r, err := http.ReadRequest(from)
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.ReadFull(r.Body, make([]byte, 1))
	_, _ = io.WriteString(app, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\nhi")
	_ = c.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if n, _ := c.Read(make([]byte, 1)); n > 0 {
		t.Error("the client was told before the end of its request")
	}
	_, _ = io.WriteString(c, "0\r\n\r\nhello")
	if _, err := io.ReadAll(r.Body); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len("hello"))
	if _, err := io.ReadFull(from, got); string(got) != "hello" || err != nil {
		t.Fatalf("%q, %v", got, err)
	}
}

// An app may answer while the client exceeds the limit of the route.
func TestAnswerToTooLargeBody(t *testing.T) {
	in := startIngress(t, Server{})
	answered := make(chan struct{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		rc := http.NewResponseController(w)
		_ = rc.EnableFullDuplex()
		_, _ = r.Body.Read(make([]byte, 1))
		w.Header().Set("Content-Length", "0") // with a body, the proxy would write before the client does
		w.WriteHeader(http.StatusForbidden)
		_ = rc.Flush()
		answered <- struct{}{}
	})
	in.route(t, Options{MaxBodyBytes: 1}, b)
	for range 20 {
		c := upload(t, in.addr, "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n")
		<-answered
		_, _ = io.WriteString(c, "1\r\nx\r\n0\r\n\r\n")
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || resp.StatusCode != http.StatusForbidden && resp.StatusCode != http.StatusRequestEntityTooLarge {
			t.Error(resp, err)
		}
	}
}

// An HTTP/2 client that sends a long body must not be reset together with a response that comes
// before the end.
func TestEarlyAnswerIsNoReset(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, "early") })
	upload := func() (reset bool) {
		c, err := net.Dial("tcp", in.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(10 * time.Second))
		_, _ = io.WriteString(c, preface)
		f := http2.NewFramer(c, c)
		_ = f.WriteSettings()
		_ = f.WriteHeaders(uploadHead())
		for ended := false; ; {
			frame, err := f.ReadFrame()
			if err != nil {
				t.Fatal(err)
			}
			switch frame := frame.(type) {
			case *http2.RSTStreamFrame:
				return true
			case *http2.DataFrame:
				if frame.StreamEnded() && !ended {
					return true
				}
				if !ended { // the response is complete by its length: the client gives up
					ended = true
					time.Sleep(20 * time.Millisecond)
					_ = f.WriteRSTStream(1, http2.ErrCodeCancel)
					_ = f.WritePing(false, [8]byte{})
				}
			case *http2.PingFrame:
				return false
			}
		}
	}
	for name, limit := range map[string]int64{"by the ingress": 1000, "by the app": 0} {
		in.route(t, Options{MaxBodyBytes: limit}, b)
		for tries := 0; upload(); tries++ {
			if tries == 5 { // a busy machine may be later than streamLinger
				t.Errorf("an early answer %s comes with a reset", name)
				break
			}
		}
	}
}

// uploadHead begins a large POST by HTTP/2.
func uploadHead() http2.HeadersFrameParam {
	var block bytes.Buffer
	enc := hpack.NewEncoder(&block)
	for _, h := range [][2]string{{":method", "POST"}, {":path", "/"}, {":scheme", "http"}, {":authority", "app"}, {"content-length", "1000000"}} {
		_ = enc.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
	}
	return http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true}
}
