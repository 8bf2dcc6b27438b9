package feed

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"sync"

	"appliance/raft/model"
	"appliance/raft/state"
)

// Need is what an agent needs of the state, besides the rows that all agents need and those about itself.
type Need struct {
	Apps     []string `json:"apps,omitempty"`     // that its containers call by name
	Visitors bool     `json:"visitors,omitempty"` // all apps that visitors reach: it serves them
}

// sharedTables are held by all agents. The rest is about apps, except what only the HTTP APIs read.
var sharedTables = []string{
	state.Clusters.Name, state.Nodes.Name, state.Environments.Name, state.Certificates.Name, state.Leases.Name, state.APITokens.Name,
	state.Services.Name, state.Checks.Name, state.Volumes.Name, state.RemovedVolumes.Name,
}

// partTables have the rows that only some agents hold, because of an app or of a node. Deployments say how many instances a
// release had, so whether several may write to its volumes.
var partTables = []string{state.Apps.Name, state.Releases.Name, state.Tasks.Name, state.Deployments.Name, state.Sessions.Name}

// appOf returns the app of a row, nodeOf the id or name of the only node that needs it otherwise; "" if there is none.
func appOf(row any) string {
	switch r := row.(type) {
	case *model.App:
		return r.ID
	case *model.Release:
		return r.App
	case *model.Task:
		return r.App
	case *model.Deployment:
		return r.App
	}
	return ""
}

func nodeOf(row any) string {
	switch r := row.(type) {
	case *model.Task:
		return r.Node
	case *model.Session:
		return r.Node
	}
	return ""
}

// visited reports whether visitors reach an app: it has a route or a public port.
func visited(view *state.Snapshot, app string) bool {
	a := state.Apps.Get(view, app)
	if a == nil {
		return false
	}
	r := state.Releases.Get(view, model.ReleaseKey(app, a.Release))
	return r != nil && r.Spec.Visited()
}

// Parts serves agents that hold only a part of the state: they get the rows that have changed instead of entries. It looks
// at each changed row once, and wakes only the streams of those who need it. Safe for concurrent use.
type Parts struct {
	server *Server
	store  *state.Store
	joined chan struct{} // has a value after the first stream has begun

	mu      sync.Mutex
	at      round
	streams map[*part]struct{}
	waiting map[*part]struct{}            // see part.reach
	apps    map[string]map[*part]struct{} // streams by what they need
	nodes   map[string]map[*part]struct{}
	visited map[string]bool // apps that visitors reach

	encoding sync.Mutex
	encoded  map[state.RowID]encoded // of sharedTables: they are sent to all

	joining sync.Mutex // before encoding
	common  common
}

// round is a state that can be sent. view has no change after the entry at index: the next master of an agent would not
// know that it has such a row.
type round struct {
	view        *state.Snapshot
	index, term uint64
}

type encoded struct {
	row any // as long as it is the same, so is the text
	raw []byte
}

// common has the records of all rows of sharedTables, with which each part begins.
type common struct {
	of  state.Version
	raw []byte
}

// Parts returns the server of parts. store has what the master applies. Run must be called, too.
func (s *Server) Parts(store *state.Store) *Parts {
	return &Parts{server: s, store: store, joined: make(chan struct{}, 1), streams: map[*part]struct{}{}, waiting: map[*part]struct{}{},
		apps: map[string]map[*part]struct{}{}, nodes: map[string]map[*part]struct{}{}, encoded: map[state.RowID]encoded{}}
}

// Run tells the streams of changes until ctx ends.
func (p *Parts) Run(ctx context.Context) {
	for {
		changed := p.server.ring.changed()
		if !p.advance() { // nobody follows
			changed = p.joined
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// advance looks at what has changed. It returns false without looking if there is no stream.
func (p *Parts) advance() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.streams) == 0 {
		p.at = round{}
		return false
	}
	p.look()
	return true
}

func (p *Parts) look() {
	before := p.at.view
	p.server.master.Replica().At(func(index, term uint64) { p.at = round{p.store.Snapshot(), index, term} })
	for s := range p.waiting {
		if s.reach <= p.at.index {
			delete(p.waiting, s)
			s.signal()
		}
	}
	if before != nil {
		if changes, known := p.at.view.Since(before.Version()); known {
			for table, ids := range changes {
				for _, id := range ids {
					p.changed(state.RowID{Table: table, ID: id}, before)
				}
			}
			return
		}
	}
	p.encoding.Lock()
	p.encoded = map[state.RowID]encoded{} // it may have rows that are gone
	p.encoding.Unlock()
	p.visited = map[string]bool{}
	for a := range state.Apps.All(p.at.view) {
		if visited(p.at.view, a.ID) {
			p.visited[a.ID] = true
		}
	}
	if before == nil {
		return // the first stream has just begun
	}
	for s := range p.streams {
		s.restart()
	}
}

// changed tells those who need a row, or needed it before.
func (p *Parts) changed(row state.RowID, before *state.Snapshot) {
	if isShared(row.Table) {
		for s := range p.streams {
			s.add(row)
		}
		return
	}
	now, old := p.at.view.Row(row), before.Row(row)
	if now == nil && old == nil { // an agent that was ahead when it came may have it
		for s := range p.streams {
			if s.first > before.Index() && slices.Contains(partTables, row.Table) {
				s.add(row)
			}
		}
		return
	}
	for _, r := range []any{old, now} {
		for s := range p.apps[appOf(r)] {
			s.add(row)
		}
		for s := range p.nodes[nodeOf(r)] {
			s.add(row)
		}
	}
	if now == nil && row.Table == state.Apps.Name {
		delete(p.visited, row.ID)
		for s := range p.apps[row.ID] {
			if s.ended++; s.ended > maxEnded {
				s.restart()
			}
		}
	}
	app := appOf(now)
	if app == "" {
		return
	}
	for s := range p.nodes[nodeOf(now)] {
		p.hold(s, app)
	}
	if row.Table != state.Tasks.Name && !p.visited[app] && visited(p.at.view, app) {
		p.visited[app] = true
		for s := range p.streams {
			if s.need.Visitors {
				p.hold(s, app)
			}
		}
	}
}

func isShared(table string) bool { return slices.Contains(sharedTables, table) }

// hold adds an app to what a stream sends.
func (p *Parts) hold(s *part, app string) {
	if s.apps[app] || app == "" {
		return
	}
	s.apps[app] = true
	subscribe(p.apps, app, s)
	s.add(state.RowID{Table: state.Apps.Name, ID: app})
	for r := range state.Releases.By(p.at.view, "app", app) {
		s.add(state.RowID{Table: state.Releases.Name, ID: r.Key()})
	}
	for t := range state.Tasks.By(p.at.view, "app", app) {
		s.add(state.RowID{Table: state.Tasks.Name, ID: t.ID})
	}
	for d := range state.Deployments.By(p.at.view, "app", app) {
		s.add(state.RowID{Table: state.Deployments.Name, ID: d.ID})
	}
}

func subscribe(index map[string]map[*part]struct{}, key string, s *part) {
	if index[key] == nil {
		index[key] = map[*part]struct{}{}
	}
	index[key][s] = struct{}{}
}

func unsubscribe(index map[string]map[*part]struct{}, key string, s *part) {
	if delete(index[key], s); len(index[key]) == 0 {
		delete(index, key)
	}
}

// holdNeeded adds all apps that a stream's agent needs now.
func (p *Parts) holdNeeded(s *part) {
	for t := range state.Tasks.By(p.at.view, "node", s.node) {
		s.add(state.RowID{Table: state.Tasks.Name, ID: t.ID}) // it may have no app
		p.hold(s, t.App)
	}
	for r := range state.Sessions.By(p.at.view, "node", s.name) {
		s.add(state.RowID{Table: state.Sessions.Name, ID: r.ID})
	}
	for _, app := range s.need.Apps {
		p.hold(s, app)
	}
	if s.need.Visitors {
		for app := range p.visited {
			p.hold(s, app)
		}
	}
}

// join begins a stream. Its agent has the rows of some apps, up to an entry.
func (p *Parts) join(s *part, index uint64, has []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.streams[s] = struct{}{}
	s.ended = startEnded()
	subscribe(p.nodes, s.node, s)
	subscribe(p.nodes, s.name, s)
	select {
	case p.joined <- struct{}{}:
	default:
	}
	p.look()
	changes, known := p.at.view.Since(p.at.view.VersionAt(min(index, p.at.view.Index()))) // no rows belong to the last entries
	if !known || s.whole {
		s.restart()
		return
	}
	for _, app := range has {
		s.apps[app] = true
		subscribe(p.apps, app, s)
		if state.Apps.Get(p.at.view, app) == nil {
			s.ended++
		}
	}
	if s.ended > maxEnded {
		s.restart()
		return
	}
	for table, ids := range changes {
		for _, id := range ids {
			row := state.RowID{Table: table, ID: id}
			now := p.at.view.Row(row)
			gone := now == nil && slices.Contains(partTables, table) // nobody knows whose it was: the agent ignores what it does not have
			if isShared(table) || gone || s.needs(now) {
				s.add(row)
			}
		}
	}
	p.holdNeeded(s)
}

func (p *Parts) leave(s *part) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.forget(s)
	delete(p.streams, s)
	delete(p.waiting, s)
	unsubscribe(p.nodes, s.node, s)
	unsubscribe(p.nodes, s.name, s)
}

func (p *Parts) forget(s *part) {
	for app := range s.apps {
		unsubscribe(p.apps, app, s)
	}
	s.apps = map[string]bool{}
}

// startEnded returns the first value of part.ended: it is random, so that not all agents get their part anew at the same time.
func startEnded() int { return rand.N(maxEnded / 2) }

// take returns what a stream is to send, and the state that has it. whole is set if it replaces all that the agent has: then
// the rows of sharedTables are to be sent, too. An agent that is ahead of this master gets nothing.
func (p *Parts) take(s *part) (at round, rows map[state.RowID]struct{}, whole bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.at.index < s.at {
		return p.at, nil, false
	}
	if whole = s.whole; whole {
		s.whole, s.rows = false, map[state.RowID]struct{}{}
		s.limit = 0
		p.forget(s)
		s.ended = startEnded()
		p.holdNeeded(s)
		s.limit = maxRows
	}
	rows, s.rows = s.rows, map[state.RowID]struct{}{}
	for row := range rows { // one that was removed may exist again, and belong to others
		if isShared(row.Table) {
			continue // without a look: when many nodes join, all streams have all their rows
		}
		if now := p.at.view.Row(row); now != nil && !s.needs(now) {
			delete(rows, row)
		}
	}
	return p.at, rows, whole
}

// encode appends the record of a row to b.
func (p *Parts) encode(b []byte, view *state.Snapshot, row state.RowID) ([]byte, error) {
	if !isShared(row.Table) {
		return view.AppendPatch(b, row)
	}
	now := view.Row(row)
	p.encoding.Lock()
	defer p.encoding.Unlock()
	e, ok := p.encoded[row]
	if !ok || e.row != now {
		raw, err := view.AppendPatch(nil, row)
		if err != nil {
			return nil, err
		}
		if e = (encoded{now, bytes.Clone(raw)}); now == nil {
			delete(p.encoded, row)
		} else {
			p.encoded[row] = e
		}
	}
	return append(b, e.raw...), nil
}

// encodeShared returns the records of all rows of sharedTables, which must not be modified. They are listed once for all
// agents that come at the same time.
func (p *Parts) encodeShared(view *state.Snapshot) (raw []byte, err error) {
	p.joining.Lock()
	defer p.joining.Unlock()
	if !view.Changed(p.common.of, sharedTables...) {
		return p.common.raw, nil
	}
	raw = make([]byte, 0, len(p.common.raw)+len(p.common.raw)/8)
	for _, table := range sharedTables {
		for _, row := range view.Rows(table) {
			if raw, err = p.encode(raw, view, row); err != nil {
				return nil, err
			}
		}
	}
	p.common = common{view.Version(), raw}
	return raw, nil
}
