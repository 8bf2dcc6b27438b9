package raft

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"appliance/raft/storage"
)

// Config says how to open a Node. All fields but Authorize, Peer and Locate are needed.
type Config struct {
	ID   string // stable node id
	Addr string // host:port at which the other masters reach this one
	storage.Files

	Replica  *Replica
	Listener net.Listener // of wire.Raft; the node owns it
	// Dial connects to a master for raft (wire.Dialer.Dial with wire.Raft).
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Client is for internal RPC (wire.Dialer.Client).
	Client *http.Client
	// Probes is for requests that are repeated all the time (wire.Dialer.ProbeClient); nil: Client.
	Probes *http.Client
	Log    *slog.Logger
	// Locate returns the current address of a master, "" if it is not known; nil: that in the log's configuration. It is
	// called often and concurrently.
	Locate func(id string) string
	// Peer returns the id of the node at the other end of what Dial returned, "" if it has none; nil: that
	// in its certificate.
	Peer func(net.Conn) string
	// Authorize decides whether a peer may propose payload; nil allows everything.
	Authorize Authorize

	// SnapshotEntries is the number of entries after which a new snapshot is made; 0 means 16384.
	SnapshotEntries uint64
	// TrailingEntries is how many entries a snapshot leaves in the log; 0 means 20480.
	TrailingEntries uint64
	// Storage replaces the Files; the node owns it. nil except in tests.
	Storage Storage
}

// trailingLogs is how many entries a snapshot leaves in the log, so that a master that was away briefly catches up from
// it. It covers the write rate times the duration of a snapshot.
const trailingLogs = 20480

// Node is a master: it votes, stores the log and applies it. Safe for concurrent use.
type Node struct {
	conf         Config
	log          *slog.Logger
	replica      *Replica
	raft         *hraft.Raft
	disk         *disk
	trans        *transport
	rpc          *rpcClient
	pending      *pending // proposals in the own log without an outcome
	reads        *readQueue
	lead         *lead
	fitness      fitness
	contact      contact
	leaderSilent chan struct{} // there was no contact with the leader for too long

	proposals batchQueue[*proposal]

	transferSince atomic.Int64 // first refusal because of a leadership transfer, Unix nanoseconds
	fatal         chan error
	ctx           context.Context // ends at Close
	cancel        context.CancelFunc
	closing       atomic.Bool
	closed        chan struct{} // closed when Close is done
	closeErr      error
}

// Open reads the data directory and starts to follow or elect. Run must be called after it.
func Open(c Config) (*Node, error) {
	hlog := newHCLog(c.Log)
	d, err := openDisk(c, hlog)
	if err != nil {
		return nil, err
	}
	n := &Node{
		conf: c, log: c.Log, replica: c.Replica, disk: d, rpc: newRPCClient(c.Client, c.Probes),
		pending: newPending(), fatal: make(chan error, 1), closed: make(chan struct{}), leaderSilent: make(chan struct{}, 1),
	}
	n.proposals = batchQueue[*proposal]{maxDelay: appendDelay, maxItems: maxAppend, maxOpen: openAppends,
		size: func(p *proposal) int { return len(p.env) }, run: n.append}
	if s, ok := d.Storage.(interface{ OnDamage(func(error)) }); ok {
		s.OnDamage(n.fail)
	}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.reads = newReadQueue(n.ctx, func(ctx context.Context) (uint64, error) {
		return retryRead(ctx, n.knowsLeader, func() (uint64, error) { return n.readOnce(ctx, true, asker{}) })
	})
	n.contact.losses, n.contact.linkLosses = linkLosses(c.Addr), func() string { return linkLosses(c.Addr) }
	n.trans = newTransport(stream{Listener: c.Listener, addr: c.Addr, dial: c.Dial, peer: c.Peer}, &n.contact, hlog)
	n.trans.where = c.Locate
	n.trans.stable, d.watch.early = &stable{StableStore: d, self: c.Addr}, n.trans.appendEarly
	n.lead = newLead(n)
	if n.raft, err = hraft.NewRaft(n.raftConfig(hlog), fsm{c.Replica, n.trans.committed}, d.log, n.trans.stable, d, n.trans); err != nil {
		n.cancel()
		n.lead.close()
		n.trans.Close()
		d.close()
		if halted := c.Replica.Err(); halted != nil {
			err = halted // raft says only that no snapshot could be loaded
		}
		return nil, fmt.Errorf("start raft from %s: %w", c.Dir, err)
	}
	n.trans.raft.Store(n.raft)
	n.trans.wg.Go(func() { n.trans.receive(receiver{n.raft, d.log, hraft.ServerID(n.conf.ID)}) })
	return n, nil
}

// Bootstrap writes the first configuration of a new cluster. It is an error on a node that has a log.
func (n *Node) Bootstrap(servers []Server) error {
	var conf hraft.Configuration
	for _, s := range servers {
		conf.Servers = append(conf.Servers, hraft.Server{ID: hraft.ServerID(s.ID), Address: hraft.ServerAddress(s.Addr)})
	}
	err := n.raft.BootstrapCluster(conf).Error()
	if errors.Is(err, hraft.ErrCantBootstrap) {
		return fmt.Errorf("this node already belongs to a cluster (its log in %s is not empty): to make a new one, stop it and remove that directory", n.conf.Dir)
	}
	return err
}

// HasState reports whether the data directory holds a log or snapshot, so Bootstrap must not be called.
func (n *Node) HasState() bool {
	ok, err := hraft.HasExistingState(n.disk.log, n.disk, n.disk)
	return ok || err != nil
}

// Run runs the leadership hooks until ctx ends, then hands leadership over, stops and closes everything.
// It returns an error if the node cannot go on: an entry of an unknown kind, a leadership transfer that does
// not end, a disk that hangs. The process must then exit at once.
func (n *Node) Run(ctx context.Context) error {
	hooks, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		var wg sync.WaitGroup
		wg.Go(func() { n.guard(hooks) })
		wg.Go(func() { n.watchFitness(hooks) })
		go n.probe(hooks) // not waited for: it hangs as long as the disk does
		wg.Go(func() { n.watchContact(hooks) })
		wg.Go(func() { n.replaceLeader(hooks) })
		n.lead.run(hooks)
		wg.Wait()
		close(done)
	}()
	var err error
	select {
	case <-ctx.Done():
	case <-n.ctx.Done():
	case <-n.replica.Halted():
		err = n.replica.Err()
	case err = <-n.fatal:
	}
	stop()
	<-done
	if err == nil {
		n.handOver()
		return n.Close()
	}
	// A hung disk also blocks Close. The process is about to exit, and another master can lead then.
	closed := make(chan error, 1)
	go func() { closed <- n.Close() }()
	select {
	case e := <-closed:
		return errors.Join(err, e)
	case <-time.After(4 * leaseTimeout):
		return err
	}
}

// Close stops at once, as a crash would; Run does so gracefully. It is safe to call twice: every call
// returns when all is closed.
func (n *Node) Close() error {
	if !n.closing.CompareAndSwap(false, true) {
		<-n.closed
		return n.closeErr
	}
	defer close(n.closed)
	n.cancel()
	n.drain()
	err := n.shutdown()
	n.lead.close()
	n.rpc.close()
	n.closeErr = errors.Join(err, n.trans.Close(), n.disk.close())
	return n.closeErr
}

// shutdown stops raft. It closes the pipelines until raft has stopped: see transport.
func (n *Node) shutdown() error {
	future, done := n.raft.Shutdown(), make(chan error, 1)
	go func() { done <- future.Error() }()
	for {
		n.trans.closePipelines()
		select {
		case err := <-done:
			return err
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// fail ends Run with err.
func (n *Node) fail(err error) {
	select {
	case n.fatal <- err:
	default:
	}
}

// Leader returns id and address of the leader, empty if none is known.
func (n *Node) Leader() (id, addr string) {
	a, i := n.raft.LeaderWithID()
	return string(i), string(a)
}

// IsLeader reports whether this node leads. The answer may be outdated: use ReadIndex to read.
func (n *Node) IsLeader() bool { return n.raft.State() == hraft.Leader }

// Replica returns what the log is applied to.
func (n *Node) Replica() *Replica { return n.replica }

// WaitApplied blocks until the entry at index is applied here.
func (n *Node) WaitApplied(ctx context.Context, index uint64) error {
	return n.replica.WaitApplied(ctx, index)
}

// CommitIndex returns the last index that this node knows to be committed.
func (n *Node) CommitIndex() uint64 { return n.raft.CommitIndex() }

// Snapshot writes a snapshot to disk now. If there is nothing new, it does nothing.
func (n *Node) Snapshot() error {
	err := n.raft.Snapshot().Error()
	if errors.Is(err, hraft.ErrNothingNewToSnapshot) {
		return nil
	}
	return err
}

// Stats is the state of a node's raft.
type Stats struct {
	State        string        `json:"state"` // Leader, Follower, Candidate, Shutdown
	Term         uint64        `json:"term"`
	Last         uint64        `json:"last"`      // last index in the log
	LastTerm     uint64        `json:"last_term"` // of that entry; 0 from nodes of older versions
	Commit       uint64        `json:"commit"`
	Applied      uint64        `json:"applied"`
	Snapshot     uint64        `json:"snapshot"`
	LastContact  time.Duration `json:"last_contact_ns"`      // since the leader's last message, 0 on the leader, -1 if there was none
	LeaderSilent bool          `json:"deaf,omitempty"`       // no contact with the leader for the contact timeout, or nearly; not sent by older versions
	Stood        uint64        `json:"stood,omitempty"`      // last term in which this process voted for itself; not sent by older versions
	Voting       bool          `json:"voting,omitempty"`     // it is storing a term or a vote; not sent by older versions
	LastWrite    time.Duration `json:"last_write_ns"`        // how long the last durable write took
	WriteStuck   time.Duration `json:"write_stuck_ns"`       // age of the write in progress
	VoteTime     time.Duration `json:"vote_time_ns"`         // how long it would take to store a vote; 0 if unknown, as from older versions
	SlowWrite    bool          `json:"slow_write,omitempty"` // the latest write or probe, or one in progress, is too slow for a leader
	DiskError    string        `json:"disk_error,omitempty"`
	Pending      int           `json:"pending"`         // proposals without an outcome
	Unfit        []string      `json:"unfit,omitempty"` // why this node should not lead
}

// Stats returns the current state.
func (n *Node) Stats() Stats {
	raw := n.raft.Stats()
	num := func(key string) uint64 { v, _ := strconv.ParseUint(raw[key], 10, 64); return v }
	s := Stats{
		State: raw["state"], Term: num("term"), Last: num("last_log_index"), LastTerm: num("last_log_term"), Commit: num("commit_index"),
		Applied: n.replica.Applied(), Snapshot: num("last_snapshot_index"),
		LastWrite: time.Duration(n.disk.watch.last.Load()), Pending: n.pending.len(), LastContact: -1, Unfit: n.fitness.list(),
		LeaderSilent: n.contact.overdue() > -contactTimeout/4, // two followers get the last heartbeat at different times
		Stood:        n.trans.stable.lastCandidacy().term,
		Voting:       n.disk.value.runs(),
		VoteTime:     n.disk.voteTime(),
		SlowWrite:    max(n.disk.watch.recent.latest(), n.disk.watch.busy(time.Now())) > slowWrite,
	}
	if n.IsLeader() {
		s.LastContact = 0
	} else if at := n.raft.LastContact(); !at.IsZero() {
		s.LastContact = time.Since(at)
	}
	if since := n.disk.watch.since.Load(); since != 0 {
		s.WriteStuck = time.Since(time.Unix(0, since))
	}
	if e := n.disk.watch.lastError(); e != nil {
		s.DiskError = e.Error()
	}
	return s
}
