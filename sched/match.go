package sched

import (
	"cmp"
	"container/heap"
	"slices"
	"strings"
	"time"

	"appliance/raft/model"
	"appliance/sched/deploy"
)

// MaxRefusals is the maximum number of refusals that are stored per app: a cluster may
// have thousands of nodes.
const MaxRefusals = 50

// Matched is the result of Match.
type Matched struct {
	Placements []model.Placement
	Waiting    []model.Waiting // one per app with tasks that could not be placed
}

// Match assigns waiting tasks to nodes, by priority and then by age. It prefers nodes
// with the fewest tasks of the same release and recent failures of the app, then
// those with the least load. It subtracts what it assigns from the offers.
//
// All tasks of a release have the same requirements, and nodes only get fuller. So if
// one cannot be placed, the rest of the release cannot either.
func Match(pending []Pending, offers []Offer, now time.Time) Matched {
	var m Matched
	sorted := groups(pending)
	counts := countTasks(sorted, offers)
	for _, group := range sorted {
		g := newMatcher(group[0], offers, counts, now)
		for i, p := range group {
			place, ok := g.place(p.Task)
			if !ok {
				m.Waiting = append(m.Waiting, waiting(group[i:], g.refusals()))
				break
			}
			place.At = now
			m.Placements = append(m.Placements, place)
		}
	}
	m.Waiting = mergeWaiting(m.Waiting)
	return m
}

// groups splits the queue by release, sorted by priority and by the age of the oldest
// task. It also splits by volume: instances may wait for different ones.
func groups(pending []Pending) [][]Pending {
	sorted := slices.Clone(pending)
	slices.SortStableFunc(sorted, func(a, b Pending) int {
		return cmp.Or(
			cmp.Compare(b.Spec.Priority, a.Spec.Priority),
			a.Task.CreatedAt.Compare(b.Task.CreatedAt),
			cmp.Compare(a.Task.ID, b.Task.ID))
	})
	index := map[string]int{}
	var out [][]Pending
	for _, p := range sorted {
		key := model.ReleaseKey(p.Task.App, p.Task.Release) + strings.Join(p.Volumes, " ") + p.Held
		for _, v := range p.Pins {
			key += " " + v.Primary
		}
		i, ok := index[key]
		if !ok {
			i = len(out)
			index[key] = i
			out = append(out, nil)
		}
		out[i] = append(out[i], p)
	}
	return out
}

// slot is a node, with its rank for one release.
type slot struct {
	offer *Offer
	index int // of the offer; decides between equal nodes
	crowd int // number of the release's tasks on the node, and of the app's recent failures
	load  float64
}

// matcher places the tasks of one release.
type matcher struct {
	Pending
	now    time.Time
	offers []Offer
	placed map[string]int // tasks of the release by node; shared with its other matchers
	rules  []*rule
	slots  slots
}

func newMatcher(p Pending, offers []Offer, c taskCounts, now time.Time) *matcher {
	m := &matcher{Pending: p, now: now, offers: offers, placed: c.tasks[releaseOf(p.Task)]}
	failed := c.failed[p.Task.App]
	for _, c := range p.Spec.Constraints {
		m.rules = append(m.rules, newRule(c))
	}
	m.slots = make(slots, 0, len(offers))
	selected := c.selected(p.Env, offers)
	for i := range offers {
		o := &offers[i]
		tasks := m.placed[o.Node.ID]
		if len(p.Pins) == 0 {
			tasks = max(tasks, p.Reserved[o.Node.ID])
		}
		for range tasks {
			m.count(o.Node)
		}
		if !selected[i] || !m.suits(o.Node) {
			continue
		}
		for _, r := range m.rules {
			if v, ok := attribute(o.Node, r.Attribute); ok {
				r.groups[v] = true
			}
		}
		m.slots = append(m.slots, slot{offer: o, index: i, crowd: tasks + failed[o.Node.ID], load: o.load()})
	}
	heap.Init(&m.slots)
	return m
}

// count adds a task of the release on the node to all rules.
func (m *matcher) count(n *model.Node) {
	for _, r := range m.rules {
		r.count(n)
	}
}

// suits checks the requirements that do not depend on the tasks that are placed.
func (m *matcher) suits(n *model.Node) bool {
	if len(m.Volumes) > 0 || m.Held != "" || m.elsewhere(n) != nil || deploy.InBackoff(m.App, m.now) {
		return false
	}
	for _, r := range m.rules {
		if r.fixed() && !r.admits(n) {
			return false
		}
	}
	return true
}

// elsewhere returns a volume that the task needs and another node has, nil if there is none.
func (m *matcher) elsewhere(n *model.Node) *model.Volume {
	for _, v := range m.Pins {
		if v.Primary != n.ID {
			return v
		}
	}
	return nil
}

// place assigns one task to the best node, and updates its offer.
func (m *matcher) place(t *model.Task) (model.Placement, bool) {
	var aside []slot // not admitted now, but perhaps after the next placement
	defer func() {
		for _, s := range aside {
			heap.Push(&m.slots, s)
		}
	}()
	for len(m.slots) > 0 {
		best := &m.slots[0]
		if load := best.offer.load(); load > best.load {
			best.load = load // another release got tasks here
			heap.Fix(&m.slots, 0)
			continue
		}
		o := best.offer
		if !t.Resources.Fits(o.Free) {
			heap.Pop(&m.slots)
			continue
		}
		if ok, final := m.admitted(o.Node); !ok {
			s := heap.Pop(&m.slots).(slot)
			if !final {
				aside = append(aside, s)
			}
			continue
		}
		ports, why := choosePorts(o, m.Spec, t.ID)
		if why != "" {
			heap.Pop(&m.slots)
			continue
		}
		m.assign(t, ports)
		return model.Placement{Task: t.ID, Node: o.Node.ID, Ports: ports}, true
	}
	return model.Placement{}, false
}

// assign adds a task to the best slot.
func (m *matcher) assign(t *model.Task, ports []int) {
	best := &m.slots[0]
	placed := *t
	placed.Node, placed.Ports = best.offer.Node.ID, ports
	best.offer.take(&placed)
	best.crowd++
	m.placed[placed.Node]++
	best.load = best.offer.load()
	m.count(best.offer.Node)
	heap.Fix(&m.slots, 0)
}

// admitted checks the rules that depend on the tasks that are placed. final means that
// the node will not be admitted later in this Match either.
func (m *matcher) admitted(n *model.Node) (ok, final bool) {
	for _, r := range m.rules {
		if !r.fixed() && !r.admits(n) {
			return false, r.Operator != opGroupBy
		}
	}
	return true, false
}

// slots is a heap, the best node first.
type slots []slot

func (s slots) Len() int      { return len(s) }
func (s slots) Swap(i, j int) { s[i], s[j] = s[j], s[i] }
func (s *slots) Push(x any)   { *s = append(*s, x.(slot)) }
func (s slots) Less(i, j int) bool {
	a, b := &s[i], &s[j]
	if a.crowd != b.crowd {
		return a.crowd < b.crowd
	}
	if a.load != b.load {
		return a.load < b.load
	}
	return a.index < b.index
}

func (s *slots) Pop() any {
	old := *s
	last := old[len(old)-1]
	*s = old[:len(old)-1]
	return last
}
