// Package node is the process on every machine: it opens the node's data, starts the
// parts that its role needs, and connects them. Each part is a package of its own; this
// one has the rules that concern several of them.
package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"appliance/discovery"
	"appliance/discovery/dns"
	"appliance/discovery/gossip"
	"appliance/lb"
	"appliance/lb/certs"
	"appliance/node/access"
	"appliance/node/agent"
	"appliance/node/api"
	"appliance/node/archives"
	"appliance/node/checkup"
	"appliance/node/clusterip"
	"appliance/node/config"
	"appliance/node/core"
	"appliance/node/handover"
	"appliance/node/health"
	"appliance/node/images"
	"appliance/node/ingress"
	"appliance/node/levels"
	"appliance/node/membership"
	"appliance/node/pressure"
	"appliance/node/priority"
	"appliance/node/readiness"
	"appliance/node/recovery"
	"appliance/node/shell"
	"appliance/node/statecheck"
	"appliance/node/tasklogs"
	"appliance/node/trust"
	"appliance/node/virtualip"
	"appliance/node/volumes"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/trim"
	"appliance/raft/wire"
	"appliance/registry"
	"appliance/registry/peer"
	"appliance/sched/runtime"

	"golang.org/x/sync/errgroup"
)

// Node has everything that the parts of a running node share. The fields are set by open,
// in this order, and not changed afterwards.
type Node struct {
	cfg       config.Config
	version   string
	log       *slog.Logger
	done      <-chan struct{} // closed when the node stops
	started   time.Time
	lag       pressure.Lag
	watchdogs *health.Watchdogs

	keys     *pki.Keychain
	store    *state.Store
	hashes   *statecheck.Hashes
	replica  *raft.Replica
	members  *membership.Members
	dialer   *wire.Dialer
	server   *wire.Server
	rpc      *http.ServeMux // internal calls, on the wire port
	access   access.Control
	recovery *recovery.Service
	core     core.Core
	voter    *core.Voter // masters only
	ready    *readiness.Gate
	proposer command.Proposer
	trust    *trust.Keeper

	levels     *levels.Keeper
	comparer   *statecheck.Checker
	gossip     *gossip.Gossip
	checkup    *checkup.Service
	links      *health.Links
	catalog    *discovery.Watcher
	blobs      *peer.Service
	registry   *registry.Server
	fetcher    *images.Fetcher
	logins     images.Logins // masters only
	volumes    *volumes.Service
	certs      *certs.Keeper
	orders     *certs.Orders // masters only
	proxy      *lb.Proxy
	receipts   *ingress.Receipts
	accessLogs *ingress.AccessLogs
	drains     *ingress.Drains
	vip        *virtualip.Candidate
	clusterIPs *clusterip.Rules // agents only
	dns        *dns.Server
	asker      asker
	runtime    runtime.Runtime // agents only
	agent      *agent.Agent    // agents only
	logs       *tasklogs.Reader
	shell      *shell.Server
	api        *api.Server
	dialects   dialects
	archives   *archives.Archives // masters only

	parts  []part        // what Run runs, in the order of start
	served chan struct{} // closed when the part that serves visitors has ended; nil without ingress

	// A node can be replaced by another process, see handOver.
	before      *handover.Predecessor // that this process replaces; nil if it was started by itself
	inherited   chan struct{}         // closed when this process serves the visitors
	sockets     *lb.Sockets
	replaceable atomic.Bool
	replacement atomic.Pointer[replacement]
	end         context.CancelFunc // ends the parts
	visitors    visitors           // after the parts have ended
}

// part is something that runs as long as the node, with its name for errors.
type part struct {
	name string
	run  func(ctx context.Context) error
}

func (n *Node) part(name string, run func(ctx context.Context) error) {
	n.parts = append(n.parts, part{name, run})
}

// lastPart adds a part that containers need for the requests that a stop waits for. It ends after
// the ingress, and has only the last state meanwhile.
func (n *Node) lastPart(name string, run func(ctx context.Context) error) {
	n.part(name, func(ctx context.Context) error {
		own, end := context.WithCancel(context.WithoutCancel(ctx))
		defer end()
		defer context.AfterFunc(ctx, func() {
			if n.served != nil {
				<-n.served
			}
			end()
		})()
		return run(own)
	})
}

// Run runs the node until ctx ends or a part fails. It takes over from another process if
// before is not nil.
func Run(ctx context.Context, cfg config.Config, version, level string, before *handover.Predecessor) error {
	var lvl slog.Level
	if err := lvl.UnmarshalText([]byte(level)); err != nil {
		return model.Errorf(model.CodeInvalid, "there is no log level %q", level).Try("use debug, info, warn or error")
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: lvl})).With("host", cfg.Name)
	if err := priority.Raise(); err != nil {
		log.Warn("this node runs at normal priority; a busy machine may delay its heartbeats", "err", err)
	}
	var running atomic.Bool
	asked := ctx // ends when the node must stop; its parts run until the cluster knows
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	n := &Node{cfg: cfg, version: version, log: log, done: ctx.Done(), watchdogs: health.NewWatchdogs(log), started: time.Now(),
		before: before, inherited: make(chan struct{}), sockets: &lb.Sockets{}, end: cancel}
	defer context.AfterFunc(asked, func() {
		if running.Load() && n.replacement.Load() == nil {
			n.goodbye()
		}
		cancel()
	})()
	if err := n.open(ctx); err != nil {
		cancel()
		return err
	}
	recordStop(cfg.Run, nil) // removes the file of an earlier process
	log.Info("node starts", "id", cfg.ID, "role", cfg.Role, "address", cfg.Advertise, "version", version)
	running.Store(true)
	group, ctx := errgroup.WithContext(ctx)
	for _, p := range n.parts {
		group.Go(func() error {
			err := p.run(ctx)
			if ctx.Err() != nil {
				return nil // asked to stop
			}
			if err == nil {
				err = errors.New("it ended by itself")
			}
			return fmt.Errorf("%s: %w", p.name, err)
		})
	}
	group.Go(func() error {
		if <-ctx.Done(); asked.Err() != nil && n.replacement.Load() == nil {
			n.drains.Earlier.Stop() // their connections get the same seconds as those of this process
		}
		return nil
	})
	err := bounded(ctx, stopGrace, group.Wait)
	log.Info("node has stopped", "err", err)
	job := n.replacement.Load()
	switch {
	case job != nil && err == nil:
		return n.handOver(asked, job)
	case job != nil:
		job.next.End()
		job.answer(err)
	}
	return err
}

// open makes and connects the parts. The order matters where a comment says so.
func (n *Node) open(ctx context.Context) error {
	steps := []struct {
		name string
		do   func(context.Context) error
	}{
		{"data directory", n.openData},
		{"identity", n.openIdentity},
		{"log", n.openCore}, // before anything that reads the state
		{"generation", n.openGeneration},
		{"protocol level", n.openLevels},
		{"state hashes", n.openHashes},
		{"gossip", n.openGossip},
		{"watchdogs", n.openWatchdogs},
		{"catalog", n.openCatalog},
		{"registry", n.openRegistry},
		{"volumes", n.openVolumes},
		{"certificates", n.openCertificates},
		{"ingress", n.openIngress},
		{"agent", n.openAgent},       // after registry and volumes, which tasks need
		{"leader", n.openLeader},     // after everything that its loops call
		{"API", n.openAPI},           // last: whoever can reach it may use everything else
		{"dialects", n.openDialects}, // the same
		{"names", n.openDNS},
		{"archives", n.openArchives},
	}
	for _, s := range steps {
		if err := s.do(ctx); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	// The wire port opens when all handlers are registered.
	ln, err := listen(net.JoinHostPort(n.cfg.Advertise, strconv.Itoa(wire.Port)), "other nodes")
	if err != nil {
		return err
	}
	n.server.HandleHTTP(n.recovery.Fence.Handler(n.rpc))
	if n.voter != nil {
		n.server.HandleJoin(n.trust.Admission(n.members.Alive, n.api.OnlyOn, n.recovery.Generation).Handler())
	}
	n.part("wire", func(ctx context.Context) error { return n.server.Run(ctx, ln) })
	if n.before != nil {
		n.part("previous process", n.inherit)
	} else {
		close(n.inherited)
		n.replaceable.Store(true)
	}
	n.part("announce", n.announce)
	n.part("address", n.watchAddress)
	n.part("membership", n.members.Run)
	n.part("trust", n.trust.Run)
	n.part("trim", trim.Run)
	n.part("lag", func(ctx context.Context) error { n.lag.Run(ctx.Done()); return nil })
	return nil
}

// listen opens a port. what describes its purpose in the error.
func listen(addr, what string) (net.Listener, error) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, model.Errorf(model.CodeUnavailable, "cannot listen on %s for %s", addr, what).Because("%v", err).
			Try("stop what uses the port: ss -ltnp shows it")
	}
	return ln, nil
}
