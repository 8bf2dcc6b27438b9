package core

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/discovery/consul"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
)

func TestAuthorizeProposals(t *testing.T) {
	master := wire.Peer{ID: "m1", Role: model.RoleMaster}
	agent := wire.Peer{ID: "a1", Role: model.RoleAgent}
	cases := []struct {
		name string
		peer wire.Peer
		c    command.Command
		ok   bool
	}{
		{"agent reports its tasks", agent, &command.Observe{Node: "a1"}, true},
		{"agent reports another's tasks", agent, &command.Observe{Node: "a2"}, false},
		{"agent updates itself", agent, &command.UpdateNode{Node: model.Node{ID: "a1"}}, true},
		{"agent updates another node", agent, &command.UpdateNode{Node: model.Node{ID: "m1"}}, false},
		{"agent forwards a deployment", agent, &command.CreateRelease{}, true},
		{"agent forwards a key", agent, &command.KVTxn{}, true},
		{"agent forwards an event", agent, &command.RecordEvent{Event: model.Event{Kind: consul.UserEvent}}, true},
		{"agent records a cluster event", agent, &command.RecordEvent{Event: model.Event{Kind: "node"}}, false},
		{"agent admits a node", agent, &command.RegisterNode{}, false},
		{"agent removes a node", agent, &command.RemoveNode{}, false},
		{"agent declares a node down", agent, &command.SetNodeStatus{}, false},
		{"agent drains itself", agent, &command.SetNodeDrain{Node: "a1", Drain: true}, true},
		{"agent ends its draining", agent, &command.SetNodeDrain{Node: "a1"}, false},
		{"agent ends its draining for its user", agent, command.Audit(&command.SetNodeDrain{Node: "a1"}, model.Actor{Node: "a1"}, time.Time{}), false},
		{"agent drains another node", agent, &command.SetNodeDrain{Node: "a2", Drain: true}, false},
		{"agent ends the draining of another node", agent, &command.SetNodeDrain{Node: "a2"}, false},
		{"agent makes an API token", agent, &command.PutAPIToken{}, false},
		{"agent makes a join token", agent, &command.PutJoinToken{}, false},
		{"agent places tasks", agent, &command.Place{}, false},
		{"agent moves a volume", agent, &command.MoveVolume{}, false},
		{"agent proposes a batch", agent, &command.Batch{}, false},
		{"agent forwards a change of its user", agent, command.Audit(&command.KVTxn{}, model.Actor{Node: "a1"}, time.Time{}), true},
		{"agent forwards a change of another node's user", agent, command.Audit(&command.KVTxn{}, model.Actor{Node: "a2"}, time.Time{}), false},
		{"agent forwards an API token of its user", agent, command.Audit(&command.PutAPIToken{}, model.Actor{Node: "a1"}, time.Time{}), false},
		{"agent replaces the state", agent, &command.EndRestore{Commit: true}, false},
		{"agent creates a cluster", agent, &command.InitCluster{}, false},
		{"master proposes anything", master, &command.PutAPIToken{}, true},
		{"peer without a role", wire.Peer{}, &command.PutAPIToken{}, false},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			raw, err := command.Encode(c.c)
			if err != nil {
				t.Fatal(err)
			}
			if err := Authorize(state.New().Snapshot(), c.peer, raw); (err == nil) != c.ok {
				t.Errorf("got %v", err)
			}
		})
	}
	if Authorize(state.New().Snapshot(), agent, []byte("garbage")) == nil {
		t.Error("garbage was accepted")
	}
}

// An agent checks the apps of its users. One that somebody has taken over does not.
func TestAgentsCannotEvadeTheRulesForApps(t *testing.T) {
	c := commandtest.New()
	c.Raise()
	c.Must(&command.PutEnvironment{Environment: model.Environment{Name: "test", Confined: true}})
	for _, tc := range []struct {
		name, app string
		spec      model.AppSpec
		ok        bool
	}{
		{"usual", "/test/web", model.AppSpec{}, true},
		{"privileged", "/test/web", model.AppSpec{Privileged: true}, false},
		{"privileged, where that is allowed", "/production/web", model.AppSpec{Privileged: true}, true},
		{"of another environment", "/test/web", model.AppSpec{ID: "/production/web", Privileged: true}, false},
		{"invalid", "/test/web", model.AppSpec{Volumes: []model.VolumeMount{{Name: "../../etc", Path: "/x"}}}, false},
	} {
		if tc.spec.Image = "web"; tc.spec.ID == "" {
			tc.spec.ID = tc.app
		}
		raw, err := command.Encode(command.Audit(&command.CreateRelease{Release: model.Release{App: tc.app, Spec: tc.spec}}, model.Actor{Node: "a1"}, time.Time{}))
		if err != nil {
			t.Fatal(err)
		}
		if err := Authorize(c.Store.Snapshot(), wire.Peer{ID: "a1", Role: model.RoleAgent}, raw); (err == nil) != tc.ok {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

// The leader has got the proposal, its answer was lost, and then this node has found no leader.
func TestUnknownOutcomeIsNotCalledUnchanged(t *testing.T) {
	err := Unavailable(fmt.Errorf("%w: no confirmation in time (%w)", raft.ErrUnknownOutcome, raft.ErrNoLeader))
	if said := err.Error(); !strings.Contains(said, "not known whether") || strings.Contains(said, "nothing was changed") {
		t.Error(said)
	}
}

func TestAppliedWaitsForTheLocalState(t *testing.T) {
	put := &command.PutEnvironment{Environment: model.Environment{Name: "staging"}}
	for _, tc := range []struct {
		c         command.Command
		lag, want time.Duration
	}{
		{put, 3 * time.Second, 3 * time.Second},
		{put, time.Hour, applyTime},
		{&command.DeleteApp{App: "/test/web"}, time.Hour, 0},
		{&command.StageRestore{ID: "r"}, time.Hour, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			leader, here, began := commandtest.New(), commandtest.New(), time.Now()
			defer time.AfterFunc(tc.lag, func() { here.Must(put) }).Stop()
			if _, err := (Applied{Next: leader, Store: here.Store}).Propose(t.Context(), tc.c); err != nil || time.Since(began) != tc.want {
				t.Errorf("%T, applied after %s: %v after %s", tc.c, tc.lag, err, time.Since(began))
			}
		})
	}
}
