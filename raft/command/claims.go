package command

import (
	"fmt"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// Claims returns the cluster volumes that a task uses.
func Claims(s *state.Snapshot, t *model.Task) []model.Claim {
	return new(claimer).claims(s, t)
}

// LevelJobsShare is the protocol level from which an app that runs once, and mounts a volume as shared, may write to it
// beside its one writer. That one stays the only instance of its app, and is fenced as before.
const LevelJobsShare = 7

// ClaimsOf is Task.Claims with the rules of the cluster's protocol level.
func ClaimsOf(s *state.Snapshot, t *model.Task, spec *model.AppSpec, instances int) []model.Claim {
	claims := t.Claims(spec, instances)
	if spec.Once && spec.DeclaresShared() && ClusterLevel(s) >= LevelJobsShare {
		for i := range claims {
			claims[i].Job = !claims[i].OneWriter
		}
	}
	return claims
}

// Holders returns the claims of all live tasks on reachable nodes, by volume.
func Holders(s *state.Snapshot) map[string][]model.Claim {
	held, c := map[string][]model.Claim{}, new(claimer)
	for t := range state.Tasks.All(s) {
		if t.Node == "" || !t.Live() || t.Unreachable() {
			continue
		}
		for _, claim := range c.claims(s, t) {
			held[claim.Volume] = append(held[claim.Volume], claim)
		}
	}
	return held
}

// Holder returns the claim of a task that must end before another one may start, because both write to a volume that may
// have one writer; nil if there is none.
func Holder(held map[string][]model.Claim, claims []model.Claim) *model.Claim {
	for _, c := range claims {
		for _, h := range held[c.Volume] {
			if h.Task != c.Task && c.Excludes(h) {
				return &h
			}
		}
	}
	return nil
}

// claimer caches the last release: tasks of one app follow each other in the state.
type claimer struct {
	app       string
	release   uint64
	spec      *model.AppSpec // nil if it mounts nothing
	instances int
}

func (c *claimer) claims(s *state.Snapshot, t *model.Task) []model.Claim {
	if t.App == "" {
		return nil
	}
	if c.app != t.App || c.release != t.Release {
		*c = claimer{app: t.App, release: t.Release}
		if rel := state.Releases.Get(s, model.ReleaseKey(t.App, t.Release)); rel != nil && len(rel.Spec.Volumes) > 0 {
			c.spec = &rel.Spec
		}
		if c.spec != nil {
			c.instances = Ran(s, t.App, t.Release)
		}
	}
	if c.spec == nil {
		return nil
	}
	return ClaimsOf(s, t, c.spec, c.instances)
}

// Ran returns how many instances a release has, or had before it was stopped or replaced: that number decides whether
// several may write to its volumes, also later. It is 0 if it is no longer known.
func Ran(s *state.Snapshot, app string, release uint64) int {
	a := state.Apps.Get(s, app)
	if a == nil {
		return 0
	}
	if a.Release == release && a.Instances > 0 {
		return a.Instances
	}
	last := new(model.Deployment)
	for d := range state.Deployments.By(s, "app", app) {
		if d.From == release && d.FromInstances > 0 && d.CreateIndex > last.CreateIndex {
			last = d
		}
	}
	return last.FromInstances
}

// loseFormerWriters declares unreachable tasks lost that write to the same volume as the newly placed task t, if the
// volume may have one writer.
func loseFormerWriters(tx *state.Tx, index uint64, t *model.Task) {
	claims := Claims(&tx.Snapshot, t)
	if len(claims) == 0 {
		return
	}
	for _, old := range collect(state.Tasks.By(&tx.Snapshot, "app", t.App)) {
		if !old.Unreachable() && old.Status.State != model.TaskLost { // that may still run, too
			continue
		}
		held := map[string][]model.Claim{}
		for _, c := range Claims(&tx.Snapshot, old) {
			held[c.Volume] = append(held[c.Volume], c)
		}
		if Holder(held, claims) == nil {
			continue
		}
		if old.Unreachable() {
			loseTask(tx, index, old, "task "+t.ID+" writes to its volume now", t.PlacedAt)
		}
		for i, c := range claims {
			if Holder(held, claims[i:i+1]) != nil {
				loseNeighbours(tx, index, old, c.Volume, t)
			}
		}
	}
}

// levelFenceNode is the protocol level from which loseNeighbours does something.
const levelFenceNode = 7

// loseNeighbours declares the other users of a volume on the node of its former writer lost. They share one mount, so
// with them the writer would be admitted again.
func loseNeighbours(tx *state.Tx, index uint64, old *model.Task, volume string, next *model.Task) {
	if ClusterLevel(&tx.Snapshot) < levelFenceNode {
		return
	}
	for _, t := range collect(state.Tasks.By(&tx.Snapshot, "node", old.Node)) {
		returned := !old.Live() && t.UnreachableAt.After(old.Status.At) // then the node has stopped the writer
		if t.Unreachable() && !returned && mounts(&tx.Snapshot, t, volume) {
			loseTask(tx, index, t, "task "+next.ID+" writes to its volume now", next.PlacedAt)
		}
	}
}

// levelFenceStopped is the protocol level from which loseNeighboursAtOnce does something.
const levelFenceStopped = 16

// loseNeighboursAtOnce is loseNeighbours at the time when a volume's only writer is lost on a node that is down.
// That is needed if its app is deleted or renamed: the next writer then finds no former one.
func loseNeighboursAtOnce(tx *state.Tx, index uint64, writer *model.Task, at time.Time) {
	if n := state.Nodes.Get(&tx.Snapshot, writer.Node); n == nil || n.Status != model.NodeDown || ClusterLevel(&tx.Snapshot) < levelFenceStopped {
		return
	}
	for _, c := range Claims(&tx.Snapshot, writer) {
		if !c.OneWriter || c.Local {
			continue
		}
		for _, t := range collect(state.Tasks.By(&tx.Snapshot, "node", writer.Node)) {
			if mounts(&tx.Snapshot, t, c.Volume) {
				loseTask(tx, index, t, "task "+writer.ID+" on its node must not write to its volume any more", at)
			}
		}
	}
}

// LevelOneWriter is the protocol level from which a volume may have one writer, unless the app file says that it is
// shared, and from which tasks have an instance number.
const LevelOneWriter = 3

// checkWriters refuses a release with more instances than may write to its volumes, and one with a volume to which
// another app writes. app is the app before the change, nil for a new one.
func checkWriters(s *state.Snapshot, app *model.App, rel *model.Release, instances int) *model.Error {
	spec := &rel.Spec
	if ClusterLevel(s) < LevelOneWriter || instances == 0 || len(spec.Volumes) == 0 {
		return nil
	}
	if name := singleWriterVolume(s, app, rel, instances); instances > 1 && name != "" {
		return tooManyWriters(name, instances)
	}
	claims := ClaimsOf(s, &model.Task{App: spec.ID}, spec, instances)
	for _, c := range claims {
		if v := state.Volumes.Get(s, c.Volume); c.Local && v != nil && !v.Local {
			return model.Errorf(model.CodeConflict, "volume %s exists already, and masters serve it", c.Volume).Because("local: true counts when a volume is created").
				Try("use another name, or delete the volume with its data first: appliance volumes rm %s", c.Volume)
		}
	}
	for other := range state.Apps.All(s) {
		if other.ID == spec.ID || other.Instances == 0 {
			continue
		}
		for _, theirs := range Claims(s, &model.Task{App: other.ID, Release: other.Release}) {
			for _, c := range claims {
				if c.Excludes(theirs) {
					return model.Errorf(model.CodeConflict, "app %s writes to volume %s", other.ID, c.Volume).
						Because("a volume has one writer").
						Try("use another volume, or mount it with readOnly: true, or with shared: true in both apps if they are made to share it")
				}
			}
		}
	}
	return nil
}

// singleWriterVolume returns a volume of the release to which only one instance may write, "" if there is none. A spec
// of an older form cannot say whether a volume is shared: then it is not, if the app or the release had one instance.
func singleWriterVolume(s *state.Snapshot, app *model.App, next *model.Release, instances int) string {
	spec, one := &next.Spec, map[string]bool{}
	if next.Version != 0 && Ran(s, next.App, next.Version) == 1 { // a rollback
		instances = 1
	}
	if app != nil && !spec.DeclaresShared() {
		if rel := state.Releases.Get(s, model.ReleaseKey(app.ID, app.Release)); rel != nil {
			for _, m := range rel.Spec.Volumes {
				one[m.Name] = rel.Spec.OneWriter(m, Ran(s, app.ID, app.Release))
			}
		}
	}
	for _, m := range spec.Volumes {
		if !m.PerInstance() && !m.ReadOnly && !m.Shared && (one[m.Name] || spec.OneWriter(m, instances)) {
			return m.Name
		}
	}
	return ""
}

func tooManyWriters(volume string, instances int) *model.Error {
	return model.Errorf(model.CodeInvalid, "%d instances cannot write to volume %s", instances, volume).
		Because("a volume has one writer, unless the app file says that it is shared").
		Try("run one instance, or write shared: true at the volume if the app is made for it, or give each instance a volume of its own: name: %s-{instance}", volume)
}

// writers checks the claims of tasks while they are placed.
type writers struct {
	s    *state.Snapshot
	held map[string][]model.Claim // nil until a task needs it
}

// admit adds the claims of a task that is to be placed, or returns why it has to wait.
func (w *writers) admit(t *model.Task) string {
	claims := Claims(w.s, t)
	if len(claims) == 0 || ClusterLevel(w.s) < LevelOneWriter {
		return ""
	}
	for _, c := range claims {
		if v := state.Volumes.Get(w.s, c.Volume); v != nil && v.Local && v.Primary != t.Node {
			return "volume " + v.Name + " is on the disk of another node"
		}
	}
	if w.held == nil {
		w.held = Holders(w.s)
	}
	if h := Holder(w.held, claims); h != nil {
		return fmt.Sprintf("task %s still writes to volume %s", h.Task, h.Volume)
	}
	for _, c := range claims {
		w.held[c.Volume] = append(w.held[c.Volume], c)
	}
	return ""
}
