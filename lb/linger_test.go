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
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
)

// Python's http.client and many others read only when they have sent the whole request.
func TestClientThatReadsAfterItsUpload(t *testing.T) {
	const size = 20 << 20
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no", http.StatusRequestEntityTooLarge) })
	length := fmt.Sprintf("Content-Length: %d\r\n\r\n", size)
	for by, limit := range map[string]int64{"the ingress": 1000, "the app": 0} {
		in.route(t, Options{MaxBodyBytes: limit}, b)
		for _, way := range in.ways(t) {
			for _, head := range []string{length, "Connection: close\r\n" + length, "Expect: 100-continue\r\n" + length,
				fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n", size)} {
				c, err := way.dial()
				if err != nil {
					t.Fatal(err)
				}
				_ = c.SetDeadline(time.Now().Add(time.Minute))
				_, err = io.Copy(c, io.MultiReader(strings.NewReader("POST / HTTP/1.1\r\nHost: app\r\n"+head), io.LimitReader(zeros{}, size)))
				if answer, _ := io.ReadAll(c); err != nil || !bytes.Contains(answer, []byte("HTTP/1.1 413 ")) {
					t.Errorf("refused by %s, TLS %v, %q: %.40q, %v", by, way.tls, head, answer, err)
				}
				c.Close()
			}
		}
	}
}

// An app that streams may send its head instead of 100 Continue.
func TestAppReadsTheExpectedBodyAfterItsHead(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		c, buffered, err := http.NewResponseController(w).Hijack() // net/http itself gives the body up after such a head
		if err != nil {
			t.Error(err)
			return
		}
		defer c.Close()
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", r.ContentLength)
		_, _ = io.CopyN(c, buffered, r.ContentLength)
	})
	in.route(t, Options{}, b)
	c, answers := dialWith(t, in.addr, "POST / HTTP/1.1\r\nHost: app\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n")
	resp, err := http.ReadResponse(answers, nil)
	if err != nil || resp.StatusCode != http.StatusContinue {
		t.Fatal(resp, err)
	}
	_, _ = io.WriteString(c, "body")
	for err == nil && resp.StatusCode == http.StatusContinue {
		resp, err = http.ReadResponse(answers, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(resp.Body); string(got) != "body" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}

// An HTTP/2 client that neither sends its body nor takes the early answer keeps no connection to the app.
func TestUnreadEarlyAnswerEnds(t *testing.T) {
	in := startIngress(t, Server{})
	in.unread = 50 * time.Millisecond
	asked := make(chan struct{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, _ *http.Request) {
		close(asked)
		_, _ = io.WriteString(w, "early")
	})
	in.route(t, Options{}, b)
	c, _ := dialWith(t, in.addr, preface)
	f := http2.NewFramer(c, c)
	_ = f.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	_ = f.WriteHeaders(uploadHead())
	<-asked
	wait(t, "the end of the request", func() bool { return in.InFlight("a") == 0 })
}

// A database that refuses a large packet says so and closes, while its client still sends.
func TestTunnelPassesDataBeforeAReset(t *testing.T) {
	in, addr, l := startTunnel(t)
	for _, header := range []int{0, 1} { // with one, the engine hands over
		in.route(t, Options{}, Backend{ID: fmt.Sprint(header), Addr: l.Addr().String(), ProxyProtocol: header})
		missed := 0
		for round := range 100 {
			client, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			go func() { _, _ = io.Copy(client, zeros{}) }()
			app, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			_, _ = io.CopyN(io.Discard, app, 1<<20)
			_, _ = io.WriteString(app, "too large\n")
			app.Close()
			_ = client.SetReadDeadline(time.Now().Add(10 * time.Second))
			got, err := bufio.NewReader(client).ReadString('\n')
			client.Close()
			if err == nil {
				continue
			}
			if missed++; missed > 2*header { // a busy machine may be later than resetDelay
				t.Fatalf("PROXY header %d, round %d: %q, %v", header, round, got, err)
			}
		}
	}
}

// halfClosable is an end of a net.Pipe whose peer is not told of CloseWrite.
type halfClosable struct{ net.Conn }

func (halfClosable) CloseWrite() error { return nil }

// finished is one that has nothing more to say.
type finished struct{ halfClosable }

func (finished) Read([]byte) (int, error) { return 0, io.EOF }

// After a half-close the other direction lasts as long as bytes move, and not much longer.
func TestHalfClosedRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, a := net.Pipe()
		b, app := net.Pipe()
		go relay(finished{halfClosable{a}}, halfClosable{b})
		go func() {
			for range 60 {
				time.Sleep(59 * time.Second)
				_, _ = app.Write([]byte{1})
			}
		}()
		start := time.Now()
		if got, _ := io.ReadAll(client); len(got) != 60 || time.Since(start) > time.Hour+2*lingerLimit {
			t.Errorf("%d bytes in %v", len(got), time.Since(start))
		}
	})
}
