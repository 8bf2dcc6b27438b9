package sim

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"appliance/discovery/gossip"
	"appliance/node/probe"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/feed"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/sched"
)

// core is the part of raft.Node and raft.Remote that clients use.
type core interface {
	Propose(ctx context.Context, data []byte) (uint64, any, error)
	Linearize(ctx context.Context) error
}

// pausable is a core whose requests and answers wait while the process is paused.
type pausable struct {
	core
	port *Port
}

func (c pausable) Propose(ctx context.Context, data []byte) (uint64, any, error) {
	if err := c.port.awaitRunning(ctx); err != nil {
		return 0, nil, err
	}
	index, v, err := c.core.Propose(ctx, data)
	if asleep := c.port.awaitRunning(ctx); asleep != nil {
		return 0, nil, fmt.Errorf("%w: %v", raft.ErrUnknownOutcome, asleep)
	}
	return index, v, err
}

func (c pausable) Linearize(ctx context.Context) error {
	if err := c.port.awaitRunning(ctx); err != nil {
		return err
	}
	if err := c.core.Linearize(ctx); err != nil {
		return err
	}
	return c.port.awaitRunning(ctx)
}

// process is one process of a machine, from its start to its end.
type process struct {
	cluster *cluster
	machine *machine
	id      string
	port    *Port
	client  *http.Client

	core    core
	node    *raft.Node // nil on agents
	gossip  *gossip.Gossip
	replica *raft.Replica
	store   *state.Store
	dead    atomic.Bool // clients must ignore its answers

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	reap   func() // ends its goroutines after it was disconnected from the network
}

func (c *cluster) newProcess(m *machine) *process {
	p := &process{cluster: c, machine: m, id: m.nodeID(), store: state.New()}
	p.replica = raft.NewReplica(recorded{command.NewMachine(p.store), p.store, c.journal, m.name, m.partly()})
	p.port = c.net.Boot(m.name)
	p.client = newClient(p.port)
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// startMaster starts a master.
func (p *process) startMaster() error {
	c, m := p.cluster, p.machine
	log := c.log.With("at", m.name)
	disk, err := m.disk.Open()
	if err != nil {
		return err
	}
	node, err := raft.Open(raft.Config{
		ID: p.id, Addr: m.addr(), Dir: m.name, Storage: disk, Replica: p.replica,
		Listener: p.port.Listen(wire.Raft),
		Dial:     func(ctx context.Context, addr string) (net.Conn, error) { return p.port.Dial(ctx, addr, wire.Raft) },
		Peer:     func(conn net.Conn) string { return c.idAt(conn.(interface{ Peer() string }).Peer()) },
		Client:   p.client, Log: log, SnapshotEntries: snapshotEntries, TrailingEntries: trailingEntries,
	})
	if err != nil {
		return err
	}
	p.node, p.core = node, pausable{node, p.port}
	if err := p.startGossip(); err != nil {
		return err
	}
	node.OnLeadership(p.schedule)
	node.OnLeadership(p.keepVoters)
	node.OnLeadership(p.endSessions)
	done := make(chan struct{})
	mux := http.NewServeMux()
	node.Mount(mux)
	feeds := feed.NewServer(node, log, done)
	feeds.Mount(mux)
	parts := feeds.Parts(p.store)
	parts.Mount(mux)
	p.wg.Go(func() { parts.Run(p.ctx) })
	srv := newServer(mux, c.idAt)
	p.wg.Go(func() { srv.Serve(p.port.Listen(wire.HTTP)) })
	p.wg.Go(func() {
		if err := node.Run(p.ctx); err != nil && !p.dead.Load() {
			c.nodeEnded(m, p, err)
		}
	})
	p.reap = func() {
		if node.Stats().State == "Shutdown" {
			c.hung.Store(true) // it was ending because of its disk already
		}
		sleep.For(context.Background(), 3*time.Second) // it loses leadership meanwhile, so that raft answers pending proposals
		node.Close()
		p.cancel()
		close(done)
		srv.Close()
		p.wg.Wait()
		p.client.CloseIdleConnections()
	}
	p.wg.Go(p.announce)
	return nil
}

// schedule runs the scheduler while the master is leader.
func (p *process) schedule(ctx context.Context) {
	c, m := p.cluster, p.machine
	c.terms.Add(1)
	prober := p.prober()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { prober.Run(ctx) })
	loop := &sched.Loop{Store: p.store, Proposer: proposer{p.core}, Self: p.id, NewID: c.newID, Log: c.log.With("at", m.name),
		Now: m.clock.now, Liveness: liveness{prober, &m.clock}}
	_ = loop.Run(ctx) // ends with ctx only
}

// prober returns a Prober that reaches machines by their names.
func (p *process) prober() *probe.Prober {
	return &probe.Prober{Gossip: p.gossip, Connect: p.port.Connect, Nodes: func() map[string]string {
		out := map[string]string{}
		for n := range state.Nodes.All(p.store.Snapshot()) {
			if n.ID != p.id && n.Status == model.NodeReady {
				out[n.ID] = n.Name
			}
		}
		return out
	}}
}

// startFollower starts an agent.
func (p *process) startFollower() error {
	c, m := p.cluster, p.machine
	addrs := func() (out []string) {
		for _, m := range c.masters() {
			out = append(out, m.addr())
		}
		return out
	}
	conf := feed.Config{Replica: p.replica, Client: p.client, Masters: addrs, Dir: m.dir, Log: c.log.With("at", m.name)}
	if m.partly() {
		conf.Part = &feed.PartConfig{Store: p.store, Node: p.id, Visitors: func() bool { return false }}
	}
	f, err := feed.NewFollower(conf)
	if err != nil {
		return err
	}
	remote := raft.NewRemote(p.replica, p.client, addrs)
	p.core = pausable{remote, p.port}
	if err := p.startGossip(); err != nil {
		return err
	}
	agentDone, err := c.startAgent(p.ctx, m, p, func() bool { return !f.Status().Stale(time.Now()) })
	if err != nil {
		return err
	}
	p.wg.Go(func() {
		if err := f.Run(p.ctx); err != nil {
			c.failed(fmt.Errorf("%s ended by itself: %w", m.name, err))
		}
	})
	p.reap = func() {
		files := map[string][]byte{}
		for _, name := range []string{"feed.snapshot", "feed.part"} {
			if saved, err := os.ReadFile(filepath.Join(m.dir, name)); err == nil {
				files[name] = saved
			}
		}
		p.cancel()
		p.wg.Wait()
		<-agentDone
		for _, name := range []string{"feed.snapshot", "feed.part"} { // keep the files as they were: a crash does not save
			if saved, there := files[name]; there {
				os.WriteFile(filepath.Join(m.dir, name), saved, 0o600)
			} else {
				os.Remove(filepath.Join(m.dir, name))
			}
		}
		remote.Close()
		p.client.CloseIdleConnections()
	}
	p.wg.Go(p.announce)
	return nil
}

// startGossip joins the gossip of all machines.
func (p *process) startGossip() (err error) {
	role := string(model.RoleAgent)
	if p.machine.master {
		role = string(model.RoleMaster)
	}
	seeds := func() (out []string) {
		for _, m := range p.cluster.machines {
			out = append(out, gossipAddr(m.name))
		}
		return out
	}
	p.gossip, err = gossip.New(gossip.Config{
		ID: p.id, Name: p.machine.name, Role: role, Cluster: "sim", Key: bytes.Repeat([]byte{1}, 32), Bind: ipOf(p.machine.name).String(),
		Port: gossipNumber, Seeds: seeds, Log: p.cluster.log.With("at", p.machine.name), Transport: p.port.Gossip(),
	})
	if err == nil {
		p.wg.Go(func() { _ = p.gossip.Run(p.ctx) }) // ends with ctx only
	}
	return err
}

// announce updates the node's entry in the cluster's state at its start, like package node.
func (p *process) announce() {
	for p.ctx.Err() == nil {
		try, cancel := context.WithTimeout(p.ctx, 10*time.Second)
		now := p.machine.clock.now()
		_, err := command.Do(try, proposer{p.core}, &command.UpdateNode{Node: p.machine.node(now), At: now})
		cancel()
		if err == nil {
			return
		}
		sleep.For(p.ctx, 500*time.Millisecond)
	}
}

// node returns the machine's entry for the cluster's state.
func (m *machine) node(now time.Time) model.Node {
	n := model.Node{ID: m.nodeID(), Name: m.name, Role: model.RoleMaster, Addr: ipOf(m.name).String(), Status: model.NodeReady, StartedAt: now, JoinedAt: now, Level: command.Speaks,
		Boot: fmt.Sprint(m.name, " ", m.boots.Load())}
	if !m.master {
		n.Role, n.Capacity, n.PortRange = model.RoleAgent, model.Resources{CPUs: 4, Memory: 1000}, [2]int{31000, 31009}
	}
	return n
}
