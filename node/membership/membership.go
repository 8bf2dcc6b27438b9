// Package membership knows the other nodes of the cluster: their addresses, and
// whether they are alive.
package membership

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"appliance/discovery/gossip"
	"appliance/node/config"
	"appliance/node/probe"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/sched"
)

// GossipPort is the port of gossip on every node.
const GossipPort = wire.Port + 1

const (
	// meetTime is how long after the start gossip may take to find a node.
	meetTime = 10 * time.Second
	// writeEvery is how often changed addresses are written to the disk.
	writeEvery = 5 * time.Second
	// maxAgentSeeds limits the agents that this node gossips with while no master
	// answers.
	maxAgentSeeds = 8
)

// Members are the nodes of the cluster. Their addresses come from gossip; before
// gossip has found a node, from the state; and before there is a state, from the
// configuration and the files of the last run. Safe for concurrent use.
type Members struct {
	node    config.Config
	store   *state.Store
	log     *slog.Logger
	started time.Time
	masters []string // wire addresses from before there is a state
	agents  []string // gossip addresses of some agents, from the last run
	gossip  atomic.Pointer[gossip.Gossip]

	mu    sync.Mutex
	index uint64          // of the state that addrs are from
	heard <-chan struct{} // gossip's, replaced at every change
	addrs []string        // wire addresses of the masters
}

// New reads the addresses that the last run has written. Until SetGossip no other
// node counts as alive.
func New(c config.Config, store *state.Store, log *slog.Logger) *Members {
	return &Members{node: c, store: store, log: log, started: time.Now(),
		masters: config.FirstMasters(c), agents: config.LastKnown(c, config.AgentsFile)}
}

// SetGossip must be called once when gossip is open, which needs the log.
func (m *Members) SetGossip(g *gossip.Gossip) { m.gossip.Store(g) }

// Cluster returns the cluster's record in the state, an empty one if there is none
// yet.
func (m *Members) Cluster() model.Cluster {
	for c := range state.Clusters.All(m.store.Snapshot()) {
		return *c
	}
	return model.Cluster{}
}

// Alive reports whether gossip hears a node.
func (m *Members) Alive(id string) bool {
	if id == m.node.ID {
		return true
	}
	g := m.gossip.Load()
	if g == nil {
		return false
	}
	alive, _ := g.Alive(id)
	return alive
}

// Answers is like Alive, but a node that gossip has never found counts as alive only
// for a while after the start.
func (m *Members) Answers(id string) bool {
	return m.Alive(id) && (id == m.node.ID || m.gossip.Load().Met(id) || time.Since(m.started) < meetTime)
}

// CountMasters counts the masters of the cluster and those that answer.
func (m *Members) CountMasters() (total, answering int) {
	for n := range state.Masters(m.store.Snapshot()) {
		total++
		if m.Answers(n.ID) {
			answering++
		}
	}
	return total, answering
}

// HasMajority reports whether a majority of the masters answers. It returns true if
// no master is known.
func (m *Members) HasMajority() bool {
	total, answering := m.CountMasters()
	return total == 0 || answering > total/2
}

// MasterNames returns the names of the masters, sorted.
func (m *Members) MasterNames() (out []string) {
	for n := range state.Masters(m.store.Snapshot()) {
		out = append(out, n.Name)
	}
	slices.Sort(out)
	return out
}

// Addr returns the wire address of a node, "" if it is not known.
func (m *Members) Addr(id string) string {
	if n := state.Nodes.Get(m.store.Snapshot(), id); n != nil {
		return m.addr(n)
	}
	return m.addr(&model.Node{ID: id})
}

func (m *Members) addr(n *model.Node) string {
	if g := m.gossip.Load(); g != nil {
		if host := g.AddrOf(n.ID); host != "" {
			return net.JoinHostPort(host, strconv.Itoa(wire.Port))
		}
	}
	if n.Addr == "" {
		return ""
	}
	return wire.WithPort(n.Addr)
}

// Masters returns the wire addresses of the masters.
func (m *Members) Masters() []string {
	snap := m.store.Snapshot()
	index := state.Nodes.Index(snap)
	var heard <-chan struct{}
	if g := m.gossip.Load(); g != nil {
		heard = g.Changed()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if index != m.index || heard != m.heard {
		m.index, m.heard, m.addrs = index, heard, nil
		for n := range state.Masters(snap) {
			m.addrs = append(m.addrs, m.addr(n))
		}
		slices.Sort(m.addrs)
	}
	if len(m.addrs) == 0 {
		return slices.Clone(m.masters)
	}
	return slices.Clone(m.addrs)
}

// MastersFrom returns the wire addresses of the masters: the leader's first, those of
// masters that are not alive last.
func (m *Members) MastersFrom(leader string) []string {
	rank := map[string]int{}
	for n := range state.Masters(m.store.Snapshot()) {
		switch {
		case n.ID == leader:
			rank[m.addr(n)] = -1
		case !m.Alive(n.ID):
			rank[m.addr(n)] = 1
		}
	}
	out := m.Masters()
	slices.SortStableFunc(out, func(a, b string) int { return rank[a] - rank[b] })
	return out
}

// Probe tries to connect to the ports of a node.
func Probe(ctx context.Context, host string) sched.ProbeResult {
	return probe.Connect(ctx, host, wire.Port, GossipPort)
}

// MasterAccepts reports whether at least one master accepts connections. It takes a
// second if none can be reached.
func (m *Members) MasterAccepts(ctx context.Context) bool {
	masters := m.Masters()
	signs := make(chan sched.ProbeResult, len(masters))
	for _, addr := range masters {
		host, _, _ := net.SplitHostPort(addr) // always host:port
		go func() { signs <- Probe(ctx, host) }()
	}
	for range masters {
		if <-signs == sched.ProcessUnresponsive {
			return true
		}
	}
	return false
}

// Seeds returns the gossip addresses by which this node finds the others.
func (m *Members) Seeds() []string {
	var out []string
	// The configured ones too: an operator sets them if all masters have moved.
	for _, addr := range append(m.Masters(), m.masters...) {
		host, _, err := net.SplitHostPort(addr)
		seed := gossipAddr(host)
		if err == nil && host != m.node.Advertise && !slices.Contains(out, seed) {
			out = append(out, seed)
		}
	}
	return append(out, m.agentSeeds()...)
}

func gossipAddr(host string) string { return net.JoinHostPort(host, strconv.Itoa(GossipPort)) }

// agentSeeds returns agents to gossip with while no master answers: otherwise a node
// that restarts then would find nobody. A master that starts has no state until it
// reaches a majority of the others, which may all have moved; then the masters find
// each other through the agents.
func (m *Members) agentSeeds() []string {
	switch total, answering := m.CountMasters(); {
	case total == 0:
		return m.agents
	case answering > 0 && (m.node.Role != model.RoleMaster || m.hearsAgent()):
		return nil
	}
	return m.someAgents()
}

func (m *Members) hearsAgent() bool {
	g := m.gossip.Load()
	return g != nil && g.Hears(func(o gossip.Member) bool { return o.Role == string(model.RoleAgent) })
}

// someAgents returns gossip addresses of agents, from the state.
func (m *Members) someAgents() (out []string) {
	for n := range state.Nodes.All(m.store.Snapshot()) {
		if len(out) == maxAgentSeeds {
			break
		}
		if n.Role == model.RoleAgent && n.Status != model.NodeLeft && n.ID != m.node.ID {
			out = append(out, gossipAddr(n.Addr))
		}
	}
	return out
}

// Run writes the addresses of the masters and of some agents to the disk whenever
// they change, until ctx ends: a node that starts has no state, or a stale one.
func (m *Members) Run(ctx context.Context) error {
	var masters, agents []string
	for ctx.Err() == nil {
		m.write(config.MastersFile, m.Masters(), &masters)
		if now := m.someAgents(); len(now) > 0 { // without a state, keep those of the last run
			m.write(config.AgentsFile, now, &agents)
		}
		sleep.For(ctx, sleep.Next(writeEvery))
	}
	return nil
}

func (m *Members) write(file string, now []string, last *[]string) {
	if slices.Equal(now, *last) {
		return
	}
	raw, err := json.Marshal(now)
	if err == nil {
		err = durable.Write(m.node.Dir(file), raw)
	}
	if err != nil {
		m.log.Warn("the addresses of the other nodes cannot be written to the disk", "file", file, "err", err)
	}
	*last = now
}
