// Command busy is the app of the tests and chaos scenarios in which no connection may be cut. Its requests take long, and it
// ends at the stop signal without finishing any, as many programs do.
package main

import (
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"
)

func main() {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	go func() { <-stop; os.Exit(0) }()
	page := func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "here I am") }
	http.HandleFunc("GET /{$}", page)
	http.HandleFunc("GET /healthz", page)
	http.HandleFunc("POST /slow", func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		time.Sleep(duration(r))
		fmt.Fprintln(w, n)
	})
	http.HandleFunc("POST /by-name", byName)
	http.HandleFunc("GET /download", download)
	http.HandleFunc("GET /echo", upgrade)
	http.HandleFunc("POST /busy.Echo/Talk", call)
	go func() { log.Fatal(echo(":9000")) }()
	server := &http.Server{Addr: ":8000", Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	log.Fatal(server.ListenAndServe())
}

func duration(r *http.Request) time.Duration {
	d, _ := time.ParseDuration(r.FormValue("for"))
	return d
}

// byName sends the request to any instance, as apps reach each other. A POST on a connection that was idle may always
// meet its end, so each has a new one.
func byName(w http.ResponseWriter, r *http.Request) {
	resp, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Post("http://busy:8000/slow?"+r.URL.RawQuery, "text/plain", r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer resp.Body.Close()
	w.WriteHeader(resp.StatusCode)
	_, _ = io.Copy(w, resp.Body)
}

// download sends one byte each tenth of a second.
func download(w http.ResponseWriter, r *http.Request) {
	n := int(duration(r) / (100 * time.Millisecond))
	w.Header().Set("Content-Length", strconv.Itoa(n))
	for range n {
		if _, err := io.WriteString(w, "x"); err != nil {
			return
		}
		_ = http.NewResponseController(w).Flush()
		time.Sleep(100 * time.Millisecond)
	}
}

// upgrade answers like a WebSocket server, and then returns every byte.
func upgrade(w http.ResponseWriter, _ *http.Request) {
	c, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer c.Close()
	_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	_, _ = io.Copy(c, rw)
}

// call answers like a gRPC server, whose status comes after all messages, and returns every byte.
func call(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/grpc")
	w.Header().Set("Trailer", "Grpc-Status")
	answer := http.NewResponseController(w)
	_ = answer.Flush()
	for p := make([]byte, 1<<10); ; {
		n, err := r.Body.Read(p)
		if _, failed := w.Write(p[:n]); failed != nil || answer.Flush() != nil {
			return
		}
		if err != nil {
			break
		}
	}
	w.Header().Set("Grpc-Status", "0")
}

func echo(addr string) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go func() { defer c.Close(); _, _ = io.Copy(c, c) }()
	}
}
