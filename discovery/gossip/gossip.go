// Package gossip detects failed nodes within about two seconds, before the
// leader records them in the log. It wraps hashicorp/memberlist, encrypted and
// with one label per cluster.
//
// A member's identity is its node id, not its name: a rebuilt machine with the
// same name is another member, and two processes with the same id mean a copied
// data directory, which Conflict reports.
package gossip

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// Timing. One failed probe (500 ms) and a suspicion of 3 probe intervals,
// confirmed by another node, make about two seconds from a failure to its
// detection. Lifeguard (awareness) is enabled, so that a slow node is careful
// to suspect others.
const (
	probeInterval = 500 * time.Millisecond
	probeTimeout  = 200 * time.Millisecond
	// gossipInterval is how often a member looks for updates to send.
	gossipInterval = 250 * time.Millisecond
	suspicionMult  = 3
	// retransmitMult times the logarithm of the cluster size is how often a member
	// sends an update to three others. With memberlist's default of 4, one of
	// seven members missed an update once in 40 times. A member that misses a
	// death must detect it itself, without confirmation by others: that takes 10 s
	// and more instead of two.
	retransmitMult = 8
	// reclaimTime is how soon after a node was declared dead its id may return
	// with another address. That is safe because ids are unique.
	reclaimTime = time.Second
	// rejoinEvery is how often a node contacts seeds that are not among its live
	// members. It heals partitions that last longer than memberlist remembers dead
	// nodes.
	rejoinEvery = 5 * time.Second
	// settleTime is how long after the start all seeds are contacted, every
	// settleEvery: a node that returns with another address is rejected until its
	// previous process is declared dead.
	settleTime  = 15 * time.Second
	settleEvery = time.Second
	// pushPull is how often two members exchange all they know.
	pushPull   = 10 * time.Second
	streamTime = 5 * time.Second
	// keepDead is how long dead nodes are remembered.
	keepDead = 24 * time.Hour
)

// Config of a Gossip.
type Config struct {
	ID      string // node id
	Name    string
	Role    string
	Version string

	Cluster   string // label: packets of other clusters are dropped
	Key       []byte // 16, 24 or 32 bytes; SetKeys changes it later
	Bind      string // IP address to listen on
	Port      int    // TCP and UDP; 0 lets the kernel choose
	Advertise string // IP address that others use; empty: Bind

	// Seeds returns addresses ("ip:port") to contact while members are missing.
	// Run calls it; may be nil.
	Seeds func() []string
	Log   *slog.Logger

	// Transport replaces the sockets; nil except in simulations.
	Transport Transport
}

// Member is a node that is or was a member.
type Member struct {
	ID      string    `json:"id"`
	Name    string    `json:"name"`
	Role    string    `json:"role"`
	Version string    `json:"version"`
	Addr    string    `json:"addr"`
	Port    int       `json:"port"`
	Alive   bool      `json:"alive"`
	Since   time.Time `json:"since"` // start of the current state; of a dead node: since when its heartbeats are missing, see silentSince
}

// meta is a member's metadata; memberlist allows 512 bytes.
type meta struct {
	Name    string `json:"n"`
	Role    string `json:"r"`
	Version string `json:"v"`
}

// Gossip is this node's membership. Safe for concurrent use.
type Gossip struct {
	cfg  Config
	list *memberlist.Memberlist

	keysMu  sync.Mutex // one SetKeys at a time
	keyring *memberlist.Keyring

	mu       sync.Mutex
	members  map[string]Member
	changed  chan struct{}
	conflict conflict
	reach    *reach

	closeMu sync.Mutex // memberlist panics when told to leave after it was closed
	closed  bool
}

// New binds the port and answers probes. It knows no other member before Join.
// The caller must call Run or Shutdown.
func New(cfg Config) (*Gossip, error) {
	if cfg.ID == "" || cfg.Cluster == "" || len(cfg.Key) == 0 {
		return nil, errors.New("gossip: a node id, a cluster name and a key are needed")
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	g := &Gossip{cfg: cfg, members: map[string]Member{}, changed: make(chan struct{})}
	g.reach = newReach(cfg.ID, g.size)
	raw, err := json.Marshal(meta{Name: cfg.Name, Role: cfg.Role, Version: cfg.Version})
	if err != nil || len(raw) > memberlist.MetaMaxSize {
		return nil, fmt.Errorf("gossip: name, role and version need %d bytes, %d are allowed: choose a shorter node name", len(raw), memberlist.MetaMaxSize)
	}
	if g.keyring, err = memberlist.NewKeyring(nil, cfg.Key); err != nil {
		return nil, fmt.Errorf("gossip key: %w", err)
	}
	if err := g.open(raw); err != nil {
		return nil, fmt.Errorf("gossip cannot start on %s: %w", net.JoinHostPort(cfg.Bind, strconv.Itoa(cfg.Port)), err)
	}
	return g, nil
}

// open starts the member list, on sockets unless a Transport is configured.
func (g *Gossip) open(raw []byte) error {
	c := g.memberlistConfig(raw)
	if c.Transport == nil {
		// Its timers begin with Create: together with those of the node's other parts, see sleep.Next.
		time.Sleep(time.Until(time.Now().Truncate(gossipInterval).Add(gossipInterval)))
		s, err := listen(g.cfg.Bind, g.cfg.Port)
		if err != nil {
			return err
		}
		c.Transport, c.BindPort = s, s.port()
	}
	created := make(chan struct{})
	c.Transport = gated{c.Transport, created}
	list, err := memberlist.Create(c)
	close(created)
	if err != nil {
		return errors.Join(err, c.Transport.Shutdown())
	}
	g.list = list
	return nil
}

func (g *Gossip) memberlistConfig(raw []byte) *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	c.Name = g.cfg.ID
	c.Label = g.cfg.Cluster
	c.Keyring = g.keyring
	c.BindAddr, c.BindPort = g.cfg.Bind, g.cfg.Port
	c.AdvertiseAddr, c.AdvertisePort = g.cfg.Advertise, g.cfg.Port
	c.ProbeInterval, c.ProbeTimeout, c.SuspicionMult = probeInterval, probeTimeout, suspicionMult
	c.RetransmitMult, c.GossipInterval = retransmitMult, gossipInterval
	c.DeadNodeReclaimTime = reclaimTime
	c.PushPullInterval = pushPull
	c.TCPTimeout = streamTime
	c.EnableCompression = false // it allocates more than 64 KiB for each packet, also if that is sent uncompressed then
	c.Delegate, c.Events, c.Conflict = delegate{raw, g.reach}, events{g}, events{g}
	c.Logger = log.New(logWriter{g.cfg.Log}, "", 0)
	c.Transport = g.cfg.Transport
	return c
}

// Addr returns the address at which others reach this node, "ip:port".
func (g *Gossip) Addr() string { return g.list.LocalNode().Address() }

// Join exchanges members with the seeds ("ip:port") and returns how many
// answered. It is an error only if none did.
func (g *Gossip) Join(seeds []string) (int, error) {
	seeds = slices.DeleteFunc(slices.Clone(seeds), func(s string) bool { return s == g.Addr() })
	if len(seeds) == 0 {
		return 0, nil
	}
	n, err := g.list.Join(seeds)
	if n > 0 {
		return n, nil
	}
	if err != nil {
		return 0, fmt.Errorf("gossip reaches none of %s: %w", strings.Join(seeds, ", "), err)
	}
	return 0, nil
}

// Run contacts the seeds while members are missing, until ctx ends. Then it
// closes the port without announcing that, because a node that restarts stays a
// member.
func (g *Gossip) Run(ctx context.Context) error {
	defer g.Shutdown()
	begin, every := time.Now(), settleEvery
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case now := <-time.After(every):
			settling := now.Sub(begin) < settleTime
			if !settling {
				every = rejoinEvery
			}
			g.rejoin(settling)
			g.expire(now)
			g.reportConflict(now)
		}
	}
}

// rejoin contacts all seeds, or those that are not live members.
func (g *Gossip) rejoin(all bool) {
	if g.cfg.Seeds == nil {
		return
	}
	self := g.Addr()
	missing := slices.DeleteFunc(slices.Clone(g.cfg.Seeds()), func(s string) bool { return s == self || !all && g.livesAt(s) })
	if len(missing) == 0 {
		return
	}
	if _, err := g.list.Join(missing); err != nil {
		g.cfg.Log.Debug("gossip seeds do not answer", "seeds", missing, "err", err)
	}
}

// livesAt reports whether a live member has the address "ip:port".
func (g *Gossip) livesAt(addr string) bool {
	host, text, _ := net.SplitHostPort(addr)
	port, _ := strconv.Atoi(text)
	return g.Hears(func(m Member) bool { return m.Port == port && m.Addr == host })
}

// Hears reports whether there is a live member for which is returns true. It must not call methods of g.
func (g *Gossip) Hears(is func(Member) bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.members { // not memberlist's list: it modifies the nodes that it has returned
		if m.Alive && is(m) {
			return true
		}
	}
	return false
}

// Leave announces that this node leaves, so that others need not detect it, and
// closes the port. After Shutdown it does nothing.
func (g *Gossip) Leave(timeout time.Duration) error {
	g.closeMu.Lock()
	defer g.closeMu.Unlock()
	if g.closed {
		return nil
	}
	g.closed = true
	return errors.Join(g.list.Leave(timeout), g.list.Shutdown())
}

// Shutdown closes the port without announcing it. It may be called again.
func (g *Gossip) Shutdown() error {
	g.closeMu.Lock()
	defer g.closeMu.Unlock()
	if g.closed {
		return nil
	}
	g.closed = true
	return g.list.Shutdown()
}

// Alive reports whether the node responds, and since when that is so, as in
// Member.Since. An unknown node counts as alive.
func (g *Gossip) Alive(id string) (bool, time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m, met := g.members[id]
	return !met || m.Alive, m.Since
}

// Met reports whether the node is or was a member. For others Alive means
// nothing.
func (g *Gossip) Met(id string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, ok := g.members[id]
	return ok
}

// AddrOf returns the IP address of a live node, "" for others.
func (g *Gossip) AddrOf(id string) string {
	g.mu.Lock()
	defer g.mu.Unlock()
	if m := g.members[id]; m.Alive {
		return m.Addr
	}
	return ""
}

// Members lists all nodes that are or were members, by name and id.
func (g *Gossip) Members() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	out := make([]Member, 0, len(g.members))
	for _, m := range g.members {
		out = append(out, m)
	}
	slices.SortFunc(out, func(a, b Member) int {
		if c := strings.Compare(a.Name, b.Name); c != 0 {
			return c
		}
		return strings.Compare(a.ID, b.ID)
	})
	return out
}

// AliveIDs returns the ids of the live members, including this node.
func (g *Gossip) AliveIDs() (ids []string) {
	for _, m := range g.Members() {
		if m.Alive {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// Changed returns a channel that is closed at the next change of Members.
// Several changes may share one channel.
func (g *Gossip) Changed() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.changed
}

// size is the number of members, including dead ones.
func (g *Gossip) size() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.members)
}

func (g *Gossip) update(n *memberlist.Node, alive bool) {
	var about meta
	json.Unmarshal(n.Meta, &about) // a member with unreadable metadata still counts
	m := Member{
		ID: n.Name, Name: about.Name, Role: about.Role, Version: about.Version, Addr: n.Addr.String(), Port: int(n.Port),
		Alive: alive, Since: time.Now(),
	}
	if !alive {
		m.Since = g.reach.silentSince(m.ID, m.Since)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	old, met := g.members[m.ID]
	if met && old.Alive == alive {
		m.Since = old.Since
	}
	g.members[m.ID] = m
	if !alive && g.conflict.id == m.ID {
		g.conflict = conflict{} // it was the previous process of a node with a new address; of two that run, each refutes that it is dead
	}
	close(g.changed)
	g.changed = make(chan struct{})
	if !met || old.Alive != alive {
		g.cfg.Log.Info("gossip", "node", m.Name, "id", m.ID, "addr", m.Addr, "alive", alive)
	}
}

func (g *Gossip) expire(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for id, m := range g.members {
		if !m.Alive && now.Sub(m.Since) > keepDead {
			delete(g.members, id)
		}
	}
}
