// Package core is a node's access to the replicated log: a master votes, an
// agent follows. It has the proposers for all changes by the node, and decides
// what an agent may propose.
package core

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"appliance/discovery/consul"
	"appliance/node/config"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/feed"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/sched"
)

// Core is a node's access to the log. On masters and agents it has the whole
// state in memory, proposes changes and reads linearizably.
type Core interface {
	Propose(ctx context.Context, data []byte) (uint64, any, error)
	ReadIndex(ctx context.Context) (uint64, error)
	Linearize(ctx context.Context) error
	Run(ctx context.Context) error
	LeaderID() string // node id, "" if unknown
	Fresh() bool
}

// Voter is the core of a master.
type Voter struct {
	*raft.Node
	Feed    *feed.Server
	parts   *feed.Parts
	MayDial atomic.Bool // set when the cluster is known to have no later generation
}

// VoterConfig is what OpenVoter needs.
type VoterConfig struct {
	Node       config.Config
	Store      *state.Store
	Generation uint64 // of the log
	Replica    *raft.Replica
	Server     *wire.Server // accepts raft's connections
	Dialer     *wire.Dialer
	RPC        *http.ServeMux         // serves the calls of other nodes
	Locate     func(id string) string // returns the present address of a master
	Done       <-chan struct{}        // closed when the node stops
	Log        *slog.Logger
}

// OpenVoter opens the log of a master. It connects to no other master until
// MayDial is set.
func OpenVoter(c VoterConfig) (*Voter, error) {
	v := &Voter{}
	rc := c.Node.Raft(c.Replica, c.Log)
	rc.Listener, rc.Client, rc.Probes = c.Server.Listener(wire.RaftProtocol(c.Generation)), c.Dialer.Client(), c.Dialer.ProbeClient()
	rc.Authorize = func(peer wire.Peer, payload []byte) error { return Authorize(c.Store.Snapshot(), peer, payload) }
	rc.Locate = c.Locate
	rc.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		if !v.MayDial.Load() {
			return nil, errNotYet
		}
		return c.Dialer.Dial(ctx, addr, wire.RaftProtocol(c.Generation))
	}
	n, err := raft.Open(rc)
	if err != nil {
		return nil, err
	}
	v.Node, v.Feed = n, feed.NewServer(n, c.Log, c.Done)
	v.parts = v.Feed.Parts(c.Store)
	n.Mount(c.RPC)
	v.Feed.Mount(c.RPC)
	v.parts.Mount(c.RPC)
	return v, nil
}

// Run implements Core.
func (v *Voter) Run(ctx context.Context) error {
	inner, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	if v.parts != nil { // else no agent can ask
		wg.Go(func() { v.parts.Run(inner) })
	}
	return v.Node.Run(ctx)
}

// LeaderID implements Core.
func (v *Voter) LeaderID() string { id, _ := v.Leader(); return id }

// Fresh implements Core: it is true while there is a leader.
func (v *Voter) Fresh() bool { return v.LeaderID() != "" }

var errNotYet = errors.New("this master still checks whether the cluster was recovered without it")

// Follower is the core of an agent.
type Follower struct {
	*raft.Remote
	Feed  *feed.Follower
	store *state.Store
}

// FollowerConfig is what OpenFollower needs.
type FollowerConfig struct {
	Node    config.Config
	Store   *state.Store
	Replica *raft.Replica
	Dialer  *wire.Dialer
	Masters func() []string // wire addresses to follow
	Named   func() []string // see feed.PartConfig
	Log     *slog.Logger
}

// PartFrom is the number of nodes from which agents hold only a part of the state. With 100 tasks on each, the whole
// would take more than 60 MB then.
const PartFrom = 64

// OpenFollower opens an agent's copy of the state.
func OpenFollower(c FollowerConfig) (*Follower, error) {
	client := c.Dialer.Client()
	part := &feed.PartConfig{Store: c.Store, Node: c.Node.ID, From: PartFrom, Patient: c.Dialer.BulkClient(), Named: c.Named, Visitors: func() bool {
		n := state.Nodes.Get(c.Store.Snapshot(), c.Node.ID)
		return c.Node.Ingress || n != nil && n.Ingress
	}}
	if c.Node.PartFrom > 0 {
		part.From = c.Node.PartFrom
	}
	f, err := feed.NewFollower(feed.Config{Replica: c.Replica, Client: client, Masters: c.Masters, Dir: c.Node.Dir(config.FeedDir), Part: part, Log: c.Log})
	if err != nil {
		return nil, err
	}
	return &Follower{Remote: raft.NewRemote(c.Replica, client, c.Masters), Feed: f, store: c.Store}, nil
}

// LeaderID implements Core: it returns the leader according to the state, ""
// while that is stale.
func (f *Follower) LeaderID() string {
	if !f.Fresh() {
		return ""
	}
	return RecordedLeader(f.store.Snapshot())
}

// RecordedLeader returns the leader according to the state, "" if it has none.
func RecordedLeader(snap *state.Snapshot) string {
	for c := range state.Clusters.All(snap) {
		return c.Leader
	}
	return ""
}

// Heard returns the timestamp of this node's state: when a master last
// answered, or when the loaded copy was saved; zero if there is no state.
func (f *Follower) Heard() time.Time {
	st := f.Feed.Status()
	if st.Contact.IsZero() {
		return st.Loaded
	}
	return st.Contact
}

// Fresh implements Core.
func (f *Follower) Fresh() bool { return !f.Feed.Status().Stale(time.Now()) }

// Run follows the log until ctx ends.
func (f *Follower) Run(ctx context.Context) error {
	defer f.Remote.Close()
	return f.Feed.Run(ctx)
}

// Proposer is the node's command.Proposer.
type Proposer struct{ Core Core }

// Propose implements command.Proposer.
func (p Proposer) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	raw, err := command.Encode(c)
	if err != nil {
		return command.Result{}, err
	}
	return p.commit(ctx, c, raw)
}

// Compact is a Proposer that uses the binary format when every node of the
// cluster can read it.
type Compact struct {
	Proposer
	Store *state.Store
}

// Propose implements command.Proposer.
func (p Compact) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	raw, err := command.EncodeFor(c, command.ClusterLevel(p.Store.Snapshot()))
	if err != nil {
		return command.Result{}, err
	}
	return p.commit(ctx, c, raw)
}

// Applied is a Proposer for callers that go on with the local state. It returns when that has the change,
// which the other proposers await for only a second. After 10 s, or when ctx ends, it returns without an error all
// the same: the change was made. It does not wait for DeleteApp and StageRestore.
type Applied struct {
	Next  command.Proposer
	Store *state.Store
}

// applyTime leaves a request, which may take 15 s, time for its answer.
const applyTime = 10 * time.Second

// Propose implements command.Proposer.
func (p Applied) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	res, err := p.Next.Propose(ctx, c)
	switch c.(type) {
	case *command.DeleteApp, *command.StageRestore: // one request has many of them, and reads none back
	default:
		if err == nil {
			ctx, cancel := context.WithTimeout(ctx, applyTime)
			defer cancel()
			_ = p.Store.WaitIndex(ctx, res.Index)
		}
	}
	return res, err
}

// commit proposes c, which raw encodes.
func (p Proposer) commit(ctx context.Context, c command.Command, raw []byte) (command.Result, error) {
	_, v, err := p.Core.Propose(ctx, raw)
	if err != nil {
		return command.Result{}, Unavailable(err)
	}
	switch v := v.(type) {
	case command.Result:
		return v, nil
	case error:
		return command.Result{}, Unavailable(v)
	}
	return command.Result{}, fmt.Errorf("%T: unexpected result %T", c, v)
}

// Unavailable converts an error of raft to one for users.
func Unavailable(err error) error {
	switch {
	case errors.Is(err, raft.ErrUnknownOutcome): // first: it wraps the error of the last attempt, which may have found no leader
		return model.Errorf(model.CodeUnavailable, "it is not known whether the change was made").Because("%v", err).
			Try("check the present state before you try again; see whether a majority of the masters answers: appliance status")
	case errors.Is(err, raft.ErrBehind):
		return model.Errorf(model.CodeUnavailable, "the state of this node is not current").Because("it has not got the last changes of the cluster in time").
			Try("run the command on another node; see whether this one's disk or link is slow: appliance doctor")
	case errors.Is(err, raft.ErrNoLeader), errors.Is(err, context.DeadlineExceeded):
		return model.Errorf(model.CodeUnavailable, "the cluster cannot accept changes now").Because("%s", Leaderless(err)).
			Try("a majority of the masters must run and reach each other; see which ones answer: appliance status")
	case errors.Is(err, raft.ErrDisk):
		return model.Errorf(model.CodeExhausted, "the leader cannot write its log").Because("%v", err).Try("free some space on the leader's disk")
	case errors.Is(err, raft.ErrDenied):
		return model.Errorf(model.CodeDenied, "this node may not make this change").Because("%v", err).Try("run it on a master")
	}
	return err
}

// Leaderless says why no leader was reached, without addresses.
func Leaderless(err error) string {
	var op *net.OpError
	switch {
	case !errors.Is(err, raft.ErrNoLeader), errors.Is(err, raft.ErrDisk):
		return err.Error()
	case errors.As(err, &op):
		return "no master can be reached (" + op.Err.Error() + "); nothing was changed"
	}
	return "the masters have no leader; nothing was changed"
}

// Authorize decides what an agent may propose: reports about itself, and
// changes of apps, services and images for its users. Nodes, tokens and
// statuses of other nodes are the masters' responsibility.
func Authorize(s *state.Snapshot, peer wire.Peer, payload []byte) error {
	if peer.Role == model.RoleMaster {
		return nil
	}
	c, err := command.Decode(payload)
	if err != nil {
		return err
	}
	if a, ok := c.(*command.Audited); ok {
		if a.Actor.Node != peer.ID {
			return fmt.Errorf("node %s may not propose changes for users of node %s", peer.ID, a.Actor.Node)
		}
		c = a.Inner
	}
	reports := "" // the node that the proposal is about
	switch c := c.(type) {
	case *command.Observe:
		reports = c.Node
	case *command.UpdateNode:
		reports = c.Node.ID
	case *command.SayGoodbye:
		reports = c.Node
	case *command.ReportTrust:
		reports = c.Node
	case *command.VolumeFreed:
		reports = c.Node
	case *command.SetNodeDrain: // before it leaves
		if reports = c.Node; !c.Drain {
			return fmt.Errorf("node %s may only drain itself: operators let it run apps again", peer.ID)
		}
	case *command.SetNodeStatus:
		if reports = c.Node; c.Status != model.NodeLeft {
			return fmt.Errorf("node %s may only report that it leaves", peer.ID)
		}
	case *command.RecordEvent:
		if c.Event.Kind != consul.UserEvent {
			return fmt.Errorf("an agent may record only events of users")
		}
		return nil
	case *command.CreateRelease:
		return permit(s, &c.Release)
	case *command.ScaleApp, *command.PauseRoutes, *command.DeleteApp, *command.KVTxn, *command.PutSession, *command.RenewSession,
		*command.DestroySession, *command.RegisterService, *command.DeregisterService, *command.UpdateCheck, *command.DeregisterCheck,
		*command.PutManifest, *command.DeleteManifest, *command.DeleteTag:
		return nil
	default:
		return fmt.Errorf("an agent may not propose %T", c)
	}
	if reports != peer.ID {
		return fmt.Errorf("node %s may not report for node %s", peer.ID, reports)
	}
	return nil
}

// levelPermit is the protocol level from which agents check releases by the same rules as
// masters.
const levelPermit = 3

// permit checks a release that an agent proposes again: the agent has admitted it, unless
// somebody has taken it over.
func permit(s *state.Snapshot, r *model.Release) error {
	if command.ClusterLevel(s) < levelPermit {
		return nil
	}
	spec := r.Spec
	spec.ID = r.App
	_, err := sched.Permit(s, &spec)
	return err
}
