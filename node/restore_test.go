package node

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"appliance/node/access"
	"appliance/node/api"
	"appliance/node/checkup"
	"appliance/node/config"
	"appliance/node/core"
	"appliance/node/membership"
	"appliance/node/readiness"
	"appliance/node/trust"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/feed"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/raft/wire/wiretest"
)

// peerNode is the part of a node that has the state: the log of a master, or the feed of an
// agent.
type peerNode struct {
	id, addr, dir string
	keys          *pki.Keychain
	store         *state.Store
	core          core.Core
	node          *raft.Node
	led           time.Time // when an earlier process knew a leader
	stop          func()
}

func (p *peerNode) start(t *testing.T, masters func() []string) {
	t.Helper()
	p.store = state.New()
	replica := raft.NewReplica(command.NewMachine(p.store))
	dialer := wire.NewDialer(p.keys)
	ctx, cancel := context.WithCancel(context.Background())
	running := make(chan struct{}, 2)
	cfg := config.Config{ID: p.id, Data: p.dir}
	run := func(fn func(context.Context) error) {
		go func() { fn(ctx); running <- struct{}{} }()
	}
	parts := 1
	if p.addr == "" {
		f, err := core.OpenFollower(core.FollowerConfig{Node: cfg, Store: p.store, Replica: replica, Dialer: dialer, Masters: masters, Log: quiet()})
		if err != nil {
			t.Fatal(err)
		}
		p.core = f
	} else {
		ln, err := net.Listen("tcp", p.addr)
		if err != nil {
			t.Fatal(err)
		}
		srv, mux := wire.NewServer(p.keys, quiet()), http.NewServeMux()
		p.node, err = raft.Open(raft.Config{ID: p.id, Addr: p.addr, Dir: p.dir, Replica: replica, Listener: srv.Listener(wire.Raft),
			Dial:   func(ctx context.Context, addr string) (net.Conn, error) { return dialer.Dial(ctx, addr, wire.Raft) },
			Client: dialer.Client(), Log: quiet(), SnapshotEntries: 20,
			Authorize: func(peer wire.Peer, payload []byte) error { return core.Authorize(p.store.Snapshot(), peer, payload) }})
		if err != nil {
			t.Fatal(err)
		}
		v := &core.Voter{Node: p.node, Feed: feed.NewServer(p.node, quiet(), ctx.Done())}
		v.Mount(mux)
		v.Feed.Mount(mux)
		p.core = v
		n, s := p.server()
		s.Authorize = n.access.API
		mux.Handle(access.PathPassed+"/", n.access.ServePassed(s.Handler()))
		srv.HandleHTTP(mux)
		parts = 2
		run(func(ctx context.Context) error { return srv.Run(ctx, ln) })
	}
	run(p.core.Run)
	p.stop = func() {
		p.stop = func() {}
		cancel()
		for range parts {
			<-running
		}
	}
	t.Cleanup(func() { p.stop() })
}

func (p *peerNode) api() http.Handler {
	n, s := p.server()
	return n.forUsers(s.Handler())
}

func (p *peerNode) server() (*Node, *api.Server) {
	n := &Node{cfg: config.Config{ID: p.id}, core: p.core, store: p.store, checkup: new(checkup.Service), access: access.Control{Store: p.store, Sync: p.core.Linearize}}
	n.voter, _ = p.core.(*core.Voter)
	n.members = membership.New(n.cfg, n.store, quiet())
	n.trust = &trust.Keeper{Keys: p.keys, Store: p.store}
	n.ready = readiness.New(readiness.Config{Core: n.core, Store: n.store, Members: n.members, Master: n.voter != nil, Led: p.led, Log: quiet()})
	n.ready.Open()
	s := &api.Server{Store: p.store, Proposer: &api.Admission{Next: access.Auditor{Next: core.Proposer{Core: p.core}, Node: p.id}}, Cluster: n.apiCluster(),
		Authorize: func(*http.Request, api.Need) error { return nil }, Log: quiet()}
	return n, s
}

func (p *peerNode) call(t *testing.T, method, path string, body []byte) []byte {
	t.Helper()
	w := httptest.NewRecorder()
	r := httptest.NewRequest(method, api.Prefix+path, bytes.NewReader(body))
	p.api().ServeHTTP(w, r.WithContext(access.AsRoot(r.Context(), nil)))
	if w.Code != http.StatusOK {
		t.Fatalf("%s %s: %d %s", method, path, w.Code, w.Body)
	}
	return w.Body.Bytes()
}

// newPeers starts a cluster of masters and an agent. list returns the masters' addresses.
func newPeers(t *testing.T, count int) (masters []*peerNode, agent *peerNode, list func() []string) {
	t.Helper()
	ca := wiretest.New(t)
	var addrs []string
	var servers []raft.Server
	for i := range count {
		p := &peerNode{id: fmt.Sprintf("m%d", i), addr: wiretest.Addr(), dir: t.TempDir()}
		p.keys = ca.Keychain(t, p.id, pki.Master)
		masters, addrs = append(masters, p), append(addrs, p.addr)
		servers = append(servers, raft.Server{ID: p.id, Addr: p.addr})
	}
	list = func() []string { return addrs }
	for _, p := range masters {
		p.start(t, list)
	}
	if err := masters[0].node.Bootstrap(servers); err != nil {
		t.Fatal(err)
	}
	agent = &peerNode{id: "a1", dir: t.TempDir(), keys: ca.Keychain(t, "a1", pki.Agent)}
	agent.start(t, list)
	return masters, agent, list
}

// After a restore on one node, all have the same state: the other masters, an agent, and a
// master that was down meanwhile.
func TestRestoreGivesAllNodesTheSameState(t *testing.T) {
	masters, agent, list := newPeers(t, 3)
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	put := func(key, value string) {
		t.Helper()
		_, err := command.Do(ctx, core.Proposer{Core: masters[0].core}, &command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: key, Value: []byte(value)}}})
		if err != nil {
			t.Fatal(err)
		}
	}
	_, err := command.Do(ctx, core.Proposer{Core: masters[0].core}, &command.InitCluster{Cluster: model.Cluster{ID: "c1", Name: "house"}})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 50 {
		put(fmt.Sprintf("k%d", i), "old")
	}
	file := agent.call(t, "GET", "/snapshot", nil) // works on any node
	away := masters[2]
	if away.node.IsLeader() {
		away = masters[1]
	}
	away.stop()
	for i := range 50 {
		put(fmt.Sprintf("k%d", i), "new")
	}
	put("late", "yes")
	if err := agent.core.Linearize(ctx); err != nil {
		t.Fatal(err)
	}
	woken := make(chan error, 1)
	watched := agent.store.Snapshot()
	go func() { woken <- watched.Wait(ctx, state.KVs.Name) }()
	masters[0].call(t, "POST", "/snapshot/restore?accept-risk=replace-state", file)
	if err := <-woken; err != nil {
		t.Errorf("a watch of the old state was not woken: %v", err)
	}
	away.start(t, list)
	put("after", "yes")
	var want []byte
	for _, p := range append(masters, agent) {
		if err := p.core.Linearize(ctx); err != nil {
			t.Fatal(p.id, err)
		}
		var b bytes.Buffer
		snap := p.store.Snapshot()
		if err := snap.Write(&b); err != nil {
			t.Fatal(err)
		}
		if want == nil {
			want = b.Bytes()
		} else if !bytes.Equal(b.Bytes(), want) {
			t.Errorf("%s has another state:\n%s\n%s", p.id, want, b.Bytes())
		}
		kv := state.KVs.Get(snap, "k7")
		if kv == nil || string(kv.Value) != "old" || state.KVs.Get(snap, "late") != nil || state.KVs.Get(snap, "after") == nil {
			t.Errorf("%s: k7 is %+v", p.id, kv)
		}
		if r := state.Audit.Last(snap); r == nil || r.What != "EndRestore" || r.Actor.Who != "root" {
			t.Errorf("%s: audit says %+v", p.id, r)
		}
	}
}
