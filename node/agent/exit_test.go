package agent

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/sched/runtime"
	"appliance/sched/runtime/fake"
)

// runJob starts the agent, and web.1 as a job.
func (b *bench) runJob(volumes ...model.VolumeMount) {
	b.start()
	b.app(model.AppSpec{Image: "web:1", Once: true, Volumes: volumes})
	b.place("web.1")
	b.state("web.1", model.TaskRunning)
}

func (b *bench) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// endsAs waits for the end of web.1.
func (b *bench) endsAs(want model.TaskState, code int) {
	b.t.Helper()
	b.until("ended", func() bool { return !b.task("web.1").Live() })
	if st := b.task("web.1").Status; st.State != want || st.ExitCode == nil || *st.ExitCode != code {
		b.t.Errorf("it is %s, want %s with exit code %d: %s", st.State, want, code, st.Message)
	}
}

// saveNoMore returns a function that stops the agent, and leaves its checkpoints as they are now.
func (b *bench) saveNoMore() (stop func()) {
	synctest.Wait()
	file := filepath.Join(b.dir, "tasks.db")
	saved, err := os.ReadFile(file)
	b.must(err)
	return func() {
		b.stop()
		b.must(os.WriteFile(file, saved, 0o600))
	}
}

// The cluster ignores a status whose number is not above that of the last one.
func TestReportsCountAfterCheckpointsWereNotSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.runJob(model.VolumeMount{NFS: "files:/photos", Path: "/photos"})
		stop := b.saveNoMore()
		for range 2 { // both agents begin with the same checkpoint
			b.must(os.Mkdir(b.dir+"/away", 0o700))
			time.Sleep(2 * nfsCheck)
			if st := b.task("web.1").Status; st.Reason != model.ReasonNFSAway {
				t.Errorf("a report was ignored: %+v", st)
			}
			b.must(os.Remove(b.dir + "/away"))
			time.Sleep(2 * nfsCheck)
			stop()
			b.start()
		}
		b.engine.Exit(containerID("web.1"), 0)
		b.endsAs(model.TaskFinished, 0)
	})
}

// slowRemoval is a driver whose Remove does not return after it has removed the container.
type slowRemoval struct{ runtime.Runtime }

func (r slowRemoval) Remove(ctx context.Context, id string) error {
	err := r.Runtime.Remove(ctx, id)
	<-ctx.Done()
	return err
}

// A job that is lost runs again.
func TestJobKeepsItsResultIfTheAgentCrashesWhileItIsRemoved(t *testing.T) {
	for code, want := range []model.TaskState{model.TaskFinished, model.TaskFailed} {
		synctest.Test(t, func(t *testing.T) {
			b := newBench(t)
			b.driver = slowRemoval{b.engine.Open()}
			b.runJob()
			b.engine.Exit(containerID("web.1"), code)
			b.until("container removed", func() bool { return len(b.engine.IDs()) == 0 })
			b.log.down.Store(true)
			b.saveNoMore()()
			b.log.down.Store(false)
			b.driver = nil
			b.start()
			b.endsAs(want, code)
		})
	}
}

// What the job has written is lost with the memory of its node.
func TestJobHasNotCompletedIfThePowerFailsWhileItsVolumesAreSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.must(os.WriteFile(b.dir+"/unsaved", nil, 0o600))
		b.runJob(notes)
		b.engine.Exit(containerID("web.1"), 0)
		time.Sleep(time.Second)
		b.saveNoMore()()
		b.engine = newBench(t).engine
		b.must(os.Remove(b.dir + "/unsaved"))
		b.start()
		b.state("web.1", model.TaskLost)
	})
}

// Many programs exit with 0 at the stop signal. The next agent has no state yet, so only its checkpoint has the stop.
func TestJobThatThePreviousAgentInterruptedHasNotCompleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.engine.Program("127.0.0.1:5000/web:1", fake.ExitAfter(time.Hour, 0))
		b.runJob()
		b.do(&command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"})
		time.Sleep(time.Second)
		b.stop()
		b.engine.Exit(containerID("web.1"), 0)
		full := b.log
		b.log = newBench(t).log
		b.log.down.Store(true)
		b.fresh.Store(false)
		b.start()
		time.Sleep(time.Second)
		b.stop()
		b.log = full
		b.fresh.Store(true)
		b.start()
		b.endsAs(model.TaskKilled, 0)
		if why := b.task("web.1").Status.Message; why != "scaled down" {
			t.Errorf("it says %q", why)
		}
	})
}

// It cannot know whether the previous one has sent the signal.
func TestNextAgentRepeatsTheStopSignalWithTheWholeGracePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		got := make(chan []time.Time, 1) // the signals, then the kill
		b.engine.Program("127.0.0.1:5000/web:1", func(ctx context.Context, p *fake.Proc) int {
			var times []time.Time
			for ctx.Err() == nil {
				select {
				case <-p.Signals:
				case <-ctx.Done():
				}
				times = append(times, time.Now())
			}
			got <- times
			return 137
		})
		b.runJob()
		b.do(&command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"})
		time.Sleep(8 * time.Second)
		b.stop()
		b.start()
		if times := <-got; len(times) != 3 || times[2].Sub(times[1]).Round(time.Second) != 10*time.Second {
			t.Errorf("signals and kill at %v", times)
		}
		b.endsAs(model.TaskKilled, 137)
	})
}
