package discovery

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"appliance/raft/model"
	"appliance/raft/state"
)

// update returns the table after t, unless external services, masters or too many rows have changed: then it returns nil. It
// computes only the services of changed tasks and nodes, so its cost hardly depends on the number of tasks.
func (t *Table) update(snap *state.Snapshot, live Liveness, heard <-chan struct{}) *Table {
	if t == nil || t.parts.owner != t {
		return nil
	}
	ids, known := snap.Since(t.parts.version)
	if !known || len(ids[state.Services.Name])+len(ids[state.Checks.Name]) > 0 {
		return nil
	}
	b := &builder{prev: t, snap: snap, parts: t.parts}
	tasks, health := ids[state.Tasks.Name], heard != b.heard || len(ids[state.Nodes.Name]) > 0
	if health {
		views, _ := nodeViews(snap, storedChecks(snap), live)
		moved, simple := b.moved(views)
		if !simple {
			return nil
		}
		tasks, b.views, b.heard = append(tasks, moved...), views, heard
	}
	affected := b.replace(tasks, ids[state.Releases.Name])
	next := *t
	next.source = sourceIndex(snap)
	next.Index = max(t.Index+1, next.source)
	next.LogIndex = 0
	next.services = maps.Clone(t.services)
	changed := false
	if health {
		next.nodes, next.byID = make(map[string]*Node, len(b.views)), make(map[string]*Node, len(b.views))
		if changed = b.takeNodes(t, &next); changed {
			next.setOrder()
		}
	}
	for name := range affected {
		if len(b.groups[name]) == 0 {
			delete(next.services, name)
		} else {
			next.services[name] = b.service(t, &next, name)
			next.LogIndex = max(next.LogIndex, next.services[name].LogIndex)
		}
		next.LogIndex = max(next.LogIndex, newestOf(b.ended[name]))
		changed = changed || next.services[name] != t.services[name]
	}
	if next.LogIndex < t.LogIndex || health { // otherwise it is newer than all records that have not changed
		for _, n := range next.nodes {
			next.LogIndex = max(next.LogIndex, n.newest())
		}
		b.addLogIndex(&next)
	}
	next.apps = takeClusterIPs(t.apps, snap)
	if changed || next.LogIndex != t.LogIndex || next.apps.index != t.apps.index && !maps.Equal(next.apps.byName, t.apps.byName) {
		next.rearrange(t, affected)
	} else {
		next.Index, next.services = t.Index, t.services
	}
	b.version, b.owner = snap.Version(), &next
	return &next
}

// moved returns the tasks of the nodes that differ in new views. It returns false if endpoints that belong to no task depend
// on one of these nodes.
func (b *builder) moved(views map[string]*nodeView) (tasks []string, simple bool) {
	rows := map[*model.Node]bool{}
	for name, now := range views {
		if old := b.views[name]; old == nil || old.row != now.row || !reflect.DeepEqual(old, now) {
			rows[now.row] = true
			if old != nil {
				rows[old.row] = true
			}
		}
	}
	for name, old := range b.views {
		if views[name] == nil {
			rows[old.row] = true
		}
	}
	for row := range rows {
		if row == nil || row.Role == model.RoleMaster {
			return nil, false
		}
		for range state.Services.By(b.snap, "node", row.Name) {
			return nil, false
		}
		for t := range state.Tasks.By(b.snap, "node", row.ID) {
			tasks = append(tasks, t.ID)
		}
	}
	return tasks, true
}

// replace replaces the endpoints of changed tasks, and returns the services that have or had one of them.
func (b *builder) replace(tasks, releases []string) map[string]bool {
	for _, key := range releases {
		for t := range state.Tasks.By(b.snap, "app", key[:strings.LastIndexByte(key, '@')]) {
			tasks = append(tasks, t.ID)
		}
	}
	affected, gone := map[string]bool{}, map[*Endpoint]bool{}
	for _, id := range tasks {
		for _, e := range b.tasks[id].endpoints {
			affected[e.Service], gone[e] = true, true
		}
		delete(b.tasks, id)
	}
	for name := range affected {
		for _, lists := range []map[string][]*Endpoint{b.groups, b.ended} {
			lists[name] = slices.DeleteFunc(lists[name], func(e *Endpoint) bool { return gone[e] })
			if len(lists[name]) == 0 {
				delete(lists, name)
			}
		}
	}
	for _, id := range tasks {
		if _, again := b.tasks[id]; again {
			continue
		}
		if t := state.Tasks.Get(b.snap, id); t != nil {
			b.add(t)
			for _, e := range b.tasks[id].endpoints {
				affected[e.Service] = true
			}
		}
	}
	return affected
}

// rearrange is arrange for a table whose other services are those of prev.
func (t *Table) rearrange(prev *Table, affected map[string]bool) {
	added := map[*Endpoint]int{} // 1: new, 0: in both tables, -1: removed
	named := true
	for name := range affected {
		before, now := prev.services[name], t.services[name]
		named = named && (before == nil) == (now == nil)
		if before != nil {
			for _, e := range before.Endpoints {
				added[e]--
			}
		}
		if now != nil {
			for _, e := range now.Endpoints {
				added[e]++
			}
		}
	}
	if !named {
		t.setNames()
	}
	t.byNode = merge(t.byNode, added, func(e *Endpoint) string { return e.Node })
	t.byApp = merge(t.byApp, added, func(e *Endpoint) string { return e.App })
}

// merge returns the lists with the new endpoints and without the removed ones. Earlier tables keep theirs.
func merge(lists map[string][]*Endpoint, added map[*Endpoint]int, key func(*Endpoint) string) map[string][]*Endpoint {
	changed := map[string][]*Endpoint{}
	for e, n := range added {
		if k := key(e); n != 0 && k != "" {
			changed[k] = append(changed[k], e)
		}
	}
	lists = maps.Clone(lists)
	for k, list := range changed {
		list = slices.DeleteFunc(append(list, lists[k]...), func(e *Endpoint) bool { return added[e] < 0 })
		slices.SortFunc(list, inOrder)
		if lists[k] = list; len(list) == 0 {
			delete(lists, k)
		}
	}
	return lists
}
