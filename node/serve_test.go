package node

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/wire/wiretest"
)

// The context of a request also ends while its client still reads: when the node stops, or when the client closes only its own
// direction. A handler that returns without a word then sends "200 OK".
func TestInterruptedChangesAreNotAcknowledged(t *testing.T) {
	t.Parallel()
	mm1 := found(t)
	mm2 := start(t, mm1.admit("mm2", model.RoleMaster)).listen()
	mm1.votes("mm1 mm2", "")
	mm2.stop() // so changes wait
	send := func(change string) *net.UnixConn {
		c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: filepath.Join(mm1.cfg.Run, "api.sock")})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		_ = c.SetDeadline(time.Now().Add(busyLimit))
		line, body, _ := strings.Cut(change, "\n")
		fmt.Fprintf(c, "%s HTTP/1.1\r\nHost: node\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", line, len(body), body)
		return c
	}
	refused := func(when, change string, c net.Conn) {
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			return
		}
		if text, _ := io.ReadAll(resp.Body); resp.StatusCode < 500 || strings.Contains(string(text), `"internal"`) {
			t.Errorf("%s, %q was answered by %s %s", when, change, resp.Status, text)
		}
	}
	waiting := map[string]net.Conn{}
	for _, change := range []string{
		"DELETE " + api.Prefix + "/tokens/t",
		"DELETE " + api.Prefix + "/secrets/s?env=test",
		"DELETE " + api.Prefix + "/nodes/mm2",
		"DELETE " + api.Prefix + "/volumes/v",
		"POST " + api.Prefix + "/environments\n" + `{"name": "e"}`,
		"PUT /v1/kv/k\nv",
		"DELETE /v1/kv/k",
		"PUT /v1/session/create",
		"PUT /v1/agent/service/register\n" + `{"Name": "web"}`,
	} {
		waiting[change] = send(change)
		c := send(change)
		_ = c.CloseWrite()
		refused("with a half-closed connection", change, c)
	}
	mm1.stop()
	for change, c := range waiting {
		refused("at a stop", change, c)
	}
}

func TestStopWaitsForAnswersButNotForLong(t *testing.T) {
	for _, needs := range []time.Duration{shutdownGrace / 2, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			ln := wiretest.NewPipes()
			srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				stop()
				<-r.Context().Done()
				sleep.For(t.Context(), needs)
				w.WriteHeader(http.StatusServiceUnavailable)
			})}
			var served sync.WaitGroup
			defer served.Wait()
			served.Go(func() { _ = serve(ctx, srv, ln) })
			client, began := ln.Dial(), time.Now()
			fmt.Fprint(client, "GET / HTTP/1.0\r\n\r\n")
			answer, _ := io.ReadAll(client)
			if took := time.Since(began); took != min(needs, shutdownGrace) || (len(answer) > 0) != (needs < shutdownGrace) {
				t.Errorf("a handler that needs %v: the connection has ended after %v with %q", needs, took, answer)
			}
		})
	}
}
