// Package recovery restores a cluster that has lost its quorum, or a master
// that has lost its log, and keeps masters of an earlier generation out of the
// cluster.
package recovery

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"appliance/node/config"
	"appliance/node/core"
	"appliance/node/trust"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// pathRecover is where every node reports its part of the log to `appliance
// recover`.
const pathRecover = "/rpc/recover"

const (
	recoverAsk = 2 * time.Second // limits the queries to all nodes, which run at once
	maxRecover = 1 << 20         // bytes of an answer
)

// observation is what a node knows of the log.
type observation struct {
	ID         string          `json:"id"`
	Name       string          `json:"name"`
	Addr       string          `json:"addr"`
	Role       model.Role      `json:"role"`
	Generation wire.Generation `json:"generation"`
	Leader     string          `json:"leader,omitempty"`  // id; masters only
	Follows    string          `json:"follows,omitempty"` // address of the master that an agent's feed comes from
	Position   raft.Position   `json:"position"`          // masters only
	Applied    uint64          `json:"applied"`           // index of the last applied entry, which is therefore committed
	Nodes      []knownNode     `json:"nodes,omitempty"`
}

type knownNode struct {
	ID   string     `json:"id"`
	Name string     `json:"name"`
	Addr string     `json:"addr"` // host:port
	Role model.Role `json:"role"`
}

// openRecover serves this node's observation.
func (r *Service) openRecover() {
	r.RPC.HandleFunc("GET "+pathRecover, func(w http.ResponseWriter, _ *http.Request) {
		s := observation{ID: r.Node.ID, Name: r.Node.Name, Addr: r.Node.Addr(), Role: r.Node.Role, Generation: r.stateGeneration(),
			Applied: r.Replica.Applied(), Nodes: peers(r.Store)}
		if f, ok := r.core.(*core.Follower); ok && f.Fresh() {
			s.Follows = f.Feed.Status().Master
		}
		if r.voter != nil {
			s.Generation, s.Leader = r.Generation.Generation, r.voter.LeaderID()
			var err error
			if s.Position, err = r.voter.Position(); err != nil {
				http.Error(w, err.Error(), http.StatusServiceUnavailable)
				return
			}
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(s) // the caller is gone if this fails
	})
}

func peers(store *state.Store) (out []knownNode) {
	for n := range state.Nodes.All(store.Snapshot()) {
		if n.Status != model.NodeLeft {
			out = append(out, knownNode{n.ID, n.Name, wire.WithPort(n.Addr), n.Role})
		}
	}
	return out
}

// Master is a voter in a Plan.
type Master struct {
	Name    string `json:"name"`
	ID      string `json:"id"`
	Addr    string `json:"addr"`
	Answers bool   `json:"answers"`
	Last    uint64 `json:"last,omitempty"`
	Term    uint64 `json:"term,omitempty"` // of the last entry
	Why     string `json:"why,omitempty"`  // why it does not answer
}

// Plan says what a recovery on this master would keep and lose.
type Plan struct {
	Node       string   `json:"node"`
	Running    bool     `json:"running"`
	Generation uint64   `json:"generation"` // after the recovery
	Last       uint64   `json:"last"`       // index of the last entry in this master's log
	Term       uint64   `json:"term"`       // of that entry
	Commit     uint64   `json:"commit"`     // the highest index that this master knows to be committed
	Seen       uint64   `json:"seen"`       // the highest index that any node has applied
	SeenBy     string   `json:"seenBy,omitempty"`
	Masters    []Master `json:"masters"`
	Leader     string   `json:"leader,omitempty"`
	// Refused says why a recovery must not, or need not, be done on this
	// master.
	Refused *model.Error `json:"refused,omitempty"`

	config     config.Config
	generation config.Generation
	addrs      []string // of other masters
}

// Prepare reads this master's log, whether its node runs or not, and asks all
// nodes that it knows of. It changes nothing.
func Prepare(ctx context.Context, data, run string) (*Plan, error) {
	c, err := loadMaster(data, run)
	if err != nil {
		return nil, err
	}
	if o, _ := ReadOrder(c); o != nil && o.Kind == orderResync {
		return nil, errResyncing
	}
	client, err := clientOf(c)
	if err != nil {
		return nil, err
	}
	self, running, err := observeSelf(ctx, c, client)
	if err != nil {
		return nil, err
	}
	p := &Plan{Node: c.Name, Running: running, Last: self.Position.Last, Term: self.Position.LastTerm,
		Commit: max(self.Position.Commit, self.Applied), Leader: self.Leader, config: c}
	if !running {
		p.Commit = self.Position.Commit
	}
	p.Seen, p.SeenBy = p.Commit, c.Name
	all := p.survey(ctx, client, self)
	p.checkHarm(self, all)
	return p, p.sign(all)
}

var errResyncing = model.Errorf(model.CodeConflict, "this master waits to be readmitted by the others").
	Because("a resync is in progress, and continues by itself").Try("to use its old log again: appliance recover --undo")

func loadMaster(data, run string) (config.Config, error) {
	c, err := config.Load(data, run)
	if err == nil && c.Role != model.RoleMaster {
		err = model.Errorf(model.CodeInvalid, "this node is an agent").Because("only masters have the log").Try("run it on a master")
	}
	return c, err
}

// clientOf returns a client with this node's certificate.
func clientOf(c config.Config) (*http.Client, error) {
	keys, err := c.PKI().Keychain(time.Now())
	if err != nil {
		return nil, err
	}
	if keys.Expired(time.Now()) {
		if err := renewLeaf(c, keys); err != nil {
			return nil, err
		}
	}
	return wire.NewDialer(keys).Client(), nil
}

// observeSelf returns the observation of this node: from its process, or from
// its files if it does not run.
func observeSelf(ctx context.Context, c config.Config, client *http.Client) (observation, bool, error) {
	lock, err := config.LockData(c.Data)
	if err != nil {
		s, err := ask(ctx, client, c.Addr())
		if err != nil {
			err = model.Errorf(model.CodeUnavailable, "the node on this machine runs, but does not answer").Because("%v", err).
				Try("see its log: journalctl -u appliance; or stop it and run this again: systemctl stop appliance")
		}
		return s, true, err
	}
	defer lock.Close()
	store := state.New()
	replica := raft.NewReplica(command.NewMachine(store))
	at, err := raft.Inspect(c.Raft(replica, slog.New(slog.DiscardHandler)))
	if err != nil {
		return observation{}, false, Explain(err)
	}
	g, err := config.ReadGeneration(c)
	return observation{ID: c.ID, Name: c.Name, Addr: c.Addr(), Role: c.Role, Generation: g.Generation, Position: at, Nodes: peers(store)}, false, err
}

func ask(ctx context.Context, client *http.Client, addr string) (s observation, err error) {
	ctx, cancel := context.WithTimeout(ctx, recoverAsk)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+addr+pathRecover, nil)
	if err != nil {
		return s, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return s, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return s, errors.New(resp.Status)
	}
	return s, json.NewDecoder(io.LimitReader(resp.Body, maxRecover)).Decode(&s)
}

// survey asks all known nodes and lists the voters in p.Masters.
func (p *Plan) survey(ctx context.Context, client *http.Client, self observation) []observation {
	targets := slices.DeleteFunc(slices.Clone(self.Nodes), func(n knownNode) bool { return n.ID == self.ID })
	for _, s := range self.Position.Servers {
		if s.ID != self.ID && !slices.ContainsFunc(targets, func(n knownNode) bool { return n.ID == s.ID }) {
			targets = append(targets, knownNode{ID: s.ID, Name: s.ID, Addr: s.Addr, Role: model.RoleMaster})
		}
	}
	answers, errs := make([]observation, len(targets)), make([]error, len(targets))
	var wg sync.WaitGroup
	for i, t := range targets {
		wg.Go(func() {
			if answers[i], errs[i] = ask(ctx, client, t.Addr); errs[i] == nil && answers[i].ID != t.ID {
				errs[i] = errors.New("another node has its address: " + answers[i].Name)
			}
		})
	}
	wg.Wait()
	p.Masters = []Master{{Name: self.Name, ID: self.ID, Addr: self.Addr, Answers: true, Last: p.Last, Term: p.Term}}
	all := []observation{self}
	for i, t := range targets {
		m := Master{Name: t.Name, ID: t.ID, Addr: t.Addr}
		if errs[i] == nil {
			all = append(all, answers[i])
			m.Answers, m.Last, m.Term = true, answers[i].Position.Last, answers[i].Position.LastTerm
			if answers[i].Applied > p.Seen {
				p.Seen, p.SeenBy = answers[i].Applied, t.Name
			}
		} else {
			m.Why = short(errs[i])
		}
		if isVoter(self.Position.Servers, t.ID) {
			p.Masters = append(p.Masters, m)
			p.addrs = append(p.addrs, t.Addr)
		}
	}
	return all
}

// short returns the innermost error.
func short(err error) string {
	for next := err; next != nil; next = errors.Unwrap(err) {
		err = next
	}
	return err.Error()
}

func isVoter(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id && s.Voter })
}

// checkHarm sets Refused if a recovery would do harm.
func (p *Plan) checkHarm(self observation, all []observation) {
	answering, voters := 0, len(p.Masters)
	silent := map[string]string{} // address -> name
	for _, m := range p.Masters {
		if m.Answers {
			answering++
		} else {
			silent[m.Addr] = m.Name
		}
	}
	for _, s := range all {
		switch {
		case s.Generation.Number > self.Generation.Number:
			p.Refused = model.Errorf(model.CodeConflict, "the cluster was recovered without this master").
				Because("%s has generation %d, this one %d", s.Name, s.Generation.Number, self.Generation.Number).Try("copy everything from the other masters: appliance recover --resync")
			return
		case s.Leader != "":
			p.Refused = model.Errorf(model.CodeConflict, "the cluster has a leader and needs no recovery").Because("%s reports it", s.Name).
				Try("to replace lost masters, join new ones: appliance token create --role master")
			return
		case silent[s.Follows] != "":
			p.Refused = model.Errorf(model.CodeConflict, "%s is alive", silent[s.Follows]).
				Because("%s has contact with it, and this master does not", s.Name).Try("repair the network between them; see which links fail: appliance net")
			return
		}
	}
	if answering > voters/2 {
		p.Refused = model.Errorf(model.CodeConflict, "%d of %d masters answer, which is a majority: they will elect a leader", answering, voters).
			Try("wait some seconds for a leader: appliance status; if there is none, see the log of each master: journalctl -u appliance")
		return
	}
	for _, m := range p.Masters[1:] {
		if other := (raft.Position{Last: m.Last, LastTerm: m.Term}); m.Answers && self.Position.Less(other) {
			p.Refused = model.Errorf(model.CodeConflict, "%s has more of the log than this master", m.Name).
				Because("it ends at index %d of term %d there, at %d of term %d here", m.Last, m.Term, p.Last, p.Term).Try("run appliance recover on %s", m.Name)
			return
		}
	}
	if p.Last == 0 {
		p.Refused = model.Errorf(model.CodeConflict, "this master has no log").Try("run appliance recover on another one")
	}
}

// sign creates the generation that follows all known ones.
func (p *Plan) sign(all []observation) error {
	for _, s := range all {
		p.Generation = max(p.Generation, s.Generation.Number)
	}
	p.Generation++
	keys, err := p.config.PKI().Keychain(time.Now())
	if err != nil {
		return err
	}
	ca, err := trust.Offline(p.config, keys).Issuer()
	if err != nil {
		return err
	}
	proof, err := ca.Sign(config.Statement(keys.Identity().Cluster, p.Generation))
	p.generation = config.Generation{Number: p.Generation, Proof: proof, Node: p.Node, Last: p.Last}
	return err
}

// Order saves the plan as an order. A running node restarts at once to carry it
// out.
func (p *Plan) Order() (time.Time, error) {
	if p.Refused != nil {
		return time.Time{}, p.Refused
	}
	now := time.Now().UTC()
	p.generation.At = now
	return now, withOrderLock(p.config, func() error {
		before, err := config.ReadGeneration(p.config)
		if err != nil {
			return err
		}
		switch old, _ := readOrder(p.config); {
		case old != nil && old.Kind == orderResync: // since Prepare
			return errResyncing
		case old != nil && old.Kind == orderRecover && old.Before.Number != 0:
			before = old.Before // that order may have been started
		}
		o := order{Kind: orderRecover, At: now, Generation: p.generation, Before: before}
		return o.save(p.config)
	})
}

// Ordered returns the result of the order given at that time, nil until it is
// carried out.
func Ordered(data string, at time.Time) (*OrderDone, error) {
	d := lastDone(config.Config{Data: data})
	if d == nil || !d.At.Equal(at) {
		return nil, nil
	}
	if d.Err != nil {
		return d, d.Err
	}
	return d, nil
}
