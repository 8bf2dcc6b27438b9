package health

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"appliance/discovery/gossip"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// PathPing is the path of ServePing on every node.
const PathPing = "/rpc/ping"

// maxPong limits the size of the answer to a ping.
const maxPong = 1 << 10

// sparing is in how many rounds a working link is probed once. Probes took a third of an idle agent's processor time.
const sparing = 5

// ServePing answers other nodes with the id and the time of this one; self is the id.
func ServePing(self string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(Pong{ID: self, Now: time.Now()}) // the caller is gone if this fails
	}
}

// Ping calls ServePing at addr (host:port). ctx must have a deadline.
func Ping(ctx context.Context, client *http.Client, addr string) (out Pong, err error) {
	err = wire.Get(ctx, client, "https://"+addr+PathPing, maxPong, &out)
	return out, err
}

// NewLinks returns Links that ping the nodes that self has to watch, and publish the
// result by gossip, together with alerts.
func NewLinks(self string, store *state.Store, client *http.Client, g *gossip.Gossip, alerts func() []gossip.Alert) *Links {
	return &Links{
		Targets: func() []Target { return targets(self, store.Snapshot()) },
		Ping:    func(ctx context.Context, t Target) (Pong, error) { return Ping(ctx, client, t.Addr) },
		Beat:    g.SendHeartbeats, Every: g.ProbeEvery, Sparing: sparing,
		Publish: func(row []gossip.Link) { g.SetRow(row, alerts()) },
	}
}

// targets returns the nodes that self has to watch.
func targets(self string, snap *state.Snapshot) []Target {
	var masters, others []string
	addr := map[string]string{}
	for m := range state.Nodes.All(snap) {
		if m.Status == model.NodeLeft || m.StartedAt.IsZero() {
			continue // gone, or has joined and never started
		}
		addr[m.ID] = wire.WithPort(m.Addr)
		if m.Role == model.RoleMaster {
			masters = append(masters, m.ID)
		} else {
			others = append(others, m.ID)
		}
	}
	var out []Target
	for _, id := range gossip.Peers(self, masters, others) {
		out = append(out, Target{ID: id, Addr: addr[id]})
	}
	return out
}
