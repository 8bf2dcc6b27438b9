package api

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// VolumeRemoved is the answer of DELETE /volumes/{name}.
type VolumeRemoved struct {
	Removed string   `json:"removed"`
	Freed   uint64   `json:"freed"`             // bytes freed on the masters' disks
	Waiting []string `json:"waiting,omitempty"` // masters that are away or busy and will delete their copy later
}

const (
	freeTime = 5 * time.Second  // for which the answer waits for masters to delete the data
	stopTime = 12 * time.Second // for which a request waits for tasks to end: more than their default grace period
)

// awaitStopped waits while only tasks that are leaving mount a volume, since "appliance stop" returns before they have ended.
func (s *Server) awaitStopped(ctx context.Context, volume string) {
	ctx, cancel := context.WithTimeout(ctx, stopTime)
	defer cancel()
	for {
		snap := s.Store.Snapshot()
		tasks := command.Mounting(snap, volume)
		stays := slices.ContainsFunc(tasks, func(t *model.Task) bool { return !command.Leaving(snap, t) })
		if len(tasks) == 0 || stays || snap.Wait(ctx, state.Tasks.Name, state.Apps.Name) != nil {
			return
		}
	}
}

// removeVolume answers when the masters that are alive have deleted the data.
func (s *Server) removeVolume(w http.ResponseWriter, r *http.Request) error {
	name := r.PathValue("name")
	s.awaitStopped(r.Context(), name)
	snap := s.Store.Snapshot()
	vol := state.Volumes.Get(snap, name)
	if vol == nil {
		return model.UnknownVolume(name)
	}
	if err := command.CheckUnused(snap, name); err != nil {
		return err
	}
	c := command.NewDeleteVolume(snap, vol, time.Now().UTC())
	if command.Level(c) > command.ClusterLevel(snap) {
		return model.Errorf(model.CodeConflict, "volume %s cannot be removed now", name).
			Because("an upgrade is in progress, and masters of the older version would keep its data").Try("finish the upgrade first; see what is missing: appliance upgrade")
	}
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	res, err := command.Do(ctx, s.Proposer, c)
	if err != nil {
		return err
	}
	var row model.RemovedVolume
	if err := res.Decode(&row); err != nil {
		return err
	}
	return answer(w, http.StatusOK, s.awaitFreed(ctx, name, row.Identity, res.Index))
}

func (s *Server) awaitFreed(ctx context.Context, name, identity string, index uint64) VolumeRemoved {
	ctx, cancel := context.WithTimeout(ctx, freeTime)
	defer cancel()
	_ = s.Store.WaitIndex(ctx, index) // if this times out, the answer has what is known so far
	for {
		snap := s.Store.Snapshot()
		row := state.RemovedVolumes.Get(snap, identity)
		if row != nil && slices.ContainsFunc(row.Nodes, s.Cluster.Alive) && snap.Wait(ctx, state.RemovedVolumes.Name) == nil {
			continue
		}
		out := VolumeRemoved{Removed: name}
		if row != nil {
			for _, id := range row.Nodes {
				out.Waiting = append(out.Waiting, state.NodeName(snap, id))
			}
		}
		for e := range state.Events.All(snap) {
			if e.Kind == "volume" && e.Fields["identity"] == identity {
				n, _ := strconv.ParseUint(e.Fields["bytes"], 10, 64) // written by VolumeFreed
				out.Freed += n
			}
		}
		return out
	}
}
