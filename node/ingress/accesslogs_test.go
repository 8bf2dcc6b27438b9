package ingress

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/lb"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
)

// withIngress returns a cluster of nodes whose id is also their address.
func withIngress(ids ...string) *commandtest.Cluster {
	c := commandtest.New()
	for _, id := range ids {
		c.Must(&command.RegisterNode{At: commandtest.Start, Node: model.Node{ID: id, Name: id, Role: model.RoleAgent, Addr: id, Status: model.NodeReady,
			Ingress: true, Capacity: model.Resources{CPUs: 1, Memory: 1024}, PortRange: [2]int{1, 65535}}})
	}
	return c
}

// Requests through a real proxy can be read, in the order of their times and by app.
func TestAccessLogOfAllNodes(t *testing.T) {
	c := withIngress("mm1", "mm2")
	nodes := map[string]*AccessLogs{}
	client := &http.Client{Transport: throughMemory(func(r *http.Request) http.Handler {
		return nodes[r.URL.Hostname()]
	})}
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "hi") }))
	defer app.Close()
	ctx, stop := context.WithCancel(t.Context())
	written := make(chan error)
	for i, id := range []string{"mm1", "mm2"} {
		log := lb.NewAccessLog(id)
		l := &AccessLogs{Log: log, Dir: t.TempDir(), Store: c.Store, Client: client, Self: id, Alive: func(string) bool { return true }}
		nodes[id] = l
		go func() { written <- l.Run(ctx) }()
		p := lb.New(lb.Config{Access: log})
		table, err := lb.NewTable([]lb.Route{{Host: "shop", Service: "/test/shop#1"}, {Host: "other", Service: "/test/shopping"}},
			[]lb.Service{{Name: "/test/shop#1", Backends: []lb.Backend{{ID: "shop.1", Addr: app.Listener.Addr().String()}}}})
		if err != nil {
			t.Fatal(err)
		}
		p.Swap(table)
		for n := range 3 {
			for _, host := range []string{"shop", "other"} {
				p.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", fmt.Sprintf("http://%s/%d%d", host, i, n), nil))
			}
		}
	}
	stop()
	for range nodes {
		if err := <-written; err != nil {
			t.Fatal(err)
		}
	}
	for _, q := range []struct {
		app  string
		tail int
		want string
	}{{"/test/shop", 0, "/00 /01 /02 /10 /11 /12"}, {"/test/shop", 2, "/11 /12"}, {"", 3, "/11 /12 /12"}, {"/test/none", 0, ""}} {
		var out bytes.Buffer
		if err := nodes["mm2"].Read(t.Context(), q.app, q.tail, false, &out); err != nil {
			t.Fatal(err)
		}
		var paths []string
		for line := range strings.Lines(out.String()) {
			_, rest, _ := strings.Cut(line, `"path":"`)
			path, _, _ := strings.Cut(rest, `"`)
			paths = append(paths, path)
		}
		if got := strings.Join(paths, " "); got != q.want {
			t.Errorf("%+v: %s\n%s", q, got, out.String())
		}
	}
}

// What a client asks for is compared with lines, whatever it is.
func TestAppOfAccessLogMayBeAnyText(t *testing.T) {
	const before, after = `{"path":"/","service":"`, `/test/shop#1","release":"1"}` + "\n"
	for n := range len(after) + 1 {
		var out bytes.Buffer
		lw := &lineWriter{w: &out, app: after[:n]}
		if _, err := lw.Write([]byte(before + after)); err != nil {
			t.Fatal(err)
		}
		if want := n == 0 || strings.Contains(`"#/`, (after + "x")[n:n+1]); want != (out.Len() > 0) {
			t.Errorf("%q: %q", lw.app, &out)
		}
	}
}

// throughMemory calls the handler of a request.
type throughMemory func(*http.Request) http.Handler

func (f throughMemory) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	f(r).ServeHTTP(w, r)
	return w.Result(), nil
}

func TestFullAccessLogBeginsAgain(t *testing.T) {
	f := &accessFile{path: filepath.Join(t.TempDir(), "stdout")}
	line := bytes.Repeat([]byte("x"), maxAccess/2)
	for range 5 {
		if _, err := f.Write(line); err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]int64{f.path: maxAccess / 2, f.path + ".1": maxAccess} {
		if st, err := os.Stat(path); err != nil || st.Size() != want {
			t.Errorf("%s: %v %v", path, st, err)
		}
	}
}

// New lines arrive while the log is read.
func TestFollowAccessLog(t *testing.T) {
	c := withIngress("mm1")
	log := lb.NewAccessLog("mm1")
	l := &AccessLogs{Log: log, Dir: t.TempDir(), Store: c.Store, Self: "mm1"}
	ctx, stop := context.WithCancel(t.Context())
	written := make(chan error)
	go func() { written <- l.Run(ctx) }()
	p := lb.New(lb.Config{Access: log})
	r, w := io.Pipe()
	go func() { w.CloseWithError(l.Read(ctx, "", 0, true, w)) }()
	go func() {
		for ctx.Err() == nil {
			p.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "http://shop/", nil))
			time.Sleep(10 * time.Millisecond)
		}
	}()
	got := make([]byte, 10)
	if _, err := io.ReadFull(r, got); err != nil || string(got) != `{"time":"2` {
		t.Errorf("%s %v", got, err)
	}
	r.Close()
	stop()
	if err := <-written; err != nil {
		t.Error(err)
	}
}

// A node that restarts is followed again. One that stays away ends the command, so that nobody takes it for quiet.
func TestFollowANodeThatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		l := &AccessLogs{Store: withIngress("mm2").Store, Self: "mm1", Alive: func(string) bool { return true },
			Client: &http.Client{Transport: throughMemory(func(*http.Request) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					if calls++; calls == 1 || calls == 3 {
						fmt.Fprint(w, calls, "\nhalf a line")
					} else {
						w.WriteHeader(http.StatusBadGateway)
					}
				})
			})}}
		for range 300 { // the error and the end of the lines come from different goroutines
			var out strings.Builder
			calls = 0
			if err := l.Read(t.Context(), "", 0, true, &out); model.CodeOf(err) != model.CodeUnavailable || out.String() != "1\n3\n" {
				t.Fatalf("%q, %v", &out, err)
			}
		}
	})
}

// A full disk leaves whole lines, and the readers of one app hear that some are missing.
func TestAccessLogOnAFullDisk(t *testing.T) {
	f := &accessFile{path: filepath.Join(needs.Disk(t, "64k"), "log")}
	defer func() { f.file.Close() }()
	const line, dropped = `{"time":"1","service":"/test/web"}` + "\n", `{"time":"2","dropped":9000}` + "\n"
	for i, lines := range []string{line, strings.Repeat(line, 9000), dropped} {
		if _, err := f.Write([]byte(lines)); (err != nil) != (i == 1) {
			t.Fatal(i, err)
		}
	}
	all, err := os.ReadFile(f.path)
	var shown bytes.Buffer
	if _, _ = (&lineWriter{w: &shown, app: "/test/web"}).Write(all); err != nil || shown.String() != line+dropped {
		t.Errorf("%.200q, %v", &shown, err)
	}
}

func TestAccessLogNamesLostNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withIngress("good", "silent", "down", "left", "later")
		c.Must(&command.SetNodeStatus{Node: "down", Status: model.NodeDown}, &command.SetNodeStatus{Node: "left", Status: model.NodeLeft})
		back := time.Now().Add(2 * followAgain)
		l := &AccessLogs{Store: c.Store, Self: "mm1", Alive: func(id string) bool {
			return id != "silent" && id != "later" || time.Now().After(back) == (id == "silent")
		},
			Client: &http.Client{Transport: throughMemory(func(r *http.Request) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "from", r.URL.Hostname()) })
			})}}
		var out strings.Builder
		if err := l.Read(t.Context(), "", 0, false, &out); !strings.Contains(fmt.Sprint(err), "of down, silent is") || out.String() != "from good\nfrom later\n" {
			t.Errorf("%q, %v", &out, err)
		}
		ctx, stop := context.WithTimeout(t.Context(), 3*followAgain)
		defer stop()
		out.Reset()
		_ = l.Read(ctx, "", 0, true, &out)
		for _, want := range []string{`"node":"down","missing":`, `"node":"silent","missing":`, `"node":"later","missing":`, "from good", "from silent"} {
			if !strings.Contains(out.String(), want) {
				t.Errorf("with follow there is no %s", want)
			}
		}
	})
}
