package command

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// PutVolume creates a volume. If there is one with that name, it is returned
// unchanged.
type PutVolume struct {
	Volume model.Volume `json:"volume"`
}

func (c *PutVolume) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	if old := state.Volumes.Get(&tx.Snapshot, c.Volume.Name); old != nil {
		return old, nil
	}
	v := c.Volume
	if state.RemovedVolumes.Get(&tx.Snapshot, v.Identity()) != nil { // proposed before the cluster's level was raised
		return nil, model.Errorf(model.CodeConflict, "volume %s is being deleted", v.Name).Try("try again")
	}
	v.Epoch = 1
	state.Volumes.Put(tx, index, &v)
	record(tx, index, v.CreatedAt, "volume", v.Name, "was created", map[string]string{"node": v.Primary})
	return v, nil
}

// createLocalVolumes creates those that a task mounts first, on its node. Their directory appears when the node mounts
// them.
func createLocalVolumes(tx *state.Tx, index uint64, t *model.Task) {
	for _, c := range Claims(&tx.Snapshot, t) {
		if !c.Local || state.Volumes.Get(&tx.Snapshot, c.Volume) != nil {
			continue
		}
		env := ""
		if a := state.Apps.Get(&tx.Snapshot, t.App); a != nil {
			env = a.Env
		}
		state.Volumes.Put(tx, index, &model.Volume{Name: c.Volume, Env: env, Primary: t.Node, InSync: []string{t.Node}, Epoch: 1,
			CreatedAt: t.PlacedAt, ID: t.ID[strings.LastIndexByte(t.ID, '.')+1:], Local: true, MaxBytes: uint64(c.Size) << 20})
		record(tx, index, t.PlacedAt, "volume", c.Volume, "was created", map[string]string{"node": t.Node})
	}
}

// limitVolumes gives the volumes of masters that a task writes to the size that its app asks for, unless they have a
// higher one.
func limitVolumes(tx *state.Tx, index uint64, t *model.Task) {
	for _, c := range Claims(&tx.Snapshot, t) {
		if v, size := state.Volumes.Get(&tx.Snapshot, c.Volume), uint64(c.Size)<<20; v != nil && !v.Local && !c.ReadOnly && v.MaxBytes < size {
			_, _ = (&ResizeVolume{Name: v.Name, MaxBytes: size, At: t.PlacedAt}).apply(tx, index) // never fails
		}
	}
}

// MoveVolume changes which node serves a volume, or which copies are complete. It
// is refused if volume or epoch are no longer those that the proposer saw, or if the
// new primary is not in sync.
type MoveVolume struct {
	Name    string   `json:"name"`
	Epoch   uint64   `json:"epoch"` // expected
	Primary string   `json:"primary"`
	InSync  []string `json:"inSync"`
	Members []string `json:"members"`
	// Why is for the event that says that another node serves the volume now.
	Why      string    `json:"why,omitempty" level:"4"`
	Handed   bool      `json:"handed,omitempty" level:"4"` // the present primary has stopped
	Next     string    `json:"next,omitempty" level:"4"`   // see model.Volume
	At       time.Time `json:"at,omitzero" level:"4"`
	Identity string    `json:"identity,omitempty" level:"10"` // expected; "": any. The epochs of each volume begin at 1.
}

// NewMoveVolume returns a command that only raises the epoch of v. The caller sets what else shall change.
func NewMoveVolume(s *state.Snapshot, v *model.Volume) *MoveVolume {
	return &MoveVolume{Name: v.Name, Identity: expectedIdentity(s, v, levelExpectedIdentity), Epoch: v.Epoch, Primary: v.Primary, InSync: v.InSync, Members: v.Members, Next: v.Next}
}

// The protocol levels from which on a late command spares the next volume of its name.
const (
	levelExpectedIdentity = 10 // moves and removals
	levelResizeIdentity   = 14
)

// expectedIdentity returns that of v, or "" below a protocol level.
func expectedIdentity(s *state.Snapshot, v *model.Volume, level int) string {
	if ClusterLevel(s) < level {
		return ""
	}
	return v.Identity()
}

// expectedVolume returns the volume with a name, if it has the identity or that is "".
func expectedVolume(s *state.Snapshot, name, identity string) (*model.Volume, *model.Error) {
	v := state.Volumes.Get(s, name)
	switch {
	case v == nil:
		return nil, model.UnknownVolume(name)
	case identity != "" && v.Identity() != identity:
		return nil, model.Errorf(model.CodeConflict, "volume %s was not changed", name).Because("another command has deleted or restored it meanwhile").
			Try("see what it has now: appliance volumes ls %s", name)
	}
	return v, nil
}

// levelSpareMasters is the protocol level from which on a master that has left cannot get the only complete copy.
const levelSpareMasters = 10

// stays returns a function that reports whether a node has neither left nor been removed.
func stays(s *state.Snapshot) func(node string) bool {
	return func(node string) bool {
		n := state.Nodes.Get(s, node)
		return n != nil && n.Status != model.NodeLeft
	}
}

func (c *MoveVolume) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	old, err := expectedVolume(&tx.Snapshot, c.Name, c.Identity)
	if err != nil {
		return nil, err
	}
	if old.Local {
		return nil, model.Errorf(model.CodeConflict, "volume %s cannot move", c.Name).Because("it is on the disk of one node only")
	}
	if old.Epoch != c.Epoch {
		return nil, model.Errorf(model.CodeConflict, "volume %s has moved on", c.Name).Because("it is at epoch %d, not %d", old.Epoch, c.Epoch)
	}
	v := *old
	v.Next = c.Next
	if c.Next != "" && !slices.Contains(c.InSync, c.Next) {
		if c.Next != old.Next {
			return nil, model.Errorf(model.CodeConflict, "volume %s cannot move there", c.Name).Because("the copy on that master is not complete").Try("see which are: appliance volumes")
		}
		v.Next = "" // it was lost meanwhile
	}
	if c.Primary != old.Primary {
		if !slices.Contains(old.InSync, c.Primary) {
			return nil, model.Errorf(model.CodeConflict, "node %s may not serve volume %s", c.Primary, c.Name).Because("its copy is not complete")
		}
	}
	if ClusterLevel(&tx.Snapshot) >= levelSpareMasters && slices.ContainsFunc(append([]string{old.Primary}, old.InSync...), stays(&tx.Snapshot)) &&
		!slices.ContainsFunc(append([]string{c.Primary}, c.InSync...), stays(&tx.Snapshot)) {
		return nil, model.Errorf(model.CodeConflict, "volume %s was not changed", c.Name).Because("only masters that have left would have a complete copy")
	}
	v.Epoch++
	v.Primary, v.InSync, v.Members = c.Primary, c.InSync, c.Members
	if c.Primary != old.Primary && ClusterLevel(&tx.Snapshot) >= LevelVolumeCopies {
		v.Term, v.Handed = v.Epoch, c.Handed
		to := c.Primary
		if n := state.Nodes.Get(&tx.Snapshot, to); n != nil {
			to = n.Name
		}
		record(tx, index, c.At, "volume", v.Name, "is served by "+to+": "+c.Why, map[string]string{"node": c.Primary})
	}
	state.Volumes.Put(tx, index, &v)
	return v, nil
}

// ResizeVolume changes the limit for the size of a volume. Data is never deleted: a volume that is larger gets no more.
type ResizeVolume struct {
	Name     string    `json:"name"`
	MaxBytes uint64    `json:"maxBytes"` // see model.Volume
	At       time.Time `json:"at"`
	Identity string    `json:"identity,omitempty" level:"14"` // expected; "": any
}

// NewResizeVolume returns the command that sets the limit of v, and of no later volume of its name.
func NewResizeVolume(s *state.Snapshot, v *model.Volume, maxBytes uint64, at time.Time) *ResizeVolume {
	return &ResizeVolume{Name: v.Name, Identity: expectedIdentity(s, v, levelResizeIdentity), MaxBytes: maxBytes, At: at}
}

func (c *ResizeVolume) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	old, err := expectedVolume(&tx.Snapshot, c.Name, c.Identity)
	switch {
	case err != nil:
		return nil, err
	case old.Local && old.MaxBytes == 0:
		return nil, model.Errorf(model.CodeConflict, "volume %s cannot have a limit", c.Name).Because("it is a directory on the disk of one node").
			Try("write a size and another name in the app file; appliance volumes cp copies the files")
	case old.Local:
		return nil, model.Errorf(model.CodeConflict, "volume %s cannot be resized here", c.Name).Because("it is on the disk of one node").
			Try("write its size in the app file, and deploy that")
	}
	v := *old
	v.MaxBytes = c.MaxBytes
	state.Volumes.Put(tx, index, &v)
	what := "has no limit"
	if c.MaxBytes > 0 {
		what = fmt.Sprintf("may have %d MiB", c.MaxBytes>>20)
	}
	record(tx, index, c.At, "volume", c.Name, what, nil)
	return nil, nil
}

// DeleteVolume removes a volume that no live task mounts. Every master deletes
// its data of the volume, also one that is down now, later; see VolumeFreed. Below
// protocol level 3 the data is not deleted.
type DeleteVolume struct {
	Name     string    `json:"name"`
	At       time.Time `json:"at,omitzero" level:"3"`
	Identity string    `json:"identity,omitempty" level:"10"` // expected; "": any
}

// NewDeleteVolume returns the command that removes v, and no later volume of its name.
func NewDeleteVolume(s *state.Snapshot, v *model.Volume, at time.Time) *DeleteVolume {
	return &DeleteVolume{Name: v.Name, Identity: expectedIdentity(s, v, levelExpectedIdentity), At: at}
}

// From these protocol levels on, a local volume can be removed while tasks wait for its node, if that was removed or is drained.
const (
	levelLostLocal    = 7
	levelDrainedLocal = 15
)

// CheckUnmounted returns an error if a live task mounts the volume, see Mounting.
func CheckUnmounted(s *state.Snapshot, volume string) *model.Error {
	tasks := Mounting(s, volume)
	if len(tasks) == 0 {
		return nil
	}
	err := model.Errorf(model.CodeConflict, "volume %s is in use", volume)
	if i := slices.IndexFunc(tasks, func(t *model.Task) bool { return !Leaving(s, t) }); i >= 0 {
		n, _ := nodeOfLocal(s, volume)
		if n != nil && n.Status == model.NodeDown { // to stop the app would stop its other instances, too
			return err.Because("task %s waits for it, on node %s, which is down", tasks[i].ID, n.Name).
				Try("bring that node back; if its disk is lost, remove it first: appliance nodes rm %s", n.Name)
		}
		err = err.Because("task %s mounts it", tasks[i].ID)
		if app := state.Apps.Get(s, tasks[i].App); n != nil && app != nil && app.Instances > 1 && ClusterLevel(s) >= levelDrainedLocal {
			return err.Try("stop only the instances of its node first: appliance drain %s; or the whole app: appliance scale %s 0", n.Name, app.ID)
		}
		return err.Try("stop the app first; to keep its releases: appliance scale %s 0", tasks[i].App)
	}
	return err.Because("task %s mounts it, and is still stopping", tasks[0].ID).Try("try again when it has ended")
}

// nodeOfLocal returns whether a volume is local, and then its node; nil if that was removed.
func nodeOfLocal(s *state.Snapshot, volume string) (n *model.Node, local bool) {
	if v := state.Volumes.Get(s, volume); v != nil && v.Local {
		return state.Nodes.Get(s, v.Primary), true
	}
	return nil, false
}

// Leaving reports whether a task is stopping because its app was deleted or has no instances. Other tasks that stop may get
// a successor, which needs their volumes.
func Leaving(s *state.Snapshot, t *model.Task) bool {
	app := state.Apps.Get(s, t.App)
	return t.Stop && (app == nil || app.Instances == 0)
}

// Mounting returns the live tasks that mount a volume. Tasks that wait for the node of a local volume do not count
// if it was removed or is drained: they get an empty volume, while the other instances of their app keep running.
func Mounting(s *state.Snapshot, volume string) (out []*model.Task) {
	waitersCount := !givenUp(s, volume)
	for t := range state.Tasks.All(s) {
		if t.Live() && (waitersCount || t.Node != "") && mounts(s, t, volume) {
			out = append(out, t)
		}
	}
	return out
}

// givenUp reports whether a volume is local, and its node was removed or is drained.
func givenUp(s *state.Snapshot, volume string) bool {
	n, local := nodeOfLocal(s, volume)
	return local && ClusterLevel(s) >= levelLostLocal &&
		(n == nil || n.Status == model.NodeLeft || n.Drain && n.Status == model.NodeReady && ClusterLevel(s) >= levelDrainedLocal)
}

func mounts(s *state.Snapshot, t *model.Task, volume string) bool {
	return slices.ContainsFunc(Claims(s, t), func(c model.Claim) bool { return c.Volume == volume })
}

// CheckUnused is CheckUnmounted, and also returns an error between two tasks of an instance that mounts the volume, as
// during a deployment or after a crash. It has CodeConflict. Entries of the log must not use it: older masters would
// decide differently.
func CheckUnused(s *state.Snapshot, volume string) *model.Error {
	if err := CheckUnmounted(s, volume); err != nil || givenUp(s, volume) {
		return err
	}
	for a := range state.Apps.All(s) {
		if r := state.PresentRelease(s, a.ID); r == nil || r.Spec.Once {
			continue
		}
		for i := range a.Instances {
			if mounts(s, &model.Task{App: a.ID, Release: a.Release, Instance: i}, volume) {
				return model.Errorf(model.CodeConflict, "volume %s is in use", volume).Because("the next instance of %s mounts it", a.ID).
					Try("stop the app first; to keep its releases: appliance scale %s 0", a.ID)
			}
		}
	}
	return nil
}

func (c *DeleteVolume) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	if err := CheckUnmounted(&tx.Snapshot, c.Name); err != nil {
		return nil, err
	}
	old, err := expectedVolume(&tx.Snapshot, c.Name, c.Identity)
	if err != nil {
		return nil, err
	}
	state.Volumes.Delete(tx, index, c.Name)
	if ClusterLevel(&tx.Snapshot) < LevelVolumeIdentity {
		return nil, nil
	}
	record(tx, index, c.At, "volume", c.Name, "was removed", nil)
	removed := &model.RemovedVolume{Identity: old.Identity(), Nodes: masters(&tx.Snapshot)}
	if old.Local {
		removed.Nodes = nil
		if state.Nodes.Get(&tx.Snapshot, old.Primary) != nil {
			removed.Nodes = []string{old.Primary}
		}
	}
	if len(removed.Nodes) > 0 {
		state.RemovedVolumes.Put(tx, index, removed)
	}
	return removed, nil
}

// LevelVolumeIdentity is the protocol level from which on volumes have an
// identity and removed ones are deleted.
const LevelVolumeIdentity = 3

// LevelVolumeCopies is the protocol level from which on volumes have copies.
const LevelVolumeCopies = 4

// LevelVolumeDelegations is the protocol level from which on one node may have a volume for itself: before, a
// master that does not know that could become its next primary.
const LevelVolumeDelegations = 5

// LevelVolumeChunks is the protocol level from which on a copy of a volume can say which data it lacks.
const LevelVolumeChunks = 5

// LevelVolumeHoles is the protocol level from which on new copies and backups of a volume leave out the holes of its files.
const LevelVolumeHoles = 11

// masters returns the ids of all masters: any of them may have data of a volume.
func masters(s *state.Snapshot) (ids []string) {
	for n := range state.Nodes.All(s) {
		if n.Role == model.RoleMaster && n.Status != model.NodeLeft {
			ids = append(ids, n.ID)
		}
	}
	return ids // in the table's order, which is that of ids
}

// VolumeFreed says that a master has deleted its data of a removed volume.
type VolumeFreed struct {
	Identity string    `json:"identity"`
	Node     string    `json:"node"`
	Bytes    uint64    `json:"bytes"` // disk space that was freed
	At       time.Time `json:"at"`
}

func (c *VolumeFreed) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	row := state.RemovedVolumes.Get(&tx.Snapshot, c.Identity)
	if row == nil || !slices.Contains(row.Nodes, c.Node) {
		return nil, nil // repeated
	}
	freed(tx, index, row, c.Node)
	if n := state.Nodes.Get(&tx.Snapshot, c.Node); n != nil && c.Bytes > 0 {
		record(tx, index, c.At, "volume", model.VolumeName(c.Identity), fmt.Sprintf("was deleted on %s: %.1f MiB are free", n.Name, float64(c.Bytes)/(1<<20)),
			map[string]string{"identity": c.Identity, "node": n.Name, "bytes": strconv.FormatUint(c.Bytes, 10)})
	}
	return nil, nil
}

// freed removes a node from those that have data of a removed volume.
func freed(tx *state.Tx, index uint64, row *model.RemovedVolume, node string) {
	next := *row
	next.Nodes = slices.DeleteFunc(slices.Clone(row.Nodes), func(id string) bool { return id == node })
	if len(next.Nodes) == 0 {
		state.RemovedVolumes.Delete(tx, index, row.Identity)
	} else if len(next.Nodes) < len(row.Nodes) {
		state.RemovedVolumes.Put(tx, index, &next)
	}
}

// forgetVolumeData is called for a node that will not come back with its data.
func forgetVolumeData(tx *state.Tx, index uint64, node string) {
	for _, row := range collect(state.RemovedVolumes.All(&tx.Snapshot)) {
		freed(tx, index, row, node)
	}
}
