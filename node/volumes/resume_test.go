package volumes

import (
	"context"
	"errors"
	"testing"
	"time"

	"appliance/node/agent"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/sched/runtime/fake"
)

// watched reports the directory of each mount, "" if it was refused.
type watched struct {
	*Service
	dirs chan string
}

func (w watched) Mount(ctx context.Context, name string) (string, error) {
	dir, err := w.Service.Mount(ctx, name)
	select {
	case w.dirs <- dir:
	case <-ctx.Done():
	}
	<-ctx.Done() // the node ends during the start
	return dir, errors.Join(err, ctx.Err())
}

// A node begins with its last snapshot, which may be older than the tasks in its checkpoints.
func TestResumedTaskDoesNotGetARemovedLocalVolume(t *testing.T) {
	cluster := func(again bool) *commandtest.Cluster {
		c := commandtest.New()
		c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
		c.Must(&command.RegisterNode{Node: model.Node{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
		c.Deploy(model.AppSpec{ID: "/test/db", Image: "db:1", Instances: 1, Volumes: []model.VolumeMount{{Name: "db", Path: "/data", Local: true}}})
		c.Run("db.old", "/test/db", "ms1")
		if again {
			c.Observe("db.old", model.TaskKilled, nil)
			c.Must(&command.DeleteVolume{Name: "db", At: commandtest.Start},
				&command.CreateTasks{Tasks: []model.Task{{ID: "db.new", App: "/test/db", Release: 1, Env: "test"}}},
				&command.Place{Placements: []model.Placement{{Task: "db.new", Node: "id-ms1"}}})
		}
		return c
	}
	old, current := cluster(false), cluster(true)
	first := storage(t, old, "id-ms1", t.TempDir())
	if _, err := first.Mount(t.Context(), "db"); err != nil {
		t.Fatal(err)
	}
	mountedAfterStart := func(c *commandtest.Cluster, noMaster error) string {
		v := watched{storage(t, c, "id-ms1", t.TempDir()), make(chan string)}
		v.Node, v.Sync = first.Node, func(context.Context) error { return noMaster }
		engine := fake.New()
		defer engine.Close()
		a, err := agent.Open(agent.Config{Node: "id-ms1", Dir: v.Node.Dir("agent"), Store: c.Store, Proposer: c, Runtime: engine.Open(), Volumes: v,
			Fresh: func() bool { return noMaster == nil }, Log: v.Log})
		if err != nil {
			t.Fatal(err)
		}
		defer a.Close()
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		ended := make(chan error)
		go func() { ended <- a.Run(ctx) }()
		defer func() { stop(); <-ended }()
		select {
		case dir := <-v.dirs:
			return dir
		case <-ctx.Done():
			return "nothing in time"
		}
	}
	own := first.local("db@new")
	if dir := mountedAfterStart(current, nil); dir != own {
		t.Fatalf("at first it gets %q", dir)
	}
	alone := errors.New("no leader")
	if dir := mountedAfterStart(old, alone); dir != "" {
		t.Errorf("with an old state it gets %q", dir)
	}
	if dir := mountedAfterStart(current, alone); dir != own {
		t.Errorf("with a state that has its volume it needs no master, but gets %q", dir)
	}
}
