package api_test

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// electorate has three voters, until one leaves; ms2 and the nodes in away do not answer.
type electorate struct {
	cluster
	away string
}

func (e electorate) Votes() []string {
	return slices.DeleteFunc([]string{"id-mm1", "id-mm2", "id-mm3"}, func(id string) bool {
		n := state.Nodes.Get(e.Store.Snapshot(), id)
		return n != nil && n.Status == model.NodeLeft
	})
}

func (e electorate) Alive(node string) bool {
	return e.cluster.Alive(node) && !strings.Contains(e.away, node)
}
func down(h *fixture, names ...string) {
	for _, n := range names {
		h.Status(n, model.NodeDown)
	}
}

func TestRemoveNode(t *testing.T) {
	cases := []struct {
		name, node, away, risk string
		prepare                func(h *fixture)
		status                 int
		says                   string
	}{
		{name: "a living agent", node: "ms1", status: 409, says: "is alive"},
		{name: "itself", node: "mm1", status: 409, says: "is alive"},
		{name: "a silent one", node: "ms2", status: 409, says: "is not down yet"},
		{name: "a dead agent", node: "ms2", prepare: func(h *fixture) { down(h, "ms2") }, status: 200},
		{name: "one that has left", node: "ms1", prepare: func(h *fixture) { h.Status("ms1", model.NodeLeft) }, status: 200},
		{name: "a dead master of three", node: "mm2", away: "id-mm2", prepare: func(h *fixture) { down(h, "mm2") }, status: 200},
		{name: "a dead master while another is silent", node: "mm2", away: "id-mm2 id-mm3", prepare: func(h *fixture) { down(h, "mm2") }, status: 409, says: "1 of the 2 remaining masters"},
		{name: "the only copy", node: "ms2", prepare: onlyCopy, status: 403, says: "volume data"},
		{name: "the last copy, after its primary was removed", node: "ms2", status: 403, says: "volume data", prepare: func(h *fixture) {
			down(h, "ms2")
			h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "removed", InSync: []string{"removed", "id-ms2"}}})
		}},
		{name: "a primary whose copy is gone", node: "ms2", prepare: copyOn("id-mm3"), status: 403, says: "volume data"},
		{name: "a primary whose copy is gone, risk accepted", node: "ms2", prepare: copyOn("id-mm3"), risk: "?accept-risk=" + api.RiskLoseLocalData, status: 200},
		{name: "a copy of a volume that is served", node: "ms2", prepare: copyOf(""), status: 200},
		{name: "a copy whose primary has lost its data", node: "ms2", prepare: copyOf("its data is gone"), status: 403, says: "volume data"},
		{name: "a copy whose primary has not opened the volume yet", node: "ms2", status: 403, says: "volume data", prepare: func(h *fixture) {
			copyOf("")(h)
			h.server.Volumes = reported{}
		}},
		{name: "a primary whose copy can take over", node: "ms2", prepare: copyOn("id-mm2"), status: 200},
		{name: "the only copy, risk accepted", node: "ms2", prepare: onlyCopy, risk: "?accept-risk=" + api.RiskLoseLocalData, status: 200},
		{name: "the only copy, with another risk accepted", node: "ms2", prepare: onlyCopy, risk: "?accept-risk=yes", status: 403, says: "volume data"},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			h := newFixture(t)
			h.Node("mm2", "192.0.2.2", model.RoleMaster)
			h.Node("mm3", "192.0.2.3", model.RoleMaster)
			h.server.Cluster, h.server.Volumes = electorate{cluster{h}, tc.away}, reported{}
			if tc.prepare != nil {
				tc.prepare(h)
			}
			var f api.Failure
			resp := h.call(t, http.MethodDelete, "/nodes/"+tc.node+tc.risk, "", &f)
			gone := state.Nodes.Get(h.Store.Snapshot(), "id-"+tc.node) == nil
			if resp.StatusCode != tc.status || gone != (tc.status == 200) {
				t.Fatalf("%s, gone: %v, %v", resp.Status, gone, f.Error)
			}
			if f.Error != nil && (!strings.Contains(f.Error.Error(), tc.says) || f.Error.Fix == "") {
				t.Errorf("it says %q, fix %q", f.Error, f.Error.Fix)
			}
		})
	}
}

func onlyCopy(h *fixture) {
	h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-ms2", InSync: []string{"id-ms2"}}})
	down(h, "ms2")
}

// copyOn is onlyCopy with a master that the state calls complete. Only mm2 really has data.
func copyOn(id string) func(*fixture) {
	return func(h *fixture) {
		h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-ms2", InSync: []string{"id-ms2", id}}})
		down(h, "ms2")
	}
}

// copyOf gives the node that is down a complete copy of a volume whose primary reports this.
func copyOf(failed string) func(*fixture) {
	return func(h *fixture) {
		h.server.Volumes = reported{status: map[string]model.VolumeStatus{"data": {Failed: failed}}}
		h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm3", InSync: []string{"id-ms2", "id-mm3"}}})
		down(h, "ms2")
	}
}

func TestLeaveWithTheOnlyCopy(t *testing.T) {
	for name, c := range map[string]struct {
		masters, inSync []string
		body, away      string
		leaves          bool
	}{
		"the last master":         {nil, nil, `{}`, "", true},
		"another is copying":      {[]string{"mm2"}, nil, `{}`, "", false},
		"nor does it drain":       {[]string{"mm2"}, nil, `{"drain": true}`, "", false},
		"the loss is accepted":    {[]string{"mm2"}, nil, `{"loseVolumes": true}`, "id-mm3", true},
		"another has it":          {[]string{"mm2"}, []string{"id-mm2"}, `{}`, "", true},
		"it alone is no majority": {[]string{"mm2", "mm3"}, []string{"id-mm2"}, `{}`, "id-mm3", false},
		"that one does not reply": {[]string{"mm3"}, []string{"id-mm3"}, `{}`, "id-mm3", false},
	} {
		h := newFixture(t)
		h.server.Cluster = electorate{h.server.Cluster.(cluster), c.away}
		for _, m := range c.masters {
			h.Node(m, "192.0.2.9", model.RoleMaster)
		}
		h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: append(c.inSync, "id-mm1")}})
		var answer api.Failure
		h.call(t, "POST", "/leave", c.body, &answer)
		n := state.Nodes.Get(h.Store.Snapshot(), "id-mm1")
		if n.Drain || (n.Status == model.NodeLeft) != c.leaves || !c.leaves && !strings.Contains(answer.Error.Error(), api.RiskLoseVolumes) {
			t.Errorf("%s: %s, %v", name, n.Status, answer.Error)
		}
	}
}

// An interrupted leave suggests to end the drain, and may have come further than its client knows.
func TestDrainOfANodeThatHasLeftDoesNotEnd(t *testing.T) {
	h := newFixture(t)
	h.Status("ms1", model.NodeLeft)
	var answer api.Failure
	if h.call(t, "POST", "/drain", `{"node": "ms1"}`, &answer); answer.Error == nil || !strings.Contains(answer.Error.Fix, "appliance join") {
		t.Error(answer.Error)
	}
}

// onlyHere is a cluster in which no other master that answers has some image.
type onlyHere struct{}

func (onlyHere) CheckSpare(context.Context) error     { return errors.New("no other has it") }
func (onlyHere) CheckAvailable(context.Context) error { return errors.New("no other has it") }

func TestMasterWithTheOnlyCopyOfAnImageStays(t *testing.T) {
	for _, c := range []struct {
		method, path, body string
		refused            bool
	}{
		{"POST", "/leave", `{}`, true},
		{"POST", "/leave", `{"loseVolumes": true}`, false},
		{"DELETE", "/nodes/mm2", "", true},
		{"DELETE", "/nodes/mm2?accept-risk=" + api.RiskLoseLocalData, "", false},
		{"DELETE", "/nodes/ms2", "", false},
	} {
		h := newFixture(t)
		h.Node("mm2", "192.0.2.2", model.RoleMaster)
		h.Node("mm3", "192.0.2.3", model.RoleMaster)
		down(h, "mm2", "ms2")
		h.server.Cluster, h.server.Blobs = electorate{cluster: h.server.Cluster.(cluster)}, onlyHere{}
		var answer api.Failure
		if h.call(t, c.method, c.path, c.body, &answer); (answer.Error != nil) != c.refused || c.refused && !strings.Contains(answer.Error.What, "images") {
			t.Errorf("%s %s: %v", c.path, c.body, answer.Error)
		}
	}
}

// lateRemoval has two voters until some time.
type lateRemoval struct {
	cluster
	at time.Time
}

func (l lateRemoval) Votes() []string {
	if time.Now().Before(l.at) {
		return []string{"id-mm1", "id-mm2"}
	}
	return []string{"id-mm2"}
}

// The service is stopped right after the answer. The other master could not remove its vote alone.
func TestLeaveEndsAfterTheVote(t *testing.T) {
	for _, removal := range []time.Duration{2 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			h := newFixture(t)
			h.Node("mm2", "192.0.2.2", model.RoleMaster)
			began := time.Now()
			h.server.Cluster = lateRemoval{cluster{h}, began.Add(removal)}
			var answer api.Failure
			h.call(t, "POST", "/leave", `{}`, &answer)
			if early := time.Since(began) < removal; early != (answer.Error != nil) || early && !strings.Contains(answer.Error.Fix, api.RiskLoseVolumes) {
				t.Errorf("after %v of %v: %v", time.Since(began), removal, answer.Error)
			}
			time.Sleep(removal)
			h.noSync, answer.Error = errors.New("it gets no more entries"), nil
			h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: []string{"id-mm1", "id-mm2"}}})
			if h.call(t, "POST", "/leave", `{}`, &answer); answer.Error != nil {
				t.Error("repeated:", answer.Error)
			}
		})
	}
}

// A master that has just started knows neither the other masters nor its volumes.
func TestMasterWithoutALeaderStays(t *testing.T) {
	h := newFixture(t)
	h.noSync = errors.New("no leader")
	for role, c := range map[string]api.Cluster{"voter": electorate{cluster: cluster{h}}, "standby": lateRemoval{cluster: cluster{h}}} {
		var answer api.Failure
		h.server.Cluster = c
		if h.call(t, "POST", "/leave", `{}`, &answer); answer.Error == nil || !strings.Contains(answer.Error.Fix, api.RiskLoseVolumes) {
			t.Error(role, answer.Error)
		}
	}
}

// Who gives a volume up overrules all checks, so the refusal must name the others, too.
func TestLeaveNamesAllThatIsAtStake(t *testing.T) {
	h := newFixture(t)
	h.Node("mm2", "192.0.2.2", model.RoleMaster)
	h.Node("mm3", "192.0.2.3", model.RoleMaster)
	h.Must(&command.PutVolume{Volume: model.Volume{Name: "db", Local: true, Primary: "id-mm1", InSync: []string{"id-mm1"}}})
	for _, c := range []struct {
		away, says string
		images     api.Blobs
	}{
		{"id-mm3", "stop without this master, and only this machine has the latest data of volume db, and only this machine has some images", onlyHere{}},
		{"", "volumes rm db", nil},
	} {
		var answer api.Failure
		h.server.Cluster, h.server.Blobs = electorate{cluster{h}, c.away}, c.images
		if h.call(t, "POST", "/leave", `{}`, &answer); answer.Error == nil || !strings.Contains(answer.Error.Error(), c.says) {
			t.Errorf("%v, want %q", answer.Error, c.says)
		}
	}
}

// threeVoters keep their votes.
type threeVoters struct{ cluster }

func (threeVoters) Votes() []string { return []string{"id-mm1", "id-mm2", "id-mm3"} }

// The vote of one that has left cannot end before that of a lost one.
func TestLostMasterIsRemovedWithTheVoteOfOneThatHasLeft(t *testing.T) {
	h := newFixture(t)
	h.Node("mm2", "192.0.2.2", model.RoleMaster)
	h.Node("mm3", "192.0.2.3", model.RoleMaster)
	h.Status("mm2", model.NodeLeft)
	down(h, "mm3")
	h.server.Cluster = threeVoters{cluster{h}}
	h.server.Answers = func(_ context.Context, node string) bool { return node != "id-mm3" }
	var answer api.Failure
	if h.call(t, "DELETE", "/nodes/mm3", "", &answer); answer.Error != nil {
		t.Error(answer.Error)
	}
}

func TestDrainNamesAppsThatCannotMove(t *testing.T) {
	h := newFixture(t)
	h.Raise()
	for app, local := range map[string]bool{"db": true, "web": false} {
		h.Must(&command.PutVolume{Volume: model.Volume{Name: app, Local: local, Primary: "id-ms1"}})
		h.Deploy(model.AppSpec{ID: "/test/" + app, Instances: 1, Explicit: true, Volumes: []model.VolumeMount{{Name: app, Path: "/data", Local: local}}})
		h.Run(app+".1", "/test/"+app, "ms1")
	}
	var answer api.DrainedNode
	if h.call(t, "POST", "/drain", `{"node": "ms1", "drain": true}`, &answer); !slices.Equal(answer.Bound, []string{"/test/db"}) || answer.Name != "ms1" {
		t.Errorf("%+v", answer)
	}
}

// Gossip needs seconds to notice a loss, and does not know of those before the start of this node.
func TestMastersAreAskedBeforeOneIsGivenUp(t *testing.T) {
	for _, request := range [][3]string{{"POST", "/leave", "{}"}, {"DELETE", "/nodes/mm2", ""}} {
		h := newFixture(t)
		h.Node("mm2", "192.0.2.2", model.RoleMaster)
		h.Node("mm3", "192.0.2.3", model.RoleMaster)
		down(h, "mm2")
		h.server.Cluster = electorate{cluster: cluster{h}}
		h.server.Answers = func(_ context.Context, node string) bool { return node != "id-mm3" }
		var answer api.Failure
		if h.call(t, request[0], request[1], request[2], &answer); answer.Error == nil || !strings.Contains(answer.Error.Why, "no majority") {
			t.Error(request, answer.Error)
		}
	}
}

// The state of an agent may lag, above all after its start.
func TestAgentDoesNotLeaveWithALocalVolumeThatItHasNotSeenYet(t *testing.T) {
	for _, body := range []string{`{"drain": true}`, `{}`} {
		h := newFixture(t)
		h.server.Cluster, h.server.Pass = onAgent{cluster{h}}, func(http.ResponseWriter, *http.Request) error { return nil }
		h.late = []command.Command{&command.PutVolume{Volume: model.Volume{Name: "db", Local: true, Primary: "id-ms1", InSync: []string{"id-ms1"}}}}
		var answer api.Failure
		if h.call(t, "POST", "/leave", body, &answer); answer.Error == nil || !strings.Contains(answer.Error.Fix, "volumes rm db") {
			t.Errorf("%s: %v", body, answer.Error)
		}
	}
}

// onAgent is the node ms1.
type onAgent struct{ cluster }

func (onAgent) Self() string { return "id-ms1" }

// lagging never gets the newest state.
type lagging struct{ onAgent }

func (lagging) Sync(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }

// After a recovery, agents leave a cluster whose masters are gone.
func TestAgentLeavesWithoutTheNewestState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFixture(t)
		h.server.Cluster, h.server.Pass = lagging{onAgent{cluster{h}}}, func(http.ResponseWriter, *http.Request) error { return nil }
		began := time.Now()
		var answer api.Failure
		if h.call(t, "POST", "/leave", `{}`, &answer); answer.Error != nil || time.Since(began) > 10*time.Second {
			t.Errorf("after %v: %v", time.Since(began), answer.Error)
		}
	})
}
