package node

import (
	"context"
	"crypto/rand"
	"time"

	"appliance/discovery"
	"appliance/node/api"
	"appliance/node/checkup"
	"appliance/node/core"
	"appliance/node/health"
	"appliance/node/levels"
	"appliance/node/readiness"
	"appliance/node/shell"
	"appliance/node/statecheck"
	"appliance/node/tasklogs"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// apiCluster implements api.Cluster and api.Checkups.
type apiCluster struct {
	*checkup.Service // Findings, Warnings, Checkup, Net
	*tasklogs.Reader // Logs
	*shell.Server    // Exec
	n                *Node
}

var _ api.Checkups = apiCluster{} // the API checks for it at run time

func (n *Node) apiCluster() apiCluster { return apiCluster{n.checkup, n.logs, n.shell, n} }

func (c apiCluster) Self() string      { return c.n.cfg.ID }
func (c apiCluster) Leader() string    { return c.n.ready.Leader() }
func (c apiCluster) Fresh() bool       { return c.n.core.Fresh() }
func (c apiCluster) VIPHolder() string { return c.n.vip.Holder() }
func (c apiCluster) Votes() []string   { return c.n.voters() }

// Alive takes a node that gossip has never found, as after a restart, for alive only while the log has it as ready.
func (c apiCluster) Alive(node string) bool {
	row := state.Nodes.Get(c.n.store.Snapshot(), node)
	return c.n.members.Answers(node) || row != nil && row.Status == model.NodeReady && c.n.members.Alive(node)
}

// pingTime limits ping.
const pingTime = 2 * time.Second

// ping implements api.Server.Answers.
func (n *Node) ping(ctx context.Context, node string) bool {
	row := state.Nodes.Get(n.store.Snapshot(), node)
	if row == nil || n.checkup.Outdated(node) != "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, pingTime)
	defer cancel()
	pong, err := health.Ping(ctx, n.dialer.Client(), wire.WithPort(row.Addr))
	return err == nil && pong.ID == node
}

// syncTime limits Sync, also for requests that may take hours.
const syncTime = 20 * time.Second

func (c apiCluster) Sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncTime)
	defer cancel()
	if !c.n.checkup.Stuck(c.n.cfg.ID) {
		if err := c.n.core.Linearize(ctx); err == nil || !c.n.checkup.Stuck(c.n.cfg.ID) { // a hung disk takes seconds to show
			return core.Unavailable(err)
		}
	}
	return model.Errorf(model.CodeUnavailable, "the state of %s is not current", c.n.cfg.Name).Because("this master cannot write its log to disk").
		Try("run the command on another master; see what the disk needs: appliance doctor")
}

func (c apiCluster) Confirm(ctx context.Context) (time.Time, bool) { return c.n.ready.Confirm(ctx) }

func (c apiCluster) Catalog(ctx context.Context) (*discovery.Table, error) {
	ctx, cancel := context.WithTimeout(ctx, readiness.ReadWait)
	defer cancel()
	err := c.n.catalog.Fresh(ctx)
	return c.n.catalog.Current(), err
}

func (c apiCluster) NewJoinToken(role model.Role, now time.Time) (string, model.JoinToken, error) {
	tok, err := pki.NewToken(rand.Reader, role, c.n.trust.Signer())
	if err != nil {
		return "", model.JoinToken{}, err
	}
	return tok.String(), tok.Record(now, time.Time{}, false), nil
}

func (c apiCluster) NewAPIToken(now time.Time) (string, model.APIToken, error) {
	secret, t := pki.NewAPIToken(now, c.n.trust.Signer())
	return secret, t, nil
}

// upgrader implements api.Upgrader.
type upgrader struct {
	*levels.Keeper
	states *statecheck.Checker
}

func (u upgrader) Check(ctx context.Context) (api.StateCheck, error) { return u.states.Compare(ctx) }
