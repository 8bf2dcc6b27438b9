package volumes

import (
	"context"
	"fmt"
	"net"
	"time"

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
// primary: a client that is turned away would come back later each time.
func (v *Service) dial(ctx context.Context, identity string) (net.Conn, error) {
	for {
		snap := v.Store.Snapshot()
		vol := identified(snap, identity)
		if vol == nil {
			return nil, fmt.Errorf("volume %s does not exist", identity)
		}
		c, err := v.dialPrimary(ctx, snap, vol)
		if err == nil || ctx.Err() != nil {
			return c, err
		}
		wait, cancel := context.WithTimeout(ctx, redialEvery)
		_ = snap.Wait(wait, state.Volumes.Name)
		cancel()
	}
}

// dialPrimary makes one attempt. It ends, as does its connection, when the volume gets another primary.
func (v *Service) dialPrimary(ctx context.Context, snap *state.Snapshot, vol *model.Volume) (net.Conn, error) {
	identity, n := vol.Identity(), state.Nodes.Get(snap, vol.Primary)
	if n == nil {
		return nil, fmt.Errorf("volume %s: the node that serves it was removed", identity)
	}
	served, stop := context.WithCancel(context.Background())
	go func() { // ends with the connection
		defer stop()
		for now := vol; now != nil && now.Primary == n.ID && snap.Wait(served, state.Volumes.Name) == nil; {
			snap = v.Store.Snapshot()
			now = identified(snap, identity)
		}
	}()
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
