package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"testing"

	"appliance/node/api"
	"appliance/raft/model"
)

// signalling calls written at each write.
type signalling struct {
	bytes.Buffer
	written func()
}

func (s *signalling) Write(p []byte) (int, error) {
	defer s.written()
	return s.Buffer.Write(p)
}

// The node of one task is away from the beginning, or is lost later. The other task writes only after that was reported.
func TestLogsGoOnWithoutOneNode(t *testing.T) {
	for _, follow := range []bool{false, true} {
		for _, bad := range []string{"away", "lost"} {
			reported := make(chan struct{})
			srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				stream := r.URL.Query().Get("stream")
				failure, _ := json.Marshal(api.Failure{Error: model.SilentNode("ms1", fmt.Errorf("no %s", stream))})
				switch path.Base(r.URL.Path) {
				case "away":
					w.WriteHeader(http.StatusServiceUnavailable)
					w.Write(failure)
				case "lost":
					w.(http.Flusher).Flush()
					w.Header().Set(http.TrailerPrefix+api.FailureTrailer, string(failure))
				default:
					select {
					case <-reported:
						io.WriteString(w, stream+"\n")
					case <-r.Context().Done():
					}
				}
			}))
			t.Cleanup(srv.Close)
			var out bytes.Buffer
			errOut := &signalling{written: sync.OnceFunc(func() { close(reported) })}
			a := &app{address: srv.URL, out: &out, errOut: errOut}
			c, err := a.client()
			if err != nil {
				t.Fatal(err)
			}
			code := a.exit(a.taskLogs(t.Context(), c, []string{bad, "good"}, logFlags{follow: follow}))
			if code != exitFailed || strings.Count(errOut.String(), "error: node ms1 does not answer") != 1 ||
				!strings.Contains(out.String(), "good stdout\n") || !strings.Contains(out.String(), "good stderr\n") {
				t.Errorf("%s, follow %v: exit code %d, output %q, errors %q", bad, follow, code, &out, errOut)
			}
		}
	}
}

// Between two attempts of an app that keeps failing, its only task has no node.
func TestLogsOfAnAppThatWaitsForItsNextAttempt(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, `[{"id": "next"}]`) }))
	defer srv.Close()
	a := &app{address: srv.URL}
	c, err := a.client()
	if err != nil {
		t.Fatal(err)
	}
	if err := a.appLogs(t.Context(), c, "/test/db", logFlags{}); err == nil || headline(err) != "no instance of /test/db runs" {
		t.Error(err)
	}
}

// Requests are most interesting while a node is lost.
func TestAccessLogIsFollowedAlthoughANodeIsMissing(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("follow") {
			io.WriteString(w, "new\n")
			return
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		json.NewEncoder(w).Encode(api.Failure{Error: model.Errorf(model.CodeUnavailable, "mm2 is missing")})
	}))
	defer srv.Close()
	var out, errOut bytes.Buffer
	a := &app{address: srv.URL, out: &out, errOut: &errOut}
	c, err := a.client()
	if err != nil {
		t.Fatal(err)
	}
	if err := a.accessLog(t.Context(), c, nil, logFlags{follow: true, tail: everyLine}); out.String() != "new\n" || !strings.Contains(errOut.String(), "mm2 is missing") {
		t.Errorf("%v, output %q, errors %q", err, &out, &errOut)
	}
}
