package sched

import (
	"testing"
	"time"

	"appliance/raft/model"
)

func TestInstanceThatPassedNoCheckWasNotHealthy(t *testing.T) {
	d := &model.Deployment{To: 1, StartedAt: time.Now()}
	tasks := []*model.Task{{Release: 1, Status: model.TaskStatus{State: model.TaskFailed, StartedAt: d.StartedAt.Add(time.Second)}}}
	if got := firstHealthy(d, tasks, true); got != 0 {
		t.Error("healthy after", got)
	}
	if got := firstHealthy(d, tasks, false); got.D() != time.Second {
		t.Error("without checks, healthy after", got)
	}
}
