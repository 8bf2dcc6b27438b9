package volumes

import (
	"context"
	"fmt"
	"net"
	"time"

	"appliance/nfs/rpc"
	"appliance/nfs/tunnel"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// primaryConn ends when another master serves the volume.
type primaryConn struct {
	net.Conn
	left context.CancelFunc
}

func (c *primaryConn) Close() error {
	c.left()
	return c.Conn.Close()
}

// redialEvery is how often a primary that does not accept connections is tried again.
const redialEvery = 250 * time.Millisecond

// dial connects to the volume's primary. If that fails it goes on until ctx ends, and at once when there is another
// primary: a client that is turned away would come back later each time. If it is this node, the error is tunnel.ErrLocal;
// if the newest state lacks the volume, rpc.ErrFenced.
func (v *Service) dial(ctx context.Context, identity string) (net.Conn, error) {
	for {
		snap := v.Store.Snapshot()
		vol := identified(snap, identity)
		if vol == nil && v.sync(ctx) && identified(v.Store.Snapshot(), identity) == nil {
			return nil, fmt.Errorf("%w: volume %s does not exist any more", rpc.ErrFenced, identity)
		} else if vol == nil {
			return nil, fmt.Errorf("this node does not know volume %s yet", identity)
		}
		primary := v.newestTerm(vol).Primary
		if primary == v.Node.ID && !v.leaving.Load() { // else the next process of this node may serve it
			return nil, tunnel.ErrLocal
		}
		c, err := v.dialPrimary(ctx, identity, state.Nodes.Get(snap, primary))
		if err == nil || ctx.Err() != nil {
			return c, err
		}
		wait, cancel := context.WithTimeout(ctx, redialEvery)
		_ = snap.Wait(wait, state.Volumes.Name)
		cancel()
	}
}

// dialPrimary makes one attempt. It ends, as does its connection, when the volume gets another primary.
func (v *Service) dialPrimary(ctx context.Context, identity string, n *model.Node) (net.Conn, error) {
	if n == nil {
		return nil, fmt.Errorf("volume %s: the node that serves it was removed", identity)
	}
	served, stop := v.whileServed(context.Background(), identity, n.ID)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(served, cancel)()
	c, err := v.Dialer.Dial(ctx, wire.WithPort(n.Addr), wire.NFS)
	if err != nil {
		stop()
		return nil, err
	}
	context.AfterFunc(served, func() { c.Close() })
	return &primaryConn{Conn: c, left: stop}, nil
}

// serveLocal serves a mount of this node, without TLS and the network in between.
func (v *Service) serveLocal(ctx context.Context, c net.Conn, identity string) {
	served, stop := v.whileServed(ctx, identity, v.Node.ID)
	defer stop()
	if err := v.server.Accept(served, c, v.Node.ID, identity); err != nil { // an error ends only this connection
		v.Log.Debug("volume connection ended", "peer", v.Node.Name, "err", err)
	}
}

// whileServed returns a context that ends when a node is not the volume's primary. The caller must call stop.
func (v *Service) whileServed(ctx context.Context, identity, node string) (served context.Context, stop context.CancelFunc) {
	served, stop = context.WithCancel(ctx)
	go func() {
		defer stop()
		for {
			snap := v.Store.Snapshot()
			if vol := identified(snap, identity); vol == nil || v.newestTerm(vol).Primary != node || snap.Wait(served, state.Volumes.Name) != nil {
				return
			}
		}
	}()
	return served, stop
}
