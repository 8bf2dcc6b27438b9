package chaos

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/vagrant"
	"appliance/vagrant/chaos/fault"
	"appliance/vagrant/register"

	"github.com/anishathalye/porcupine"
)

// fakeStore is a key-value API that can lose writes or return old or wrong values.
type fakeStore struct {
	mu        sync.Mutex
	forget    func(key string) bool // loses writes to these keys
	stale     bool                  // returns the previous value
	other     bool                  // returns values that were not written
	failReads bool
	index     uint64
	removed   int                  // DELETE requests that removed keys
	now       map[string][2]string // value, index
	old       map[string][2]string
}

func (l *fakeStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := strings.TrimPrefix(r.URL.Path, "/v1/kv/")
	if r.Method == http.MethodPut {
		body := make([]byte, 100)
		n, _ := r.Body.Read(body)
		if cas := r.URL.Query().Get("cas"); cas != "" && cas != cmp.Or(l.now[key][1], "0") {
			fmt.Fprint(w, "false")
			return
		}
		l.index++
		l.old[key] = l.now[key]
		if l.forget == nil || !l.forget(key) {
			l.now[key] = [2]string{string(body[:n]), fmt.Sprint(l.index)}
		}
		fmt.Fprint(w, "true")
		return
	}
	if r.Method == http.MethodDelete {
		before := len(l.now)
		maps.DeleteFunc(l.now, func(k string, _ [2]string) bool { return strings.HasPrefix(k, key) })
		if len(l.now) < before {
			l.removed++
		}
		fmt.Fprint(w, "true")
		return
	}
	if l.failReads {
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	var list []string
	for k, v := range l.now {
		if k != key && !(r.URL.Query().Has("recurse") && strings.HasPrefix(k, key)) {
			continue
		}
		if l.stale && l.old[k][1] != "" {
			v = l.old[k]
		}
		if l.other {
			v[0] += "?"
		}
		list = append(list, fmt.Sprintf(`{"Key":%q,"Value":%q,"ModifyIndex":%s}`, k, encode(v[0]), v[1]))
	}
	if len(list) == 0 {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	fmt.Fprintf(w, "[%s]", strings.Join(list, ","))
}

func encode(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

// store returns a node that is served by l.
func store(t *testing.T, l *fakeStore) *node {
	t.Helper()
	l.now, l.old = map[string][2]string{}, map[string][2]string{}
	server := httptest.NewServer(l)
	t.Cleanup(server.Close)
	to, err := url.Parse(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	return &node{"fake", &http.Client{Transport: redirected{to}}}
}

type redirected struct{ to *url.URL }

func (r redirected) RoundTrip(req *http.Request) (*http.Response, error) {
	req.URL.Host = r.to.Host
	return http.DefaultTransport.RoundTrip(req)
}

// forgetful matches the keys in [from, to) of the first key set.
func forgetful(from, to int) func(key string) bool {
	keys := map[string]bool{}
	for n := from; n < to; n++ {
		keys[(&keySet{}).key(n)] = true
	}
	return func(key string) bool { return keys[key] }
}

func TestLostWritesAreFound(t *testing.T) {
	const writes = 200
	for name, tt := range map[string]struct {
		store *fakeStore
		lost  int
	}{
		"a correct store":                    {&fakeStore{}, 0},
		"one that loses a write":             {&fakeStore{forget: forgetful(7, 8)}, 1},
		"one that loses the first 60 writes": {&fakeStore{forget: forgetful(0, 60)}, 60},
		"one that returns other values":      {&fakeStore{other: true}, writes},
	} {
		t.Run(name, func(t *testing.T) {
			results := newResults(t.Logf)
			n := store(t, tt.store)
			d := newDurable([]*node{n}, results)
			for range writes {
				if err := d.write(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if checked, missed := d.counts(); checked != 0 || missed != writes {
				t.Errorf("before the check %d are checked, %d not", checked, missed)
			}
			if err := d.check(t.Context(), n); err != nil {
				t.Fatal(err)
			}
			if checked, missed := d.counts(); results.violations() != tt.lost || checked != writes || missed != 0 {
				t.Errorf("%d lost, want %d; %d are checked, %d not", results.violations(), tt.lost, checked, missed)
			}
			if len(tt.store.now) > 0 {
				t.Errorf("%d keys are left", len(tt.store.now))
			}
		})
	}
}

func TestReadBackIsBounded(t *testing.T) {
	results := newResults(t.Logf)
	l := &fakeStore{failReads: true}
	n := store(t, l)
	d := newDurable([]*node{n}, results)
	d.keys = maxKeys - batchKeys - 1
	for range batchKeys + 1 {
		if err := d.write(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.write(t.Context()); err != errSkip {
		t.Errorf("more than %d keys: %v", maxKeys, err)
	}
	if d.check(t.Context(), n) == nil || results.violations() != 0 {
		t.Fatal("keys that cannot be read count as lost or as checked")
	}
	if checked, missed := d.counts(); checked != 0 || missed != batchKeys+1 {
		t.Errorf("%d are checked, %d not", checked, missed)
	}
	l.failReads = false
	if err := d.check(t.Context(), n); err != nil || results.violations() != 0 {
		t.Fatal(err)
	}
	if checked, _ := d.counts(); checked != batchKeys+1 || len(l.now) != 0 || l.removed != 2 {
		t.Errorf("%d are checked, %d are left, removed by %d requests", checked, len(l.now), l.removed)
	}
}

func TestRoundsHaveEveryScenarioOnce(t *testing.T) {
	r := &run{o: Options{For: time.Hour}, began: time.Now(), rand: rand.New(rand.NewPCG(1, 2))}
	var order []string
	for i := range 3 * len(Scenarios) {
		sc, _, ok := r.nextScenario(Scenarios, i)
		if !ok {
			t.Fatal("the run is over")
		}
		order = append(order, sc.Name)
	}
	for at := 0; at < len(order); at += len(Scenarios) {
		seen := map[string]bool{}
		for _, name := range order[at : at+len(Scenarios)] {
			seen[name] = true
		}
		if len(seen) != len(Scenarios) {
			t.Errorf("the round from %d has only %d of %d scenarios", at, len(seen), len(Scenarios))
		}
	}
	for begun := range len(Scenarios) { // the calm third starts in the middle of a round
		r := &run{o: r.o, began: time.Now(), rand: r.rand}
		for i := range begun {
			r.nextScenario(Scenarios, i)
		}
		r.began = time.Now().Add(-50 * time.Minute)
		if sc, _, ok := r.nextScenario(Scenarios, begun); !ok || !sc.calm() {
			t.Errorf("after %d scenarios of a round: %s", begun, sc.Name)
		}
	}
	r.began = time.Now().Add(-50 * time.Minute)
	calm := map[string]bool{}
	for range 2 * len(Calm()) {
		sc, _, ok := r.nextScenario(Scenarios, len(order))
		if !ok || !sc.calm() {
			t.Errorf("in the last third of an hour: %s", sc.Name)
		}
		calm[sc.Name] = true
	}
	if len(calm) != len(Calm()) || len(calm) < 5 {
		t.Errorf("only %d of %d calm scenarios are chosen", len(calm), len(Calm()))
	}
	if slices.Equal(order[:len(Scenarios)], order[len(Scenarios):2*len(Scenarios)]) {
		t.Error("two rounds have the same order")
	}
}

func TestFreeAddress(t *testing.T) {
	network := vagrant.Cluster{Network: netip.MustParsePrefix("192.0.2.0/29")} // .1 to .6
	taken := map[netip.Addr]bool{}
	for _, a := range []string{"192.0.2.1", "192.0.2.2", "192.0.2.4", "192.0.2.5"} {
		taken[netip.MustParseAddr(a)] = true
	}
	c := &Control{rand: rand.New(rand.NewPCG(1, 1))}
	for wanted, ok := range map[string]bool{"": true, "192.0.2.3": true, "192.0.2.2": false, "192.0.2.0": false, "192.0.2.7": false, "192.0.2.9": false, "x": false} {
		got, err := c.freeAddress(network, taken, wanted)
		if (err == nil) != ok || ok && (taken[got] || wanted != "" && got.String() != wanted) {
			t.Errorf("wanted %q: got %s, %v", wanted, got, err)
		}
	}
	taken[netip.MustParseAddr("192.0.2.3")], taken[netip.MustParseAddr("192.0.2.6")] = true, true
	if got, err := c.freeAddress(network, taken, ""); err == nil {
		t.Errorf("got %s from a full network", got)
	}
}

func TestImpossibleHistoriesAreFound(t *testing.T) {
	for name, stale := range map[string]bool{"a correct store": false, "one that returns old values": true} {
		t.Run(name, func(t *testing.T) {
			results := newResults(t.Logf)
			n := store(t, &fakeStore{stale: stale})
			l := newLinear([]*node{n}, results)
			var group sync.WaitGroup
			for i := range 3 {
				step := l.client(i)
				group.Go(func() {
					for range 60 {
						_ = step(t.Context()) // failed reads are not in the history
					}
				})
			}
			group.Wait()
			l.verify(true)
			if bad := results.violations() > 0; bad != stale || l.count() < 100 {
				t.Errorf("found %v, want %v; %d operations", bad, stale, l.count())
			}
		})
	}
}

func TestUncheckedHistoriesAreViolations(t *testing.T) {
	results := newResults(t.Logf)
	l := newLinear(nil, results)
	l.limit = 10 * time.Millisecond
	for i := range 40 { // all concurrent, and with values that were not written: every order has to be tried
		in, out := register.Input{Key: "k", Op: "set", Value: fmt.Sprint(i)}, register.Output{Known: true, Done: true}
		if i >= 20 {
			in, out = register.Input{Key: "k", Op: "get"}, register.Output{Known: true, Value: fmt.Sprint(i)}
		}
		l.ops[0] = append(l.ops[0], porcupine.Operation{ClientId: i, Input: in, Output: out, Call: int64(i), Return: int64(100 + i)})
	}
	l.verify(true)
	if results.violations() != 1 {
		t.Errorf("%d violations", results.violations())
	}
}

func TestAlarmsAreCountedOnce(t *testing.T) {
	w := &monitor{results: newResults(t.Logf)}
	alarm := func(seq uint64) model.Event {
		return model.Event{Seq: seq, Kind: "node", Subject: "mm2", Text: "has another state than the other masters: apps"}
	}
	other := model.Event{Seq: 6, Kind: "node", Subject: "mm2", Text: "is ready"}
	for _, list := range [][]model.Event{{}, {alarm(5), other}, {alarm(5), other}, {other, alarm(9)}, {other}} {
		w.alarm(list)
	}
	if w.results.violations() != 2 || w.results.checks(alarmRule) != 5 {
		t.Errorf("%d alarms in %d checks, want 2", w.results.violations(), w.results.checks(alarmRule))
	}
}

func TestUncomparedStatesAreViolations(t *testing.T) {
	for name, tt := range map[string]struct {
		answer     string
		violations int
	}{
		"all are equal":  {`{"index":7,"nodes":1}`, 0},
		"one differs":    {`{"index":7,"nodes":1,"diverged":[{"node":"x","name":"mm1","tables":["apps"]}]}`, 1},
		"one is missing": {`{"index":7,"nodes":0}`, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // it retries for a minute
				n := &node{"mm1", &http.Client{Transport: fixedAnswer(tt.answer)}}
				w := &monitor{results: newResults(t.Logf), nodes: []*node{n},
					cluster: vagrant.Cluster{Machines: []vagrant.Machine{{Name: "mm1", Role: vagrant.RoleMaster}}}}
				w.compareHashes(t.Context())
				if w.results.violations() != tt.violations || w.results.checks(hashRule) != 1 {
					t.Errorf("%d violations, want %d", w.results.violations(), tt.violations)
				}
			})
		})
	}
}

// The end of the report may be all that is left of a run.
func TestLateRecoveryNamesScenarioAndCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{"mm1", &http.Client{Transport: fixedAnswer(`{"summary":"its volume does not answer"}`)}}
		r := &run{o: Options{Out: io.Discard}, results: newResults(t.Logf), monitor: &monitor{nodes: []*node{n}}}
		r.results.enter("storm")
		r.awaitRecovery(t.Context())
		got := strings.Join(r.results.rule(targetRule).Examples, "\n")
		if !strings.HasPrefix(got, "storm: mm1") || !strings.HasSuffix(got, "; its volume does not answer") {
			t.Errorf("got %q", got)
		}
	})
}

// fixedAnswer is a node that always returns the same text.
type fixedAnswer string

func (a fixedAnswer) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(string(a)))}, nil
}

func TestNodesWithDifferentIndexesAreAViolation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ahead := &node{"mm1", &http.Client{Transport: fixedAnswer(`{"index":8}`)}}
		stuck := &node{"mm2", &http.Client{Transport: fixedAnswer(`{"index":4}`)}}
		w := &monitor{results: newResults(t.Logf), nodes: []*node{ahead, stuck}}
		w.compareAnswers(t.Context())
		if w.results.violations() != 1 {
			t.Errorf("%d violations", w.results.violations())
		}
	})
}

func TestTwoHoldersOfALeaseAreFound(t *testing.T) {
	results := newResults(t.Logf)
	l := &leases{results: results}
	now := time.Now()
	a, b := &contender{leases: l, id: 1, until: now.Add(leaseTTL)}, &contender{leases: l, id: 2, until: now.Add(leaseTTL)}
	a.begin(now)
	a.end(now.Add(time.Second))
	b.begin(now.Add(2 * time.Second))
	if results.violations() != 0 {
		t.Fatal("holders one after the other count as a violation")
	}
	a.begin(now.Add(3 * time.Second))
	if results.violations() != 1 {
		t.Error("two holders at once were not found")
	}
}

func TestInconsistentStatesAreFound(t *testing.T) {
	task := func(id, node string, ports ...int) api.TaskView {
		return api.TaskView{Task: &model.Task{ID: id, Node: node, Ports: ports, Status: model.TaskStatus{State: model.TaskRunning}}}
	}
	for _, tt := range []struct {
		name  string
		views [][]api.TaskView
		used  float64
		want  string
	}{
		{"consistent", [][]api.TaskView{{task("a", "n1", 1), task("b", "n2", 1)}, {task("a", "n1", 1)}}, 1, ""},
		{"a task moves", [][]api.TaskView{{task("a", "n1")}, {task("a", "n2")}}, 1, ownerRule},
		{"a port twice", [][]api.TaskView{{task("a", "n1", 7), task("b", "n1", 7)}}, 1, commitRule},
		{"over-commit", [][]api.TaskView{{}}, 3, commitRule},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := &monitor{results: newResults(t.Logf), owners: map[string]string{}}
			for _, list := range tt.views {
				w.inspect("mm1", api.Status{Nodes: []api.NodeView{{Node: &model.Node{Name: "n1", Capacity: model.Resources{CPUs: 2}}, Used: model.Resources{CPUs: tt.used}}}}, list)
			}
			rules, _ := w.results.list()
			got := ""
			for _, r := range rules {
				if r.Violations > 0 {
					got = r.Name
				}
			}
			if got != tt.want {
				t.Errorf("violated %q, want %q", got, tt.want)
			}
		})
	}
}

func TestInconclusiveRuns(t *testing.T) {
	busy := []ClientStats{{Client: "page", Requests: 1000}}
	for _, tt := range []struct {
		name  string
		part  ScenarioReport
		known int
		not   string // the invariant that was not checked
		want  string
	}{
		{"enough", ScenarioReport{Faults: 1, Effect: 1, Notes: 100, Clients: busy}, 100, "", ""},
		{"no faults", ScenarioReport{Notes: 100, Clients: busy}, 100, "", "no fault was injected"},
		{"no effect", ScenarioReport{Faults: 1, Notes: 100, Clients: busy}, 100, "", "no fault had an effect"},
		{"no requests", ScenarioReport{Faults: 1, Effect: 1, Notes: 100}, 100, "", "requests"},
		{"no writes", ScenarioReport{Faults: 1, Effect: 1, Clients: busy}, 100, "", "writes"},
		{"no history", ScenarioReport{Faults: 1, Effect: 1, Notes: 100, Clients: busy}, 1, "", "history"},
		{"no leases", ScenarioReport{Faults: 1, Effect: 1, Notes: 100, Clients: busy}, 100, leaseRule, leaseRule},
		{"no owners", ScenarioReport{Faults: 1, Effect: 1, Notes: 100, Clients: busy}, 100, ownerRule, ownerRule},
		{"never compared", ScenarioReport{Faults: 1, Effect: 1, Notes: 100, Clients: busy}, 100, sameRule, sameRule},
	} {
		t.Run(tt.name, func(t *testing.T) {
			results := newResults(t.Logf)
			r := &run{results: results, report: &Report{Scenarios: []ScenarioReport{tt.part}}, load: &load{kv: newDurable(nil, results), lin: newLinear(nil, results)}}
			r.load.lin.known = tt.known
			for _, rule := range append(slices.Clone(perScenario), sameRule) {
				if rule != tt.not {
					results.check(rule, 1)
				}
			}
			r.finish()
			if got := r.report.Inconclusive; (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) || r.report.Good() != (tt.want == "") {
				t.Errorf("inconclusive %q, want %q", got, tt.want)
			}
		})
	}
}

func TestWritesThatWereNotReadBackAreInconclusive(t *testing.T) {
	results := newResults(t.Logf)
	r := &run{results: results, report: &Report{Scenarios: []ScenarioReport{{Faults: 1, Effect: 1, Notes: 100}}}, load: &load{kv: newDurable(nil, results), lin: newLinear(nil, results)}}
	for _, rule := range append(slices.Clone(perScenario), sameRule) {
		results.check(rule, 1)
	}
	r.load.kv.missed = 1
	r.finish()
	if !strings.Contains(r.report.Inconclusive, "could not be read back") {
		t.Errorf("inconclusive %q", r.report.Inconclusive)
	}
}

func TestScenarios(t *testing.T) {
	names := map[string]bool{}
	for _, sc := range Scenarios {
		if names[sc.Name] || sc.What == "" {
			t.Errorf("%s exists twice or has no description", sc.Name)
		}
		names[sc.Name] = true
		if len(sc.events(sc.Length)) == 0 {
			t.Errorf("%s does nothing", sc.Name)
		}
		for _, e := range sc.events(sc.Length) {
			if e.at+e.step.For > sc.Length {
				t.Errorf("%s: %s ends after the scenario", sc.Name, e.step.Do)
			}
			if slices.Contains(actions, e.step.Do) {
				continue
			}
			spec := e.step.Spec
			spec.Kind, spec.Groups, spec.For = e.step.Do, groups(e.step.On), e.step.For
			for i, g := range spec.Groups { // replaces the selectors by different names
				spec.Groups[i] = []string{fmt.Sprint(i, g)}
			}
			if err := spec.check(true); err != nil {
				t.Errorf("%s: %v", sc.Name, err)
			}
		}
	}
	if len(Short()) < 10 {
		t.Errorf("only %d scenarios are in the short set", len(Short()))
	}
	var length time.Duration
	for _, n := range Short() {
		sc, _ := Find(n)
		length += sc.Length
	}
	if length > 6*time.Minute {
		t.Errorf("the short set alone takes %s: with the recoveries it must end within 10 minutes", length)
	}
}

func TestBadInputIsRefused(t *testing.T) {
	good := Spec{Kind: fault.Kill, Groups: [][]string{{"mm1"}}, For: time.Second}
	for name, change := range map[string]func(s *Spec){
		"unknown kind":          func(s *Spec) { s.Kind = "meteor" },
		"no target":             func(s *Spec) { s.Groups = nil },
		"no time":               func(s *Spec) { s.For = 0 },
		"too long":              func(s *Spec) { s.For = 2 * time.Hour },
		"groups of a kill":      func(s *Spec) { s.Groups = [][]string{{"mm1"}, {"mm2"}} },
		"one group one way":     func(s *Spec) { s.Kind = OneWay },
		"a machine twice":       func(s *Spec) { s.Kind, s.Groups = Partition, [][]string{{"mm1"}, {"mm1"}} },
		"the host killed":       func(s *Spec) { s.Groups = [][]string{{hostName}} },
		"no loss":               func(s *Spec) { s.Kind = fault.Loss },
		"too much loss":         func(s *Spec) { s.Kind, s.Percent = fault.Loss, 101 },
		"no rate":               func(s *Spec) { s.Kind = fault.SlowLink },
		"no delay":              func(s *Spec) { s.Kind = fault.SlowDisk },
		"a clock that is right": func(s *Spec) { s.Kind = fault.Clock },
	} {
		t.Run(name, func(t *testing.T) {
			s := good
			change(&s)
			if s.check(true) == nil {
				t.Error("it was accepted")
			}
		})
	}
	if err := good.check(true); err != nil {
		t.Error(err)
	}
	disk := good
	disk.Kind = fault.FullDisk
	if disk.check(false) == nil || disk.check(true) != nil {
		t.Error("a disk fault needs a lab with lying disks")
	}
}

func TestRunRefusesBeforeItStartsAnything(t *testing.T) {
	for name, o := range map[string]Options{
		"no scenario": {},
		"unknown":     {Scenarios: []string{"meteor"}},
		"too short":   {Scenarios: []string{"short"}, For: time.Second},
		"negative":    {Scenarios: []string{"short"}, For: -time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			o.Dir = t.TempDir()
			if _, err := Run(context.Background(), o); model.CodeOf(err) != model.CodeInvalid {
				t.Errorf("%v", err)
			}
		})
	}
}
