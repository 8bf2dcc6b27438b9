package consul_test

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"appliance/discovery/consul"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
)

func set(c *commandtest.Cluster, key, value string) {
	c.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: key, Value: []byte(value)}}})
}

// Requests that share an answer get the form that each asked for, and a key whose name looks like parameters is another
// query.
func TestSharedAnswersAreNotMixed(t *testing.T) {
	a := start(t, nil)
	long := strings.Repeat("x", 5000)
	set(a.Cluster, "a", long)
	set(a.Cluster, "a?raw", "question mark")
	set(a.Cluster, "a?raw=", "equals sign")
	set(a.Cluster, "a\x00raw\x01", "zero byte")
	ask := func(path string, packed bool) string {
		r := must[*http.Request](t)(http.NewRequest(http.MethodGet, a.url+"/v1/kv/"+path, nil))
		r.Header.Set("Accept-Encoding", map[bool]string{true: "gzip", false: "identity"}[packed])
		resp := must[*http.Response](t)(http.DefaultClient.Do(r))
		defer resp.Body.Close()
		in := io.Reader(resp.Body)
		if resp.Header.Get("Content-Encoding") == "gzip" {
			in = must[*gzip.Reader](t)(gzip.NewReader(in))
		}
		if wanted := packed && strings.HasPrefix(path, "a?"); wanted != (resp.Header.Get("Content-Encoding") == "gzip") {
			t.Errorf("%s: compressed = %v", path, !wanted)
		}
		return string(must[[]byte](t)(io.ReadAll(in)))
	}
	for range 2 { // computed, then shared
		for _, packed := range []bool{true, false} {
			for path, want := range map[string]string{
				"a?raw": long, "a?raw&stale": long, "a?raw&consistent": long, "a%3Fraw?raw": "question mark", "a%3Fraw=?raw": "equals sign",
				"a%00raw%01?raw": "zero byte",
			} {
				if got := ask(path, packed); got != want {
					t.Errorf("%s: %.40q", path, got)
				}
			}
			if got := ask("a?pretty", packed); !strings.HasPrefix(got, "[\n    {") {
				t.Errorf("pretty: %.40q", got)
			}
			if got := ask("a?", packed); !strings.HasPrefix(got, `[{"LockIndex"`) {
				t.Errorf("plain: %.40q", got)
			}
			if got := ask("a%00raw%01", packed); !strings.HasPrefix(got, `[{"LockIndex"`) {
				t.Errorf("a key with a zero byte: %.40q", got)
			}
		}
	}
}

// Whoever waits for a query gets the newest answer in the end, also if answers come back or change while others begin
// to wait. Nothing runs when nobody waits: synctest would report it.
func TestWatchersOfOneQueryMissNoChange(t *testing.T) {
	const watchers, writes = 50, 300
	synctest.Test(t, func(t *testing.T) {
		c := commandtest.New()
		set(c, "k/last", "no")
		s := serve(c, nil)
		var done sync.WaitGroup
		for i := range watchers {
			done.Go(func() {
				path := []string{"/v1/kv/k/last?raw", "/v1/kv/k/?keys", "/v1/kv/k/flag?raw"}[i%3]
				last := []string{"yes", `["k/flag","k/last"]`, "end"}[i%3]
				for index := "0"; ; {
					w := httptest.NewRecorder()
					s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path+"&wait=10m&index="+index, nil))
					if index = w.Header().Get("X-Consul-Index"); w.Body.String() == last {
						return
					}
				}
			})
		}
		for i := range writes {
			verb := []string{"set", "delete"}[i%2]
			c.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: verb, Key: "k/flag", Value: fmt.Append(nil, i%4)}}})
			set(c, "other", "x")
		}
		set(c, "k/flag", "end")
		set(c, "k/last", "yes")
		done.Wait()
		s.stop()
	})
}

// Answers are kept up to a number of bytes, and those that do not fit are correct, too.
func TestKeptAnswersAreLimited(t *testing.T) {
	c := commandtest.New()
	value := strings.Repeat("v", 400<<10)
	for i := range 3 {
		set(c, fmt.Sprint("big/", i), value)
	}
	s := serve(c, nil)
	defer s.stop()
	read := func(path string) int {
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		return w.Body.Len()
	}
	for range 2 {
		for i := range 60 {
			if got := read(fmt.Sprint("/v1/kv/big/1?raw&n=", i)); got != len(value) {
				t.Fatalf("%d bytes", got)
			}
			if kept := consul.KeptBytes(s.Server); kept > 32<<20 {
				t.Fatalf("%d bytes are kept", kept)
			}
		}
	}
	if got := read("/v1/kv/big/?recurse"); got < 3*len(value) {
		t.Errorf("%d bytes of a large answer", got)
	}
}

// Whoever may read chooses the queries, each up to the size of a request's head.
func TestLongQueriesAreLimited(t *testing.T) {
	s := serve(commandtest.New(), nil)
	defer s.stop()
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before, long := heap(), strings.Repeat("k", 60<<10)
	for i := range 1500 {
		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, fmt.Sprint("/v1/kv/", long, i), nil))
	}
	if kept := heap() - before; kept > 48<<20 {
		t.Errorf("%d MiB are kept", kept>>20)
	}
	runtime.KeepAlive(s)
}
