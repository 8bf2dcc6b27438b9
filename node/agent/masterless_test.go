package agent

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched/runtime"
)

// running reports whether the task's container runs, and which one it is.
func (b *bench) running(id string) bool {
	rt := b.engine.Open()
	st, err := rt.Inspect(b.t.Context(), containerID(id))
	return err == nil && st.State == runtime.StateRunning
}

// oneTask returns a bench on which web.1 runs. After lostAfter without masters
// it is restarted locally.
func oneTask(t *testing.T, lostAfter time.Duration) *bench {
	b := newBench(t)
	b.lostAfter = lostAfter
	b.start()
	b.app(model.AppSpec{Image: "web:1"})
	b.place("web.1", 31000)
	b.state("web.1", model.TaskRunning)
	return b
}

func TestWithoutMastersAnEndedTaskIsRestartedLocally(t *testing.T) {
	b := oneTask(t, 300*time.Millisecond)
	pulls := b.engine.Pulls()

	b.fresh.Store(false)
	b.log.down.Store(true)
	for range 2 {
		b.engine.Exit(containerID("web.1"), 3)
		b.until("started again", func() bool { return b.running("web.1") })
	}
	if n := b.engine.Pulls(); n != pulls {
		t.Errorf("the image was pulled %d times; without masters no registry answers", n-pulls)
	}
	if st := b.task("web.1").Status; st.State != model.TaskRunning {
		t.Errorf("the cluster sees %s", st.State)
	}

	// A restarted agent does the same.
	b.stop()
	b.engine.Exit(containerID("web.1"), 3)
	b.start()
	b.until("started again by the next agent", func() bool { return b.running("web.1") })

	b.log.down.Store(false)
	b.fresh.Store(true)
	b.until("the restart is reported", func() bool { return strings.Contains(b.task("web.1").Status.Message, "while no master answered") })
	b.engine.Exit(containerID("web.1"), 3)
	b.state("web.1", model.TaskFailed)
}

// The masters count as lost only some seconds after their last answer. A task
// that ends in between must be restarted, too.
func TestTaskThatEndsRightAfterTheMastersIsRestartedLocally(t *testing.T) {
	b := newBench(t)
	b.lostAfter = 300 * time.Millisecond
	b.sync = func(context.Context) error {
		if b.log.down.Load() {
			return errors.New("no leader")
		}
		return nil
	}
	b.start()
	b.app(model.AppSpec{Image: "web:1"})
	b.place("web.1", 31000)
	b.state("web.1", model.TaskRunning)
	b.log.down.Store(true) // and the node has not noticed
	b.engine.Exit(containerID("web.1"), 3)
	time.Sleep(2 * contactPoll)
	b.fresh.Store(false)
	b.until("started again", func() bool { return b.running("web.1") })
	b.log.down.Store(false)
	b.fresh.Store(true)
	b.engine.Exit(containerID("web.1"), 3)
	b.state("web.1", model.TaskFailed)
}

func TestShortAbsenceOfMastersIsWaitedOut(t *testing.T) {
	b := oneTask(t, time.Hour)
	b.fresh.Store(false)
	b.engine.Exit(containerID("web.1"), 3)
	time.Sleep(3 * contactPoll)
	if b.running("web.1") || b.task("web.1").Status.State != model.TaskRunning {
		t.Fatal("it did not wait for a master")
	}
	b.fresh.Store(true)
	b.state("web.1", model.TaskFailed)
}

func TestStoppedTaskIsNotStartedAgain(t *testing.T) {
	b := oneTask(t, time.Hour)
	b.fresh.Store(false)
	b.engine.Exit(containerID("web.1"), 0)
	time.Sleep(contactPoll)
	b.do(&command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"})
	b.state("web.1", model.TaskKilled)
}

// A master starts without a state, so only the checkpoint says that the task is to stop.
func TestTaskThatThePreviousAgentStoppedIsNotStartedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.start()
		b.app(model.AppSpec{Image: "web:1"})
		b.place("web.1", 31000)
		b.state("web.1", model.TaskRunning)
		b.do(&command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"})
		b.state("web.1", model.TaskKilling)
		b.stop()
		b.engine.Exit(containerID("web.1"), 143)
		b.log = &log{store: state.New()}
		b.log.down.Store(true)
		b.fresh.Store(false)
		b.start()
		time.Sleep(2 * mastersLostAfter)
		if b.running("web.1") {
			t.Error("it runs again")
		}
	})
}
