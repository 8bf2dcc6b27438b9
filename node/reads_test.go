package node

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/node/core"
	"appliance/raft/command"
	"appliance/raft/model"
)

// A read on any node returns what was acknowledged on any other.
func TestReadsSeeWhatWasAcknowledgedElsewhere(t *testing.T) {
	masters, agent, _ := newPeers(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	if _, err := command.Do(ctx, core.Proposer{Core: masters[0].core}, &command.InitCluster{Cluster: model.Cluster{ID: "c1", Name: "house"}}); err != nil {
		t.Fatal(err)
	}
	readers := map[*peerNode]*Node{agent: agent.wired()}
	for _, m := range masters {
		readers[m] = m.wired()
	}
	for i := range 100 {
		writer := masters[i%3]
		res, err := command.Do(ctx, core.Proposer{Core: writer.core}, &command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "k", Value: []byte{byte(i)}}}})
		if err != nil {
			t.Fatal(err)
		}
		for p, n := range readers {
			_, ok := n.ready.Confirm(ctx)
			for !ok && ctx.Err() == nil { // an overloaded machine elects now and then
				_, ok = n.ready.Confirm(ctx)
			}
			if !ok || p.store.Index() < res.Index {
				t.Fatalf("%s confirms %v at %d what was acknowledged at %d", p.id, ok, p.store.Index(), res.Index)
			}
		}
	}
}

// Without a leader, reads are answered with the time at which there was last one.
func TestReadsWithoutALeaderAreMarked(t *testing.T) {
	masters, agent, list := newPeers(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	if err := masters[0].core.Linearize(ctx); err != nil {
		t.Fatal(err)
	}
	for _, m := range masters[1:] {
		m.stop()
	}
	marathon := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })
	led := time.Now().Add(-time.Hour).Truncate(time.Second)
	for _, p := range []*peerNode{masters[0], agent} {
		p.led = led
		n := p.wired()
		for n.ready.Leader() != "" && ctx.Err() == nil { // it takes some heartbeats
			time.Sleep(10 * time.Millisecond)
		}
		if asOf, ok := n.ready.Confirm(ctx); ok || !asOf.Equal(led) || ctx.Err() != nil {
			t.Fatalf("%s: %v as of %s", p.id, ok, asOf)
		}
		for path, want := range map[string]string{"/v2/apps": led.UTC().Format(time.RFC3339), "/v2/apps?stale": "", "/v2/events": "", "/ping": ""} {
			w := httptest.NewRecorder()
			n.ready.Linearizable(marathon).ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil).WithContext(ctx))
			if got := w.Header().Get(api.StaleHeader); w.Code != http.StatusOK || got != want {
				t.Errorf("%s: %s is %d, stale %q", p.id, path, w.Code, got)
			}
		}
		w := httptest.NewRecorder()
		soon, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		n.ready.Linearizable(marathon).ServeHTTP(w, httptest.NewRequest(http.MethodPut, "/v2/apps/web?stale", nil).WithContext(soon))
		if cancel(); w.Code != http.StatusServiceUnavailable {
			t.Errorf("%s: a change of an app that may be outdated: %d", p.id, w.Code)
		}
	}
	for _, m := range masters[1:] {
		m.start(t, list)
	}
	for _, p := range []*peerNode{masters[0], agent} {
		n := p.wired()
		for ok := false; !ok; _, ok = n.ready.Confirm(ctx) {
			if ctx.Err() != nil {
				t.Fatalf("%s confirms no read although there is a leader", p.id)
			}
		}
	}
}

// wired returns a Node with the parts that reads need.
func (p *peerNode) wired() *Node {
	n, _ := p.server()
	return n
}
