package feed

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/rafttest"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// large is a cluster whose agents hold a part of the state.
type large struct {
	*rafttest.Cluster
	t      *testing.T
	mu     sync.Mutex
	stores map[string]*state.Store
	parts  map[string]*Parts
	next   int

	masters func() []string // which agents follow
}

func newLarge(t *testing.T, masters int) *large {
	l := &large{Cluster: rafttest.New(t, masters), t: t, stores: map[string]*state.Store{}, parts: map[string]*Parts{}}
	l.Machine = func(m *rafttest.Member) raft.StateMachine {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.stores[m.ID] = state.New()
		return command.NewMachine(l.stores[m.ID])
	}
	l.OnStart = func(m *rafttest.Member, mux *http.ServeMux) {
		s := newServer(m.Node, rafttest.Logger(), nil, newRing(ringEntries, ringBytes))
		parts := serveParts(t, s, l.store(m.ID), mux)
		l.mu.Lock()
		l.parts[m.ID] = parts
		l.mu.Unlock()
	}
	l.masters = all(l.Cluster)
	l.Up()
	l.do(&command.InitCluster{Cluster: model.Cluster{ID: "c"}})
	l.do(&command.PutEnvironment{Environment: model.Environment{Name: "test"}})
	for i := range 4 {
		id := fmt.Sprint("a", i+1)
		l.do(&command.RegisterNode{At: time.Unix(0, 0), Node: model.Node{ID: id, Name: id, Role: model.RoleAgent, Addr: fmt.Sprint("192.0.2.", i+1), Status: model.NodeReady,
			Capacity: model.Resources{CPUs: 64, Memory: 1 << 20}, PortRange: [2]int{31000, 32000}}})
	}
	return l
}

// serveParts mounts both feeds of a master, and runs that of parts until the test ends.
func serveParts(t *testing.T, s *Server, store *state.Store, mux *http.ServeMux) *Parts {
	s.Mount(mux)
	parts := s.Parts(store)
	parts.Mount(mux)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); parts.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	return parts
}

func (l *large) store(member string) *state.Store {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.stores[member]
}

func (l *large) do(c command.Command) uint64 {
	l.t.Helper()
	raw, err := command.Encode(c)
	if err != nil {
		l.t.Fatal(err)
	}
	for _, m := range l.Members {
		if m.Running() {
			index, value, err := m.Node.Propose(l.t.Context(), raw)
			if err != nil {
				l.t.Fatal(err)
			}
			if refused := value.(command.Result).Err; refused != nil {
				l.t.Fatalf("%T: %v", c, refused)
			}
			return index
		}
	}
	l.t.Fatal("no master runs")
	return 0
}

// deploy deploys an app with a task on a node.
func (l *large) deploy(app, node string, routes ...model.Route) (task string) {
	l.next++
	task = fmt.Sprintf("task%d", l.next)
	now := time.Unix(int64(l.next), 0).UTC()
	l.do(&command.CreateRelease{Release: model.Release{App: app, CreatedAt: now, Spec: model.AppSpec{ID: app, Image: "x", Ports: []model.Port{{ContainerPort: 80}}, Routes: routes}},
		Instances: 1, Deployment: model.Deployment{ID: "d" + task, Kind: "deploy", StartedAt: now}})
	release := state.Apps.Get(l.current(), app).Release
	l.do(&command.CreateTasks{Tasks: []model.Task{{ID: task, App: app, Env: "test", Release: release, CreatedAt: now}}})
	l.do(&command.Place{Placements: []model.Placement{{Task: task, Node: node, Ports: []int{31000 + l.next%1000}, At: now}}})
	return task
}

// current returns a state with everything that was acknowledged.
func (l *large) current() *state.Snapshot {
	l.t.Helper()
	for _, m := range l.Members {
		if m.Running() {
			if err := m.Node.Linearize(l.t.Context()); err != nil {
				l.t.Fatal(err)
			}
			return l.store(m.ID).Snapshot()
		}
	}
	return nil
}

type holder struct {
	*Follower
	store  *state.Store
	remote *raft.Remote
	stop   func()
}

func (l *large) agent(id, dir string, from int, visitors bool) *holder {
	l.t.Helper()
	h := &holder{store: state.New()}
	dialer := wire.NewDialer(l.CA.Keychain(l.t, id, pki.Agent))
	replica := raft.NewReplica(command.NewMachine(h.store))
	var err error
	h.Follower, err = NewFollower(Config{Replica: replica, Client: dialer.Client(), Masters: l.masters, Dir: dir, Log: rafttest.Logger(),
		Part: &PartConfig{Store: h.store, Node: id, From: from, Patient: dialer.BulkClient(), Visitors: func() bool { return visitors }}})
	if err != nil {
		l.t.Fatal(err)
	}
	h.remote = raft.NewRemote(replica, dialer.Client(), all(l.Cluster))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	h.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			l.t.Error(err)
		}
		h.remote.Close()
		dialer.Close()
	})
	l.t.Cleanup(h.stop)
	return h
}

// check compares the rows of an agent with those of the masters: it has all that it needs, and nothing that is outdated.
func (l *large) check(h *holder, id string, visitors bool, named map[string]bool) {
	l.t.Helper()
	want := l.current()
	if err := h.remote.Linearize(l.t.Context()); err != nil {
		l.t.Fatal(err)
	}
	got := h.store.Snapshot()
	needs := map[string]bool{}
	for t := range state.Tasks.By(want, "node", id) {
		needs[t.App] = true
	}
	for _, table := range append(append([]string{}, sharedTables...), partTables...) {
		for _, row := range want.Rows(table) {
			now, app := want.Row(row), appOf(want.Row(row))
			has := got.Row(row)
			switch needed := isShared(table) || nodeOf(want.Row(row)) == id || needs[app] || named[app] || visitors && visited(want, app); {
			case has == nil && needed:
				l.t.Fatalf("%s lacks %v of app %q", id, row, app)
			case has != nil && !reflect.DeepEqual(now, has):
				l.t.Fatalf("%s has another %v: %+v, want %+v", id, row, has, now)
			}
		}
		for _, row := range got.Rows(table) {
			if want.Row(row) == nil {
				l.t.Fatalf("%s still has %v", id, row)
			}
		}
	}
}

// Whatever changes, an agent has the rows that it needs, as they are.
func TestAgentsHoldTheirPart(t *testing.T) {
	l := newLarge(t, 3)
	apps := make([]string, 60)
	for i := range apps {
		apps[i] = fmt.Sprintf("/test/app%d", i)
	}
	nodes := []string{"a1", "a2", "a3", "a4"}
	dirs := map[string]string{"a1": t.TempDir(), "a2": t.TempDir()}
	agents, named := map[string]*holder{}, map[string]map[string]bool{"a1": {}, "a2": {}}
	start := func(id string) { agents[id] = l.agent(id, dirs[id], 0, id == "a2") }
	start("a1")
	start("a2")
	var tasks []string
	r := rand.New(rand.NewPCG(1, 2))
	for step := range 150 {
		switch app, id := apps[r.IntN(len(apps))], nodes[r.IntN(2)]; r.IntN(12) {
		case 0:
			if state.Apps.Get(l.current(), app) != nil {
				l.do(&command.DeleteApp{App: app, At: time.Unix(0, 0)})
			}
		case 1:
			l.do(&command.SetNodeStatus{Node: "a3", Status: []model.NodeStatus{model.NodeDown, model.NodeReady}[r.IntN(2)], At: time.Unix(int64(step), 0)})
			l.do(&command.PutEnvironment{Environment: model.Environment{Name: fmt.Sprint("env", step)}})
		case 2:
			if state.Apps.Get(l.current(), app) != nil {
				if err := agents[id].Hold(t.Context(), []string{app}); err != nil {
					t.Fatal(err)
				}
				named[id][app] = true
			}
		case 4:
			if len(tasks) > 0 {
				l.do(&command.StopTasks{Tasks: tasks[:1], Why: "test", At: time.Unix(0, 0)})
				tasks = tasks[1:]
			}
		case 5:
			agents[id].stop()
			for app := range named[id] { // what is deleted is forgotten
				if state.Apps.Get(l.current(), app) == nil {
					delete(named[id], app)
				}
			}
			l.deploy(app, id) // while it is away
			start(id)
		case 6:
			l.deploy(app, nodes[r.IntN(4)], model.Route{Host: fmt.Sprint("host", step)})
		default:
			tasks = append(tasks, l.deploy(app, nodes[r.IntN(4)]))
		}
		if step%10 == 9 {
			for id, h := range agents {
				l.check(h, id, id == "a2", named[id])
			}
		}
		if step == 60 { // the streams move to other masters
			m := l.Leader()
			m.Stop(false)
			l.deploy(apps[0], "a1")
			for id, h := range agents {
				l.check(h, id, id == "a2", named[id])
			}
			m.Start()
		}
	}
	if !agents["a1"].Partly() || len(agents["a1"].store.Snapshot().Rows(state.Events.Name)) > 0 {
		t.Error("a1 holds more than its part")
	}
}

// An agent also forgets what has ended while it was away: tasks of deleted apps, and sessions.
func TestRowsThatAreGoneLeaveAnAgent(t *testing.T) {
	l, dir := newLarge(t, 1), t.TempDir()
	task := l.deploy("/test/a", "a3")
	l.do(&command.PutSession{Session: model.Session{ID: "s", Node: "a1"}})
	h := l.agent("a1", dir, 0, false)
	l.check(h, "a1", false, nil)
	if err := h.Hold(t.Context(), []string{"/test/a"}); err != nil {
		t.Fatal(err)
	}
	l.do(&command.DeleteApp{App: "/test/a", At: time.Unix(9, 0)})
	l.check(h, "a1", false, nil)
	h.stop()
	l.do(&command.DestroySession{ID: "s"})
	h = l.agent("a1", dir, 0, false)
	l.check(h, "a1", false, nil)
	l.do(&command.Observe{Node: "a3", Statuses: []model.TaskStatus{{Task: task, Seq: 9, State: model.TaskFinished, At: time.Unix(10, 0)}}})
	l.do(&command.ForgetTasks{Tasks: []string{task}})
	l.check(h, "a1", false, nil)
	if rows := l.current().Rows(state.Tasks.Name); len(rows) > 0 {
		t.Errorf("the masters still have %v", rows)
	}
}

// join begins a stream of a1 that sends nothing.
func (l *large) join(need Need, index uint64) (*Parts, *part) {
	l.current()
	p := l.parts[l.Members[0].ID]
	s := &part{parts: p, node: "a1", name: "a1", wake: make(chan struct{}, 1), need: need, apps: map[string]bool{}, rows: map[state.RowID]struct{}{}, limit: maxRows, whole: index == 0,
		server: p.server, at: index, ctl: http.NewResponseController(httptest.NewRecorder())}
	p.join(s, index, nil)
	return p, s
}

// A master that lags behind an agent does not take it back, unless the agent's log no longer exists.
func TestAnAgentDoesNotGoBack(t *testing.T) {
	l := newLarge(t, 1)
	p, s := l.join(Need{}, 1000)
	p.mu.Lock()
	s.restart() // such as after a snapshot of the leader
	p.mu.Unlock()
	if at, rows, whole := p.take(s); whole || len(rows) > 0 {
		t.Errorf("it gets the state at %d, and had 1000", at.index)
	}
	p.again(s)
	if _, _, whole := p.take(s); !whole {
		t.Error("it gets nothing")
	}
}

// The names that an agent needs do not add up: neither by asking again, nor with apps that were deleted.
func TestNeedsOfAnAgentAreBounded(t *testing.T) {
	l := newLarge(t, 1)
	l.deploy("/test/a", "a2", model.Route{Host: "a"})
	p, s := l.join(Need{Visitors: true}, 0)
	ctx := wire.WithPeer(t.Context(), wire.Peer{ID: "a1", Name: "a1", Role: model.RoleAgent})
	for i := range maxNames + 9 {
		for _, app := range []string{"/test/a", fmt.Sprint("/test/gone", i)} {
			if _, err := p.more(ctx, holdRequest{Apps: []string{app}}); err != nil {
				t.Fatal(i, err)
			}
		}
	}
	if _, _, whole := p.take(s); !whole || !s.apps["/test/a"] {
		t.Fatal("it lacks an app that it needs")
	}
	p.mu.Lock()
	s.need.Apps, s.ended = nil, maxEnded
	p.mu.Unlock()
	l.do(&command.DeleteApp{App: "/test/a", At: time.Unix(9, 0)})
	l.current()
	p.advance()
	if _, _, whole := p.take(s); !whole || len(s.apps) > 0 || len(p.visited) > 0 {
		t.Errorf("%d apps are left", len(s.apps))
	}
}

// Rows may be longer than a frame.
func TestLongRowsAreSent(t *testing.T) {
	store, rows := state.New(), map[state.RowID]struct{}{}
	tx := store.Begin()
	for i := range 3 {
		r := &model.Release{App: "/a", Version: uint64(i), Spec: model.AppSpec{Env: map[string]string{"LONG": strings.Repeat("x", maxFrame)}}}
		state.Releases.Put(tx, 1, r)
		rows[state.RowID{Table: state.Releases.Name, ID: r.Key()}] = struct{}{}
	}
	tx.Commit(1)
	out := &bytes.Buffer{}
	s := &part{parts: &Parts{}, out: bufio.NewWriter(out), ctl: http.NewResponseController(httptest.NewRecorder())}
	if err := s.send(round{view: store.Snapshot(), index: 1, term: 1}, rows, false); err != nil {
		t.Fatal(err)
	}
	var all []byte
	for out.Len() > 0 {
		fr, err := readFrame(out)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, fr.data...)
	}
	got := state.New()
	if err := got.Patch(1, true, bytes.NewReader(all)); err != nil || len(got.Snapshot().Rows(state.Releases.Name)) != 3 {
		t.Error("the rows have not arrived", err)
	}
}

// An agent that comes from a master with more entries has rows that this master has not seen yet. They may be created and
// removed here at once.
func TestAgentAheadLosesRemovedRows(t *testing.T) {
	store := state.New()
	put := func(index uint64, change func(*state.Tx)) {
		tx := store.Begin()
		change(tx)
		tx.Commit(index)
	}
	put(1, func(tx *state.Tx) { state.Apps.Put(tx, 1, &model.App{ID: "/test/a"}) })
	before := store.Snapshot()
	put(5, func(tx *state.Tx) { state.Tasks.Put(tx, 5, &model.Task{ID: "t", App: "/test/a", Node: "n"}) })
	put(9, func(tx *state.Tx) { state.Tasks.Delete(tx, 9, "t") })
	stream := func(first uint64) *part {
		return &part{first: first, apps: map[string]bool{}, rows: map[state.RowID]struct{}{}, wake: make(chan struct{}, 1)}
	}
	ahead, usual := stream(7), stream(1)
	p := &Parts{at: round{view: store.Snapshot()}, streams: map[*part]struct{}{ahead: {}, usual: {}}}
	row := state.RowID{Table: state.Tasks.Name, ID: "t"}
	p.changed(row, before)
	if _, told := ahead.rows[row]; !told || len(usual.rows) > 0 {
		t.Errorf("the agent that was ahead is told of %v, another one of %v", ahead.rows, usual.rows)
	}
}

// A row that was removed may exist again before the agent is told. It gets it only if it needs it.
func TestRowsThatExistAgain(t *testing.T) {
	store := state.New()
	tx := store.Begin()
	for _, app := range []string{"/test/own", "/test/other"} {
		state.Apps.Put(tx, 1, &model.App{ID: app})
	}
	tx.Commit(1)
	own, other, gone := state.RowID{Table: state.Apps.Name, ID: "/test/own"}, state.RowID{Table: state.Apps.Name, ID: "/test/other"}, state.RowID{Table: state.Tasks.Name, ID: "t"}
	s := &part{apps: map[string]bool{"/test/own": true}, rows: map[state.RowID]struct{}{own: {}, other: {}, gone: {}}}
	p := &Parts{at: round{view: store.Snapshot()}}
	if _, rows, _ := p.take(s); !reflect.DeepEqual(rows, map[state.RowID]struct{}{own: {}, gone: {}}) {
		t.Errorf("it gets %v", rows)
	}
}

// A part that was saved while it replaced the whole state is not continued.
func TestSavedWholeIsNoPart(t *testing.T) {
	store := state.New()
	tx := store.Begin()
	state.Apps.Put(tx, 1, &model.App{ID: "/test/a"})
	state.Sessions.Put(tx, 1, &model.Session{ID: "s", Node: "n"})
	tx.Commit(1)
	if hasMore(store.Snapshot()) {
		t.Error("a part counts as the whole")
	}
	tx = store.Begin()
	state.KVs.Put(tx, 2, &model.KV{Key: "k"})
	tx.Commit(2)
	if !hasMore(store.Snapshot()) {
		t.Error("the whole counts as a part")
	}
}

// Masters of a very large cluster send fewer heartbeats, and its agents do not take that for a loss.
func TestAgentsOfVeryLargeClustersWaitForLaterHeartbeats(t *testing.T) {
	l := newLarge(t, 1)
	var joins []command.Command
	for i := 0; Heartbeat(i) < slowestHeartbeat; i++ {
		id := fmt.Sprint("b", i)
		joins = append(joins, &command.RegisterNode{At: time.Unix(0, 0), Node: model.Node{ID: id, Name: id, Role: model.RoleAgent, Addr: "192.0.2.9", Status: model.NodeReady}})
	}
	for some := range slices.Chunk(joins, 500) {
		batch, err := command.NewBatch(some...)
		if err != nil {
			t.Fatal(err)
		}
		l.do(batch)
	}
	a := l.agent("a1", t.TempDir(), 1, false)
	if err := a.store.WaitIndex(t.Context(), l.current().Index()); err != nil {
		t.Fatal(err)
	}
	contacts := map[time.Time]bool{}
	const beats = 4
	for end := time.Now().Add(beats * slowestHeartbeat); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		st := a.Status()
		if contacts[st.Contact] = true; st.Master == "" || st.Stale(time.Now().Add(slowestHeartbeat)) {
			t.Fatalf("the agent has lost its master: %+v", st)
		}
	}
	if len(contacts) > beats+2 {
		t.Errorf("%d frames in the time of %d heartbeats", len(contacts), beats)
	}
}
