package shell

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched/runtime"
)

// A master runs commands in tasks of its own node, and of others.
func TestCommandOnAnyNode(t *testing.T) {
	c := commandtest.New()
	on := func(node string) *Server {
		return &Server{Node: "id-" + node, Master: true, Store: c.Store, Run: func(_ context.Context, t *model.Task, s runtime.ExecSpec) (int, error) {
			fmt.Fprint(s.Stdout, "ignored")
			fmt.Fprintf(s.Stderr, "%s: %v in %s", node, s.Args, t.ID)
			return 3, nil
		}}
	}
	other := httptest.NewUnstartedServer(on("b"))
	other.EnableHTTP2 = true
	other.StartTLS()
	defer other.Close()
	c.Node("a", "127.0.0.1:1", model.RoleAgent)
	c.Node("b", other.Listener.Addr().String(), model.RoleAgent)
	c.Deploy(model.AppSpec{ID: "/test/app", Instances: 2})
	c.Run("ta", "/test/app", "a")
	c.Run("tb", "/test/app", "b")
	master := on("a")
	master.Client = other.Client()
	for task, want := range map[string]string{"ta": "a: [dump x] in ta", "tb": "b: [dump x] in tb"} {
		var said strings.Builder
		code, err := master.Command(t.Context(), state.Tasks.Get(c.Store.Snapshot(), task), 1, []string{"dump", "x"}, &said)
		if code != 3 || err != nil || said.String() != want {
			t.Errorf("%d, %v, %q, want %q", code, err, said.String(), want)
		}
	}
	for _, holder := range []string{"first", "second"} {
		c.Must(&command.ReleaseLease{Name: model.HookLease, Holder: "first"}, &command.TakeLease{Name: model.HookLease, Holder: holder, At: time.Now(), TTL: time.Minute})
	}
	for _, held := range []bool{true, false} {
		for task := range state.Tasks.All(c.Store.Snapshot()) {
			for epoch := uint64(1); epoch <= 3; epoch++ { // a node may not know the newest yet
				_, err := master.Command(t.Context(), task, epoch, []string{"thaw"}, new(strings.Builder))
				if refused := model.CodeOf(err) == model.CodeUnavailable; refused != (held && epoch == 1) {
					t.Errorf("epoch %d in %s, the second is held: %v: %v", epoch, task.ID, held, err)
				}
			}
		}
		c.Must(&command.ReleaseLease{Name: model.HookLease, Holder: "second"})
	}
	other.Close()
	if _, err := master.Command(t.Context(), state.Tasks.Get(c.Store.Snapshot(), "tb"), 1, []string{"dump"}, new(strings.Builder)); model.CodeOf(err) != model.CodeUnavailable {
		t.Errorf("a node that is away: %v", err)
	}
}

// The copy begins as soon as the command has ended, while its node may still have changes that no master has.
func TestCommandEndsAfterItsChangesAreSaved(t *testing.T) {
	var did []string
	s := &Server{Node: "id-a", Store: commandtest.New().Store,
		Save: func(_ context.Context, t *model.Task) error { did = append(did, "save "+t.ID); return nil },
		Run: func(_ context.Context, _ *model.Task, s runtime.ExecSpec) (int, error) {
			did = append(did, s.Args[0])
			return 0, nil
		}}
	task := &model.Task{ID: "ta", Node: "id-a"}
	_, _ = s.run(t.Context(), task, runtime.ExecSpec{Args: []string{"of a user"}})
	if _, err := s.Command(t.Context(), task, 1, []string{"dump"}, new(strings.Builder)); err != nil || !slices.Equal(did, []string{"of a user", "dump", "save ta"}) {
		t.Errorf("%q, %v", did, err)
	}
}

// The copy may lack the dump. With CodeUnavailable the command would be repeated, although it has run.
func TestCommandFailsIfItsChangesAreNotSaved(t *testing.T) {
	c, exit := commandtest.New(), 0
	agent := &Server{Node: "id-a", Store: c.Store,
		Save: func(context.Context, *model.Task) error { return errors.New("its server is away") },
		Run:  func(context.Context, *model.Task, runtime.ExecSpec) (int, error) { return exit, nil }}
	node := httptest.NewUnstartedServer(agent)
	node.EnableHTTP2 = true
	node.StartTLS()
	defer node.Close()
	c.Node("a", node.Listener.Addr().String(), model.RoleAgent)
	c.Deploy(model.AppSpec{ID: "/test/app", Instances: 1})
	c.Run("ta", "/test/app", "a")
	task := state.Tasks.Get(c.Store.Snapshot(), "ta")
	for _, from := range []*Server{agent, {Node: "id-m", Master: true, Store: c.Store, Client: node.Client()}} {
		_, err := from.Command(t.Context(), task, 1, []string{"dump"}, new(strings.Builder))
		if err == nil || !strings.Contains(err.Error(), "its server is away") || model.CodeOf(err) == model.CodeUnavailable {
			t.Errorf("from %s: %v", from.Node, err)
		}
	}
	exit = 3 // says more
	if code, err := agent.Command(t.Context(), task, 1, []string{"dump"}, new(strings.Builder)); code != 3 || err != nil {
		t.Errorf("a command that has failed: %d, %v", code, err)
	}
}
