package statecheck

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// replicas are nodes that apply one log, without a network.
type replicas struct {
	t     *testing.T
	index uint64
	nodes map[string]*replica
	part  string // an agent that holds only a part of the state
}

type replica struct {
	store   *state.Store
	machine *command.Machine
	hashes  *Hashes
}

func newReplicas(t *testing.T) *replicas {
	r := &replicas{t: t, nodes: map[string]*replica{}}
	for _, id := range []string{"m1", "m2", "m3", "a1"} {
		store := state.New()
		one := &replica{store, command.NewMachine(store), NewHashes(slog.New(slog.DiscardHandler))}
		one.machine.OnCheckpoint(one.hashes.Checkpoint)
		r.nodes[id] = one
		ctx, cancel := context.WithCancel(context.Background())
		ended := make(chan struct{})
		go func() { defer close(ended); one.hashes.Run(ctx) }()
		t.Cleanup(func() { cancel(); <-ended })
	}
	r.do(&command.InitCluster{Cluster: model.Cluster{ID: "c1", Level: command.Speaks}})
	for id := range r.nodes {
		role := model.RoleMaster
		if id == "a1" {
			role = model.RoleAgent
		}
		r.do(&command.RegisterNode{Node: model.Node{ID: id, Name: id, Role: role, Addr: id, Status: model.NodeReady, Level: command.Speaks}})
	}
	r.do(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "a"}, {Verb: "set", Key: "b"}}})
	return r
}

func (r *replicas) do(c command.Command) {
	r.t.Helper()
	if _, err := command.Do(r.t.Context(), r, c); err != nil {
		r.t.Fatal(err)
	}
}

// Propose implements command.Proposer.
func (r *replicas) Propose(_ context.Context, c command.Command) (command.Result, error) {
	raw, err := command.Encode(c)
	if err != nil {
		return command.Result{}, err
	}
	r.index++
	var out any
	for _, one := range r.nodes {
		out = one.machine.Apply(r.index, 1, raw)
	}
	res, ok := out.(command.Result)
	if !ok {
		return res, fmt.Errorf("%v", out)
	}
	return res, nil
}

// RoundTrip passes a request to the node whose id is the host name.
func (r *replicas) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Hostname() == r.part {
		w := httptest.NewRecorder()
		http.Error(w, "this node has only a part of the state", http.StatusNotFound) // as all releases answer
		return w.Result(), nil
	}
	one := r.nodes[req.URL.Hostname()]
	if one == nil {
		return nil, fmt.Errorf("no route to %s", req.URL.Host)
	}
	w := httptest.NewRecorder()
	one.hashes.ServeHTTP(w, req)
	return w.Result(), nil
}

// compare returns what the comparison by one node finds, as "node: tables", and
// its log.
func (r *replicas) compare(self string) (found []string, log string) {
	r.t.Helper()
	var b bytes.Buffer
	c := &Checker{Self: self, Store: r.nodes[self].store, Proposer: r, Hashes: r.nodes[self].hashes,
		Client: &http.Client{Transport: r}, Log: slog.New(slog.NewTextHandler(&b, nil))}
	out, err := c.Compare(r.t.Context())
	if err != nil {
		r.t.Fatal(err)
	}
	if out.Nodes != len(r.nodes) {
		r.t.Errorf("%d nodes answered", out.Nodes)
	}
	for _, d := range out.Diverged {
		found = append(found, d.Name+": "+strings.Join(d.Tables, " "))
	}
	return found, b.String()
}

// corrupt changes data of one replica without the log.
func (r *replicas) corrupt(id string) {
	store := r.nodes[id].store
	tx := store.Begin()
	row := *state.KVs.Get(&tx.Snapshot, "a")
	row.Value = []byte("another value")
	state.KVs.Put(tx, row.ModifyIndex, &row)
	tx.Commit(store.Index())
}

func TestCorruptedReplicaIsFound(t *testing.T) {
	for _, c := range []struct{ name, who, asks string }{
		{"another master", "m2", "m1"},
		{"the master that compares", "m1", "m1"},
		{"an agent", "a1", "m3"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newReplicas(t)
			if found, log := r.compare(c.asks); found != nil || log != "" {
				t.Fatalf("found %v before anything was wrong: %s", found, log)
			}
			r.corrupt(c.who)
			found, log := r.compare(c.asks)
			if !slices.Equal(found, []string{c.who + ": kv"}) || !strings.Contains(log, "level=ERROR") {
				t.Fatalf("found %v, logged %s", found, log)
			}
			for id, one := range r.nodes { // all nodes report it
				if w := Findings(one.store.Snapshot()); len(w) != 1 || w[0].Node != c.who {
					t.Errorf("%s reports %v", id, w)
				}
			}
			if !slices.ContainsFunc(eventsOf(r.nodes["m3"].store), func(text string) bool { return strings.Contains(text, "another state") }) {
				t.Error("there is no event for it")
			}
			r.restore(c.who)
			if found, _ := r.compare(c.asks); found != nil {
				t.Errorf("found %v after it was restored", found)
			}
			if w := Findings(r.nodes["m3"].store.Snapshot()); w != nil {
				t.Errorf("still reported: %v", w)
			}
		})
	}
}

// restore gives a replica the state of another one.
func (r *replicas) restore(id string) {
	from := "m2"
	if id == from {
		from = "m3"
	}
	in, out := io.Pipe()
	go func() { out.CloseWithError(r.nodes[from].store.Snapshot().Write(out)) }()
	if err := r.nodes[id].store.Restore(in); err != nil {
		r.t.Fatal(err)
	}
}

func eventsOf(s *state.Store) (out []string) {
	for e := range state.Events.All(s.Snapshot()) {
		out = append(out, e.Text)
	}
	return out
}

func TestJudge(t *testing.T) {
	snap := newReplicas(t).nodes["m1"].store.Snapshot()
	h := func(sum string) state.Hash {
		return state.Hash{Form: 1, Level: 2, Index: 9, Sum: sum, Tables: map[string]string{"kv": sum}}
	}
	other := h("y")
	other.Form = 2
	for _, c := range []struct {
		name   string
		hashes map[string]state.Hash // m1 compares
		want   string
	}{
		{"all alike", map[string]state.Hash{"m1": h("x"), "m2": h("x"), "m3": h("x"), "a1": h("x")}, ""},
		{"alone", map[string]state.Hash{"m1": h("x")}, ""},
		{"one of three", map[string]state.Hash{"m1": h("x"), "m2": h("y"), "m3": h("x")}, "m2"},
		{"itself", map[string]state.Hash{"m1": h("x"), "m2": h("y"), "m3": h("y")}, "m1"},
		{"an agent", map[string]state.Hash{"m1": h("x"), "m2": h("x"), "m3": h("x"), "a1": h("y")}, "a1"},
		{"agents have no vote", map[string]state.Hash{"m1": h("x"), "m2": h("x"), "m3": h("y"), "a1": h("y")}, "a1 m3"},
		{"one against one", map[string]state.Hash{"m1": h("x"), "m2": h("y")}, "m2"},
		{"all different", map[string]state.Hash{"m1": h("x"), "m2": h("y"), "m3": h("z")}, "m2 m3"},
		{"another hash format", map[string]state.Hash{"m1": h("x"), "m2": other, "m3": h("x")}, ""},
		{"removed meanwhile", map[string]state.Hash{"m1": h("x"), "gone": h("y")}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			var got []string
			for _, d := range findDiverged(snap, "m1", c.hashes, nil) {
				got = append(got, d.Node)
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("found to differ: %v, want %s", got, c.want)
			}
		})
	}
}

// A master is away. The advice for a difference replaces the state of the node that is named.
func TestKnownDifferenceStaysWhileAMasterIsAway(t *testing.T) {
	for _, away := range []string{"m2", "m3"} {
		r := newReplicas(t)
		r.corrupt("m2")
		r.compare("m1")
		delete(r.nodes, away)
		leader := map[string]string{"m2": "m1", "m3": "m2"}[away]
		if found, _ := r.compare(leader); !slices.Equal(found, []string{"m2: kv"}) {
			t.Errorf("without %s, %s finds %v", away, leader, found)
		}
	}
}

// The cluster has grown. Such an agent is never compared again, so nothing else would end the doctor's error.
func TestDifferenceEndsWhenAnAgentHoldsOnlyAPart(t *testing.T) {
	r := newReplicas(t)
	r.corrupt("a1")
	r.compare("m1")
	delete(r.nodes, "a1")
	if found, _ := r.compare("m1"); !slices.Equal(found, []string{"a1: kv"}) {
		t.Errorf("while it is away: %v", found)
	}
	r.part = "a1"
	if found, _ := r.compare("m1"); found != nil || Findings(r.nodes["m1"].store.Snapshot()) != nil {
		t.Errorf("with a part of the state: %v", found)
	}
}
