package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"

	"appliance/raft/command"
	"appliance/raft/model"
)

// copier records when volumes are copied.
type copier struct {
	Volumes
	did *[]string
}

func (c copier) Backup(ctx context.Context, name string, w io.Writer) error {
	*c.did = append(*c.did, "copy "+name)
	return c.Volumes.Backup(ctx, name, w)
}

// The volumes of an app are copied between its commands. One that fails makes the backup incomplete, but no more.
func TestHooks(t *testing.T) {
	m := newMaster(t, "m")
	for _, name := range []string{"alone", "db", "wiki"} {
		m.volume(t, name, name)
	}
	m.Must(&command.RegisterNode{Node: model.Node{ID: "id-agent", Name: "agent", Role: model.RoleAgent, Addr: "10.0.0.9", Status: model.NodeReady, Level: command.Speaks}})
	app := func(id, volume string, hooks model.BackupHooks) {
		m.Deploy(model.AppSpec{ID: id, Instances: 1, Explicit: true, Volumes: []model.VolumeMount{{Name: volume, Path: "/data"}}, Backup: &hooks})
	}
	app("/test/db", "db", model.BackupHooks{Before: []string{"dump"}, After: []string{"thaw"}})
	app("/test/web", "wiki", model.BackupHooks{Before: []string{"freeze"}, After: []string{"thaw"}})
	m.Run("db.1", "/test/db", "agent")

	var did []string
	fail, away := map[string]error{}, false
	m.Volumes = copier{m.Volumes, &did}
	m.Exec = func(ctx context.Context, task *model.Task, args []string, stderr io.Writer) (int, error) {
		if _, limited := ctx.Deadline(); !limited || ctx.Err() != nil {
			t.Errorf("%v runs without a time limit, or after it", args)
		}
		if away && args[0] == "thaw" {
			away = false
			return 0, model.Errorf(model.CodeUnavailable, "the node does not answer")
		}
		did = append(did, args[0]+" in "+task.App)
		if err := fail[args[0]]; err != nil {
			fmt.Fprint(stderr, err)
			return 1, nil
		}
		return 0, nil
	}
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	create := func(missing ...string) {
		t.Helper()
		did = nil
		b, err := m.Create(t.Context(), at, 0, quiet)
		if err != nil || !slices.Equal(b.Missing, missing) {
			t.Errorf("%v are missing, %v", b.Missing, err)
		}
		if want := []string{"dump in /test/db", "copy db", "thaw in /test/db", "copy alone", "copy wiki"}; !slices.Equal(did, want) {
			t.Errorf("%q, want %q", did, want)
		}
	}
	create("before:/test/web") // it has no running instance
	away = true
	create("before:/test/web")
	fail["dump"], fail["thaw"] = errors.New("disk full"), errors.New("no")
	create("before:/test/db", "after:/test/db", "before:/test/web")
}
