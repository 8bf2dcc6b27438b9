package cli

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"appliance/node/access"
	"appliance/node/api"
	"appliance/node/readiness"
	"appliance/node/shell"
	"appliance/raft/model"
	"appliance/raft/wire"
	"appliance/sched/runtime"
)

// A response that may be outdated causes one warning on standard error.
func TestStaleResponseIsWarnedOfOnce(t *testing.T) {
	for _, c := range []struct{ name, header, want string }{
		{"current", "", ""},
		{"an hour old", time.Now().Add(-time.Hour).Format(time.RFC3339), "knew 1h"},
		{"unknown", api.StaleUnknown, "knew before it started"},
		{"of a newer version", "since Tuesday", "knew before it started"},
	} {
		t.Run(c.name, func(t *testing.T) {
			srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if c.header != "" {
					w.Header().Set(api.StaleHeader, c.header)
				}
				w.Write([]byte("[]"))
			}))
			t.Cleanup(srv.Close)
			var errOut bytes.Buffer
			a := &app{address: srv.URL, errOut: &errOut}
			client, err := a.client()
			if err != nil {
				t.Fatal(err)
			}
			for range 3 {
				var list []api.AppView
				if err := client.Get(t.Context(), "/apps", &list); err != nil {
					t.Fatal(err)
				}
			}
			got := errOut.String()
			if (got == "") != (c.want == "") || !strings.Contains(got, c.want) || strings.Count(got, "\n") > 1 {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// An agent learns of a renewal a moment after the master has accepted it.
func TestRenewalIsNotTheEarlierFailure(t *testing.T) {
	failed := api.CertificateView{Name: "shop.example.com", Version: 1, Order: &api.OrderView{Failures: 1, Cause: "no address", Next: time.Now()}}
	renewed := api.CertificateView{Name: "shop.example.com", Version: 2}
	answers := make(chan api.CertificateView, 2)
	answers <- failed
	answers <- renewed
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode([]api.CertificateView{<-answers})
	}))
	t.Cleanup(srv.Close)
	client, err := NewClient(srv.URL, "")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := awaitRenewal(t.Context(), client, failed); err != nil || got.Version != 2 {
		t.Errorf("got version %d, %v", got.Version, err)
	}
}

// A node leaves when its instances have finished their requests, and does not wait if no other can take them.
func TestLeaveWaitsForInstances(t *testing.T) {
	task := func(stop bool) []api.TaskView {
		return []api.TaskView{{Task: &model.Task{ID: "a", Stop: stop, Status: model.TaskStatus{State: model.TaskRunning}}}}
	}
	self := &model.Node{ID: "1", Name: "ms1", Role: model.RoleAgent, Status: model.NodeReady, Drain: true}
	other := &model.Node{ID: "2", Name: "ms2", Role: model.RoleAgent, Status: model.NodeReady}
	for name, nodes := range map[string][]api.NodeView{"others": {{Node: self}, {Node: other}}, "alone": {{Node: self}}} {
		t.Run(name, func(t *testing.T) {
			tasks := make(chan []api.TaskView, 3)
			tasks <- task(false)
			tasks <- task(true)
			tasks <- nil
			srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				var answer any
				switch strings.TrimPrefix(r.URL.Path, api.Prefix) {
				case "/leave":
					answer = self
				case "/nodes":
					answer = nodes
				case "/tasks":
					answer = <-tasks
				}
				_ = json.NewEncoder(w).Encode(answer)
			}))
			t.Cleanup(srv.Close)
			client, err := NewClient(srv.URL, "")
			if err != nil {
				t.Fatal(err)
			}
			if err := moveInstances(t.Context(), client, api.LeaveRequest{}); err != nil {
				t.Error(err)
			}
			if want := map[string]int{"others": 0, "alone": 3}[name]; len(tasks) != want {
				t.Errorf("it returned %d steps early", len(tasks)-want)
			}
		})
	}
}

// Its instances have not moved, and the next answer might be a failure that keeps nobody.
func TestLeaveEndsAtTheFirstRefusal(t *testing.T) {
	var requests atomic.Int32
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 1 {
			w.WriteHeader(http.StatusForbidden)
			_ = json.NewEncoder(w).Encode(api.Failure{Error: model.Errorf(model.CodeDenied, "no").Try("--accept-risk=%s", api.RiskLoseVolumes)})
		}
	}))
	t.Cleanup(srv.Close)
	if err := (&app{errOut: io.Discard}).announceLeave(t.Context(), srv.URL, api.LeaveRequest{}); err == nil || requests.Load() != 1 {
		t.Errorf("%d requests, %v", requests.Load(), err)
	}
}

// An error after the first line of a log is no line of it.
func TestStreamEndsWithItsFailure(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(wire.Flushing(w), "line")
		w.Header().Set(http.TrailerPrefix+api.FailureTrailer, `{"error": {"code": "unavailable"}}`)
	}))
	t.Cleanup(srv.Close)
	client, err := NewClient(srv.URL, "")
	if err != nil {
		t.Fatal(err)
	}
	body, err := client.Stream(t.Context(), "/access")
	if err != nil {
		t.Fatal(err)
	}
	defer body.Close()
	if text, err := io.ReadAll(body); string(text) != "line" || model.CodeOf(err) != model.CodeUnavailable {
		t.Errorf("%q, %v", text, err)
	}
}

// typist types a key every few milliseconds, without end.
type typist struct{}

func (typist) Read([]byte) (int, error) {
	time.Sleep(5 * time.Millisecond)
	return 1, nil
}

// slowScreen takes output later than a node has sent all of it.
type slowScreen struct{ bytes.Buffer }

func (s *slowScreen) Write(p []byte) (int, error) {
	time.Sleep(20 * time.Millisecond)
	return s.Buffer.Write(p)
}

// The result of a command arrives although its input goes on, and so does a failure; also through other nodes.
func TestAnswerBeforeTheEndOfInput(t *testing.T) {
	const size = 80 << 10
	refusal := model.Errorf(model.CodeNotFound, "there is no such task")
	node := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := shell.Answer(w, r, func(_ context.Context, _ shell.Command, spec runtime.ExecSpec) (int, error) {
			_, err := spec.Stdout.Write(make([]byte, size))
			return 3, err
		})
		if err != nil {
			t.Error(err)
		}
	})
	refuser := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { api.Refuse(w, refusal) })
	dying := func(after int) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if after > 0 {
				_, _ = wire.Flushing(w).Write(make([]byte, after))
			}
			time.Sleep(20 * time.Millisecond)
			panic(http.ErrAbortHandler)
		})
	}
	remote := func(h http.Handler) (string, *http.Client) {
		srv := httptest.NewUnstartedServer(h)
		srv.EnableHTTP2 = true
		srv.StartTLS()
		t.Cleanup(srv.Close)
		return srv.Listener.Addr().String(), srv.Client()
	}
	master := func(h http.Handler) http.Handler {
		addr, client := remote(h)
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			shell.Forward(w, r, func(ctx context.Context, body io.Reader) (*http.Response, error) {
				return shell.Post(ctx, client, &model.Node{Addr: addr}, "/", body)
			})
		})
	}
	agent := func(h http.Handler) http.Handler {
		addr, client := remote(h)
		f := access.NewForwarder(func() []string { return []string{addr} }, client, readiness.Refuse, slog.New(slog.DiscardHandler))
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { f.Serve(w, r, "") })
	}
	for _, c := range []struct {
		name    string
		handler http.Handler
		failure string
	}{
		{"own node", node, ""}, {"master", master(node), ""}, {"agent", agent(master(node)), ""},
		{"refused", refuser, refusal.What}, {"refused behind a master", master(refuser), refusal.What}, {"refused behind an agent", agent(refuser), refusal.What},
		{"lost at once behind a master", master(dying(0)), "does not answer"}, {"lost at once behind an agent", agent(dying(0)), "no master answers"},
		{"lost in a frame behind a master", master(dying(3)), "was lost"}, {"lost in a frame behind an agent", agent(dying(3)), "appliance"},
	} {
		for network, at := range map[string][2]string{"unix": {"unix://", filepath.Join(t.TempDir(), "s")}, "tcp": {"http://", "127.0.0.1:0"}} {
			t.Run(c.name+" by "+network, func(t *testing.T) {
				ln, err := net.Listen(network, at[1])
				if err != nil {
					t.Fatal(err)
				}
				srv := &httptest.Server{Listener: ln, Config: &http.Server{Handler: api.Duplex(c.handler)}}
				srv.Start()
				defer srv.Close()
				client, err := NewClient(at[0]+ln.Addr().String(), "")
				if err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second) // less than the server waits for the end of input
				defer cancel()
				silent, keys := io.Pipe()
				defer keys.Close()
				for _, in := range []io.Reader{nil, silent, typist{}, rand.Reader} {
					var out slowScreen
					code, err := client.exec(ctx, "task", shell.Command{Args: []string{"ls"}}, shell.Streams{In: in, Out: &out})
					if ctx.Err() != nil || !strings.Contains(fmt.Sprint(err), c.failure) || c.failure == "" && (err != nil || code != 3 || out.Len() != size) {
						t.Fatalf("input %T: exit code %d, %d bytes, %v", in, code, out.Len(), err)
					}
				}
			})
		}
	}
}

// A restore takes longer than other requests may.
func TestUploadWaitsForItsAnswer(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(100 * time.Millisecond)
		fmt.Fprint(w, "{}")
	}))
	defer srv.Close()
	client, err := NewClient(srv.URL, "")
	if err != nil {
		t.Fatal(err)
	}
	client.http.Transport.(*http.Transport).ResponseHeaderTimeout = time.Millisecond // for requestTimeout
	if err := client.upload(t.Context(), "/snapshot/restore", strings.NewReader("file"), &struct{}{}); err != nil {
		t.Error(err)
	}
}

// A node that hangs or crashes has not agreed. Only one that does not run at all is not asked.
func TestLeaveNeedsAnAnswerOfARunningNode(t *testing.T) {
	for name, c := range map[string]struct {
		node   func(w http.ResponseWriter, ln net.Listener)
		leaves bool
	}{
		"no answer": {node: func(http.ResponseWriter, net.Listener) { panic(http.ErrAbortHandler) }},
		"crash":     {node: func(_ http.ResponseWriter, ln net.Listener) { ln.Close(); panic(http.ErrAbortHandler) }},
		"half a refusal": {node: func(w http.ResponseWriter, _ net.Listener) {
			w.WriteHeader(http.StatusForbidden)
			_, _ = io.WriteString(wire.Flushing(w), `{"error": {`)
			panic(http.ErrAbortHandler)
		}},
		"no masters": {leaves: true, node: func(w http.ResponseWriter, _ net.Listener) {
			w.WriteHeader(http.StatusServiceUnavailable)
			_ = json.NewEncoder(w).Encode(api.Failure{Error: model.Errorf(model.CodeUnavailable, "no leader")})
		}},
		"stopped": {leaves: true},
	} {
		for _, anyway := range []bool{false, true} {
			socket := filepath.Join(t.TempDir(), "s")
			if c.node != nil {
				ln, err := net.Listen("unix", socket)
				if err != nil {
					t.Fatal(err)
				}
				srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { c.node(w, ln) })}
				go srv.Serve(ln)
				defer srv.Close()
			}
			err := (&app{errOut: io.Discard}).announceLeave(t.Context(), "unix://"+socket, api.LeaveRequest{LoseVolumes: anyway})
			if (err == nil) != (c.leaves || anyway) {
				t.Errorf("%s, lose-volumes %v: %v", name, anyway, err)
			}
		}
	}
}
