package demo

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"text/tabwriter"
	"time"

	"appliance/node/config"
	"appliance/node/core"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/feed"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// growthNodes are the sizes of the cluster.
var growthNodes = []int{10, 100, 1000, 5000}

const (
	growthTasks   = 100              // of each node
	growthChanges = 0.01             // of each node in a second
	growthFill    = 15 * time.Minute // a machine that cannot add the nodes of a size in this time is too small for it
	growthSettle  = 15 * time.Second // until the nodes have returned what only the filling needed
	growthTime    = 10 * time.Second
	growthMemory  = 4 // MB for each node with its tasks, in all processes together
	growthProbes  = 20
	growthBatch   = 100 // nodes in one entry of the log
	growthWriters = 8
	growthDials   = 16 // agents that connect at once: real ones have processors of their own for it
)

// Size has what a cluster of some size costs its nodes.
type Size struct {
	Nodes  int     `json:"nodes"`
	Agent  Cost    `json:"agent"`
	Master Cost    `json:"master"`
	Leader Cost    `json:"leader"`
	Last   float64 `json:"last"` // seconds from an acknowledged change to the last node that has it, median
	Worst  float64 `json:"worst"`
}

// Cost is what a node needs.
type Cost struct {
	Memory float64 `json:"memory"` // MB
	CPU    float64 `json:"cpu"`    // percent of a core
	Bytes  float64 `json:"bytes"`  // a second, in both directions
}

func (c Cost) String() string {
	return fmt.Sprintf("%.0f MB %.1f %% %.1f kB/s", c.Memory, c.CPU, c.Bytes/1000)
}

// crowd are the simulated agents: they follow the masters' real feed, each with a connection of its own, answer
// gossip, and report on tasks that do not exist.
type crowd struct {
	ctx      context.Context // ends the agents
	core     *core.Follower
	ca       *pki.CA
	cluster  string        // id
	part     time.Duration // see feed.Heartbeat; 0: the agents hold the whole state
	seq      atomic.Uint64 // of the last status of a task
	masters  []string
	gossip   *gossipers
	agents   []*simulated
	dials    chan struct{}
	running  sync.WaitGroup
	failures atomic.Pointer[error]
}

// simulated is one of them. arrived has when it got the newest entries, by index.
type simulated struct {
	node    string
	master  string
	stop    context.CancelFunc // ends the present stream
	at      atomic.Uint64
	arrived [64]atomic.Int64
}

func (b *Bench) growth(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	c := &crowd{ctx: ctx, dials: make(chan struct{}, growthDials)}
	defer c.running.Wait()
	defer cancel()
	if err := b.openCrowd(c); err != nil {
		return err
	}
	for _, nodes := range growthNodes {
		if need := uint64(nodes) * growthMemory; need > b.Conditions.MemoryMB {
			fmt.Fprintf(b.progress, "  this machine is too small for %d nodes: the three masters need %d MB of memory\n", nodes, need)
			return nil
		}
		began := time.Now()
		fill, stop := context.WithTimeout(ctx, growthFill)
		err := c.grow(fill, nodes)
		late := errors.Is(fill.Err(), context.DeadlineExceeded)
		stop()
		if err != nil {
			if late {
				fmt.Fprintf(b.progress, "  this machine is too small for %d nodes: it could not add them in %s\n", nodes, short(growthFill))
				return nil
			}
			return err
		}
		fmt.Fprintf(b.progress, "  %d nodes after %s\n", nodes, short(time.Since(began)))
		s, err := b.measureSize(ctx, c)
		if err != nil {
			return err
		}
		b.Sizes = append(b.Sizes, s)
		fmt.Fprintf(b.progress, "  agent %s, master %s, leader %s; last node after %.0f ms\n", s.Agent, s.Master, s.Leader, s.Last*1000)
	}
	return nil
}

func (b *Bench) openCrowd(c *crowd) (err error) {
	identity := pki.Dir(filepath.Join(b.s.lab.DataDir(b.s.cluster.Masters()[0].Name), "pki")) // only masters may add nodes
	keys, err := identity.Keychain(time.Now())
	if err != nil {
		return err
	}
	c.cluster = keys.Identity().Cluster
	if c.ca, err = identity.LoadCA(); err != nil {
		return err
	}
	ring, err := identity.GossipKeys()
	if err != nil {
		return err
	}
	var machines []string
	for _, m := range b.s.cluster.Machines {
		machines = append(machines, m.Address.String())
		if m.Master() {
			c.masters = append(c.masters, wire.WithPort(m.Address.String()))
		}
	}
	if c.gossip, err = listenGossip(b.s.cluster.Host.String(), keys.Identity().Cluster, ring[0], machines); err != nil {
		return err
	}
	c.running.Go(func() { c.gossip.run(c.ctx) })
	store := state.New()
	c.core, err = core.OpenFollower(core.FollowerConfig{Node: config.Config{ID: keys.Identity().ID, Data: filepath.Join(b.s.o.Dir, "growth"), PartFrom: 1}, Store: store,
		Replica: raft.NewReplica(command.NewMachine(store)), Dialer: wire.NewDialer(keys), Masters: func() []string { return c.masters },
		Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	c.running.Go(func() { _ = c.core.Run(c.ctx) })
	return c.core.Linearize(c.ctx)
}

func (c *crowd) propose(ctx context.Context, commands ...command.Command) (uint64, error) {
	batch, err := command.NewBatch(commands...)
	if err != nil {
		return 0, err
	}
	for again := false; ; again = true {
		res, err := command.Do(ctx, core.Proposer{Core: c.core}, batch)
		if err == nil {
			err = res.Refusal()
			if again && model.CodeOf(err) == model.CodeConflict { // the first one had an effect
				err = nil
			}
			return res.Index, err
		}
		if !command.Unsure(res, err) || ctx.Err() != nil {
			return 0, err
		}
		sleep.For(ctx, time.Second) // the masters are overloaded
	}
}

// grow adds agents, each with an app.
func (c *crowd) grow(ctx context.Context, nodes int) error {
	first := len(c.agents)
	now := time.Now().UTC()
	var joined []command.Command
	for i := first; i < nodes; i++ {
		c.gossip.announce(nodeID(i), 0)
		n := model.Node{ID: nodeID(i), Name: nodeID(i), Role: model.RoleAgent, Addr: c.gossip.host, Status: model.NodeReady, StatusSince: now, JoinedAt: now, StartedAt: now,
			Level: command.Speaks, Attributes: map[string]string{"env": envTest}, Capacity: model.Resources{CPUs: 64, Memory: 64 << 10, Disk: 1 << 20}, PortRange: [2]int{31000, 32000}}
		if joined = append(joined, &command.RegisterNode{Node: n, At: now}); len(joined) == growthBatch || i == nodes-1 {
			if _, err := c.propose(ctx, joined...); err != nil {
				return err
			}
			joined = nil
		}
	}
	if nodes >= core.PartFrom && c.part != feed.Heartbeat(nodes) { // as the real ones do
		c.part = feed.Heartbeat(nodes)
		for _, a := range c.agents {
			a.stop()
			if err := c.follow(a); err != nil {
				return err
			}
		}
	}
	for i := first; i < nodes; i++ {
		a := &simulated{node: nodeID(i), master: c.masters[i%len(c.masters)]}
		c.agents = append(c.agents, a)
		if err := c.follow(a); err != nil {
			return err
		}
	}
	var writers sync.WaitGroup
	var failed atomic.Pointer[error]
	next := atomic.Int64{}
	next.Store(int64(first))
	for range growthWriters {
		writers.Go(func() {
			for i := int(next.Add(1)) - 1; i < nodes && failed.Load() == nil; i = int(next.Add(1)) - 1 {
				if err := c.deploy(ctx, i); err != nil {
					failed.CompareAndSwap(nil, &err)
				}
			}
		})
	}
	writers.Wait()
	if err := failed.Load(); err != nil {
		return *err
	}
	return nil
}

func nodeID(i int) string          { return fmt.Sprintf("sim%013d", i) }
func isSimulated(node string) bool { return strings.HasPrefix(node, "sim") }
func taskID(app, task int) string  { return fmt.Sprintf("test_sim%d.%08x", app, task) }

// deploy adds an app that runs already, on one node: the scheduler has nothing to do for it.
func (c *crowd) deploy(ctx context.Context, i int) error {
	now := time.Now().UTC()
	app := fmt.Sprintf("/%s/sim%d", envTest, i)
	spec := model.AppSpec{ID: app, Image: "sim", Instances: growthTasks, Resources: model.Resources{CPUs: 0.1, Memory: 64}, Ports: []model.Port{{ContainerPort: 80}}, Explicit: true}
	dep := model.Deployment{ID: fmt.Sprintf("sim%d", i), Kind: "deploy", StartedAt: now, Deadline: now.Add(time.Hour)}
	tasks, reports := &command.CreateTasks{}, &command.Observe{Node: nodeID(i)}
	for j := range growthTasks {
		id := taskID(i, j)
		tasks.Tasks = append(tasks.Tasks, model.Task{ID: id, App: app, Release: 1, Env: envTest, Node: nodeID(i), Ports: []int{31000 + j}, Resources: spec.Resources, Instance: j, CreatedAt: now, PlacedAt: now})
		reports.Statuses = append(reports.Statuses, runningStatus(id, 1, now))
	}
	_, err := c.propose(ctx, &command.CreateRelease{Release: model.Release{App: app, Spec: spec, CreatedAt: now}, Instances: growthTasks, Deployment: dep, MustNotExist: true},
		tasks, reports, &command.EndDeployment{ID: dep.ID, State: model.DeploymentSucceeded, At: now})
	return err
}

func runningStatus(task string, seq uint64, now time.Time) model.TaskStatus {
	healthy := true
	return model.TaskStatus{Task: task, State: model.TaskRunning, Healthy: &healthy, Container: fmt.Sprintf("%064x", seq), IP: "172.18.0.2", Seq: seq, At: now, StartedAt: now, ReadyAt: now}
}

// change reports a new status of one task.
func (c *crowd) change(ctx context.Context, n int) (uint64, error) {
	i := n % len(c.agents)
	return c.propose(ctx, &command.Observe{Node: nodeID(i), Statuses: []model.TaskStatus{runningStatus(taskID(i, n%growthTasks), 1+c.seq.Add(1), time.Now().UTC())}})
}

// changeAll changes something that every agent needs.
func (c *crowd) changeAll(ctx context.Context) (uint64, error) {
	return c.propose(ctx, &command.PutEnvironment{Environment: model.Environment{Name: "growth", Selector: map[string]string{"probe": strconv.FormatUint(c.seq.Add(1), 10)}}})
}

// follow has an agent follow the feed until it is stopped or the program ends.
func (c *crowd) follow(a *simulated) error {
	req, err := pki.NewRequest(rand.Reader)
	if err != nil {
		return err
	}
	who := pki.Identity{Cluster: c.cluster, ID: a.node, Name: a.node, Role: pki.Agent}
	chain, err := c.ca.Issue(rand.Reader, time.Now(), req.CSR, who, nil)
	if err != nil {
		return err
	}
	keys, err := pki.NewKeychain(c.ca.CertPEM(), chain, req.Key, time.Now())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(c.ctx)
	a.stop = cancel
	index, term := c.core.Replica().Position()
	part := c.part
	c.running.Go(func() {
		for ctx.Err() == nil { // an overloaded master loses some
			if err := a.follow(ctx, keys, c.dials, part, index, term); err != nil && ctx.Err() == nil {
				err = fmt.Errorf("a simulated agent lost the feed of %s: %w", a.master, err)
				c.failures.Store(&err)
			}
			sleep.For(ctx, time.Second)
			index, term = a.at.Load(), 0
		}
	})
	return nil
}

// follow reads the frames of a master's feed: see package feed.
func (a *simulated) follow(ctx context.Context, keys *pki.Keychain, dials chan struct{}, part time.Duration, index, term uint64) error {
	dialer := wire.NewDialer(keys)
	defer dialer.Close()
	method, url, body := http.MethodGet, fmt.Sprintf("https://%s%s?from=%d&term=%d", a.master, feed.Path, index, term), ""
	if part > 0 {
		method, url, body = http.MethodPost, "https://"+a.master+feed.PathPart, fmt.Sprintf(`{"heartbeat":%d}`, part)
	}
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	dials <- struct{}{}
	resp, err := dialer.BulkClient().Do(req)
	<-dials
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	in := bufio.NewReader(resp.Body)
	for {
		head, err := in.Peek(5)
		if err != nil {
			return err
		}
		size := 4 + int(binary.BigEndian.Uint32(head))
		if head[4] == 'L' || head[4] == 'R' { // an entry, or rows
			if head, err = in.Peek(5 + 16); err != nil {
				return err
			}
			a.reached(binary.BigEndian.Uint64(head[5+8:]))
		}
		if _, err := io.CopyN(io.Discard, in, int64(size)); err != nil {
			return err
		}
	}
}

// reached notes that the agent has everything up to an entry.
func (a *simulated) reached(index uint64) {
	now := time.Now().UnixNano()
	for i := max(a.at.Load()+1, index-min(index, uint64(len(a.arrived)))+1); i <= index; i++ {
		a.arrived[i%uint64(len(a.arrived))].Store(now)
	}
	a.at.Store(index)
}

// last waits until all agents have the entry, and returns when the last one got it.
func (c *crowd) last(ctx context.Context, index uint64) (time.Time, error) {
	latest := int64(0)
	for _, a := range c.agents {
		err := awaitEvery(ctx, stepTime, time.Millisecond, func(context.Context) error {
			if a.at.Load() < index {
				return errors.New("a change did not reach all agents")
			}
			return nil
		})
		if err != nil {
			if first := c.failures.Load(); first != nil {
				err = *first
			}
			return time.Time{}, err
		}
		latest = max(latest, a.arrived[index%uint64(len(a.arrived))].Load())
	}
	return time.Unix(0, latest), nil
}

func (b *Bench) measureSize(ctx context.Context, c *crowd) (s Size, err error) {
	s.Nodes = len(c.agents)
	load, stop := context.WithCancel(ctx)
	var changes sync.WaitGroup
	defer changes.Wait()
	defer stop()
	n := atomic.Int64{}
	changes.Go(func() {
		tick := time.NewTicker(time.Duration(float64(time.Second) / growthChanges / float64(s.Nodes)))
		defer tick.Stop()
		for {
			select {
			case <-load.Done():
				return
			case <-tick.C:
				changes.Go(func() { _, _ = c.change(load, int(n.Add(1))) })
			}
		}
	})
	select {
	case <-ctx.Done():
		return s, ctx.Err()
	case <-time.After(growthSettle):
	}
	st, err := b.s.status(ctx, b.s.cluster.Machines[0].Name)
	if err != nil {
		return s, err
	}
	var pids []int
	for _, m := range leaderFirst(b.s.cluster.Machines, st.Leader) { // the agent is the last one
		pid, err := b.s.hostPid(ctx, m.Name)
		if err != nil {
			return s, err
		}
		pids = append(pids, pid)
	}
	costs := []*Cost{&s.Leader, &s.Master, &s.Agent}
	pids = []int{pids[0], pids[1], pids[len(pids)-1]}
	began := time.Now()
	for i, pid := range pids {
		costs[i].CPU, costs[i].Bytes = -cpuTime(pid).Seconds(), -traffic(pid)
	}
	select {
	case <-ctx.Done():
		return s, ctx.Err()
	case <-time.After(growthTime):
	}
	took := time.Since(began).Seconds()
	for i, pid := range pids {
		costs[i].CPU = 100 * (costs[i].CPU + cpuTime(pid).Seconds()) / took
		costs[i].Bytes = (costs[i].Bytes + traffic(pid)) / took
		mem, err := memoryOf(pid)
		if err != nil {
			return s, err
		}
		costs[i].Memory = mem.total
	}
	var delays []time.Duration
	for range growthProbes {
		index, err := c.changeAll(ctx)
		acked := time.Now()
		if err != nil {
			return s, err
		}
		last, err := c.last(ctx, index)
		if err != nil {
			return s, err
		}
		delays = append(delays, max(0, last.Sub(acked)))
	}
	s.Last, s.Worst = quantile(delays, 0.5), quantile(delays, 1)
	return s, nil
}

// traffic is how many bytes the machine of a process has sent and received.
func traffic(pid int) (sum float64) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/dev", pid))
	for line := range strings.Lines(string(text)) {
		name, counts, _ := strings.Cut(line, ":")
		f := strings.Fields(counts)
		if len(f) > 8 && strings.TrimSpace(name) != "lo" {
			received, _ := strconv.ParseFloat(f[0], 64)
			sent, _ := strconv.ParseFloat(f[8], 64)
			sum += received + sent
		}
	}
	return sum
}

// sizes prints the table of the measured sizes.
func (b *Bench) sizes(out io.Writer) {
	if len(b.Sizes) == 0 {
		return
	}
	fmt.Fprintf(out, "\nmemory (MB), processor time (%% of a core) and traffic (kB/s) with %d tasks on each node, of which one changes in %.0f s\n\n",
		growthTasks, 1/growthChanges)
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NODES\tAGENT\tMASTER\tLEADER\tACKNOWLEDGED CHANGE TO LAST NODE, MEDIAN / WORST")
	for _, s := range b.Sizes {
		fmt.Fprintf(w, "%d", s.Nodes)
		for _, c := range []Cost{s.Agent, s.Master, s.Leader} {
			fmt.Fprintf(w, "\t%.0f  %.1f  %.1f", c.Memory, c.CPU, c.Bytes/1000)
		}
		fmt.Fprintf(w, "\t%.0f / %.0f ms\n", s.Last*1000, s.Worst*1000)
	}
	w.Flush()
}
