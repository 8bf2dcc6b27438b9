// Package statecheck verifies that all nodes have the same state, by comparing
// hashes at one index of the log.
package statecheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"appliance/node/api"
	"appliance/node/doctor"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

const (
	// compareEvery is how often the leader compares all copies, if anything has
	// changed.
	compareEvery = time.Minute
	// compareShare reduces the frequency for large states: hashing takes at
	// most 1/compareShare of the time.
	compareShare = 100
	// compareSlots limits concurrent queries to nodes.
	compareSlots = 8
)

// Checker compares the copies of the state at the same index.
type Checker struct {
	Self     string // node id
	Store    *state.Store
	Proposer command.Proposer
	Hashes   *Hashes
	Client   *http.Client
	Log      *slog.Logger
}

// Lead compares them regularly while this node leads.
func (c *Checker) Lead(ctx context.Context) {
	last := uint64(0)
	for ctx.Err() == nil {
		sleep.For(ctx, max(compareEvery, compareShare*c.Hashes.cost()))
		if ctx.Err() != nil || c.Store.Index() == last || command.ClusterLevel(c.Store.Snapshot()) < command.Level(&command.Checkpoint{}) {
			continue
		}
		if _, err := c.Compare(ctx); err != nil && ctx.Err() == nil {
			c.Log.Warn("cannot compare the states of the nodes, will try again", "err", err)
		}
		last = c.Store.Index()
	}
}

// Compare gets the state's hash at one index from every node and records in the
// log which nodes differ.
func (c *Checker) Compare(ctx context.Context) (api.StateCheck, error) {
	known := diverged(c.Store.Snapshot())
	res, err := command.Do(ctx, c.Proposer, &command.Checkpoint{At: time.Now().UTC(), Diverged: known})
	if err != nil {
		return api.StateCheck{}, err
	}
	out := api.StateCheck{Index: res.Index}
	snap := c.Store.Snapshot()
	hashes, partly, err := c.collect(ctx, snap, res.Index)
	if err != nil {
		return out, err
	}
	open := slices.DeleteFunc(slices.Clone(known), func(d model.Divergence) bool { return partly[d.Node] }) // they are never compared again
	out.Nodes, out.Diverged = len(hashes), findDiverged(snap, c.Self, hashes, open)
	for _, d := range out.Diverged {
		c.Log.Error("a node's state differs from that of the other masters, though all have applied the same log", "node", d.Name, "index", res.Index, "tables", d.Tables)
	}
	if reflect.DeepEqual(out.Diverged, known) || len(out.Diverged)+len(known) == 0 {
		return out, nil
	}
	_, err = command.Do(ctx, c.Proposer, &command.Checkpoint{At: time.Now().UTC(), Diverged: out.Diverged})
	return out, err
}

func diverged(s *state.Snapshot) []model.Divergence {
	for c := range state.Clusters.All(s) {
		return c.Diverged
	}
	return nil
}

// collect gets the hash at index from all ready nodes. Nodes that do not answer
// are left out; partly has those that hold only a part of the state.
func (c *Checker) collect(ctx context.Context, snap *state.Snapshot, index uint64) (_ map[string]state.Hash, partly map[string]bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 2*hashWait)
	defer cancel()
	own, err := c.Hashes.at(ctx, index)
	if err != nil {
		return nil, nil, err
	}
	var mu sync.Mutex
	out := map[string]state.Hash{c.Self: own}
	partly = map[string]bool{}
	var wg sync.WaitGroup
	slots := make(chan struct{}, compareSlots)
	for n := range state.Nodes.All(snap) {
		if n.ID == c.Self || n.Status != model.NodeReady {
			continue
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			hash, err := askHash(ctx, c.Client, wire.WithPort(n.Addr), index)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				partly[n.ID] = errors.Is(err, ErrPartly)
				c.Log.Debug("a node has not sent its state's hash", "node", n.Name, "err", err)
				return
			}
			out[n.ID] = hash
		})
	}
	wg.Wait()
	return out, partly, nil
}

// findDiverged returns the nodes that differ from the majority of the masters, or, if
// there is none, from self. Known differences keep the index at which they were
// found. They stay until their node is compared again, and while self has one and there is no majority.
func findDiverged(snap *state.Snapshot, self string, hashes map[string]state.Hash, known []model.Divergence) []model.Divergence {
	votes := map[string]int{}
	masters := 0
	for id, h := range hashes {
		if n := state.Nodes.Get(snap, id); n != nil && n.Role == model.RoleMaster && h.Comparable(hashes[self]) {
			votes[h.Sum]++
			masters++
		}
	}
	right := hashes[self]
	for _, h := range hashes {
		if 2*votes[h.Sum] > masters && h.Comparable(right) {
			right = h
			break
		}
	}
	undecided := 2*votes[right.Sum] <= masters && slices.ContainsFunc(known, func(d model.Divergence) bool { return d.Node == self })
	var out []model.Divergence
	for _, d := range known {
		h, answered := hashes[d.Node]
		if n := state.Nodes.Get(snap, d.Node); n != nil && n.Status != model.NodeLeft && (undecided || !answered || !h.Comparable(right)) {
			out = append(out, d)
		}
	}
	if undecided {
		return out
	}
	for id, h := range hashes {
		n := state.Nodes.Get(snap, id)
		if n == nil || !h.Comparable(right) || h.Sum == right.Sum {
			continue
		}
		d := model.Divergence{Node: id, Name: n.Name, Tables: h.Differences(right), Index: h.Index}
		for _, before := range known {
			if before.Node == id {
				d.Index = before.Index
			}
		}
		out = append(out, d)
	}
	slices.SortFunc(out, func(a, b model.Divergence) int { return cmp.Compare(a.Node, b.Node) })
	return out
}

// Findings returns the differences of the last comparison for the doctor.
func Findings(snap *state.Snapshot) []doctor.Finding {
	var out []doctor.Finding
	for _, d := range diverged(snap) {
		out = append(out, doctor.Finding{Code: doctor.Diverged, Severity: doctor.Error, Node: d.Name, What: "the node's state differs from that of the other masters",
			Why: fmt.Sprintf("it has applied the same log, but has other data in %s (found at index %d)", strings.Join(d.Tables, ", "), d.Index),
			Fix: "its answers may be wrong; on that node, copy the state from the others: appliance recover --resync; this is a bug of appliance, please report it"})
	}
	return out
}
