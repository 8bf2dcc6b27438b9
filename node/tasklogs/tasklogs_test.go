package tasklogs

import (
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"appliance/node/agent"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
)

// The older file of a task's output can be read, and the newer one cannot.
func TestFailureOnAnotherNodeIsNoOutput(t *testing.T) {
	c := commandtest.New()
	there := &Reader{Node: "id-b", Dir: t.TempDir(), Store: c.Store}
	file := filepath.Join(agent.LogDir(there.Dir, "t"), "stdout")
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file+".1", []byte("line\n"), 0o600), os.Symlink(file, file)); err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewUnstartedServer(there)
	srv.EnableHTTP2 = true
	srv.StartTLS()
	defer srv.Close()
	c.Node("b", srv.Listener.Addr().String(), model.RoleAgent)
	here := &Reader{Node: "id-a", Store: c.Store, Client: srv.Client()}
	var out strings.Builder
	err := here.Logs(t.Context(), &model.Task{ID: "t", Node: there.Node}, "stdout", false, 0, &out)
	if err == nil || !strings.Contains(err.Error(), syscall.ELOOP.Error()) || out.String() != "line\n" {
		t.Errorf("%q, %v", out.String(), err)
	}
}
