package sched

import (
	"fmt"
	"math"
	"slices"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// Explanation says why tasks wait for a node, and the smallest change that would
// help.
type Explanation struct {
	App      string                    `json:"app"`
	Tasks    int                       `json:"tasks"` // without a node
	Since    time.Time                 `json:"since"`
	Cause    string                    `json:"cause"`
	Fix      string                    `json:"fix"`
	Nodes    map[model.RefusalCode]int `json:"nodes,omitempty"` // number of nodes that refuse, by cause
	Refusals []model.Refusal           `json:"refusals,omitempty"`
}

// nearness sorts the causes: the later, the smaller the change that lets the node run
// the task.
var nearness = []model.RefusalCode{
	model.RefusedEnvironment, model.RefusedStatus, model.RefusedConstraint, model.RefusedVolume,
	model.RefusedGPUs, model.RefusedDisk, model.RefusedMemory, model.RefusedCPUs, model.RefusedPorts, model.RefusedBackoff,
}

// ExplainApp explains why tasks of an app wait, nil if none does.
func ExplainApp(s *state.Snapshot, app string, now time.Time) *Explanation {
	var mine []Pending
	for _, p := range Queue(s) {
		if p.Task.App == app {
			mine = append(mine, p)
		}
	}
	if len(mine) == 0 {
		return nil
	}
	return Explain(mine, Allocate(s, now), now)
}

// Explain matches the tasks of one app with the offers and explains why some have to
// wait, nil if none has.
func Explain(pending []Pending, offers []Offer, now time.Time) *Explanation {
	sorted := groups(pending)
	counts := countTasks(sorted, offers)
	for _, group := range sorted {
		m := newMatcher(group[0], offers, counts, now)
		for i, p := range group {
			if _, ok := m.place(p.Task); ok {
				continue
			}
			all := m.refusals()
			w := waiting(group[i:], all)
			e := &Explanation{App: w.App, Tasks: w.Tasks, Since: w.Since, Refusals: w.Refusals, Nodes: map[model.RefusalCode]int{}}
			for _, r := range all {
				e.Nodes[r.Code]++
			}
			e.Cause, e.Fix = m.advise(all)
			return e
		}
	}
	return nil
}

// advise gives the cause and a fix for the nodes that need the smallest change.
func (m *matcher) advise(all []model.Refusal) (cause, fix string) {
	if cause, fix = m.adviseLocal(); cause != "" {
		return cause, fix
	}
	if len(all) == 0 {
		return "the cluster has no agents", "on another machine: appliance join MASTER --token TOKEN; to create the token: appliance token create --role agent"
	}
	nearest := slices.MaxFunc(all, func(a, b model.Refusal) int {
		return slices.Index(nearness, a.Code) - slices.Index(nearness, b.Code)
	})
	same, outside := 0, 0
	for _, r := range all {
		if r.Code == nearest.Code {
			same++
		}
		if r.Code == model.RefusedEnvironment {
			outside++
		}
	}
	node := m.offer(nearest.Node)
	count := fmt.Sprintf("%d of %d nodes", same, len(all)-outside)
	if outside > 0 && m.Env != nil {
		count += " of environment " + m.Env.Name
	}
	switch nearest.Code {
	case model.RefusedEnvironment:
		return m.adviseEnvironment(nearest)
	case model.RefusedStatus:
		return fmt.Sprintf("%s accept no tasks (%s: %s)", count, node.Node.Name, nearest.Detail),
			"restart or repair the node, end its drain, or add an agent with " + pairs(m.Env.Selector, nil)
	case model.RefusedConstraint:
		return fmt.Sprintf("%s are excluded by a constraint (%s: %s)", count, node.Node.Name, nearest.Detail),
			"relax the constraint, use fewer instances, or add an agent that satisfies it"
	case model.RefusedVolume:
		if m.Foreign {
			return nearest.Detail, "use a volume of another name; an operator can make a copy: appliance volumes clone VOLUME NAME --env " + m.Env.Name
		}
		if m.Held != "" {
			return nearest.Detail, "wait for that one; to see its state: appliance ps"
		}
		return nearest.Detail, "wait until its server is up; to see its state: appliance volumes"
	case model.RefusedPorts:
		return fmt.Sprintf("%s have the port in use (%s: %s)", count, node.Node.Name, nearest.Detail),
			"remove hostPort, so that a free port is used, or stop the other task"
	case model.RefusedBackoff:
		return nearest.Detail, "deploy a release that works; to see the errors: appliance why " + m.App.ID
	}
	return m.adviseAmount(nearest.Code, count)
}

// adviseLocal is advise for a task that cannot run on the node of its local volumes; "" if that is not the cause. It gives up
// only one whose node is away.
func (m *matcher) adviseLocal() (cause, fix string) {
	if len(m.Pins) == 0 || m.Foreign || m.Env == nil {
		return "", ""
	}
	for _, v := range m.Pins {
		empty := "begin with an empty volume: appliance volumes rm " + v.Name
		switch o := m.offer(v.Primary); {
		case o == nil && m.Idle != "":
			return m.whereIs(v), "let it run apps again; on " + m.Idle + ": appliance set --role master,agent"
		case o == nil || o.Node.Status == model.NodeLeft:
			return m.whereIs(v), empty
		case absence(o.Node) != "":
			return m.whereIs(v), "bring that node back; if its disk is lost: appliance nodes rm " + o.Node.Name + "; then " + empty
		case o.Node.Drain:
			return m.whereIs(v), "end the drain: appliance drain " + o.Node.Name + " --off"
		}
	}
	own, but := m.offer(m.Pins[0].Primary), m.whereIs(m.Pins[0])+", but "
	if other := m.elsewhere(own.Node); other != nil {
		return but + m.whereIs(other), "mount only local volumes of one node; appliance volumes cp copies their files"
	}
	if r := m.refuse(own); r.Code == model.RefusedEnvironment || r.Code == model.RefusedConstraint {
		return but + r.Detail, "let the app run there: change its constraints, or the attributes of the node"
	}
	return "", ""
}

func (m *matcher) adviseEnvironment(r model.Refusal) (cause, fix string) {
	if m.Env == nil {
		return r.Detail, "create it: appliance env create " + m.App.Env
	}
	return fmt.Sprintf("no node belongs to environment %s", m.Env.Name),
		"add an agent with the attributes " + pairs(m.Env.Selector, nil)
}

// adviseAmount names the node with the most free of a resource.
func (m *matcher) adviseAmount(code model.RefusalCode, count string) (cause, fix string) {
	of := map[model.RefusalCode]func(model.Resources) float64{
		model.RefusedCPUs:   func(r model.Resources) float64 { return r.CPUs },
		model.RefusedMemory: func(r model.Resources) float64 { return r.Memory },
		model.RefusedDisk:   func(r model.Resources) float64 { return r.Disk },
		model.RefusedGPUs:   func(r model.Resources) float64 { return r.GPUs },
	}[code]
	var best *Offer
	for i := range m.offers {
		o := &m.offers[i]
		if m.refuse(o).Code == code && (best == nil || of(o.Free) > of(best.Free)) {
			best = o
		}
	}
	want, free := of(m.Task.Resources), max(of(best.Free), 0)
	what, unit := string(code), " "+string(code)
	if code == model.RefusedMemory || code == model.RefusedDisk {
		what = map[model.RefusalCode]string{model.RefusedMemory: "memory", model.RefusedDisk: "disk"}[code]
		unit, free = " MiB of "+what, math.Floor(free)
	}
	fix = fmt.Sprintf("request at most %s%s", amount(free), unit)
	if amount(free) == "0" {
		fix = "use fewer instances"
	}
	if want <= of(best.Node.Capacity) {
		fix += fmt.Sprintf(", or free %s on %s", amount(want-free), best.Node.Name)
	} else {
		fix += ", or add a bigger node"
	}
	return fmt.Sprintf("%s lack %s: a task needs %s, the most free is %s on %s", count, what, amount(want), amount(free), best.Node.Name), fix
}

func (m *matcher) offer(node string) *Offer {
	for i := range m.offers {
		if m.offers[i].Node.ID == node {
			return &m.offers[i]
		}
	}
	return nil
}
