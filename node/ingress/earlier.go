package ingress

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"appliance/lb"
)

// Earlier are the previous processes of this node that only finish their connections,
// because a successor has taken over. Each serves HTTP on a unix socket in Dir.
type Earlier struct{ Dir string }

const (
	pathEarlierDrain    = "/drain"
	pathEarlierStop     = "/stop"
	pathEarlierRequests = "/requests"
	pathEarlierTable    = "/table"
	maxTableBytes       = 64 << 20
	// earlierTimeout is how long such a process may take until it sends a stopping task no
	// new requests. It has little to do.
	earlierTimeout = time.Second
)

// Listen creates the socket of this process in Dir, for Serve, or returns why it cannot. Call it before the successor
// starts: that one removes a socket that is bound and does not listen yet, like that of a killed process, and its
// Follow finds a socket that appears later only with the next table.
func (e Earlier) Listen() (net.Listener, error) {
	if err := os.MkdirAll(e.Dir, 0o700); err != nil {
		return nil, err
	}
	path := filepath.Join(e.Dir, strconv.Itoa(os.Getpid()))
	if err := os.Remove(path); err != nil && !os.IsNotExist(err) {
		return nil, err
	}
	return net.Listen("unix", path) // closing it removes the file
}

// Serve answers later processes until ctx ends, and closes ln. stop is called when the node is
// stopped: the connections have less time then.
func (Earlier) Serve(ctx context.Context, ln net.Listener, p *lb.Proxy, stop func()) error {
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+pathEarlierStop, func(http.ResponseWriter, *http.Request) { stop() })
	var mu sync.Mutex
	withdrawn := map[string]bool{} // a table that is on its way may still have these tasks
	mux.HandleFunc("POST "+pathEarlierTable, func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		table, err := readTable(http.MaxBytesReader(w, r.Body, maxTableBytes), withdrawn)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		p.Swap(table)
	})
	mux.HandleFunc("GET "+pathEarlierDrain, func(w http.ResponseWriter, r *http.Request) {
		task := r.URL.Query().Get("task")
		mu.Lock()
		withdrawn[task] = true
		p.Withdraw(task)
		mu.Unlock()
		_ = http.NewResponseController(w).Flush()
		_ = p.Drained(r.Context(), task) // after an error nobody waits for the response
	})
	mux.HandleFunc("GET "+pathEarlierRequests, func(w http.ResponseWriter, r *http.Request) {
		_, n := p.Paused(servicesOf(r.URL.Query().Get("app")))
		fmt.Fprint(w, n)
	})
	srv := &http.Server{Handler: mux, ReadHeaderTimeout: earlierTimeout}
	end := context.AfterFunc(ctx, func() { srv.Close() })
	defer end()
	if err := srv.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// sentTable is a table of the proxy on its way to an earlier process.
type sentTable struct {
	Routes   []lb.Route   `json:"routes"`
	Services []lb.Service `json:"services"`
}

// readTable refuses one with rules that this version does not know.
func readTable(r io.Reader, withdrawn map[string]bool) (*lb.Table, error) {
	var t sentTable
	in := json.NewDecoder(r)
	in.DisallowUnknownFields()
	if err := in.Decode(&t); err != nil {
		return nil, err
	}
	for _, s := range t.Services {
		for i, b := range s.Backends {
			s.Backends[i].Draining = b.Draining || withdrawn[b.ID]
		}
	}
	return lb.NewTable(t.Routes, t.Services)
}

// Follow gives these processes each table that routes makes, until ctx ends. Requests that a pause
// holds there need it: to learn that the pause is over, and which instances there are then.
// A process that does not answer is asked again; one that refuses a table keeps its own.
func (e Earlier) Follow(ctx context.Context, routes *Routes) {
	for {
		_, swapped := routes.current()
		var again <-chan time.Time
		e.each(func(c *http.Client) {
			table := routes.Proxy.Table()
			body, _ := json.Marshal(sentTable{table.Routes(), table.Services()}) // never fails
			c.Timeout = earlierTimeout
			resp, err := c.Post("http://earlier"+pathEarlierTable, "application/json", bytes.NewReader(body))
			if err != nil {
				again = time.After(earlierTimeout)
				return
			}
			defer resp.Body.Close()
			if resp.StatusCode != http.StatusOK {
				routes.Log.Debug("an earlier process keeps its routes", "status", resp.Status)
			}
		})
		select {
		case <-again:
		case <-swapped:
		case <-ctx.Done():
			return
		}
	}
}

// withdraw has these processes send a task no new requests. drained returns when none
// is in progress there, or when ctx ends.
func (e Earlier) withdraw(ctx context.Context, task string) (drained func()) {
	var bodies []io.ReadCloser
	e.each(func(c *http.Client) {
		ctx, cancel := context.WithCancel(ctx)
		late := time.AfterFunc(earlierTimeout, cancel)
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://earlier"+pathEarlierDrain+"?task="+url.QueryEscape(task), nil)
		if err == nil {
			var resp *http.Response
			if resp, err = c.Do(req); err == nil && late.Stop() {
				bodies = append(bodies, canceling{resp.Body, cancel})
				return
			}
		}
		cancel()
	})
	return func() {
		var wg sync.WaitGroup
		for _, b := range bodies {
			wg.Go(func() {
				defer b.Close()
				_, _ = io.Copy(io.Discard, b) // if the process ends, so have its requests
			})
		}
		wg.Wait()
	}
}

// requests returns how many requests to an app, or to a project, are in progress in these processes.
func (e Earlier) requests(app string) (sum int64) {
	e.each(func(c *http.Client) {
		c.Timeout = earlierTimeout
		resp, err := c.Get("http://earlier" + pathEarlierRequests + "?app=" + url.QueryEscape(app))
		if os.IsTimeout(err) {
			sum++ // it may have some
		}
		if err != nil {
			return // or it has just ended
		}
		defer resp.Body.Close()
		var n int64
		if _, err := fmt.Fscan(resp.Body, &n); err == nil && resp.StatusCode == http.StatusOK { // an older version does not tell
			sum += n
		}
	})
	return sum
}

type canceling struct {
	io.ReadCloser
	cancel func()
}

func (c canceling) Close() error {
	defer c.cancel()
	return c.ReadCloser.Close()
}

// Stop gives the connections of these processes only as long as those of a node that
// is stopped.
func (e Earlier) Stop() {
	e.each(func(c *http.Client) {
		c.Timeout = earlierTimeout
		if resp, err := c.Post("http://earlier"+pathEarlierStop, "", nil); err == nil { // else it has just ended
			resp.Body.Close()
		}
	})
}

func (e Earlier) each(call func(*http.Client)) {
	entries, _ := os.ReadDir(e.Dir) // usually there is none
	for _, entry := range entries {
		path := filepath.Join(e.Dir, entry.Name())
		transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			c, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
			if errors.Is(err, syscall.ECONNREFUSED) {
				_ = os.Remove(path) // of a process that was killed
			}
			return c, err
		}}
		call(&http.Client{Transport: transport})
	}
}
