package consul_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"appliance/discovery"
	"appliance/discovery/consul"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
)

// Without a leader, catalog reads are answered from the node's last state,
// which the headers say; KV reads, on which locks depend, are refused.
func TestWithoutALeader(t *testing.T) {
	c := commandtest.New()
	c.Node("mm1", "192.0.2.1", model.RoleMaster)
	w := discovery.NewWatcher(c.Store, commandtest.NewLiveness())
	go w.Run(t.Context())
	h := consul.New(consul.Config{Store: c.Store, Catalog: w, Proposer: c, Node: "ms1", NodeID: "id-ms1", Addr: "192.0.2.11",
		Leader:      func() string { return "" },
		ReadIndex:   func(context.Context) (uint64, error) { return 0, errors.New("no leader") },
		LastContact: func() (time.Duration, bool) { return 42 * time.Second, true }})
	for path, want := range map[string]int{
		"/v1/catalog/nodes": 200, "/v1/health/service/web": 200, "/v1/catalog/nodes?consistent": 500, "/v1/kv/x": 500, "/v1/kv/x?stale": 404,
	} {
		t.Run(path, func(t *testing.T) {
			rec := httptest.NewRecorder()
			h.ServeHTTP(rec, httptest.NewRequest(http.MethodGet, path, nil))
			if rec.Code != want {
				t.Fatalf("%d %s, want %d", rec.Code, rec.Body, want)
			}
			if want != 200 {
				return
			}
			for name, v := range map[string]string{"X-Consul-KnownLeader": "false", "X-Consul-LastContact": "42000", "X-Consul-Effective-Consistency": "stale"} {
				if got := rec.Header().Get(name); got != v {
					t.Errorf("%s: %q, want %q", name, got, v)
				}
			}
		})
	}
}

// behind is the log as seen by a node that applies an entry only when it hears from the leader.
type behind struct {
	*commandtest.Cluster
	missed []command.Command
}

func (b *behind) ReadIndex(ctx context.Context) (uint64, error) {
	b.Must(b.missed...)
	b.missed = nil
	return b.Cluster.ReadIndex(ctx)
}

func (b *behind) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	b.ReadIndex(ctx)
	return b.Cluster.Propose(ctx, c)
}

// A registrar's previous request may have gone to another node.
func TestCatalogWriteOnANodeThatIsBehind(t *testing.T) {
	add := &command.RegisterService{Service: &model.ExternalService{Node: "db1", ID: "pg", Name: "pg"}}
	remove := &command.DeregisterService{Node: "db1", ID: "pg"}
	for path, tt := range map[string]struct {
		applied, missed command.Command
		body            string
		registered      bool
	}{
		"register":   {add, remove, `{"Node": "db1", "SkipNodeUpdate": true, "Service": {"Service": "pg"}}`, true},
		"deregister": {&command.KVTxn{}, add, `{"Node": "db1", "ServiceID": "pg"}`, false},
	} {
		c := &behind{commandtest.New(), []command.Command{tt.missed}}
		c.Must(tt.applied)
		h := consul.New(consul.Config{Store: c.Store, Catalog: discovery.Watch(t.Context(), c.Store, nil), Proposer: c, ReadIndex: c.ReadIndex})
		rec := httptest.NewRecorder()
		h.ServeHTTP(rec, httptest.NewRequest(http.MethodPut, "/v1/catalog/"+path, strings.NewReader(tt.body)))
		c.ReadIndex(t.Context())
		if got := state.Services.Get(c.Store.Snapshot(), add.Service.Key()) != nil; rec.Code != http.StatusOK || got != tt.registered {
			t.Errorf("%s: %d %s, and registered is %v", path, rec.Code, rec.Body, got)
		}
	}
}
