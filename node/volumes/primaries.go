package volumes

import (
	"context"
	"encoding/json"
	"net/http"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

const (
	// PathPrimaries is the path of ServePrimaries on every master.
	PathPrimaries = "/rpc/volume/primaries"

	maxPrimariesBytes = 16 << 20
)

// term is the time for which one master serves a volume.
type term struct {
	Number  uint64 `json:"term"`    // model.Volume.Term
	Primary string `json:"primary"` // node id
}

// newestTerm says where this node's mounts of a volume connect. It is no reason to serve the volume: only the state is.
func (v *Service) newestTerm(vol *model.Volume) term {
	if t, ok := v.terms.Load(vol.Identity()); ok && t.(term).Number > vol.Term {
		return t.(term)
	}
	return term{vol.Term, vol.Primary}
}

// watchPrimaries lets the mounts of a master follow their volumes while it cannot write the cluster's log or has no leader, and
// so learns of no move. It returns when ctx ends.
func (v *Service) watchPrimaries(ctx context.Context) {
	for sleep.For(ctx, sleep.Next(watchEvery)) == nil {
		if !v.Lost(v.Node.ID) && v.Leader() != "" {
			continue
		}
		for n := range state.Masters(v.Store.Snapshot()) {
			if n.ID != v.Node.ID && !v.Lost(n.ID) {
				v.askPrimaries(ctx, n)
			}
		}
	}
}

// askPrimaries has mounts connect again if a master knows a later term of their volume. Older releases do not answer.
func (v *Service) askPrimaries(ctx context.Context, n *model.Node) {
	var terms map[string]term
	raw, _, err := v.fetch(ctx, "https://"+wire.WithPort(n.Addr)+PathPrimaries, maxPrimariesBytes)
	if err != nil || json.Unmarshal(raw, &terms) != nil {
		return // others are asked, too, and this one again
	}
	for vol := range served(v.Store.Snapshot()) {
		if id := vol.Identity(); terms[id].Number > v.newestTerm(vol).Number {
			v.terms.Store(id, terms[id])
			v.tunnel.Disconnect(id)
		}
	}
}

// ServePrimaries responds with the term and the primary of each volume in this master's state, by identity.
func (v *Service) ServePrimaries(w http.ResponseWriter, _ *http.Request) {
	terms := map[string]term{}
	for vol := range served(v.Store.Snapshot()) {
		terms[vol.Identity()] = term{vol.Term, vol.Primary}
	}
	_ = json.NewEncoder(w).Encode(terms) // the caller notices a truncated one
}
