package node

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"appliance/node/config"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// addressEvery is how often a node checks whether it still has its address.
const addressEvery = 2 * time.Second

// watchAddress ends the node when its address has changed, in the configuration or on
// the interface, so that it starts again with the new one.
func (n *Node) watchAddress(ctx context.Context) error {
	reported := false
	for ctx.Err() == nil {
		sleep.For(ctx, sleep.Next(addressEvery))
		c, err := config.Load(n.cfg.Data, n.cfg.Run)
		if err != nil || ctx.Err() != nil {
			continue // it is being written, or the node is being removed
		}
		err = c.Follow()
		n.followIngress(&c)
		if c.Advertise != n.cfg.Advertise || c.Apps != n.cfg.Apps || c.Ingress != n.cfg.Ingress || c.NoHTTPS != n.cfg.NoHTTPS || !slices.Equal(c.Masters, n.cfg.Masters) {
			if c.Advertise == n.cfg.Advertise { // else the others may be out of reach
				n.goodbye()
			}
			return model.Errorf(model.CodeUnavailable, "this node restarts").
				Because("its address has changed from %s to %s, or its role, ingress or list of masters has", n.cfg.Advertise, c.Advertise).
				Try("wait until it is back")
		}
		if err != nil && !reported {
			n.log.Error("others cannot reach this node", "err", err)
		}
		reported = err != nil
		n.reportAddress(err)
	}
	return nil
}

// followIngress changes the configuration when an operator has switched the node's ingress
// on or off. That is in the state as soon as the state has the report of this process.
func (n *Node) followIngress(c *config.Config) {
	self := state.Nodes.Get(n.store.Snapshot(), n.cfg.ID)
	if self == nil || self.StartedAt.Before(n.started) || self.Ingress == n.cfg.Ingress {
		return
	}
	next := *c
	next.Ingress = self.Ingress
	if err := next.Save(); err != nil {
		n.log.Warn("an operator has switched the ingress of this node, but that cannot be stored, trying again", "err", err)
		return
	}
	*c = next
}

// reportAddress tells the doctor whether others can reach this node.
func (n *Node) reportAddress(err error) {
	var lost *model.Error
	if !errors.As(err, &lost) {
		lost = &model.Error{}
	}
	n.watchdogs.Down("this node's address", strings.TrimPrefix(lost.What+": "+lost.Why, ": "), lost.Fix)
}

// certifyAddress renews the node's certificate until it contains the node's address.
func (n *Node) certifyAddress(ctx context.Context) {
	named := func() bool {
		return slices.ContainsFunc(n.keys.Leaf().Leaf.IPAddresses, net.ParseIP(n.cfg.Advertise).Equal)
	}
	for ctx.Err() == nil && !named() {
		if err := n.renewLeaf(ctx); err != nil {
			n.log.Debug("the certificate does not contain the new address yet", "err", err)
		}
		if !named() {
			sleep.For(ctx, addressEvery)
		}
	}
}

func (n *Node) renewLeaf(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := pki.NewRequest(rand.Reader)
	if err != nil {
		return err
	}
	chain, err := n.trust.Renew(ctx, req.CSR)
	if err != nil {
		return err
	}
	return n.keys.Swap(chain, req.Key, time.Now(), n.cfg.PKI().SaveNode)
}
