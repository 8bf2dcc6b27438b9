package recovery

import (
	"context"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"

	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// pathRemoved is where a master answers whether the caller was removed from the cluster: true or false. Below
// /rpc/raft/, the fence refuses answers of an older generation, which does not know the masters that have joined since.
const pathRemoved = "/rpc/raft/removed"

// Removed returns the error with which a node ends that is certain to be no member of the cluster.
func Removed(why string) error {
	return model.Errorf(model.CodeDenied, "this node is not a member of the cluster any more").Because("%s", why).
		Try("to join again: appliance leave --accept-risk=lose-local-data, then appliance join")
}

// serveRemoved answers only by a state that the leader has confirmed: operators delete the caller's data because of it.
func (r *Service) serveRemoved(w http.ResponseWriter, req *http.Request) {
	ctx, cancel := context.WithTimeout(req.Context(), generationAsk)
	defer cancel()
	peer, known := wire.PeerFrom(ctx)
	if !known || r.core.Linearize(ctx) != nil || state.Nodes.Get(r.Store.Snapshot(), r.Node.ID) == nil {
		http.Error(w, "this master has no current state", http.StatusServiceUnavailable)
		return
	}
	_, _ = w.Write(strconv.AppendBool(nil, state.Nodes.Get(r.Store.Snapshot(), peer.ID) == nil)) // the caller is gone if this fails
}

// checkRemoved returns an error if this master has no leader because it was removed. The log cannot tell it that.
func (r *Service) checkRemoved(ctx context.Context) error {
	if r.voter.Fresh() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, generationAsk)
	defer cancel()
	var asking sync.WaitGroup
	var removed atomic.Bool
	for _, addr := range r.others() {
		asking.Go(func() {
			if r.saysRemoved(ctx, addr) {
				removed.Store(true)
			}
		})
	}
	if asking.Wait(); removed.Load() {
		return Removed("the other masters say that it was removed or replaced")
	}
	return nil
}

// saysRemoved asks one node. Agents and older releases do not answer.
func (r *Service) saysRemoved(ctx context.Context, addr string) (yes bool) {
	err := wire.Get(ctx, r.Dialer.ProbeClient(), "https://"+addr+pathRemoved, 16, &yes)
	return err == nil && yes
}
