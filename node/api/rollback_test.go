package api_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// A rollback leads to what ran before the present release, not just to the number before it.
func TestRollbackReturnsToWhatRanBefore(t *testing.T) {
	for _, tt := range []struct {
		name string
		// steps are deployments of versions of the app, a "!" after one that fails, restarts, and rollbacks.
		steps string
		want  int // number of the release after one more rollback, 0: there is none
	}{
		{"one release", "a", 0},
		{"two releases", "a b", 1},
		{"a failed one between", "a b! c", 1},
		{"a restart is no release", "a b restart", 1},
		{"only restarts", "a restart restart", 0},
		{"what was rolled back is not tried again", "a b rollback c", 1},
		{"twice", "a b c rollback", 1},
		{"the first version again", "a b a", 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newFixture(t)
			change := func(step string) (acc api.Accepted, status int) {
				path, body := "/"+step, `{"app": "web", "env": "test"}`
				if version := strings.TrimSuffix(step, "!"); len(version) == 1 {
					path, body = "/deploy", fmt.Sprintf(`{"app": "web", "env": "test", "spec": {"image": "web", "env": {"VERSION": %q}}}`, version)
				}
				resp := h.call(t, "POST", path, body, &acc)
				if resp.StatusCode == 200 {
					end := model.DeploymentSucceeded
					if strings.HasSuffix(step, "!") {
						end = model.DeploymentFailed
					}
					h.Must(&command.EndDeployment{ID: state.Apps.Get(h.Store.Snapshot(), "/test/web").Deployment, State: end, At: time.Now()})
				}
				return acc, resp.StatusCode
			}
			for step := range strings.FieldsSeq(tt.steps) {
				if _, status := change(step); status != 200 {
					t.Fatalf("%s: %d", step, status)
				}
			}
			if acc, status := change("rollback"); int(acc.Release) != tt.want || (status == 200) != (tt.want != 0) {
				t.Errorf("release %d (%d), want %d", acc.Release, status, tt.want)
			}
		})
	}
}
