package volumes

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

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

// watchSpace moves volumes away before this master has to refuse their writes, until ctx ends. It does not while the disk may
// be full within a moment: the master could then not store the move that it has asked for. Volumes stop on such a disk, and
// watchDisk has them replaced.
func (v *Service) watchSpace(ctx context.Context) {
	for sleep.For(ctx, sleep.Next(watchEvery)) == nil {
		var low []*model.Volume
		for vol := range served(v.Store.Snapshot()) {
			if v.shallServe(vol) && len(vol.InSync) > 1 && vol.Next == "" && v.lacksSpace(vol) {
				low = append(low, vol)
			}
		}
		if len(low) == 0 {
			continue
		}
		before := v.server.Free()
		if sleep.For(ctx, watchEvery) != nil || !v.sync(ctx) {
			continue
		}
		for _, vol := range low {
			to := v.masterWithSpace(ctx, vol)
			if to == "" || v.server.Free() <= before/2 {
				continue
			}
			err := v.move(ctx, &command.MoveVolume{Name: vol.Name, Epoch: vol.Epoch, Primary: vol.Primary, InSync: vol.InSync, Members: vol.Members, Next: to})
			if err != nil {
				v.Log.Warn("cannot move a volume away from a disk that is nearly full", "volume", vol.Identity(), "err", err)
			}
		}
	}
}

// lacksSpace reports whether this master's disk works, but is nearly full for a volume.
func (v *Service) lacksSpace(vol *model.Volume) bool {
	free, err := v.server.FreeFor(vol.Identity())
	return err == nil && free < lowSpace
}

// masterWithSpace returns the other master with a complete copy that has most space for it; "" if none has enough. Those of
// older releases do not tell.
func (v *Service) masterWithSpace(ctx context.Context, vol *model.Volume) (best string) {
	most := uint64(enoughSpace)
	for _, id := range others(vol.InSync, v.Node.ID) {
		n := state.Nodes.Get(v.Store.Snapshot(), id)
		if n == nil || !v.Alive(id) || v.Lost(id) {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, positionTime)
		raw, _, err := v.fetch(ctx, "https://"+wire.WithPort(n.Addr)+PathSpace+"?id="+url.QueryEscape(vol.Identity()), 1<<10)
		cancel()
		var free uint64
		if err == nil && json.Unmarshal(raw, &free) == nil && free >= most {
			best, most = id, free
		}
	}
	return best
}

// ServeSpace responds with the number of bytes that a volume could still use if this master served it.
func (v *Service) ServeSpace(w http.ResponseWriter, r *http.Request) {
	free, err := v.server.FreeFor(r.URL.Query().Get("id"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	_ = json.NewEncoder(w).Encode(free) // the primary asks again
}
