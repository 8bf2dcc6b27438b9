package volumes

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

const (
	// PathSpace is the path of ServeSpace on every master.
	PathSpace = "/rpc/volume/space"

	// A volume that may use less than lowSpace more of its primary's disk moves to a master where it may use enoughSpace, in
	// bytes. So it stays where all disks are alike, and does not come back.
	lowSpace    = 128 << 20
	enoughSpace = 2 * lowSpace
)

// watchPlaces moves volumes away for which there is a reasonToLeave and a better master, until ctx ends. If the disk is full
// before the move has ended, the leader completes it, see Config.Lost.
func (v *Service) watchPlaces(ctx context.Context) {
	for sleep.For(ctx, sleep.Next(watchEvery)) == nil {
		for vol := range served(v.Store.Snapshot()) {
			if !v.shallServe(vol) || vol.Next != "" || v.reasonToLeave(vol) == "" {
				continue
			}
			to := v.betterMaster(ctx, vol)
			if to == "" || !v.sync(ctx) { // each refused proposal of an outdated master would be an entry of the log
				continue
			}
			c := command.NewMoveVolume(v.Store.Snapshot(), vol)
			c.Next = to
			if err := v.move(ctx, c); err != nil {
				v.Log.Warn("cannot move a volume to a better master", "volume", vol.Identity(), "err", err)
			}
		}
	}
}

// reasonToLeave says why this master should not serve a volume although it can; "" if it should.
func (v *Service) reasonToLeave(vol *model.Volume) string {
	if free, err := v.server.FreeFor(vol.Identity()); err == nil && free < lowSpace {
		return "the disk of " + v.Node.Name + " is nearly full"
	}
	if !v.ReachedByUsers(v.Node.ID, vol) {
		return "a node that uses it cannot reach " + v.Node.Name
	}
	return ""
}

// ReachedByUsers reports whether all running nodes with tasks that mount a volume can connect to a master, given by id. It
// knows of a broken link only after some seconds. Safe for concurrent use.
func (v *Service) ReachedByUsers(master string, vol *model.Volume) bool {
	snap := v.Store.Snapshot()
	return !slices.ContainsFunc(v.CutFrom(master), func(node string) bool {
		n := state.Nodes.Get(snap, node)
		follows := !v.Lost(node) || n != nil && n.Role == model.RoleMaster // a lost agent learns of no move; see watchPrimaries
		return follows && len(claims(snap, vol.Identity(), node)) > 0
	})
}

// betterMaster returns the other master with a complete copy that has most space for it, of those that its users reach; "" if
// none has enough.
func (v *Service) betterMaster(ctx context.Context, vol *model.Volume) (best string) {
	most := uint64(enoughSpace)
	for _, id := range others(vol.InSync, v.Node.ID) {
		if !v.ReachedByUsers(id, vol) {
			continue
		}
		if free := v.spaceOn(ctx, id, vol.Identity()); free >= most {
			best, most = id, free
		}
	}
	return best
}

// FirstWithSpace returns the first of one or more masters whose disk works and has enough space, or else the one with most.
// It takes and returns node ids, and waits up to a second for each master. If none answers, it returns the first.
func (v *Service) FirstWithSpace(ctx context.Context, masters []string) string {
	best, most := masters[0], uint64(0)
	for _, id := range masters {
		if len(masters) == 1 || most >= enoughSpace {
			break
		}
		if free := v.spaceOn(ctx, id, ""); free > most {
			best, most = id, free
		}
	}
	return best
}

// spaceOn asks a master's ServeSpace. It returns 0 if that fails, as it does with older releases.
func (v *Service) spaceOn(ctx context.Context, node, identity string) (free uint64) {
	n := state.Nodes.Get(v.Store.Snapshot(), node)
	if n == nil || !v.Alive(node) || v.Lost(node) {
		return 0
	}
	raw, _, err := v.fetch(ctx, "https://"+wire.WithPort(n.Addr)+PathSpace+"?id="+url.QueryEscape(identity), 1<<10)
	if err != nil || json.Unmarshal(raw, &free) != nil {
		return 0
	}
	return free
}

// ServeSpace responds with the number of bytes that a volume could still use if this master served it; without an id, a new one.
func (v *Service) ServeSpace(w http.ResponseWriter, r *http.Request) {
	ask := v.server.Free
	if id := r.URL.Query().Get("id"); id != "" {
		ask = func() (uint64, error) { return v.server.FreeFor(id) }
	}
	free, err := ask()
	if v.leaving.Load() {
		err = errLeaving
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	_ = json.NewEncoder(w).Encode(free) // the caller notices a truncated one
}
