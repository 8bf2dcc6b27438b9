package agent

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/sched/runtime/fake"
)

func TestShutdownLetsTasksSaveTheirData(t *testing.T) {
	for name, tt := range map[string]struct{ grace, needs, took time.Duration }{
		"in time":       {10 * time.Second, 3 * time.Second, 3 * time.Second},
		"too slowly":    {10 * time.Second, time.Hour, 10 * time.Second},
		"with no hurry": {time.Hour, time.Hour, maxShutdownGrace},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newBench(t)
			unasked := filepath.Join(b.dir, "unasked")
			b.engine.Program("127.0.0.1:5000/web:1", func(ctx context.Context, p *fake.Proc) int {
				select {
				case <-p.Signals:
				case <-ctx.Done():
				}
				time.Sleep(time.Second)
				_ = os.WriteFile(unasked, nil, 0o600)
				_ = sleep.For(ctx, tt.needs-time.Second)
				return 0
			})
			b.start()
			b.app(model.AppSpec{Image: "web:1", Once: true, KillGrace: model.Duration(tt.grace), Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
			b.place("web.1")
			b.state("web.1", model.TaskRunning)
			began := time.Now()
			b.agent.Shutdown()
			if _, err := os.Stat(unasked); time.Since(began).Round(drainDelay) != drainDelay+tt.took || err == nil {
				t.Errorf("%s: it took %s; its last changes are saved: %v", name, time.Since(began), err != nil)
			}
			b.place("web.2")
			time.Sleep(time.Minute)
			if list, _ := b.engine.Open().List(t.Context(), nil); len(list) > 0 || !b.task("web.1").Live() || b.task("web.1").Ready(false) {
				t.Errorf("%s: %d containers; the task is %s", name, len(list), b.task("web.1").Status.State)
			}
			b.stop()
			b.start()
			b.state("web.1", model.TaskLost) // and not finished
		})
	}
}
