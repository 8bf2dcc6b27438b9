// Package sched decides where tasks run. Its core has no side effects: Allocate
// computes what each node has free, Match assigns waiting tasks to nodes or says why
// it cannot, Explain says what would help, Share sorts frameworks by dominant
// resource fairness, and Validate checks a spec. Loop, which the leader runs, calls
// them and commits the results.
package sched

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// failureMemory is how long a node with a failed task is avoided for other tasks of
// the app.
const failureMemory = 5 * time.Minute

// DefaultPortRange is used for nodes without a range of their own; it is that of Mesos.
var DefaultPortRange = [2]int{31000, 32000}

// Offer is what one agent has free. Match subtracts what it assigns, so an offer is used
// for one Match only. The records that it points to are shared and must not be changed.
type Offer struct {
	Node   *model.Node
	Free   model.Resources
	Ports  map[int]bool  // host ports of live tasks
	Tasks  []*model.Task // live tasks of the node
	Failed []*model.Task // tasks that failed here within failureMemory
}

// Allocate returns one offer per node for apps, sorted by node id. Agents that accept no tasks
// are included, so that Match can say why it does not use them. A framework must only
// get offers of nodes that Run.
func Allocate(s *state.Snapshot, now time.Time) []Offer {
	var offers []Offer
	at := map[string]int{}
	for n := range state.Nodes.All(s) {
		if !n.RunsApps() {
			continue
		}
		at[n.ID] = len(offers)
		offers = append(offers, Offer{Node: n, Free: n.Capacity, Ports: map[int]bool{}})
	}
	for t := range state.Tasks.All(s) {
		i, ok := at[t.Node]
		if !ok {
			continue
		}
		o := &offers[i]
		switch {
		case t.Unreachable(): // it does not take resources from its replacement
		case t.Live():
			o.take(t)
		case t.Status.State == model.TaskFailed && now.Sub(t.Status.At) < failureMemory:
			o.Failed = append(o.Failed, t)
		}
	}
	return offers
}

// take subtracts a live task from the offer.
func (o *Offer) take(t *model.Task) {
	o.Free = o.Free.Sub(t.Resources)
	for _, p := range t.Ports {
		o.Ports[p] = true
	}
	o.Tasks = append(o.Tasks, t)
}

// load returns the larger used share of cpus and memory, 0..1.
func (o *Offer) load() float64 {
	return max(usedShare(o.Free.CPUs, o.Node.Capacity.CPUs), usedShare(o.Free.Memory, o.Node.Capacity.Memory))
}

func usedShare(free, capacity float64) float64 {
	if capacity <= 0 {
		return 0
	}
	return 1 - free/capacity
}

// PortRange returns the range of host ports for tasks on the node, inclusive.
func PortRange(n *model.Node) [2]int {
	if n.PortRange[0] <= 0 || n.PortRange[1] < n.PortRange[0] {
		return DefaultPortRange
	}
	return n.PortRange
}

// Pending is a task that waits for a node, with what Match needs to know of it.
type Pending struct {
	Task    *model.Task
	Spec    *model.AppSpec
	App     *model.App
	Env     *model.Environment // nil if deleted
	Volumes []string           // named volumes that are not ready yet
	Pins    []*model.Volume    // local volumes: the task has to run where they are
	Idle    string             // name of the node of one of them, if that does not run apps any more
	Held    string             // why a volume is not free: another task still writes to it, or it is Foreign
	Foreign bool               // a volume is of an environment that is kept apart from the app's
	// Reserved has, by node, how many instances of the app can run only there. One without Pins leaves their places free.
	Reserved map[string]int
}

// Queue returns the waiting tasks of apps, in the order of the state.
func Queue(s *state.Snapshot) []Pending {
	var queue []Pending
	specs := map[string]*Pending{}
	held := sync.OnceValue(func() map[string][]model.Claim { return command.Holders(s) })
	for t := range state.Tasks.By(s, "waiting", "yes") {
		key := model.ReleaseKey(t.App, t.Release)
		common, seen := specs[key]
		if !seen {
			common = pendingOf(s, t, key)
			specs[key] = common
		}
		if common == nil || t.Stop {
			continue
		}
		p := *common
		p.Task = t
		if len(p.Spec.Volumes) > 0 {
			p.mount(s, held)
		}
		queue = append(queue, p)
	}
	return queue
}

func pendingOf(s *state.Snapshot, t *model.Task, key string) *Pending {
	app, rel := state.Apps.Get(s, t.App), state.Releases.Get(s, key)
	if app == nil || rel == nil {
		return nil // the app was deleted, and its tasks will be
	}
	p := &Pending{Spec: &rel.Spec, App: app, Env: state.Environments.Get(s, app.Env)}
	if slices.ContainsFunc(rel.Spec.Volumes, func(m model.VolumeMount) bool { return m.Local }) {
		p.Reserved = map[string]int{}
		for number := range app.Instances {
			if pins := pinsOf(s, p.Spec, number); len(pins) > 0 {
				p.Reserved[pins[0].Primary]++
			}
		}
	}
	return p
}

// pinsOf returns the local volumes of an instance that exist.
func pinsOf(s *state.Snapshot, spec *model.AppSpec, number int) (pins []*model.Volume) {
	t := model.Task{App: spec.ID, Instance: number}
	for _, c := range t.Claims(spec, spec.Instances) {
		if v := state.Volumes.Get(s, c.Volume); v != nil && v.Local {
			pins = append(pins, v)
		}
	}
	return pins
}

// mount adds the volumes that do not exist yet, or still have another writer.
func (p *Pending) mount(s *state.Snapshot, held func() map[string][]model.Claim) {
	claims := command.ClaimsOf(s, p.Task, p.Spec, command.Ran(s, p.App.ID, p.Task.Release))
	for _, c := range claims {
		v := state.Volumes.Get(s, c.Volume)
		if v != nil && p.Held == "" { // it may be younger than the release
			p.Held = foreign(s, p.Env, v, c.ReadOnly)
			p.Foreign = p.Held != ""
		}
		switch {
		case v != nil && v.Local:
			p.Pins = append(p.Pins, v)
			if n := state.Nodes.Get(s, v.Primary); n != nil && n.Status != model.NodeLeft && !n.RunsApps() {
				p.Idle = n.Name
			}
		case v == nil && !c.Local && c.ReadOnly && p.awaitsLocal(s, c.Volume):
		case v == nil && !c.Local: // a local one is created with the placement
			p.Volumes = append(p.Volumes, c.Volume)
		}
	}
	if len(claims) == 0 || command.ClusterLevel(s) < command.LevelOneWriter {
		return
	}
	if h := command.Holder(held(), claims); h != nil {
		p.Held = "volume " + h.Volume + " allows one writer, and task " + h.Task + " still uses it"
	}
}

// awaitsLocal holds the task, and returns true, if a task of another app will create a volume as a local one.
func (p *Pending) awaitsLocal(s *state.Snapshot, volume string) bool {
	for a := range state.Apps.All(s) {
		rel := state.Releases.Get(s, model.ReleaseKey(a.ID, a.Release))
		if a.ID != p.App.ID && rel != nil && slices.ContainsFunc(rel.Spec.Volumes, func(m model.VolumeMount) bool { return m.Local && m.Names().MatchString(volume) }) {
			p.Held = cmp.Or(p.Held, "volume "+volume+" is local, and no instance of "+a.ID+" has created it yet")
			return true
		}
	}
	return false
}
