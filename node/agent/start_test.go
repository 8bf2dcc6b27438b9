package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/sched/runtime/fake"
)

// countRuns counts how often the program of web:1 begins.
func (b *bench) countRuns() *atomic.Int32 {
	runs := new(atomic.Int32)
	b.engine.Program("127.0.0.1:5000/web:1", func(ctx context.Context, p *fake.Proc) int {
		runs.Add(1)
		return fake.UntilTerm(ctx, p)
	})
	return runs
}

// The next agent would not know that its container writes to the volume.
func TestTaskDoesNotStartWithoutACheckpoint(t *testing.T) {
	dir := needs.Disk(t, "1m")
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.dir = dir
		runs := b.countRuns()
		b.start()
		if err := os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 1<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
		b.app(model.AppSpec{Image: "web:1", Volumes: []model.VolumeMount{notes}, Env: map[string]string{"LONG": strings.Repeat("x", 16<<10)}})
		b.place("web.1")
		time.Sleep(time.Minute)
		if st := b.task("web.1").Status; runs.Load() != 0 || st.State != model.TaskFailed || !strings.Contains(st.Message, "no space left") {
			t.Errorf("%d runs, %s: %s", runs.Load(), st.State, st.Message)
		}
	})
}

func TestTaskThatIsToStopAlreadyDoesNotStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		runs := b.countRuns()
		b.app(model.AppSpec{Image: "web:1"})
		b.place("web.1")
		b.do(&command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"})
		b.start()
		b.state("web.1", model.TaskKilled)
		if why := b.task("web.1").Status.Message; runs.Load() != 0 || why != "scaled down" {
			t.Errorf("%d runs: %s", runs.Load(), why)
		}
	})
}

// The node was away while it pulled the image. A migration must not run again after its replacement.
func TestInterruptedStartOfAJobWaitsForTheCurrentState(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile []command.Command
		runs      int32
	}{
		"still wanted": {nil, 1},
		"stopped":      {[]command.Command{&command.StopTasks{Tasks: []string{"web.1"}}}, 0},
		"lost":         {[]command.Command{&command.SetNodeStatus{Node: "n1", Status: model.NodeDown}}, 0},
		"forgotten":    {[]command.Command{&command.SetNodeStatus{Node: "n1", Status: model.NodeDown}, &command.ForgetTasks{Tasks: []string{"web.1"}}}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBench(t)
				runs := b.countRuns()
				b.engine.Fail("Pull", errors.New("no leader"))
				b.start()
				b.app(model.AppSpec{Image: "web:1", Once: true})
				b.place("web.1")
				b.state("web.1", model.TaskStarting)
				b.stop()
				b.engine.Fail("Pull", nil)
				b.fresh.Store(false)
				b.start()
				time.Sleep(time.Minute)
				for _, c := range c.meanwhile { // its state catches up
					b.do(c)
				}
				b.fresh.Store(true)
				time.Sleep(time.Minute)
				if runs.Load() != c.runs || b.running("web.1") != (c.runs > 0) {
					t.Errorf("%d runs, want %d", runs.Load(), c.runs)
				}
			})
		})
	}
}
