package recovery

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/node/config"
	"appliance/node/core"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// pathGeneration has an empty answer: the generation is in a header of every
// call.
const pathGeneration = "/rpc/generation"

const (
	// generationAsk limits the queries to other nodes at the start, which must
	// not wait long for machines that are off.
	generationAsk = 700 * time.Millisecond
	// generationEvery is how often a master asks whether the cluster was
	// recovered without it. Every other call between nodes has the generation,
	// too.
	generationEvery = 3 * time.Second
	// generationNodes limits how many nodes are asked, masters first.
	generationNodes = 32
)

// Config is what a Service needs.
type Config struct {
	Node    config.Config
	Keys    *pki.Keychain
	Store   *state.Store
	Replica *raft.Replica
	Dialer  *wire.Dialer
	RPC     *http.ServeMux  // serves the calls of other nodes
	Masters func() []string // wire addresses
	Log     *slog.Logger
}

// Service is a node's part in recoveries. It carries out orders of `appliance
// recover`, and keeps a master out of a cluster that was recovered without it.
type Service struct {
	Config
	Generation config.Generation // of a master's log; it changes only before the log is opened
	Fence      *wire.Fence

	core     core.Core // set by Join
	voter    *core.Voter
	proposer command.Proposer
}

// Open adds this node's generation to all calls between nodes, and then carries
// out an order, if there is one. The log must not be open yet.
func Open(ctx context.Context, c Config) (*Service, error) {
	r := &Service{Config: c}
	own := r.stateGeneration
	if c.Node.Role == model.RoleMaster {
		var err error
		if r.Generation, err = config.ReadGeneration(c.Node); err != nil {
			if o, _ := ReadOrder(c.Node); o == nil || o.Kind != orderResync {
				return nil, err
			}
		}
		own = func() wire.Generation { return r.Generation.Generation }
	}
	r.Fence = wire.NewFence(own, config.Genuine(c.Keys))
	c.Dialer.Fence(r.Fence)
	c.RPC.HandleFunc("GET "+pathGeneration, func(http.ResponseWriter, *http.Request) {})
	return r, r.carryOutOrder(ctx)
}

// stateGeneration returns the generation in the state, which is the one of an
// agent.
func (r *Service) stateGeneration() wire.Generation {
	for c := range state.Clusters.All(r.Store.Snapshot()) {
		return wire.Generation{Number: max(1, c.Generation), Proof: c.GenerationProof}
	}
	return wire.Generation{Number: 1}
}

// Join checks, before this master takes part in elections, that the cluster was
// not recovered without it.
func (r *Service) Join(ctx context.Context, c core.Core, p command.Proposer) error {
	r.core, r.proposer = c, p
	r.voter, _ = c.(*core.Voter)
	r.openRecover()
	if r.voter == nil {
		return nil
	}
	if err := r.checkGeneration(ctx); err != nil {
		return err
	}
	r.RPC.HandleFunc("GET "+pathRemoved, r.serveRemoved)
	r.voter.MayDial.Store(true)
	r.voter.OnLeadership(r.raiseGeneration)
	return nil
}

// Run returns an error when this node must restart: there is an order, or the
// cluster has a later generation or has removed this master.
func (r *Service) Run(ctx context.Context) error {
	all, ctx := errgroup.WithContext(ctx)
	all.Go(func() error { return r.awaitOrder(ctx) })
	if r.voter != nil {
		all.Go(func() error { return r.watchGeneration(ctx) })
	}
	return all.Wait()
}

// watchGeneration returns an error when the cluster has a later generation, or has removed this master.
func (r *Service) watchGeneration(ctx context.Context) error {
	for ctx.Err() == nil {
		_, changed := r.Fence.Heard()
		select {
		case <-changed:
		case <-time.After(sleep.Next(generationEvery)):
		case <-ctx.Done():
			return nil
		}
		if err := r.checkGeneration(ctx); err != nil {
			return err
		}
		if err := r.checkRemoved(ctx); err != nil {
			return err
		}
	}
	return nil
}

// checkGeneration asks all other nodes at once. It returns an error if one of
// them belongs to a later generation.
func (r *Service) checkGeneration(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, generationAsk)
	defer cancel()
	var wg sync.WaitGroup
	for _, addr := range r.others() {
		wg.Go(func() {
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+addr+pathGeneration, nil)
			if err != nil {
				return
			}
			if resp, err := r.Dialer.ProbeClient().Do(req); err == nil {
				resp.Body.Close() // the fence has read the header
			}
		})
	}
	wg.Wait()
	if later, _ := r.Fence.Heard(); later.Number > r.Generation.Number {
		return model.Errorf(model.CodeConflict, "the cluster was recovered without this master").
			Because("its log is from generation %d, the cluster is now generation %d", r.Generation.Number, later.Number).
			Try("copy everything from the other masters: appliance recover --resync")
	}
	return nil
}

// others returns the wire addresses of other nodes, masters first.
func (r *Service) others() []string {
	var out []string
	add := func(addr string) {
		if addr != r.Node.Addr() && !slices.Contains(out, addr) && len(out) < generationNodes {
			out = append(out, addr)
		}
	}
	if servers, err := r.voter.Servers(); err == nil {
		for _, s := range servers {
			add(s.Addr)
		}
	}
	for _, addr := range r.Masters() {
		add(addr)
	}
	for node := range state.Nodes.All(r.Store.Snapshot()) {
		if node.Status != model.NodeLeft {
			add(wire.WithPort(node.Addr))
		}
	}
	return out
}

// raiseGeneration writes the generation to the log after a recovery, so that
// all nodes learn of it.
func (r *Service) raiseGeneration(ctx context.Context) {
	for ctx.Err() == nil {
		if now := r.stateGeneration(); now.Number >= r.Generation.Number {
			return
		}
		_, err := command.Do(ctx, r.proposer, &command.RaiseGeneration{Generation: r.Generation.Number, Proof: r.Generation.Proof,
			Node: r.Generation.Node, Last: r.Generation.Last, At: time.Now().UTC()})
		if err != nil {
			r.Log.Debug("cannot write the generation to the log yet", "err", err)
			sleep.For(ctx, time.Second)
		}
	}
}
