package cli

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"appliance/node/api"
	"appliance/raft/model"
)

func TestInterruptedStatsFail(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			interrupt()
			return
		}
		_ = json.NewEncoder(w).Encode([]api.TaskView{{Task: &model.Task{ID: "t", App: "/test/web", Status: model.TaskStatus{State: model.TaskRunning}}}})
	}))
	defer srv.Close()
	cmd := (&app{address: srv.URL, out: io.Discard}).statsCmd()
	cmd.SetContext(ctx)
	if err := cmd.RunE(cmd, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}
