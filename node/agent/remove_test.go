package agent

import (
	"context"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/sched/runtime"
)

// engineFails makes the engine's calls fail while its containers continue, or with nil work again.
func (b *bench) engineFails(err error) {
	for _, op := range []string{"Wait", "Inspect", "Stop", "Remove", "List"} {
		b.engine.Fail(op, err)
	}
}

// withoutEngine returns a bench on which web.1 runs, and whose engine does not answer.
func withoutEngine(t *testing.T, volumes ...model.VolumeMount) *bench {
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1", Volumes: volumes})
	b.place("web.1")
	b.state("web.1", model.TaskRunning)
	b.stop()
	b.engineFails(io.ErrUnexpectedEOF)
	b.start()
	return b
}

var notes = model.VolumeMount{Name: "notes", Path: "/data"}

func TestTaskSurvivesARestartOfTheEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := withoutEngine(t)
		time.Sleep(20 * time.Second)
		b.engineFails(nil)
		time.Sleep(5 * time.Minute)
		if task := b.task("web.1"); !task.Ready(false) || !b.running("web.1") {
			t.Fatalf("%+v", task.Status)
		}
		b.engine.Exit(containerID("web.1"), 3)
		b.state("web.1", model.TaskFailed)
	})
}

func TestContainerIsRemovedWhenTheEngineIsBack(t *testing.T) {
	for name, volumes := range map[string][]model.VolumeMount{"replaced meanwhile": nil, "not replaced beside its volume": {notes},
		"replaced if it only reads": {{Name: "notes", Path: "/data", ReadOnly: true}}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := withoutEngine(t, volumes...)
				time.Sleep(5 * time.Minute)
				task := b.task("web.1")
				if task.Ready(false) || task.Live() != strings.HasPrefix(name, "not") || !strings.Contains(task.Status.Message, "EOF") {
					t.Errorf("%+v", task.Status)
				}
				b.engineFails(nil)
				b.state("web.1", model.TaskLost)
				b.until("container removed", func() bool { return len(b.engine.IDs()) == 0 })
			})
		})
	}
}

func TestNextAgentContinuesATaskThatCouldNotBeRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := withoutEngine(t, notes)
		time.Sleep(5 * time.Minute)
		b.stop()
		b.engineFails(nil)
		b.start()
		b.until("ready", func() bool { return b.task("web.1").Ready(false) })
	})
}

// If the container cannot be removed, the replacement waits only while the program may run.
func TestTaskWithAVolumeEndsOnlyWithItsContainer(t *testing.T) {
	for _, tt := range []struct {
		name    string
		failing []string // besides Remove
		waits   bool
		want    model.TaskState
	}{
		{"it has stopped", nil, false, model.TaskKilled},
		{"only a look shows that it has stopped", []string{"Wait"}, false, model.TaskKilled},
		{"it was never created", []string{"Create"}, false, model.TaskFailed},
		{"the engine has never answered", []string{"Inspect"}, false, model.TaskFailed},
		{"it may have started", []string{"Start"}, true, model.TaskFailed},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBench(t)
				for _, op := range append(tt.failing, "Remove") {
					b.engine.Fail(op, runtime.ErrUnavailable)
				}
				b.start()
				b.app(model.AppSpec{Image: "web:1", Volumes: []model.VolumeMount{notes}})
				b.place("web.1")
				time.Sleep(time.Minute)
				b.do(&command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"})
				time.Sleep(5 * time.Minute)
				if task := b.task("web.1"); task.Live() != tt.waits {
					t.Errorf("it is %s", task.Status.State)
				}
				b.engine.Fail("Remove", nil)
				b.state("web.1", tt.want)
			})
		})
	}
}

// Its task has ended, so no worker of the next agent removes it.
func TestContainerThatWasLeftIsRemovedWhenTheEngineIsBack(t *testing.T) {
	for _, failing := range []string{"List", "Remove"} {
		t.Run(failing, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := withoutEngine(t)
				time.Sleep(5 * time.Minute)
				b.state("web.1", model.TaskLost)
				b.stop()
				b.engineFails(nil)
				b.engine.Fail(failing, runtime.ErrUnavailable)
				b.start()
				time.Sleep(5 * time.Minute)
				b.engine.Fail(failing, nil)
				time.Sleep(2 * time.Minute)
				if b.running("web.1") {
					t.Error("it still runs")
				}
			})
		})
	}
}

// hanging is a driver whose first call of op gets no answer.
type hanging struct {
	runtime.Runtime
	op   string
	hung atomic.Bool
}

func (h *hanging) hang(ctx context.Context, op string) error {
	if op == h.op && !h.hung.Swap(true) {
		<-ctx.Done()
	}
	return ctx.Err()
}

func (h *hanging) List(ctx context.Context, labels map[string]string) ([]runtime.Status, error) {
	if err := h.hang(ctx, "List"); err != nil {
		return nil, err
	}
	return h.Runtime.List(ctx, labels)
}

func (h *hanging) Remove(ctx context.Context, id string) error {
	if err := h.hang(ctx, "Remove"); err != nil {
		return err
	}
	return h.Runtime.Remove(ctx, id)
}

func TestContainerThatWasLeftAndHangsDelaysNoTask(t *testing.T) {
	for _, op := range []string{"List", "Remove"} {
		t.Run(op, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := withoutEngine(t)
				time.Sleep(5 * time.Minute)
				b.state("web.1", model.TaskLost)
				b.stop()
				b.engineFails(nil)
				b.driver = &hanging{Runtime: b.engine.Open(), op: op}
				b.start()
				synctest.Wait()
				b.place("web.2")
				b.state("web.2", model.TaskRunning)
				time.Sleep(5 * time.Minute)
				if b.running("web.1") || !b.running("web.2") {
					t.Errorf("containers %v", b.engine.IDs())
				}
			})
		})
	}
}
